# SPDX-License-Identifier: GPL-2.0-or-later
"""How the nodes vote, as Corosync's configuration says."""

from __future__ import annotations

import re
from typing import Mapping, NamedTuple, Sequence

from mailha.common import errors, text_files

_LINE = re.compile(r"(\w[\w-]*)\s*\{|(\})|([\w.-]+)\s*:(.*)")

_MEMBER = re.compile(r"(?m)^ *[1-9]\d* +\d+ +(?:(NR|N?A,N?V,N?MW) +)?(\S+)")
_DEVICE_WITH_VOTE = re.compile(r"(?m)^\s*0\s+[1-9]\d*\s+Qdevice\s*$")

LOWEST, HIGHEST = "lowest", "highest"
"""Values of auto_tie_breaker_node. Any other one is a list of node ids."""


class Quorum(NamedTuple):
    """Who may go on alone.

    two_node: one of two may. wait_for_all: a node that has just booted waits until it has seen all.
    last_man_standing: whether the votes are recounted some time after a loss. device_votes: of a
    quorum device, 0 without one. nodes: the id of each named node, "" if it has none. tie_breaker:
    auto_tie_breaker_node, "" without auto_tie_breaker. known: whether it was read, and not assumed.
    notes: where Corosync would read the file differently, in sentences without an end.
    """

    two_node: bool = True
    wait_for_all: bool = True
    last_man_standing: bool = False
    device_votes: int = 0
    nodes: Mapping[str, str] = {}
    tie_breaker: str = ""
    known: bool = False
    notes: Sequence[str] = ()

    def reached(self, members: int, nodes: int, *, device: bool, wins_tie: bool = False) -> bool:
        """Tell whether so many of the nodes may go on.

        device: whether they have its votes. wins_tie: whether the tie breaker is among them.
        """
        if nodes == 2 and self.two_node and not self.device_votes:
            return members > 0
        votes = members + (self.device_votes if device else 0)
        return 2 * votes > nodes + self.device_votes or wins_tie and 2 * votes == nodes

    def tie_breakers(self, nodes: Mapping[str, str]) -> list[str]:
        """Return the nodes that can break a tie; the first of the last membership does it.

        nodes: the id of each node in the CIB, which counts where corosync.conf has none.
        """
        ids = {name: self.nodes.get(name) or number for name, number in nodes.items()}
        names = {int(number): name for name, number in ids.items() if number.isdecimal()}
        order = sorted(names, reverse=self.tie_breaker == HIGHEST) \
            if self.tie_breaker in (LOWEST, HIGHEST) else _ids(self.tie_breaker)
        return [names[number] for number in order if number in names]


def parse(text: str) -> Quorum:
    """Return what corosync.conf says of votes. Raises errors.Failed if it says nothing."""
    votes = parse_partial(text)
    if not votes.known:
        raise errors.Failed("the file has no section 'quorum' with a provider",
                            remedy="give the file corosync.conf of the cluster")
    return votes


def parse_partial(text: str) -> Quorum:
    """Return the same for any text. What is missing has Corosync's default."""
    said, nodes, notes = settings(text)
    two_node = said.get("quorum.two_node") == "1"
    wait_for_all = said.get("quorum.wait_for_all", str(int(two_node))) == "1"
    votes = 0
    if "quorum.device.model" in said:
        # By its default algorithm a device has one vote; with "lms" as many as let one node go on.
        least = len(nodes) - 1 if said.get("quorum.device.net.algorithm") == "lms" else 1
        given = said.get("quorum.device.votes", "")
        votes = int(given) if given.isdecimal() else max(1, least)
    tie_breaker = ""
    if said.get("quorum.auto_tie_breaker") == "1":
        tie_breaker = said.get("quorum.auto_tie_breaker_node", LOWEST)
        if tie_breaker not in (LOWEST, HIGHEST) and not _ids(tie_breaker):
            notes.append("auto_tie_breaker is off, because auto_tie_breaker_node is neither "
                         f"{LOWEST}, {HIGHEST} nor a list of node ids")
            tie_breaker = ""
        elif len(nodes) % 2 and not wait_for_all:
            notes.append("auto_tie_breaker is off, because an odd number of nodes needs "
                         "wait_for_all for it")
            tie_breaker = ""
        elif two_node:
            notes.append("two_node is off, because auto_tie_breaker overrides it")
            two_node = False
    return Quorum(two_node, wait_for_all, said.get("quorum.last_man_standing") == "1", votes,
                  {node["name"]: node.get("nodeid", "") for node in nodes if "name" in node},
                  tie_breaker, known="quorum.provider" in said, notes=notes)


def settings(text: str) -> tuple[dict[str, str], list[dict[str, str]], list[str]]:
    """Return the values by their dotted names, those of each node, and notes on the syntax."""
    section: list[str] = []
    said: dict[str, str] = {}
    nodes: list[dict[str, str]] = []
    notes: list[str] = []
    for number, line in enumerate(text.splitlines(), 1):
        clean = text_files.value(line)
        match = _LINE.fullmatch(clean)
        if not match:
            continue
        if clean != line.strip() and section[:1] in (["quorum"], ["nodelist"]):
            notes = notes or [f"line {number} of corosync.conf is read without its quotes or "
                              "comment, although Corosync does not remove them"]
        if match[1]:
            section.append(match[1])
            if section == ["nodelist", "node"]:
                nodes.append({})
        elif match[2]:
            section[-1:] = []
        elif section == ["nodelist", "node"]:
            nodes[-1][match[3]] = match[4].strip()
        else:
            said[".".join([*section, match[3]])] = match[4].strip()
    return said, nodes, notes


def _ids(text: str) -> list[int]:
    """Return the node ids at the beginning of a text. Corosync stops at anything else."""
    return [int(word) for word in re.split(r"[^\d\s]", text)[0].split()]


# The current votes

class Ballot(NamedTuple):
    """The votes that corosync-quorumtool reports.

    members: for each Corosync member by name, True if the witness votes for it. needed: the votes
    that a quorum needs. total: the current votes. has_witness_vote: True if the witness votes for
    the node that was queried.
    """

    members: dict[str, bool]
    needed: int
    total: int = 0
    has_witness_vote: bool = False

    @property
    def trouble(self) -> str:
        """A clause that names the nodes without the witness's vote; "" if all have it."""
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


def parse_votes(output: str) -> Ballot:
    """Parse the output of 'corosync-quorumtool -s'. A missing number is returned as 0."""
    numbers = dict(re.findall(r"(?m)^(Total votes|Quorum): +(\d+)", output))
    return Ballot({name: flags.startswith("A,V,") for flags, name in _MEMBER.findall(output)},
                  int(numbers.get("Quorum", 0)), int(numbers.get("Total votes", 0)),
                  _DEVICE_WITH_VOTE.search(output) is not None)
