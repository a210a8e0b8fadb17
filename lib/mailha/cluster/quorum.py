# SPDX-License-Identifier: GPL-2.0-or-later
"""The quorum settings in corosync.conf, and the votes that corosync-quorumtool reports."""

from __future__ import annotations

import re
from typing import Mapping, NamedTuple, Sequence

from mailha.common import errors, text_files

_LINE = re.compile(r"(\w[\w-]*)\s*\{|(\})|([\w.-]+)\s*:(.*)")

_MEMBER = re.compile(r"(?m)^ *[1-9]\d* +\d+ +(?:(NR|N?A,N?V,N?MW) +)?(\S+)")
_DEVICE_WITH_VOTE = re.compile(r"(?m)^\s*0\s+[1-9]\d*\s+Qdevice\s*$")

LOWEST, HIGHEST = "lowest", "highest"
"""Values of auto_tie_breaker_node. Any other value is a list of node ids."""


class Quorum(NamedTuple):
    """The quorum settings of a cluster.

    two_node: a single node out of two has quorum.
    wait_for_all: a node that has just booted waits until it has seen all nodes.
    last_man_standing: the votes are recounted some time after a node is lost.
    device_votes: the number of votes that the quorum device has; 0 if there is no device.
    nodes: the id of each named node; "" if it has none.
    tie_breaker: auto_tie_breaker_node; "" if auto_tie_breaker is off.
    known: True if the settings were read rather than assumed.
    notes: remarks about lines that Corosync treats differently than a reader would expect. Each
        remark is a sentence without a full stop.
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
        """Return True if a partition of `members` out of `nodes` nodes has quorum.

        device: True if the partition has the votes of the quorum device.
        wins_tie: True if the partition contains the tie breaker.
        """
        if nodes == 2 and self.two_node and not self.device_votes:
            return members > 0
        votes = members + (self.device_votes if device else 0)
        return 2 * votes > nodes + self.device_votes or wins_tie and 2 * votes == nodes

    def tie_breakers(self, nodes: Mapping[str, str]) -> list[str]:
        """Return the nodes that can break a tie, in order of precedence.

        Corosync uses the first of these nodes that was in the last membership.

        nodes: the id of each node in the CIB, used if corosync.conf has no id for the node.
        """
        ids = {name: self.nodes.get(name) or number for name, number in nodes.items()}
        names = {int(number): name for name, number in ids.items() if number.isdecimal()}
        order = sorted(names, reverse=self.tie_breaker == HIGHEST) \
            if self.tie_breaker in (LOWEST, HIGHEST) else _parse_node_ids(self.tie_breaker)
        return [names[number] for number in order if number in names]


def parse(text: str) -> Quorum:
    """Return the quorum settings in corosync.conf. Raises errors.Failed if there are none."""
    quorum = parse_partial(text)
    if not quorum.known:
        raise errors.Failed("the file has no 'quorum' section with a provider",
                            remedy="specify the cluster's corosync.conf")
    return quorum


def parse_partial(text: str) -> Quorum:
    """Return whatever quorum settings the text contains, with Corosync's defaults for the rest."""
    values, nodes, notes = settings(text)
    two_node = values.get("quorum.two_node") == "1"
    wait_for_all = values.get("quorum.wait_for_all", str(int(two_node))) == "1"
    device_votes = 0
    if "quorum.device.model" in values:
        # A device has one vote by default. With "lms" it has enough to give one node quorum.
        default = len(nodes) - 1 if values.get("quorum.device.net.algorithm") == "lms" else 1
        configured = values.get("quorum.device.votes", "")
        device_votes = int(configured) if configured.isdecimal() else max(1, default)
    tie_breaker = ""
    if values.get("quorum.auto_tie_breaker") == "1":
        tie_breaker = values.get("quorum.auto_tie_breaker_node", LOWEST)
        if tie_breaker not in (LOWEST, HIGHEST) and not _parse_node_ids(tie_breaker):
            notes.append("auto_tie_breaker is off, because auto_tie_breaker_node is neither "
                         f"{LOWEST}, {HIGHEST} nor a list of node ids")
            tie_breaker = ""
        elif len(nodes) % 2 and not wait_for_all:
            notes.append("auto_tie_breaker is off, because it requires wait_for_all when the "
                         "number of nodes is odd")
            tie_breaker = ""
        elif two_node:
            notes.append("two_node is off, because auto_tie_breaker overrides it")
            two_node = False
    return Quorum(two_node, wait_for_all, values.get("quorum.last_man_standing") == "1",
                  device_votes,
                  {node["name"]: node.get("nodeid", "") for node in nodes if "name" in node},
                  tie_breaker, known="quorum.provider" in values, notes=notes)


def settings(text: str) -> tuple[dict[str, str], list[dict[str, str]], list[str]]:
    """Return the values by dotted name, the values for each node, and notes on the syntax."""
    section: list[str] = []
    values: dict[str, str] = {}
    nodes: list[dict[str, str]] = []
    notes: list[str] = []
    for number, line in enumerate(text.splitlines(), 1):
        cleaned_line = text_files.parse_value(line)
        match = _LINE.fullmatch(cleaned_line)
        if not match:
            continue
        if cleaned_line != line.strip() and section[:1] in (["quorum"], ["nodelist"]):
            notes = notes or [f"line {number} of corosync.conf has quotes or a comment, which "
                              "mailha ignores but Corosync does not"]
        if match[1]:
            section.append(match[1])
            if section == ["nodelist", "node"]:
                nodes.append({})
        elif match[2]:
            section[-1:] = []
        elif section == ["nodelist", "node"]:
            nodes[-1][match[3]] = match[4].strip()
        else:
            values[".".join([*section, match[3]])] = match[4].strip()
    return values, nodes, notes


def addresses_of(node: Mapping[str, str]) -> list[str]:
    """Return the address or host name of each link of a node from settings(), in link order."""
    return [node[key] for key in sorted(node) if key.endswith("_addr") and node[key]]


def link_addresses(text: str) -> list[str]:
    """Return the addresses_of() all nodes in corosync.conf."""
    addresses = []
    for node in settings(text)[1]:
        addresses += addresses_of(node)
    return addresses


def _parse_node_ids(text: str) -> list[int]:
    """Return the leading node ids in a string. Corosync stops parsing at anything else."""
    return [int(word) for word in re.split(r"[^\d\s]", text)[0].split()]


# The current votes

class QuorumVotes(NamedTuple):
    """The votes that corosync-quorumtool reports.

    members: for each Corosync member by name, True if the witness votes for it.
    needed: the number of votes needed for quorum.
    total: the current number of votes.
    has_witness_vote: True if the witness votes for the node that was queried.
    """

    members: dict[str, bool]
    needed: int
    total: int = 0
    has_witness_vote: bool = False

    @property
    def witness_problem(self) -> str:
        """A clause that names the nodes without the witness's vote; "" if all have it."""
        denied = [node for node, has_vote in self.members.items() if not has_vote]
        if len(denied) == len(self.members):
            return "the witness does not vote"
        return f"the witness does not vote for {errors.join_names(denied)}" if denied else ""

    @property
    def can_spare_a_node(self) -> bool:
        """True if the cluster would keep quorum after losing the witness and one node."""
        return len(self.members) > self.needed

    @property
    def needs_witness(self) -> bool:
        """True if the members have no quorum without the witness."""
        return len(self.members) < self.needed


def parse_votes(output: str) -> QuorumVotes:
    """Parse the output of 'corosync-quorumtool -s'. A missing number is returned as 0."""
    numbers = dict(re.findall(r"(?m)^(Total votes|Quorum): +(\d+)", output))
    return QuorumVotes({name: flags.startswith("A,V,") for flags, name in _MEMBER.findall(output)},
                       int(numbers.get("Quorum", 0)), int(numbers.get("Total votes", 0)),
                       _DEVICE_WITH_VOTE.search(output) is not None)
