# SPDX-License-Identifier: GPL-2.0-or-later
"""What is mounted where, from the kernel's table alone.

Not one call here touches the path that it is asked about. stat, statfs, realpath, df, findmnt and
mountpoint all hang, some of them unkillably, when the path or one of its parents is on a dead
server; reading /proc/self/mountinfo does not.

Paths are taken as they are written. A symbolic link in one of the parents leads elsewhere, and
following it would touch the file system. A caller that has to know resolves the path first with
:func:`mailha.node.paths.resolve`, which only ever follows links on file systems that have been
accepted.
"""

from __future__ import annotations

from typing import Iterator, NamedTuple

from mailha.common import errors
from mailha.node.machine import Machine

TABLE = "/proc/self/mountinfo"

LARGEST = 32 * 1024 * 1024
"""Bytes that are read of the table; 20,000 mounts make 2 MB."""

DELETED = "//deleted"
"""What the kernel appends to a path that has been removed."""


class MountTableDamaged(errors.Failed):
    """The kernel's table of mounts cannot be read or understood."""


def mounts(machine: Machine, process: str = "self") -> Table:
    """Return the mounts of our mount namespace, or of that in which another process lives.

    process: its number. Raises MountTableDamaged.
    """
    path = TABLE if process == "self" else f"/proc/{process}/mountinfo"
    try:
        return Table(machine.files.read(path, LARGEST))
    except OSError as error:
        raise unreadable(path, error) from None


def mount_of(machine: Machine, path: str) -> Mount:
    """Return the mount on which a path lies. Raises as :meth:`Table.find`."""
    return mounts(machine).find(path)


def is_mountpoint(machine: Machine, path: str) -> bool:
    """Return whether something is visibly mounted at exactly this path.

    Raises as :meth:`Table.find`.
    """
    return mount_of(machine, path).mount_point == lexical(path)


def lexical(path: str) -> str:
    """Return an absolute path without empty and "." parts.

    Raises errors.Failed for a relative path and for "..": what ".." means depends on whether the
    part before it is a symbolic link, and looking would touch the path.
    """
    parts = path.split("/")
    if not path.startswith("/") or "\0" in path:
        raise errors.Failed(f"'{path}' is no absolute path", remedy="write it from / on")
    if ".." in parts:
        raise errors.Failed(f"'{path}' has '..' in it", remedy="write it without '..'")
    return "/" + "/".join(part for part in parts if part not in ("", "."))


def is_at_or_below(path: str, directory: str) -> bool:
    """Return whether a path, as it is written, is a directory or lies in it."""
    return (path + "/").startswith(directory.rstrip("/") + "/")


def overlap(one: str, other: str) -> bool:
    """Return whether two paths, as they are written, are the same, or one lies in the other."""
    return is_at_or_below(one, other) or is_at_or_below(other, one)


def unreadable(path: str, error: OSError) -> MountTableDamaged:
    """Return why the table of mounts in a file of /proc cannot be read, as an error to raise."""
    return MountTableDamaged(f"cannot read {path}: {error.strerror}",
                             remedy="mount /proc" if path == TABLE else
                             "see whether the process still lives")


class Table:
    """The mounts of one mount namespace at one moment.

    text: that of a mountinfo file. A caller that asks about several paths of one moment keeps the
    table.

    The table is walked, not searched for the longest prefix: a mount on /srv hides an older one on
    /srv/mail, which stays in the table and which findmnt -T still names. So each mount is found
    from the one that it is mounted on (the parent id), beginning at the root, as the kernel does
    it. Only the lines of the mount points on the way to a path have to be understood.
    """

    def __init__(self, text: bytes) -> None:
        self._lines: dict[str, list[bytes]] = {}
        self._mounts: dict[str, list[Mount]] = {}       # the lines that have been understood
        for line in filter(None, text.split(b"\n")):
            fields = line.split(b" ", 5)
            point = _text(fields[4]) if len(fields) > 5 else ""
            self._lines.setdefault(point, []).append(line)

    def __iter__(self) -> Iterator[Mount]:
        """Yield all mounts. Raises MountTableDamaged."""
        return (mount for point in self._lines for mount in self.at(point))

    def points(self) -> frozenset[str]:
        """Return all mount points."""
        return frozenset(self._lines)

    def at(self, path: str) -> list[Mount]:
        """Return all that is mounted at exactly this path, visible or hidden by a later mount.

        Raises MountTableDamaged.
        """
        if path not in self._lines:
            return []
        if path not in self._mounts:
            self._mounts[path] = [Mount(line) for line in self._lines[path]]
        return self._mounts[path]

    def find(self, path: str) -> Mount:
        """Return the mount that is visible at a path, the path being taken as it is written.

        Raises MountTableDamaged, and errors.Failed for a path that is not absolute or has "..".
        """
        return self.way(path)[-1]

    def way(self, path: str) -> list[Mount]:
        """Return the mounts that the kernel passes on its way to a path, from that of / on.

        Of mounts stacked on one directory, all are passed. Raises as :meth:`find`.
        """
        path = lexical(path)
        here = self.at("/")
        identifiers = {mount.identifier for mount in here}
        # The root's own parent is outside of our view, or the root itself.
        way = [mount for mount in here
               if mount.parent == mount.identifier or mount.parent not in identifiers][-1:]
        if not way:
            raise MountTableDamaged(f"{TABLE} has no mount at '/'",
                                    remedy="do not run in a chroot that is no mount point")
        way = _onward(way, here)
        prefix = ""
        for part in filter(None, path.split("/")):
            prefix += "/" + part
            way = _onward(way, self.at(prefix))
        return way

    def passed(self, path: str) -> list[Mount]:
        """Return the visible mounts on the way to a path, which looking at the path touches.

        Raises as :meth:`find`.
        """
        way = self.way(path)
        return [mount for mount, covering in zip(way, way[1:])
                if mount.mount_point != covering.mount_point] + way[-1:]

    def below(self, path: str) -> list[Mount]:
        """Return the mounts that are visible somewhere below a path, without the one at the path.

        A hidden one, on which no path leads any more, is not among them. Raises as :meth:`find`.
        """
        start = lexical(path).rstrip("/") + "/"
        found = ((point, self.find(point)) for point in sorted(self._lines)
                 if point.startswith(start) and point != start)
        return [mount for point, mount in found if mount.mount_point == point]


def _onward(way: list[Mount], here: list[Mount]) -> list[Mount]:
    """Return the way with what is mounted where it ends, each mount covered by the next."""
    while True:
        current = way[-1].identifier
        covering = [mount for mount in here if mount.parent == current != mount.identifier]
        if not covering:
            return way
        here = [mount for mount in here if mount not in covering]
        way = [*way, covering[-1]]


class Mount:
    """One line of /proc/self/mountinfo (proc_pid_mountinfo(5)).

    identifier and parent: ids of this mount and of the one that it is mounted on. device: "8:1".
    root: the directory of the file system that is visible here, "/" unless it is a bind mount or a
    subvolume. mount_point: where it is visible. fstype: "ext4", "nfs4", "fuse.sshfs". source: the
    device or server. Texts that are not UTF-8 are kept with surrogates, as os.fsdecode does.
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
            self.root = _text(fields[3])
            self.mount_point = _text(fields[4])
            self.options = _text(fields[5])
            self.fstype = _text(fields[dash + 1])
            self.source = _text(fields[dash + 2])
            self.super_options = _text(fields[dash + 3])
        except (ValueError, IndexError):
            raise MountTableDamaged(f"{TABLE} has a line that is no mount: {line[:200]!r}",
                                    remedy="mount /proc") from None

    @property
    def read_only(self) -> bool:
        """Whether nothing can be written here: this mount or the whole file system is read-only.

        An image such as squashfs is mounted "rw" and is read-only in its own options alone.
        """
        return "ro" in self.options.split(",") or "ro" in self.super_options.split(",")

    @property
    def deleted(self) -> bool:
        """Whether the directory that is mounted here, or the mount point itself, was removed."""
        return self.root.endswith(DELETED) or self.mount_point.endswith(DELETED)

    def __repr__(self) -> str:
        return f"<Mount {self.mount_point!r} {self.fstype} {self.source!r}>"


def _text(field: bytes) -> str:
    """Undo the kernel's octal escapes (space, tab, line feed, backslash, hash)."""
    if b"\\" in field:
        parts = field.split(b"\\")
        plain = [parts[0]]
        for part in parts[1:]:
            digits = part[:3]
            if len(digits) == 3 and digits.isdigit() and int(digits, 8) < 256:
                plain.append(bytes((int(digits, 8),)) + part[3:])
            else:
                plain.append(b"\\" + part)
        field = b"".join(plain)
    return field.decode("utf-8", "surrogateescape")


# What each type of file system is, as far as mail that must not be lost is concerned

class Kind(NamedTuple):
    """What file systems of one kind have in common.

    words: what such a file system is, after "it is". local: whether it answers from this machine or
    from its block devices, so that looking at it waits for no server.
    """

    name: str
    words: str
    local: bool


DISK = Kind("disk", "a file system on a block device", True)
CLUSTER = Kind("cluster", "a cluster file system on a block device", True)
POOL = Kind("pool", "a file system with disks of its own", True)
MEMORY = Kind("memory", "kept in memory and lost with the power", True)
IMAGE = Kind("image", "an image that nobody can write to", True)
FOREIGN = Kind("foreign", "a file system without the owners, links and locks of Unix", True)
OVERLAY = Kind("overlay", "layers of other file systems, where a file changes its identity when it "
               "is first written to", False)
NFS = Kind("nfs", "a network file system", False)
NETWORK = Kind("network", "a network file system", False)
FUSE = Kind("fuse", "served by a program (FUSE), which may fetch it from anywhere and may hang",
            False)
AUTOMOUNT = Kind("automount", "a trigger of the automounter, on which anything may be mounted at "
                 "the next look", False)
KERNEL = Kind("kernel", "no place for files but a view into the kernel", False)
UNKNOWN = Kind("unknown", "of no type that is known to be fit for mail", False)

# A list of the types that are known to be right, not of those that are known to be wrong: new
# network file systems come every year, and what is not listed here is refused.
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
"""The kind of each known type. Use :func:`kind_of`, which knows FUSE's own names too."""


def kind_of(fstype: str) -> Kind:
    """Return the kind of a file system by the type that the kernel's table gives it.

    "fuse.nfs" and "fuseblk" are FUSE, whatever follows the dot: the program chooses the name.
    """
    if fstype.startswith("fuse."):
        return FUSE
    return KIND_OF.get(fstype, UNKNOWN)


def is_local(mount: Mount) -> bool:
    """Return whether the mount is of a type that is known to need no server.

    A list of the types that need one would be wrong with every new network file system.
    """
    kind = kind_of(mount.fstype)
    return kind.local or kind is OVERLAY
