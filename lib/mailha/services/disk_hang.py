# SPDX-License-Identifier: GPL-2.0-or-later
"""A disk that hangs: how the monitor finds it, and when the stop gives up.

A mail server on such a disk greets as ever and takes no letter. So the monitor writes to the disk.
It says "degraded" for as long as the storage may take to come back, and fails after that.

No signal ends a process that waits for the disk, so the stop will fail, and the node will be
fenced. To say so early gives the mail to the other node minutes sooner. A slow disk does not count:
there the process runs between two writes.
"""

from __future__ import annotations

import errno
import re
from typing import Iterable, Iterator

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.commands import ChildFailed
from mailha.node.disks import text
from mailha.node.machine import Machine
from mailha.node.paths import DiskSilent
from mailha.node.processes import Process
from mailha.services import data, grace_period
from mailha.services.evidence import Health

DISK_TIMEOUT = 120.0
"""Promise: a disk has at least these seconds to come back. It is the default of open-iscsi."""

MULTIPATH_TIMEOUT = 600.0
"""Seconds that it has with multipath, whose own limit (no_path_retry) is long or missing."""

LEAST_WAIT = 8.0
"""Seconds that a stop leaves a thread in the kernel, however long the monitor has waited before."""

SILENCE_DIRECTORY = "/run/mailha/disk-silent"
"""Holds a file for each resource whose disk does not answer: since when."""

FORGOTTEN_AFTER = 1800.0
"""Seconds after which such a file is taken for one that maintenance mode has left."""

ISCSI = "/sys/class/iscsi_session"
BLOCK = "/sys/block"

_REMEDY = "see the kernel's log, and the storage"


def storage_timeout(machine: Machine) -> float:
    """Return the seconds within which the storage of this node comes back or reports an error."""
    has_multipath = any(text(machine, f"{BLOCK}/{name}/dm/uuid").startswith("mpath-")
                        for name in machine.files.names(BLOCK))
    # The kernel's name for replacement_timeout.
    limits = [text(machine, f"{ISCSI}/{name}/recovery_tmo") for name in machine.files.names(ISCSI)]
    return max([MULTIPATH_TIMEOUT if has_multipath else DISK_TIMEOUT,
                *(float(each) for each in limits if each.isdigit())])


def silence(call: Call, machine: Machine) -> grace_period.Lasting:
    """Return the state in which a disk of the resource does not answer."""
    return grace_period.Lasting(call, machine, SILENCE_DIRECTORY, call.resource, FORGOTTEN_AFTER)


def no_answer(call: Call, machine: Machine, where: str, waited: float) -> errors.MailhaError:
    """Return what a recurring monitor says of a disk that has not answered for so many seconds.

    That is errors.Degraded, and errors.Failed when it has lasted for as long as storage may take.
    """
    lasted, limit = silence(call, machine).seconds(at_first=waited), storage_timeout(machine)
    what = f"a disk does not answer, for {lasted:.0f} s now: {where}"
    if lasted >= limit:
        return errors.Failed(what, remedy=_REMEDY)
    return errors.Degraded(what, remedy=f"{_REMEDY}; mail waits, and fails after {limit:.0f} s")


def check(call: Call, machine: Machine, directories: list[str]) -> errors.Degraded | None:
    """Write to the disks, within half of the time that is left; return that one is full, or None.

    Raises what no_answer() returns, and errors.Failed for a disk that answers with an I/O error.
    """
    patience = call.left() / 2
    try:
        full = data.find(machine, directories, patience)
    except DiskSilent:
        raise no_answer(call, machine, errors.listed(directories), patience) from None
    except ChildFailed as error:
        if error.errno == errno.EIO:
            raise errors.Failed(f"a disk has I/O errors: {errors.listed(directories)}",
                                remedy=_REMEDY) from None
        call.log.warning(error.reason)
        full = None
    silence(call, machine).end()
    return full


class DiskWatch:
    """Notes since when each thread of some services waits in the kernel (state D).

    is_given_up: whether at the last look a monitor had waited for a disk for as long as it may.
    """

    def __init__(self, machine: Machine) -> None:
        self.is_given_up = False
        self._machine = machine
        # Also those that were killed: the first thread of a process ends before one that hangs.
        self._processes: dict[tuple[int, int], tuple[Process, str]] = {}
        self._since: dict[tuple[str, str, str], float] = {}

    def hanging(self, seen: Iterable[Health]) -> set[str]:
        """Look again; return the services that have waited for longer than the storage may take.

        What cannot be read does not hang.
        """
        self._processes.update({(process.pid, process.start_time): (process, state.service.name)
                                for state in seen for process in state.processes})
        now = self._machine.clock.monotonic()
        try:
            self._since = {wait: self._since.get(wait, now) for wait in self._waits()}
            limit = storage_timeout(self._machine)
            # What the monitor of any resource has waited counts: the node is fenced as a whole.
            self.is_given_up = grace_period.longest(self._machine, SILENCE_DIRECTORY,
                                                    FORGOTTEN_AFTER) >= limit
        except errors.Failed:
            return set()
        return {service for (service, _, _), since in self._since.items()
                if now - since >= (LEAST_WAIT if self.is_given_up else limit)}

    def _waits(self) -> Iterator[tuple[str, str, str]]:
        """Yield service, thread, and how often the thread has run, for each one that waits."""
        for process, service in self._processes.values():
            now = self._machine.processes.read(process.pid)
            if now is None or now.start_time != process.start_time:
                continue
            threads = f"/proc/{process.pid}/task"
            for thread in self._machine.files.names(threads):
                status = text(self._machine, f"{threads}/{thread}/status")
                turns = re.search(r"^voluntary_ctxt_switches:\s*(\d+)", status, re.MULTILINE)
                if turns and "\nState:\tD" in status:
                    yield service, thread, turns[1]
