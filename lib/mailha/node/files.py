# SPDX-License-Identifier: GPL-2.0-or-later
"""Small files of this machine, read whole and written atomically, and locks on them.

Only for paths that cannot hang: /run, /proc, /sys, /etc. What may be on a dead file system is
touched in a child (:func:`mailha.node.paths.touch`).
"""

from __future__ import annotations

import errno
import fcntl
import os
import stat
import struct
from typing import Iterable

from mailha.common import errors

_REMEDIES = {errno.ENOSPC: "free space on that file system",
             errno.EDQUOT: "raise the quota or free space",
             errno.EROFS: "remount it read-write and find out why it is not",
             errno.EACCES: "run as root",
             errno.EPERM: "run as root, and see whether the file is immutable (lsattr)",
             errno.EIO: "look for disk errors in the kernel's log",
             errno.EMFILE: "raise the limit of open files",
             errno.ENOENT: "create its directory"}

_FLOCK = struct.Struct("hhqqi")     # struct flock where files may be larger than 2 GiB
_WRITE_LOCK = _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)
_NO_LOCKS = (errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP)


class Files:
    """Files under the machine's root."""

    def __init__(self, root: str = "") -> None:
        self._root = root

    def read(self, path: str, limit: int = 1 << 20) -> bytes:
        """Return the whole file.

        Raises OSError (FileNotFoundError...) as it comes, because what a missing file means is
        the caller's to say, and errors.Failed when the file is larger than limit bytes.
        """
        descriptor = os.open(self._root + path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
        with open(descriptor, "rb") as file:
            if stat.S_ISFIFO(os.fstat(descriptor).st_mode):
                # It would look empty to us, and others would wait in it for ever.
                raise OSError(errno.EINVAL, "it is no file but a FIFO", path)
            data = file.read(limit + 1)
        if len(data) > limit:
            raise errors.Failed(f"{path} is larger than {limit} bytes",
                                remedy="look what wrote it")
        return data

    def write_atomic(self, path: str, data: bytes, mode: int = 0o644) -> None:
        """Replace the file by the data, see :func:`write_atomic`. Raises errors.Failed."""
        try:
            write_atomic(self._root + path, data, mode)
        except OSError as error:
            raise failure("write", path, error) from None

    def remove(self, path: str) -> bool:
        """Remove the file; return False if it was not there. Raises errors.Failed."""
        try:
            os.unlink(self._root + path)
        except FileNotFoundError:
            return False
        except OSError as error:
            raise failure("remove", path, error) from None
        return True

    def exists(self, path: str) -> bool:
        """Return whether something is there; a link that leads nowhere counts.

        Raises errors.Failed when that cannot be found out.
        """
        try:
            os.lstat(self._root + path)
        except (FileNotFoundError, NotADirectoryError):
            return False
        except OSError as error:
            raise failure("look at", path, error) from None
        return True

    def modified(self, path: str) -> float | None:
        """Return when the file was last written, in seconds since 1970; None if it is not there."""
        try:
            return os.stat(self._root + path).st_mtime
        except (FileNotFoundError, NotADirectoryError):
            return None
        except OSError as error:
            raise failure("look at", path, error) from None

    def link(self, path: str) -> str:
        """Return where the symbolic link points, as it is written; "" if there is no link there.

        Raises errors.Failed when that cannot be found out.
        """
        try:
            return os.readlink(self._root + path)
        except OSError as error:
            if error.errno in (errno.EINVAL, errno.ENOENT, errno.ENOTDIR):
                return ""
            raise failure("read the link", path, error) from None

    def block_device(self, path: str) -> str:
        """Return the number ("8:17") of the block device at the path, "" if there is none."""
        try:
            found = os.stat(self._root + path)
        except OSError:
            return ""
        if not stat.S_ISBLK(found.st_mode):
            return ""
        return f"{os.major(found.st_rdev)}:{os.minor(found.st_rdev)}"

    def is_device(self, path: str) -> bool:
        """Return whether the path leads to a device, such as /dev/null, which nobody may remove."""
        try:
            mode = os.stat(self._root + path).st_mode
        except OSError:
            return False
        return stat.S_ISBLK(mode) or stat.S_ISCHR(mode)

    def names(self, path: str) -> list[str]:
        """Return the names in the directory, sorted; empty if it is not there."""
        try:
            return sorted(os.listdir(self._root + path))
        except (FileNotFoundError, NotADirectoryError):
            return []
        except OSError as error:
            raise failure("list", path, error) from None

    def make_directory(self, path: str, mode: int = 0o755) -> None:
        """Make the directory and those above it, each with exactly this mode if it is new.

        One that exists stays as it is. Raises errors.Failed.
        """
        missing = []
        while path not in ("", "/") and not os.path.isdir(self._root + path):
            missing.append(path)
            path = os.path.dirname(path)
        for directory in reversed(missing):
            try:
                os.mkdir(self._root + directory, mode)
                os.chmod(self._root + directory, mode)
            except FileExistsError:
                if not os.path.isdir(self._root + directory):
                    raise errors.Failed(f"cannot make directory {directory}: a file is there",
                                        remedy="move it away") from None
            except OSError as error:
                raise failure("make directory", directory, error) from None

    def is_locked(self, path: str) -> bool:
        """Return whether another process holds a lock (fcntl) on the file; see :func:`holder`.

        Raises errors.Failed when that cannot be found out.
        """
        try:
            return holder(self._root + path) is not None
        except OSError as error:
            raise failure("look at the lock of", path, error) from None

    def lock(self, path: str) -> FileLock | None:
        """Return a lock on the file, which is made if missing; None if another process holds it.

        The lock is the kernel's (fcntl): it ends with the process that holds it, however that
        ends, so it is never stale; and unlike flock(2) it is not inherited by a forked child, which
        may hang on a dead disk for hours. Raises errors.Failed.
        """
        try:
            descriptor = os.open(self._root + path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
        except OSError as error:
            raise failure("make the lock", path, error) from None
        try:
            fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            os.close(descriptor)
            if error.errno in (errno.EAGAIN, errno.EACCES):
                return None
            raise failure("lock", path, error) from None
        return FileLock(descriptor)


class FileLock:
    """A lock that this process holds."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def release(self) -> None:
        """Release the lock; a second time does nothing."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


def write_atomic(path: str, data: bytes, mode: int = 0o644) -> None:
    """Replace a file by the data: after a crash there is the old file or the new one.

    mode: exactly this, whatever the umask (Pacemaker's is 026). Raises OSError; nothing is left
    behind then.
    """
    directory, name = os.path.split(path)
    temporary = f"{directory}/.{name}.{os.getpid()}.new"
    _unlink(temporary)              # that of a process with this number which was killed
    try:
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        with open(descriptor, "wb") as file:
            file.write(data)
            file.flush()
            os.fchmod(descriptor, mode)
            os.fsync(descriptor)
        os.rename(temporary, path)
    except OSError:
        _unlink(temporary)
        raise
    # The name is on the disk when the directory is.
    descriptor = os.open(directory or "/", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _unlink(path: str) -> None:
    """Remove a file that may be there."""
    try:
        os.unlink(path)
    except OSError:
        pass


def holder(path: str) -> int | None:
    """Return the pid of the process that holds a lock (fcntl) on a file, None if nobody does.

    The kernel is asked without taking the lock. So no pid file is needed, and a process that has
    ended, however it did, holds nothing.

    0 is a process of another pid namespace. A lock of our own process is not seen; a file that is
    not there, and one on a file system without locks, is locked by nobody. Raises OSError.
    """
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
    except (FileNotFoundError, NotADirectoryError):
        return None
    try:
        answer = fcntl.fcntl(descriptor, fcntl.F_GETLK, _WRITE_LOCK)
    except OSError as error:
        if error.errno in _NO_LOCKS:
            return None
        raise
    finally:
        os.close(descriptor)
    kind, _, _, _, pid = _FLOCK.unpack(answer)
    return None if kind == fcntl.F_UNLCK else int(pid)


FORMAT = "format 1"
"""The first line of a file of ours. Who changes what follows it reads the old format, too."""


def pack(lines: Iterable[str], *, end: bool = True) -> bytes:
    """Return the content of a file of ours: its format, the lines, and the line "end".

    end: False for the few files in /run that have never had that line.
    """
    return "\n".join([FORMAT, *lines, *(["end"] if end else []), ""]).encode(
        "utf-8", "surrogateescape")


def unpack(content: bytes, *, end: bool = True) -> list[str]:
    """Return the lines that pack() was given. Raises ValueError, which says what is damaged."""
    lines = content.decode("utf-8", "surrogateescape").split("\n")
    if lines[0] != FORMAT:
        raise ValueError(f"its first line is not '{FORMAT}'")
    if lines[-2 if end else -1:] != (["end", ""] if end else [""]):
        raise ValueError("it has no end")
    return lines[1:-2 if end else -1]


def of_resource(directory: str, resource: str) -> str:
    """Return the path of the file in a directory that belongs to a resource of the cluster.

    resource: OCF_RESOURCE_INSTANCE; the number of a clone's instance (":0") is part of it. Raises
    errors.Failed for a name that no resource has, and that might lead out of the directory.
    """
    if not resource or resource.startswith(".") or "/" in resource or "\0" in resource:
        raise errors.Failed(f"'{resource}' is no name of a resource",
                            remedy="use one that 'crm_resource --list' shows; an agent that is "
                                   "called by hand takes it from OCF_RESOURCE_INSTANCE")
    return f"{directory}/{resource}"


def failure(verb: str, path: str, error: OSError) -> errors.Failed:
    """Return the error that says what could not be done with a path, why, and the remedy."""
    return errors.Failed(f"cannot {verb} {path}: {error.strerror}",
                         remedy=_REMEDIES.get(error.errno or 0, ""))
