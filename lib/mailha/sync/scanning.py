# SPDX-License-Identifier: GPL-2.0-or-later
"""Scan the selected files, directories and links, and compute a fingerprint for each.

The content is always read, because two writes of the same length within one second leave the same
timestamp and size. (profile=site makes one exception; see mailha.sync.digests.) A file that changes
during the scan counts as unknown, so the peer leaves its own version alone. Sockets, FIFOs and
devices are skipped. So are other file systems mounted inside a selected directory: they are not
this node's configuration, and reading a network file system hangs if its server is down.

Owners are compared by name, because uids and gids differ between the nodes. The names come only
from /etc/passwd and /etc/group, because NSS would also query LDAP and wait for a server that may be
down.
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
from mailha.node.files import known_members
from mailha.node.machine import Machine
from mailha.sync.digests import DigestCache
from mailha.sync.node_identity import Identity
from mailha.sync.safe_paths import OPEN_DIRECTORY, SELINUX_LABEL, is_replicated_attribute, parent
from mailha.sync.selection import Selection, is_valid_path, local_target

FILE, DIRECTORY, SYMLINK = "file", "directory", "symlink"

EVERYTHING = "/"
"""In a list of paths, this stands for the whole selection."""

LARGEST_FILE = 64 << 20
"""The size limit in bytes. A larger file is not configuration."""

OPEN_FILE_DELAY = 10.0
"""How long a file that is open for writing is skipped after its last change, in seconds.

After that it is sent anyway, because some files stay open for months.
"""

_ACLS = {"system.posix_acl_access", "system.posix_acl_default"}
_ACL_LINE = struct.Struct("<HHI")               # posix_acl_xattr.h: tag, permissions, id
_ACL_USER, _ACL_GROUP = 0x02, 0x08              # the tags that have a uid or gid

_READ_FLAGS = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC | os.O_NOCTTY


class SyncEntry(NamedTuple):
    """A file, directory or symbolic link.

    mode: the permission bits; 0o777 for a link.
    owner, group: the name, or "#" followed by the uid or gid.
    digest: the SHA-256 of a file's content.
    target: the target of a link.
    attributes: the extended attributes, in hexadecimal.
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
        """A hash of all properties that must be equal on both nodes. Timestamps may differ."""
        parts = [self.kind, f"{self.mode:o}", self.owner, self.group, self.digest, self.target]
        for name in sorted(self.attributes):
            if name != SELINUX_LABEL:
                parts += [name, self.attributes[name]]
        return hashlib.sha256("\0".join(parts).encode("utf-8", "surrogateescape")).hexdigest()

    @classmethod
    def from_message(cls, message: Any) -> SyncEntry:
        """Parse an entry from the result of _asdict(). Raises errors.Failed."""
        try:
            entry = cls(**known_members(cls._fields, message))
            if is_valid_path(entry.path) and entry.kind in (FILE, DIRECTORY, SYMLINK) \
                    and all(isinstance(text, str) for text in (
                        entry.owner, entry.group, entry.digest, entry.target,
                        *entry.attributes, *entry.attributes.values())) \
                    and 0 <= entry.mode <= 0o7777:
                return entry
        except (TypeError, AttributeError):
            pass
        raise errors.Failed(f"the other node sent an invalid file entry: {str(message)[:80]}")


class Scan:
    """The result of a scan.

    entries: the paths to replicate.
    left_out: the paths that are not sent, each with the reason.
    unstable: the paths that could not be read, each with the reason.
    parent_missing: listed files whose directory does not exist, perhaps because it is not mounted.
    identifying: the paths that are withheld (not sent) because the file contains this node's name
        or address, each with that name or address.
    local_links: the links whose targets stay on this node, each with its target.
    """

    def __init__(self) -> None:
        self.parent_missing: set[str] = set()
        self.entries: dict[str, SyncEntry] = {}
        self.identifying: dict[str, str] = {}
        self.local_links: dict[str, str] = {}
        self.left_out: dict[str, str] = {}
        self.unstable: dict[str, str] = {}

    @property
    def withheld(self) -> dict[str, str]:
        """The paths that identify this node, each with the reason."""
        return {path: f"it contains '{word}', which identifies this node"
                for path, word in self.identifying.items()}

    @property
    def unknown(self) -> frozenset[str]:
        """The paths that are missing from `entries` but that the peer must not take for deleted."""
        return frozenset({*self.identifying, *self.left_out, *self.unstable, *self.parent_missing})


class Scanner:
    """Reads the selected paths.

    identity: files that contain this name or one of these addresses are withheld. None if the scan
        is only for a comparison.
    sending: True to skip files that a process is writing to.
    below: the directory to scan instead of the machine's root.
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
        """Scan the given paths, recursively if `deep` is True. Raises errors.Failed."""
        result, paths = Scan(), list(paths)
        digests = self._digests = DigestCache(self._machine) if (
            self._selection.site and self._identity is None and EVERYTHING in paths
            and self._root == self._machine.root) else None
        self._users = account_names(self._machine, "/etc/passwd")
        self._groups = account_names(self._machine, "/etc/group")
        table = mounts.mounts(self._machine) if self._root == self._machine.root else None
        if table is not None:
            self._mounted = table.points()
        for path in dict.fromkeys(root for path in paths for root in (
                self._selection.roots if path == EVERYTHING else (path,))):
            try:
                with parent(self._root, path) as (directory, name):
                    self._walk(result, directory, name, path, deep, path in self._selection.roots)
            except FileNotFoundError:
                if self._selection.is_listed(path):
                    result.parent_missing.add(path)
            except OSError as error:
                self._record_unreachable(result, path, error)
        if digests is not None:
            digests.save()
        if table is not None:
            self._add_local_links(result, table)
        return result

    def _add_local_links(self, result: Scan, table: mounts.MountTable) -> None:
        for path, entry in result.entries.items():
            if entry.kind == SYMLINK and not entry.target.startswith("/usr/"):
                target = local_target(self._machine, table, path)
                if target and self._selection.why_not(target):
                    result.local_links[path] = target

    def _record_unreachable(self, result: Scan, path: str, error: OSError) -> None:
        """Record why a path cannot be reached. A path behind a replicated link counts as absent."""
        ancestor = path
        while ancestor.count("/") > 1:
            ancestor = os.path.dirname(ancestor)
            if os.path.islink(self._root + ancestor):
                if self._selection.why_not(ancestor, link=True):
                    result.unstable[path] = (
                        f"{ancestor} is a symbolic link, which config-sync does not follow; "
                        "list the target directory instead")
                return
        if error.errno != errno.ENOTDIR:
            result.unstable[path] = error.strerror or "it cannot be read"

    def _walk(self, result: Scan, directory: int, name: str, path: str, deep: bool, is_root: bool
              ) -> None:
        """Add a path and everything below it to the result."""
        try:
            status = os.lstat(name, dir_fd=directory)
            is_directory = stat.S_ISDIR(status.st_mode)
            reason = self._selection.why_not(path, link=stat.S_ISLNK(status.st_mode))
            if not reason and path in self._mounted and not is_root:
                reason = "another file system is mounted there"
            if reason and not (is_directory and self._selection.is_ancestor(path)):
                result.left_out[path] = reason
                return
            if not reason:
                self._add_entry(result, directory, name, path, status)
            if is_directory and deep:
                descriptor = os.open(name, OPEN_DIRECTORY, dir_fd=directory)
                try:
                    for child in sorted(os.listdir(descriptor)):
                        self._walk(result, descriptor, child, f"{path}/{child}", deep, False)
                finally:
                    os.close(descriptor)
        except FileNotFoundError:
            pass
        except OSError as error:
            result.unstable[path] = error.strerror or "it cannot be read"

    def _add_entry(self, result: Scan, directory: int, name: str, path: str, status: os.stat_result
                   ) -> None:
        """Add an entry to the result, unless it contains this node's name or address."""
        kind = {stat.S_IFREG: FILE, stat.S_IFDIR: DIRECTORY, stat.S_IFLNK: SYMLINK}.get(
            stat.S_IFMT(status.st_mode))
        if kind is None:
            result.left_out[path] = "it is a socket, a FIFO or a device"
        elif kind == FILE and status.st_size > LARGEST_FILE:
            result.left_out[path] = f"it is larger than {LARGEST_FILE >> 20} MiB"
        elif self._sending and kind == FILE \
                and abs(time.time() - status.st_mtime) < OPEN_FILE_DELAY \
                and is_open_for_writing(self._root + path):
            result.unstable[path] = "a process is writing to it"
        else:
            entry, content = self._read(directory, name, path, kind)
            if entry is None:
                result.unstable[path] = "it changed while it was being read"
                return
            identifier = ""
            if self._identity is not None and not self._selection.is_listed(path):
                identifier = self._identity.found_in(content)
            if identifier:
                result.identifying[path] = identifier
            else:
                result.entries[path] = entry

    def _read(self, directory: int, name: str, path: str, kind: str
              ) -> tuple[SyncEntry | None, bytes]:
        """Return the entry (None if the file is changing) and the content or link target."""
        if kind == SYMLINK:
            status, target = os.lstat(name, dir_fd=directory), os.readlink(name, dir_fd=directory)
            return self._entry(path, kind, status, target=target), os.fsencode(target)
        descriptor = os.open(name, _READ_FLAGS, dir_fd=directory)
        try:
            status = os.fstat(descriptor)
            content, digests = b"", self._digests
            digest = digests.get(status) if digests and kind == FILE else ""
            size = status.st_size if digest else 0
            if kind == FILE and not digest:
                # Read one extra byte, to detect whether the file has grown.
                content = os.read(descriptor, status.st_size + 1)
                digest, size = hashlib.sha256(content).hexdigest(), len(content)
            entry = self._entry(path, kind, status, size=size, digest=digest,
                                attributes=self._attributes(descriptor))
            after = os.fstat(descriptor)
        finally:
            os.close(descriptor)
        if kind == DIRECTORY or (status.st_size, status.st_mtime_ns, status.st_ctime_ns) == (
                size, after.st_mtime_ns, after.st_ctime_ns):
            if digests and kind == FILE:
                digests.put(status, digest)
            return entry, content
        return None, b""

    def _entry(self, path: str, kind: str, status: os.stat_result, **more: Any) -> SyncEntry:
        return SyncEntry(path, kind, 0o777 if kind == SYMLINK else stat.S_IMODE(status.st_mode),
                         self._users.get(status.st_uid, f"#{status.st_uid}"),
                         self._groups.get(status.st_gid, f"#{status.st_gid}"), **more)

    def _attributes(self, descriptor: int) -> dict[str, str]:
        """Return the extended attributes that are replicated."""
        attributes = {}
        try:
            for name in os.listxattr(descriptor):
                if is_replicated_attribute(name):
                    value = os.getxattr(descriptor, name)
                    attributes[name] = (self._acl_with_names(value) if name in _ACLS
                                        else value).hex()
        except OSError as error:
            if error.errno not in (errno.ENOTSUP, errno.ENOSYS, errno.ENODATA):
                raise
        return attributes

    def _acl_with_names(self, value: bytes) -> bytes:
        """Return an ACL with names in place of uids and gids, one line for each entry."""
        lines = []
        for tag, permissions, number in _ACL_LINE.iter_unpack(value[4:]):
            name = "" if tag not in (_ACL_USER, _ACL_GROUP) else \
                (self._users if tag == _ACL_USER else self._groups).get(number, f"#{number}")
            lines.append((tag, name, permissions))
        # Sort by name: the kernel's order follows uids and gids, which differ between the nodes.
        return "\n".join(f"{tag}:{permissions}:{name}"
                         for tag, name, permissions in sorted(lines)
                         ).encode("utf-8", "surrogateescape")


def is_open_for_writing(path: str) -> bool:
    """Return True if a process has the regular file open for writing.

    The kernel grants a read lease only on a file without writers. The lease is released
    immediately; a process that opens the file at that moment just waits briefly. The caller must
    ignore SIGIO, which signals such an open. If leases are not supported, the result is False.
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
    """Return the names of users or groups by uid or gid, from a local file."""
    try:
        text = os.fsdecode(machine.files.read(path, 16 << 20))
    except OSError as error:
        raise errors.Failed(f"cannot read {path}: {error.strerror}",
                            remedy="config-sync needs it to map file owners") from None
    names: dict[int, str] = {}
    for line in text.split("\n"):
        fields = line.split(":")
        # Lines that begin with "+" or "-" belong to NIS.
        if len(fields) > 2 and fields[2].isdecimal() and fields[0][:1] not in ("", "+", "-"):
            names.setdefault(int(fields[2]), fields[0])
    return names
