# SPDX-License-Identifier: GPL-2.0-or-later
"""Add services and directories to a running pair, one service at a time, on the active node.

The site list is the file on both nodes that says which units and directories move with the mail.
A unit's guard is the systemd drop-in that keeps it from starting on the standby.
"""

from __future__ import annotations

import contextlib
import os
from typing import Collection, Iterator, Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.pair.calls import remote
from mailha.pair.cluster import Cluster
from mailha.pair.copying import COPY_TIMEOUT
from mailha.pair.node import CommandFailed, Node
from mailha.pair.paths import BACKUP_SUFFIX
from mailha.products.programs import Program
from mailha.services import contents
from mailha.services.contents import Contents
from mailha.site.directories import originals
from mailha.site.inventory import messages
from mailha.site.inventory.units import open_files, processes
from mailha.site.model.model import Pair
from mailha.site.render import render
from mailha.steps import cluster, configuration, proofs, retiring, transitions, units
from mailha.steps.step import Step
from mailha.tasks import unfinished
from mailha.tasks.extension import Extension
from mailha.tasks.setup.steps import data, holders, holding, program_settings, rehearsal

COPY_LATE_FILES = r"""find "$1" -mindepth 1 -type f -newerct "@$3" -printf '%P\0' |
rsync -aAX --numeric-ids --update --from0 --files-from=- "$1/" "$2/"
"""
"""Copies the files that have changed since the time $3 from the directory $1 to $2."""

MAIL = ""
"""Stands for the mail server and the MTA in the list of units that use a directory."""


@remote
def units_using(
    machine: Machine, directories: Sequence[str], names: Sequence[str]
) -> dict[str, list[str]]:
    """Return which of the named units use each directory, plus MAIL if it holds messages."""
    users: dict[str, set[str]] = {directory: set() for directory in directories}
    owners = {directory: os.stat(directory).st_uid for directory in directories}
    for pid, unit in processes(machine):
        if unit not in names:
            continue
        try:
            uid = os.stat(f"/proc/{pid}").st_uid
            paths = [path for path, _ in open_files(machine, pid)]
            paths.append(os.readlink(f"/proc/{pid}/cwd"))
        except OSError:  # the process has ended
            continue
        for directory in directories:
            is_owner = uid != 0 and uid == owners[directory]
            if is_owner or any(is_within(path, [directory]) for path in paths):
                users[directory].add(unit)
    for directory in directories:
        if any(messages.message_files(*folder) for folder in messages.walk(machine, [directory])):
            users[directory].add(MAIL)
    return {directory: sorted(names) for directory, names in users.items()}


def read_site_list(node: Node) -> Contents:
    """Return the site list of a node, or an empty list if the node has none."""
    text = node.read(contents.FILE)
    return Contents() if text is None else contents.parse(text)


def publish_site_list(pair: Pair, listed: Contents) -> None:
    """Write a site list to both nodes, and the guards of its units to the active node.

    The standby gets the list first. If it took over with the old list, it would run a newly added
    service on empty local data.
    """
    for node in (pair.standby, pair.active):
        node.write(contents.FILE, listed.to_json())
    units.write_guards(pair.active, listed)


class CreateSiteList(Step):
    """Write an empty site list for an existing pair, so that its new resources start idle."""

    title = "create the list of what moves with the mail"

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.active)
        self._pair = pair

    def done(self) -> bool:
        """Return True if both nodes have a list."""
        return all(node.exists(contents.FILE) for node in self._pair.nodes)

    def apply(self) -> None:
        """Write the list."""
        publish_site_list(
            self._pair, self._pair.site.contents._replace(units=(), guarded={}, mounts={})
        )


class ConfigurePrograms(Step):
    """Adjust the programs' settings for a pair, and copy the configuration to the standby.

    rows: the programs, as entries of the table in mailha.products.programs.
    """

    title = "adjust the settings that a pair needs, and copy them to the other node"

    def __init__(self, pair: Pair, rows: Sequence[Program]) -> None:
        super().__init__(pair.active)
        self._pair = pair
        self._rows = rows

    def done(self) -> bool:
        """Return False: the scripts skip any change that has already been made."""
        return False

    def apply(self) -> str:
        """Back up the files, change them, and copy them to the standby."""
        program_settings.back_up(self.node, self._rows)
        remarks = [
            program_settings.configure(self._pair, self._rows),
            configuration.copy(self._pair, self._pair.site.contents),
        ]
        return "\n".join(remark for remark in remarks if remark)


class Adoption:
    """Directories that move to the mail disk together, because the same units use them.

    users: those units.
    start_time: when the first copy of the directories began.
    """

    def __init__(self, pair: Pair, directories: Sequence[str], users: Collection[str]) -> None:
        self.pair = pair
        self.sources = {path: pair.site.contents.mounts[path] for path in directories}
        self.users = users
        self.start_time = 0

    def is_listed(self) -> bool:
        """Return True if the directories are in the active node's list."""
        return read_site_list(self.pair.active).mounts.keys() >= self.sources.keys()


class CopyDirectories(Step):
    """Copy directories to the mail disk while their services are running."""

    def __init__(self, adoption: Adoption) -> None:
        super().__init__(adoption.pair.active)
        self._adoption = adoption
        self._meter = data.CopyMeter(self.node)
        self.title = f"copy {errors.join_names(list(adoption.sources))} to the mail disk"

    def done(self) -> bool:
        """Return True if the directories have moved."""
        return self._adoption.is_listed()

    def apply(self) -> None:
        """Copy the directories. Raises errors.Failed if too little space would be left."""
        adoption, site = self._adoption, self._adoption.pair.site
        place = _require_disk(adoption.pair)
        free = int(self.node.run(["df", "--output=avail", "--block-size=1M", place]).split()[-1])
        # Count to the end: a copy that fills this disk would stop the mail.
        needed = data.size(self.node, list(adoption.sources), site.contents.machine, COPY_TIMEOUT)
        if free * 0.9 < needed < data.UNKNOWN_SIZE:
            raise errors.Failed(
                f"{errors.join_names(list(adoption.sources))} needs {needed} MiB, "
                f"and {place} has {free} MiB free",
                remedy="free space on the mail disk, or answer that the directory belongs to the "
                "machine",
            )
        data.reserve(self.node, adoption.sources, site.contents.machine)
        adoption.start_time = data.clock(self.node)
        self._meter.expect(needed, [place])
        data.copy(self.node, adoption.sources, site.contents.machine, meter=self._meter)

    def progress(self) -> str:
        """Return how far the copy is."""
        return self._meter.describe()


class MountDirectories(Step):
    """Stop the units that use the directories, mount the copies, and restart the units."""

    interruptible = False

    def __init__(self, adoption: Adoption) -> None:
        super().__init__(adoption.pair.active)
        self._adoption = adoption
        self._site = site = adoption.pair.site
        self._may_start = True
        # A unit with a resource of its own is stopped through Pacemaker, unless it is being added.
        added_units = site.contents.guarded.keys() - read_site_list(self.node).guarded.keys()
        with_resource = {unit.name for unit in site.contents.units if not unit.part}
        managed = {MAIL, *with_resource} - added_units
        self._stops_mail = not managed.isdisjoint(adoption.users)
        self._units = [name for name in adoption.users if name not in managed]
        stopped = list(self._units)
        if self._stops_mail:
            stopped.append(site.title)
        self.title = f"mount {errors.join_names(list(adoption.sources))} from the mail disk"
        if stopped:
            self.title += f"; {errors.join_names(stopped)} stops for a moment"

    def done(self) -> bool:
        """Return True if the directories have moved."""
        return self._adoption.is_listed()

    def apply(self) -> None:
        """Move the directories. The originals are valid until the site list names the copies."""
        adoption, site, node = self._adoption, self._site, self.node
        resources = self._mail_resources() if self._stops_mail else []
        with holding.resources_stopped(node, resources, site.sync), self._units_stopped():
            _require_disk(adoption.pair)
            holders.require_none(node, list(adoption.sources), site.contents.machine)
            final_copy_time = data.clock(node)
            data.copy(node, adoption.sources, site.contents.machine, since=adoption.start_time)
            holding.require_stopped(node, resources)
            proofs.forget_all(node)
            renamed = self._switch_to_copies()
            for directory in renamed:
                # A program that keeps no file open was not stopped, and may have written to the
                # original since the final copy. Copy those files, too.
                original, since = directory + BACKUP_SUFFIX, str(final_copy_time - 1)
                node.script(COPY_LATE_FILES, original, directory, since, timeout=COPY_TIMEOUT)
        adoption.pair.standby.call(
            originals.set_aside,
            kept=site.contents.machine,
            timeout=COPY_TIMEOUT,
            directories=[directory for directory in adoption.sources if directory != "/home"],
        )

    def _switch_to_copies(self) -> list[str]:
        """Add the copies to the site list and mount them. Return the renamed originals."""
        adoption, listed = self._adoption, self._site.contents
        try:
            publish_site_list(adoption.pair, self._extend_site_list(read_site_list(self.node)))
        except errors.Failed:
            if adoption.is_listed():
                self._mount()
            raise
        try:
            return self.node.call(
                originals.set_aside,
                directories=list(adoption.sources),
                kept=listed.machine,
                timeout=COPY_TIMEOUT,
            )
        finally:
            self._mount()

    def _mount(self) -> None:
        """Mount the copies. If that fails, no unit must start on the empty mount points."""
        mounts = render.mounts(self._site.contents)
        self._may_start = False
        try:
            rehearsal.call_agent(self.node, mounts, "start")
        except errors.Failed as error:
            # Make Pacemaker probe the resource and see the failure. It then recovers the mounts
            # before it starts the mail service.
            with contextlib.suppress(CommandFailed):
                Cluster(self.node).resource(mounts.name, "--refresh")
            raise errors.Failed(
                error.reason,
                remedy="the services that use the directory stay "
                "stopped; fix the cause, and run 'mailha setup'",
            ) from None
        self._may_start = True

    def _extend_site_list(self, listed: Contents) -> Contents:
        """Return the site list with these directories and their units added."""
        complete_list = self._site.contents
        added = [unit for unit in complete_list.units if unit.name in self._units and unit.part]
        names = {unit.name for unit in added}
        return listed._replace(
            units=[*(unit for unit in listed.units if unit.name not in names), *added],
            guarded={**listed.guarded, **{name: complete_list.guarded[name] for name in names}},
            mounts={**listed.mounts, **self._adoption.sources},
            machine=complete_list.machine,
            mount_options=complete_list.mount_options,
        )

    @contextlib.contextmanager
    def _units_stopped(self) -> Iterator[None]:
        """Keep the units stopped, and then start those that were running."""
        active = units.running(self.node, self._units)
        try:
            holding.hold_units(self.node, self._units)
            yield
        finally:
            if self._may_start:
                holding.release_units(self.node)
                units.start(self.node, active)

    def _mail_resources(self) -> list[str]:
        """Return the mail server, the MTA and the database, as far as the cluster has them."""
        names = []
        for resource in (self._site.server[-1], self._site.mta, self._site.database):
            if resource and cluster.has_element(self.node, resource.name):
                names.append(resource.name)
        return names


def _require_disk(pair: Pair) -> str:
    """Return where the last mail disk is mounted. Raises errors.Failed after a failover."""
    place = pair.site.volumes[-1].place
    if not pair.active.succeeds(["mountpoint", "-q", place]):
        raise errors.Failed(
            f"the mail disk is no longer mounted on {pair.active.name}",
            remedy="run 'mailha setup' again",
        )
    return place


class CompleteSiteList(Step):
    """Give both nodes the complete list, including jobs, files, and units that have no data."""

    title = "give both nodes the list of what moves with the mail"

    def __init__(self, extension: Extension) -> None:
        super().__init__(extension.pair.active)
        self._pair = extension.pair
        self._retired, self._reassigned = extension.retired, extension.reassigned

    def done(self) -> bool:
        """Return False: a run that was killed may have left a directory unmounted."""
        return False

    def apply(self) -> str:
        """Write the list, and remove the guards of the units that are no longer in it."""
        listed = self._pair.site.contents
        publish_site_list(self._pair, listed)
        rehearsal.call_agent(self.node, render.mounts(listed), "start")
        holding.release_units(self.node)
        remarks = []
        for node in self._pair.nodes:
            units.remove_guards(node, self._reassigned)
            remarks += retiring.remove_guards(node, self._retired)
        units.start(self._pair.standby, [name for name in self._reassigned if name in listed.both])
        return "\n".join(remarks)


class SyncWholeSite(Step):
    """Configure config-sync to copy all of /etc and /usr/local."""

    title = "configure config-sync to copy all of /etc and /usr/local"

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.active)
        self._resource = pair.site.sync
        self._cluster = Cluster(pair.active)

    def done(self) -> bool:
        """Return True if the resource uses the "site" profile."""
        return self._cluster.resource(self._resource, "--get-parameter", "profile") == "site"

    def apply(self) -> None:
        """Change the parameter. config-sync applies it without a restart of the mail services."""
        # With this parameter the pair counts as converted, but SwitchoverTest is still to come.
        unfinished.note(self.node, unfinished.CONVERSION, unfinished.UNTESTED)
        self._cluster.resource(
            self._resource, "--set-parameter", "profile", "--parameter-value", "site"
        )
        transitions.wait_for(self.node, [self._resource])


class SwitchoverTest(cluster.Switchover):
    """Verify that the whole site runs on the standby, and switch back if it does not."""

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.standby, pair.site)
        self._pair = pair

    def apply(self) -> None:
        """Switch over, and compare the listeners with those of the previous active node."""
        super().apply()
        try:
            rehearsal.require_listeners(self.node, self._pair.site.contents)
        except errors.Failed as error:
            cluster.Switchover(self._pair.active, self._pair.site).apply()
            raise errors.Failed(
                f"{error}. {self._pair.active.name} is the active node again"
            ) from None
        unfinished.forget(self.node, unfinished.CONVERSION)
