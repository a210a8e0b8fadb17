# SPDX-License-Identifier: GPL-2.0-or-later
"""The paths and the configuration of one Cyrus instance, and the Service that represents it.

mailha.services runs a group of services as one resource. For Cyrus, that group has only one
service: the master with its children.
"""

from __future__ import annotations

from typing import Sequence

from mailha.agent.declaration import Call
from mailha.node.machine import Machine
from mailha.node.sockets import ANY_ADDRESS, canonical
from mailha.products.cyrus import config_reader, cyrusconf, profile
from mailha.products.cyrus.cyrusconf import CyrusListener, MasterEntry
from mailha.products.cyrus.imapd import Imapd
from mailha.services.parameters import disk_timeout
from mailha.services.service import Listening, Service

NAME = "cyrus"
"""The name of the only service of a resource."""

RUN_DIRECTORY = "/run/mailha/cyrus"
PID_DIRECTORY = "/run/mailha/cyrus-pid"

PORT_NAME_FILES = ("/etc/services", "/usr/etc/services")
"""The files that define port names. openSUSE keeps only local additions in /etc/services."""


class CyrusInstance:
    """The paths of one instance, derived from the resource's parameters.

    configuration: the path of its imapd.conf.
    services: the path of its cyrus.conf.
    program: the path of its master, with all links resolved; "" until that is known.
    data: its data directory; "" if imapd.conf determines it.
    alone: True if it is the only instance on its node, and is run by the distribution's unit.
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
        """The master's pid file in /run, named after the resource.

        The distribution's unit uses a different file.
        """
        return f"{PID_DIRECTORY}/{self.resource}"

    @property
    def variables(self) -> str:
        """The environment file that passes the program and its arguments to the unit."""
        return f"{RUN_DIRECTORY}/{self.resource}"

    def directories(self, call: Call) -> list[str]:
        """Return the directories that may contain its programs, the most likely first."""
        if call.parameters["binary_dir"]:
            return [call.parameters["binary_dir"]]
        return [*([self.root + "/bin"] if self.root else []), *profile.PROGRAM_DIRECTORIES]

    def homes(self) -> list[str]:
        """Return the directories in which the master looks up commands without a path.

        These are the master's own directory and the compiled-in ones: bin, sbin and libexec under
        the installation prefix.
        """
        master_directory = self.program.rpartition("/")[0]
        prefix = master_directory.rpartition("/")[0]
        siblings = [f"{prefix}/{name}" for name in ("sbin", "libexec", "bin")] if prefix else []
        return list(dict.fromkeys([master_directory, *profile.PROGRAM_DIRECTORIES, *siblings,
                                   "/usr/sbin", "/usr/bin"]))

    def service(self, call: Call, places: Sequence[CyrusListener] = ()) -> Service:
        """Return the instance as a service.

        If no parameter specifies the imapd.conf, the instance's processes cannot be distinguished
        from those of other instances. The service then matches no process.

        places: where the instance listens, if cyrus.conf has been read.
        """
        if not self.configuration:
            return Service(NAME, unit=self.unit, touches_data=True, receives_mail=True)
        # The master looks up commands without a path in a compiled-in directory, which may differ
        # from the master's own directory.
        master_directories = [self.program.rpartition("/")[0]] if self.program \
            else self.directories(call)
        search_path = list(dict.fromkeys([*master_directories, *profile.PROGRAM_DIRECTORIES]))
        helpers = [f"{path}/{name}" for path in search_path for name in profile.DAEMONS]
        if not self.program:
            helpers += [f"{path}/{name}" for path in search_path for name in profile.MASTERS]
        return Service(
            NAME, unit=self.unit, program=self.program, configuration=self.configuration,
            default_configuration=profile.CONFIGURATION, option="-C",
            arguments=("-C", self.configuration, "-M", self.services, "-p", self.pid_file),
            helpers=helpers, receives_mail=True,
            tools=[f"{path}/{name}" for path in search_path for name in profile.TOOLS],
            listens=[Listening(place.speaks, ANY_ADDRESS if self.alone else canonical(place.host),
                               place.port) for place in places if place.stream and not place.path],
            pipes=[place.path for place in places if place.stream and place.path],
            pid_file=self.pid_file, touches_data=True, stop_timeout=profile.STOP_TIMEOUT,
            masters=profile.MASTERS, delivery_socket="lmtp")

    def _in_root(self, name: str) -> str:
        return f"{self.root}/{name}" if self.root else ""


class Configurations:
    """The current imapd.conf and cyrus.conf of an instance.

    imapd: the parsed imapd.conf.
    entries: the entries in cyrus.conf.
    places: where the services listen.
    warnings: the warnings about both files.
    """

    def __init__(self, call: Call, machine: Machine, instance: CyrusInstance) -> None:
        self._call = call
        self._machine = machine
        self._instance = instance
        self.imapd: Imapd | None = None
        self.entries: list[MasterEntry] = []
        self.places: list[CyrusListener] = []
        self.warnings: list[str] = []

    def read(self) -> Imapd:
        """Read both files. Raises ConfigurationUnusable or paths.DiskTimedOut."""
        machine, instance = self._machine, self._instance
        self.imapd = config_reader.read_imapd(machine, instance.configuration,
                                              disk_timeout(self._call))
        self.entries, warnings = cyrusconf.parse(
            config_reader.read_file(machine, instance.services, disk_timeout(self._call)),
            instance.services)
        self.warnings = [*self.imapd.warnings, *warnings]
        self.places = cyrusconf.parse_listeners(self.entries, self._ports())
        return self.imapd

    def _ports(self) -> dict[str, int]:
        """Return the port numbers by name, from this node's services files."""
        ports: dict[str, int] = {}
        for path in PORT_NAME_FILES:
            try:
                ports = {**cyrusconf.parse_services(self._machine.files.read(path)), **ports}
            except OSError:
                continue
        return ports
