# SPDX-License-Identifier: GPL-2.0-or-later
"""Copy the site's directories to the mail disk. The originals are kept for a rollback.

"kept" always means the paths below those directories that stay on the machine and do not move.
"""

from __future__ import annotations

import contextlib
import math
import os
import re
import shlex
from typing import Iterator, Mapping, Sequence

from mailha.common import errors
from mailha.node import labels, mounts
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.copying import COPY_TIMEOUT, EXACT_COPY, FILES_VANISHED
from mailha.pair.node import CommandFailed, Node, shell
from mailha.products.product import Volume
from mailha.services.contents import SINGLE_FILE, SINGLE_UNIT
from mailha.site.directories import disk_parents
from mailha.site.inventory import source_mounts
from mailha.site.model.model import Pair, Site
from mailha.steps import drbd, proofs
from mailha.steps.state import MOVED

UNKNOWN_SIZE = 1 << 40
"""The size that stands for "counting takes too long"."""

COUNT_TIMEOUT = 20.0
"""How long the size is counted while the administrator waits, in seconds."""

LOCKOUT_PER_MILLION = 3
"""The minutes for which a million files lock the clients out; bench/move measures it."""

MMAP_WRITE_DELAY = 60
"""Seconds for which a program may write through a memory map without changing the file's times."""

RSYNC = ("rsync", *EXACT_COPY)

COPY_SELECTED = f"""from=$1 to=$2; shift 2
find "$from" "$@" -printf '%P\\0' |
    {" ".join(RSYNC)} --ignore-times --from0 --files-from=- "$from/" "$to/"
"""
"""Copies the files that an expression of find selects. There may be millions of them."""

FIRST_LINE = '"$@" 2>&1 | head -n 1'
"""Runs a command only until it has printed a line."""


def size(
    node: Node, directories: Sequence[str], kept: Sequence[str] = (), timeout: float = COUNT_TIMEOUT
) -> int:
    """Return the size of these directories in MiB, or UNKNOWN_SIZE.

    kept: paths to leave out.
    """
    if not directories:
        return 0
    options = [f"--exclude={path}" for path in kept if path.startswith("/")]
    du = ["du", "--total", "--summarize", "--block-size=1M", *options, "--", *directories]
    # du exits with 1 if a file vanishes, but still prints the total. 124 is the timeout.
    command = ["timeout", f"{timeout:.0f}", *du]
    output = node.run(command, timeout=timeout + 60, accept=(0, 1, 124))
    total = re.search(r"(?m)^(\d+)\ttotal$", output)
    return int(total[1]) if total else UNKNOWN_SIZE


def require_space(
    node: Node, volumes: Sequence[Volume], capacities: Sequence[int], kept: Sequence[str]
) -> list[str]:
    """Raise errors.Failed if a disk is too small. Return a warning for each that may be.

    capacities: the size of each disk, in bytes.
    """
    warnings = []
    for volume, capacity in zip(volumes, capacities):
        needed = size(node, volume.directories, kept)
        if needed == UNKNOWN_SIZE:
            warnings.append(
                f"it is unknown whether the data fit into the {capacity >> 20} MiB of "
                f"{volume.device}, because they could not be measured in {COUNT_TIMEOUT:.0f} s; "
                f"run this on {node.name}: du -scm {shlex.join(volume.directories)}"
            )
        elif needed > capacity >> 20:
            raise errors.Failed(
                f"{volume.device} holds only {capacity >> 20} MiB, but {node.name} has {needed} "
                f"MiB in {errors.join_names(list(volume.directories))}",
                remedy="specify a larger disk or several disks, or answer that a large directory "
                "belongs to the machine",
            )
    return warnings


def describe_lockout(node: Node, directories: Sequence[str]) -> str:
    """Return the sentence about the length of the lockout.

    To count the files would take minutes, but their file systems know an upper limit.
    """
    output = node.attempt(["df", "--output=iused,source", "--", *directories]).stdout
    files = {}
    for count, device in re.findall(r"(?m)^ *(\d+|-) +(.+)$", output):
        files[device] = int(count) if count.isdigit() else 0
    if not files or not all(files.values()):  # Btrfs reports none
        return (
            f"Clients are locked out for about {LOCKOUT_PER_MILLION} minutes for each million "
            "files; their number is unknown."
        )
    millions = sum(files.values()) / 1e6
    if millions <= 1:
        return "Clients are locked out for a few minutes."
    return (
        f"Clients are locked out for about {math.ceil(millions * LOCKOUT_PER_MILLION)} minutes, if "
        f"most of the {millions:.1f} million files in the site's file systems move."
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
    for source in sources.values():
        node.run(["mkdir", "-p", source])
    if not since:
        node.call(disk_parents.close, sources=dict(sources))
    for number, (directory, source) in enumerate(sources.items(), 1):
        meter.position = f"directory {number} of {len(sources)}, {directory}"
        _copy_differences(node, directory, source, kept, is_urgent=bool(since))
        if since:
            _copy_recent_files(node, directory, source, kept, since)
            node.run(["sync", "-f", source], timeout=COPY_TIMEOUT)
    if not since:
        node.call(_label_parents, sources=dict(sources))
    meter.finish()


@remote
def _label_parents(machine: Machine, sources: Mapping[str, str]) -> None:
    """Label the directories above the copies, up to the top of the disk. A label there is kept."""
    for directory, source in sources.items():
        for original, path in labels.with_parents(directory, source):
            if not labels.read(machine.root + path):
                labels.copy(machine.root + original, machine.root + path)


def _copy_differences(
    node: Node, directory: str, source: str, kept: Sequence[str], *, is_urgent: bool
) -> None:
    command = [*RSYNC, *excludes(directory, kept), "--delete", f"{directory}/", f"{source}/"]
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
        if mounts.is_below(path, directory):
            expression += ["-path", escape_pattern(path), "-prune", "-o"]
    expression += ["-type", "f", "-newerct", f"@{since - MMAP_WRITE_DELAY}"]
    _run_rsync(node, shell(COPY_SELECTED, directory, source, *expression))


def _run_rsync(node: Node, command: list[str]) -> None:
    result = node.attempt(command, timeout=COPY_TIMEOUT, watched="the copy")
    if result.code not in (0, FILES_VANISHED):
        # rsync's first error line gives the cause.
        cause = result.stderr.strip().partition("\n")[0]
        raise CommandFailed(f"on {node.name}: {cause or 'rsync failed'}")


def excludes(directory: str, kept: Sequence[str]) -> list[str]:
    """Return the rsync options that exclude the paths that stay on the machine."""
    return [
        f"--exclude={escape_pattern(path[len(directory) :])}/**"
        for path in kept
        if mounts.is_below(path, directory)
    ]


def escape_pattern(path: str) -> str:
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
                "in /usr/share/doc/mailha/docs/one-machine.md",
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


@remote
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
    require_no_alias(node, list(sources), kept)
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


def require_no_alias(node: Node, directories: Sequence[str], kept: Sequence[str]) -> None:
    """Raise errors.Failed if a bind mount would become two separate copies."""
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
    # mountpoint exits with 1 or 32 if the device is missing.
    device = node.run(["mountpoint", "-x", volume.device], accept=(0, 1, 32))
    return device == node.run(["mountpoint", "-d", volume.place])
