# SPDX-License-Identifier: GPL-2.0-or-later
"""Sort the scheduler inputs (Pacemaker's pe-input files) of all nodes into one series.

Only the Designated Controller (DC) saves inputs. They are sorted by CIB version, because the file
numbers wrap around and the clocks differ. The version can go back when all nodes have stopped, so
each run of the cluster (from a start until all nodes have stopped) is sorted separately.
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

from mailha.cluster.cib import Cib, Resource, all_resources, boolean, document, property_values
from mailha.cluster.status import (LOST, ONLINE, attributes, histories, membership,
                                   normalize_membership, number)
from mailha.why.record import CURRENT_CIB, FENCINGS, MAX_SIZE, NodeRecord

SHUTDOWN = "shutdown"
"""The attribute of a node that is shutting down. Its value is the time of the request."""

CLOCK_TOLERANCE = 5
"""Clock differences between nodes up to this many seconds are ignored."""


class SchedulerInput:
    """One scheduler input: a CIB with its status. Most inputs are never fully parsed.

    name: NODE/FILE.
    when: the time of the input, in seconds since 1970.
    version: the CIB version, which increases with each change.
    dc: the name of the DC.
    cut: True if this DC and a second DC each recorded the other as lost. This means that the
        network was cut and no node died.
    gap: True if the previous input is missing: it was deleted, or another node has it.
    configuration_age: the number of seconds since the last configuration change.
    restarted: True for the first input after all nodes had stopped.
    dated: True if the input has an execution-date.
    transitions: the UUIDs in the transition keys of its history. Each identifies a DC's controller.

    Raises ValueError, OSError or EOFError for a damaged file.
    """

    def __init__(self, name: str, data: bytes, clocks: Mapping[str, int] = {}) -> None:
        self.name, self._data, self._clocks, self.cut, self.gap = name, data, clocks, False, False
        self.restarted = False
        text = self._text
        if len(text) >= MAX_SIZE:
            raise ValueError(f"it has {MAX_SIZE >> 20} MiB or more")
        head = re.search(rb"<cib\b[^>]*>", text)
        if not head or b"<status" not in text or b"<configuration" not in text:
            raise ValueError("it is not a CIB with a status section")
        values = _parse_attributes(head[0])
        self.version = tuple(int(values.get(key, "0"))
                             for key in ("admin_epoch", "epoch", "num_updates"))
        self.dc = next((
            node["uname"]
            for node in map(_parse_attributes, re.findall(rb"<node [^>]*uname[^>]*>", text))
            if node.get("id") == values.get("dc-uuid")), "")
        self.has_quorum = values.get("have-quorum") not in ("0", "false")
        self.transitions = frozenset(re.findall(rb'transition-key="(?:-?\d+:){3}([^"]+)"', text))
        self.has_resources = b"<primitive" in text
        self.dated = "execution-date" in values
        # The output of cibadmin has no date, so use the time of its newest operation.
        self.when = int(values.get("execution-date", 0)) or max(
            map(int, re.findall(rb'last-rc-change="(\d+)"', text)), default=0)
        try:
            self.written = calendar.timegm(time.strptime(values["cib-last-written"]))
        except (KeyError, ValueError):
            self.written = 0
        # cib-last-written has no time zone. Zones differ by multiples of 900 s, so the remainder
        # is the same in every zone.
        self.configuration_age = (self.when - self.written) % 900 if self.written and self.when \
            else 0
        if self.when:
            self.when -= clocks.get(self.dc, 0)

    @property
    def _text(self) -> bytes:
        if not self._data.startswith(b"BZh"):
            return self._data
        decompressor = bz2.BZ2Decompressor()
        text = decompressor.decompress(self._data, MAX_SIZE)
        if not decompressor.eof and len(text) < MAX_SIZE:
            raise EOFError("it is truncated; it may be the last file of a node that lost power")
        return text

    @cached_property
    def root(self) -> Element:
        """The whole CIB."""
        root = document(self._text)
        root.set("execution-date", str(self.when))
        for element in root.iter():
            element.text = element.tail = None      # drop texts: reading them is not thread-safe
        for state in root.iterfind("status/node_state"):
            normalize_membership(state)
            ahead = self._clocks.get(state.get("uname", ""), 0)
            for operation in state.iter("lrm_rsc_op") if ahead else ():
                operation.set("last-rc-change",
                              str(int(operation.get("last-rc-change", "0")) - ahead))
        return root

    @cached_property
    def states(self) -> dict[str, Element]:
        """The node_state element of each node, by name."""
        return {state.get("uname", ""): state for state in self.root.iterfind("status/node_state")}

    @property
    def configuration(self) -> Element:
        """The part of the CIB that administrators write."""
        section = self.root.find("configuration")
        return Element("configuration") if section is None else section

    @cached_property
    def cib(self) -> Cib:
        """The model of the configuration."""
        return Cib(self.configuration)

    @property
    def in_maintenance(self) -> bool:
        """True if the cluster was in maintenance mode."""
        return any(boolean(value or "") for value in property_values(self.cib, "maintenance-mode"))

    @property
    def run_began(self) -> int:
        """When the cluster started again: one second before this input's earliest timestamp.

        It is meaningful only for the first input after a restart.
        """
        times = (number(operation, "last-rc-change") for operation in self.root.iter("lrm_rsc_op"))
        return min([self.when, *filter(None, times)]) - 1

    @property
    def time_is_estimated(self) -> bool:
        """True if the input comes from a Pacemaker that writes no execution-date."""
        return not self.dated and not self.name.endswith(CURRENT_CIB)

    @property
    def lacks_quorum(self) -> bool:
        """True if the cluster is not allowed to start anything, because it has no quorum."""
        return not self.has_quorum and "ignore" not in property_values(self.cib, "no-quorum-policy")

    @cached_property
    def resources(self) -> dict[str, Resource]:
        """All resources by name."""
        return {resource.identifier: resource for resource in all_resources(self.cib)}


def _parse_attributes(tag: bytes) -> dict[str, str]:
    """Return the attributes in the text of a tag."""
    return dict(re.findall(r'([\w-]+)="([^"]*)"', tag.decode("utf-8", "replace")))


def leaving_nodes(pe_input: SchedulerInput) -> set[str]:
    """Return the nodes that were asked to shut down."""
    return {node for node, state in pe_input.states.items()
            if attributes(state).get(SHUTDOWN, "0") != "0"}


def staying_nodes(pe_input: SchedulerInput) -> list[str]:
    """Return the nodes that are online and were not asked to shut down."""
    return sorted(node for node, state in pe_input.states.items()
                  if membership(state) == ONLINE and node not in leaving_nodes(pe_input))


def read_in_order(records: Sequence[NodeRecord], clocks: Mapping[str, int] = {}
                  ) -> tuple[list[SchedulerInput], dict[str, str]]:
    """Return the readable inputs of all nodes in order, and the error for each unreadable one.

    clocks: how many seconds each node's clock is ahead.
    """
    readable: list[SchedulerInput] = []
    unreadable = {}
    files = {f"{record.node}/{file}": data for record in records
             for file, data in record.files.items()
             if file.endswith((".bz2", ".xml")) and file != FENCINGS}
    numbers: dict[str, set[int]] = {}
    for kind, count in re.findall(r"(\S+)-(\d+)\.bz2", "\n".join(files)):
        numbers.setdefault(kind, set()).add(int(count))
    for name, data in files.items():
        try:
            pe_input = SchedulerInput(name, data, clocks)
        except (ValueError, OSError, EOFError) as error:
            unreadable[name] = str(error)
            continue
        kind, _, count = name.partition(".bz2")[0].rpartition("-")
        pe_input.gap = kind in numbers and count.isdigit() and int(count) - 1 not in numbers[kind] \
            and int(count) > min(numbers[kind])
        readable.append(pe_input)
    _estimate_times(readable)
    series: list[SchedulerInput] = []
    for run in _group_by_run(readable):
        # Inputs with the same version are identical. Keep the earliest, which dates that version.
        first: dict[tuple[tuple[int, ...], str], SchedulerInput] = {}
        for pe_input in sorted(run, key=lambda each: (each.version, not each.dated, each.when)):
            first.setdefault((pe_input.version, pe_input.dc), pe_input)
        ordered = _without_fenced_dc(list(first.values()))
        ordered[0].restarted = bool(series)
        series += ordered
    for before, now in zip(series, series[1:]):
        if not now.dated:
            now.when = max(now.when, before.when)
        if _had_another_dc(before, now):
            now.gap = True
            now.restarted = now.restarted or not staying_nodes(before)
    return series, unreadable


def _had_another_dc(before: SchedulerInput, now: SchedulerInput) -> bool:
    """Return True if a DC whose inputs are missing has acted between two inputs.

    Pacemaker probes only a resource without a history on that node. So `before` has not caused the
    new probe of a resource whose history it shows.
    """
    if now.transitions <= before.transitions:
        return False
    for node in before.states.keys() & now.states.keys():
        known = {history.get("id") for history in histories(before.states[node]) if len(history)}
        for history in histories(now.states[node]):
            if history.get("id") in known and not _probing_dcs(history) <= before.transitions:
                return True
    return False


def _probing_dcs(history: Element) -> set[bytes]:
    """Return the UUIDs in the transition keys of a resource's probes."""
    uuids = set()
    for operation in history:
        if operation.get("operation") == "monitor" and operation.get("interval") == "0":
            uuids.add(operation.get("transition-key", "").rpartition(":")[2].encode())
    return uuids


def _estimate_times(inputs: Sequence[SchedulerInput]) -> None:
    """Estimate the time of the inputs that have neither a date nor an operation."""
    timed = sorted((pe_input for pe_input in inputs if pe_input.when),
                   key=lambda pe_input: pe_input.version)
    newest = max((pe_input.when for pe_input in timed), default=0)
    for pe_input in inputs:
        if not pe_input.when:
            following = (other.when for other in timed if other.version >= pe_input.version)
            pe_input.when = (newest if pe_input.name.endswith(CURRENT_CIB)
                             else next(following, newest)) \
                or pe_input.written


def _group_by_run(inputs: Iterable[SchedulerInput]) -> list[list[SchedulerInput]]:
    """Group the inputs by cluster run. A run ends when all nodes have stopped.

    Pacemaker keeps the operation history in memory, so inputs that share a part of it belong to the
    same run. A run begins without a history, and usually with a lower version.
    """
    runs: list[list[SchedulerInput]] = []
    run_by_uuid: dict[bytes, int] = {}
    for now in sorted(inputs,
                      key=lambda pe_input: (pe_input.when, not pe_input.dated, pe_input.version)):
        resumed_run = min((run_by_uuid[uuid] for uuid in now.transitions if uuid in run_by_uuid),
                          default=None)
        if resumed_run is not None:
            # This input continues an earlier run, so the runs in between were no real restarts.
            # Their inputs come from a refresh of the resources, or from a node that booted in
            # isolation.
            last = runs[resumed_run][-1].version
            runs[resumed_run:] = [runs[resumed_run] + [
                pe_input for run in runs[resumed_run + 1:] for pe_input in run
                if last < pe_input.version <= now.version]]
            run_by_uuid = {uuid: run for uuid, run in run_by_uuid.items() if run <= resumed_run}
        elif not runs or len(runs) - 1 in run_by_uuid.values() and (
                now.has_resources and not now.transitions or now.version < runs[-1][-1].version):
            runs.append([])
        runs[-1].append(now)
        run_by_uuid.update(dict.fromkeys(now.transitions, len(runs) - 1))
    if len(runs) > 1 and len(runs) - 1 not in run_by_uuid.values():
        before, now = runs[-2][-1], runs[-1][0]
        if now.version > before.version and now.has_quorum and now.dc == before.dc:
            runs[-2:] = [runs[-2] + runs[-1]]       # the records end during a refresh
    return runs


def _without_fenced_dc(series: list[SchedulerInput]) -> list[SchedulerInput]:
    """Return the series without the inputs of a DC that lost a fencing race.

    After a network cut there are two DCs, and each has lost the other. Only one continues.
    """
    losers = set()
    for index, first in enumerate(series):
        for second in series[index + 1:index + 6]:
            if first.dc != second.dc \
                    and _has_lost(first, second) and _has_lost(second, first):
                rival = {first.dc: second.dc, second.dc: first.dc}
                winner = next((pe_input.dc for pe_input in series
                               if pe_input.version > second.version
                               and pe_input.dc in rival
                               and membership(pe_input.states.get(rival[pe_input.dc])) != LOST),
                              first.dc)
                kept, lost = (first, second) if first.dc == winner else (second, first)
                kept.cut = True
                losers.add(lost)
    return [pe_input for pe_input in series if pe_input not in losers] or series[-1:]


def _has_lost(viewer: SchedulerInput, other: SchedulerInput) -> bool:
    """Return True if `viewer` shows the DC of `other` as lost, although that node kept running.

    The node kept running if both inputs share some of its operations: after a reboot it would have
    none of its old ones.
    """
    def operations(pe_input: SchedulerInput) -> set[str | None]:
        state = pe_input.states.get(other.dc, Element("node_state"))
        return {operation.get("transition-key") for operation in state.iter("lrm_rsc_op")}

    return membership(viewer.states.get(other.dc)) == LOST \
        and not operations(viewer).isdisjoint(operations(other))


def find_clock_offsets(series: Sequence[SchedulerInput]) -> dict[str, int]:
    """Return how many seconds each node's clock is ahead of the clock of the last DC.

    An operation that first appears in an input must have ended after the previous input was saved,
    and before this input was. Its end is stamped by its node's clock and the inputs by the DC's,
    which gives a lower and an upper bound for the difference between these clocks.
    """
    min_ahead: dict[tuple[str, str], float] = {}
    max_ahead: dict[tuple[str, str], float] = {}
    for before, now in zip(series, series[1:]):
        for node, state in now.states.items():
            was, pair = before.states.get(node), (node, now.dc)
            if before.dc == now.dc != node and not now.restarted \
                    and before.dated and now.dated \
                    and was is not None and membership(was) == membership(state) == ONLINE:
                for ended in _operation_end_times(state) - _operation_end_times(was):
                    min_ahead[pair] = max(min_ahead.get(pair, -math.inf), ended - now.when)
                    max_ahead[pair] = min(max_ahead.get(pair, math.inf), ended - before.when)
    offsets, last_dc = {}, series[-1].dc
    for (node, dc), ahead in min_ahead.items():
        # If the bounds contradict each other, they do not prove an offset.
        if (ahead > CLOCK_TOLERANCE or max_ahead[node, dc] < -CLOCK_TOLERANCE) \
                and ahead <= max_ahead[node, dc] + CLOCK_TOLERANCE:
            seconds = round((ahead + max_ahead[node, dc]) / 2)
            if dc == last_dc:
                offsets[node] = seconds
            elif node == last_dc:
                offsets[dc] = -seconds
    return offsets


def _operation_end_times(state: Element) -> set[float]:
    """Return when the operations on a node ended."""
    return {int(operation.get("last-rc-change", "0")) + int(operation.get("exec-time", "0")) / 1000
            for operation in state.iter("lrm_rsc_op") if operation.get("op-status") == "0"}
