# SPDX-License-Identifier: GPL-2.0-or-later
"""Read a cluster's fencing events from the fencer's history and from the logs.

The history alone is not enough: it is kept in memory, so it is lost when all nodes stop, and
crm_report does not save it.
"""

from __future__ import annotations

import re
from typing import Iterator, Mapping, NamedTuple, Sequence
from xml.etree import ElementTree

from mailha.why.logs import Logs
from mailha.why.record import FENCINGS, NodeRecord, parse_time

_TERMINATED = re.compile(r"Peer (\S+) was terminated \((?:reboot|off)\) by (\S+) "
                         r"(?:on behalf of|for) ([^\s@]+)(?:@(\S+))?: OK")


class Fencing(NamedTuple):
    """One attempt to fence a node.

    client: the program that requested it.
    origin: the node on which that program ran.
    by: the node that executed it.
    by_watchdog: True if the cluster merely waited for the node to reset itself.
    """

    target: str
    when: int
    succeeded: bool
    client: str
    origin: str
    by: str
    reason: str
    by_watchdog: bool = False

    @property
    def by_hand(self) -> bool:
        """True if an administrator requested it."""
        return self.client.startswith("stonith_admin")


def fencings(records: Sequence[NodeRecord], clocks: Mapping[str, int], logs: Logs) -> list[Fencing]:
    """Return the fencing events that the nodes have recorded, in order and without duplicates."""
    unique: list[Fencing] = []
    for fencing in (*_from_history(records, clocks), *_from_logs(logs)):
        # Different nodes record the same event up to two seconds apart.
        if not any(abs(other.when - fencing.when) <= 2 and other.target == fencing.target
                   and other.succeeded == fencing.succeeded for other in unique):
            unique.append(fencing)
    return sorted((fencing._replace(by_watchdog=fencing.succeeded and bool(logs.search(
        rf"Self-fencing \(\w+\) by {re.escape(fencing.target)} .*assumed complete", logs.nodes,
        fencing.when - 10, fencing.when + 2))) for fencing in unique),
        key=lambda fencing: fencing.when)


def _from_history(records: Sequence[NodeRecord], clocks: Mapping[str, int]) -> Iterator[Fencing]:
    for record in records:
        try:
            history = ElementTree.fromstring(record.files.get(FENCINGS) or b"<none/>")
        except ElementTree.ParseError:
            continue
        for event in history.iterfind(".//fence_event[@completed]"):
            yield Fencing(
                event.get("target", ""),
                parse_time(event.get("completed", "")) - clocks.get(record.node, 0),
                event.get("status") == "success", event.get("client", ""), event.get("origin", ""),
                event.get("delegate", ""), event.get("exit-reason", ""))


def _from_logs(logs: Logs) -> Iterator[Fencing]:
    for line in logs.search("was terminated", logs.nodes):
        match = _TERMINATED.search(line.text)
        if match:
            target, by, client, origin = match.groups("")
            yield Fencing(target, int(line.when), True, client, origin, by, "")
