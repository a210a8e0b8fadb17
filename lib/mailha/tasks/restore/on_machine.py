# SPDX-License-Identifier: GPL-2.0-or-later
"""Make a single server from a backup, on a fresh machine.

The machine gets what a standby would get, and the data. So it keeps its own name, network and keys,
and gets neither the cluster's files nor the guards.
"""

from __future__ import annotations

import contextlib
import functools
import json
import os
from typing import Callable, Iterator, Mapping

from mailha.common import errors
from mailha.node import mounts
from mailha.node.mounts import is_within
from mailha.products import programs
from mailha.products.mariadb import data_directory
from mailha.products.postfix import integrity
from mailha.products.postfix.agent import DEFAULT_QUEUE
from mailha.services import contents
from mailha.services.contents import JOBS, MTA, RESTORED, RESTORED_SITE
from mailha.site.backup import layout
from mailha.site.inventory.places import ALWAYS_MOVING, is_volume
from mailha.steps import configuration, queue_mounts, skeleton, sudo_rules, units, users
from mailha.steps.step import Step
from mailha.sync import accounts
from mailha.sync.account_files import administrators
from mailha.tasks import preflight
from mailha.tasks.restore import (
    address,
    databases,
    isolation,
    older_backups,
    places,
    queues,
    record,
    repair,
    services,
    software,
    spare_site,
    trial,
)
from mailha.tasks.restore.extracted import ExtractedBackup
from mailha.tasks.restore.record import Restore, RestoreRecord

DIRECTORY = os.path.dirname(RESTORED)

REPAIR_PATIENCE = 45.0
"""Seconds for which the users of a takeover wait for a service that needs the network."""


class MachineRestore(Restore):
    """A restore on a machine without a cluster."""

    replaces_live_data = False

    def unfinished(self) -> RestoreRecord | None:
        """Return the record of a restore that has begun."""
        return record.read(self.machine.root + DIRECTORY)

    def save(self) -> None:
        """Write the record."""
        self.node.make_directory(DIRECTORY)
        record.write(self.machine.root + DIRECTORY, self.record)

    def plan(self, backup: ExtractedBackup) -> Iterator[str]:
        """Complete a new record. Yield what the administrator must know."""
        self.require_fresh()
        yield from backup.require_paths(backup.facts.paths)
        if not backup.site.group:
            raise errors.Failed(
                f"the backup lacks {contents.FILE}, so the site's units and packages are unknown",
                remedy="build the cluster again as before, and run this command on its active node",
            )
        self._choose_places(backup)
        remedy = "mount a larger disk there, or extract the backup to another disk"
        if not self.record.replaces_previous_copy:
            places.require_room(self.machine, self.record, backup.facts, remedy)
        directories = " ".join(place.path for place in self.record.places)
        yield f"This machine becomes the mail server. It gets from {backup.title}: {directories}"
        changes = users.plan(self.node, self.node, backup=backup.directory)
        if changes.renumber:
            yield f"These accounts get new ids: {', '.join(changes.renumber)}."
        yield from software.plan(self.machine, backup, self.record)
        for text in sudo_rules.describe(backup.sudo_rules):
            yield f"sudo, for the site's accounts: {text}"
        left_out = {*backup.site.machine, *backup.facts.software.get("snaps", ())}
        left_out.update(*backup.site.local.values())
        if left_out:
            yield f"These belonged to a machine, and are not restored: {' '.join(sorted(left_out))}"
        if backup.facts.new_units:
            new_units = errors.join_names(backup.facts.new_units)
            yield (
                f"warning: the pair has run {new_units} only since its last 'mailha "
                "setup'. Such a unit starts only with --pair-is-gone, and may lack its data"
            )
        yield from older_backups.warnings_for_fresh_machine(backup.facts, backup.site)

    def require_fresh(self) -> None:
        """Raise errors.Failed if this machine has a mail server of its own."""
        if preflight.has_mail_server(self.machine):
            raise errors.Failed(
                "this machine already has a mail server, and is not in a running pair",
                remedy="restore on a freshly installed machine",
            )

    def _choose_places(self, backup: ExtractedBackup) -> None:
        points = dict(backup.facts.points)
        shared = queues.shared(backup.cib)
        for mount in filter(is_volume, mounts.mounts(self.machine)):
            # This machine may have a separate disk for a part of a directory.
            path = mount.mount_point
            if is_within(path, points) and not is_within(path, backup.site.machine):
                points.setdefault(path, "")
        spared = [*points, *points.values(), *shared, *backup.site.machine, backup.directory]
        spared += self._key_directories()
        for path in ALWAYS_MOVING.intersection(points):
            spared += self._own_entries(backup, path)
        data_points = [point for point in points if layout.has_data(point)]
        for path in sorted({*data_points, *shared}):
            if not backup.has(path):
                continue
            target = DEFAULT_QUEUE if path in shared else path
            source = os.path.realpath(target)
            copy = backup.directory + path
            place = places.new_place(self.machine, target, source, spared, copy)
            place.saved = path
            self.record.places.append(place)

    def _key_directories(self) -> list[str]:
        """Return the administrators' .ssh, without which they could no longer log in."""
        local_users = users.read(self.node).users
        paths = [f"{local_users[name].home}/.ssh" for name in administrators(self.machine)]
        return [path for path in paths if os.path.exists(path)]

    def _own_entries(self, backup: ExtractedBackup, directory: str) -> set[str]:
        """Return the entries of a directory such as /home that have not come from the pair."""
        of_pair = {f"{directory}/{name}" for name in backup.files.files.names(directory)}
        if self.record.earlier:
            of_pair = spare_site.add_entries(self.record.earlier, of_pair)
        entries = {f"{directory}/{name}" for name in self.machine.files.names(directory)}
        return entries - of_pair

    def require_safe(self, backup: ExtractedBackup) -> None:
        """Raise errors.Failed unless this run can leave a living pair alone."""
        if not self.record.is_opening:
            isolation.require_possible(self.node)
        elif not self.node.exists(RESTORED):
            address.choose(self.machine, backup, self.record.address)
            if not self.record.is_on_spare:  # in a spare's network, another machine may have it
                address.require_unused(self.machine, backup.site)

    def steps(self, backup: ExtractedBackup) -> list[Step]:
        """Return the steps, in their order."""
        steps: list[Step] = []

        def add(key: str, title: str, action: Callable[[], str | None]) -> None:
            steps.append(self.step(key, title, action))

        is_open = self.node.exists(RESTORED)
        is_repaired = repair.NAME in self.record.done
        if not is_open:
            add("", "keep the site's services and jobs from running", lambda: self._hold(backup))

        # The software. Accounts precede packages, which would take their ids.
        # The copies on a spare share their files, so none of them gets new owners.
        copies = os.path.dirname(backup.directory) if self.record.is_on_spare else ""
        create = users.CreateUsers(self.node, self.node, backup=backup.directory, spared=copies)
        add("accounts", create.title, create.apply)
        add("packages", "install the packages", lambda: self._install(backup))
        add("configuration", "restore the configuration", lambda: self._configure(backup))

        # The data.
        if self.record.earlier:
            reuse = functools.partial(spare_site.reuse_data, self, self.record.earlier)
            add("reuse", "reuse the data of the previous copy", reuse)
        steps.append(places.copy_step(self, backup))
        steps.extend(places.exchange_steps(self, backup))
        add("units", "create the log paths, and enable the units", lambda: self._enable(backup))

        # Without --pair-is-gone, the site stays isolated.
        if not self.record.is_opening:
            title = "start the services, without network and without jobs"
            add("", title, lambda: self._start_isolated(backup))
            if not is_repaired:
                add("", repair.TITLE, lambda: self._repair_for_test(backup))
            if self.record.is_on_spare:
                add("", "test the restored site", lambda: trial.run(self, backup))
            return steps

        # With it, the site begins to serve.
        if not is_open and not is_repaired:
            add("", repair.TITLE, lambda: self._repair_in_isolation(backup))
        new_address = self.record.address
        title = f"add {new_address or backup.site.address}"
        add("address", title, lambda: address.add(self.machine, backup, new_address))
        add("queue", "queue the backup's waiting mail", lambda: self._copy_queues(backup))
        add("open", "end the isolation", lambda: self._open(backup))
        add("", "start the services and the jobs", lambda: self._serve(backup))
        return steps

    def _hold(self, backup: ExtractedBackup) -> None:
        isolation.hold(self.machine, backup)
        if self.record.earlier:
            present = isolation.described_units(self.machine, backup)
            spare_site.retire_units(self, self.record.earlier, present)

    def _open(self, backup: ExtractedBackup) -> None:
        isolation.hold_jobs(self.machine, self._waiting_jobs(backup))
        self.node.remove(accounts.FILE, accounts.BASE)
        isolation.end(self.machine)

    def _install(self, backup: ExtractedBackup) -> str:
        remark = software.install(self.machine, backup, self.record)
        isolation.hold(self.machine, backup)  # another version may have other units
        backup.newer_products(self.machine)
        return remark

    def _configure(self, backup: ExtractedBackup) -> str:
        machine = self.machine
        node = self.node
        site = backup.site
        owner_options = self._owner_options(backup)
        backup.close_parents(machine)
        copied = configuration.copy_from_backup(machine, backup.directory, site, owner_options)
        copied_paths = set(copied)
        databases.load_sqlite(backup, "", machine.root, lambda path: path in copied_paths)
        if self.record.earlier:
            spare_site.discard_files(self, self.record.earlier, backup, copied)
        self._keep_replaced_files()
        # The passwords and /etc/hosts come as from a peer, even if that had this machine's name.
        export = {**json.loads(accounts.snapshot(backup.files, site)), "node": "", "keys": {}}
        warnings = accounts.receive(machine, site, json.dumps(export))
        # A spare's next merge needs these files, to delete what the pair has deleted.
        if not self.record.is_on_spare:
            node.remove(accounts.FILE, accounts.BASE)
        warnings += sudo_rules.install(machine, backup.sudo_rules)
        if node.exists(programs.TRUSTED_TABLE):  # any host with a node's old address could relay
            node.write(programs.TRUSTED_TABLE, f"# Made by 'mailha restore'.\n{site.address} OK\n")
        with contextlib.suppress(errors.Failed):  # the load or the start reports such settings
            data_directory.pin(machine, [place.path for place in self.record.places])
        for name, rules in backup.facts.firewalls.items():
            if rules:
                node.write(f"{DIRECTORY}/firewall-{name}", rules, 0o600)
        return "\n".join(warnings)

    def _owner_options(self, backup: ExtractedBackup) -> list[str]:
        """Return rsync's options for the accounts of the system, which keep their ids here."""
        in_backup = users.read(self.node, backup.directory)
        here = users.read(self.node)
        return [
            "--numeric-ids",
            f"--usermap={_id_map(in_backup.uids, here.uids)}",
            f"--groupmap={_id_map(in_backup.gids, here.gids)}",
        ]

    def _keep_replaced_files(self) -> None:
        """Rename OVERWRITTEN, which would tell setup that this machine has been a standby."""
        target = f"{DIRECTORY}/replaced"
        if self.record.replaces_previous_copy:  # the machine's own files are saved already
            target += "-last"
            self.node.run(["rm", "-rf", target])
        self.node.run(["mv", "-T", "--backup=numbered", configuration.OVERWRITTEN, target])

    def _enable(self, backup: ExtractedBackup) -> str:
        machine = self.machine
        node = self.node
        failures = skeleton.create(machine, backup.facts.skeleton)
        configuration.activate(machine)
        present = {mount.target for mount in queue_mounts.listed(node)}
        for source, target, options in queue_mounts.listed(node, f"{backup.directory}/etc/fstab"):
            if target not in present:
                node.attempt(["mkdir", "-p", source, target])  # if this fails, so does the mount
                if not node.succeeds(["mount", "-o", options, source, target]):
                    failures.append(f"the mount of {source} at {target}")
                node.edit(queue_mounts.FSTAB, "append", f"{source} {target} none {options},nofail")
        names = services.names(backup)
        # The packages have also enabled units that the site did not run.
        units.disable(node, isolation.described_units(machine, backup).difference(names))
        units.enable(machine, names)
        places.remove_work(node, self.record.disks)
        if self.record.is_on_spare:
            spare_site.remove_empty_asides(self)
        return f"warning: cannot create {errors.join_names(failures)}" if failures else ""

    def _copy_queues(self, backup: ExtractedBackup) -> None:
        for queue in queues.in_backup(backup):
            holders = [place for place in self.record.places if is_within(queue, [place.saved])]
            if holders:
                place = holders[-1]  # the innermost
                target = place.source + queue.removeprefix(place.saved)
                queues.copy(self.machine, backup.directory + queue, target)
        integrity.rename_copied_messages(self.machine, units.STOP_TIMEOUT)

    def _start_isolated(self, backup: ExtractedBackup) -> str:
        isolation.allow_local_use(self.machine, backup)
        isolation.confine_task(self.machine)
        failed = services.start(self.node, backup, without=[JOBS])
        services.require_ports(self.machine, backup, without=[JOBS])
        return "\n".join(f"warning: {name} did not start; see its journal" for name in failed)

    def _repair_for_test(self, backup: ExtractedBackup) -> str | None:
        """No job runs in the isolation, and --pair-is-gone repeats an incomplete repair."""
        try:
            return self.step(repair.NAME, "", lambda: repair.repair(self.machine, backup)).apply()
        except repair.Incomplete as error:
            return repair.warning(error)

    def _waiting_jobs(self, backup: ExtractedBackup) -> list[str]:
        """Return the units that must not start yet, because one of them may purge."""
        if repair.NAME in self.record.done or not repair.is_needed(self.machine, backup):
            return []
        timers = [name for name in backup.facts.new_units if name.endswith(".timer")]
        jobs = [unit.name for unit in backup.site.of_part(JOBS)]
        return [*jobs, *timers]

    def _repair_in_isolation(self, backup: ExtractedBackup) -> str:
        """Repair before a user, a queued message or a job can reach the mail."""
        if not repair.is_needed(self.machine, backup):
            return ""
        isolation.allow_local_use(self.machine, backup)
        failed = services.start(self.node, backup, [MTA, JOBS], REPAIR_PATIENCE)
        services.wait_for_ports(self.machine, backup, without=[MTA, JOBS])
        remark = ""
        with contextlib.suppress(errors.Failed):  # _serve() tries again, and reports the error
            remark = repair.repair(self.machine, backup)
            may_need_missing_service = bool(failed) and bool(remark)
            if not may_need_missing_service:
                # The next step flushes the disks, and saves this.
                self.record.done.append(repair.NAME)
        isolation.hold(self.machine, backup)
        return remark if repair.NAME in self.record.done else ""

    def _serve(self, backup: ExtractedBackup) -> str:
        """Start all that can start. Only a site that serves in full needs no record."""
        machine = self.machine
        site = backup.site
        address.keep_lost(machine, backup, self.record.address)
        waiting = self._waiting_jobs(backup)
        services.start(self.node, backup, without=waiting)
        remarks = []
        try:
            services.require_ports(machine, backup, without=waiting)
            if repair.NAME not in self.record.done:
                remarks.append(repair.before_jobs(machine, backup))
            isolation.release_jobs(machine)
            if waiting:
                units.start(self.node, waiting, units.STOP_TIMEOUT)  # the next line finds failures
            remarks += services.require_running(machine, backup)
        except errors.Failed as error:
            raise errors.Failed(
                f"the site is open, but serves only in part: {error.reason}",
                remedy=f"{error.remedy or 'fix that'}. Then run the same command again",
            ) from None
        chosen = address.choose(machine, backup, self.record.address)
        self.node.write(RESTORED_SITE, address.with_addresses(site, chosen).to_json())
        self.node.remove(f"{DIRECTORY}/{record.NAME}")
        return "\n".join(filter(None, remarks))


def _id_map(old_ids: Mapping[str, int], new_ids: Mapping[str, int]) -> str:
    """Return the value of rsync's --usermap or --groupmap."""
    pairs = ["0:0"]
    for name, old_id in old_ids.items():
        new_id = new_ids.get(name, old_id)
        if new_id != old_id:
            pairs.append(f"{old_id}:{new_id}")
    return ",".join(pairs)
