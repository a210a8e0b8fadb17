# SPDX-License-Identifier: GPL-2.0-or-later
"""Validate that this node can run a Cyrus instance alongside those already running here."""

from __future__ import annotations

import os
from typing import Iterator

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node import mounts
from mailha.node.cgroups import default_path
from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.node.sockets import listens
from mailha.products.cyrus import config_reader, conflicts, files, master, profile
from mailha.products.cyrus.conflicts import PathClaim
from mailha.products.cyrus.group import NAME, Configurations, CyrusInstance
from mailha.products.cyrus.imapd import (SIEVE_DEFAULT, TRANSIENT, ConfigurationForbidden,
                                         ConfigurationMissing, ConfigurationUnusable, Imapd,
                                         means_on)
from mailha.services import records
from mailha.services.parameters import disk_timeout
from mailha.services.partial import Shortfall
from mailha.services.release import VersionCheck
from mailha.services.service import SYSTEMD, Group, Listening, Service
from mailha.services.validation import NO_LOGIN, START_FAILS, Validation


def findings(call: Call, machine: Machine) -> Iterator[errors.MailhaError]:
    """Yield the findings of validate-all, the most serious first. Non-root users see fewer."""
    try:
        validation = CyrusValidation(call, machine)
        for finding in validation.refusals():
            if not isinstance(finding, ConfigurationForbidden) or os.geteuid() == 0:
                yield finding
        for name, suggestion in validation.misspelt().items():
            call.log.warning(f"{validation.instance.configuration}: Cyrus ignores the unknown "
                             f"option {name}; did you mean {suggestion}?")
    except errors.MailhaError as error:
        yield error


def dangers(call: Call, machine: Machine) -> list[tuple[str, str, str]]:
    """Return the settings that the next start would refuse or ignore, with effect and remedy.

    Raises errors.Failed.
    """
    validation = CyrusValidation(call, machine)
    found = []
    if records.is_active(machine, call.resource):
        if any(validation.configuration()):
            return []       # mailha.check.next_start reports that
        imapd = validation.configurations.read()
        allows_plaintext = means_on(imapd.value("allowplaintext"))
        damage = "clients cannot use STARTTLS" if allows_plaintext else NO_LOGIN
        for fault in files.tls_faults(machine, imapd, call.parameters["user"], disk_timeout(call)):
            found.append((f"lost its TLS ({fault.reason})", damage, fault.remedy))
    elif error := _find_text_error(validation):
        return [(f"a configuration that its next start will reject ({error.reason})",
                 START_FAILS, error.remedy)]
    for name, suggestion in validation.misspelt().items():
        found.append((f"an unknown option {name} in {validation.instance.configuration}",
                      "it is ignored", f"change it to {suggestion} if that is what you meant"))
    return found


def _find_text_error(validation: CyrusValidation) -> ConfigurationUnusable | None:
    """Return an error in the text of a standby's files. All else may be on the shared disk."""
    try:
        return next(validation.entries(validation.configurations.read()), None)
    except (ConfigurationMissing, ConfigurationForbidden):
        return None
    except ConfigurationUnusable as error:
        return error


class CyrusValidation(Validation):
    """One check of whether this node can run the instance.

    instance: the instance's paths, including the master once it has been found.
    configurations: its parsed configuration files.
    installed: the version of its master, after version_check().
    """

    def __init__(self, call: Call, machine: Machine) -> None:
        super().__init__(call, machine, [NAME], manager=call.parameters["manager"])
        self.instance = CyrusInstance(call)
        self.configurations = Configurations(call, machine, self.instance)
        self.installed: Version | None = None

    def findings(self) -> Iterator[errors.MailhaError]:
        """Yield the problems that keep the instance from running here, the most serious first.

        The disk is checked first, so that a file on an unmounted disk is not reported as missing.
        """
        yield from self.software()
        if self.instance.data:
            yield from self.data()
        yield from self.configuration()
        yield from map(errors.for_the_data, self.sharing())
        yield from self.addresses()
        yield from self._ports_in_use()

    def validate(self, shortfall: Shortfall | None = None) -> Group:
        """Return the group as this node would run it.

        Raises the first finding. Any further configuration errors are logged, so that the
        administrator can correct all lines at once.
        """
        first: errors.MailhaError | None = None
        for finding in self.findings():
            if first is None:
                first = finding
            elif isinstance(finding, ConfigurationUnusable):
                self._call.log.error(str(finding))
            if not isinstance(first, ConfigurationUnusable):
                break
        if first is not None:
            raise first
        return self.group()

    def service(self, name: str) -> Service:
        """Return the instance as a service, with the listeners from its configuration."""
        return self.instance.service(self._call, self.configurations.places)

    def version_check(self, group: Group) -> VersionCheck:
        """Return the check of the master that would run."""
        instance = self.instance
        self.installed = master.version(self._machine, instance.program, instance.configuration,
                                        disk_timeout(self._call))
        return VersionCheck(self._call, self._machine, self.installed, product="Cyrus",
                            software=profile.SOFTWARE, directory=instance.data)

    def package(self, name: str) -> str:
        """Return what to install to get the systemd unit, as the end of "install ..."."""
        return "Cyrus" if self.instance.alone else "mailha's package again"

    def without_units(self) -> str:
        """Return the remedy for a node without systemd."""
        return "" if self.instance.alone else "set manager=direct"

    def source(self, name: str) -> str:
        """Return the file that sets the listen addresses."""
        return self.instance.services

    def data_directory(self) -> str:
        """Return the data directory. It is instance_root/data if a disk is mounted there."""
        instance = self.instance
        if instance.root and instance.data == instance.root:
            inner = instance.root + "/data"
            if mounts.is_mountpoint(self._machine, inner):
                instance.data = inner
        return instance.data

    def data_paths(self) -> Iterator[tuple[str, str]]:
        """Yield each path with persistent data, and the file that sets it."""
        imapd = self.configurations.imapd
        if imapd is None:
            return
        for use in imapd.uses:
            if use.purpose != TRANSIENT:
                yield use.path, self.instance.configuration
        offers_sieve = any(entry.program == "timsieved" for entry in self.configurations.entries)
        # Cyrus's user cannot create that directory. Without it, there is no script to lose.
        if offers_sieve and imapd.lacks_sievedir and self._machine.files.exists(SIEVE_DEFAULT):
            yield SIEVE_DEFAULT, f"{self.instance.configuration}, without sievedir,"

    def software(self) -> Iterator[errors.MailhaError]:
        """Report a missing systemd unit.

        The programs are checked later, in configuration(), because they may be on the instance's
        disk.
        """
        if self.manager == SYSTEMD:
            yield from super().software()

    def configuration(self) -> Iterator[errors.MailhaError]:
        """Find a missing master, and errors in imapd.conf and cyrus.conf."""
        call, machine, instance = self._call, self._machine, self.instance
        try:
            instance.program = master.installed(machine, instance.directories(call),
                                                disk_timeout(call))
            imapd = self.configurations.read()
        except ConfigurationUnusable as error:
            yield error
            yield from error.others
            return
        except errors.MailhaError as error:
            yield error
            return
        for warning in self.configurations.warnings:
            call.log.warning(warning)
        refused = master.configuration_error(machine, instance.program, instance.configuration,
                                             disk_timeout(call))
        if refused:
            yield ConfigurationUnusable(f"Cyrus refuses {instance.configuration}: {refused}",
                                        remedy="correct it")
        yield from self.entries(imapd)
        if instance.data:
            yield from self._paths_on_system_disk()
        else:
            instance.data = imapd.directory
            yield from self.data()
        try:
            files.require_owner(machine, imapd, call.parameters["user"], disk_timeout(call))
            with errors.protecting_data():
                files.require_list_of_mailboxes(machine, imapd, disk_timeout(call))
        except errors.MailhaError as error:
            yield error
        yield from self._missing_files(imapd)

    def misspelt(self) -> dict[str, str]:
        """Return the misspelt options in imapd.conf, each with the name probably intended.

        A misspelt option never prevents a start.
        """
        instance = self.instance
        if not instance.program or self.configurations.imapd is None:
            return {}
        return master.find_misspelt_options(self._machine, instance.program, instance.configuration,
                                            instance.services, disk_timeout(self._call))

    def entries(self, imapd: Imapd) -> Iterator[ConfigurationUnusable]:
        """Find the errors that are evident from the text of the two parsed files."""
        parsed, instance = self.configurations, self.instance
        yield from conflicts.findings(parsed.entries, parsed.places, path=instance.services,
                                      configuration=instance.configuration,
                                      address=self._call.parameters["ip"])
        yield from conflicts.default_partition_errors(parsed.entries, imapd)

    def _missing_files(self, imapd: Imapd) -> Iterator[errors.MailhaError]:
        """Find configured programs, certificates and password files that are missing."""
        call, machine, instance = self._call, self._machine, self.instance
        timeout = disk_timeout(call)
        try:
            problems = [*files.missing_programs(machine, self.configurations.entries,
                                                instance.homes(), timeout),
                        *files.unreadable_files(machine, imapd, self.configurations.places,
                                                call.parameters["user"], timeout)]
        except ChildFailed as error:
            yield errors.Failed(f"cannot check the files named in {instance.services} and "
                                f"{imapd.path}: {error.reason}", remedy="check their disks")
            return
        for finding, is_fatal in problems:
            if is_fatal:
                yield finding
            else:
                call.log.warning(str(finding))

    def _paths_on_system_disk(self) -> Iterator[errors.MailhaError]:
        """Find paths in imapd.conf that are outside the data directory and on a system disk."""
        if not self._call.parameters["require_mount"]:
            return
        try:
            self._refuse_root_disk(self.instance.data)
        except errors.MailhaError as error:
            yield error

    def sharing(self) -> Iterator[errors.MailhaError]:
        """Find another instance on this node that shares a path or the configuration."""
        imapd = self.configurations.imapd
        if imapd is None:
            return
        own_claims = conflicts.claims(imapd, self.configurations.places)
        for resource, service in records.services_of_others(self._machine, self._call.resource):
            if service.name != NAME or service.option != "-C" \
                    or not (records.is_running(self._machine, service)
                            or records.is_locked(self._machine, resource)):
                continue        # it is neither running nor starting
            if service.configuration == self.instance.configuration:
                yield errors.NotAllowedHere(
                    f"'{resource}' is running on this node with the same {service.configuration}",
                    remedy="configure only one resource for each instance")
                continue
            finding = conflicts.find_shared_path(own_claims, self._claims_of(service), resource)
            if finding is not None:
                yield finding
        if self.instance.root:
            name = self.instance.root.rpartition("/")[2]
            # Another instance may use the same path while it runs on another node. The conflict
            # would show only after a failover, so warn about paths that do not look unique.
            for claim in conflicts.claims_outside(own_claims, self.instance.root):
                if name not in claim.path and self._call.resource not in claim.path:
                    self._call.log.warning(
                        f"{claim.place}: '{claim.path}' is not in {self.instance.root} and does "
                        "not contain the instance's name; if another instance also uses it, the "
                        "two cannot run on the same node")

    def _claims_of(self, service: Service) -> list[PathClaim]:
        """Return the paths of another instance, from its imapd.conf and its start record."""
        sockets = [PathClaim(path, f"a service of {service.configuration}")
                   for path in service.pipes]
        try:
            imapd = config_reader.read_imapd(self._machine, service.configuration,
                                             disk_timeout(self._call))
        except errors.MailhaError as error:
            self._call.log.warning(f"cannot compare paths with the other instance: {error}")
            return sockets
        return [*conflicts.claims(imapd, ()), *sockets]

    def _ports_in_use(self) -> Iterator[errors.MailhaError]:
        """Find other listeners on our addresses, because Cyrus would silently skip the service."""
        endpoints = self.instance.service(self._call, self.configurations.places).listens
        if not endpoints:
            return
        listeners = self._machine.sockets.listeners()
        for endpoint in endpoints:
            inodes = {listener.inode
                      for listener in listeners if listens(listener, endpoint.host, endpoint.port)}
            finding = self._port_conflict(endpoint, inodes) if inodes else None
            if finding is not None:
                yield finding
                return      # the same process usually holds the other ports, too

    def _port_conflict(self, endpoint: Listening, inodes: set[int]) -> errors.MailhaError | None:
        """Return the finding for a port with listeners; None if they belong to this instance."""
        for process in self._machine.processes.all():
            if not process.alive \
                    or not inodes & self._machine.sockets.owned_inodes(process.pid, inodes):
                continue
            service = self.instance.service(self._call)
            in_unit = default_path(service.unit) == process.cgroup()
            if in_unit or process.executable in service.programs() and service.claims(process):
                return None
            remedy = "stop that process, and find out what started it"
            if master.is_program(process.executable) and not self.instance.alone:
                remedy += "; the distribution's cyrus-imapd.service must be disabled"
            return errors.Failed(
                f"{endpoint} is in use by {process.executable or process.command} (process "
                f"{process.pid}, {process.cgroup() or 'control group unknown'})", remedy=remedy)
        return errors.Failed(f"another process is already listening on {endpoint}",
                             remedy="find it with 'ss -ltnp', and stop it")
