# SPDX-License-Identifier: GPL-2.0-or-later
"""Change uids and gids on this machine, together with the owners of their files.

Two accounts may swap their ids, so "replace 104 by 100" cannot be repeated after a power cut.
Therefore one scan writes the final owner and mode of every affected file to a journal before
anything changes. The journal can be applied any number of times. Ids in ACLs are not changed.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shlex
import stat
from dataclasses import asdict, dataclass, field
from typing import Iterator, NamedTuple

from mailha.common import errors
from mailha.node import editing, editor, mounts
from mailha.node.files import failure
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.paths import DIRECTORY
from mailha.site.inventory.packages import SITE, PackageDatabase, matcher
from mailha.sync import safe_paths

JOURNAL = f"{DIRECTORY}/renumbering"
PASSWD, GROUP, STATOVERRIDE = "/etc/passwd", "/etc/group", "/var/lib/dpkg/statoverride"
CAPABILITY = "security.capability"
TIMEOUT = 600.0

CONTAINER_DIRECTORIES = {f"/var/lib/{name}" for name in (
    "docker", "containerd", "containers", "lxc", "lxd", "incus", "machines")}
"""Not scanned, because the ids in a container belong to the container's own accounts."""
_CONTAINER = re.compile(r"/(machine\.slice|docker|lxc\.payload[^/]*|docker-\w+\.scope)(/|$)")
_SERVICE = re.compile(r"/system\.slice/(?:[^/]+\.slice/)*([^/]+\.service)")

_must_not_stop = matcher(["ssh.*", "ssh@*", "sshd*", "dbus*", "systemd-*"])
"""Setup's SSH connection needs these services, so they keep running until a final restart."""


class FileOwner(NamedTuple):
    """The final state of one file.

    capability: the file's capabilities in hexadecimal, saved because chown clears them.
    """

    path: str
    inode: int
    uid: int
    gid: int
    mode: int
    capability: str


@dataclass
class RenumberingJournal:
    """A renumbering that has begun.

    uids, gids: the new ids, by name.
    restart: the services to restart at the end.
    primary: the new primary gids, by user.
    statoverride: the new text of dpkg's statoverride file.
    files: the affected files, or None before the scan.
    spared: a directory whose files already have the new ids.
    """

    uids: dict[str, int]
    gids: dict[str, int]
    restart: list[str] = field(default_factory=list)
    primary: dict[str, int] = field(default_factory=dict)
    statoverride: str = ""
    files: list[FileOwner] | None = None
    spared: str = ""

    def save(self, machine: Machine) -> None:
        """Write the journal to the disk."""
        machine.files.make_directory(os.path.dirname(DIRECTORY))
        machine.files.make_directory(DIRECTORY, 0o700)
        machine.files.write_atomic(JOURNAL, json.dumps(asdict(self)).encode(), 0o600)


@remote
def blockers(machine: Machine, uids: dict[str, int], gids: dict[str, int]) -> list[str]:
    """Return the processes of these accounts that cannot be stopped as a service."""
    return _processes(machine, uids, gids)[1]


@remote
def renumber(machine: Machine, uids: dict[str, int], gids: dict[str, int], spared: str = ""
             ) -> list[str]:
    """Give users and groups new ids. Returns remarks for the administrator."""
    return _run(machine, RenumberingJournal(uids, gids, spared=spared))


@remote
def resume(machine: Machine) -> list[str]:
    """Finish an interrupted renumbering. Returns remarks for the administrator."""
    return _run(machine, RenumberingJournal(**json.loads(machine.files.read(JOURNAL, 1 << 32))))


def _run(machine: Machine, journal: RenumberingJournal) -> list[str]:
    lock = machine.files.lock("/etc/.pwd.lock")     # the lock that lckpwdf(3) uses
    if lock is None:
        raise errors.Failed(f"another program is changing {PASSWD}", remedy="try again")
    try:
        stopped = _stop_services(machine, journal)
        # The files' owners change only after the ids in /etc/passwd and /etc/group. If no id has
        # changed yet, it is safe to scan again, which finds files created since an earlier scan.
        if journal.files is None or all(
                int(row[2]) != ids[row[0]]
                for path, ids in ((PASSWD, journal.uids), (GROUP, journal.gids))
                for row in _rows(machine, path) if row[0] in ids):
            _scan(machine, journal)
            journal.save(machine)
        _set_columns(machine, GROUP, {2: journal.gids})
        _set_columns(machine, PASSWD, {2: journal.uids, 3: journal.primary})
        if journal.statoverride:
            editing.rewrite(machine, STATOVERRIDE, journal.statoverride)
        for entry in journal.files or ():
            _set_owner(machine, FileOwner(*entry))
    finally:
        lock.release()
        # Restore the SELinux labels and flush the account caches. Any of these may be missing.
        machine.children.run(["sh", "-c", f"restorecon {PASSWD} {GROUP}; nscd -i passwd -i group; "
                              "sss_cache -E; sync"], timeout=TIMEOUT)
        remarks = _restart_services(machine, journal.restart)
    machine.files.remove(JOURNAL)
    machine.children.run(["sync"], timeout=TIMEOUT)
    stopped = [unit for unit in stopped if unit not in journal.restart]
    return [*remarks, *([f"stopped {errors.join_names(stopped)}"] if stopped else [])]


def _rows(machine: Machine, path: str) -> list[list[str]]:
    text = os.fsdecode(machine.files.read(path, 1 << 28))
    return [line.split(":") for line in editor.split(text)]


def _set_columns(machine: Machine, path: str, columns: dict[int, dict[str, int]]) -> None:
    """Change all ids at once; usermod and groupmod would mix up two accounts that swap ids."""
    rows = _rows(machine, path)
    for column, ids in columns.items():
        for row in rows:
            if row[0] in ids:
                row[column] = str(ids[row[0]])
    editing.rewrite(machine, path, editor.join([":".join(row) for row in rows]))


def _old_to_new_ids(machine: Machine, path: str, ids: dict[str, int]) -> dict[int, int]:
    """Return the new id for each old one. Ids that another name keeps, such as 0, are left out."""
    rows = [row for row in _rows(machine, path) if len(row) > 3 and row[2].isdigit()]
    kept = {row[2] for row in rows if row[0] not in ids}
    return {int(row[2]): ids[row[0]] for row in rows if row[2] not in kept}


def _processes(machine: Machine, uids: dict[str, int],
               gids: dict[str, int]) -> tuple[list[str], list[str]]:
    """Return the services that use these accounts, and the processes outside any service."""
    old_uids, old_gids = _old_to_new_ids(machine, PASSWD, uids), _old_to_new_ids(machine, GROUP,
                                                                                 gids)
    names = {row[2]: row[0] for row in _rows(machine, PASSWD) if len(row) > 3}
    services, others = set(), []
    for pid in filter(str.isdigit, machine.files.names("/proc")):
        try:
            text = os.fsdecode(machine.files.read(f"/proc/{pid}/status"))
        except OSError:
            continue
        status = {line.partition(":")[0]: line.split()[1:] for line in editor.split(text)}
        is_owner = any(int(uid) in old_uids for uid in status["Uid"])
        is_member = any(int(gid) in old_gids for gid in status["Gid"] + status["Groups"])
        if not (is_owner or is_member) or status["State"][0] == "Z":
            continue
        cgroup = machine.processes.cgroup_of(int(pid))
        service = _SERVICE.search(cgroup)
        if _CONTAINER.search(cgroup):
            continue
        if service:
            services.add(service[1])
        elif is_owner or int(status["Gid"][0]) in old_gids:
            user = names.get(status["Uid"][0], status["Uid"][0])
            others.append(f"{user} ({' '.join(status['Name'])}, pid {pid})")
    return sorted(services), others


def _systemctl(machine: Machine, *arguments: str) -> str:
    return os.fsdecode(machine.children.run(["systemctl", *arguments], timeout=TIMEOUT).stdout)


def _stop_services(machine: Machine, journal: RenumberingJournal) -> list[str]:
    """Stop and return the services that use the accounts.

    The journal notes them for a restart, except for the site's services, which stay stopped.
    """
    services = _processes(machine, journal.uids, journal.gids)[0]
    if services:
        database = PackageDatabase(machine)
        for unit in services:
            path = _systemctl(machine, "show", "--value", "--property=FragmentPath", unit).strip()
            package = database.owner(path)
            if (package is None or package.kind != SITE) and unit not in journal.restart:
                journal.restart.append(unit)
    journal.save(machine)
    stopped = [unit for unit in services if not _must_not_stop(unit)]
    if stopped:
        _systemctl(machine, "stop", *stopped)
    return stopped


def _restart_services(machine: Machine, units: list[str]) -> list[str]:
    remarks = []
    commands = [("restart", unit) for unit in units if not unit.startswith(("ssh@", "sshd@"))]
    if any(unit.startswith("dbus") for unit in units):
        # logind does not reconnect to a restarted D-Bus, so restart it, too.
        commands += [("try-restart", "systemd-logind.service")]
    for verb, unit in commands:
        try:
            _systemctl(machine, verb, unit)
        except errors.Failed:
            remarks.append(f"{unit} did not restart: see 'journalctl -u {shlex.quote(unit)}'")
    return remarks


def _local_files(machine: Machine, spared: str) -> Iterator[tuple[str, os.stat_result]]:
    """Yield every file on the writable local file systems."""
    visible = {mount.mount_point: mount for mount in mounts.mounts(machine)}
    pending = [point for point, mount in visible.items() if point == "/" or (
        mounts.kind_of(mount.fstype) in (mounts.DISK, mounts.POOL, mounts.MEMORY)
        and not mount.read_only
        and not any(mounts.is_at_or_below(point, top) for top in CONTAINER_DIRECTORIES))]
    while pending:
        path = pending.pop()
        if spared and mounts.is_at_or_below(path, spared):
            continue
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            status = os.lstat(machine.root + path)
            yield path, status
            if stat.S_ISDIR(status.st_mode) and path not in CONTAINER_DIRECTORIES:
                children = (os.path.join(path, name) for name in os.listdir(machine.root + path))
                pending += [child for child in children if child not in visible]


def _scan(machine: Machine, journal: RenumberingJournal) -> None:
    uids, gids = _old_to_new_ids(machine, PASSWD, journal.uids), _old_to_new_ids(machine, GROUP,
                                                                                 journal.gids)
    journal.primary = {row[0]: gids[int(row[3])] for row in _rows(machine, PASSWD)
                       if len(row) > 3 and row[3].isdigit() and int(row[3]) in gids}
    if machine.files.exists(STATOVERRIDE):
        # dpkg stores either names, which stay valid, or ids such as "#104", which must change.
        numbers = [{f"#{old}": f"#{new}" for old, new in ids.items()} for ids in (uids, gids)]
        old_text = os.fsdecode(machine.files.read(STATOVERRIDE))
        text = re.sub(r"(?m)^(\S+) (\S+)", lambda match: " ".join(
            ids.get(word, word) for ids, word in zip(numbers, match.groups())), old_text)
        journal.statoverride = text if text != old_text else ""
    journal.files = []
    try:
        for path, status in _local_files(machine, journal.spared):
            if status.st_uid in uids or status.st_gid in gids:
                capability = b""
                with contextlib.suppress(OSError):
                    capability = os.getxattr(machine.root + path, CAPABILITY, follow_symlinks=False)
                journal.files.append(FileOwner(
                    path, status.st_ino, uids.get(status.st_uid, status.st_uid),
                    gids.get(status.st_gid, status.st_gid), status.st_mode, capability.hex()))
    except OSError as error:
        raise failure("read", error.filename, error) from None


def _set_owner(machine: Machine, entry: FileOwner) -> None:
    """Apply one entry of the journal, unless the file was removed or replaced since the scan."""
    try:
        with safe_paths.parent(machine.root, entry.path) as (directory, name):
            descriptor = os.open(name or ".", os.O_PATH | os.O_NOFOLLOW, dir_fd=directory)
        try:
            status = os.fstat(descriptor)
            if (status.st_ino, stat.S_IFMT(status.st_mode)) \
                    != (entry.inode, stat.S_IFMT(entry.mode)):
                return
            # This path names the checked file itself, even if it is a symbolic link.
            path = f"/proc/self/fd/{descriptor}"
            os.chown(path, entry.uid, entry.gid)
            if entry.mode & (stat.S_ISUID | stat.S_ISGID):
                os.chmod(path, stat.S_IMODE(entry.mode))
            if entry.capability:
                os.setxattr(path, CAPABILITY, bytes.fromhex(entry.capability))
        finally:
            os.close(descriptor)
    except (FileNotFoundError, NotADirectoryError):
        pass
    except OSError as error:
        raise failure("change the owner of", entry.path, error) from None
