# SPDX-License-Identifier: GPL-2.0-or-later
"""The steps that transfer the single server's data to the mail disk, and commit the copy."""

from __future__ import annotations

import re
from typing import Sequence

from mailha.pair.copying import COPY_TIMEOUT
from mailha.pair.node import Node
from mailha.pair.paths import BACKUP_SUFFIX
from mailha.products.product import Volume
from mailha.services import contents
from mailha.services.contents import JOBS, MTA
from mailha.site.directories import originals
from mailha.site.docker import engine
from mailha.site.inventory import docker_storage
from mailha.site.model.model import Pair
from mailha.steps import corosync, drbd, homes, proofs, units
from mailha.steps.state import COMMITTED, MOVED, Uncommitted
from mailha.steps.step import Step
from mailha.tasks.setup.steps import data, holders

EMPTY_QUEUES = """disk=$(realpath "$1"); shift
for pattern; do
    for queue in "$disk"$pattern; do
        # A symbolic link in the copy may lead to the original queue.
        case $(realpath -eq "$queue") in "$disk"/*) find "$queue" -type f -delete ;; esac
    done
done"""
"""Deletes the files in those directories of a disk that match the patterns."""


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
        self.meter = data.CopyMeter(self.node)

    def progress(self) -> str:
        """Return how far the copy is."""
        return self.meter.describe()


class FirstCopy(CopyStep):
    """Copy the data while the site is running."""

    title = "copy the data to the mail disk while the site is running"

    def apply(self) -> None:
        """Copy all directories. The files from an earlier attempt are reused."""
        data.require_no_undone_pair(self.pair.nodes)
        data.require_no_alias(
            self.node, list(self.site.contents.mounts), self.site.contents.machine
        )
        self.copy.start_time = data.clock(self.node)
        with data.mounted(self.pair):
            for volume in self.site.volumes:
                _remove_stale(self.node, volume, self.site.contents.machine)
            listed = self.site.contents
            omitted = list(listed.machine)
            if engine.is_mail_server(listed):
                omitted += self.node.call(docker_storage.container_mounts)
            self.meter.expect(
                data.size(self.node, list(listed.mounts), omitted),
                [volume.place for volume in self.site.volumes],
            )
            data.copy(self.node, listed.mounts, omitted, meter=self.meter)


class StopSingleServer(Uncommitted):
    """Stop the site on the original node. Clients are locked out from here on."""

    title = "stop the site; clients are locked out from now on"

    def apply(self) -> None:
        """Stop the job schedulers first, then the MTA, then the mail server and the rest."""
        listed = self.site.contents
        active = units.running(self.node, listed.guarded)
        units.write_guards(self.node, listed)
        mta = self.site.mta.name if self.site.mta else listed.resource(MTA)
        for resource in (listed.resource(JOBS), mta, self.site.server[-1].name):
            units.stop(self.node, [name for name in active if listed.guarded.get(name) == resource])
        units.stop(self.node, listed.guarded)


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
        with data.mounted(self.pair):
            data.copy(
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


class DistributeContents(Uncommitted):
    """Write the site list for the rehearsal to both nodes, with the latest listeners."""

    title = "give both nodes the list of what moves with the mail"

    def apply(self) -> None:
        """Write the list."""
        for node in self.pair.nodes:
            node.write(contents.FILE, self.site.contents.to_json())


class DiscardRehearsal(CopyStep):
    """Make the copy identical to the stopped original again."""

    title = "discard what the rehearsal wrote"

    def apply(self) -> None:
        """Delete each file that a rehearsal has changed, and copy what is missing."""
        listed = self.site.contents
        with data.mounted(self.pair):
            for volume in self.site.volumes:
                _remove_extra_files(self.node, volume)
                _remove_changed_files(self.node, volume, self.copy.rehearsals)
            data.copy(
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
                find += ["!", "-name", data.escape_pattern(name)]
        node.run([*find, "-exec", "rm", "-rf", "{}", "+"], timeout=COPY_TIMEOUT)


def _remove_stale(node: Node, volume: Volume, kept: Sequence[str]) -> None:
    """Remove obsolete files from an earlier copy, because they may fill the disk."""
    _remove_extra_files(node, volume)
    only_delete = ["-r", "--existing", "--ignore-existing", "--delete", "--delete-excluded"]
    for directory in volume.directories:
        source = volume.place + directory
        if node.succeeds(["test", "-d", source]):
            rsync = ["rsync", *only_delete, *data.excludes(directory, kept)]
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
        with data.mounted(self.pair):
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
