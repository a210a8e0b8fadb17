# SPDX-License-Identifier: GPL-2.0-or-later
"""Copy the site's directories to the mail disk. The originals are kept for a rollback.

"kept" always means the paths below those directories that stay on the machine and do not move.
"""

from __future__ import annotations

import contextlib
import os
import re
from typing import Iterator, Mapping, Sequence

from mailha.common import errors
from mailha.node import mounts
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.copying import FILES_VANISHED
from mailha.pair.node import CommandFailed, Node, shell
from mailha.pair.paths import BACKUP_SUFFIX
from mailha.products.product import Volume
from mailha.services.contents import SINGLE_FILE, SINGLE_UNIT
from mailha.site import originals, source_mounts
from mailha.site.model import Pair, Site
from mailha.steps import corosync, drbd, holders, homes, proofs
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

RSYNC = ("rsync", "-aHAXS", "--numeric-ids")

COPY_SELECTED = f"""from=$1 to=$2; shift 2
find "$from" "$@" -printf '%P\\0' |
    {" ".join(RSYNC)} --ignore-times --from0 --files-from=- "$from/" "$to/"
"""
"""Copies the files that an expression of find selects. There may be millions of them."""

FIRST_LINE = '"$@" 2>&1 | head -n 1'
"""Runs a command only until it has printed a line."""

EMPTY_QUEUES = """disk=$(realpath "$1"); shift
for pattern; do
    for queue in "$disk"$pattern; do
        # A symbolic link in the copy may lead to the original queue.
        case $(realpath -eq "$queue") in "$disk"/*) find "$queue" -type f -delete ;; esac
    done
done"""
"""Deletes the files in those directories of a disk that match the patterns."""


def size(node: Node, directories: Sequence[str], kept: Sequence[str] = ()) -> int:
    """Return the size of these directories in MiB, or UNKNOWN_SIZE.

    kept: paths to leave out.
    """
    if not directories:
        return 0
    excludes = [f"--exclude={path}" for path in kept if path.startswith("/")]
    du = ["du", "--total", "--summarize", "--block-size=1M", *excludes, "--", *directories]
    # du fails if a file vanishes, but still prints the total.
    total = re.search(r"(?m)^(\d+)\ttotal$", node.attempt(["timeout", "20", *du]).stdout)
    return int(total[1]) if total else UNKNOWN_SIZE


def require_space(
    node: Node, volumes: Sequence[Volume], capacities: Sequence[int], kept: Sequence[str]
) -> None:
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
                "belongs to the machine",
            )


def clock(node: Node) -> int:
    """Return the time on a node in seconds since 1970."""
    return int(node.run(["date", "+%s"]))


class CopyMeter:
    """Reports how far copy() is."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._places: Sequence[str] = ()
        self._total = self._used_before = 0
        self.position = ""

    def expect(self, mebibytes: int, places: Sequence[str]) -> None:
        """Also report how much the disks at these mount points have received."""
        self._used_before = self._used(places)
        self._total, self._places = mebibytes, places

    def _used(self, places: Sequence[str]) -> int:
        # A missing figure must not end the copy.
        rows = self._node.attempt(["df", "--output=used", "--block-size=1M", *places]).stdout
        return sum(map(int, rows.split()[1:]))

    def describe(self) -> str:
        """Return the progress, "" while nothing is being copied."""
        position = self.position
        if not position or not self._places:
            return position
        copied = max(0, self._used(self._places) - self._used_before)
        total = f" of about {self._total}" if copied <= self._total < UNKNOWN_SIZE else ""
        return f"{copied}{total} MiB copied; {position}"

    def finish(self) -> None:
        """End the reports. A later copy only compares most files, so its size is unknown."""
        self.position, self._places = "", ()


def copy(
    node: Node,
    sources: Mapping[str, str],
    kept: Sequence[str],
    *,
    since: int = 0,
    meter: CopyMeter | None = None,
) -> None:
    """Copy each directory to the mail disk, and delete all other files in its copy.

    The caller must have proof that it owns the copies: see mounted() and reserve().

    sources: for each directory, its path on the mail disk (later the source of its bind mount).
    kept: the paths that stay on the machine.
    since: the start time of an earlier copy, made while the services were running. Files changed
        since then are copied again, because the size and time that rsync compares may still match.

    Raises errors.Failed.
    """
    meter = meter or CopyMeter(node)
    for number, (directory, source) in enumerate(sources.items(), 1):
        meter.position = f"directory {number} of {len(sources)}, {directory}"
        node.run(["mkdir", "-p", source])
        _copy_differences(node, directory, source, kept, is_urgent=bool(since))
        if since:
            _copy_recent_files(node, directory, source, kept, since)
            node.run(["sync", "-f", source], timeout=COPY_TIMEOUT)
    meter.finish()


def _copy_differences(
    node: Node, directory: str, source: str, kept: Sequence[str], *, is_urgent: bool
) -> None:
    command = [*RSYNC, *_excludes(directory, kept), "--delete", f"{directory}/", f"{source}/"]
    if not is_urgent:
        command = ["ionice", "-c", "3", *command]
    try:
        _run_rsync(node, command)
    except CommandFailed:
        _run_rsync(node, command)  # a file that is truncated meanwhile makes rsync fail


def _copy_recent_files(
    node: Node, directory: str, source: str, kept: Sequence[str], since: int
) -> None:
    expression = []
    for path in kept:
        if path.startswith(f"{directory}/"):
            expression += ["-path", _escape_pattern(path), "-prune", "-o"]
    expression += ["-type", "f", "-newerct", f"@{since - MMAP_WRITE_DELAY}"]
    _run_rsync(node, shell(COPY_SELECTED, directory, source, *expression))


def _run_rsync(node: Node, command: Sequence[str]) -> None:
    result = node.attempt(command, timeout=COPY_TIMEOUT)
    if result.code not in (0, FILES_VANISHED):
        # rsync's first error line gives the cause.
        cause = result.stderr.strip().partition("\n")[0]
        raise CommandFailed(f"on {node.name}: {cause or 'rsync failed'}")


def _excludes(directory: str, kept: Sequence[str]) -> list[str]:
    """Return the rsync options that exclude the paths that stay on the machine."""
    return [
        f"--exclude={_escape_pattern(path[len(directory) :])}/**"
        for path in kept
        if path.startswith(f"{directory}/")
    ]


def _escape_pattern(path: str) -> str:
    """Return an rsync or find pattern that matches only this path."""
    return re.sub(r"([*?\[\\])", r"\\\1", path)


def require_no_undone_pair(nodes: Sequence[Node]) -> None:
    """Raise errors.Failed if a machine runs its site from the disk of an earlier pair.

    That is so even while the disk is not mounted: the site's directories are empty then.
    """
    for node in nodes:
        if node.exists(SINGLE_FILE):
            raise errors.Failed(
                f"{node.name} has its mail on the disk of an earlier pair, which {SINGLE_UNIT} "
                "mounts",
                remedy="move the mail off that disk first: see 'A new pair after --undo' "
                "in /usr/share/doc/mailha/docs/disks.md",
            )


@contextlib.contextmanager
def mounted(pair: Pair) -> Iterator[None]:
    """Keep the mail disks mounted on the original node. On error, the rollback unmounts them.

    Raises errors.Failed unless everything below their mount points may be deleted.
    """
    node = pair.active
    claim(pair, node)
    for volume in pair.site.volumes:
        if not node.succeeds(["mountpoint", "-q", volume.place]):
            node.run(["mkdir", "-p", volume.place])
            node.run(["mount", volume.device, volume.place])
        names = node.call(
            _list_disk,
            device=volume.device,
            place=volume.place,
            directories=list(pair.site.contents.mounts),
        )
        if MOVED in names or not proofs.owns_file_system(node, volume.device):
            if names:
                raise errors.Failed(
                    f"{volume.device} holds files that this setup may not delete: "
                    f"{errors.join_names(names)}",
                    remedy="run 'mailha setup' again; it asks before it erases the disk",
                )
            proofs.record(node, proofs.file_system(node, volume.device))
    yield
    unmount(pair.site, node)


@remote("data.list_disk")
def _list_disk(machine: Machine, device: str, place: str, directories: Sequence[str]) -> list[str]:
    """Return the top-level names on a mounted disk.

    Raises errors.Failed if the mount point shows any other disk, or if the site uses this one.
    """
    table, number = mounts.mounts(machine), os.stat(device).st_rdev
    own = table.find(os.path.realpath(place))
    is_expected = os.stat(place).st_dev == number and own.root == "/"
    foreign = table.below(own.mount_point) if is_expected else [own]
    if foreign:
        mount = foreign[0]
        raise errors.Failed(
            f"{mount.source} is mounted at {mount.mount_point}, where setup needs {device}",
            remedy="unmount it, and run 'mailha setup' again",
        )
    resolved = [os.path.realpath(directory) for directory in directories]
    for path in source_mounts.trees(table, resolved, ()):
        if table.find(path).device == own.device:
            raise errors.Failed(
                f"{path} is on {device} already, so it cannot be copied there",
                remedy="specify a different disk",
            )
    return [
        name
        for name in sorted(os.listdir(place))
        if name != "lost+found" or os.listdir(f"{place}/{name}")
    ]


def reserve(node: Node, sources: Mapping[str, str], kept: Sequence[str]) -> None:
    """Create the directories for copy() on a mail disk that is in use.

    Raises errors.Failed if one exists, and has files that the copy would destroy.
    """
    _require_no_alias(node, list(sources), kept)
    for directory, source in sources.items():
        node.run(["mkdir", "-p", source])
        subject = proofs.directory(node, source)
        compare = ["rsync", "-rl", "--dry-run", "--out-format=%n", f"{source}/", f"{directory}/"]
        is_own = proofs.has(node, subject)
        if not is_own and node.script(FIRST_LINE, *compare, timeout=COPY_TIMEOUT):
            raise errors.Failed(
                f"{source} exists on {node.name}, and has files that {directory} lacks",
                remedy="move it away, and run 'mailha setup' again",
            )
        proofs.record(node, subject)


def _require_no_alias(node: Node, directories: Sequence[str], kept: Sequence[str]) -> None:
    source_mounts.require_no_alias(
        node.call(source_mounts.aliases, directories=directories, kept=kept)
    )


def claim(pair: Pair, node: Node) -> None:
    """Ensure that only this node can write to the mail disks. No cluster enforces that yet."""
    peer = pair.standby if node is pair.active else pair.active
    for volume in pair.site.volumes:
        if peer.run(["findmnt", "--noheadings", "--source", volume.device], accept=(0, 1)):
            raise errors.Failed(
                f"{volume.device} is mounted on {peer.name}", remedy="unmount it there"
            )
    if pair.site.mirror:
        drbd.make_primary(node, peer)


def unmount(site: Site, node: Node) -> None:
    """Unmount the mail disks on a node, but no other disk in their place. Raises errors.Failed."""
    for volume in site.volumes:
        if _is_mounted(node, volume):
            node.run(["umount", volume.place], timeout=COPY_TIMEOUT)


def _is_mounted(node: Node, volume: Volume) -> bool:
    if not node.succeeds(["mountpoint", "-q", volume.place]):
        return False
    device = node.attempt(["mountpoint", "-x", volume.device])  # fails if the device is missing
    return device.stdout.strip() == node.run(["mountpoint", "-d", volume.place])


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
        self.meter = CopyMeter(self.node)

    def progress(self) -> str:
        """Return how far the copy is."""
        return self.meter.describe()


class FirstCopy(CopyStep):
    """Copy the data while the site is running."""

    title = "copy the data to the mail disk while the site is running"

    def apply(self) -> None:
        """Copy all directories. The files from an earlier attempt are reused."""
        require_no_undone_pair(self.pair.nodes)
        _require_no_alias(self.node, list(self.site.contents.mounts), self.site.contents.machine)
        self.copy.start_time = clock(self.node)
        with mounted(self.pair):
            for volume in self.site.volumes:
                _remove_stale(self.node, volume, self.site.contents.machine)
            listed = self.site.contents
            self.meter.expect(
                size(self.node, list(listed.mounts), listed.machine),
                [volume.place for volume in self.site.volumes],
            )
            copy(self.node, listed.mounts, listed.machine, meter=self.meter)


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
        _require_no_writer(self.pair)
        with mounted(self.pair):
            copy(
                self.node,
                self.site.contents.mounts,
                self.site.contents.machine,
                since=self.copy.start_time,
                meter=self.meter,
            )
            for volume in self.site.volumes:
                _remove_extra_files(self.node, volume)
                self.node.script(EMPTY_QUEUES, volume.place, *self._queues, timeout=COPY_TIMEOUT)


def _require_no_writer(pair: Pair) -> str | None:
    listed = pair.site.contents
    return holders.require_none(pair.active, list(listed.mounts), listed.machine)


class DiscardRehearsal(CopyStep):
    """Make the copy identical to the stopped original again."""

    title = "discard what the rehearsal wrote"

    def apply(self) -> None:
        """Delete each file that a rehearsal has changed, and copy what is missing."""
        listed = self.site.contents
        with mounted(self.pair):
            for volume in self.site.volumes:
                _remove_extra_files(self.node, volume)
                _remove_changed_files(self.node, volume, self.copy.rehearsals)
            copy(
                self.node,
                listed.mounts,
                listed.machine,
                since=self.copy.rehearsals[0][0],
                meter=self.meter,
            )


def _remove_changed_files(node: Node, volume: Volume, periods: Sequence[tuple[int, int]]) -> None:
    """Remove the files from a disk that were changed in one of these periods."""
    changed = ["-false"]
    for begin, end in periods:
        changed += ["-o", "-newerct", f"@{begin - 1}", "!", "-newerct", f"@{end + 1}"]
    command = ["find", volume.place, "-type", "f", "(", *changed, ")", "-delete"]
    node.run(command, timeout=COPY_TIMEOUT)


def _remove_extra_files(node: Node, volume: Volume) -> None:
    """Remove everything from a disk, even the agents' state files, but the copied directories."""
    spared = {"/lost+found", *volume.directories}
    parents: set[str] = set()
    for path in spared:
        parents.update(path[: slash.start()] for slash in re.finditer("/", path))
    for parent in sorted(parents):
        if not node.succeeds(["test", "-d", volume.place + parent]):
            continue
        find = ["find", volume.place + parent, "-mindepth", "1", "-maxdepth", "1"]
        for path in sorted(spared | parents):
            directory, _, name = path.rpartition("/")
            if name and directory == parent:
                find += ["!", "-name", _escape_pattern(name)]
        node.run([*find, "-exec", "rm", "-rf", "{}", "+"], timeout=COPY_TIMEOUT)


def _remove_stale(node: Node, volume: Volume, kept: Sequence[str]) -> None:
    """Remove obsolete files from an earlier copy, because they may fill the disk."""
    _remove_extra_files(node, volume)
    only_delete = ["-r", "--existing", "--ignore-existing", "--delete", "--delete-excluded"]
    for directory in volume.directories:
        source = volume.place + directory
        if node.succeeds(["test", "-d", source]):
            rsync = ["rsync", *only_delete, *_excludes(directory, kept)]
            # The copy that follows reports any error.
            node.attempt([*rsync, f"{directory}/", f"{source}/"], timeout=COPY_TIMEOUT)


class Commit(Uncommitted):
    """Pass the point of no return.

    mark: the id that distinguishes this setup from earlier ones.
    """

    title = "commit: from now on the mail disk holds the valid data"

    def __init__(self, pair: Pair, mark: str) -> None:
        super().__init__(pair.active, pair)
        self._mark = mark

    def apply(self) -> str | None:
        """Mark the disks as valid, release them for Pacemaker, and write the file COMMITTED."""
        note = _require_no_writer(self.pair)
        with mounted(self.pair):
            homes.add_standby_homes(self.pair)
            for volume in self.site.volumes:
                self.node.write(f"{volume.place}/{MOVED}", f"{self._mark}\n")
        if self.site.mirror:
            drbd.stop(self.pair.nodes, self.node)
        self.node.write(COMMITTED, "")
        return note


class SetAside(Step):
    """Set the original directories aside before the cluster mounts their copies."""

    title = f"rename the original directories to *{BACKUP_SUFFIX}"

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.active)
        self._listed = pair.site.contents

    def done(self) -> bool:
        """Return True if the cluster manages the site, and so may have mounted the directories."""
        # cibadmin is not used, because the cluster may not respond yet after a power cut.
        stored = self.node.read(f"{corosync.CIB}/cib.xml") or ""
        return f'id="{self._listed.resource("mounts")}"' in stored

    def apply(self) -> str | None:
        """Rename the directories, and report those that cannot be renamed."""
        directories = list(self._listed.mounts)
        proofs.forget_all(self.node)
        self.node.call(
            originals.set_aside,
            directories=directories,
            kept=self._listed.machine,
            timeout=COPY_TIMEOUT,
        )
        notes = [
            f"note: {directory} has a mount or a mounted subvolume, and keeps its name. Its old "
            f"files stay under the mail disk, and are visible while {self.node.name} is the standby"
            for directory in self.node.call(originals.with_mounts, directories=directories)
        ]
        return "\n".join(notes) or None
