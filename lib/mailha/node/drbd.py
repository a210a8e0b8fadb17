# SPDX-License-Identifier: GPL-2.0-or-later
"""Read the replication state from DRBD 8.4 and 9."""

from __future__ import annotations

import re
import time
from typing import NamedTuple

from mailha.common import errors
from mailha.node.machine import Machine

PROGRESS = "/proc/drbd"
"""The file in which DRBD 8.4 reports the sync progress."""
RESOURCES = "/sys/kernel/debug/drbd/resources"
"""Below this directory, DRBD 9 provides a file in the same format for each volume and peer."""

ESTIMATE_STEP = 300
"""The estimated end of a sync is rounded up to a multiple of this many seconds, so that the message
does not change with every reading."""

STATUS = ("drbdsetup", "status", "all", "--statistics")

NO_RESOURCES = "No currently configured DRBD"
"""What DRBD 9 prints in place of a status. DRBD 8.4 prints nothing."""

OTHER_ERROR = 20
"""The exit code of drbdsetup if the kernel has no DRBD, but also for other errors."""

UP_TO_DATE = "UpToDate"
CONSISTENT = "Consistent"
OUTDATED = "Outdated"
DISKLESS = "Diskless"

STAND_ALONE = "StandAlone"
"""The connection state in which DRBD no longer tries to connect, for example after a split
brain."""

COPIES_DIFFER = "the copies differ"


class Mirror(NamedTuple):
    """The state of a DRBD resource.

    own: the disk state of each volume on this node.
    peer: the disk states on the other nodes, as far as they are known. DRBD remembers that a copy
        is Outdated, so a state is no sign of life.
    done: the progress of the slowest sync in percent; "" if no sync is running.
    out_of_sync: the amount of data that is known to differ, in KiB.
    waits_for_fencing: True if writes are suspended until the fence-peer handler exits.
    """

    own: list[str]
    peer: list[str]
    done: str
    is_primary: bool
    stands_alone: bool
    out_of_sync: int
    is_connected: bool
    waits_for_fencing: bool

    @property
    def is_up_to_date(self) -> bool:
        """True if DRBD knows that no other copy can be newer than the local one."""
        return set(self.own) == {UP_TO_DATE}

    @property
    def is_ahead(self) -> bool:
        """True if the local copy is up to date and the copy on a peer is known not to be."""
        return self.is_up_to_date and any(state != UP_TO_DATE for state in self.peer)

    @property
    def why_behind(self) -> str:
        """The reason why the peer cannot take over, or "" if it can."""
        if not self.is_connected or len(self.peer) < len(self.own):
            return STAND_ALONE if self.stands_alone else "not connected"
        if {*self.own, *self.peer} == {UP_TO_DATE}:
            return ""
        return f"{self.done} % copied" if self.done else \
            next(state for state in (*self.own, *self.peer) if state != UP_TO_DATE)


def parse(output: str) -> dict[str, Mirror]:
    """Return the resources in the output of STATUS, by name. Raises errors.Failed."""
    resources = {}
    for section in re.split(r"^(?=\S)", output, flags=re.MULTILINE):
        head = re.match(r"(\S+)\s+role:(\w+)", section)
        if section.strip() and not head and NO_RESOURCES not in section:
            raise errors.Failed(f"cannot parse DRBD's status: {errors.one_line(section)[:60]}")
        if head:
            peer = re.findall(r"\bpeer-disk:(\w+)", section)
            resources[head[1]] = Mirror(
                own=re.findall(r"(?<!peer-)\bdisk:(\w+)", section),
                peer=[state for state in peer if state != "DUnknown"],
                done=min(re.findall(r"\bdone:([\d.]+)", section), key=float, default=""),
                is_primary=head[2] == "Primary",
                # In StandAlone, DRBD 8.4 prints no line for the peer.
                stands_alone=f"connection:{STAND_ALONE}" in section
                or not re.search(r"^ +\S+ (role|connection):", section, re.MULTILINE),
                out_of_sync=sum(map(int, re.findall(r"\bout-of-sync:(\d+)", section))),
                is_connected=bool(re.search(r"^ +\S+ role:", section, re.MULTILINE)),
                waits_for_fencing=bool(re.search(r"\bsuspended:\S*fencing", section)))
    return resources


def status(machine: Machine, timeout: float) -> dict[str, Mirror]:
    """Return all resources by name; {} if DRBD is not running. Raises errors.Failed."""
    is_loaded = machine.files.exists(PROGRESS)
    result = machine.children.run(STATUS, timeout=timeout,
                                  accept=(0,) if is_loaded else (0, OTHER_ERROR))
    return parse(result.stdout.decode("utf-8", "replace"))


def describe_problem(machine: Machine, mirror: Mirror) -> str:
    """Describe a replication problem, such as "no second copy until about 14:30"; "" if none.

    Blocks that 'drbdadm verify' has found to differ are a problem too, although both disks stay
    UpToDate.
    """
    if not mirror.why_behind:
        return f"{COPIES_DIFFER} in {mirror.out_of_sync} KiB" if mirror.out_of_sync else ""
    finish = _estimated_finish(machine) if mirror.done else ""
    return f"no second copy until about {finish}" if finish \
        else f"no second copy: {mirror.why_behind}"


def _estimated_finish(machine: Machine) -> str:
    """Return the estimated end time of the slowest sync, or "" if DRBD has no estimate."""
    files = [PROGRESS, *(f"{RESOURCES}/{resource}/connections/{node}/{volume}/proc_drbd"
                         for resource in machine.files.names(RESOURCES)
                         for node in machine.files.names(f"{RESOURCES}/{resource}/connections")
                         for volume in machine.files.names(
                             f"{RESOURCES}/{resource}/connections/{node}") if volume.isdigit())]
    remaining = []
    for file in files:
        try:
            text = machine.files.read(file).decode("utf-8", "replace")
        except (OSError, errors.Failed):
            continue        # this file belongs to the other DRBD version
        remaining += [int(hours) * 3600 + int(minutes) * 60 + int(seconds)
                      for hours, minutes, seconds
                      in re.findall(r"\bfinish: (\d+):(\d+):(\d+)", text)]
    if not remaining:
        return ""
    now = machine.clock.wall()
    end = -(-(now + max(remaining)) // ESTIMATE_STEP) * ESTIMATE_STEP
    return time.strftime("%H:%M" if end - now < 86400 else "%A, %H:%M", time.localtime(end))
