# SPDX-License-Identifier: GPL-2.0-or-later
"""Copy the site's directories to the mail disk. The originals are kept for a rollback.

"kept" always means the paths below those directories that stay on the machine and do not move.
"""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import shutil
import stat
from typing import Iterator, Mapping, Sequence

from mailha.common import errors
from mailha.node import mounts
from mailha.node.machine import Machine
from mailha.products.product import Volume
from mailha.site.model import Pair, Site
from mailha.site.node import BACKUP_SUFFIX, SiteNode, remote
from mailha.site.packages import PackageDatabase
from mailha.site.places import is_within, topmost
from mailha.steps import drbd
from mailha.steps.state import COMMITTED, Uncommitted
from mailha.steps.step import Step

UNKNOWN_SIZE = 1 << 40
"""The size that stands for "counting takes too long"."""

COPY_TIMEOUT = 7 * 24 * 3600.0
"""Timeout for copying the mail, in seconds. It is practically unlimited."""

MMAP_WRITE_DELAY = 60
"""Seconds for which a program may write through a memory map without changing the file's times."""

MOVED = ".mailha-moved"
"""The file that marks the mail on a disk as the valid copy. It contains the setup id."""


def size(node: SiteNode, directories: Sequence[str], kept: Sequence[str] = ()) -> int:
    """Return the size of these directories in MiB, or UNKNOWN.

    kept: paths to leave out.
    """
    excludes = [f"--exclude={path}" for path in kept if path.startswith("/")]
    output = node.query("timeout 20 du --total --summarize --block-size=1M "
                        f"{shlex.join([*excludes, '--', *directories])} 2>/dev/null "
                        "| sed -n 's/\\ttotal$//p'") if directories else "0"
    return int(output) if output.isdigit() else UNKNOWN_SIZE


def require_space(node: SiteNode, volumes: Sequence[Volume], capacities: Sequence[int],
                  kept: Sequence[str]) -> None:
    """Raise errors.Failed if a disk is too small.

    capacities: the size of each disk, in bytes.
    """
    for volume, capacity in zip(volumes, capacities):
        needed = size(node, volume.directories, kept)
        if capacity >> 20 < needed < UNKNOWN_SIZE:
            raise errors.Failed(
                f"{volume.device} holds only {capacity >> 20} MiB, but {node.name} has {needed} "
                f"MiB in {errors.join_names(list(volume.directories))}",
                remedy="specify a larger disk or several disks, or answer that a large directory "
                       "belongs to the machine")


def clock(node: SiteNode) -> int:
    """Return the time on a node in seconds since 1970."""
    return int(node.run("date +%s"))


def copy(node: SiteNode, sources: Mapping[str, str], kept: Sequence[str], *, since: int = 0
         ) -> None:
    """Copy each directory to the mail disk.

    sources: for each directory, its path on the mail disk (later the source of its bind mount).
    kept: the paths that stay on the machine.
    since: the start time of an earlier copy, made while the services were running. Files changed
        since then are copied again, because the size and time that rsync compares may still match.

    Raises errors.Failed.
    """
    for directory, source in sources.items():
        rsync = shlex.join(["rsync", "-aHAXS", "--numeric-ids", *_excludes(directory, kept)])
        paths = shlex.join([f"{directory}/", f"{source}/"])
        prune = "".join(f"-path {shlex.quote(path)} -prune -o " for path in kept
                        if path.startswith(f"{directory}/"))
        # Exit code 24 means that files have vanished, which is harmless. A file that is truncated
        # meanwhile makes rsync fail, so retry once. rsync's first error line gives the cause.
        node.run(f"""mkdir -p {shlex.quote(source)}
copy() {{ said=$({'' if since else 'ionice -c 3 '}{rsync} "$@" {paths} 2>&1) || [ $? = 24 ]; }}
fail() {{ echo "$said" | head -n 1 >&2; exit 1; }}
copy --delete || copy --delete || fail
""" + (f"""find {shlex.quote(directory)} {prune} -type f -newerct @{since - MMAP_WRITE_DELAY} \
-printf '%P\\0' |
    {{ copy --ignore-times --from0 --files-from=- || fail; }}
sync -f {shlex.quote(source)}""" if since else ""), timeout=COPY_TIMEOUT)


def _excludes(directory: str, kept: Sequence[str]) -> list[str]:
    """Return the rsync options that exclude the paths that stay on the machine."""
    return [f"--exclude={_escape_pattern(path[len(directory):])}/**" for path in kept
            if path.startswith(f"{directory}/")]


def _escape_pattern(path: str) -> str:
    """Return an rsync pattern that matches only this path."""
    return re.sub(r"([*?\[\\])", r"\\\1", path)


@contextlib.contextmanager
def mounted(pair: Pair) -> Iterator[None]:
    """Keep the mail disks mounted on the original node. On error, the rollback unmounts them."""
    claim(pair, pair.active)
    for volume in pair.site.volumes:
        pair.active.run(f"mkdir -p {volume.place}; mountpoint -q {volume.place} || "
                        f"mount {shlex.quote(volume.device)} {volume.place}")
    yield
    unmount(pair.site, pair.active)


def claim(pair: Pair, node: SiteNode) -> None:
    """Ensure that only this node can write to the mail disks. No cluster enforces that yet."""
    peer = pair.standby if node is pair.active else pair.active
    for volume in pair.site.volumes:
        if peer.query(f"findmnt --noheadings --source {shlex.quote(volume.device)}"):
            raise errors.Failed(f"{volume.device} is mounted on {peer.name}",
                                remedy="unmount it there")
    if pair.site.mirror:
        drbd.make_primary(node, peer)


def unmount(site: Site, node: SiteNode) -> None:
    """Unmount the mail disks on a node, if they are mounted. Raises errors.Failed."""
    for volume in site.volumes:
        node.run(f"! mountpoint -q {volume.place} || umount {volume.place}", timeout=COPY_TIMEOUT)


class CopyState:
    """The state of the copy, shared by the steps of one move.

    start_time: when the first copy began.
    rehearsals: the start and end time of each rehearsal, by the clock of the node that ran it.
    """

    def __init__(self) -> None:
        self.start_time = 0
        self.rehearsals: list[tuple[int, int]] = []


class CopyStep(Uncommitted):
    """A step that works on the copy."""

    def __init__(self, pair: Pair, state: CopyState) -> None:
        super().__init__(pair.active, pair)
        self.copy = state


class FirstCopy(CopyStep):
    """Copy the data while the site is running."""

    title = "copy the data to the mail disk while the site is running"

    def apply(self) -> None:
        """Copy all directories. The files from an earlier attempt are reused."""
        self.copy.start_time = clock(self.node)
        with mounted(self.pair):
            for volume in self.site.volumes:
                _remove_stale(self.node, volume, self.site.contents.machine)
            copy(self.node, self.site.contents.mounts, self.site.contents.machine)


class LastCopy(CopyStep):
    """Copy the changes since the first copy, and empty the mail queues in the copy.

    queues: patterns of the queue directories. A rehearsal must not deliver the queued messages, or
        they would be delivered twice.
    """

    title = "copy what has changed in the meantime"

    def __init__(self, pair: Pair, state: CopyState, queues: Sequence[str]) -> None:
        super().__init__(pair, state)
        self._queues = queues

    def apply(self) -> None:
        """Copy all directories again."""
        with mounted(self.pair):
            copy(self.node, self.site.contents.mounts, self.site.contents.machine,
                 since=self.copy.start_time)
            for volume in self.site.volumes:
                _remove_extra_files(self.node, volume)
                queues = " ".join(volume.place + pattern for pattern in self._queues)
                self.node.run(f"for queue in {queues}; do\n"
                              '[ ! -d "$queue" ] || find "$queue" -type f -delete; done',
                              timeout=COPY_TIMEOUT)


class DiscardRehearsal(CopyStep):
    """Make the copy identical to the stopped original again."""

    title = "discard what the rehearsal wrote"

    def apply(self) -> None:
        """Delete each file that a rehearsal has changed, and copy what is missing."""
        changed = " -o ".join(f"-newerct @{begin - 1} ! -newerct @{end + 1}"
                              for begin, end in self.copy.rehearsals)
        listed = self.site.contents
        with mounted(self.pair):
            for volume in self.site.volumes:
                _remove_extra_files(self.node, volume)
                self.node.run(f"find {volume.place} -type f \\( {changed} \\) -delete",
                              timeout=COPY_TIMEOUT)
            copy(self.node, listed.mounts, listed.machine, since=self.copy.rehearsals[0][0])


def _remove_extra_files(node: SiteNode, volume: Volume) -> None:
    """Remove everything from a disk, even the agents' state files, but the copied directories."""
    spared = {"/lost+found", *volume.directories}
    parents = {path[:match.start()] for path in spared for match in re.finditer("/", path)}
    for parent in sorted(parents):
        others = " ".join(f"! -name {shlex.quote(_escape_pattern(os.path.basename(path)))}"
                          for path in sorted(spared | parents) if path.rpartition("/")[0] == parent
                          and path)
        place = shlex.quote(volume.place + parent)
        node.run(f"[ ! -d {place} ] || find {place} -mindepth 1 -maxdepth 1 {others} "
                 "-exec rm -rf {} +", timeout=COPY_TIMEOUT)


def _remove_stale(node: SiteNode, volume: Volume, kept: Sequence[str]) -> None:
    """Remove obsolete files from an earlier copy, because they may fill the disk."""
    _remove_extra_files(node, volume)
    for directory in volume.directories:
        source = volume.place + directory
        # With these options rsync only deletes. The copy that follows reports any error.
        node.query(f"[ ! -d {shlex.quote(source)} ] || " + shlex.join([
            "rsync", "-r", "--existing", "--ignore-existing", "--delete", "--delete-excluded",
            *_excludes(directory, kept), f"{directory}/", f"{source}/"]), timeout=COPY_TIMEOUT)


class Commit(Uncommitted):
    """Pass the point of no return.

    mark: the id that distinguishes this setup from earlier ones.
    """

    title = "commit: from now on the mail disk holds the valid data"

    def __init__(self, pair: Pair, mark: str) -> None:
        super().__init__(pair.active, pair)
        self._mark = mark

    def apply(self) -> None:
        """Mark the disks as valid, release them for Pacemaker, and write the file COMMITTED."""
        with mounted(self.pair):
            add_standby_homes(self.pair)
            for volume in self.site.volumes:
                self.node.write(f"{volume.place}/{MOVED}", f"{self._mark}\n")
        if self.site.mirror:
            drbd.stop(self.pair.nodes, self.node)
        self.node.write(COMMITTED, "")


def add_standby_homes(pair: Pair) -> None:
    """Copy the SSH keys of accounts that exist only on the standby to /home on the mail disk."""
    source = pair.site.contents.mounts.get("/home")
    for name in pair.standby.query("ls /home").splitlines() if source else ():
        home = shlex.quote(f"{source}/{name}")
        keys = pair.standby.query(f"cat {shlex.quote(f'/home/{name}/.ssh/authorized_keys')}")
        owner = pair.standby.query(f"stat -c %u:%g {shlex.quote(f'/home/{name}')}")
        if keys:
            pair.active.run(f"[ ! -e {home} ] || exit 0; umask 077; mkdir -p {home}/.ssh\n"
                            f"cat >{home}/.ssh/authorized_keys; chown -R {owner} {home}",
                            stdin=f"{keys}\n")


@remote
def set_aside(machine: Machine, directories: Sequence[str], kept: Sequence[str] = ()) -> list[str]:
    """Rename each directory with data to *.before-mailha, and return the renamed directories.

    If old data stayed under a mount point, a service that is started by mistake would serve it.
    A new directory takes the place of the old one. It holds only what package scripts and
    administrators need on the standby: the files of the packages, the SSH keys in /home, and the
    paths in "kept". A directory with a mount at or below it is not changed.
    """
    database, table, renamed = PackageDatabase(machine), mounts.mounts(machine), []
    for directory in directories:
        old, new = directory + BACKUP_SUFFIX, f"{directory}.new{BACKUP_SUFFIX}"
        if not os.path.lexists(old):
            if table.at(directory) or table.below(directory) or not _has_data(database, directory):
                continue
            shutil.rmtree(new, ignore_errors=True)
            _copy_skeleton(database, directory, new, kept)
            machine.children.run(["mv", "-T", directory, old], timeout=COPY_TIMEOUT)
            renamed.append(directory)
        if not os.path.lexists(directory):
            for suffix in (path[len(directory):] for path in topmost(kept)
                           if path.startswith(f"{directory}/")):
                if os.path.lexists(old + suffix):
                    os.makedirs(os.path.dirname(new + suffix), exist_ok=True)
                    os.rename(old + suffix, new + suffix)
            os.rename(new, directory)
    os.sync()
    return renamed


def _has_data(database: PackageDatabase, directory: str) -> bool:
    return any(f"{parent}/{name}" not in database.owners
               for parent, _, names in os.walk(directory) for name in names)


def _copy_skeleton(database: PackageDatabase, directory: str, new: str, kept: Sequence[str]
                   ) -> None:
    """Copy the parts of a directory that a node needs while it is the standby."""
    paths = {directory, *(path for path in database.owners if path.startswith(f"{directory}/"))}
    for name in os.listdir(directory) if directory == "/home" else ():
        keys = f"/home/{name}/.ssh/authorized_keys"
        if os.path.realpath(keys) == keys and os.path.isfile(keys):
            paths |= {f"/home/{name}", os.path.dirname(keys), keys}
    for path in sorted(path for path in paths if path == directory or not is_within(path, kept)):
        target = new + path[len(directory):]
        if os.path.realpath(os.path.dirname(target)) != os.path.dirname(target) \
                or not os.path.lexists(path) or not os.path.isdir(os.path.dirname(target)):
            continue
        status = os.lstat(path)
        if stat.S_ISDIR(status.st_mode):
            os.mkdir(target)
        else:
            shutil.copy2(path, target, follow_symlinks=False)
        # Leave a mail directory that the administrator created owned by root. A delivery to the
        # bare mount point then fails, instead of storing mail on the local disk.
        if path != directory or path in database.owners or path.startswith("/var/lib/"):
            os.chown(target, status.st_uid, status.st_gid, follow_symlinks=False)
        if not stat.S_ISLNK(status.st_mode):
            os.chmod(target, stat.S_IMODE(status.st_mode))


class SetAside(Step):
    """Set the original directories aside before the cluster mounts their copies."""

    title = f"rename the original directories to *{BACKUP_SUFFIX}"

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.active)
        self._listed = pair.site.contents

    def done(self) -> bool:
        """Return True if the cluster manages the site, and so may have mounted the directories."""
        # cibadmin is not used, because the cluster may not respond yet after a power cut.
        return self.node.test(f"grep -q 'id=\"{self._listed.resource('mounts')}\"' "
                              "/var/lib/pacemaker/cib/cib.xml")

    def apply(self) -> None:
        """Rename the directories."""
        self.node.call(set_aside, directories=list(self._listed.mounts), kept=self._listed.machine,
                       timeout=COPY_TIMEOUT)
