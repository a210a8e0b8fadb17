# SPDX-License-Identifier: GPL-2.0-or-later
"""The logs of the nodes: Corosync's membership, fencings, results of operations, and boots."""

from __future__ import annotations

import math
import re
import time
from typing import Iterable, Iterator, Mapping, NamedTuple, Sequence

from mailha.why.record import BOOTS, LOG, LOGS, NodeRecord, parse_time

_TIME_WITH_ZONE = re.compile(r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)[.\d]*(Z|[+-]\d\d:?\d\d)")
_DATE = re.compile(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d")


class Line(NamedTuple):
    """One line of a log.

    when: its time, in seconds since 1970.
    text: the rest of the line after the timestamp.
    """

    when: float
    text: str


class Boot(NamedTuple):
    """The times of the first and the last journal entry of one boot."""

    first: float
    last: float


class Logs:
    """The logs of all nodes, with their times corrected to one clock.

    clocks: how many seconds each node's clock is ahead.
    now: the time of the last scheduler input, which supplies the year for lines that lack one.
    unread: the nodes on which the reading of Corosync's log has timed out.
    """

    def __init__(self, records: Sequence[NodeRecord], clocks: Mapping[str, int], now: int) -> None:
        self._lines: dict[str, list[Line]] = {}
        self._boots: dict[str, list[Boot]] = {}
        self.unread = {record.node for record in records if LOG in record.unread}
        for node, files in records:
            ahead = clocks.get(node, 0)
            self._lines[node] = [Line(when - ahead, text) for when, text in _parse(
                b"\n".join(files.get(name, b"") for name in LOGS), now)]
            self._boots[node] = [
                Boot(parse_time(dates[0]) - ahead, parse_time(dates[-1]) - ahead)
                for dates in map(_DATE.findall, files.get(BOOTS, b"").decode(
                    "utf-8", "replace").splitlines()) if dates]

    @property
    def nodes(self) -> list[str]:
        """The names of the nodes that have a record."""
        return list(self._lines)

    def search(self, pattern: str, nodes: Iterable[str], since: float = -math.inf,
               until: float = math.inf) -> list[Line]:
        """Return the given nodes' log lines that match a regular expression, the oldest first."""
        return sorted((line for node in nodes for line in self._lines.get(node, ())
                       if since <= line.when <= until and re.search(pattern, line.text)),
                      key=lambda line: line.when)

    def boots(self, node: str) -> list[Boot]:
        """Return the boots of a node, the oldest first."""
        return self._boots.get(node, [])

    def completed(self, operation: str, resource: str, node: str, since: float, until: float
                  ) -> float:
        """Return when an operation first succeeded on a node in a period, or 0 if not logged."""
        lines = self.search(f"Result of {operation} operation for {re.escape(resource)} on "
                            rf"{re.escape(node)}: (ok|OK|0 )", [node], since, until)
        return lines[0].when if lines else 0


def _parse(log: bytes, now: int) -> list[Line]:
    """Return the lines of a log that begin with a time, the oldest first.

    An archive from crm_report contains most lines twice, with and without a time zone. So if any
    lines have a time zone, only those are used.
    """
    lines = log.decode("utf-8", "replace").splitlines()
    zoned = [Line(parse_time(match[1] + match[2]), match.string[match.end():])
             for match in map(_TIME_WITH_ZONE.match, lines) if match]
    return sorted(zoned or _parse_local_times(lines, now), key=lambda line: line.when)


def _parse_local_times(lines: Iterable[str], now: int) -> Iterator[Line]:
    """Yield the lines that begin with a time such as "Dec 24 02:34:57"."""
    for line in lines:
        for year in (time.localtime(now).tm_year, time.localtime(now).tm_year - 1):
            try:
                when = time.mktime(time.strptime(f"{year} {line[:15]}", "%Y %b %d %H:%M:%S"))
            except ValueError:
                continue            # 29 February may be in the previous year
            if when < now + 30 * 86400:
                yield Line(when, line[15:])
                break
