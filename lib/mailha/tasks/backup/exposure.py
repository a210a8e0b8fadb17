# SPDX-License-Identifier: GPL-2.0-or-later
"""Observe which files get a backup, and whether all users can read them."""

from __future__ import annotations

import contextlib
import os
import re
import stat
from typing import Iterator, NamedTuple

from mailha.node import parents
from mailha.sync import safe_paths

_ARCHIVE = re.compile(
    rb".{257}ustar|\x1f\x8b\x08|BZh\d1AY&SY|\xfd7zXZ\0|\x28\xb5\x2f\xfd|\x04\x22\x4d\x18|\x89LZO"
    rb"|LZIP\x01|PK\x03\x04|7z\xbc\xaf|07070[127][0-9A-Fa-f]{70}|\xc7\x71",
    re.DOTALL,
)
"""The beginning of tar, gzip, bzip2, xz, zstd, lz4, lzop, lzip, zip, 7z and cpio."""

_HEAD_SIZE = 512
_STDERR = 2


class OpenFile(NamedTuple):
    """A descriptor of a process. path: as /proc shows it, such as "pipe:[7]"."""

    number: int
    path: str
    flags: int
    position: int

    @property
    def is_written(self) -> bool:
        """True if the process can write to it."""
        return self.flags & os.O_ACCMODE != os.O_RDONLY


def open_files(pid: int) -> list[OpenFile]:
    """Return the descriptors of a process. Only /proc is read, because a target may hang."""
    files = []
    with contextlib.suppress(OSError):  # the process may end at any time
        for number in os.listdir(f"/proc/{pid}/fd"):
            # A backup program opens and closes each message.
            with contextlib.suppress(OSError), open(f"/proc/{pid}/fdinfo/{number}", "rb") as info:
                path = os.readlink(f"/proc/{pid}/fd/{number}")
                if state := re.match(rb"pos:\s*(\d+)\s+flags:\s*(\d+)", info.read()):
                    files.append(OpenFile(int(number), path, int(state[2], 8), int(state[1])))
    return files


def pipeline(output: str) -> dict[int, list[OpenFile]]:
    """Return the processes that get what is written to a pipe, also through further pipes."""
    if not output.startswith("pipe:"):
        return {}
    pids = [int(name) for name in os.listdir("/proc") if name.isdigit()]
    pipes, readers = [output], {}
    for pipe in pipes:
        for pid in pids:
            if pid not in readers and _link(f"/proc/{pid}/fd/0") == pipe:
                readers[pid] = open_files(pid)
                pipes += [path for path in outlets(readers[pid]) if path.startswith("pipe:")]
    return readers


def _link(path: str) -> str:
    try:
        return os.readlink(path)
    except OSError:
        return ""


def outlets(files: list[OpenFile]) -> Iterator[str]:
    """Yield where a member of a pipeline passes its input on this machine.

    A program with a connection, such as ssh, sends it elsewhere, and prints only messages.
    """
    if any(file.number > _STDERR and file.path.startswith("socket:") for file in files):
        return
    messages = [file.path for file in files if file.number == _STDERR]
    for file in files:
        if file.is_written and file.path not in messages:
            yield file.path


def is_archive(head: bytes) -> bool:
    """Return True for the beginning of an archive that is not encrypted."""
    return bool(_ARCHIVE.match(head))


def is_text(head: bytes) -> bool:
    """Return True for the beginning of a log."""
    return not is_archive(head) and not re.search(rb"[\x00-\x06\x0e-\x1a]", head)


def read_head(path: str) -> bytes:
    """Return the beginning of a regular file, or nothing."""
    with contextlib.suppress(OSError):
        if stat.S_ISREG(os.stat(path).st_mode):
            with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
                return file.read(_HEAD_SIZE)
    return b""


def is_exposed(path: str) -> bool:
    """Return True if all users can read a regular file. path: has no link in it."""
    try:
        mode = os.lstat(path).st_mode
        return stat.S_ISREG(mode) and bool(mode & stat.S_IROTH) and parents.is_reachable(path)
    except OSError:
        return False


def would_be_exposed(directory: str, umask: int) -> bool:
    """Return True if all users could read a new file.

    A default ACL overrides the umask, and so do file systems such as CIFS. So a file is created.
    """
    probe = os.path.join(directory, safe_paths.temporary_name())
    previous = os.umask(umask)
    try:
        os.close(os.open(probe, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o666))
    except OSError:
        return False  # the backup program reports that, or its script prepares the directory
    finally:
        os.umask(previous)
    result = is_exposed(probe)
    with contextlib.suppress(OSError):
        os.unlink(probe)
    return result


def make_private(path: str) -> None:
    """Leave a file or a directory to its owner, without following a link. Raises OSError."""
    with safe_paths.parent("", path) as (directory, name):
        descriptor = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=directory)
    try:
        os.fchmod(descriptor, os.fstat(descriptor).st_mode & stat.S_IRWXU)
    finally:
        os.close(descriptor)
