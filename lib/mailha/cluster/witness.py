# SPDX-License-Identifier: GPL-2.0-or-later
"""Check the vote of the witness (a quorum device), as Corosync on this node counts it.

A pair with a witness needs two of the three votes. So while one vote is missing, losing another one
costs the cluster its quorum. If the cluster uses watchdogs, the active node then resets itself.
"""

from __future__ import annotations

import os

from mailha.cluster import quorum, watchdog
from mailha.cluster.quorum import QuorumVotes
from mailha.cluster.stonith import COROSYNC
from mailha.common import errors
from mailha.node.machine import Machine

NOT_QUORATE = 2
"""The exit code of corosync-quorumtool when there is no quorum."""

QUERY_TIMEOUT = 10.0

SINGLE_NODE_QUORUM_COMMANDS = ("corosync-cmapctl -s quorum.device.votes u32 0; "
                               "corosync-quorumtool -e 1")
"""The commands that give a single node quorum, by lowering the expected votes to one.

Giving the node a second vote would also work. But that cannot be undone, and corosync-qdevice then
refuses to start.
"""


def parse(output: str) -> QuorumVotes:
    """Return the votes in the output of corosync-quorumtool. Raises errors.Failed."""
    votes = quorum.parse_votes(output)
    if not votes.members or not votes.needed:
        raise errors.Failed("Corosync does not report its votes",
                            remedy=f"run '{' '.join(watchdog.VOTES_COMMAND)}' to see why")
    return votes


def query_votes(machine: Machine, timeout: float) -> QuorumVotes:
    """Return the current votes. Raises errors.Failed."""
    answer = machine.children.run(watchdog.VOTES_COMMAND, timeout=timeout,
                                  accept=(0, 1, NOT_QUORATE))
    return parse(os.fsdecode(answer.stdout))


def no_vote_remedy(corosync: str) -> str:
    """Return the remedy for a witness that is not voting.

    corosync: the text of corosync.conf.
    """
    host = quorum.settings(corosync)[0].get("quorum.device.net.host", "the witness")
    return f"power on {host}; start corosync-qnetd there, and corosync-qdevice on each node; " \
        "'corosync-qdevice-tool -s' shows the connection"


def single_node_remedy(corosync: str, other: str) -> str:
    """Return the remedy for a node that has lost both the other node and the witness."""
    host = quorum.settings(corosync)[0].get("quorum.device.net.host", "")
    return (f"start {other} or the witness {host}, and the mail service will start automatically. "
            f"If both are dead, unplug {other} so that it cannot boot, run "
            f"'{SINGLE_NODE_QUORUM_COMMANDS}', and then 'mailha takeover'. When both are back, run "
            "'corosync-cfgtool -R', and restart corosync-qdevice")


def require_spare_vote(machine: Machine, action: str) -> None:
    """Raise errors.Failed if losing one more vote would cost the cluster its quorum.

    Call this before any operation that stops or restarts a node, Corosync, corosync-qdevice or the
    witness. A cluster without a witness always passes.

    action: the name of that operation, such as "a drill".
    """
    corosync = machine.files.text(COROSYNC)
    if not quorum.parse_partial(corosync).device_votes:
        return
    votes = query_votes(machine, QUERY_TIMEOUT)
    if votes.can_spare_a_node:
        return
    refusal = f"so {action} could break quorum and stop the mail service"
    if votes.witness_problem:
        raise errors.Failed(f"{votes.witness_problem}, {refusal}", remedy=no_vote_remedy(corosync))
    if votes.needs_witness:
        raise errors.Failed(
            f"a node is off, {refusal}",
            remedy="start that node first; until then, do not restart the witness or "
                   "corosync-qdevice")
