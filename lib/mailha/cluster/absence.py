# SPDX-License-Identifier: GPL-2.0-or-later
"""Verify that a node is off after it was fenced by its watchdog.

Pacemaker merely waits for the watchdog timeout, and then declares the node fenced. But a node that
stalls and rejoins Corosync during that time keeps its quorum, so its watchdog does not reset it. It
keeps running its services until it learns that it was fenced. If it drops out of Corosync again
before that, it never learns. A reset is therefore certain only after the node has been absent from
Corosync for the whole timeout without a break.
"""

from __future__ import annotations

import os
import re
from datetime import datetime
from typing import NamedTuple

from mailha.cluster import devices, pacemaker, watchdog
from mailha.cluster.cib import Cib, CibNode
from mailha.common import errors
from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine

RECORD = "/run/mailha/membership"
"""The log of Corosync's membership changes.

At each change, mailha-vote (the heuristic of corosync-qdevice) appends a line with the uptime and
the output of MEMBERS_COMMAND.
"""

MEMBERS_COMMAND = ("/usr/sbin/corosync-cmapctl", "runtime.members.")

_NO_SUCH_OBJECT = 105

_DEVICE_SUCCEEDED = re.compile(
    r"Operation '(?:reboot|off)' .*(?:targeting|for host) '?([^\s']+)'? "
    r"(?:using|with device) '?([^\s']+)'? returned:? 0\b")
"""Matches the node and the device in the fencer's log, for Pacemaker 2.0 to 3.0."""


class MembershipSample(NamedTuple):
    """The state of a node in Corosync's membership at one moment.

    uptime: this machine's uptime when the sample was taken.
    joins: how many times the node has joined; -1 if Corosync did not answer.
    """

    uptime: float
    joins: int
    is_member: bool


def parse_sample(uptime: float, members: str, identifier: str) -> MembershipSample:
    """Parse the state of one node id from the output of MEMBERS_COMMAND."""
    values = {(node, key): value for node, key, value in
              re.findall(r"runtime\.members\.(\d+)\.(join_count|status) \(\w+\) = (\w+)", members)}
    joins = values.get((identifier, "join_count"), "0")
    if not values or not joins.isdecimal() or not identifier.isdecimal():
        return MembershipSample(uptime, -1, True)
    return MembershipSample(uptime, int(joins),
                            values.get((identifier, "status"), "left") != "left")


def longest_absence(samples: list[MembershipSample], after: float) -> float:
    """Return the length in seconds of the longest unbroken absence that ended at or after `after`.

    A node may rejoin and leave again between two samples. Its join count then rises, so the two
    absences are not mistaken for one.

    after: an uptime of this machine, in seconds.
    """
    longest, absence_start = 0.0, None
    for sample in samples:
        # The absence lasted until this sample if the node has not joined in between. If the node
        # is a member now, one join is expected: the one that ended the absence.
        if absence_start is not None and sample.joins == absence_start.joins + sample.is_member:
            if sample.uptime >= after:
                longest = max(longest, sample.uptime - absence_start.uptime)
        else:
            absence_start = None
        absence_start = None if sample.is_member else absence_start or sample
    return longest


class FencedPeers:
    """Verifies that fenced peers are off. It keeps its samples between calls of require_off()."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._samples: list[tuple[float, str]] = []       # uptime and the output of MEMBERS_COMMAND
        self._fenced: dict[tuple[str, str], float] = {}

    def require_off(self, cib: Cib, this_node: str, timeout: float) -> None:
        """Raise errors.Failed if another node may still be running after watchdog fencing.

        No queries are made if the cluster does not use a watchdog.

        this_node: the name of this node.
        timeout: the timeout for each query, in seconds.
        """
        for node in cib.members():
            if node.name.lower() != this_node.lower() and devices.has_watchdog(cib, node.name):
                self._require_off(cib, node, timeout)

    def _require_off(self, cib: Cib, node: CibNode, timeout: float) -> None:
        fenced_at = self._last_fencing(node.name, timeout)
        if fenced_at is None:
            fenced_at = self._forgotten_fencing(node, timeout)
        if fenced_at is None:
            return
        required_absence = watchdog.fencing_time(cib, watchdog.read(self._machine)
                                                 or watchdog.SbdSettings())
        samples = self._all_samples(node, timeout)
        age = samples[-1].uptime - fenced_at
        # The node is harmless if it was absent for long enough, has rejoined Pacemaker, or was
        # fenced by a device. Immediately after fencing, the CIB may still show the node's previous
        # state, so a rejoin counts only after the timeout has passed.
        if longest_absence(samples, fenced_at) >= required_absence \
                or age >= required_absence and self._has_rejoined(node, timeout) \
                or self._device_succeeded(cib, node.name, age, required_absence, timeout):
            return
        raise errors.Failed(
            f"node '{node.name}' was fenced by its watchdog but may still be running: it has not "
            f"yet been absent from Corosync for {required_absence:g} s",
            remedy=f"power off '{node.name}', then clean up the failure")

    def _uptime(self) -> float:
        try:
            return float(self._machine.files.read("/proc/uptime").split()[0])
        except (OSError, ValueError, IndexError) as error:
            raise errors.Failed(f"cannot read /proc/uptime: {error}") from None

    def _last_fencing(self, node: str, timeout: float) -> float | None:
        """Return our uptime when the node was last fenced successfully; None if it never was."""
        # Without --verbose, Pacemaker 2.1.5 shows only the oldest success.
        history = pacemaker.query_xml(self._machine, (
            devices.FENCER, "--output-as=xml", "--history", node, "--verbose"), timeout)
        # Each timestamp is converted only once, so a jump in the wall clock cannot affect it.
        return max((self._fenced.setdefault((node, completed),
                                            self._uptime() - self._age(completed))
                    for event in history.iter("fence_event")
                    if event.get("status") == "success" and event.get("action") != "on"
                    for completed in [event.get("completed", "")]), default=None)

    def _forgotten_fencing(self, node: CibNode, timeout: float) -> float | None:
        """Return the latest uptime at which a node may have been fenced without a trace.

        The fencing history can be cleaned up, and ends with the fencer. So a node that is absent,
        and has not shut down cleanly, counts as fenced when we first see it so.
        """
        key = (node.name, "")
        if key not in self._fenced and not self._has_rejoined(node, timeout):
            sample = self._all_samples(node, timeout)[-1]
            if not sample.is_member:
                self._fenced[key] = sample.uptime
        return self._fenced.get(key)

    def _age(self, completed: str) -> float:
        """Return the age in seconds of a timestamp in the fencing history; 0 if it is invalid."""
        try:
            moment = datetime.strptime(re.sub(r"\.\d+| ", "", completed), "%Y-%m-%d%H:%M:%S%z")
        except ValueError:
            return 0.0
        return max(0.0, self._machine.clock.wall() - moment.timestamp())

    def _all_samples(self, node: CibNode, timeout: float) -> list[MembershipSample]:
        """Take a new sample, and return all samples, oldest first, including mailha-vote's."""
        try:
            record = os.fsdecode(self._machine.files.read(RECORD))
        except (OSError, errors.MailhaError):
            record = ""     # the absence then counts from our first sample
        members = os.fsdecode(pacemaker.run_tool(self._machine, MEMBERS_COMMAND, timeout))
        self._samples.append((self._uptime(), members))
        recorded = [(float(uptime), line)
                    for uptime, line in re.findall(r"(?m)^(\d+\.\d+) (.*)$", record)]
        return [parse_sample(uptime, text, node.identifier)
                for uptime, text in sorted(recorded + self._samples, key=lambda sample: sample[0])]

    def _has_rejoined(self, node: CibNode, timeout: float) -> bool:
        """Return True if the node has rejoined Pacemaker since it was fenced.

        Fencing erases the node's resource history, and only a rejoin writes it again. So a node
        that has a history has rejoined, even if it has since shut down cleanly.
        """
        try:
            pacemaker.run_tool(self._machine, (*pacemaker.NODE_STATES[:-1],
                                               f"//node_state[@id='{node.identifier}']/lrm"),
                               timeout)
        except ChildFailed as error:
            if error.exit_code == _NO_SUCH_OBJECT:
                return False
            raise
        return True

    def _device_succeeded(self, cib: Cib, node: str, age: float, watchdog_timeout: float,
                          timeout: float
                          ) -> bool:
        """Return True if the fencing action that ended `age` seconds ago was done by a device.

        Only the fencer's log names the device. The fencer starts to wait for the watchdog only
        after the last device has answered. So if a device succeeded less than one watchdog timeout
        before the action ended, the action cannot have relied on the watchdog.
        """
        ended = self._machine.clock.wall() - age
        try:
            log = self._machine.children.run(
                ["journalctl", "--quiet", "--no-pager", "--output=cat",
                 f"--since=@{ended - watchdog_timeout + 2:.0f}", f"--until=@{ended + 2:.0f}",
                 "_SYSTEMD_UNIT=pacemaker.service", "SYSLOG_IDENTIFIER=pacemaker-fenced"],
                timeout=timeout).stdout
        except errors.MailhaError:
            return False
        effective_devices = {name
                             for name, device in devices.devices(cib).items()
                             if not device.why_unproven}
        return any(target.lower() == node.lower() and device in effective_devices
                   for target, device in _DEVICE_SUCCEEDED.findall(os.fsdecode(log)))
