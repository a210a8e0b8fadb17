# SPDX-License-Identifier: GPL-2.0-or-later
"""Check the copy that rsync or cp has made on this machine. Options can spoil it in many ways."""

from __future__ import annotations

import contextlib
import os
from typing import Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.site.backup.programs import BackupCommand
from mailha.tasks import description
from mailha.tasks.backup import copy_options, exposure
from mailha.tasks.description import Description


def require_usable(calls: Sequence[BackupCommand], described: Description) -> None:
    """Raise errors.Failed if a copy shows private files, or `mailha restore` would refuse it."""
    for call in calls:
        if not call.copies_paths:
            continue
        for name in call.targets():
            target = os.path.realpath(name)
            if problem := _find_problem(target, described, must_be_new=len(calls) == 1):
                raise errors.Failed(problem, remedy=copy_options.remedy(call))


def _find_problem(target: str, described: Description, *, must_be_new: bool) -> str:
    try:
        is_new = description.read(Machine(target)).time == described.time
    except errors.Failed:
        return ""  # the script has moved the copy, or its target is another one
    if not is_new:
        return f"{target} still has an earlier backup" if must_be_new else ""
    if exposure.is_exposed(target + description.FILE):  # only root can read the original
        for path in described.paths:
            with contextlib.suppress(OSError):
                exposure.make_private(target + path)
        return f"all users could read the private files in {target}, which mailha has closed now"
    for path, (uid, gid, _) in described.sample.items():
        with contextlib.suppress(OSError):  # it was deleted meanwhile, or excluded
            status = os.lstat(target + path)
            if (status.st_uid, status.st_gid) != (uid, gid):
                return (
                    f"{target}{errors.printable(path)} has lost its uid:gid {uid}:{gid}, so "
                    "'mailha restore' would refuse this backup"
                )
    return ""
