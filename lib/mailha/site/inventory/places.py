# SPDX-License-Identifier: GPL-2.0-or-later
"""The directories and files of the site.

The location decides, not the content. A directory in /, /var, /var/lib, /var/spool, /opt or /mnt
moves as a whole unless a package of the operating system owns it. The search does not descend into
a directory that moves, so the search time does not depend on the amount of mail.
"""

from __future__ import annotations

import functools
import glob
import os
from contextlib import suppress
from typing import Collection, Iterable

from mailha.common import errors
from mailha.node import mounts
from mailha.node.machine import Machine
from mailha.node.mounts import Mount, contains_any, is_at_or_below, is_within
from mailha.node.packages import Version
from mailha.node.paths import locate_each
from mailha.site.inventory.packages import SITE, PackageDatabase, kind_of, matcher
from mailha.sync.account_files import is_entry
from mailha.sync.selection import ancestors
from mailha.sync.system_accounts import is_os_account

PARENTS = frozenset("/ /var /var/lib /var/lib/private /var/spool /var/kerberos /opt /mnt "
                    "/media".split())
"""Each directory in one of these either moves or belongs to the machine."""

ALWAYS_MOVING = frozenset("/home /srv /var/www /var/mail /var/spool/mail /var/local "
                          "/var/opt".split())
"""These directories move even if they are empty, so that files created there later also move."""

SYSTEM_DIRECTORIES = """
    /var/lib/selinux /var/lib/sepolgen /var/lib/setroubleshoot /var/lib/fapolicyd
    /var/lib/ca-certificates /var/lib/sss /var/lib/tpm2-tss /var/lib/kpatch /var/lib/rhsm
    /var/lib/zypp /var/lib/YaST2 /var/lib/autoinstall /var/lib/hardware /var/lib/alternatives
""".split()
"""These never move, whichever package owns them. `mailha check` reports one on the mail disk."""

SERVER_BACKUPS = ("/var/backups/bluemind",)
"""Backups that a mail server lists in its database, and restores from. They must follow it."""

BACKUP_QUEUES = {"bm-core": ((5, 0), "/var/cache/bm-core")}
"""By package: since which release, and where, it lists the messages for its next backup."""

_is_ignored = matcher(SYSTEM_DIRECTORIES + """
    /proc /sys /dev /run /tmp /boot /efi /etc /root /snap /cdrom /media/cdrom* /media/floppy*
    /bin /sbin /lib /lib32 /lib64 /libx32 /*.usr-is-merged /vmlinuz* /initrd.img* /.* /afs
    */lost+found *.before-mailha */.updated */__pycache__ *.pyc *.cache *.dpkg-*
    /var/tmp /var/log /var/backups /var/run /var/lock /var/crash /var/snap /var/adm /var/db
    /var/lib/shells.state /var/lib/dhcp /var/lib/cloud /var/lib/nfs /var/lib/iscsi /var/lib/cni
    /var/lib/containers /var/lib/machines /var/lib/portables /var/lib/PackageKit /var/lib/tpm
    /var/lib/swcatalog /var/lib/app-info /var/lib/lastlog
    /usr/src /usr/include /usr/lib/ocf /usr/lib/modules /usr/lib/firmware /usr/lib/locale
    /usr/lib/udev /usr/lib/sysimage /usr/lib/.build-id /usr/lib/jvm /usr/share/doc /usr/share/man
    /usr/share/info /usr/share/locale /usr/share/mime /usr/share/icons /usr/share/fonts
    /usr/share/keyrings /usr/share/glib-2.0 /usr/sbin/policy-rc.d /usr/sbin/mailha*
    /usr/sbin/fence_* /usr/lib/systemd/system/mailha-* /usr/share/cockpit
    /usr/share/bash-completion/completions/mailha
""".split())
"""Matches node-local paths, generated caches, and the files that `make install` installs."""

_GENERATED = ("/usr/share/doc", "/usr/share/man", "/usr/share/info",
              "/usr/share/locale", "/usr/share/mime", "/usr/share/icons", "/usr/share/fonts",
              "/usr/share/glib-2.0", "/usr/lib/locale", "/usr/lib/modules")
_CACHE_SUFFIXES = (".pyc", ".cache", ".jsa")
"""A package's file with such a name, or in such a directory, changes without the administrator."""

_STANDARD_LOCAL_DIRECTORIES = frozenset(
    "bin etc games include lib lib64 libexec man sbin share src".split())
"""The standard directories in /usr/local."""

_MAIL_SPOOLS = {"/var/mail", "/var/spool/mail"}
"""Each distribution makes one of these a link to the other."""

DISK_TIMEOUT = 60.0

MAX_TEXT_SIZE = 512 << 10

MAILBOXES = ("Maildir", ".maildir", "mail", "Mail", "mbox", "mdbox", "sdbox")
"""The usual names of a mailbox in a home directory."""


class SitePaths:
    """The result of one search. Raises OSError.

    The arguments:
    taken: directories that the cluster already mounts.
    kept: paths that belong to the machine.
    programs: paths that the machine's services execute. Unmounting a moving directory that
        contains one would kill the service.

    The results:
    directories: the directories that move to the mail disk.
    files: the paths that config-sync copies in addition to /etc and /usr/local. Directory names
        end with "/".
    pinned: the directories that stay only because they contain one of the programs.
    """

    def __init__(self, machine: Machine, database: PackageDatabase, *, taken: Collection[str],
                 kept: Collection[str], programs: Collection[str]) -> None:
        self._root = machine.root
        self._database = database
        self._taken = taken
        self._kept = kept
        self._programs = programs
        self._os_users = _os_users(machine)
        self._foreign = {mount.mount_point for mount in mounts.mounts(machine)
                         if not is_volume(mount)}
        self._site_directories = _directories_in_usr(database.paths_of(SITE))
        self._site_paths = database.site_paths()
        self._skipped = {*taken, *kept, *self._foreign}
        self.directories: list[str] = []
        self.files: list[str] = []
        self.pinned: list[str] = []
        self._relocated = relocated(machine, database)
        self._searched: set[str] = set()
        self._search("/")
        self._add_server_backups(machine)
        # The search has passed over the machine's directories, such as /usr/lib/jvm.
        self.files += changed_files(machine, database, [
            *self._searched, *self.directories, *taken, *kept, *foreign_mounts(machine)])

    def _add_server_backups(self, machine: Machine) -> None:
        """Add SERVER_BACKUPS and BACKUP_QUEUES. A backup that has a disk of its own stays."""
        disks = [mount.mount_point for mount in mounts.mounts(machine)
                 if is_at_or_below(mount.mount_point, "/var/backups")]
        paths = list(SERVER_BACKUPS)
        for name, (since, queue) in BACKUP_QUEUES.items():
            package = self._database.packages.get(name)
            if package and Version(package.version).release >= since and queue not in self._foreign:
                paths.append(queue)
        for path in paths:
            if is_within(path, [*self._taken, *self._kept, *disks, *self.directories]):
                continue
            if os.path.islink(self._root + path):
                self._add_link(path)
            elif os.path.isdir(self._root + path):
                self.directories.append(path)

    def _entries(self, directory: str) -> Iterable[tuple[str, os.DirEntry[str]]]:
        """Yield each entry with its path, except those that cannot be the site's."""
        with os.scandir(self._root + directory) as listing:
            entries = {entry.name: entry for entry in listing}
        prefix = directory.rstrip("/") + "/"
        for name in sorted(entries):
            path = prefix + name
            # A network mount is never accessed, because its server may be down.
            if not (_is_ignored(path) or path in self._skipped):
                yield path, entries[name]

    def _search(self, directory: str) -> None:
        """Classify each entry of a directory that does not move as a whole."""
        for path, entry in self._entries(directory):
            if not entry.is_dir(follow_symlinks=False):
                if directory != "/" or entry.is_symlink():
                    self._add_file(path, entry)
            elif path == "/usr":
                self._search_software(path)
            elif path == "/var/cache":
                self.directories += [child for child, child_entry in self._entries(path)
                                     if self._is_service_directory(child, child_entry)
                                     and _uid(child_entry) not in self._os_users]
            elif path in PARENTS or contains_any(path, self._taken):
                self._search(path)
            elif path in ALWAYS_MOVING:
                self.directories.append(path)
            elif self._belongs_to_site(path):
                has_program = contains_any(path, self._programs)
                (self.pinned if has_program else self.directories).append(path)

    def _search_software(self, directory: str) -> None:
        """Find plugins, patched programs and data among the files of the site's packages."""
        for path, entry in self._entries(directory):
            if not entry.is_dir(follow_symlinks=False):
                self._add_file(path, entry)
            elif path == "/usr/local":
                self.directories += [
                    child for child, child_entry in self._entries(path)
                    if child == "/usr/local/var"
                    or os.path.basename(child) not in _STANDARD_LOCAL_DIRECTORIES
                    and self._is_service_directory(child, child_entry)]
            elif path in self._site_directories or path in self._site_paths:
                self._search_software(path)
            elif self._is_service_directory(path, entry):
                self.directories.append(path)
            elif path not in self._database.owners:
                self.files.append(f"{path}/")

    def _add_file(self, path: str, entry: os.DirEntry[str]) -> None:
        """Add a file or link that no package owns, or that differs from the packaged one."""
        self._searched.add(path)
        with suppress(FileNotFoundError):       # it has just been removed
            if entry.is_symlink():
                self._add_link(path)
            elif not entry.is_file(follow_symlinks=False):
                return
            elif path in self._site_paths:
                if self._database.has_changed(path):
                    self.files.append(path)
            elif path not in self._database.owners and self._belongs_to_site(path):
                self.files.append(path)

    def _add_link(self, path: str) -> None:
        """Add a link that the administrator has made."""
        if path in self._relocated:
            self.files.append(path)
        elif path not in self._database.owners and path != "/var/spool/mail" \
                and not os.readlink(self._root + path).startswith("/etc/alternatives/"):
            self.files.append(path)

    def _belongs_to_site(self, path: str) -> bool:
        """Return True unless an operating system package owns the path or has the same name."""
        kinds = self._database.kinds(path)
        if kinds or not path.startswith("/var/"):
            return kinds <= {SITE}
        name = os.path.basename(path)
        package = self._database.packages.get(name)
        if (package.kind if package else kind_of(name, name)) != SITE:
            return False
        # Unlike a Debian package, an RPM need not own the directories of its files.
        below = self._database.kinds_below(path)
        return not below or SITE in below

    def _is_service_directory(self, path: str, entry: os.DirEntry[str]) -> bool:
        """Return True for an unpackaged directory of the site that a non-root account owns."""
        return entry.is_dir(follow_symlinks=False) and path not in self._database.owners \
            and _uid(entry) != 0 and self._belongs_to_site(path) \
            and not contains_any(path, self._programs)


def _directories_in_usr(paths: Iterable[str]) -> set[str]:
    """Return the directories above those paths that are in /usr."""
    parents = {path.rpartition("/")[0] for path in paths if path.startswith("/usr/")}
    return parents.union(ancestors(parents)) - {""}


def _uid(entry: os.DirEntry[str]) -> int:
    """Return the owner of an entry; 0 if it has just been removed."""
    try:
        return entry.stat(follow_symlinks=False).st_uid
    except FileNotFoundError:
        return 0


def changed_files(machine: Machine, database: PackageDatabase, skipped: Iterable[str]) -> list[str]:
    """Return the files in /usr and /opt that differ from what the site's packages have installed.

    skipped: files and directories that are not accessed.
    """
    closed, changed = {*skipped, *_GENERATED, "/usr/local"}, []

    @functools.cache
    def is_open(directory: str) -> bool:
        if not directory:
            return True
        return directory not in closed and is_open(directory.rpartition("/")[0]) \
            and not os.path.islink(machine.root + directory)

    for path in database.site_paths() - closed:
        is_software = path.startswith(("/usr/", "/opt/")) and not path.endswith(_CACHE_SUFFIXES)
        if is_software and is_open(path.rpartition("/")[0]):
            with suppress(OSError):
                if database.has_changed(path):
                    changed.append(path)
    return sorted(changed)


def is_generated(path: str) -> bool:
    """Return True for a file that each node's system builds for itself."""
    return path.endswith(_CACHE_SUFFIXES) or is_within(path, _GENERATED)


def is_state_of_system(database: PackageDatabase, path: str) -> bool:
    """Return True for a path in a directory of the operating system in /var/lib or /var/db."""
    directory = "/".join(path.split("/")[:4])
    parent, name = os.path.split(directory)
    if parent != "/var/lib":
        return parent == "/var/db" and name == "nscd"
    kinds = database.kinds(directory) or {kind_of(name, name)}
    return directory in SYSTEM_DIRECTORIES or SITE not in kinds


def foreign_mounts(machine: Machine) -> set[str]:
    """Return the mount points that are no local disk. Their server may be down."""
    points = {mount.mount_point for mount in mounts.mounts(machine) if not is_volume(mount)}
    return points - {"/", "/usr", "/usr/local"}


def relocated(machine: Machine, database: PackageDatabase) -> list[str]:
    """Return the site's packaged directories that the administrator has replaced with a link."""
    packaged = {path for path in database.site_paths() if path.rpartition("/")[0] in PARENTS}
    table, links = mounts.mounts(machine), []
    # The standby needs its own /home, for the SSH keys of the administrators.
    for path in sorted(packaged | ALWAYS_MOVING - {"/home"}):
        if mounts.is_local(table.find(path)) and os.path.islink(machine.root + path):
            target = os.path.join(os.path.dirname(path), os.readlink(machine.root + path))
            if {path, os.path.normpath(target)} != _MAIL_SPOOLS:
                links.append(path)
    return links


def relocation_targets(machine: Machine, database: PackageDatabase) -> list[str]:
    """Return the local directories to which the relocated() links lead.

    The standby needs them, empty: an upgrade replaces a dangling link with a directory.
    """
    locations = locate_each(machine, relocated(machine, database), DISK_TIMEOUT)
    return [path for path, mount in locations.values()
            if mounts.is_local(mount) and os.path.isdir(machine.root + path)]


def may_move(directory: str) -> bool:
    """Return True if the administrator may add a directory to those that move."""
    return directory.startswith("/") and os.path.normpath(directory) == directory \
        and directory not in (*PARENTS, "/usr") and not _is_ignored(directory)


def is_volume(mount: Mount) -> bool:
    """Return True if a mount is a local disk, whose files are copied like any directory."""
    return mounts.kind_of(mount.fstype) in (mounts.DISK, mounts.POOL)


def has_users(machine: Machine, administrators: Collection[str]) -> bool:
    """Return True if /home holds mail, or anything except the administrators' homes."""
    return any(name not in administrators
               or any(machine.files.exists(f"/home/{name}/{box}") for box in MAILBOXES)
               for name in machine.files.names("/home") if not _is_ignored(f"/home/{name}"))


def topmost(paths: Iterable[str]) -> list[str]:
    """Return the paths that are not below any other path in the list."""
    unique = list(dict.fromkeys(paths))
    return [path for path in unique
            if not any(path != top and is_at_or_below(path, top) for top in unique)]


def matches(machine: Machine, *patterns: str) -> list[str]:
    """Return the paths that match these glob(7) patterns."""
    paths = []
    for pattern in patterns:
        paths += sorted(glob.glob(glob.escape(machine.root) + pattern))
    return [path[len(machine.root):] for path in paths]


def read_text(machine: Machine, path: str) -> str:
    """Return the content of a small text file, or "" for anything else."""
    try:
        data = machine.files.read(path, MAX_TEXT_SIZE)
    except (OSError, errors.Failed):
        return ""
    return "" if b"\0" in data else os.fsdecode(data)


def _os_users(machine: Machine) -> set[int]:
    """Return the ids of the operating system's users, such as hacluster, who owns crmsh's cache.

    "nobody" is left out, because services of the site run under that name too.
    """
    rows = [line.split(":") for line in read_text(machine, "/etc/passwd").splitlines()]
    return {int(row[2]) for row in rows
            if is_entry("passwd", row) and is_os_account(row[0]) and row[0] != "nobody"}
