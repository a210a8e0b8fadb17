# SPDX-License-Identifier: GPL-2.0-or-later
"""Write a small file through to a disk and remove it: does the disk still take mail?

A disk that has failed may answer reads from memory for hours, and the kernel's tables do not show
it. The type of its file system has been accepted before.
"""

from __future__ import annotations

import contextlib
import errno
import os

from mailha.common import errors
from mailha.node import paths
from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine

PREFIX = ".mailha-probe."
"""Of the file. The node's name follows, because nodes may share the disk (GFS2)."""

_SIZE = 4096
_FULL = (errno.ENOSPC, errno.EDQUOT)
_SHORT = (errno.EAGAIN, errno.ENOMEM, errno.EMFILE, errno.ENFILE)
"""What this machine lacks, and not the disk."""


class DiskFailed(errors.Failed):
    """The disk did not take what was written to it."""


def try_out(machine: Machine, directory: str, *, timeout: float, mount_point: str) -> str:
    """Write a file and remove it; return a warning if the disk is full, else "".

    If the directory does not exist or is a file, the nearest one above it is used, down to the
    mount point. timeout: seconds. Raises DiskFailed, paths.DiskSilent if the disk does not answer
    in time, and errors.Failed if this machine lacks memory, files or processes.
    """

    def write() -> bytes:
        place, top = machine.root + directory, machine.root + mount_point
        while not os.path.isdir(place) and place != top:
            place = os.path.dirname(place)
        _write(f"{place}/{PREFIX}{os.uname().nodename}")
        return b""

    try:
        paths.touch(machine, directory, write, timeout)
    except ChildFailed as error:
        if error.errno in (0, *_SHORT):
            raise
        reason = f"cannot write to the disk of '{directory}': {os.strerror(error.errno)}"
        if error.errno in _FULL:
            return reason
        raise DiskFailed(reason, remedy="see the kernel's log for errors of the disk, and check "
                                        "the file system") from None
    return ""


def _write(path: str) -> None:
    """Write the file through to the disk and remove it. Raises OSError."""
    with contextlib.suppress(FileNotFoundError):
        os.unlink(path)         # that of a probe that was killed
    try:
        # The directory belongs to Cyrus's user, who may have put a link there.
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    except FileExistsError:
        return                  # another probe is writing it
    with open(descriptor, "wb") as file:
        file.write(bytes(_SIZE))
        file.flush()
        os.fsync(descriptor)
    with contextlib.suppress(FileNotFoundError):
        os.unlink(path)
