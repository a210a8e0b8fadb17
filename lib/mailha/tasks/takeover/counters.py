# SPDX-License-Identifier: GPL-2.0-or-later
"""Raise the counters of a copy that may lack mail, before a client or a delivery reaches it.

hold.py keeps the services stopped meanwhile. After an interruption, a second run raises all
counters again, which only leaves a larger gap.
"""

from __future__ import annotations

import contextlib
import functools
import os
from typing import Collection, Iterator, Sequence

from mailha.check.outages import held_for_takeover
from mailha.cluster import constraints
from mailha.cluster.cib import Resource
from mailha.cluster.pacemaker import Status
from mailha.common import errors
from mailha.node.files import failure
from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.pair.copying import COPY_TIMEOUT
from mailha.pair.node import CommandFailed, local
from mailha.products import dumps
from mailha.products.catalog import of_resource
from mailha.products.counters import MANUAL, DatabaseCounters, continued
from mailha.site.backup import layout
from mailha.site.model import mail_service
from mailha.steps import counters, databases, transitions
from mailha.steps.placement import QUIET_POLLS
from mailha.steps.roles import ClusterStep
from mailha.tasks.takeover import hold

_STAYS_STOPPED = "the mail stays stopped until its message numbers are raised"


class RaiseCounters(ClusterStep):
    """Leave a gap after each counter of the mail servers that are held, and end the hold."""

    title = "raise the message numbers before the services start, so that none is used twice"

    def __init__(self, machine: Machine, here: str, ignored: Collection[str]) -> None:
        super().__init__(machine)
        self._here = here
        self._ignored = ignored

    def done(self) -> bool:
        """Return False: this step is only planned while it is due."""
        return False

    def apply(self) -> str:
        """Raise the counters. Name those that stay behind with the administrator's consent."""
        cib = self._cluster.configuration()
        held = held_for_takeover(cib)
        problems = []
        try:
            for mail in mail_service.find_all(cib):
                if mail.server in held:
                    problems += self._raise(layout.resources(cib, mail.server), held)
            warnings = counters.require_consent(problems, self._ignored)
        except counters.NotRaised as error:
            raise errors.Failed(
                f"{_STAYS_STOPPED}: {error.reason}",
                remedy=f"to start it now, run 'mailha takeover --ignore {counters.NAME}', and then "
                f"follow {MANUAL}",
            ) from None
        except errors.Failed as error:
            raise errors.Failed(
                f"{_STAYS_STOPPED}: {error.reason}",
                remedy=f"{error.remedy or 'fix that'}; then run 'mailha takeover' again. Or start "
                f"the mail with: {hold.RELEASE_COMMAND}, and follow {MANUAL}",
            ) from None
        hold.release(self._machine)
        return "\n".join(warnings)

    def _raise(self, resources: layout.BackupResources, held: Collection[str]) -> list[str]:
        self._wait_for_disks(resources, held)
        problems = raise_all(self._machine, resources, hold.age(self._machine))
        self._require_disks(self._status(), resources)
        return problems

    def _wait_for_disks(self, resources: layout.BackupResources, held: Collection[str]) -> None:
        """Wait until all that is not held has started. Raises errors.Failed without the disks."""
        names = [member.identifier for member in resources.members]
        awaited = constraints.needed_by(self._cluster.configuration(), names)
        disks = [disk.identifier for disk in resources.disks if not disk.is_stopped]
        for _ in range(QUIET_POLLS):
            transitions.wait_for(self.node, awaited)
            status = self._status()
            if all(status.places.get(name) for name in disks):
                break
        self._require_disks(status, resources)
        for name in held:
            if status.places.get(name):
                raise errors.Failed(f"'{name}' is running", remedy="'mailha why' shows the cause")

    def _require_disks(self, status: Status, resources: layout.BackupResources) -> None:
        node = layout.node_with_disks(status, resources.disks)
        if node != self._here:
            raise errors.Failed(f"{node} has the mail disk", remedy=f"log in to {node}")


def raise_all(machine: Machine, resources: layout.BackupResources, age: float) -> list[str]:
    """Leave a gap after each counter of a mail server, and flush its disks.

    Return the problems of the counters that stay behind. Raises errors.Failed.
    """
    points = layout.mount_points(machine, resources.disks, layout.read_site_list(machine))
    disks = [point for point, source in points.items() if not source]
    in_database = counters.counters_in_database(resources.members)
    problems: list[str] = []
    if in_database is None or in_database.has_folder_files:
        has_folders = raise_folders(machine, disks, points, age, problems)
        if not has_folders and not problems and in_database is None:
            if not _counts_in_files(resources.members) or has_other_uids(machine, disks, points):
                problems.append(counters.NO_FOLDERS)
    if in_database:
        problems += _raise_database(machine, resources.members, points, in_database, age)
    local(machine).run(["sync", "-f", *disks], timeout=COPY_TIMEOUT)
    return problems


def _counts_in_files(members: Sequence[Resource]) -> bool:
    """Return True for a mail server that has given out no UID as long as it has no such file."""
    return any(product.counter_files for product in filter(None, map(of_resource, members)))


def has_other_uids(machine: Machine, disks: Sequence[str], points: Collection[str]) -> bool:
    """Return True if some disks have numbered mail that raise_folders() does not find."""
    for disk in disks:
        with _tree(machine, disk, points) as tree:
            if tree.has_other_uids():
                return True
    return False


def raise_folders(
    machine: Machine, disks: Sequence[str], points: Collection[str], age: float, problems: list[str]
) -> bool:
    """Leave a gap in each folder on some disks. Return False if there is no folder.

    points: the mount points of the cluster. No folder must be found twice through one of them.
    """
    refused = set()
    has_folders = False
    for disk in disks:
        with _tree(machine, disk, points) as tree:
            for file in tree.read_all(problems):
                has_folders = has_folders or counters.FILES[file.name].is_of_folder
                try:
                    if not counters.raise_file(tree.top, file, continued(file.saved, None, age)):
                        refused.add(disk + file.folder)
                except OSError as error:
                    path = errors.printable(f"{disk}{file.folder}/{file.name}")
                    raise failure("change", path, error) from None
    problems += counters.skipped(refused)
    return has_folders


def _is_spared(disk: str, points: Collection[str], folder: str) -> bool:
    return disk + folder in points or os.path.basename(folder).startswith(layout.OF_RESTORE)


@contextlib.contextmanager
def _tree(machine: Machine, disk: str, points: Collection[str]) -> Iterator[counters.FolderTree]:
    """Yield the folders of an open disk. An unmount ends this process, and cannot hide them."""
    is_spared = functools.partial(_is_spared, disk, points)
    try:
        descriptor = os.open(machine.root + disk, os.O_DIRECTORY)
    except OSError as error:
        raise failure("open", disk, error) from None
    try:
        yield counters.FolderTree(disk, f"/proc/self/fd/{descriptor}", is_spared)
    finally:
        os.close(descriptor)


def _raise_database(
    machine: Machine,
    members: Sequence[Resource],
    points: Collection[str],
    in_database: DatabaseCounters,
    age: float,
) -> list[str]:
    """Leave a gap after each counter in a database. Return the problems. Raises errors.Failed."""

    def require_on_disk(directory: str) -> None:
        if not is_within(directory, points):
            raise CommandFailed(f"because {directory} is not on the mail disk")

    def change(name: str, statements: str) -> str:
        command = databases.as_owner(machine, name, "change", "", require_on_disk)
        return databases.change(machine, command, in_database.database, statements)

    if in_database.own_server:
        run = functools.partial(change, in_database.own_server)
    elif names := _running_servers(machine, members, in_database):
        run = functools.partial(databases.query, machine, names[0], in_database.database)
    else:
        problem = f"the cluster does not run {in_database.product}'s database"
        return [f"{problem}, so its counters are not raised"]
    try:
        in_database.raise_all(machine, run, {}, age)
    except errors.Failed as error:
        problem = f"cannot raise {in_database.product}'s counters {error.reason}"
        # The mail server may use another server, whose counters have not changed.
        if in_database.missing_text not in error.reason:
            raise errors.Failed(problem) from None
        return [problem]
    return []


def _running_servers(
    machine: Machine, members: Sequence[Resource], in_database: DatabaseCounters
) -> Sequence[str]:
    """Return the names of the database servers that may have these counters."""
    if not any(map(hold.is_mariadb, members)):
        return []
    kind = dumps.kind_of(in_database.kind)
    servers = layout.databases(machine, members, layout.read_site_list(machine))
    names = [server.name for server in servers if dumps.kind_of(server.name) is kind]
    return in_database.choose_servers(names or [in_database.kind])
