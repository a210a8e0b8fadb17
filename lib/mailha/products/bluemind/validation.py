# SPDX-License-Identifier: GPL-2.0-or-later
"""Validate that this node can run BlueMind: release, units, /etc/bm, addresses and directories."""

from __future__ import annotations

import os
from typing import Iterator

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node import mounts, paths
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.node.systemd import Unit
from mailha.products.bluemind import profile, units
from mailha.products.bluemind.configuration import NAME, BmIni, parse, why_address_is_absent
from mailha.products.bluemind.group import (LMTPD, disabled_marker_path, is_disabled, service,
                                            services, version, with_programs)
from mailha.products.bluemind.profile import ReleaseProfile
from mailha.services import synchronous
from mailha.services.data import NotMounted
from mailha.services.parameters import disk_timeout, optional_services
from mailha.services.partial import Shortfall
from mailha.services.release import VersionCheck
from mailha.services.service import Group, Service
from mailha.services.validation import MissingAddress, Validation

SERVER_UID_FILE = "server.uid"
POSTUPGRADE_MARKER = "pg.need.postupgrade"
CLONE_MARKER = "continuous.clone"
_MAX_FILE_SIZE = 1 << 16


def findings(call: Call, machine: Machine) -> Iterator[errors.MailhaError]:
    """Yield the problems that would make a start on this node fail, the most serious first.

    Validation does not require root, so it may report a file that the current user cannot read.
    """
    try:
        yield from BlueMindValidation(call, machine).refusals()
    except errors.MailhaError as error:
        yield error


class BlueMindValidation(Validation):
    """Validates that this node can run BlueMind.

    version, release: the installed version and its profile, set by software().
    """

    def __init__(self, call: Call, machine: Machine) -> None:
        super().__init__(call, machine, call.parameters["services"])
        self.version: Version | None = None
        self.release: ReleaseProfile = profile.RELEASES[-1]
        self._available: dict[str, Service] = profile.SERVICES
        self._units: dict[str, Unit] = {}
        self._settings = BmIni({})

    def service(self, name: str) -> Service:
        """Return a service with the name that its unit has on this node."""
        unit = self._units[name].name if name in self._units else self._profile(name).unit
        return service(self._profile(name), unit, lmtp_apart=LMTPD in self.names)

    def validate(self, shortfall: Shortfall | None = None) -> Group:
        """Return the group as this node would run it."""
        return with_programs(self._call, self._machine, super().validate(shortfall))

    def version_check(self, group: Group) -> VersionCheck | None:
        """Return None if the group does not include bm-core, which alone upgrades the database."""
        if self.version is None or all(entry.name != profile.CORE for entry in group.services):
            return None
        return VersionCheck(self._call, self._machine, self.version, product="BlueMind",
                            software=profile.SOFTWARE,
                            for_each_build=profile.UPGRADES_AT_EACH_BUILD)

    def package(self, name: str) -> str:
        """Return the package for a service. It has the same name as the unit."""
        return self._profile(name).unit[:-len(".service")]

    def software(self) -> Iterator[errors.MailhaError]:
        """Yield the problems with the installed release and its units.

        If the 'services' parameter is set, every service in it must exist. Otherwise the group
        consists of the release's services whose units exist.
        """
        call, machine = self._call, self._machine
        if not machine.systemd.running():
            yield from super().software()
            return
        try:
            self.version = version(call, machine)
            self.release = profile.of_release(self.version.release)
            if self.version.release[0] > self.release.first[0]:
                call.log.warning(f"this mailha release does not know BlueMind {self.version}, and "
                                 f"runs it as {self.release.name}; check for a newer mailha")
        except errors.MailhaError as error:
            yield error
            return
        self._available = services(self.release)
        configured_names = call.parameters["services"]
        unknown = [name for name in configured_names if name not in self._available]
        if unknown:
            yield from self._reject_unknown_services(unknown)
        selected = {name: self._profile(name) for name in configured_names or self._available}
        self._units = units.find(machine, selected, disk_timeout(call))
        self.names = [name for name in selected if configured_names or name == profile.CORE
                      or self._units[name].load != "not-found"]
        self._all = tuple(self.names)
        if not configured_names:
            self._warn_of_missing_units()
        yield from self._skip_disabled()
        yield from super().software()

    def configuration(self) -> Iterator[errors.MailhaError]:
        """Yield an error for each file in /etc/bm that is missing, or that forbids a start."""
        if not self._runs_java():
            return
        for name in profile.FILES:
            for finding in self._check_file(name):
                yield self.of_service(profile.CORE, finding)
        location = f"{self._config_directory}/{SERVER_UID_FILE}"
        if self.release.first >= (4, 0) and not self._machine.files.exists(location):
            self._call.log.warning(f"{location} does not exist, so BlueMind calls this server "
                                   "'unknown'; copy it from the last active node if it has one")
        upgrade = f"{self._config_directory}/{POSTUPGRADE_MARKER}"
        if self._machine.files.exists(upgrade):
            self._call.log.warning(
                f"{upgrade} exists: BlueMind will upgrade PostgreSQL's data during this start, "
                "which takes time and disk space and cannot be undone")
        clone = f"{self._config_directory}/{CLONE_MARKER}"
        if self._machine.files.exists(clone):
            yield errors.for_the_data(errors.NotAllowedHere(
                f"{clone} exists: this node is a clone in BlueMind's own replication, and would "
                "become a second master",
                remedy="end the replication, or remove the file if it came with a copy of /etc "
                       "from another machine"))

    def addresses(self) -> Iterator[errors.MailhaError]:
        """Yield an error for each address in bm.ini that is not on this node.

        bm-core binds to these addresses, so the floating address must be up. The addresses are
        checked only where bm-core runs: other machines of a BlueMind installation also list
        bm-core's addresses in their bm.ini.
        """
        yield from super().addresses()
        if profile.CORE not in self.names:
            return
        local_addresses = self._machine.sockets.local_addresses()
        for key, value in self._settings.addresses():
            path = f"{self._config_directory}/{NAME}"
            try:
                problem = why_address_is_absent(self._machine, key, value, local_addresses,
                                                disk_timeout(self._call))
            except errors.Degraded as error:
                self._call.log.warning(f"{path}: {error.reason}; cannot check that it is an "
                                       "address of this node")
                continue
            if problem:
                yield self.of_service(profile.CORE, MissingAddress(
                    f"{path} sets {key} = {value}, which {problem}",
                    remedy="let the cluster add the floating address first (ocf:heartbeat:IPaddr2, "
                           "earlier in the group); do not use a node's own address in this file, "
                           "because it is the same on all nodes"))

    def directories(self) -> Iterator[str]:
        """Yield the directories of this release that must be mounted."""
        required = self._call.parameters["shared_dirs"] or [
            path for path, users in self.release.directories.items()
            if any(user in self.names for user in users)]
        yield from required
        if profile.CORE in self.names and self._call.parameters["data_dir"] not in required:
            yield self._call.parameters["data_dir"]

    def mounts_of(self, directory: str) -> list[str]:
        """Return the mount point of a directory, or those of its subdirectories if it has none."""
        parts = self.release.parts.get(directory, ())
        try:
            return super().mounts_of(directory)
        except NotMounted:
            if not any(mounts.is_mountpoint(self._machine, part) for part in parts):
                raise
        return [mount_point for part in parts for mount_point in self.mounts_of(part)]

    def data(self) -> Iterator[errors.MailhaError]:
        """Yield an error for unfit directories, and warn of user data on the root disk."""
        yield from super().data()
        if profile.CORE in self.names:
            try:
                for path in self.release.unsynced:
                    synchronous.require_possible(self._machine, path, disk_timeout(self._call))
            except errors.MailhaError as error:
                yield error
        if profile.CORE not in self.names or self._call.parameters["shared_dirs"] \
                or not self._call.parameters["require_mount"]:
            return
        for path in self.release.other_data:
            try:
                mount = paths.locate(self._machine, path, disk_timeout(self._call)).mount
                if mount.mount_point == "/" and self._machine.files.exists(path):
                    self._call.log.warning(
                        f"{path} is on this node's root file system, so its content will be "
                        "missing after a failover; mount it from the shared disk")
            except errors.MailhaError as error:
                self._call.log.warning(str(error))

    @property
    def _config_directory(self) -> str:
        directory: str = self._call.parameters["config_dir"]
        return directory

    def _profile(self, name: str) -> Service:
        return self._available.get(name) or profile.SERVICES[name]

    def _runs_java(self) -> bool:
        """Return True if one of the services reads BlueMind's configuration."""
        return any(self._profile(name).unit.startswith("bm-") and self._profile(name).main
                   for name in self.names)

    def _warn_of_missing_units(self) -> None:
        """Warn of services in the release that have no unit here, as a package may be missing."""
        absent = [name for name, service in self.release.services.items() if service.in_every_build
                  and name not in self.names and name not in optional_services(self._call)]
        if absent:
            self._call.log.warning(
                f"this node has no units for {', '.join(absent)} of BlueMind {self.version}: the "
                "mail service runs without them, unless another resource or machine runs them")

    def _reject_unknown_services(self, names: list[str]) -> Iterator[errors.MailhaError]:
        """Yield an error for each service that the installed release does not have."""
        for name in names:
            finding = errors.NotAllowedHere(
                f"BlueMind {self.version} has no service {name}",
                remedy="remove it from the 'services' parameter")
            if name in optional_services(self._call):
                self._call.log.warning(f"optional service {name} is skipped: {finding}")
            else:
                yield finding

    def _skip_disabled(self) -> Iterator[errors.MailhaError]:
        """Skip the services that the administrator has disabled. Yield an error for bm-core."""
        for name in list(self.names):
            path = disabled_marker_path(self._call, self._units[name].name)
            if not is_disabled(self._call, self._machine, self._units[name].name):
                continue
            if name == profile.CORE:
                yield errors.for_the_data(errors.NotAllowedHere(
                    f"{path} keeps bm-core from starting: BlueMind writes this file when it is "
                    "demoted, and a copy of /etc/bm brings it to the other node",
                    remedy=f"remove {path} if this node should run BlueMind"))
            else:
                self.names.remove(name)
                log = self._call.log
                report = log.info if name in optional_services(self._call) else log.warning
                report(f"{name} is skipped: it is disabled by {path}")
        self._all = tuple(self.names)

    def _check_file(self, name: str) -> Iterator[errors.MailhaError]:
        """Yield an error if a configuration file is missing or empty."""
        path = f"{self._config_directory}/{name}"
        try:
            content = self._machine.files.read(path, _MAX_FILE_SIZE)
        except OSError as error:
            # Validation may be run by a user other than root who is not allowed to read the file.
            if not isinstance(error, PermissionError) or os.geteuid() == 0:
                yield errors.NotAllowedHere(
                    f"cannot read {path}: {error.strerror}", remedy=_remedy(name))
            return
        except errors.MailhaError as error:
            yield errors.NotAllowedHere(error.reason, remedy=_remedy(name))
            return
        if not content.strip():
            yield errors.NotAllowedHere(f"{path} is empty", remedy=_remedy(name))
        elif name == NAME:
            self._settings = parse(content)
            if not self._settings.values.get("host"):
                self._call.log.warning(f"{path} does not set host, so the agent cannot check that "
                                       "the address is on this node")


def _remedy(name: str) -> str:
    """Return the remedy for a missing file, with the reason why a start requires it."""
    reasons = {"bm-core.tok": "without it BlueMind reports that it is not installed, and any "
                              "visitor can initialise its database; ",
               "mcast.id": "without it BlueMind does not find its installation in the database; "}
    return f"{reasons.get(name, '')}copy it from the last active node, with its owner and mode"
