# SPDX-License-Identifier: GPL-2.0-or-later
"""Refuse an archive that all users can read, and a copy that `mailha restore` cannot use.

What the command line and the pipeline show is refused before the program starts. What only a
running script shows ends the backup, and its archive is made private.

A backup that is written to the mail disk, or into the paths that it saves, only gets a warning. It
grows until the disk is full, but it can be restored, and may be the site's only backup. The check
is silent if the target is on another disk and the program is told to skip it.
"""

from __future__ import annotations

import contextlib
import os
import shlex
from fnmatch import fnmatch
from pathlib import Path
from typing import Callable, Sequence

from mailha.common import errors
from mailha.node import mounts
from mailha.node.machine import Machine
from mailha.site.backup import programs
from mailha.site.backup.layout import DIRECTORY, UNIT
from mailha.site.backup.programs import BackupCommand
from mailha.tasks.backup import copy_options, exposure

MIN_WRITTEN = 1 << 20
"""An open file is a target once it has this many bytes. A lock or a pid file is smaller."""

REMEDY = "write the backup to another machine, or to a disk that holds no saved path"


class TargetCheck:
    """Checks the targets of one backup, and gives each warning at most once.

    Each check raises errors.Failed if the backup must not be made, or must not count.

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
        self._written: set[str] = set()
        self._pipeline: list[int] = []

    def check_command(self) -> None:
        """Check the targets that the command names."""
        for call in self._calls:
            _require_usable_copy(call)
            for name in call.targets():
                target = os.path.realpath(name)
                # One of several calls may add a dump of its own, which the next call saves.
                if len(self._calls) == 1 and mounts.is_at_or_below(target, self._dumps):
                    raise errors.Failed(f"the target {target} would be deleted with the dumps, so "
                                        "no backup was made", remedy=REMEDY)
                if not call.copies_paths:       # each file of a copy keeps its own mode
                    _require_private(target)
                    _require_private_creation(target, call.umask)
                    self._written.add(target)
                self._check_place(target)

    def check_stdout(self, stdout: str) -> None:
        """Check the file or the pipe to which the program will print the archive."""
        targets = [stdout]
        for pid, files in exposure.pipeline(stdout).items():
            self._pipeline.append(pid)
            for path in exposure.outlets(files):
                head = exposure.read_head(path)
                if not head or not exposure.is_text(head):      # text is a log
                    targets.append(path)
        for target in filter(os.path.isabs, targets):
            _require_private(target, ", and put 'umask 077' before a command that creates it")
            self._written.add(target)
            self._check_place(target)

    def check_process(self, pid: int, given: Sequence[str] = ()) -> None:
        """Check what a running program does. A script names its target in no argument.

        given: the paths that the program has got, if these are not the planned ones.
        """
        for member in [*self._members(pid), *self._pipeline]:
            for call in self._calls_of(member, given or self._paths):
                _require_usable_copy(call, "the backup was aborted")
            for file in exposure.open_files(member):
                if file.is_written and os.path.isabs(file.path):
                    self._check_open_file(file)

    def check_result(self) -> None:
        """Check the files that the program has written, after it has ended."""
        _close_exposed_archives(sorted(self._written))

    def _members(self, pid: int) -> list[int]:
        # A process may end at any time, and no error here may end the backup.
        with contextlib.suppress(OSError, errors.Failed):
            scope = self._machine.processes.cgroup_of(pid)
            if UNIT in scope:       # otherwise systemd-run has not entered the scope yet
                return list(self._machine.cgroups.processes(scope))
        return []

    def _calls_of(self, pid: int, paths: Sequence[str]) -> list[BackupCommand]:
        """Return the call that a process really is, if it has got the paths."""
        try:
            words = os.fsdecode(Path(f"/proc/{pid}/cmdline").read_bytes())
        except OSError:
            return []
        before, found, after = words.partition("\0".join(["", *paths, ""]))
        if not found:
            return []
        program, *options = before.split("\0")
        arguments = [*options, programs.PATHS, *after.split("\0")[:-1]]
        return [BackupCommand(os.path.basename(program), arguments, {}, "")]

    def _check_open_file(self, file: exposure.OpenFile) -> None:
        is_local = False
        with contextlib.suppress(errors.Failed):
            if file.position >= MIN_WRITTEN and not file.flags & os.O_APPEND:   # otherwise a log
                self._check_place(file.path)
            is_local = mounts.is_local(self._table.find(file.path))
        if self._is_copy_of_saved_file(file.path):
            return
        self._written.add(file.path)
        if is_local:        # a dead server must not keep this process from aborting the backup
            _close_exposed_archives([file.path])

    def _is_copy_of_saved_file(self, path: str) -> bool:
        """Return True for a path such as TARGET/etc/a.tgz, which is as readable as /etc/a.tgz."""
        return any(f"{saved}/" in f"{path[1:]}/" for saved in self._paths)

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


def _require_usable_copy(call: BackupCommand, outcome: str = "no backup was made") -> None:
    if fault := copy_options.fault(call):
        raise errors.Failed(f"{call.program} {fault}, and 'mailha restore' could not use the copy, "
                            f"so {outcome}", remedy=copy_options.remedy(call))


def _require_private(target: str, for_new_file: str = "") -> None:
    """The program's umask does not apply to a file that exists already."""
    if exposure.is_exposed(target):
        raise errors.Failed(
            f"all users can read the target {target}, so no backup was made",
            remedy=f"run 'chmod go= {shlex.quote(target)}', also for older archives{for_new_file}")


def _require_private_creation(target: str, umask: int) -> None:
    directory = os.path.dirname(target)
    if os.path.lexists(target) or not exposure.would_be_exposed(directory, umask):
        return
    remedy = "write 'umask 077' in the script"
    if exposure.would_be_exposed(directory, programs.UMASK):
        private = shlex.quote(os.path.join(directory, "private"))
        remedy = (f"run 'mkdir -m 700 {private}', and write the backup there; or mount a disk that "
                  "ignores modes so that it admits only root")
    raise errors.Failed(f"all users could read a new file in {directory}, so no backup was made",
                        remedy=remedy)


def _close_exposed_archives(paths: Sequence[str]) -> None:
    """Make the archives among some written files private. Raises errors.Failed if there is one."""
    exposed = [path for path in paths
               if exposure.is_exposed(path) and exposure.is_archive(exposure.read_head(path))]
    for path in exposed:
        with contextlib.suppress(OSError):
            exposure.make_private(path)
    still_exposed = [path for path in exposed if exposure.is_exposed(path)]
    if still_exposed:
        raise errors.Failed(f"all users can read the archive {still_exposed[0]}, and mailha "
                            "cannot change that",
                            remedy="delete it, and mount its disk with modes that admit only root")
    if exposed:
        raise errors.Failed(
            f"all users could read the archive {exposed[0]}, which mailha has made private now",
            remedy="run the backup again, and let its script create each file with 'umask 077'")
