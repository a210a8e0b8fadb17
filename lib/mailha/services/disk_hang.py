# SPDX-License-Identifier: GPL-2.0-or-later
"""Detect a hung disk in the monitor, and decide when the stop gives up on it.

A mail server on a hung disk still sends its banner, but accepts no mail. So the monitor writes to
the disk. It reports "degraded" for as long as the storage may need to recover, and then fails.

No signal can kill a process that is waiting for the disk, so the stop will fail and the node will
be fenced. The stop therefore fails early instead of using its whole timeout, and the other node
takes over minutes sooner. A disk that is merely slow does not count as hung, because the process
gets to run between writes.
"""

from __future__ import annotations

import errno
import re
from typing import Iterable, Iterator

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.commands import ChildFailed
from mailha.node.disks import read_sys_file
from mailha.node.machine import Machine
from mailha.node.paths import DiskTimedOut
from mailha.node.processes import Process
from mailha.services import data, grace_period, silence
from mailha.services.health import Health

DISK_TIMEOUT = 120.0
"""Guarantee: a disk has at least this many seconds to recover. This is open-iscsi's default."""

MULTIPATH_TIMEOUT = 600.0
"""Replaces DISK_TIMEOUT with multipath, whose own limit (no_path_retry) is long or not set."""

MIN_WAIT_IN_STOP = 8.0
"""Seconds that a stop waits for a thread in state D after a monitor has used up the storage
timeout.
"""

UNRESPONSIVE_DIRECTORY = "/run/mailha/disk-silent"
"""Holds a file for each resource with an unresponsive disk, recording when the hang began."""

EXPIRES_AFTER = 1800.0
"""Seconds after which such a file is ignored. Maintenance mode pauses the monitors, so the file
may have outlived the hang.
"""

ISCSI_SESSIONS = "/sys/class/iscsi_session"
BLOCK_DEVICES = "/sys/block"

_REMEDY = "check the kernel log and the storage"


def storage_timeout(machine: Machine) -> float:
    """Return how many seconds this node's storage may take to recover or report an error."""
    has_multipath = any(read_sys_file(machine,
                                      f"{BLOCK_DEVICES}/{name}/dm/uuid").startswith("mpath-")
                        for name in machine.files.names(BLOCK_DEVICES))
    # recovery_tmo is the kernel's name for open-iscsi's replacement_timeout.
    limits = [read_sys_file(machine, f"{ISCSI_SESSIONS}/{name}/recovery_tmo")
              for name in machine.files.names(ISCSI_SESSIONS)]
    return max([MULTIPATH_TIMEOUT if has_multipath else DISK_TIMEOUT,
                *(float(limit) for limit in limits if limit.isdigit())])


def unresponsive_timer(call: Call, machine: Machine) -> grace_period.FaultTimer:
    """Return the timer that tracks how long the resource's disk has been unresponsive."""
    return grace_period.FaultTimer(call, machine, UNRESPONSIVE_DIRECTORY, call.resource,
                                   EXPIRES_AFTER)


def timeout_error(call: Call, machine: Machine, directory_names: str,
                  waited: float) -> errors.MailhaError:
    """Return the monitor's error for a disk that has not responded for `waited` seconds.

    This is errors.Degraded until the storage timeout has passed, and errors.Failed after that.
    """
    duration = unresponsive_timer(call, machine).seconds(initial_seconds=waited)
    limit = storage_timeout(machine)
    reason = f"a disk has not responded for {duration:.0f} s: {directory_names}"
    if duration >= limit:
        return errors.Failed(reason, remedy=_REMEDY)
    return errors.Degraded(
        reason, remedy=f"{_REMEDY}; mail is delayed, and the resource fails after {limit:.0f} s")


def check(call: Call, machine: Machine, directories: list[str]) -> errors.Degraded | None:
    """Write to the disks, using at most half of the remaining time. Return an error if one is full.

    Raises the result of timeout_error() for an unresponsive disk, or errors.Failed for an I/O
    error.
    """
    timeout = call.time_left() / 2
    try:
        full = data.find_full(machine, directories, timeout)
    except DiskTimedOut:
        silence.forget(call, machine)       # the disk explains why a service was silent
        raise timeout_error(call, machine, errors.join_names(directories), timeout) from None
    except ChildFailed as error:
        if error.errno == errno.EIO:
            raise errors.Failed(f"a disk has I/O errors: {errors.join_names(directories)}",
                                remedy=_REMEDY) from None
        call.log.warning(error.reason)
        full = None
    unresponsive_timer(call, machine).reset()
    return full


class DiskWatch:
    """Tracks how long each thread of the given services has been in uninterruptible sleep (D).

    timed_out: True if, at the last check, a monitor had already waited the full storage timeout.
    """

    def __init__(self, machine: Machine) -> None:
        self.timed_out = False
        self._machine = machine
        # Processes stay in this table after they were killed: their main thread exits, so they no
        # longer count as running, but a hung thread remains.
        self._processes: dict[tuple[int, int], tuple[Process, str]] = {}
        # When each wait was first seen. The key includes the thread's context switch count, so a
        # thread that has run in the meantime begins a new wait.
        self._since: dict[tuple[str, str, str], float] = {}

    def hung_services(self, states: Iterable[Health]) -> set[str]:
        """Check again, and return the services that have waited longer than the storage timeout.

        A thread whose state cannot be read does not count as hung.
        """
        self._processes.update({(process.pid, process.start_time): (process, state.service.name)
                                for state in states for process in state.processes})
        now = self._machine.clock.monotonic()
        try:
            self._since = {wait: self._since.get(wait, now) for wait in self._waits()}
            limit = storage_timeout(self._machine)
            # A hang that any resource's monitor has seen counts, because fencing affects the whole
            # node.
            self.timed_out = grace_period.longest(self._machine, UNRESPONSIVE_DIRECTORY,
                                                  EXPIRES_AFTER) >= limit
        except errors.Failed:
            return set()
        return {service for (service, _, _), since in self._since.items()
                if now - since >= (MIN_WAIT_IN_STOP if self.timed_out else limit)}

    def _waits(self) -> Iterator[tuple[str, str, str]]:
        """Yield the service, thread ID and context switch count of each thread in state D."""
        for process, service in self._processes.values():
            current = self._machine.processes.read(process.pid)
            if current is None or current.start_time != process.start_time:
                continue
            threads = f"/proc/{process.pid}/task"
            for thread in self._machine.files.names(threads):
                status = read_sys_file(self._machine, f"{threads}/{thread}/status")
                switches = re.search(r"^voluntary_ctxt_switches:\s*(\d+)", status, re.MULTILINE)
                if switches and "\nState:\tD" in status:
                    yield service, thread, switches[1]
