# SPDX-License-Identifier: GPL-2.0-or-later
"""Validate that this node can run a group: software, units, configuration, addresses and data.

The start action fails at the first finding, whereas validate-all reports all findings.
"""

from __future__ import annotations

import os
import shlex
from typing import Iterable, Iterator, Sequence

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node import mounts, paths
from mailha.node.machine import Machine
from mailha.node.processes import config_file_in_arguments
from mailha.node.sockets import is_local
from mailha.node.systemd import Unit
from mailha.services import records
from mailha.services.data import NotMounted, require
from mailha.services.parameters import disk_timeout, optional_services
from mailha.services.partial import Shortfall
from mailha.services.release import VersionCheck
from mailha.services.service import SYSTEMD, Group, Listening, Service

START_FAILS = "after a restart or a failover the server will not start, and no user will get mail"
"""The damage with which Product.dangers() marks a setting that the next start would reject."""

NO_LOGIN = "after a restart or a failover no user can log in"
"""The damage of a setting with which the server starts, but serves no user."""


class MissingAddress(errors.Failed):
    """A service must listen on an address that this node does not have."""

    is_lasting = True


class Validation:
    """Validates that this node can run a group. Each product has a subclass.

    names: the services of the group. Optional services that cannot run here are removed with a
        warning.
    manager: SYSTEMD or DIRECT.
    units: the unit of each service, as systemd reports it.
    mount_points: the mount points of the data that have been found so far.

    Reads the 'optional_services', 'data_dir' and 'require_mount' parameters.
    """

    def __init__(self, call: Call, machine: Machine, names: Iterable[str], *,
                 manager: str = SYSTEMD) -> None:
        self._call = call
        self._machine = machine
        self._all = tuple(names)
        self.names = list(self._all)
        self.manager = manager
        self.units: dict[str, Unit] = {}
        self.mount_points: list[str] = []
        self._blamed: dict[errors.MailhaError, str] = {}

    # Methods that a product overrides

    def service(self, name: str) -> Service:
        """Return a service as described by the profile and the configuration."""
        raise NotImplementedError

    def package(self, name: str) -> str:
        """Return the package to install for a service."""
        raise NotImplementedError

    def data_directory(self) -> str:
        """Return the data directory, which must be mounted."""
        return str(self._call.parameters["data_dir"])

    def configuration(self) -> Iterator[errors.MailhaError]:
        """Yield the problems with the product's version and configuration."""
        return iter(())

    def source(self, name: str) -> str:
        """Return the file that sets the listen addresses of a service."""
        return self.service(name).configuration

    def directories(self) -> Iterator[str]:
        """Yield the directories that must exist and be on a mounted data disk."""
        yield self.data_directory()

    def data_paths(self) -> Iterator[tuple[str, str]]:
        """Yield the data paths other than data_dir, each with the file that sets it."""
        return iter(())

    def without_units(self) -> str:
        """Return an alternative to installing a missing unit, for the remedy, or ""."""
        return ""

    def version_check(self, group: Group) -> VersionCheck | None:
        """Return the version check for the valid services, or None. Raises errors.MailhaError."""
        return None

    # Methods that all products share

    def refusals(self) -> Iterator[errors.MailhaError]:
        """Yield the findings. If there is none, check the version, as the start does next."""
        is_valid = True
        for finding in self.findings():
            is_valid = False
            yield finding
        if not is_valid or os.geteuid():        # only root can read the version on the data
            return
        try:
            if check := self.version_check(self.group()):
                check.check()
        except errors.NotAllowedHere as error:
            yield error
        except errors.Failed as error:
            self._call.log.info(f"the version was not checked: {error}")

    def group(self) -> Group:
        """Return the group of the services that can run here."""
        return Group(self._call.resource, self.manager,
                     [self.resolved_service(name) for name in self.names],
                     optional_services(self._call), self.mount_points,
                     [name for name in self._all if name not in self.names])

    def validate(self, shortfall: Shortfall | None = None) -> Group:
        """Return the group as this node would run it.

        shortfall: is offered each finding that concerns only one service.

        Raises the first finding: errors.NotAllowedHere for software, units and configuration,
        errors.Failed for addresses and data.
        """
        for finding in self.findings():
            name = self._blamed.get(finding)
            if not (name and shortfall and shortfall.accept([self.service(name)], finding)):
                raise finding
        return self.group()

    def findings(self) -> Iterator[errors.MailhaError]:
        """Yield the problems that keep the group from running here, the most serious first."""
        yield from self.software()
        yield from self.configuration()
        yield from self.sharing()
        yield from self.addresses()
        yield from map(errors.for_the_data, self.data())

    def software(self) -> Iterator[errors.MailhaError]:
        """Yield an error for each missing unit, or each missing program if units are not used."""
        if self.manager == SYSTEMD and not self._machine.systemd.running():
            alternative = self.without_units()
            yield errors.NotInstalled(
                "systemd is not running on this node, but the units need it",
                remedy=f"{alternative}, or boot the node with systemd" if alternative
                else "boot the node with systemd")
            return
        if self.manager != SYSTEMD:
            for name in list(self.names):
                yield from self.unless_optional(name, self._check_program(name))
            return
        unit_names = {name: self.service(name).unit for name in self.names}
        units = self._machine.systemd.units(list(unit_names.values()),
                                            timeout=disk_timeout(self._call))
        for name, unit in unit_names.items():
            yield from self.unless_optional(name, self._check_unit(name, unit, units[unit]))

    def sharing(self) -> Iterator[errors.MailhaError]:
        """Yield an error if another resource runs one of the services on this node."""
        try:
            records.refuse_sharing(self._machine, self.group())
        except errors.MailhaError as error:
            yield errors.for_the_data(error)

    def addresses(self) -> Iterator[errors.MailhaError]:
        """Yield an error for each service with a listen address that is not on this node.

        Services handle this badly. For example, kopano-server up to 8.7 kills its whole process
        group when it cannot bind, and kopano-dagent exits with 0.
        """
        addresses = self._machine.sockets.local_addresses()
        for name in list(self.names):
            for listening in self.resolved_service(name).listens:
                if not is_local(listening.host, addresses):
                    yield from self.unless_optional(name, self._missing_address(name, listening))
                    break

    def data(self) -> Iterator[errors.MailhaError]:
        """Yield an error if a service accesses the data and the data is not mounted."""
        if not any(self.service(name).touches_data for name in self.names) \
                or not self._call.parameters["require_mount"]:
            return
        directory = self.data_directory()
        self.mount_points = []
        try:
            for required_directory in self.directories():
                self.mount_points += [mount_point
                                      for mount_point in self.mounts_of(required_directory)
                                      if mount_point not in self.mount_points]
            self._refuse_root_disk(directory)
        except errors.MailhaError as error:
            yield error

    def mounts_of(self, directory: str) -> list[str]:
        """Return the mount points of the disks that hold a directory.

        Raises the same errors as data.require().
        """
        return [require(self._machine, directory, timeout=disk_timeout(self._call))]

    def unless_optional(self, name: str, finding: errors.MailhaError | None
                        ) -> Iterator[errors.MailhaError]:
        """Yield the finding. If the service is optional, skip it with a warning instead."""
        if finding is None or name not in self.names:
            return
        if name in optional_services(self._call):
            self.names.remove(name)
            self._call.log.warning(f"optional service {name} is skipped: {finding}")
        else:
            yield self.of_service(name, finding)

    def of_service(self, name: str, finding: errors.MailhaError) -> errors.MailhaError:
        """Return a finding, and note that the other services can run in spite of it."""
        if name in self.names:
            self._blamed[finding] = name
        return finding

    def resolved_service(self, name: str) -> Service:
        """Return a service as described by the profile, the configuration and its unit."""
        service = self.service(name)
        if name in self.units:
            service = service.run_by(self.units[name])
            path = self.command(name)[0]
            # Prefer the program's path from ExecStart=, unless the unit runs a shell or a wrapper.
            # An init script is a wrapper that has the name of its program.
            if path and _basename(path) == _basename(service.program) and "/init.d/" not in path:
                service = service._replace(program=os.path.realpath(path))
        return service

    def command(self, name: str) -> Sequence[str]:
        """Return the command line of the service's unit, or [""] if it has none."""
        unit = self.units.get(name)
        return unit.commands[0] if unit is not None and unit.commands else [""]

    def wrong_file(self, name: str) -> errors.MailhaError | None:
        """Return an error if the unit and the agent use different configuration files."""
        command = self.command(name)
        service = self.service(name)
        # Skip a unit that runs a shell or a wrapper: a shell's "-c" is not a configuration file.
        if not service.configuration or _basename(command[0]) != _basename(service.program):
            return None
        actual = config_file_in_arguments(command, service.default_configuration)
        if actual == service.configuration:
            return None
        return errors.NotAllowedHere(
            f"{service.unit} reads {actual}, but config_dir points to {service.configuration}",
            remedy="set config_dir, or change ExecStart= with 'systemctl edit'")

    def _check_unit(self, name: str, unit: str, status: Unit) -> errors.MailhaError | None:
        """Return the problem with the unit of a service, or None."""
        if status.load == "masked":
            return errors.NotAllowedHere(f"the unit {unit} of service {name} is masked",
                                         remedy=f"systemctl unmask {shlex.quote(unit)}")
        if status.load == "not-found":
            remedies = [f"install {self.package(name)}"]
            if "services" in self._call.parameters:
                remedies.append(f"remove {name} from the 'services' parameter")
            if alternative := self.without_units():
                remedies.append(alternative)
            if len(remedies) > 1:
                remedies[-1] = f"or {remedies[-1]}"
            return errors.NotInstalled(
                f"the unit {unit} of service {name} does not exist on this node",
                remedy=", ".join(remedies))
        if status.load != "loaded":
            return errors.NotAllowedHere(f"systemd cannot load {unit} ({status.load})",
                                         remedy=f"see 'systemctl status {shlex.quote(unit)}'")
        self.units[name] = status
        path = self.command(name)[0]
        # Only an absolute path can be checked. systemd itself looks up a bare program name, as in
        # Debian 13's Postfix unit.
        if path.startswith("/") and not self._machine.files.exists(path):
            return errors.NotInstalled(f"{unit} runs {path}, which does not exist",
                                       remedy=f"reinstall {self.package(name)}")
        return None

    def _check_program(self, name: str) -> errors.MailhaError | None:
        """Return an error if the program of a service does not exist."""
        path = self.resolved_service(name).program
        if self._machine.files.exists(path):
            return None
        alternative = ", or set binary_dir" if "binary_dir" in self._call.parameters else ""
        return errors.NotInstalled(f"{path} of service {name} does not exist on this node",
                                   remedy=f"install {self.package(name)}{alternative}")

    def _missing_address(self, name: str, listening: Listening) -> errors.MailhaError:
        """Return the error for a listen address that is not on this node."""
        return MissingAddress(
            f"{name} must listen on {listening.host} port {listening.port} ({listening.protocol}, "
            f"in {self.source(name)}), which is not an address of this node",
            remedy="let the cluster add the address first (ocf:heartbeat:IPaddr2, earlier in "
                   "the group), or correct the file")

    def _refuse_root_disk(self, directory: str) -> None:
        """Raise NotMounted if a data path leads out of data_dir, to the node's system disk."""
        sources = dict(self.data_paths())
        if not sources:
            return
        locations = paths.locate_each(self._machine, [directory, *sources],
                                      disk_timeout(self._call))
        for path, source in sources.items():
            real, mount = locations[path]
            if mounts.is_at_or_below(real, locations[directory].path):
                continue
            is_linked = real != os.path.normpath(path)
            name = f"{path} (resolves to {real})" if is_linked else path
            if mount.mount_point == "/" or is_linked and mount.mount_point == "/var":
                system = "root" if mount.mount_point == "/" else mount.mount_point
                raise NotMounted(
                    f"{source} keeps data in {name}, which is not below data_dir "
                    f"({directory}) and is on the node's {system} file system",
                    remedy="move it below data_dir, or mount a cluster disk there")
            if is_linked and not mounts.is_local(mount):
                self._call.log.warning(
                    f"{source} keeps data in {name}, on {mount.source} ({mount.fstype}); these "
                    "data are not on the mail disk, so each node must mount them")


def _basename(path: str) -> str:
    """Return the last part of a path."""
    return path.rpartition("/")[2]
