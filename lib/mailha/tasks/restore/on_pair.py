# SPDX-License-Identifier: GPL-2.0-or-later
"""Restore the data of a running pair. Its configuration and its queues stay.

A ban that does not expire keeps the services stopped, so they never start on half of the data, even
after a failover. If a step fails, the previous data return.
"""

from __future__ import annotations

import os
from typing import Collection, Iterator

from mailha.cluster.cib import all_resources
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.pair.cluster import Cluster
from mailha.products.catalog import in_cluster
from mailha.products.dumps import kind_of
from mailha.services import release
from mailha.site.addresses import addresses
from mailha.site.backup import layout
from mailha.site.docker import engine
from mailha.site.inventory import docker_storage
from mailha.steps import runner, transitions, units, users
from mailha.steps.counters import NAME as COUNTERS
from mailha.steps.runner import Reporter
from mailha.steps.step import Step
from mailha.tasks import roles
from mailha.tasks.restore import counters, directories, places, queues, record, repair
from mailha.tasks.restore.extracted import UNDONE, WORK, ExtractedBackup
from mailha.tasks.restore.record import Restore, RestoreRecord

_BANNED = "banned"
"""In the record: the services may have been stopped."""

_COMPLETE = "complete"
"""In the record: the data are whole, and the services may have started on them."""


class PairRestore(Restore):
    """A restore on the node that has the mail disks. server: the value of --server."""

    _is_repair_needed = True
    _repair_error: errors.Failed | None = None

    def __init__(self, machine: Machine, server: str = "") -> None:
        super().__init__(machine)
        view = roles.select_server(roles.read_view(machine), server)
        self._view = view
        self._cib = view.situation.cib
        self._cluster = Cluster(self.node)
        self._resources = layout.resources(self._cib, view.service.server)
        self._ban = layout.ban_name(self._cib, layout.RESTORE_BAN, view.service.server)
        self._stopped = [*self._resources.services, *self._resources.jobs]
        node = layout.node_with_disks(view.situation.status, self._resources.disks)
        if node != view.situation.here:
            raise errors.Failed(
                f"{node} has the mail disk",
                remedy="run this command there; a backup must be extracted on that node",
            )
        self._site = layout.read_site_list(machine)
        self._points = layout.mount_points(machine, self._resources.disks, self._site)
        self._disks = sorted(point for point, source in self._points.items() if not source)

    def unfinished(self) -> RestoreRecord | None:
        """Return the record of a restore that has begun."""
        for name in directories.existing(self._disks[0], WORK):
            with directories.own(self._disks[0], name) as work:
                if restore_record := record.read(work):
                    return restore_record
        return None

    def save(self) -> None:
        """Write the record to the mail disk."""
        with places.work_directory(self.record, self._disks[0]) as work:
            record.write(work, self.record)

    def hold_disks(self) -> None:
        """Make a failover end this process, which would otherwise write below the mount points."""
        for disk in self._disks:
            os.open(disk, os.O_DIRECTORY)

    def plan(self, backup: ExtractedBackup) -> Iterator[str]:
        """Complete a new record. Yield what the administrator must know."""
        self._require_stoppable()
        common_points = [path for path in backup.facts.points if path in self._points]
        data_points = sorted(path for path in common_points if layout.has_data(path))
        needed_paths = [path for path in backup.facts.paths if is_within(path, data_points)]
        yield from backup.require_paths(needed_paths)
        restored = [path for path in data_points if backup.has(path)]
        self._require_same_site(backup, restored)
        backup.newer_products(self.machine)
        self.record.queues = self._present_queues(backup)
        spared = [*self._points, *self._points.values(), *self._site.machine, backup.directory]
        kept_queues = [*self.record.queues, *queues.shared(self._cib)]
        spared += kept_queues
        for path in restored:
            if not is_within(path, kept_queues):
                source = self._points[path] or path
                copy = backup.directory + path
                place = places.new_place(self.machine, path, source, spared, copy)
                self.record.places.append(place)
        remedy = "enlarge the disk with 'mailha grow'"
        places.require_room(self.machine, self.record, backup.facts, remedy)
        yield (
            f"These directories return to {backup.title}: {' '.join(restored)}. Mail that was "
            "delivered later stays in the data that are set aside. The queue and /etc are kept. "
            "Users get no mail while the services are stopped. A finished restore cannot be undone "
            "with --undo."
        )
        other_points = {*self._points, *backup.facts.points}.difference(restored)
        others = [path for path in other_points if layout.has_data(path)]
        if others:
            yield (
                "warning: these directories are not restored, because either the backup or the "
                f"pair lacks them: {' '.join(sorted(others))}"
            )

    def _require_stoppable(self) -> None:
        status = self._cluster.status()
        for name in (self._view.service.server, *self._resources.unstoppable):
            layout.require_stoppable(status, name, self._stopped)
        if units.running(self.node, [f"{layout.UNIT}.service"]):
            raise errors.Failed(
                "a backup is running",
                remedy=f"wait for it, or abort it with 'systemctl stop {layout.UNIT}'",
            )

    def _require_same_site(self, backup: ExtractedBackup, restored: list[str]) -> None:
        remedy = "restore it on a fresh machine, and copy what you need from there"
        if not restored and self._view.service.has_buddies:
            raise errors.Failed(
                f"this is no backup of {self._view.service.group}", remedy="check --server"
            )
        if not restored:
            raise errors.Failed("the backup has no directory of this pair", remedy=remedy)
        present = layout.databases(self.machine, self._resources.members, self._site)
        present_names = {database.name for database in present}
        for name in sorted(backup.facts.dumps.keys() - present_names):
            # The directory of another PostgreSQL release would take the present one's place.
            has_other_release = any(kind_of(name) is kind_of(other) for other in present_names)
            if self._site.group and has_other_release:
                raise errors.Failed(f"the backup is of {name}, which the pair lacks", remedy=remedy)
        if backup.has("/etc"):
            owners = set(map(backup.owner_of, restored))
            uids = users.read(self.node).uids
            for name, uid in users.read(self.node, backup.directory).uids.items():
                has_other_uid_here = uids.get(name, uid) != uid
                if uid in owners and has_other_uid_here:
                    raise errors.Failed(
                        f"{name} has uid {uid} in the backup, but {uids[name]} here", remedy=remedy
                    )

    def _present_queues(self, backup: ExtractedBackup) -> list[str]:
        queues.require_holdable(self.machine, backup)
        known = queues.in_backup(backup)
        running = []
        if engine.is_mail_server(self._site) and engine.is_running(self.machine):
            running = [queue for _, queue in docker_storage.queues(self.machine) if queue]
        for queue in running:
            is_in_backup = backup.has(os.path.dirname(queue))
            if not is_in_backup and any(queues.files(queue)):
                problem = f"{queue} has messages, but the backup's containers have another queue"
                backup.refuse("queue", problem, "wait until they have left", "leave them there")
        return queues.find(self.machine, self._cib, [*known, *running])

    def steps(self, backup: ExtractedBackup) -> list[Step]:
        """Return the steps of the restore, in their order."""
        # While the mail is running.
        steps = [places.copy_step(self, backup)]

        # Exchange the data. A run that continues must not stop a site that has new mail.
        if not self.may_have_served():
            may_be_stopped = _BANNED in self.record.done
            if not may_be_stopped:
                steps += counters.steps_before_stop(self, backup)
            steps.append(self._stop_step())
            steps += places.exchange_steps(self, backup)
        title = "hold the queued mail, because the backup may lack its recipients"
        steps.append(self.step(_COMPLETE, title, lambda: self._complete(backup)))

        # Serve again.
        self._is_repair_needed = repair.is_needed(self.machine, backup)
        if self._is_repair_due():
            # Dovecot's repair needs the running server. A job such as a purge must not precede it.
            jobs = self._resources.jobs
            steps += [
                self.step("", "start the services, without the jobs", lambda: self._start(jobs)),
                self.step("", repair.TITLE, lambda: self._repair(backup)),
                self._release_step(),
                self.step("", "start the jobs", self._start_jobs),
            ]
        else:
            steps += [self._start_step(), self._release_step()]
        steps.append(self._clean_up_step())
        return steps

    def _complete(self, backup: ExtractedBackup) -> None:
        """Let newer software open the restored data, and hold the queued mail."""
        newer = backup.newer_products(self.machine)
        for name, product in in_cluster(self._cib).items():
            if product in newer and name in self._stopped:
                release.accept(self.machine, name, newer[product])
        self._hold_queue()

    def _is_repair_due(self) -> bool:
        return self._is_repair_needed and repair.NAME not in self.record.done

    def _repair(self, backup: ExtractedBackup) -> str | None:
        """Keep a failure for _start_jobs(), so that the queued mail does not wait too."""
        step = self.step(repair.NAME, "", lambda: repair.before_jobs(self.machine, backup))
        try:
            return step.apply()
        except errors.Failed as error:
            self._repair_error = error
        return None

    def _start_jobs(self) -> None:
        if self._repair_error:
            raise self._repair_error
        self._start()

    def may_have_served(self) -> bool:
        """Return True if the services may have started on the restored data."""
        return _COMPLETE in self.record.done

    def undo_steps(self) -> list[Step]:
        """Return the steps that bring the previous data back."""
        node = self.node
        restore_record = self.record
        may_be_stopped = _BANNED in restore_record.done
        if not may_be_stopped:  # so no data have moved
            return [self._clean_up_step()]
        steps = []
        has_previous_data_again = "move-back" in restore_record.done
        if not has_previous_data_again:
            steps.append(self._stop_step())
        # Until that step is done, whatever the places hold is a part of the previous data.
        has_set_all_aside = places.SET_ASIDE in restore_record.done
        if has_set_all_aside:
            title = f"move the restored data to {places.asides(restore_record, UNDONE)}"
            steps.append(
                self.step("move-out", title, lambda: places.move_out(node, restore_record, UNDONE))
            )
        title = "bring the previous data back"
        steps.append(self.step("move-back", title, lambda: places.move_back(node, restore_record)))
        return [*steps, self._start_step(), self._release_step(), self._clean_up_step()]

    def recover(self, error: errors.MailhaError, say: Reporter) -> str:
        """Undo a restore that has failed. Return the error, followed by the result."""
        if self.record.is_undoing:
            return str(error)
        try:
            if self.may_have_served():
                waiting_jobs = self._resources.jobs if self._is_repair_due() else []
                self._ban_only(waiting_jobs)
                return f"{error}. The pair has the restored data; 'mailha restore' finishes"
            self._require_disks()
            self.record.is_undoing = True
            self.save()
            runner.run(self.undo_steps(), say)
        except errors.MailhaError as outcome:
            return f"{error}. After that: {outcome}. 'mailha status' shows how to continue"
        return f"{error}. The pair has its previous data"

    def _require_disks(self) -> None:
        node = layout.node_with_disks(self._cluster.status(), self._resources.disks)
        if node != self._view.situation.here:
            raise errors.Failed(f"the mail disk has moved to {node}")

    def _stop_step(self) -> Step:
        def stop() -> None:
            self._require_stoppable()
            self.record.done.append(_BANNED)
            self.save()
            self._cluster.add_constraint(layout.restore_ban(self._stopped, self._ban))
            transitions.wait_for(self.node, self._stopped)
            status = self._cluster.status()
            still_running = [name for name in self._stopped if status.places.get(name)]
            if still_running:
                raise errors.Failed(
                    f"'{still_running[0]}' did not stop", remedy="'mailha why' shows the cause"
                )
            self._require_disks()

        return self.step("", "stop the services, the MTA and the jobs", stop)

    def _hold_queue(self) -> None:
        def note(identifiers: list[str]) -> None:
            self.record.held += identifiers
            self.save()

        on_disk = [queue for queue in self.record.queues if is_within(queue, self._points)]
        queues.hold(self.machine, on_disk, note)

    def _start_step(self) -> Step:
        return self.step("", "start the services", self._start)

    def _release_step(self) -> Step:
        floating = addresses.of_site(list(all_resources(self._cib)))
        address = addresses.ip_of(floating[0]) if floating else "127.0.0.1"
        return self.step(
            "release",
            "release the mail for the users whom the site has",
            lambda: queues.release(self.machine, self.record.held, address),
        )

    def _clean_up_step(self) -> Step:
        disks = self._disks[::-1]  # the first disk has the record, which must go last
        return self.step("", "clean up", lambda: places.remove_work(self.node, disks))

    def _ban_only(self, banned: Collection[str]) -> None:
        if banned:
            self._cluster.replace_constraint(layout.restore_ban(banned, self._ban))
        else:
            self._cluster.delete("rsc_location", self._ban)

    def _start(self, banned: Collection[str] = ()) -> None:
        server = self._view.service.server
        for name in {failure.resource for failure in self._cluster.status().failures}:
            if name in self._stopped:  # the previous data may have caused the failure
                self._cluster.resource(name, "--cleanup")
        self._ban_only(banned)
        members = self._resources.members
        transitions.wait_for(self.node, self._stopped, [member.identifier for member in members])
        is_disabled = any(member.is_stopped for member in members if member.identifier == server)
        has_started = self._cluster.locate(server) and server not in self._cluster.status().partial
        if not has_started and not is_disabled and not self.record.is_undoing:
            raise errors.Failed(
                f"'{server}' does not start with the restored data",
                remedy="fix the cause that 'mailha status' shows, or bring the previous data back "
                f"with 'mailha restore --undo --ignore {COUNTERS}'",
            )
        self._require_disks()
