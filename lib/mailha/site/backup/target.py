# SPDX-License-Identifier: GPL-2.0-or-later
"""Warn of a backup that is written to the mail disk, or into the paths that it saves.

Such a backup contains all earlier ones, and grows until the disk is full. It is not refused,
because it may be the site's only backup. The check is silent if the target is on another disk and
the program is told to skip it.

Also warn of an archive that all users can read, and of a copy that `mailha restore` cannot use.
"""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import stat
from fnmatch import fnmatch
from pathlib import Path
from typing import Callable, Iterator, Sequence

from mailha.common import errors
from mailha.node import mounts, parents
from mailha.node.machine import Machine
from mailha.site.backup.layout import DIRECTORY, UNIT
from mailha.site.backup.programs import BackupCommand

MIN_WRITTEN = 1 << 20
"""An open file is a target once it has this many bytes. A lock or a pid file is smaller."""

REMEDY = "write the backup to another machine, or to a disk that holds no saved path"


class TargetCheck:
    """Checks the targets of one backup, and gives each warning at most once.

    points: the mount points of the mail disks.
    paths: the paths that the backup saves.
    """

    def __init__(self, machine: Machine, points: Sequence[str], paths: Sequence[str],
                 calls: Sequence[BackupCommand], warn: Callable[[str], None]) -> None:
        self._machine = machine
        self._table = mounts.mounts(machine)
        self._mail_devices = {self._table.find(point).device for point in points}
        self._paths = paths
        self._dumps = os.path.realpath(DIRECTORY)
        self._calls = calls
        self._warn = warn
        self._has_warned = False
        self._readable: set[str] = set()

    def check_command(self) -> None:
        """Check the targets that the command names. Raises errors.Failed."""
        for call in self._calls:
            for name in call.targets():
                target = os.path.realpath(name)
                # One of several calls may add a dump of its own, which the next call saves.
                if len(self._calls) == 1 and mounts.is_at_or_below(target, self._dumps):
                    raise errors.Failed(f"the target {target} would be deleted with the dumps, so "
                                        "no backup was made", remedy=REMEDY)
                self.check(target)
            if option := call.missing_option:
                self._warn(f"{call.program} drops the leading directories of the paths, so "
                           f"'mailha restore' cannot use this backup; add {option}")

    def check_process(self, pid: int) -> None:
        """Check the files that a program is writing. A script names its target in no argument."""
        # A process may end or close a file at any time, and no error here may end the backup.
        with contextlib.suppress(OSError, errors.Failed):
            scope = self._machine.processes.cgroup_of(pid)
            if UNIT not in scope:       # systemd-run has not entered the scope yet
                return
            for member in self._machine.cgroups.processes(scope):
                for path in _written_files(member):
                    self._check_place(path)
                    # A dead server must not keep this process from aborting the backup.
                    if mounts.is_local(self._table.find(path)):
                        self._check_mode(path)

    def check(self, target: str) -> None:
        """Check a path that has no symbolic link in it."""
        self._check_place(target)
        self._check_mode(target)

    def _check_mode(self, target: str) -> None:
        """The program's umask does not apply to a file that exists already."""
        if target in self._readable:
            return
        with contextlib.suppress(OSError):
            mode = os.stat(target).st_mode
            if stat.S_ISREG(mode) and mode & stat.S_IROTH and parents.is_reachable(target):
                self._readable.add(target)
                self._warn(f"all users can read the target {target}, with its mail and passwords; "
                           f"run 'chmod go= {shlex.quote(target)}', also for older archives")

    def _check_place(self, target: str) -> None:
        if self._has_warned or not os.path.isabs(target):
            return
        if mounts.is_at_or_below(target, self._dumps):
            return
        saved = next((path for path in self._paths if self._is_saved_with(target, path)), "")
        if self._table.find(target).device in self._mail_devices:
            problem = "on the mail disk, so the backup fills that disk and is lost with it"
        elif saved:
            problem = f"in the saved path {saved}, so each backup contains the earlier ones"
        else:
            return
        self._has_warned = True
        self._warn(f"the target {target} is {problem}; {REMEDY}")

    def _is_saved_with(self, target: str, path: str) -> bool:
        if not mounts.is_at_or_below(target, path):
            return False
        is_other_mount = self._table.find(target).device != self._table.find(path).device
        for call in self._calls:
            if is_other_mount and call.stays_on_file_system or any(
                    fnmatch(f"{target}/", f"*/{pattern.strip('/')}/*")
                    for pattern in call.excluded):
                return False
        return True


def _written_files(pid: int) -> Iterator[str]:
    """Yield the large files that a process is writing. Raises OSError.

    A file that is open for appending is a log. Only /proc is read, because a target may hang.
    """
    process = Path(f"/proc/{pid}")
    for descriptor in os.listdir(process / "fd"):
        try:
            details = (process / "fdinfo" / descriptor).read_bytes()
        except FileNotFoundError:
            continue        # the program opens and closes each message
        state = re.match(rb"pos:\s*(\d+)\s+flags:\s*(\d+)", details)
        if state and int(state[1]) >= MIN_WRITTEN \
                and int(state[2], 8) & (os.O_ACCMODE | os.O_APPEND) in (os.O_WRONLY, os.O_RDWR):
            yield os.readlink(process / "fd" / descriptor)
