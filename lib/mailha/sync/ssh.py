# SPDX-License-Identifier: GPL-2.0-or-later
"""The ways to another node by SSH: the key of config-sync, and a key of root's.

With the first one ssh gets no configuration file and no agent: what root once put into
~/.ssh/config for another purpose must not decide where configuration goes. It knows a peer by its
name in the cluster, so that a new address is no new host, and a replaced node is one until somebody
pairs it again.
"""

from __future__ import annotations

import os
from typing import Iterator, Sequence

from mailha.common import errors
from mailha.node.commands import ENVIRONMENT, ChildFailed, ChildTimedOut
from mailha.node.machine import Machine
from mailha.sync import peers, protocol
from mailha.sync.peers import KEY, KNOWN_HOSTS, Peer

FACTS = "mailha check --facts"
"""What a peer may ask besides replication: what this node has, for `mailha check` there."""

VISIT = "mailha drill --visit"
"""And to log in and send a letter, for `mailha drill` there."""

RECORD = "mailha why --record"
"""And for what Pacemaker has kept of the past, for `mailha why` there."""

STATUS, PROBE = "mailha status --json --here", "mailha status --json --here --probe"
"""And for the state of the mail, with the last probe or a new one, for `mailha status` there."""

ALERT = "mailha alert test --for-peer"
"""And to send a test alert, for `mailha alert test` there."""

PUSH = "mailha sync push"
"""And to send its configuration now, before a switchover that is called on the standby."""

JOIN = "mailha setup --join-task"
"""And to accept the key of a task, if the cluster has its hash: see mailha.site.access."""

QUESTIONS = (PUSH, FACTS, VISIT, RECORD, STATUS, PROBE, ALERT, JOIN)
"""All commands that the key of config-sync may run."""

PROGRAM = "/usr/bin/ssh"
USER = "root"

CONNECT_TIMEOUT = 10
ALIVE_INTERVAL, ALIVE_COUNT = 5, 3
"""Seconds until a connection that does not come about is given up; and of silence, together 15,
after which one that was there is."""

KEPT_OPEN = 90
"""Seconds for which the shared connection outlives the last call."""

ASK = ("ssh", "-T", "-o", "BatchMode=yes", "-o", "ConnectTimeout=2", "-l", "root")
"""For nodes that are not paired for config-sync. With a key or not at all: nobody is asked for a
password, and no unknown host is trusted."""


def command(peer: Peer, shared: str = "") -> list[str]:
    """Return the command line of ssh to a peer, up to its name, which has to follow.

    shared: the socket of a connection that is shared, "" for one of its own.
    """
    options = (
        f"HostName={peer.address}",
        "BatchMode=yes",
        f"ConnectTimeout={CONNECT_TIMEOUT}",
        f"ServerAliveInterval={ALIVE_INTERVAL}",
        f"ServerAliveCountMax={ALIVE_COUNT}",
        f"IdentityFile={KEY}",
        "IdentitiesOnly=yes",
        "IdentityAgent=none",
        "PreferredAuthentications=publickey",
        f"UserKnownHostsFile={KNOWN_HOSTS}",
        "GlobalKnownHostsFile=/dev/null",
        f"HostKeyAlias={peer.node}",
        "StrictHostKeyChecking=yes",
        "CheckHostIP=no",
        f"ControlMaster={'auto' if shared else 'no'}",
        f"ControlPath={shared or 'none'}",
        f"ControlPersist={KEPT_OPEN if shared else 'no'}",
        "LogLevel=ERROR",
    )
    return [PROGRAM, "-F", "none", "-T", *(f"-o{option}" for option in options),
            "-p", str(peer.port), "-l", USER]


def ask(machine: Machine, node: str, question: str, timeout: float, stdin: bytes = b"", *,
        accept: Sequence[int] = (0,)) -> Iterator[bytes]:
    """Yield what a command of mailha prints on another node, for each way in by SSH.

    That is the key of config-sync, and a key of root's. After the last one it raises
    ChildTimedOut if that node was too slow, and ChildFailed if the key of config-sync did not lead
    to an answer, as with a release that does not know the question. Root need not have a key, so
    the failure of that way is no error. accept: the exit codes that come with an answer.
    """
    failure = None
    environment = {**ENVIRONMENT, **{name: os.environ[name] for name in ("HOME", "SSH_AUTH_SOCK")
                                     if name in os.environ}}
    ways = [[*ASK, "--", node, question]]
    try:
        ways.insert(0, [*command(peers.find(machine, node)), node, question])
    except errors.MailhaError:
        pass                # not paired, or not to be read by who is not root
    for way in ways:
        problem = None
        try:
            output = machine.children.run(way, timeout=timeout, stdin=stdin, accept=accept,
                                          environment=environment).stdout
        except ChildFailed as error:
            output, problem = error.stdout, error
        unknown = protocol.unknown_request(node, output)
        if unknown:
            problem = ChildFailed(unknown.reason, command=way, remedy=unknown.remedy)
        if problem is None:
            yield output
        elif way[0] == PROGRAM or isinstance(problem, ChildTimedOut):
            failure = failure or problem
    if failure:
        raise failure
