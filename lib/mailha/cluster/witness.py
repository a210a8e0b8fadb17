# SPDX-License-Identifier: GPL-2.0-or-later
"""The vote of the witness (a quorum device), as Corosync on this node counts it.

A pair with a witness needs two of three votes. While one vote is missing, the loss of a second one
costs the quorum, and with a watchdog the active node then resets itself.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from mailha import errors
from mailha.cluster import quorum
from mailha.cluster.stonith import COROSYNC
from mailha.node import typed
from mailha.node.machine import Machine

VOTES = ("/usr/sbin/corosync-quorumtool", "-s")

NOT_QUORATE = 2
"""An exit code of that command."""

TIMEOUT = 10.0

REPAIR = "start corosync-qnetd on the witness, and corosync-qdevice on the nodes; " \
    "'corosync-qdevice-tool -s' shows the connection"

_MEMBER = re.compile(r"(?m)^ *[1-9]\d* +\d+ +(?:(NR|N?A,N?V,N?MW) +)?(\S+)")


class Ballot(NamedTuple):
    """The votes. members: by the name of each member of Corosync, whether it has the witness's
    vote. needed: the votes of a quorum.
    """

    members: dict[str, bool]
    needed: int

    @property
    def trouble(self) -> str:
        """Which nodes lack the witness's vote, as a clause; "" if none does."""
        without = [node for node, has_vote in self.members.items() if not has_vote]
        if len(without) == len(self.members):
            return "the witness is away"
        return f"the witness is away for {errors.listed(without)}" if without else ""

    @property
    def can_spare_a_node(self) -> bool:
        """True if the quorum holds without the witness and one more node."""
        return len(self.members) > self.needed

    @property
    def needs_witness(self) -> bool:
        """True if the members have no quorum without the witness."""
        return len(self.members) < self.needed


def parse(output: str) -> Ballot:
    """Return the votes in the output of VOTES. Raises errors.Failed for any other text."""
    members = {name: flags.startswith("A,V,") for flags, name in _MEMBER.findall(output)}
    needed = re.search(r"(?m)^Quorum: +(\d+)", output)
    if not members or not needed:
        raise errors.Failed("Corosync does not report its votes",
                            remedy=f"see why with '{' '.join(VOTES)}'")
    return Ballot(members, int(needed[1]))


def ask(machine: Machine, timeout: float) -> Ballot:
    """Return the present votes. Raises errors.Failed."""
    return parse(machine.children.run(VOTES, timeout=timeout, accept=(0, 1, NOT_QUORATE))
                 .stdout.decode("utf-8", "replace"))


def require_spare_vote(machine: Machine, action: str) -> None:
    """Raise errors.Failed if the loss of one more vote would cost the quorum.

    Call it before anything that stops or restarts a node, Corosync, corosync-qdevice or the
    witness. action: its name, such as "a drill". A cluster without a witness always passes.
    """
    try:
        votes = quorum.parse_partial(typed.decode(machine.files.read(COROSYNC)))
    except OSError:
        return
    if not votes.device_votes:
        return
    ballot = ask(machine, TIMEOUT)
    if ballot.can_spare_a_node:
        return
    refusal = f"so {action} could cost the quorum and stop the mail; nothing was changed"
    if ballot.trouble:
        raise errors.Failed(f"{ballot.trouble}, {refusal}", remedy=REPAIR)
    if ballot.needs_witness:
        raise errors.Failed(f"a node is off, {refusal}", remedy="start that node first; until "
                            "then, do not restart the witness or corosync-qdevice")
