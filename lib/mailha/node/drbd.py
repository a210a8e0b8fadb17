# SPDX-License-Identifier: GPL-2.0-or-later
"""What DRBD 8.4 and 9 say of the disks that they mirror."""

from __future__ import annotations

import re
import time
from typing import NamedTuple

from mailha.common import errors
from mailha.node.machine import Machine

PROGRESS = "/proc/drbd"
"""Where DRBD 8.4 says how fast it copies."""
RESOURCES = "/sys/kernel/debug/drbd/resources"
"""Where DRBD 9 does: a file of the same form for each disk and each other node."""

ROUNDED = 300
"""Seconds. An estimate that changes all the time is none."""

STATUS = ("drbdsetup", "status", "all", "--statistics")

UP_TO_DATE = "UpToDate"

STAND_ALONE = "StandAlone"
"""The state of a connection that DRBD no longer tries to make, as after a split brain."""

DIFFER = "the copies differ"


class Mirror(NamedTuple):
    """A resource. own, peer: states of its disks here, and of those on other nodes, if known.

    done: how far the slowest is copied, in percent, "" if none is being copied. out_of_sync: the
    KiB that DRBD knows to differ.
    """

    own: list[str]
    peer: list[str]
    done: str
    is_primary: bool
    stands_alone: bool
    out_of_sync: int

    @property
    def is_up_to_date(self) -> bool:
        """Return whether no other copy can be newer than this node's, as far as DRBD knows."""
        return set(self.own) == {UP_TO_DATE}

    @property
    def is_ahead(self) -> bool:
        """Return whether this node's copy is good, and a connected node's is not."""
        return self.is_up_to_date and any(state != UP_TO_DATE for state in self.peer)

    @property
    def behind(self) -> str:
        """Return why another node could not take over, "" if it could."""
        if len(self.peer) < len(self.own):
            return STAND_ALONE if self.stands_alone else "not connected"
        if {*self.own, *self.peer} == {UP_TO_DATE}:
            return ""
        return f"{self.done} % copied" if self.done else \
            next(state for state in (*self.own, *self.peer) if state != UP_TO_DATE)


def parse(said: str) -> dict[str, Mirror]:
    """Return the resources in the output of STATUS, by name."""
    resources = {}
    for section in re.split(r"^(?=\S)", said, flags=re.MULTILINE):
        head = re.match(r"(\S+) role:(\w+)", section)
        if head:
            peer = re.findall(r"\bpeer-disk:(\w+)", section)
            resources[head[1]] = Mirror(
                own=re.findall(r"(?<!peer-)\bdisk:(\w+)", section),
                peer=[state for state in peer if state != "DUnknown"],
                done=min(re.findall(r"\bdone:([\d.]+)", section), key=float, default=""),
                is_primary=head[2] == "Primary",
                # DRBD 8.4 has no line for the other node then.
                stands_alone=f"connection:{STAND_ALONE}" in section
                or not re.search(r"^ +\S+ (role|connection):", section, re.MULTILINE),
                out_of_sync=sum(map(int, re.findall(r"\bout-of-sync:(\d+)", section))))
    return resources


def status(machine: Machine, timeout: float) -> dict[str, Mirror]:
    """Return all resources by name, none where DRBD does not run. Raises errors.Failed."""
    said = machine.children.run(STATUS, timeout=timeout, accept=range(256))
    return parse(said.stdout.decode("utf-8", "replace"))


def trouble(machine: Machine, mirror: Mirror) -> str:
    """Return why there is no good second copy, as in "no second copy until about 14:30", or "".

    Blocks that 'drbdadm verify' has found to differ leave both disks UpToDate.
    """
    if not mirror.behind:
        return f"{DIFFER} in {mirror.out_of_sync} KiB" if mirror.out_of_sync else ""
    moment = _ready(machine) if mirror.done else ""
    return f"no second copy until about {moment}" if moment else f"no second copy: {mirror.behind}"


def _ready(machine: Machine) -> str:
    """Return when the last disk is going to be copied, "" if DRBD does not know."""
    files = [PROGRESS, *(f"{RESOURCES}/{resource}/connections/{node}/{volume}/proc_drbd"
                         for resource in machine.files.names(RESOURCES)
                         for node in machine.files.names(f"{RESOURCES}/{resource}/connections")
                         for volume in machine.files.names(
                             f"{RESOURCES}/{resource}/connections/{node}") if volume.isdigit())]
    left = []
    for file in files:
        try:
            said = machine.files.read(file).decode("utf-8", "replace")
        except (OSError, errors.Failed):
            continue        # that of the other release
        left += [int(hours) * 3600 + int(minutes) * 60 + int(seconds) for hours, minutes, seconds
                 in re.findall(r"\bfinish: (\d+):(\d+):(\d+)", said)]
    if not left:
        return ""
    now = machine.clock.wall()
    end = -(-(now + max(left)) // ROUNDED) * ROUNDED
    return time.strftime("%H:%M" if end - now < 86400 else "%A, %H:%M", time.localtime(end))
