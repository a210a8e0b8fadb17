# SPDX-License-Identifier: GPL-2.0-or-later
"""What a service is, what a group of services is, and which processes are a service's own."""

from __future__ import annotations

import posixpath
from typing import Collection, Iterable, Mapping, NamedTuple, Sequence

from mailha.node.processes import Process, configuration_of
from mailha.node.sockets import ANYWHERE
from mailha.node.systemd import Unit

# What runs the processes of a group: systemd, or the agent itself.
SYSTEMD = "systemd"
DIRECT = "direct"

# Promise: a service has these seconds to end before it is killed, without and with data, unless its
# Service.stop_timeout says otherwise. systemd gives 90 s, and no product's units ask for more.
STOP_TIMEOUT, STOP_TIMEOUT_WITH_DATA = 30.0, 90.0

# With one of these a program prints something and ends, whatever its other options are.
_INFORMATION_OPTIONS = ("-V", "--version", "--help")


class Listening(NamedTuple):
    """An address that a service listens on.

    protocol: what it speaks there ("lmtp", "imap", "http"...). host: a numeric address,
    "localhost", "*" for every address, or ANYWHERE for some address. port: a TCP port. A unix
    socket has its path as the host, and port 0.
    """

    protocol: str
    host: str
    port: int

    def __str__(self) -> str:
        if not self.port:
            return self.host
        if self.host == ANYWHERE:
            return f"port {self.port}"
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class Searched(NamedTuple):
    """A program that is looked for where a service may run outside of its unit.

    path: the program. option: the one that names the data that it works on, "" if all are the
    service's. usual: what holds where it is not given. below: how its value begins.
    """

    path: str
    option: str = ""
    usual: str = ""
    below: str = ""

    def fits(self, process: Process) -> bool:
        """Return whether a process that runs the program works on the service's data."""
        return not self.option or configuration_of(
            process.arguments, self.usual, self.option).startswith(self.below)


class Service(NamedTuple):
    """One service of a mail server.

    A product lists each of its services once, with all that is always true of it; configuration
    files and units of a node add the rest.
    """

    name: str
    """As the administrator calls it: "gateway"."""
    unit: str
    """Its systemd unit."""
    needs: Sequence[str] = ()
    """Names of services without which it does not work: they are started before it, and when one of
    them fails the whole group is restarted."""
    after: Sequence[str] = ()
    """Names of services that are started before it, too, but that it finds again by itself when
    they were restarted."""
    alone: bool = False
    """Whether systemd restarts it when it dies, and nothing else: see with_leaves()."""
    touches_data: bool = False
    """Whether it works on the data itself, so that two of it would damage them."""
    stop_timeout: float | None = None
    """Seconds from SIGTERM until a stop kills it. 0 gives it all the time that the stop has, for
    what upgrades or recovers a database. None: the usual time, see time_to_end()."""
    holds_up: bool = False
    """Whether the others cannot end while it hangs. Then its time runs together with theirs."""
    optional: bool = False
    """Whether mail goes on without it: for the default of the parameter optional_services."""
    environment: str = ""
    """A variable that its unit needs, as in "NAME=VALUE"."""

    # Where it exists

    since: tuple[int, int] = (0, 0)
    """The first release of the product that has it."""
    until: tuple[int, int] = (99, 0)
    """The first release without it."""
    in_every_build: bool = True
    """Whether every build of these releases has it."""
    other_units: Sequence[str] = ()
    """Names that its unit has elsewhere, each tried before the ones behind it."""
    wanted: bool = False
    """Whether it is there only where another unit wants it: an instance of a template, which has
    one of every name."""

    # How its processes are recognised

    program: str = ""
    """The path that its processes run; "" where it is not known: then its unit alone tells."""
    arguments: Sequence[str] = ()
    """What the program is started with where no unit runs it."""
    configuration: str = ""
    """The file that it reads."""
    default_configuration: str = ""
    """The file that it reads when its command line names none."""
    option: str = "-c"
    """The option that names the configuration to its programs."""
    main: str = ""
    """A word of its Java virtual machine's command line that no other has."""
    leader: str = ""
    """File name of the program without which the others of the unit serve nobody."""
    masters: Sequence[str] = ()
    """File names of programs that only lead the others and write nothing themselves, so that they
    have nothing left to do without them."""
    helpers: Sequence[str] = ()
    """Paths of programs that its program starts and that go on without it. Then the one process
    that runs the program speaks for all. Helpers and tools are its own where they were given its
    configuration."""
    tools: Sequence[str] = ()
    """Paths of programs that work on the data for a while, started by it or by hand."""
    search: Sequence[Searched] = ()
    """By what it is found outside of its unit where no program is known."""
    daemon_options: Sequence[str] = ()
    """Options without one of which its program does a piece of work for somebody and ends."""
    tool_options: Sequence[str] = ()
    """Options with one of which its program does so."""

    # How it is found to serve

    listens: Sequence[Listening] = ()
    """TCP addresses on which it must listen."""
    pipes: Sequence[str] = ()
    """Paths of unix sockets on which it must listen."""
    asked: Sequence[Listening] = ()
    """Addresses that it has only as long as it serves there, and is asked for its greeting."""
    settle: float = 1.0
    """Seconds that it must have lived to be believed, if it listens nowhere."""
    serves_at_once: bool = False
    """True if it has nothing to load or recover once its unit is active, so waiting cannot help."""
    pid_file: str = ""
    """The one that it leaves behind."""

    def run_by(self, unit: Unit) -> Service:
        """Return it as this unit runs it."""
        # systemd refuses to load one of the type "oneshot" that it is to restart always.
        return self._replace(unit=unit.name, alone=self.alone and unit.kind != "oneshot")

    def time_to_end(self) -> float:
        """Return the seconds from SIGTERM until it is killed, 0 for no limit of its own."""
        if self.stop_timeout is None:
            return STOP_TIMEOUT_WITH_DATA if self.touches_data else STOP_TIMEOUT
        return self.stop_timeout

    def programs(self, *, tools: bool = False) -> set[str]:
        """Return the programs whose processes may be its own. tools: those included."""
        return {path for path in (self.program, *self.helpers, *(self.tools if tools else ()))
                if path}

    def claims(self, process: Process) -> bool:
        """Return whether a process that runs the program does it as this service.

        Two instances may share a program and differ in the file that they were given (-c FILE).
        And a program may be a daemon and a tool: "kopano-dagent RECIPIENT" delivers one letter, and
        this agent asks kopano-server for its version. Taken for the service, such a one made a
        probe restart everything, and was killed by a stop.
        """
        arguments = process.arguments
        if any(argument in _INFORMATION_OPTIONS for argument in arguments) \
                or self.tool_options and has_option(arguments, self.tool_options) \
                or self.daemon_options and not has_option(arguments, self.daemon_options):
            return False
        if not self.configuration:
            return True
        named = configuration_of(process.arguments, self.default_configuration, self.option)
        if self.helpers and not named.startswith("/"):
            # Several instances have an etc/imapd.conf, and none may lose a process to another.
            return self._means(process, named)
        return is_same_file(named, self.configuration)

    def _means(self, process: Process, named: str) -> bool:
        """Return whether a relative name is certain to mean this service's configuration.

        A script that enters the tree of its instance and calls bin/master names its files so. It
        is certain where the process stands, as long as it has not become a daemon, which stands in
        "/"; and of a program that lies in the tree of the configuration ("etc" beside "bin").
        """
        directory = process.directory()
        if directory.strip("/") and is_same_file(f"{directory}/{named}", self.configuration):
            return True
        tree, _, ending = self.configuration.rpartition("/etc/")
        return bool(tree) and process.executable.rpartition("/")[0] == f"{tree}/bin" \
            and f"/etc/{ending}".endswith("/" + named.lstrip("./"))

    def __repr__(self) -> str:
        return f"<service {self.name}>"


class Group(NamedTuple):
    """The services of one resource."""

    resource: str
    """Its name in the cluster."""
    manager: str
    """SYSTEMD or DIRECT."""
    services: Sequence[Service]
    """Each once, in the order in which the administrator named them."""
    optional: Collection[str] = ()
    """Names of those whose failure is no reason to recover the group."""
    mount_points: Sequence[str] = ()
    """Where the disks with its data are mounted, as far as that is known and matters."""
    left_out: Sequence[str] = ()
    """Names of optional services that cannot run on this node."""
    processes: Mapping[str, tuple[int, int]] = {}
    """Of directly managed services, pid and start time by name, as far as they are known."""

    def required(self, service: Service) -> bool:
        """Return whether the group is not whole without the service."""
        return service.name not in self.optional

    def waves(self) -> list[list[Service]]:
        """Return the services in the order of their start; those of one wave are independent.

        A need that is not in the group is met outside of it.
        """
        names = {service.name for service in self.services}
        waiting = list(self.services)
        started: set[str] = set()
        result = []
        while waiting:
            ready = [service for service in waiting
                     if all(each in started or each not in names
                            for each in (*service.needs, *service.after))]
            if not ready:
                raise ValueError(f"services need each other in a circle: {waiting}")
            result.append(ready)
            started.update(service.name for service in ready)
            waiting = [service for service in waiting if service.name not in started]
        return result


def with_leaves(services: Iterable[Service]) -> list[Service]:
    """Return all services of a product, those marked as "alone" that no other one needs.

    The death of such a service costs only itself: the sessions of all other users go on.
    """
    known = list(services)
    needed = {name for each in known for name in each.needs}
    return [each._replace(alone=each.name not in needed) for each in known]


def has_option(arguments: Sequence[str], options: Sequence[str]) -> bool:
    """Return whether a command line has one of the options, "-l" also within "-vl"."""
    return any(argument in options or argument[:1] == "-" and argument[1:].isalpha()
               and any(len(option) == 2 and option[1] in argument for option in options)
               for argument in arguments[1:])


def is_same_file(named: str, path: str) -> bool:
    """Return whether a command line that names a file may mean the one at the path.

    A relative name is taken for it if it ends alike: where the process stood when it was started is
    not known, and a server that is overlooked is worse than one that is doubted.
    """
    if not named.startswith("/"):
        return posixpath.basename(named) == posixpath.basename(path)
    return posixpath.normpath(named) == posixpath.normpath(path)
