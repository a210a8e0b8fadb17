# SPDX-License-Identifier: GPL-2.0-or-later
"""Find out what is mounted where, using only the kernel's mount table.

No function here accesses the path in question. stat, statfs, realpath, df, findmnt and mountpoint
all hang, some of them unkillably, if the path or one of its parents is on a dead server. Reading
/proc/self/mountinfo does not hang.

Symbolic links are not resolved, because that would access the file system. If they matter, resolve
the path first with :func:`mailha.node.paths.resolve`, which follows links only on the file systems
that its caller considers safe to access.
"""

from __future__ import annotations

from typing import Collection, Iterable, Iterator, NamedTuple

from mailha.common import errors
from mailha.node.machine import Machine

TABLE = "/proc/self/mountinfo"

MAX_SIZE = 32 * 1024 * 1024
"""Maximum size of the table in bytes. 20,000 mounts take 2 MB."""

DELETED = "//deleted"
"""The suffix that the kernel appends to a removed path."""

BARRIER = "mailha-barrier"
"""The source of the tmpfs below each directory of the site; see mailha.site.agents.barriers."""


class MountTableDamaged(errors.Failed):
    """The kernel's mount table cannot be read or parsed."""


def mounts(machine: Machine, process: str = "self") -> MountTable:
    """Return the mount table of this process, or of another process.

    process: the pid of the other process.

    Raises MountTableDamaged.
    """
    path = TABLE if process == "self" else f"/proc/{process}/mountinfo"
    try:
        return MountTable(machine.files.read(path, MAX_SIZE))
    except OSError as error:
        raise unreadable_table_error(path, error) from None


def mount_of(machine: Machine, path: str) -> Mount:
    """Return the mount that contains the path. For errors, see :meth:`MountTable.find`."""
    return mounts(machine).find(path)


def is_mountpoint(machine: Machine, path: str) -> bool:
    """Return True if a visible mount is at exactly this path.

    Raises the same errors as :meth:`MountTable.find`.
    """
    return mount_of(machine, path).mount_point == normalize_path(path)


def normalize_path(path: str) -> str:
    """Return an absolute path without empty and "." components.

    Raises errors.Failed for a relative path and for "..". The meaning of ".." depends on whether
    the preceding component is a symbolic link, and checking that would access the path.
    """
    parts = path.split("/")
    if not path.startswith("/") or "\0" in path:
        raise errors.Failed(f"'{path}' is not an absolute path", remedy="begin it with /")
    if ".." in parts:
        raise errors.Failed(f"'{path}' contains '..'", remedy="write it without '..'")
    return "/" + "/".join(part for part in parts if part not in ("", "."))


def is_at_or_below(path: str, directory: str) -> bool:
    """Return True if the path is the directory or is below it. Links are not resolved."""
    return (path + "/").startswith(directory.rstrip("/") + "/")


def is_below(path: str, directory: str) -> bool:
    """Return True if the path is below the directory, whose name must not end with a slash.

    So the root is "", and path[len(directory):] is always the rest of the path, with its slash.
    """
    return path.startswith(directory + "/")


def is_within(path: str, directories: Iterable[str]) -> bool:
    """Return True if the path is at or below one of the directories."""
    return any(is_at_or_below(path, directory) for directory in directories)


def contains_any(directory: str, paths: Iterable[str]) -> bool:
    """Return True if one of the paths is at or below the directory."""
    return any(is_at_or_below(path, directory) for path in paths)


def overlap(first: str, second: str) -> bool:
    """Return True if the paths are equal or one contains the other. Links are not resolved."""
    return is_at_or_below(first, second) or is_at_or_below(second, first)


def unreadable_table_error(path: str, error: OSError) -> MountTableDamaged:
    """Return the error for a mountinfo file that cannot be read."""
    return MountTableDamaged(f"cannot read {path}: {error.strerror}",
                             remedy="mount /proc" if path == TABLE else
                             "check whether the process is still running")


class MountTable:
    """A snapshot of the mounts in one mount namespace.

    text: the content of a mountinfo file.

    barriers: the directories that have a barrier. It holds no data, so it counts as no mount.
    on_barriers: those of them that have a mount on top of the barrier.

    Use the same table for several lookups to get consistent results.

    A longest-prefix search would be wrong: a mount on /srv hides an older mount on /srv/mail, which
    stays in the table and which findmnt -T still reports. So a lookup starts at the root and
    follows the parent ids, as the kernel does. Only the lines for the mount points along the path
    are parsed.
    """

    def __init__(self, text: bytes) -> None:
        self._lines: dict[str, list[bytes]] = {}
        self._mounts: dict[str, list[Mount]] = {}       # cache of parsed lines
        self.barriers: set[str] = set()
        self.on_barriers: set[str] = set()
        for line in self._without_barriers(text.split(b"\n")):
            fields = line.split(b" ", 5)
            point = _unescape(fields[4]) if len(fields) > 5 else ""
            self._lines.setdefault(point, []).append(line)

    def _without_barriers(self, lines: list[bytes]) -> Iterator[bytes]:
        """Yield the other lines. A mount on a barrier gets the barrier's parent."""
        mark, barriers = f" - tmpfs {BARRIER} ".encode(), {}
        for barrier in [Mount(line) for line in lines if mark in line]:
            barriers[b"%d" % barrier.identifier] = barrier
            self.barriers.add(barrier.mount_point)
        for line in lines:
            identifier, _, rest = line.partition(b" ")
            parent, _, rest = rest.partition(b" ")
            if parent in barriers:
                self.on_barriers.add(barriers[parent].mount_point)
                yield b"%s %d %s" % (identifier, barriers[parent].parent, rest)
            elif line and identifier not in barriers:
                yield line

    def __iter__(self) -> Iterator[Mount]:
        """Yield all mounts. Raises MountTableDamaged."""
        return (mount for point in self._lines for mount in self.at(point))

    def points(self) -> frozenset[str]:
        """Return all mount points."""
        return frozenset(self._lines)

    def without(self, points: Collection[str]) -> MountTable:
        """Return a table that lacks the mounts at these mount points."""
        kept = [b"\n".join(lines) for point, lines in self._lines.items() if point not in points]
        return MountTable(b"\n".join(kept))

    def at(self, path: str) -> list[Mount]:
        """Return all mounts at exactly this path, including those hidden by a later mount.

        Raises MountTableDamaged.
        """
        if path not in self._lines:
            return []
        if path not in self._mounts:
            self._mounts[path] = [Mount(line) for line in self._lines[path]]
        return self._mounts[path]

    def find(self, path: str) -> Mount:
        """Return the mount that is visible at a path. Links are not resolved.

        Raises MountTableDamaged, or errors.Failed if the path is relative or contains "..".
        """
        return self.chain(path)[-1]

    def chain(self, path: str) -> list[Mount]:
        """Return the mounts that the kernel traverses to reach a path, starting at /.

        This includes all mounts that are stacked on one directory.

        Raises the same errors as :meth:`find`.
        """
        path = normalize_path(path)
        root_mounts = self.at("/")
        identifiers = {mount.identifier for mount in root_mounts}
        # The parent of the root mount is either not in the table or the root mount itself.
        chain = [mount for mount in root_mounts
                 if mount.parent == mount.identifier or mount.parent not in identifiers][-1:]
        if not chain:
            raise MountTableDamaged(f"{TABLE} has no mount at '/'",
                                    remedy="do not run in a chroot that is not a mount point")
        chain = _extend_chain(chain, root_mounts)
        prefix = ""
        for part in filter(None, path.split("/")):
            prefix += "/" + part
            chain = _extend_chain(chain, self.at(prefix))
        return chain

    def along(self, path: str) -> list[Mount]:
        """Return the visible mounts along a path. An access to the path hangs if any is dead.

        Raises the same errors as :meth:`find`.
        """
        chain = self.chain(path)
        return [mount for mount, covering in zip(chain, chain[1:])
                if mount.mount_point != covering.mount_point] + chain[-1:]

    def below(self, path: str) -> list[Mount]:
        """Return the visible mounts below a path, excluding the mount at the path itself.

        Raises the same errors as :meth:`find`.
        """
        start = normalize_path(path).rstrip("/") + "/"
        candidates = ((point, self.find(point)) for point in sorted(self._lines)
                      if point.startswith(start) and point != start)
        return [mount for point, mount in candidates if mount.mount_point == point]


def _extend_chain(chain: list[Mount], candidates: list[Mount]) -> list[Mount]:
    """Append the candidates that are stacked on the last mount of the chain, lowest first."""
    while True:
        current = chain[-1].identifier
        covering = [mount for mount in candidates if mount.parent == current != mount.identifier]
        if not covering:
            return chain
        candidates = [mount for mount in candidates if mount not in covering]
        chain = [*chain, covering[-1]]


class Mount:
    """One line of /proc/self/mountinfo (proc_pid_mountinfo(5)).

    identifier, parent: the ids of this mount and of its parent mount.
    device: for example "8:1".
    root: the mounted directory of the file system; "/" except for a bind mount or a subvolume.
    fstype: for example "ext4", "nfs4" or "fuse.sshfs".
    source: the device or server.

    Invalid UTF-8 is preserved as surrogates, as os.fsdecode does.
    """

    __slots__ = ("identifier", "parent", "device", "root", "mount_point", "options", "fstype",
                 "source", "super_options")

    def __init__(self, line: bytes) -> None:
        # Split at single spaces: an empty source leaves an empty field.
        fields = line.split(b" ")
        try:
            dash = fields.index(b"-", 6)
            self.identifier = int(fields[0])
            self.parent = int(fields[1])
            self.device = fields[2].decode("ascii")
            self.root = _unescape(fields[3])
            self.mount_point = _unescape(fields[4])
            self.options = _unescape(fields[5])
            self.fstype = _unescape(fields[dash + 1])
            self.source = _unescape(fields[dash + 2])
            self.super_options = _unescape(fields[dash + 3])
        except (ValueError, IndexError):
            raise MountTableDamaged(f"{TABLE} has an invalid line: {line[:200]!r}",
                                    remedy="mount /proc") from None

    @property
    def read_only(self) -> bool:
        """True if this mount or the whole file system is read-only.

        Both option lists are checked, because an image such as squashfs is mounted "rw" and has
        "ro" only in its superblock options.
        """
        return "ro" in self.options.split(",") or "ro" in self.super_options.split(",")

    @property
    def deleted(self) -> bool:
        """True if the mounted directory or the mount point was removed."""
        return self.root.endswith(DELETED) or self.mount_point.endswith(DELETED)

    def __repr__(self) -> str:
        return f"<Mount {self.mount_point!r} {self.fstype} {self.source!r}>"


def _unescape(field: bytes) -> str:
    """Undo the kernel's octal escapes (space, tab, line feed, backslash, hash)."""
    if b"\\" in field:
        parts = field.split(b"\\")
        decoded = [parts[0]]
        for part in parts[1:]:
            digits = part[:3]
            if len(digits) == 3 and digits.isdigit() and int(digits, 8) < 256:
                decoded.append(bytes((int(digits, 8),)) + part[3:])
            else:
                decoded.append(b"\\" + part)
        field = b"".join(decoded)
    return field.decode("utf-8", "surrogateescape")


# File system types, classified by their suitability for storing mail

class FileSystemKind(NamedTuple):
    """A class of file system types.

    words: the description for messages, which follows "it is".
    local: True if it uses only this machine and its block devices, so an access never waits for a
        server.
    """

    name: str
    words: str
    local: bool


DISK = FileSystemKind("disk", "a file system on a block device", True)
CLUSTER = FileSystemKind("cluster", "a cluster file system on a block device", True)
POOL = FileSystemKind("pool", "a file system that manages its disks itself", True)
MEMORY = FileSystemKind("memory", "kept in memory and lost on a power failure", True)
IMAGE = FileSystemKind("image", "a read-only image", True)
FOREIGN = FileSystemKind("foreign", "a file system without Unix owners, links and locks", True)
OVERLAY = FileSystemKind("overlay",
                         "an overlay file system, where the first write to a file changes its "
                         "inode", False)
NFS = FileSystemKind("nfs", "a network file system", False)
NETWORK = FileSystemKind("network", "a network file system", False)
FUSE = FileSystemKind("fuse", "a FUSE file system, which may be remote and may hang", False)
AUTOMOUNT = FileSystemKind("automount",
                           "an automount point, where the next access may mount anything", False)
KERNEL = FileSystemKind("kernel", "a kernel pseudo file system that cannot store files", False)
UNKNOWN = FileSystemKind("unknown", "of a type that is not known to be suitable for mail", False)

# A type that is not listed here is UNKNOWN, and is rejected for mail. A list of only the unsuitable
# types would not work, because new network file systems appear every year.
_KINDS = {
    DISK: "ext2 ext3 ext4 xfs btrfs f2fs jfs nilfs2 reiserfs",
    CLUSTER: "gfs2 ocfs2",
    POOL: "zfs bcachefs",
    MEMORY: "tmpfs ramfs devtmpfs rootfs hugetlbfs",
    IMAGE: "squashfs erofs iso9660 udf cramfs romfs",
    FOREIGN: "vfat msdos exfat ntfs ntfs3 hfs hfsplus minix ufs affs",
    OVERLAY: "overlay overlayfs aufs unionfs ecryptfs",
    NFS: "nfs nfs4",
    NETWORK: "cifs smb3 smbfs smb2 ncpfs ncp 9p virtiofs vboxsf afs coda ceph lustre gfs gpfs mmfs "
             "beegfs fhgfs orangefs pvfs2 panfs acfs vxfs snfs stornext ibrix vmhgfs prl_fs "
             "glusterfs davfs hostfs",
    FUSE: "fuse fuseblk",
    AUTOMOUNT: "autofs",
    KERNEL: "proc sysfs cgroup cgroup2 devpts mqueue debugfs tracefs securityfs configfs bpf "
            "pstore efivarfs fusectl binfmt_misc nsfs rpc_pipefs nfsd selinuxfs dlmfs ocfs2_dlmfs",
}

KIND_OF = {name: kind for kind, names in _KINDS.items() for name in names.split()}
"""The kind of each known type. Use :func:`kind_of`, which also handles FUSE subtypes."""


def kind_of(fstype: str) -> FileSystemKind:
    """Return the kind of a file system, given its type in the mount table.

    "fuseblk" and every "fuse.*" (even "fuse.nfs") are FUSE, because the program chooses the
    subtype.
    """
    if fstype.startswith("fuse."):
        return FUSE
    return KIND_OF.get(fstype, UNKNOWN)


def is_local(mount: Mount) -> bool:
    """Return True if the type of the mount is known to need no server.

    An unknown type counts as remote, because it may be a new network file system.
    """
    kind = kind_of(mount.fstype)
    return kind.local or kind is OVERLAY
