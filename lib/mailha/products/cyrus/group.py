# SPDX-License-Identifier: GPL-2.0-or-later
"""One instance of Cyrus as a service: where its things are, and what its configuration says.

A resource means one service: a master and its children.
"""

from __future__ import annotations

from typing import Sequence

from mailha.agent.declaration import Call
from mailha.node.machine import Machine
from mailha.node.sockets import ANYWHERE, canonical
from mailha.products.cyrus import config_reader, cyrusconf, profile
from mailha.products.cyrus.cyrusconf import MasterEntry, Place
from mailha.products.cyrus.imapd import Imapd
from mailha.services.parameters import disk_timeout
from mailha.services.service import Listening, Service

NAME = "cyrus"
"""The one service of a resource."""

RUN_DIRECTORY = "/run/mailha/cyrus"
PID_DIRECTORY = "/run/mailha/cyrus-pid"

PORTS = ("/etc/services", "/usr/etc/services")
"""Where ports have names; the second is openSUSE's, and the first has what was added to it."""


class Instance:
    """Where the things of one instance are, by the parameters.

    configuration, services: its imapd.conf and cyrus.conf. program: its master with all links
    followed, "" as long as that is not known. data: its directory, "" where imapd.conf says it.
    alone: whether it is the only one of its node, which the distribution's unit runs.
    """

    def __init__(self, call: Call) -> None:
        values = call.parameters
        self.resource = call.resource
        self.alone = not values["ip"]
        self.unit = profile.unit(self.resource, values["ip"])
        self.root: str = values["instance_root"].rstrip("/")
        self.configuration: str = profile.CONFIGURATION if self.alone \
            else values["imapd_conf"] or self._in_root("etc/imapd.conf")
        self.services: str = profile.SERVICES if self.alone \
            else values["cyrus_conf"] or self._in_root("etc/cyrus.conf")
        self.data: str = values["data_dir"] or self.root
        self.program = ""

    @property
    def pid_file(self) -> str:
        """Where its master writes its number; in /run, by the name of the resource.

        Not that of the distribution's unit.
        """
        return f"{PID_DIRECTORY}/{self.resource}"

    @property
    def variables(self) -> str:
        """The file that tells the unit what to run."""
        return f"{RUN_DIRECTORY}/{self.resource}"

    def directories(self, call: Call) -> list[str]:
        """Return where its programs may be, the likeliest first."""
        if call.parameters["binary_dir"]:
            return [call.parameters["binary_dir"]]
        return [*([self.root + "/bin"] if self.root else []), *profile.PROGRAM_DIRECTORIES]

    def homes(self) -> list[str]:
        """Return where a master looks for what its cyrus.conf names without a directory.

        Where it lies itself, and as it was compiled: a prefix has bin, sbin and libexec.
        """
        own = self.program.rpartition("/")[0]
        prefix = own.rpartition("/")[0]
        beside = [f"{prefix}/{name}" for name in ("sbin", "libexec", "bin")] if prefix else []
        return list(dict.fromkeys([own, *profile.PROGRAM_DIRECTORIES, *beside, "/usr/sbin",
                                   "/usr/bin"]))

    def service(self, call: Call, places: Sequence[Place] = ()) -> Service:
        """Return it as a service. places: where it listens, as far as cyrus.conf was read.

        Where no parameter names the imapd.conf, its processes cannot be distinguished from those of
        other instances, and none is taken for its own.
        """
        if not self.configuration:
            return Service(NAME, unit=self.unit, touches_data=True)
        # A master runs what its cyrus.conf names without a directory from where it was compiled to
        # look, which need not be where it lies itself.
        own = [self.program.rpartition("/")[0]] if self.program else self.directories(call)
        homes = list(dict.fromkeys([*own, *profile.PROGRAM_DIRECTORIES]))
        helpers = [f"{home}/{name}" for home in homes for name in profile.DAEMONS]
        if not self.program:
            helpers += [f"{home}/{name}" for home in homes for name in profile.MASTERS]
        return Service(
            NAME, unit=self.unit, program=self.program, configuration=self.configuration,
            default_configuration=profile.CONFIGURATION, option="-C",
            arguments=("-C", self.configuration, "-M", self.services, "-p", self.pid_file),
            helpers=helpers, tools=[f"{home}/{name}" for home in homes for name in profile.TOOLS],
            listens=[Listening(place.speaks, ANYWHERE if self.alone else canonical(place.host),
                               place.port) for place in places if place.stream and not place.path],
            pipes=[place.path for place in places if place.stream and place.path],
            pid_file=self.pid_file, touches_data=True, stop_timeout=profile.STOP_TIMEOUT,
            masters=profile.MASTERS)

    def _in_root(self, name: str) -> str:
        return f"{self.root}/{name}" if self.root else ""


class Configurations:
    """The two configurations of an instance, as they are now.

    imapd: what imapd.conf says. entries, places: what cyrus.conf says, and where that listens.
    warnings: what is strange about them.
    """

    def __init__(self, call: Call, machine: Machine, its: Instance) -> None:
        self._call = call
        self._machine = machine
        self._its = its
        self.imapd: Imapd | None = None
        self.entries: list[MasterEntry] = []
        self.places: list[Place] = []
        self.warnings: list[str] = []

    def read(self) -> Imapd:
        """Read both. Raises ConfigurationUnusable, and paths.DiskSilent."""
        machine, its = self._machine, self._its
        self.imapd = config_reader.read_imapd(machine, its.configuration, disk_timeout(self._call))
        self.entries, said = cyrusconf.parse(
            config_reader.read_file(machine, its.services, disk_timeout(self._call)), its.services)
        self.warnings = [*self.imapd.warnings, *said]
        self.places = cyrusconf.places(self.entries, self._ports())
        return self.imapd

    def _ports(self) -> dict[str, int]:
        """Return the ports by name, as this node knows them."""
        found: dict[str, int] = {}
        for path in PORTS:
            try:
                found = {**cyrusconf.parse_services(self._machine.files.read(path)), **found}
            except OSError:
                continue
        return found
