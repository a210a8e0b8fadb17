# SPDX-License-Identifier: GPL-2.0-or-later
"""What the site's jobs and programs use in places that otherwise belong to the machine."""

from __future__ import annotations

import glob
import os
import re
from typing import Collection, Iterable, Iterator, Mapping, Sequence

from mailha.node import mounts
from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.site.inventory.packages import BASE, SITE, PackageDatabase, kind_of, matcher
from mailha.site.inventory.places import is_volume, matches, read_text
from mailha.site.inventory.references import Caller, References
from mailha.site.inventory.units import InventoryUnit
from mailha.sync.scanning import LARGEST_FILE
from mailha.sync.selection import Selection

BACKUPS = "/var/backups"
MAX_COPIED_FILES = 5000
"""A directory with more files is data for the mail disk, and too much for config-sync."""

_CRONTABS = ("/var/spool/cron/*", "/var/spool/cron/crontabs/*", "/var/spool/cron/tabs/*")
_ROOT_JOBS = ("/etc/crontab", "/etc/anacrontab", "/etc/cron.*/*", "/root/.forward",
              "/root/.procmailrc")
_USER = re.compile(r"(?m)^(?:User=|@\w+[ \t]+|[ \t]*[\d*]\S*(?:[ \t]+\S+){4}[ \t]+)([\w.-]+)")
"""The account in a unit file or in a system crontab."""
_LOCAL_PROGRAMS = ("/usr/local/bin/*", "/usr/local/sbin/*", "/usr/local/libexec/*")
_IMPLICIT = ("/root/.my.cnf*", "/root/.mylogin.cnf", "/root/.pgpass*", "/root/.pg_service.conf",
             "/root/.forward", "/root/.procmailrc")
"""Files that programs use although no file names them."""

_NO_SETTINGS = ("/etc/skel", "/etc/apparmor*", "/etc/ssl/certs", "/etc/profile*", "/etc/*bashrc",
                "/etc/fonts", "/etc/updatedb.conf", "/etc/audit", "/etc/fail2ban/filter.d")
"""These files name paths that the site does not use."""

_SHARED = ("/root/.local/share", "/root/.local/state", "/root/.local", "/root/.config", "/root",
           BACKUPS, "/var/cache", "/var/db", "/var/lib/misc", "/usr/src")
"""In these directories, an entry belongs to the site if the site uses it. Innermost first."""

_is_machine_entry = matcher("""
    /root/.cache /root/.*history /root/snap /var/backups/mailha /var/backups/restore
    /var/backups/dpkg.* /var/backups/apt.* /var/backups/alternatives.* /var/backups/*.bak
    */lost+found *.before-mailha /root/mailha*
""".split())
_is_immovable = matcher("/root/.ssh/* /snap/bin/* /var/tmp/*/*".split())


def unit_files(machine: Machine, units: Iterable[InventoryUnit]) -> list[str]:
    """Return the files that define these units, and the units that they trigger."""
    files = []
    for unit in units:
        files.append(unit.file)
        for name in (unit.name, *unit.triggers):
            files += matches(machine, f"/etc/systemd/system/{name}",
                             f"/usr/lib/systemd/system/{name}",
                             f"/etc/systemd/system/{name}.d/*.conf")
    return files


def search(machine: Machine, database: PackageDatabase, units: Sequence[InventoryUnit], *,
           files: Sequence[str], excluded: Sequence[str], ignored: Collection[str]
           ) -> dict[str, str]:
    """Return the paths that the site names, each with a file that names it.

    The search begins at every file that the standby gets, so it does not matter how a program is
    started: by cron, a unit, an alias, master.cf, a Sieve script or a hook.

    files, excluded: see Contents.
    ignored: the machine's own files. They count only if the site names them.
    """
    copied = Selection(["/etc", "/usr/local/etc"], site=True,
                       exclude=[*excluded, *_NO_SETTINGS, *(glob.escape(path) for path in ignored)])
    references = References(machine, database)
    for crontab in matches(machine, *_CRONTABS):
        references.follow([crontab], references.job(os.path.basename(crontab)))
    jobs = [path for path in matches(machine, *_ROOT_JOBS)
            if path.startswith("/root/") or not copied.why_not(path)]
    references.follow(jobs, references.job())
    services = unit_files(machine, units)
    references.follow(services, references.job()._replace(directories=()))
    for file in (*jobs, *services):
        for user in _USER.findall(read_text(machine, file)):
            references.follow([file], references.job(user))
    programs = [path for path in [*matches(machine, *_LOCAL_PROGRAMS), *files]
                if not is_within(path, ignored)]
    references.follow([*_settings(machine, copied), *programs], Caller())
    return {**{path: path for path in matches(machine, *_IMPLICIT)}, **references.paths}


def _settings(machine: Machine, copied: Selection) -> Iterator[str]:
    """Yield the configuration files that config-sync copies."""
    foreign = {mount.mount_point for mount in mounts.mounts(machine) if not is_volume(mount)}
    pending = list(copied.directories)
    while pending:
        directory = pending.pop()
        for name in machine.files.names(directory):
            path = f"{directory}/{name}"
            if path in foreign or copied.why_not(path):
                continue
            if _is_directory(machine, path):
                pending.append(path)
            else:
                yield path


class UsedPaths:
    """How the used paths reach the other node.

    The arguments:
    used: the result of search().
    decided: the paths that move or stay for another reason.
    pinned: see SitePaths.
    needed: the paths that the machine needs.

    The results:
    directories, files: see SitePaths.
    missing: the paths that cannot move, each with the file that names it.
    """

    def __init__(self, machine: Machine, database: PackageDatabase, used: Mapping[str, str], *,
                 decided: Collection[str], pinned: Collection[str], needed: Collection[str]
                 ) -> None:
        self._machine = machine
        self._database = database
        self._disks = [mount.mount_point for mount in mounts.mounts(machine)
                       if is_within(mount.mount_point, [BACKUPS])]
        self.directories: list[str] = []
        self.files: list[str] = []
        self.missing: dict[str, str] = {}
        entries: dict[str, str] = {}
        for path, file in sorted(used.items()):
            if path in database.owners or is_within(path, decided):
                continue
            if _is_immovable(path):
                self.missing[path] = file
            elif entry := self._entry(path, file, pinned, needed):
                entries.setdefault(entry, file)
        for entry, file in entries.items():
            self._add(entry, file)

    def _entry(self, path: str, file: str, pinned: Collection[str], needed: Collection[str]) -> str:
        """Return the file or directory that moves for the sake of a path, or ""."""
        if path.startswith("/home/"):
            return "/home" if path.count("/") > 2 else ""
        is_local = file not in self._database.owners
        parent = next((top for top in (*_SHARED, *pinned) if is_within(path, [top])), "")
        if not parent and is_local and path.startswith("/var/lib/"):
            # Only its name, such as vimbadmin, has made this look like the operating system's.
            name = path.split("/")[3]
            is_site = kind_of(name, name) == BASE and name not in self._database.packages \
                and f"/var/lib/{name}" not in self._database.owners
            return f"/var/lib/{name}" if is_site else ""
        if not parent:
            # Elsewhere the location has decided, except for single programs.
            is_program = is_local and (path.count("/") == 1 or path.startswith("/usr/")) \
                and not os.path.islink(self._machine.root + path) \
                and read_text(self._machine, path).startswith("#!")
            return path if is_program and kind_of(os.path.basename(path), "") == SITE else ""
        entry = parent
        for name in path[len(parent):].split("/")[1:]:
            entry += f"/{name}"
            if parent in ("/var/cache", "/var/db", "/var/lib/misc", "/usr/src") and (
                    not is_local or kind_of(name, name) != SITE):
                break
            if _is_machine_entry(entry) or not self._database.kinds(entry) <= {SITE}:
                break
            if not any(is_within(program, [entry]) for program in needed):
                return "" if parent == "/var/cache" and entry in self._database.owners else entry
        return ""

    def _add(self, entry: str, file: str) -> None:
        is_directory = _is_directory(self._machine, entry)
        if is_within(entry, [BACKUPS]) and not os.path.islink(self._machine.root + entry):
            # A backup of the mail disk, or one that has its own disk, must not move onto it.
            if is_directory and not any(mounts.overlap(entry, disk) for disk in self._disks) \
                    and "mailha backup" not in read_text(self._machine, file):
                self.directories.append(entry)
            else:
                self.missing[entry] = file
        elif is_directory and (not entry.startswith(("/root/", "/usr/")) or self._is_large(entry)):
            self.directories.append(entry)
        elif size_of(self._machine.root + entry) > LARGEST_FILE:
            self.missing[entry] = file
        else:
            self.files.append(f"{entry}/" if is_directory else entry)

    def _is_large(self, directory: str) -> bool:
        count = size = 0
        for parent, _, names in os.walk(self._machine.root + directory):
            count += len(names)
            size += sum(size_of(f"{parent}/{name}") for name in names[:MAX_COPIED_FILES])
            if count > MAX_COPIED_FILES or size > LARGEST_FILE:
                return True
        return False


def left_behind(machine: Machine, moving: Collection[str]) -> list[str]:
    """Return the administrator's files and directories that stay on this machine."""
    standard = matcher(["/root/.bash*", "/root/.profile", "/root/.ssh", "/root/.*hst*",
                        "/root/.vim*", "/root/.selected_editor", "/root/.*shrc", *_SHARED])
    return [path for path in matches(machine, "/root/*", "/root/.*", f"{BACKUPS}/*", "/home/*")
            if not (is_within(path, moving) or _is_machine_entry(path) or standard(path))]


def _is_directory(machine: Machine, path: str) -> bool:
    return not os.path.islink(machine.root + path) and os.path.isdir(machine.root + path)


def size_of(path: str) -> int:
    """Return the size of a file, or 0 if it is gone."""
    try:
        return os.lstat(path).st_size
    except OSError:
        return 0
