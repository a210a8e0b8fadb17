# SPDX-License-Identifier: GPL-2.0-or-later
"""Whether this node is fit to run BlueMind: its release and units, the files in /etc/bm, addresses
and shared directories.
"""

from __future__ import annotations

import os
from typing import Iterator

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node import mounts
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.node.systemd import Unit
from mailha.products.bluemind import profile, units
from mailha.products.bluemind.configuration import NAME, BmIni, absent_address, parse
from mailha.products.bluemind.group import (LMTPD, is_disabled, marker, service, services, version,
                                            with_programs)
from mailha.products.bluemind.profile import ReleaseProfile
from mailha.services.data import NotMounted
from mailha.services.parameters import disk_timeout, optional_services
from mailha.services.service import Group, Service
from mailha.services.validation import Examination

LOCATION = "server.uid"
POSTUPGRADE = "pg.need.postupgrade"
CLONE = "continuous.clone"
_LARGEST = 1 << 16


def findings(call: Call, machine: Machine) -> Iterator[errors.MailhaError]:
    """Yield what would keep a start on this node from succeeding, the gravest first.

    Any user may validate, so a finding may be that something cannot be read.
    """
    try:
        yield from BlueMindExamination(call, machine).findings()
    except errors.MailhaError as error:
        yield error


class BlueMindExamination(Examination):
    """The examination of this node: whether it can run BlueMind.

    version, release: those of the installed BlueMind, once software() has found them.
    """

    def __init__(self, call: Call, machine: Machine) -> None:
        super().__init__(call, machine, call.parameters["services"])
        self.version: Version | None = None
        self.release: ReleaseProfile = profile.RELEASES[-1]
        self._known: dict[str, Service] = profile.SERVICES
        self._units: dict[str, Unit] = {}
        self._settings = BmIni({})

    def service(self, name: str) -> Service:
        """Return a service with the name that its unit has on this node."""
        unit = self._units[name].name if name in self._units else self._profile(name).unit
        return service(self._profile(name), unit, lmtp_apart=LMTPD in self.names)

    def examine(self) -> Group:
        """Return the group as this node would run it."""
        return with_programs(self._call, self._machine, super().examine())

    def package(self, name: str) -> str:
        """Return the package of a service, which has the name of its unit."""
        return self._profile(name).unit[:-len(".service")]

    def software(self) -> Iterator[errors.MailhaError]:
        """Yield what is wrong with the installed release and its units.

        Without the parameter services the group has those services of the release whose units
        exist; with it every service that it names has to exist.
        """
        call, machine = self._call, self._machine
        if not machine.systemd.running():
            yield from super().software()
            return
        try:
            self.version = version(call, machine)
            self.release = profile.of_release(self.version.release)
            if self.version.release[0] > self.release.first[0]:
                call.log.warning(f"BlueMind {self.version} is newer than what this mailha knows, "
                                 f"and is run as {self.release.name}; look for a newer mailha")
        except errors.MailhaError as error:
            yield error
            return
        self._known = services(self.release)
        named = call.parameters["services"]
        unknown = [name for name in named if name not in self._known]
        if unknown:
            yield from self._unknown(unknown)
        wanted = {name: self._profile(name) for name in named or self._known}
        self._units = units.find(machine, wanted, disk_timeout(call))
        self.names = [name for name in wanted if named or name == profile.CORE
                      or self._units[name].load != "not-found"]
        self._all = tuple(self.names)
        if not named:
            self._warn_of_absent()
        yield from self._disabled()
        yield from super().software()

    def configuration(self) -> Iterator[errors.MailhaError]:
        """Yield the files in /etc/bm that are missing and needed, or that forbid a start."""
        if not self._runs_java():
            return
        for name in profile.FILES:
            yield from self._missing(name)
        location = f"{self._directory}/{LOCATION}"
        if self.release.first >= (4, 0) and not self._machine.files.exists(location):
            self._call.log.warning(f"there is no {location}, so BlueMind calls this server "
                                   "'unknown'; copy it from the node that ran last, if it is there")
        upgrade = f"{self._directory}/{POSTUPGRADE}"
        if self._machine.files.exists(upgrade):
            self._call.log.warning(f"{upgrade} is there: BlueMind upgrades PostgreSQL's data at "
                                   "this start, which takes time and room and cannot be undone")
        clone = f"{self._directory}/{CLONE}"
        if self._machine.files.exists(clone):
            yield errors.NotAllowedHere(
                f"{clone} is there: this node is a clone of BlueMind's own replication, and would "
                "become a second master", remedy="end the replication, or remove the file if a "
                "copy of /etc from elsewhere has brought it")

    def addresses(self) -> Iterator[errors.MailhaError]:
        """Yield the addresses in bm.ini that are not on this node: the floating one must be up.

        bm-core binds them. Another machine of the installation has them in its file, too, so they
        are checked only where bm-core runs.
        """
        yield from super().addresses()
        if profile.CORE not in self.names:
            return
        here = self._machine.sockets.local_addresses()
        for key, value in self._settings.addresses():
            path = f"{self._directory}/{NAME}"
            try:
                complaint = absent_address(self._machine, key, value, here,
                                           disk_timeout(self._call))
            except errors.Degraded as doubt:
                self._call.log.warning(f"{path}: {doubt.reason}; whether it is an address of this "
                                       "node is not known")
                continue
            if complaint:
                yield errors.Failed(
                    f"{path} says {key} = {value}, which {complaint}",
                    remedy="let the cluster bring up the floating address first "
                           "(ocf:heartbeat:IPaddr2, earlier in the group), and name no node's own "
                           "address there: the file is the same on all nodes")

    def directories(self) -> Iterator[str]:
        """Yield the directories of this release that have to be mounted."""
        wanted = self._call.parameters["shared_dirs"] or [
            path for path, users in self.release.directories.items()
            if any(user in self.names for user in users)]
        yield from wanted
        if profile.CORE in self.names and self._call.parameters["data_dir"] not in wanted:
            yield self._call.parameters["data_dir"]

    def mounts_of(self, directory: str) -> list[str]:
        """Return the mount points of a directory: its own, or those of its parts."""
        parts = self.release.parts.get(directory, ())
        try:
            return super().mounts_of(directory)
        except NotMounted:
            if not any(mounts.is_mountpoint(self._machine, part) for part in parts):
                raise
        return [place for part in parts for place in self.mounts_of(part)]

    def data(self) -> Iterator[errors.MailhaError]:
        """Yield directories that are not mounted; warn of user data on the root file system."""
        yield from super().data()
        if profile.CORE not in self.names or self._call.parameters["shared_dirs"] \
                or not self._call.parameters["require_mount"]:
            return
        for path in profile.FURTHER:
            try:
                if self._machine.files.exists(path) \
                        and mounts.mount_of(self._machine, path).mount_point == "/":
                    self._call.log.warning(
                        f"{path} lies on this node's own root file system, so after a failover "
                        "what is in it is missing; mount it from the shared disk")
            except errors.MailhaError as error:
                self._call.log.warning(str(error))

    @property
    def _directory(self) -> str:
        found: str = self._call.parameters["config_dir"]
        return found

    def _profile(self, name: str) -> Service:
        return self._known.get(name) or profile.SERVICES[name]

    def _runs_java(self) -> bool:
        """Tell whether one of the services reads BlueMind's own configuration."""
        return any(self._profile(name).unit.startswith("bm-") and self._profile(name).main
                   for name in self.names)

    def _warn_of_absent(self) -> None:
        """Warn of services of the release without a unit on this node, which may lack a package."""
        absent = [name for name, each in self.release.services.items() if each.in_every_build
                  and name not in self.names and name not in optional_services(self._call)]
        if absent:
            self._call.log.warning(
                f"there are no units here for {', '.join(absent)}, which BlueMind {self.version} "
                "has: mail will do without, unless another resource or machine runs them")

    def _unknown(self, names: list[str]) -> Iterator[errors.MailhaError]:
        """Yield an error for each service that the installed release does not have."""
        for name in names:
            finding = errors.NotAllowedHere(
                f"BlueMind {self.version} has no service {name}",
                remedy="take it out of services")
            if name in optional_services(self._call):
                self._call.log.warning(f"optional service {name} is left out: {finding}")
            else:
                yield finding

    def _disabled(self) -> Iterator[errors.MailhaError]:
        """Leave out what the administrator has disabled; yield an error if that is bm-core."""
        for name in list(self.names):
            path = marker(self._call, self._units[name].name)
            if not is_disabled(self._call, self._machine, self._units[name].name):
                continue
            if name == profile.CORE:
                yield errors.NotAllowedHere(
                    f"{path} keeps bm-core from starting: BlueMind itself writes it when it is "
                    "demoted, and a copy of /etc/bm brings it to the other node",
                    remedy=f"remove {path} if this node is to run BlueMind")
            else:
                self.names.remove(name)
                log = self._call.log
                tell = log.info if name in optional_services(self._call) else log.warning
                tell(f"{name} is left out: {path} says that it is disabled")
        self._all = tuple(self.names)

    def _missing(self, name: str) -> Iterator[errors.MailhaError]:
        """Yield an error if a file of the configuration is missing or empty."""
        path = f"{self._directory}/{name}"
        try:
            content = self._machine.files.read(path, _LARGEST)
        except OSError as error:
            # A user other than root may validate and not be allowed to read it.
            if not isinstance(error, PermissionError) or os.geteuid() == 0:
                yield errors.NotAllowedHere(
                    f"{path} cannot be read: {error.strerror}", remedy=_remedy(name))
            return
        except errors.MailhaError as error:
            yield errors.NotAllowedHere(error.reason, remedy=_remedy(name))
            return
        if not content.strip():
            yield errors.NotAllowedHere(f"{path} is empty", remedy=_remedy(name))
        elif name == NAME:
            self._settings = parse(content)
            if not self._settings.values.get("host"):
                self._call.log.warning(f"{path} names no host, so whether its address is on this "
                                       "node is not known")


def _remedy(name: str) -> str:
    """Return the remedy for a missing file, with the reason why nothing may start without it."""
    why = {"bm-core.tok": "without it BlueMind says that it is not installed, and anybody may "
                          "initialise its database; ",
           "mcast.id": "without it BlueMind does not find its installation in the database; "}
    return f"{why.get(name, '')}copy it from the node that ran last, with owner and mode"
