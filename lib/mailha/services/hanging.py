# SPDX-License-Identifier: GPL-2.0-or-later
"""Which services hang on a disk that does not come back.

No signal ends such a process, so its stop will fail, and the node will be fenced. To say so early
gives the mail to the other node minutes sooner. A slow disk does not count: there the process runs
between two writes.
"""

from __future__ import annotations

import math
import re
from typing import Iterable, Iterator

from mailha import errors
from mailha.node.disks import text
from mailha.node.machine import Machine
from mailha.node.processes import Process
from mailha.services.evidence import Health

DISK_TIMEOUT = 120.0
"""Promise: a disk has at least these seconds to come back. It is the default of open-iscsi."""

ISCSI = "/sys/class/iscsi_session"
BLOCK = "/sys/block"


def storage_timeout(machine: Machine) -> float:
    """Return the seconds within which the storage of this node comes back or reports an error.

    That is replacement_timeout of iSCSI. The limit of multipath (no_path_retry) is not known here,
    so there is none.
    """
    if any(text(machine, f"{BLOCK}/{name}/dm/uuid").startswith("mpath-")
           for name in machine.files.names(BLOCK)):
        return math.inf
    limits = [text(machine, f"{ISCSI}/{name}/recovery_tmo") for name in machine.files.names(ISCSI)]
    return max([DISK_TIMEOUT, *(float(each) for each in limits if each.isdigit())])


class DiskWatch:
    """Notes since when each thread of some services waits in the kernel (state D)."""

    def __init__(self, machine: Machine) -> None:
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
            limit = storage_timeout(self._machine) if self._since else math.inf
        except errors.Failed:
            return set()
        return {service for (service, _, _), since in self._since.items() if now - since >= limit}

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
