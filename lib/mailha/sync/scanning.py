# SPDX-License-Identifier: GPL-2.0-or-later
"""What lies at the selected paths: files, directories and links, each with one fingerprint.

The content is always read: two writes of the same length within a second leave a time and a size
that tell nothing. (profile=site has one exception, see mailha.sync.digests.)
Of a file that changes meanwhile nothing is said. Sockets, FIFOs and devices are
left out, and so is what is mounted below a directory: it is not this node's configuration, and may
be a dead server's.

Owners count by name, as their numbers differ from node to node. Names come from /etc/passwd and
/etc/group alone: the libraries would ask LDAP too, and wait for a server that may be dead.
"""

from __future__ import annotations

import errno
import fcntl
import hashlib
import os
import stat
import struct
import time
from typing import Any, Iterable, Mapping, NamedTuple

from mailha.common import errors
from mailha.node import mounts
from mailha.node.machine import Machine
from mailha.sync.digests import DigestCache
from mailha.sync.node_identity import Identity
from mailha.sync.protocol import known_members
from mailha.sync.safe_paths import LABEL, OPEN_DIRECTORY, is_carried, parent
from mailha.sync.selection import Selection, check_path

FILE, DIRECTORY, SYMLINK = "file", "directory", "symlink"

EVERYTHING = "/"
"""Stands for all that is selected, where paths are to be named."""

LARGEST_FILE = 64 << 20
"""Bytes. Nothing that is larger is configuration."""

WRITTEN = 10.0
"""Seconds since the last change for which a file that is open for writing is left alone. Some are
open for months."""

_ACLS = {"system.posix_acl_access", "system.posix_acl_default"}
_ACL_LINE = struct.Struct("<HHI")               # posix_acl_xattr.h: tag, permissions, number
_ACL_USER, _ACL_GROUP = 0x02, 0x08              # the tags that have a number

_OPEN = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC | os.O_NOCTTY


class SyncEntry(NamedTuple):
    """A file, directory or symbolic link.

    mode: permission bits; 0o777 for a link. owner, group: names, or "#" and the number. digest:
    SHA-256 of a file's content. target: of a link. attributes: extended ones, as hexadecimal text.
    """

    path: str
    kind: str
    mode: int
    owner: str
    group: str
    digest: str = ""
    target: str = ""
    size: int = 0
    attributes: Mapping[str, str] = {}

    @property
    def fingerprint(self) -> str:
        """One text for everything that has to be equal; times do not have to be."""
        parts = [self.kind, f"{self.mode:o}", self.owner, self.group, self.digest, self.target]
        for name in sorted(self.attributes):
            if name != LABEL:
                parts += [name, self.attributes[name]]
        return hashlib.sha256("\0".join(parts).encode("utf-8", "surrogateescape")).hexdigest()

    @classmethod
    def of(cls, message: Any) -> SyncEntry:
        """Return the entry that was made a message by _asdict(). Raises errors.Failed."""
        try:
            entry = cls(**known_members(cls._fields, message))
            if check_path(entry.path) and entry.kind in (FILE, DIRECTORY, SYMLINK) \
                    and all(isinstance(text, str) for text in (
                        entry.owner, entry.group, entry.digest, entry.target,
                        *entry.attributes, *entry.attributes.values())) \
                    and 0 <= entry.mode <= 0o7777:
                return entry
        except (TypeError, AttributeError):
            pass
        raise errors.Failed(f"the other node describes a file by {str(message)[:80]}")


class Scan:
    """What was found. entries, withheld, left_out, unstable: by path; all but the first with the
    reason why it is not known what is there, or not sent. homeless: files that were named and whose
    directory is gone: it may just not be mounted. identifying: the withheld paths, each with the
    name or address that it has.
    """

    def __init__(self) -> None:
        self.homeless: set[str] = set()
        self.entries: dict[str, SyncEntry] = {}
        self.identifying: dict[str, str] = {}
        self.left_out: dict[str, str] = {}
        self.unstable: dict[str, str] = {}

    @property
    def withheld(self) -> dict[str, str]:
        """The paths that identify this node, each with the reason."""
        return {path: f"it holds '{word}', which is this node's own"
                for path, word in self.identifying.items()}

    @property
    def unknown(self) -> frozenset[str]:
        """The paths of which nothing is said, nor of what lies below them."""
        return frozenset({*self.identifying, *self.left_out, *self.unstable, *self.homeless})


class Scanner:
    """Reads what is selected.

    identity: files that hold it are withheld; None where they are only compared. sending: leave out
    what somebody is writing. below: look below this directory in place of the machine's root.
    """

    def __init__(self, machine: Machine, selection: Selection, identity: Identity | None = None, *,
                 sending: bool = False, below: str | None = None) -> None:
        self._machine = machine
        self._selection = selection
        self._identity = identity
        self._digests: DigestCache | None = None
        self._sending = sending
        self._root = machine.root if below is None else below
        self._users: dict[int, str] = {}
        self._groups: dict[int, str] = {}
        self._mounted: frozenset[str] = frozenset()

    def scan(self, paths: Iterable[str] = (EVERYTHING,), *, deep: bool = True) -> Scan:
        """Return what is at some paths and, if deep, below them. Raises errors.Failed."""
        found, paths = Scan(), list(paths)
        digests = self._digests = DigestCache(self._machine) if (
            self._selection.site and self._identity is None and EVERYTHING in paths
            and self._root == self._machine.root) else None
        self._users = account_names(self._machine, "/etc/passwd")
        self._groups = account_names(self._machine, "/etc/group")
        if self._root == self._machine.root:
            self._mounted = mounts.mounts(self._machine).points()
        for path in dict.fromkeys(each for path in paths for each in (
                self._selection.roots if path == EVERYTHING else (path,))):
            try:
                with parent(self._root, path) as (directory, name):
                    self._walk(found, directory, name, path, deep, path in self._selection.roots)
            except FileNotFoundError:
                if self._selection.named(path):
                    found.homeless.add(path)
            except OSError as error:
                self._through_a_link(found, path, error)
        if digests is not None:
            digests.save()
        return found

    def _through_a_link(self, found: Scan, path: str, error: OSError) -> None:
        """Note why a path cannot be reached; what lies behind a link that is replicated is gone."""
        above = path
        while above.count("/") > 1:
            above = os.path.dirname(above)
            if os.path.islink(self._root + above):
                if self._selection.why_not(above, link=True):
                    found.unstable[path] = (f"{above} is a symbolic link, and nothing is read or "
                                            "written through it; name the directory itself")
                return
        if error.errno != errno.ENOTDIR:
            found.unstable[path] = error.strerror or "it cannot be read"

    def _walk(self, found: Scan, directory: int, name: str, path: str, deep: bool, root: bool
              ) -> None:
        """Take in what is at a path, and what is below it."""
        try:
            known = os.lstat(name, dir_fd=directory)
            is_directory = stat.S_ISDIR(known.st_mode)
            reason = self._selection.why_not(path, link=stat.S_ISLNK(known.st_mode))
            if not reason and path in self._mounted and not root:
                reason = "another file system is mounted there"
            if reason and not (is_directory and self._selection.leads_on(path)):
                found.left_out[path] = reason
                return
            if not reason:
                self._take(found, directory, name, path, known)
            if is_directory and deep:
                descriptor = os.open(name, OPEN_DIRECTORY, dir_fd=directory)
                try:
                    for below in sorted(os.listdir(descriptor)):
                        self._walk(found, descriptor, below, f"{path}/{below}", deep, False)
                finally:
                    os.close(descriptor)
        except FileNotFoundError:
            pass
        except OSError as error:
            found.unstable[path] = error.strerror or "it cannot be read"

    def _take(self, found: Scan, directory: int, name: str, path: str, known: os.stat_result
              ) -> None:
        """Take in what may be replicated, unless this node's own name or address is in it."""
        kind = {stat.S_IFREG: FILE, stat.S_IFDIR: DIRECTORY, stat.S_IFLNK: SYMLINK}.get(
            stat.S_IFMT(known.st_mode))
        if kind is None:
            found.left_out[path] = "it is a socket, a FIFO or a device"
        elif kind == FILE and known.st_size > LARGEST_FILE:
            found.left_out[path] = f"it has more than {LARGEST_FILE >> 20} MiB"
        elif self._sending and kind == FILE and abs(time.time() - known.st_mtime) < WRITTEN \
                and is_written(self._root + path):
            found.unstable[path] = "somebody is writing it"
        else:
            entry, content = self._read(directory, name, path, kind)
            if entry is None:
                found.unstable[path] = "it changes while it is read"
                return
            own = ""
            if self._identity is not None and not self._selection.named(path):
                own = self._identity.found_in(content)
            if own:
                found.identifying[path] = own
            else:
                found.entries[path] = entry

    def _read(self, directory: int, name: str, path: str, kind: str
              ) -> tuple[SyncEntry | None, bytes]:
        """Return the entry and the content, or a link's target; None if it does not stand still."""
        if kind == SYMLINK:
            known, target = os.lstat(name, dir_fd=directory), os.readlink(name, dir_fd=directory)
            return self._entry(path, kind, known, target=target), os.fsencode(target)
        descriptor = os.open(name, _OPEN, dir_fd=directory)
        try:
            known = os.fstat(descriptor)
            content, digests = b"", self._digests
            digest = digests.get(known) if digests and kind == FILE else ""
            size = known.st_size if digest else 0
            if kind == FILE and not digest:
                # One byte more, so that it is seen whether the file has grown.
                content = os.read(descriptor, known.st_size + 1)
                digest, size = hashlib.sha256(content).hexdigest(), len(content)
            entry = self._entry(path, kind, known, size=size, digest=digest,
                                attributes=self._attributes(descriptor))
            after = os.fstat(descriptor)
        finally:
            os.close(descriptor)
        if kind == DIRECTORY or (known.st_size, known.st_mtime_ns, known.st_ctime_ns) == (
                size, after.st_mtime_ns, after.st_ctime_ns):
            if digests and kind == FILE:
                digests.put(known, digest)
            return entry, content
        return None, b""

    def _entry(self, path: str, kind: str, known: os.stat_result, **more: Any) -> SyncEntry:
        return SyncEntry(path, kind, 0o777 if kind == SYMLINK else stat.S_IMODE(known.st_mode),
                         self._users.get(known.st_uid, f"#{known.st_uid}"),
                         self._groups.get(known.st_gid, f"#{known.st_gid}"), **more)

    def _attributes(self, descriptor: int) -> dict[str, str]:
        """Return the attributes that are carried."""
        found = {}
        try:
            for name in os.listxattr(descriptor):
                if is_carried(name):
                    value = os.getxattr(descriptor, name)
                    found[name] = (self._by_name(value) if name in _ACLS else value).hex()
        except OSError as error:
            if error.errno not in (errno.ENOTSUP, errno.ENOSYS, errno.ENODATA):
                raise
        return found

    def _by_name(self, value: bytes) -> bytes:
        """Return an access control list with names in place of numbers, a line for each entry."""
        lines = []
        for tag, rights, number in _ACL_LINE.iter_unpack(value[4:]):
            who = "" if tag not in (_ACL_USER, _ACL_GROUP) else \
                (self._users if tag == _ACL_USER else self._groups).get(number, f"#{number}")
            lines.append((tag, who, rights))
        # The kernel sorts by number, which is not the same on two nodes.
        return "\n".join(f"{tag}:{rights}:{who}" for tag, who, rights in sorted(lines)).encode(
            "utf-8", "surrogateescape")


def is_written(path: str) -> bool:
    """Tell whether somebody has the regular file open for writing.

    The kernel grants a lease for reading only on a file that nobody writes. It is given back at
    once; who opens the file just then waits for that, without noticing. The caller has to ignore
    SIGIO, which tells of it. Where leases cannot be had, a file counts as not being written.
    """
    try:
        if not stat.S_ISREG(os.lstat(path).st_mode):
            return False
        descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_UNLCK)
        return False
    except OSError as error:
        return error.errno in (errno.EAGAIN, errno.EACCES)
    finally:
        os.close(descriptor)


def account_names(machine: Machine, path: str) -> dict[int, str]:
    """Return the names of users or groups by number, from this node's own files."""
    try:
        text = os.fsdecode(machine.files.read(path, 16 << 20))
    except OSError as error:
        raise errors.Failed(f"cannot read {path}: {error.strerror}",
                            remedy="owners of files are mapped by it") from None
    names: dict[int, str] = {}
    for line in text.split("\n"):
        fields = line.split(":")
        # "+" and "-" are NIS.
        if len(fields) > 2 and fields[2].isdecimal() and fields[0][:1] not in ("", "+", "-"):
            names.setdefault(int(fields[2]), fields[0])
    return names
