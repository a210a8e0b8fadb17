# SPDX-License-Identifier: GPL-2.0-or-later
"""The inputs of the scheduler, of all nodes in one series.

Only the node that was the designated controller (DC) has inputs. They are ordered by the version of
the CIB: the numbers of the files begin again at 0, and clocks differ. The version itself begins
again when all nodes have stopped, so each run of the cluster is ordered by itself.
"""

from __future__ import annotations

import bz2
import calendar
import math
import re
import time
from functools import cached_property
from typing import Iterable, Mapping, Sequence
from xml.etree.ElementTree import Element

from mailha.cluster.cib import Cib, Resource, boolean, document, every, property_values
from mailha.cluster.status import LOST, ONLINE, membership, number, use_old_words
from mailha.why.record import FENCINGS, LARGEST, NOW, NodeRecord

SAME = 5
"""Seconds by which the clocks of nodes may differ before that matters."""


class Recorded:
    """One CIB with its status, as the scheduler got it. Most are never parsed.

    name: NODE/FILE. when: seconds since 1970. version: grows with each change. controller: the DC.
    cut: whether its lost node was a second DC that had lost this one: then the network was cut, and
    nobody had died. gap: whether the input before it was deleted. settled: seconds since somebody
    changed the configuration. restarted: whether it is the first input after all nodes had stopped.
    dated: whether it has a time of its own. transitions: the UUIDs of the DCs that ordered the
    operations in its history. Raises ValueError, OSError and EOFError for what is torn.
    """

    def __init__(self, name: str, data: bytes, clocks: Mapping[str, int] = {}) -> None:
        self.name, self._data, self._clocks, self.cut, self.gap = name, data, clocks, False, False
        self.restarted = False
        text = self._text
        if len(text) >= LARGEST:
            raise ValueError(f"it has {LARGEST >> 20} MiB or more")
        head = re.search(rb"<cib\b[^>]*>", text)
        if not head or b"<status" not in text or b"<configuration" not in text:
            raise ValueError("it is no CIB with a status")
        values = _values(head[0])
        self.version = tuple(int(values.get(key, "0"))
                             for key in ("admin_epoch", "epoch", "num_updates"))
        self.controller = next((
            node["uname"] for node in map(_values, re.findall(rb"<node [^>]*uname[^>]*>", text))
            if node.get("id") == values.get("dc-uuid")), "")
        self.has_quorum = values.get("have-quorum") not in ("0", "false")
        self.transitions = frozenset(re.findall(rb'transition-key="(?:-?\d+:){3}([^"]+)"', text))
        self.has_resources = b"<primitive" in text
        self.dated = "execution-date" in values
        # What cibadmin prints has no date: the newest operation in it is the best there is.
        self.when = int(values.get("execution-date", 0)) or max(
            map(int, re.findall(rb'last-rc-change="(\d+)"', text)), default=0)
        try:
            self.written = calendar.timegm(time.strptime(values["cib-last-written"]))
        except (KeyError, ValueError):
            self.written = 0
        # The time zone of cib-last-written is not said.
        self.settled = (self.when - self.written) % 900 if self.written and self.when else 0
        if self.when:
            self.when -= clocks.get(self.controller, 0)

    @property
    def _text(self) -> bytes:
        if not self._data.startswith(b"BZh"):
            return self._data
        decompressor = bz2.BZ2Decompressor()
        text = decompressor.decompress(self._data, LARGEST)
        if not decompressor.eof and len(text) < LARGEST:
            raise EOFError("it may be the last file of a node that lost power")
        return text

    @cached_property
    def root(self) -> Element:
        """The whole CIB."""
        root = document(self._text)
        root.set("execution-date", str(self.when))
        for element in root.iter():
            element.text = element.tail = None      # Python joins it late: not with threads
        for state in root.iterfind("status/node_state"):
            use_old_words(state)
            ahead = self._clocks.get(state.get("uname", ""), 0)
            for operation in state.iter("lrm_rsc_op") if ahead else ():
                operation.set("last-rc-change",
                              str(int(operation.get("last-rc-change", "0")) - ahead))
        return root

    @cached_property
    def states(self) -> dict[str, Element]:
        """What the CIB knows of each node, by name."""
        return {state.get("uname", ""): state for state in self.root.iterfind("status/node_state")}

    @property
    def configuration(self) -> Element:
        """The part of the CIB that administrators write."""
        found = self.root.find("configuration")
        return Element("configuration") if found is None else found

    @cached_property
    def cib(self) -> Cib:
        """The configuration as a model, made once."""
        return Cib(self.configuration)

    @property
    def in_maintenance(self) -> bool:
        """Whether the cluster left all resources alone, and watched none."""
        return any(boolean(each or "") for each in property_values(self.cib, "maintenance-mode"))

    @property
    def run_began(self) -> int:
        """For the first input after a restart: the second before it and all its operations."""
        times = (number(each, "last-rc-change") for each in self.root.iter("lrm_rsc_op"))
        return min([self.when, *filter(None, times)]) - 1

    @property
    def time_is_estimated(self) -> bool:
        """Whether it is an input of a Pacemaker that wrote no execution-date."""
        return not self.dated and not self.name.endswith(NOW)

    @property
    def lacks_quorum(self) -> bool:
        """Whether the cluster may start nothing, because it has no quorum."""
        return not self.has_quorum and "ignore" not in property_values(self.cib, "no-quorum-policy")

    @cached_property
    def resources(self) -> dict[str, Resource]:
        """All resources by name."""
        return {each.identifier: each for each in every(self.cib)}


def _values(tag: bytes) -> dict[str, str]:
    """Return the attributes in the text of a tag."""
    return dict(re.findall(r'([\w-]+)="([^"]*)"', tag.decode("utf-8", "replace")))


def in_order(records: Sequence[NodeRecord], clocks: Mapping[str, int] = {}
             ) -> tuple[list[Recorded], dict[str, str]]:
    """Return the inputs of all nodes in their order, and why the others cannot be read, by name.

    clocks: by how many seconds those of nodes are ahead.
    """
    readable: list[Recorded] = []
    torn = {}
    files = {f"{record.node}/{file}": data for record in records
             for file, data in record.files.items()
             if file.endswith((".bz2", ".xml")) and file != FENCINGS}
    numbers: dict[str, set[int]] = {}
    for kind, count in re.findall(r"(\S+)-(\d+)\.bz2", "\n".join(files)):
        numbers.setdefault(kind, set()).add(int(count))
    for name, data in files.items():
        try:
            each = Recorded(name, data, clocks)
        except (ValueError, OSError, EOFError) as error:
            torn[name] = str(error)
            continue
        kind, _, count = name.partition(".bz2")[0].rpartition("-")
        each.gap = kind in numbers and count.isdigit() and int(count) - 1 not in numbers[kind] \
            and int(count) > min(numbers[kind])
        readable.append(each)
    _estimate_times(readable)
    series: list[Recorded] = []
    for run in _runs(readable):
        # Nothing has changed where the version is the same: the first one says when it began.
        first: dict[tuple[tuple[int, ...], str], Recorded] = {}
        for each in sorted(run, key=lambda each: (each.version, not each.dated, each.when)):
            first.setdefault((each.version, each.controller), each)
        ordered = _without_losers(list(first.values()))
        ordered[0].restarted = bool(series)
        series += ordered
    for before, now in zip(series, series[1:]):
        if not now.dated:
            now.when = max(now.when, before.when)
    return series, torn


def _estimate_times(inputs: Sequence[Recorded]) -> None:
    """Give a time to the inputs that have neither a date nor an operation."""
    timed = sorted((each for each in inputs if each.when), key=lambda each: each.version)
    newest = max((each.when for each in timed), default=0)
    for each in inputs:
        if not each.when:
            following = (other.when for other in timed if other.version >= each.version)
            each.when = (newest if each.name.endswith(NOW) else next(following, newest)) \
                or each.written


def _runs(inputs: Iterable[Recorded]) -> list[list[Recorded]]:
    """Return the inputs by the runs of the cluster. A run ends when all nodes have stopped.

    The history of operations is kept in memory: inputs that share a part of it are of one run. A
    run begins without a history, and as a rule with a lower version.
    """
    runs: list[list[Recorded]] = []
    known: dict[bytes, int] = {}
    for now in sorted(inputs, key=lambda each: (each.when, not each.dated, each.version)):
        resumed = min((known[uuid] for uuid in now.transitions if uuid in known), default=None)
        if resumed is not None:
            # What came between was a refresh of all resources, or a node that booted in isolation.
            last = runs[resumed][-1].version
            runs[resumed:] = [runs[resumed] + [each for run in runs[resumed + 1:] for each in run
                                               if last < each.version <= now.version]]
            known = {uuid: run for uuid, run in known.items() if run <= resumed}
        elif not runs or len(runs) - 1 in known.values() and (
                now.has_resources and not now.transitions or now.version < runs[-1][-1].version):
            runs.append([])
        runs[-1].append(now)
        known.update(dict.fromkeys(now.transitions, len(runs) - 1))
    if len(runs) > 1 and len(runs) - 1 not in known.values():
        before, now = runs[-2][-1], runs[-1][0]
        if now.version > before.version and now.has_quorum and now.controller == before.controller:
            runs[-2:] = [runs[-2] + runs[-1]]       # the records end in a refresh
    return runs


def _without_losers(series: list[Recorded]) -> list[Recorded]:
    """Return the series without what a controller recorded that was then switched off.

    A cut network has two controllers, each of which has lost the other one. The history goes on
    with one of them.
    """
    losers = set()
    for place, one in enumerate(series):
        for other in series[place + 1:place + 6]:
            if one.controller != other.controller \
                    and _has_lost(one, other) and _has_lost(other, one):
                rival = {one.controller: other.controller, other.controller: one.controller}
                winner = next((each.controller for each in series if each.version > other.version
                               and each.controller in rival
                               and membership(each.states.get(rival[each.controller])) != LOST),
                              one.controller)
                kept, lost = (one, other) if one.controller == winner else (other, one)
                kept.cut = True
                losers.add(lost)
    return [each for each in series if each not in losers] or series[-1:]


def _has_lost(one: Recorded, other: Recorded) -> bool:
    """Tell whether an input has lost the controller of another one, which lived on to write that.

    A node that died and booted again has none of its old operations.
    """
    def operations(recorded: Recorded) -> set[str | None]:
        state = recorded.states.get(other.controller, Element("node_state"))
        return {each.get("transition-key") for each in state.iter("lrm_rsc_op")}

    return membership(one.states.get(other.controller)) == LOST \
        and not operations(one).isdisjoint(operations(other))


def clocks(series: Sequence[Recorded]) -> dict[str, int]:
    """Return by how many seconds the clocks of nodes are ahead of that of the last controller.

    Whatever has ended on a node since an input did so between that one and the next.
    """
    least: dict[tuple[str, str], float] = {}
    most: dict[tuple[str, str], float] = {}
    for before, now in zip(series, series[1:]):
        for node, state in now.states.items():
            was, pair = before.states.get(node), (node, now.controller)
            if before.controller == now.controller != node and not now.restarted \
                    and before.dated and now.dated \
                    and was is not None and membership(was) == membership(state) == ONLINE:
                for ended in _ends(state) - _ends(was):
                    least[pair] = max(least.get(pair, -math.inf), ended - now.when)
                    most[pair] = min(most.get(pair, math.inf), ended - before.when)
    found, last = {}, series[-1].controller
    for (node, controller), ahead in least.items():
        # Bounds that contradict each other prove no offset.
        if (ahead > SAME or most[node, controller] < -SAME) \
                and ahead <= most[node, controller] + SAME:
            seconds = round((ahead + most[node, controller]) / 2)
            if controller == last:
                found[node] = seconds
            elif node == last:
                found[controller] = -seconds
    return found


def _ends(state: Element) -> set[float]:
    """Return when the operations on a node ended."""
    return {int(each.get("last-rc-change", "0")) + int(each.get("exec-time", "0")) / 1000
            for each in state.iter("lrm_rsc_op") if each.get("op-status") == "0"}
