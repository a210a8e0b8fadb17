# SPDX-License-Identifier: GPL-2.0-or-later
"""Add services and directories to a running pair, one service at a time, on the active node.

The site list is the file on both nodes that says which units and directories move with the mail.
A unit's guard is the systemd drop-in that keeps it from starting on the standby.
"""

from __future__ import annotations

import contextlib
import os
import shlex
from typing import Callable, Collection, Iterator, Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.cluster import Cluster
from mailha.pair.node import Node
from mailha.pair.paths import BACKUP_SUFFIX
from mailha.products.programs import Program
from mailha.services import contents
from mailha.services.contents import Contents
from mailha.site import messages, originals, render
from mailha.site import units as found_units
from mailha.site.model import Pair
from mailha.site.places import is_within
from mailha.steps import (
    cluster,
    configuration,
    data,
    holders,
    proofs,
    rehearsal,
    transitions,
    units,
)
from mailha.steps.step import Step

HOLD_DROP_IN = "zz-mailha-hold.conf"
"""A drop-in in /run that keeps a unit from being started while its data is being moved."""

MAIL = ""
"""Stands for the mail server and the MTA in the list of units that use a directory."""


@remote("adoption.units_using")
def units_using(
    machine: Machine, directories: Sequence[str], names: Sequence[str]
) -> dict[str, list[str]]:
    """Return which of the named units use each directory, plus MAIL if it holds messages."""
    users: dict[str, set[str]] = {directory: set() for directory in directories}
    owners = {directory: os.stat(directory).st_uid for directory in directories}
    for pid, unit in found_units.processes(machine):
        with contextlib.suppress(OSError):
            if unit in names:
                uid = os.stat(f"/proc/{pid}").st_uid
                paths = [
                    os.readlink(f"/proc/{pid}/cwd"),
                    *(path for path, _ in found_units.open_files(machine, pid)),
                ]
                for directory in directories:
                    if 0 != uid == owners[directory] or any(
                        is_within(path, [directory]) for path in paths
                    ):
                        users[directory].add(unit)
    for directory in directories:
        if any(messages.message_files(*folder) for folder in messages.walk(machine, [directory])):
            users[directory].add(MAIL)
    return {directory: sorted(names) for directory, names in users.items()}


def read_site_list(node: Node) -> Contents:
    """Return the site list of a node, or an empty list if the node has none."""
    return (
        contents.parse(node.run(f"cat {contents.FILE}"))
        if node.exists(contents.FILE)
        else Contents()
    )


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
        configuration.back_up(self.node, self._rows)
        return "\n".join(
            filter(
                None,
                [
                    configuration.configure(self._pair, self._rows),
                    configuration.copy(self._pair, self._pair.site.contents),
                ],
            )
        )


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
        free = int(self.node.run(f"df --output=avail --block-size=1M {place} | tail -n 1"))
        needed = data.size(self.node, list(adoption.sources), site.contents.machine)
        if free * 0.9 < needed < data.UNKNOWN_SIZE:
            raise errors.Failed(
                f"{errors.join_names(list(adoption.sources))} needs {needed} MiB, "
                f"and {place} has {free} MiB free",
                remedy="free space on the mail "
                "disk, or answer that the directory belongs to the machine",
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
        managed = {
            MAIL,
            *(unit.name for unit in site.contents.units if not unit.part),
        } - added_units
        self._stops_mail = not managed.isdisjoint(adoption.users)
        self._units = [name for name in adoption.users if name not in managed]
        stopped = [*self._units, *([site.title] if self._stops_mail else [])]
        self.title = f"mount {errors.join_names(list(adoption.sources))} from the mail disk" + (
            f"; {errors.join_names(stopped)} stops for a moment" if stopped else ""
        )

    def done(self) -> bool:
        """Return True if the directories have moved."""
        return self._adoption.is_listed()

    def apply(self) -> None:
        """Move the directories. The originals are valid until the site list names the copies."""
        adoption, site, node = self._adoption, self._site, self.node
        with self._mail_stopped() as require_stopped, self._units_stopped():
            _require_disk(adoption.pair)
            holders.require_none(node, list(adoption.sources), site.contents.machine)
            final_copy_time = data.clock(node)
            data.copy(node, adoption.sources, site.contents.machine, since=adoption.start_time)
            require_stopped()
            proofs.forget_all(node)
            renamed = self._switch_to_copies()
            for directory in renamed:
                # A program that keeps no file open was not stopped, and may have written to the
                # original since the final copy. Copy those files, too.
                old = shlex.quote(directory + BACKUP_SUFFIX)
                node.run(
                    f"find {old} -mindepth 1 -type f -newerct @{final_copy_time - 1} "
                    "-printf '%P\\0' | "
                    f"rsync -aAX --numeric-ids --update --from0 --files-from=- {old}/ "
                    f"{shlex.quote(directory)}/",
                    timeout=data.COPY_TIMEOUT,
                )
        adoption.pair.standby.call(
            originals.set_aside,
            kept=site.contents.machine,
            timeout=data.COPY_TIMEOUT,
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
                timeout=data.COPY_TIMEOUT,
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
            self.node.query(f"crm_resource --refresh --resource {mounts.name}")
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
        """Keep the units stopped, so that no socket, timer or monitor starts them."""
        active = units.running(self.node, self._units)
        try:
            self.node.run(
                f"""for unit in {shlex.join(self._units)}; do
    mkdir -p "/run/systemd/system/$unit.d"
    printf '[Unit]\\nConditionPathExists=!/\\n' >"/run/systemd/system/$unit.d/{HOLD_DROP_IN}"
done; systemctl daemon-reload""",
                timeout=units.RELOAD_TIMEOUT,
            )
            units.stop(self.node, self._units)
            yield
        finally:
            if self._may_start:
                release_units(self.node)
                units.start(self.node, active)

    @contextlib.contextmanager
    def _mail_stopped(self) -> Iterator[Callable[[], None]]:
        """Keep the mail services stopped through Pacemaker.

        The target-role is set by a rule that expires, so the services start again if this node
        dies. Yields a function that raises errors.Failed if they are still running.
        """
        site = self._site
        names = [
            resource.name
            for resource in filter(None, [site.server[-1], site.mta, site.database])
            if self._stops_mail and cluster.has_element(self.node, resource.name)
        ]

        def require_stopped() -> None:
            for name in names:
                if Cluster(self.node).locate(name):
                    raise errors.Failed(
                        f"Pacemaker is not keeping {name} stopped",
                        remedy="leave maintenance mode, and run 'mailha setup'",
                    )

        try:
            until = self.node.run("date -u -d '30 minutes' +%FT%TZ")
            for name in names:
                self.node.run(
                    "cibadmin --modify --xml-pipe --scope resources",
                    stdin=(
                        f'<primitive id="{name}"><meta_attributes id="{name}-hold" score="INFINITY">'
                        f'<rule id="{name}-hold-rule" score="0"><date_expression id="{name}-hold-date" '
                        f'operation="lt" end="{until}"/></rule><nvpair id="{name}-hold-role" '
                        'name="target-role" value="Stopped"/></meta_attributes></primitive>'
                    ),
                )
            if names:
                transitions.wait_for(self.node, names)
            yield require_stopped
        finally:
            for name in names:
                self.node.run(
                    f"cibadmin --delete --xml-text '<meta_attributes id=\"{name}-hold\"/>'"
                )
            if names:
                transitions.wait_for(self.node, names, [site.sync])


def release_units(node: Node) -> None:
    """Allow the units that were kept stopped to start again."""
    node.run(
        f"rm -f /run/systemd/system/*.d/{HOLD_DROP_IN}; systemctl daemon-reload",
        timeout=units.RELOAD_TIMEOUT,
    )


def _require_disk(pair: Pair) -> str:
    """Return where the last mail disk is mounted. Raises errors.Failed after a failover."""
    place = pair.site.volumes[-1].place
    if not pair.active.test(f"mountpoint -q {place}"):
        raise errors.Failed(
            f"the mail disk is no longer mounted on {pair.active.name}",
            remedy="run 'mailha setup' again",
        )
    return place


class CompleteSiteList(Step):
    """Give both nodes the complete list, including jobs, files, and units that have no data."""

    title = "give both nodes the list of what moves with the mail"

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.active)
        self._pair = pair

    def done(self) -> bool:
        """Return False: a run that was killed may have left a directory unmounted."""
        return False

    def apply(self) -> None:
        """Write the list, and remove the guards of the units that are no longer in it."""
        listed = self._pair.site.contents
        dropped = read_site_list(self.node).guarded.keys() - listed.guarded.keys()
        publish_site_list(self._pair, listed)
        rehearsal.call_agent(self.node, render.mounts(listed), "start")
        release_units(self.node)
        for node in self._pair.nodes:
            units.remove_guards(node, dropped)


class SyncWholeSite(Step):
    """Configure config-sync to copy all of /etc and /usr/local."""

    title = "configure config-sync to copy all of /etc and /usr/local"

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.active)
        self._resource = pair.site.sync
        self._command = f"crm_resource --resource {pair.site.sync}"

    def done(self) -> bool:
        """Return True if the resource uses the "site" profile."""
        return self.node.run(f"{self._command} --get-parameter profile") == "site"

    def apply(self) -> None:
        """Change the parameter. config-sync applies it without a restart of the mail services."""
        self.node.run(f"{self._command} --set-parameter profile --parameter-value site")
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
