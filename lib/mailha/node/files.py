# SPDX-License-Identifier: GPL-2.0-or-later
"""Read, atomically write and lock small local files.

Use this module only for paths that cannot hang: /run, /proc, /sys, /etc. Access a path that may be
on a dead file system from a child process (:func:`mailha.node.paths.access_in_child`).
"""

from __future__ import annotations

import errno
import fcntl
import os
import stat
import struct
from typing import Any, Iterable, Mapping

from mailha.common import errors, text_files
from mailha.node import labels

_REMEDIES = {errno.ENOSPC: "free space on that file system",
             errno.EDQUOT: "raise the quota or free space",
             errno.EROFS: "remount it read-write and find out why it was read-only",
             errno.EACCES: "run as root",
             errno.EPERM: "run as root, and check whether the file is immutable (lsattr)",
             errno.EIO: "check the kernel log for disk errors",
             errno.EMFILE: "raise the open file limit",
             errno.ELOOP: "check where the link leads, and replace it with its target",
             errno.ENOENT: "create its directory"}

_SMALL_FILE = 64 << 10

_FLOCK = struct.Struct("hhqqi")     # struct flock with 64-bit offsets
_WRITE_LOCK = _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)
_NO_LOCKS = (errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP)


class Files:
    """Files under the machine's root."""

    def __init__(self, root: str = "") -> None:
        self._root = root
        self._own_locks: dict[str, FileLock] = {}

    @property
    def root(self) -> str:
        """The directory that stands for "/". A fake has none, so a test cannot edit real files."""
        return self._root

    def read(self, path: str, limit: int = 1 << 20) -> bytes:
        """Return the content of the file.

        An OSError is passed on, because only the caller knows what a missing file means. Raises
        errors.Failed if the file is larger than limit bytes.
        """
        descriptor = os.open(self._root + path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
        with open(descriptor, "rb") as file:
            if stat.S_ISFIFO(os.fstat(descriptor).st_mode):
                # Reject a FIFO. It would look empty here, but other programs would block on it.
                raise OSError(errno.EINVAL, "it is a FIFO, not a regular file", path)
            # read() allocates all that it is asked for, which costs more than a small file does.
            data = file.read(min(limit, _SMALL_FILE) + 1)
            if len(data) > _SMALL_FILE:
                data += file.read(limit + 1 - len(data))
        if len(data) > limit:
            raise errors.Failed(f"{path} is larger than {limit} bytes",
                                remedy="find out which program wrote it")
        return data

    def text(self, path: str, limit: int = 1 << 20, *, ignored: type[OSError] = OSError) -> str:
        """Like read(), but return the exact text, or "" after an ignored error."""
        try:
            return os.fsdecode(self.read(path, limit))
        except ignored:
            return ""

    def edited_text(self, path: str) -> str:
        """Like text(), for a file that a person writes; see mailha.common.text_files."""
        return text_files.decode(os.fsencode(self.text(path)))

    def write_atomic(self, path: str, data: bytes, mode: int = 0o644) -> None:
        """Replace the file atomically; see :func:`write_atomic`. Raises errors.Failed."""
        try:
            write_atomic(self._root + path, data, mode)
        except OSError as error:
            raise failure("write", path, error) from None

    def remove(self, path: str) -> bool:
        """Remove the file; return False if it did not exist. Raises errors.Failed."""
        try:
            os.unlink(self._root + path)
        except FileNotFoundError:
            return False
        except OSError as error:
            raise failure("remove", path, error) from None
        return True

    def exists(self, path: str) -> bool:
        """Return True if the path exists, even as a dangling symbolic link.

        Raises errors.Failed if that cannot be determined.
        """
        try:
            os.lstat(self._root + path)
        except (FileNotFoundError, NotADirectoryError):
            return False
        except OSError as error:
            raise failure("access", path, error) from None
        return True

    def modified(self, path: str) -> float | None:
        """Return the modification time in seconds since 1970; None if the file does not exist."""
        try:
            return os.stat(self._root + path).st_mtime
        except (FileNotFoundError, NotADirectoryError):
            return None
        except OSError as error:
            raise failure("access", path, error) from None

    def link(self, path: str) -> str:
        """Return the unresolved target of a symbolic link; "" if the path is not a link.

        Raises errors.Failed if that cannot be determined.
        """
        try:
            return os.readlink(self._root + path)
        except OSError as error:
            if error.errno in (errno.EINVAL, errno.ENOENT, errno.ENOTDIR):
                return ""
            raise failure("read the link", path, error) from None

    def block_device(self, path: str) -> str:
        """Return the number ("8:17") of the block device at the path; "" if there is none."""
        try:
            info = os.stat(self._root + path)
        except OSError:
            return ""
        if not stat.S_ISBLK(info.st_mode):
            return ""
        return f"{os.major(info.st_rdev)}:{os.minor(info.st_rdev)}"

    def is_device(self, path: str) -> bool:
        """Return True if the path is a device such as /dev/null, which must not be removed."""
        try:
            mode = os.stat(self._root + path).st_mode
        except OSError:
            return False
        return stat.S_ISBLK(mode) or stat.S_ISCHR(mode)

    def names(self, path: str) -> list[str]:
        """Return the sorted names in the directory; [] if it does not exist."""
        try:
            return sorted(os.listdir(self._root + path))
        except (FileNotFoundError, NotADirectoryError):
            return []
        except OSError as error:
            raise failure("list", path, error) from None

    def make_directory(self, path: str, mode: int = 0o755) -> None:
        """Create the directory and its missing parents with exactly this mode.

        Existing directories are not changed. Raises errors.Failed.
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
                    raise errors.Failed(f"cannot create directory {directory}: a file with that "
                                        "name exists", remedy="move the file away") from None
            except OSError as error:
                raise failure("create directory", directory, error) from None

    def is_locked(self, path: str) -> bool:
        """Return True if this or another process holds an fcntl lock on the file.

        Raises errors.Failed if that cannot be determined.
        """
        own = self._own_locks.get(path)
        if own and own.is_held():
            return True  # lock_holder() would not see this lock, and would release it
        try:
            return lock_holder(self._root + path) is not None
        except OSError as error:
            raise failure("check the lock on", path, error) from None

    def lock(self, path: str) -> FileLock | None:
        """Lock the file, creating it if needed. Return None if another process holds the lock.

        mailha.node.machine.wait_for_lock() waits for it.

        This is an fcntl lock. The kernel releases it when the process ends, so it is never stale.
        Unlike a flock(2) lock, it is not inherited by a forked child. A child that hangs on a dead
        disk would otherwise hold the lock for hours.

        Raises errors.Failed.
        """
        try:
            descriptor = os.open(self._root + path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
        except OSError as error:
            raise failure("create the lock file", path, error) from None
        try:
            fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            os.close(descriptor)
            if error.errno in (errno.EAGAIN, errno.EACCES):
                return None
            raise failure("lock", path, error) from None
        lock = self._own_locks[path] = FileLock(descriptor)
        return lock


class FileLock:
    """A lock that this process holds. A with statement releases it."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def __enter__(self) -> None:
        pass

    def __exit__(self, *exception: object) -> None:
        self.release()

    def is_held(self) -> bool:
        """Return True until the lock is released."""
        return self._descriptor >= 0

    def release(self) -> None:
        """Release the lock. A second call does nothing."""
        if self.is_held():
            os.close(self._descriptor)
            self._descriptor = -1


def write_atomic(path: str, data: bytes, mode: int = 0o644, *, dir_fd: int | None = None,
                 owner: tuple[int, int] | None = None) -> None:
    """Replace a file atomically, so that a crash leaves either the old or the new content.

    mode: applied exactly, regardless of the umask (Pacemaker's is 026).
    dir_fd: the open directory in which `path` is a name. Use it in a user's directory, which the
        user could replace with a link.
    owner: the uid and gid of the new file.

    Raises OSError, after removing the temporary file.
    """
    if dir_fd is not None:
        path = f"/proc/self/fd/{dir_fd}/{path}"
    directory, name = os.path.split(path)
    temporary = f"{directory}/.{name}.{os.getpid()}.new"
    _unlink(temporary)              # left over from a killed process with the same pid
    try:
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        with open(descriptor, "wb") as file:
            file.write(data)
            file.flush()
            if owner is not None:
                os.fchown(descriptor, *owner)
            os.fchmod(descriptor, mode)
            labels.copy(path, descriptor)
            os.fsync(descriptor)
        os.rename(temporary, path)
    except OSError:
        _unlink(temporary)
        raise
    sync_directory(directory or "/")


def sync_directory(path: str) -> None:
    """Make the new, renamed and deleted names in a directory durable. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _unlink(path: str) -> None:
    """Remove a file, ignoring errors."""
    try:
        os.unlink(path)
    except OSError:
        pass


def lock_holder(path: str) -> int | None:
    """Return the pid of the process that holds an fcntl lock on a file, or None.

    This queries the kernel without taking the lock. No pid file is needed, and a process that has
    ended never holds a lock.

    The pid is 0 for a process in another pid namespace. The result is None if this process holds
    the lock, if the file is missing, or if the file system does not support locks.

    Raises OSError.
    """
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
    except (FileNotFoundError, NotADirectoryError):
        return None
    try:
        result = fcntl.fcntl(descriptor, fcntl.F_GETLK, _WRITE_LOCK)
    except OSError as error:
        if error.errno in _NO_LOCKS:
            return None
        raise
    finally:
        os.close(descriptor)
    kind, _, _, _, pid = _FLOCK.unpack(result)
    return None if kind == fcntl.F_UNLCK else int(pid)


FORMAT = "format 1"
"""The first line of mailha's state files. Code that changes the format must still read the old
one."""


def pack(lines: Iterable[str], *, end: bool = True) -> bytes:
    """Return the content of a state file: the format line, the given lines, and an "end" line.

    end: False omits the "end" line, for the few files in /run whose format does not have one.
    """
    return "\n".join([FORMAT, *lines, *(["end"] if end else []), ""]).encode(
        "utf-8", "surrogateescape")


def unpack(content: bytes, *, end: bool = True) -> list[str]:
    """Return the lines that were passed to pack(). Raises ValueError if the content is damaged."""
    lines = content.decode("utf-8", "surrogateescape").split("\n")
    if lines[0] != FORMAT:
        raise ValueError(f"its first line is not '{FORMAT}'")
    if lines[-2 if end else -1:] != (["end", ""] if end else [""]):
        raise ValueError("it is truncated")
    return lines[1:-2 if end else -1]


def known_members(names: Iterable[str], members: Mapping[str, Any]) -> dict[str, Any]:
    """Return the members of a JSON object that this release knows. A later one may write more.

    This is for the NamedTuples of the agents. mailha.node.documents builds a dataclass.
    """
    return {name: members[name] for name in names if name in members}


def resource_path(directory: str, resource: str) -> str:
    """Return the path of a cluster resource's file in a directory.

    resource: OCF_RESOURCE_INSTANCE, including the instance number of a clone (":0").

    Raises errors.Failed for an invalid resource name, which could lead out of the directory.
    """
    if not resource or resource.startswith(".") or "/" in resource or "\0" in resource:
        raise errors.Failed(f"'{resource}' is not a valid resource name",
                            remedy="use a name from 'crm_resource --list'; if you call an agent "
                                   "by hand, set OCF_RESOURCE_INSTANCE")
    return f"{directory}/{resource}"


def failure(verb: str, path: str, error: OSError) -> errors.Failed:
    """Return the error "cannot VERB PATH: cause", with a remedy for the errno."""
    return errors.Failed(f"cannot {verb} {path}: {error.strerror}",
                         remedy=_REMEDIES.get(error.errno or 0, ""))


def read_beginning(path: str) -> str:
    """Return the start of a user's file, or "". It follows no link, and waits for no FIFO."""
    try:
        with open(os.open(path, os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            return os.read(file.fileno(), 1 << 16).decode("latin-1")
    except OSError:
        return ""
