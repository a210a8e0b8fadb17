# SPDX-License-Identifier: GPL-2.0-or-later
"""Run commands on another node over SSH, using the config-sync key or root's own key.

With the config-sync key, ssh uses no configuration file and no agent, so that an unrelated entry in
~/.ssh/config cannot send the configuration to the wrong host. The host key is stored under the
peer's cluster node name. A peer is therefore still recognised after its address changes, and a
replaced node is unknown until it is paired again.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Iterator, Sequence

from mailha.common import errors
from mailha.node import login_text
from mailha.node.commands import ENVIRONMENT, ChildFailed, ChildResult, ChildTimedOut, exit_error
from mailha.node.machine import Machine
from mailha.peering import peers, protocol
from mailha.peering.peers import KEY, KNOWN_HOSTS, Peer

FACTS = "mailha check --facts"
"""Reports facts about this node to `mailha check` on a peer."""

FILES = "mailha check --files"
"""Reports what this node has of the files that `mailha check` on a peer lists on stdin."""

FACTS_AND_FILES = "mailha check --facts-and-files"
"""FACTS and FILES in one call, which saves a login and half a second of CPU time."""

VISIT = "mailha drill --visit"
"""Logs in and sends a message, for `mailha drill` on a peer."""

RECORD = "mailha why --record"
"""Reports Pacemaker's history to `mailha why` on a peer."""

STANDALONE_RECORD = "pacemaker-why --record"
"""Like RECORD, on a node that has only the package pacemaker-prove."""

STATUS = "mailha status --json --here"
"""Reports the state of the mail service to `mailha status` on a peer, from the last mail probe."""

PROBE = "mailha status --json --here --probe"
"""Like STATUS, but runs a new probe of the mail path first."""

ALERT = "mailha alert test --for-peer"
"""Sends a test alert, for `mailha alert test` on a peer."""

PUSH = "mailha sync push"
"""Sends the configuration now, before a switchover that is started on the standby."""

CREATE_PATHS = "mailha watch --create-paths"
"""Creates the empty logs and the directories that the active node lists on stdin."""

JOIN = "mailha setup --join-task"
"""Grants a temporary root login to a command on a peer, such as `mailha update`.

The peer's SSH key is accepted only if its hash is stored in the cluster; see mailha.pair.access.
"""

ALLOWED_COMMANDS = (PUSH, FACTS, FILES, FACTS_AND_FILES, VISIT, RECORD, STATUS, PROBE, ALERT,
                    CREATE_PATHS, JOIN)
"""The commands that may be run with the config-sync key, in addition to replication."""

REPLY_FORMS = {
    **dict.fromkeys((FACTS, FACTS_AND_FILES), '"versions": '),
    FILES: '"states": ', ALERT: '"failures": ', VISIT: r'^\[\{"',
    **dict.fromkeys((STATUS, PROBE), r'^\{\s*"format": \d'),
    **dict.fromkeys((RECORD, STANDALONE_RECORD), r'^\["[^"]*", \{')}
"""For each command that prints JSON: a pattern that its reply matches in all releases."""

PROGRAM = "/usr/bin/ssh"
USER = "root"

CONNECT_TIMEOUT = 10
KEEPALIVES = (5, 3)
"""ssh closes a connection after 3 unanswered keepalives, 5 seconds apart."""

CONTROL_PERSIST = 90
"""How long the shared connection stays open after the last call, in seconds."""


def client(*options: str, program: str = "ssh", port: int = 0, connect_timeout: int = 0,
           keepalives: tuple[int, int] | None = None, shared: str = "", persist: int = 60,
           reads_config: bool = True, may_prompt: bool = False) -> list[str]:
    """Return an ssh command that logs in as root. The caller appends the host and the command.

    options: further "Name=value" of ssh_config. They can override only the keepalives.
    port, connect_timeout: 0 leaves the setting to ssh_config.
    keepalives: the seconds between two, and how many may go unanswered. A node that has lost its
        power does not close the connection.
    shared: the socket of a connection that later calls reuse, for `persist` seconds.
    reads_config: False to ignore the configuration files of the system and of root.
    """
    settings = []
    if not may_prompt:
        settings.append("BatchMode=yes")
    if connect_timeout:
        settings.append(f"ConnectTimeout={connect_timeout}")
    if shared:
        settings += ["ControlMaster=auto", f"ControlPath={shared}", f"ControlPersist={persist}"]
    settings += options
    if keepalives:
        settings += [f"ServerAliveInterval={keepalives[0]}", f"ServerAliveCountMax={keepalives[1]}"]
    argv = [program, "-T", "-l", USER]
    if not reads_config:
        argv += ["-F", "none"]
    if port:
        argv += ["-p", str(port)]
    for setting in settings:
        argv += ["-o", setting]
    return argv


ROOT_LOGIN = tuple(client(connect_timeout=2))
"""The login with root's key, for nodes that are not paired. It never prompts for a password, and
never trusts an unknown host.
"""


def command(peer: Peer, shared: str = "") -> list[str]:
    """Return the ssh command line for a peer. The caller appends the node name and the command.

    shared: the socket for a shared connection, or "" for a separate connection.
    """
    options = (
        f"HostName={peer.address}",
        f"IdentityFile={KEY}",
        "IdentitiesOnly=yes",
        "IdentityAgent=none",
        "PreferredAuthentications=publickey",
        f"UserKnownHostsFile={KNOWN_HOSTS}",
        "GlobalKnownHostsFile=/dev/null",
        f"HostKeyAlias={peer.node}",
        "StrictHostKeyChecking=yes",
        "CheckHostIP=no",
        "LogLevel=ERROR",
    )
    return client(*options, program=PROGRAM, port=peer.port, connect_timeout=CONNECT_TIMEOUT,
                  keepalives=KEEPALIVES, shared=shared, persist=CONTROL_PERSIST, reads_config=False)


def close_shared(machine: Machine, login: Sequence[str]) -> None:
    """Make the next call of an ssh command log in again. Calls in progress continue.

    sshd checks the account only at the login, so a shared connection keeps an expired password or a
    wrong shell after the administrator has repaired it.
    """
    with suppress(ChildFailed):         # there is no shared connection
        machine.children.run([login[0], "-O", "stop", *login[1:]], timeout=CONNECT_TIMEOUT)


def run_remote(machine: Machine, node: str, remote_command: str, timeout: float,
               stdin: bytes = b"", *, accept: Sequence[int] = (0,)) -> Iterator[bytes]:
    """Run a mailha command on another node, and yield its output for each login that works.

    The config-sync key is tried first. If that fails, or the caller rejects the output and iterates
    further, root's own key is tried. A failed login with root's key is not an error, because root
    need not have a key. A JSON reply is yielded without the text of the login shell.

    accept: the exit codes that count as a reply.
    Raises, after trying both keys, ChildTimedOut if the node was too slow, or ChildFailed if the
    login with the config-sync key got no reply (for example, from a release without that command).
    """
    failure = None
    environment = {**ENVIRONMENT, **{name: os.environ[name] for name in ("HOME", "SSH_AUTH_SOCK")
                                     if name in os.environ}}
    logins = [[*ROOT_LOGIN, "--", node, remote_command]]
    try:
        logins.insert(0, [*command(peers.find(machine, node)), node, remote_command])
    except errors.MailhaError:
        pass                # not paired, or the caller is not root and cannot read the peer's file
    for argv in logins:
        try:
            result = machine.children.run(argv, timeout=timeout, stdin=stdin, accept=range(256),
                                          environment=environment)
            reply = _reply(node, remote_command, result, accept)
        except ChildFailed as error:
            if argv[0] == PROGRAM or isinstance(error, ChildTimedOut):
                failure = failure or error
        else:
            yield reply
    if failure:
        raise failure


def _reply(node: str, remote_command: str, result: ChildResult, accept: Sequence[int]) -> bytes:
    """Return the reply of a remote command. Raises ChildFailed if there is none."""
    argv = ["ssh", node, remote_command]
    unsupported = protocol.unsupported_request_error(node, result.stdout)
    if unsupported:
        raise ChildFailed(unsupported.reason, command=argv, remedy=unsupported.remedy)
    if result.code not in accept:
        raise exit_error(argv, result._replace(stderr=login_text.message(result.stderr)))
    if remote_command not in REPLY_FORMS:
        return result.stdout
    reply = login_text.document(result.stdout, REPLY_FORMS[remote_command])
    if not reply:
        error = login_text.no_reply(node, result.stdout + result.stderr)
        raise ChildFailed(error.reason, command=argv, remedy=error.remedy)
    return reply
