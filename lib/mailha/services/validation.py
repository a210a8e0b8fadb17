# SPDX-License-Identifier: GPL-2.0-or-later
"""Whether this node is fit to run a group: software, units, configuration, addresses, data.

start takes the first finding as its end, validate-all wants them all.
"""

from __future__ import annotations

import os
import shlex
from typing import Iterable, Iterator, Sequence

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node import mounts
from mailha.node.machine import Machine
from mailha.node.processes import configuration_of
from mailha.node.sockets import is_local
from mailha.node.systemd import Unit
from mailha.services import records
from mailha.services.data import NotMounted, require
from mailha.services.parameters import disk_timeout, optional_services
from mailha.services.service import SYSTEMD, Group, Listening, Service


class Examination:
    """One examination of this node. Each product derives its own.

    names: the services that the group has; optional ones that cannot run here are taken out, with a
    warning. manager: what runs them. units: what systemd says of the unit of each, by service.
    mount_points: where its data's disks are mounted, as far as that has been looked for.

    Reads the parameters optional_services, data_dir and require_mount.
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

    # What a product overrides

    def service(self, name: str) -> Service:
        """Return a service as profile and configuration describe it."""
        raise NotImplementedError

    def package(self, name: str) -> str:
        """Return what has to be installed for a service."""
        raise NotImplementedError

    def data_directory(self) -> str:
        """Return the directory of the data, which must be mounted."""
        return str(self._call.parameters["data_dir"])

    def configuration(self) -> Iterator[errors.MailhaError]:
        """Yield what is wrong with the version and the configuration of the product."""
        return iter(())

    def source(self, name: str) -> str:
        """Return the file that says on which addresses a service listens."""
        return self.service(name).configuration

    def directories(self) -> Iterator[str]:
        """Yield the directories that have to be there, and not merely their mount points."""
        yield self.data_directory()

    def data_paths(self) -> Iterator[tuple[str, str]]:
        """Yield where data lies beside data_dir, each with the file that says so."""
        return iter(())

    def without_units(self) -> str:
        """Return the remedy for a unit that is not there, beside the installation; "" for none."""
        return ""

    # What is the same for all products

    def group(self) -> Group:
        """Return the group of the services that can run here."""
        return Group(self._call.resource, self.manager, [self.found(name) for name in self.names],
                     optional_services(self._call), self.mount_points,
                     [name for name in self._all if name not in self.names])

    def examine(self) -> Group:
        """Return the group as this node would run it.

        Raises the first finding: errors.NotAllowedHere for software, units and configuration,
        errors.Failed for addresses and data.
        """
        for finding in self.findings():
            raise finding
        return self.group()

    def findings(self) -> Iterator[errors.MailhaError]:
        """Yield what keeps the group from running here, the gravest first."""
        yield from self.software()
        yield from self.configuration()
        yield from self.sharing()
        yield from self.addresses()
        yield from self.data()

    def software(self) -> Iterator[errors.MailhaError]:
        """Yield units that are missing, or programs where units are not used."""
        if self.manager == SYSTEMD and not self._machine.systemd.running():
            direct = self.without_units()
            yield errors.NotInstalled(
                "systemd does not run on this node, and its units need it",
                remedy=f"{direct}, or boot the node with systemd" if direct
                else "boot the node with systemd")
            return
        if self.manager != SYSTEMD:
            for name in list(self.names):
                yield from self.unless_optional(name, self._program(name))
            return
        wanted = {name: self.service(name).unit for name in self.names}
        seen = self._machine.systemd.units(list(wanted.values()), timeout=disk_timeout(self._call))
        for name, unit in wanted.items():
            yield from self.unless_optional(name, self._unit(name, unit, seen[unit]))

    def sharing(self) -> Iterator[errors.MailhaError]:
        """Yield the finding that another resource runs one of the services here."""
        try:
            records.refuse_sharing(self._machine, self.group())
        except errors.MailhaError as error:
            yield error

    def addresses(self) -> Iterator[errors.MailhaError]:
        """Yield addresses that services shall listen on and that are not on this node.

        kopano-server up to 8.7 ends its whole process group when it cannot bind, and kopano-dagent
        ends with success.
        """
        here = self._machine.sockets.local_addresses()
        for name in list(self.names):
            for listening in self.found(name).listens:
                if not is_local(listening.host, here):
                    yield from self.unless_optional(name, self._absent(name, listening))
                    break

    def data(self) -> Iterator[errors.MailhaError]:
        """Yield data that is not mounted, where one of the services works on it."""
        if not any(self.service(name).touches_data for name in self.names) \
                or not self._call.parameters["require_mount"]:
            return
        directory = self.data_directory()
        self.mount_points = []
        try:
            for each in self.directories():
                self.mount_points += [place for place in self.mounts_of(each)
                                      if place not in self.mount_points]
            for path, source in self.data_paths():
                self._refuse_own_disk(source, path, directory)
        except errors.MailhaError as error:
            yield error

    def mounts_of(self, directory: str) -> list[str]:
        """Return where the disk of a directory is mounted. Raises as data.require() does."""
        return [require(self._machine, directory, timeout=disk_timeout(self._call))]

    def unless_optional(self, name: str, finding: errors.MailhaError | None
                        ) -> Iterator[errors.MailhaError]:
        """Yield the finding, or leave out the service with a warning where it is optional."""
        if finding is None or name not in self.names:
            return
        if name in optional_services(self._call):
            self.names.remove(name)
            self._call.log.warning(f"optional service {name} is left out: {finding}")
        else:
            yield finding

    def found(self, name: str) -> Service:
        """Return a service as profile, configuration and its unit describe it."""
        service = self.service(name)
        if name in self.units:
            service = service.run_by(self.units[name])
            path = self.command(name)[0]
            # The unit knows best where the program is; behind a shell or a wrapper it is not shown.
            if path and _base(path) == _base(service.program):
                service = service._replace(program=os.path.realpath(path))
        return service

    def command(self, name: str) -> Sequence[str]:
        """Return the argument list of what the unit of a service executes, [""] if it has none."""
        unit = self.units.get(name)
        return unit.commands[0] if unit is not None and unit.commands else [""]

    def wrong_file(self, name: str) -> errors.MailhaError | None:
        """Return the finding that a unit reads another file than the one that we read, if so."""
        command = self.command(name)
        service = self.service(name)
        # The "-c" of a shell names no file.
        if not service.configuration or _base(command[0]) != _base(service.program):
            return None
        own = configuration_of(command, service.default_configuration)
        if own == service.configuration:
            return None
        return errors.NotAllowedHere(
            f"{service.unit} reads {own}, but config_dir says {service.configuration}",
            remedy="set config_dir, or change ExecStart= with 'systemctl edit'")

    def _unit(self, name: str, unit: str, seen: Unit) -> errors.MailhaError | None:
        """Return what is wrong with the unit of a service, None if nothing is."""
        if seen.load == "masked":
            return errors.NotAllowedHere(f"the unit {unit} of service {name} is masked",
                                         remedy=f"systemctl unmask {shlex.quote(unit)}")
        if seen.load == "not-found":
            direct = self.without_units()
            return errors.NotInstalled(
                f"there is no unit {unit} for service {name} on this node",
                remedy=f"install {self.package(name)}, " + (
                    f"take {name} out of services, or {direct}" if direct
                    else f"or take {name} out of services"))
        if seen.load != "loaded":
            return errors.NotAllowedHere(f"systemd cannot load {unit} ({seen.load})",
                                         remedy=f"see 'systemctl status {shlex.quote(unit)}'")
        self.units[name] = seen
        path = self.command(name)[0]
        # A name without a directory, as Debian 13's Postfix has it, systemd looks for by itself.
        if path.startswith("/") and not self._machine.files.exists(path):
            return errors.NotInstalled(f"{unit} runs {path}, which does not exist",
                                       remedy=f"install {self.package(name)} again")
        return None

    def _program(self, name: str) -> errors.MailhaError | None:
        """Return the finding that the program of a service is missing, None if it is there."""
        path = self.found(name).program
        if self._machine.files.exists(path):
            return None
        return errors.NotInstalled(f"there is no {path} for service {name} on this node",
                                   remedy=f"install {self.package(name)}, or set binary_dir")

    def _absent(self, name: str, listening: Listening) -> errors.MailhaError:
        """Return the finding about an address that is not here."""
        return errors.Failed(
            f"{name} is to listen on {listening.host} port {listening.port} ("
            f"{listening.protocol}, in {self.source(name)}), which is no address of this node",
            remedy="let the cluster bring up the address first (ocf:heartbeat:IPaddr2, earlier in "
                   "the group), or correct the file")

    def _refuse_own_disk(self, source: str, path: str, directory: str) -> None:
        """Raise NotMounted for a path outside of data_dir on the node's own root file system."""
        if mounts.is_at_or_below(path, directory):
            return
        if mounts.mount_of(self._machine, path.rstrip("/") or "/").mount_point == "/":
            raise NotMounted(
                f"{source} keeps data in {path}, which is not below data_dir "
                f"({directory}) and lies on the node's own root file system",
                remedy="move it below data_dir, or mount a disk of the cluster there")


def _base(path: str) -> str:
    """Return the last part of a path."""
    return path.rpartition("/")[2]
