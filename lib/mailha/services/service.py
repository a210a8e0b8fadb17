# SPDX-License-Identifier: GPL-2.0-or-later
"""Services, groups of services, and the rules for which processes belong to a service."""

from __future__ import annotations

import posixpath
from typing import Collection, Iterable, Mapping, NamedTuple, Sequence

from mailha.node.processes import Process, config_file_in_arguments, runs_any_program
from mailha.node.sockets import ANY_ADDRESS
from mailha.node.systemd import Unit

# What runs the processes of a group: systemd, or the agent itself.
SYSTEMD = "systemd"
DIRECT = "direct"

# Guarantee: a service has this many seconds to stop before it is killed, unless
# Service.stop_timeout is set.
STOP_TIMEOUT = 30.0
# Replaces STOP_TIMEOUT for services that access the data. This is systemd's default, and no
# product's units ask for more.
STOP_TIMEOUT_WITH_DATA = 90.0

# With one of these options a program only prints information and exits.
_INFORMATION_OPTIONS = ("-V", "--version", "--help")


class Listening(NamedTuple):
    """An address that a service listens on.

    protocol: "lmtp", "imap", "http" and so on.
    host: a numeric address, "localhost", "*" for all addresses, ANY_ADDRESS if the address does
        not matter, or the path of a unix socket.
    port: a TCP port, or 0 for a unix socket.
    """

    protocol: str
    host: str
    port: int

    def __str__(self) -> str:
        if not self.port:
            return self.host
        if self.host == ANY_ADDRESS:
            return f"port {self.port}"
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class ProgramPattern(NamedTuple):
    """A program to search for in order to find a service that is running outside its unit.

    path: the program.
    option: the command-line option that says which data the program uses, such as "-D" for
        postgres. If this is "", all processes of the program belong to the service.
    default_value: the value to assume if a command line lacks that option.
    required_prefix: a process belongs to the service if the option's value begins with this.
    """

    path: str
    option: str = ""
    default_value: str = ""
    required_prefix: str = ""

    def matches(self, process: Process) -> bool:
        """Return True if a process of the program uses the service's data."""
        return not self.option or config_file_in_arguments(
            process.arguments, self.default_value, self.option).startswith(self.required_prefix)


class Service(NamedTuple):
    """One service of a mail server.

    A product lists each of its services once, with the properties that never change. The other
    properties come from the node's configuration files and units.
    """

    name: str
    """The name that the administrator uses, such as "gateway"."""
    unit: str
    """Its systemd unit."""
    needs: Sequence[str] = ()
    """The services that it requires. They start first, and if one of them fails, the whole group
    is restarted.
    """
    after: Sequence[str] = ()
    """Other services that start first, but that it does not require: it reconnects by itself
    when they restart.
    """
    alone: bool = False
    """True if systemd restarts it individually when it dies; see mark_individual_restarts()."""
    touches_data: bool = False
    """True if it accesses the data directly, so that two instances would damage the data."""
    receives_mail: bool = False
    """True if the MTA hands mail to it, or it decides whether a recipient exists."""
    is_mta: bool = False
    """True if it accepts mail from other servers, and keeps that mail in its queue."""
    stop_timeout: float | None = None
    """Seconds from SIGTERM to SIGKILL. 0 means the full timeout of the stop action, for a service
    that upgrades or recovers a database. None means the default; see effective_stop_timeout()."""
    blocks_others: bool = False
    """True if other services cannot stop while it is hung. They then use up time before its turn
    comes, so its stop timeout counts from the beginning of the stop action.
    """
    optional: bool = False
    """True if mail works without it. This sets the default of the 'optional_services' parameter."""
    environment: str = ""
    """An environment variable that its unit needs, in the form "NAME=VALUE"."""
    clean_signal: str = ""
    """A signal that only the agent sends, and that systemd must take for a clean exit."""
    delivery_socket: str = ""
    """A part of the name of the unix socket through which its tools deliver mail. A stop removes
    that socket first, and the next start creates it again."""

    # The releases and installations that include it

    since: tuple[int, int] = (0, 0)
    """The first release of the product that has it."""
    until: tuple[int, int] = (99, 0)
    """The first release without it."""
    in_every_build: bool = True
    """True if every build of these releases has it."""
    other_units: Sequence[str] = ()
    """Alternative names of its unit, in order of preference."""
    wanted: bool = False
    """True if it counts as installed only when another unit wants it (Wants=). This is for
    instances of a template, which systemd reports as loaded under any name.
    """

    # How its processes are recognised

    program: str = ""
    """The path of its executable. If this is "", only the unit identifies its processes."""
    data_directory: str = ""
    """If this is set, a process in another unit belongs to it only while it uses this directory."""
    link: str = ""
    """The path by which it is called without a unit, if that is a link to `program`."""
    arguments: Sequence[str] = ()
    """The arguments of the program when it runs without a unit."""
    configuration: str = ""
    """Its configuration file."""
    default_configuration: str = ""
    """The configuration file that it reads if its command line does not specify one."""
    option: str = "-c"
    """The option that specifies the configuration file to its programs."""
    main: str = ""
    """For a Java service, an argument that identifies its JVM's command line, such as the main
    class.
    """
    leader: str = ""
    """The file name of the main program, without which the unit's other processes are useless."""
    masters: Sequence[str] = ()
    """The file names of programs that only supervise workers and write nothing, so that they can be
    killed once the workers have exited."""
    helpers: Sequence[str] = ()
    """The paths of programs that its main process starts and that can outlive that process. If a
    service has helpers, only its main process determines its state. A helper or tool belongs to
    the service if it uses the service's configuration file.
    """
    tools: Sequence[str] = ()
    """The paths of short-lived programs that access the data, started by the service or by hand."""
    search: Sequence[ProgramPattern] = ()
    """The programs that identify it outside its unit if `program` is not set."""
    daemon_options: Sequence[str] = ()
    """The program runs as a daemon only with one of these options. Otherwise it is a tool."""
    tool_options: Sequence[str] = ()
    """With one of these options the program runs as a tool and exits."""

    # How its readiness is checked

    listens: Sequence[Listening] = ()
    """TCP addresses on which it must listen."""
    pipes: Sequence[str] = ()
    """Paths of unix sockets on which it must listen."""
    extra_banners: Sequence[Listening] = ()
    """Further addresses whose banner is checked. Unlike those in `listens`, they are open only
    while the service accepts clients, so the check of the listening sockets ignores them.
    """
    min_uptime: float = 1.0
    """How many seconds it must have been running to count as ready, if it has no banner."""
    ready_when_active: bool = False
    """True if it has nothing to load or recover once its unit is active. If such a service does
    not become ready, a longer start timeout cannot help.
    """
    pid_file: str = ""
    """The pid file that it leaves behind."""

    def run_by(self, unit: Unit) -> Service:
        """Return the service adjusted to the unit that runs it."""
        # systemd refuses to load a unit with Type=oneshot and Restart=always, so it cannot restart
        # such a service individually.
        return self._replace(unit=unit.name, alone=self.alone and unit.kind != "oneshot")

    def effective_stop_timeout(self) -> float:
        """Return the seconds from SIGTERM to SIGKILL, or 0 for the stop action's full timeout."""
        if self.stop_timeout is None:
            return STOP_TIMEOUT_WITH_DATA if self.touches_data else STOP_TIMEOUT
        return self.stop_timeout

    def programs(self, *, tools: bool = False) -> set[str]:
        """Return the programs that its processes may run, including its tools if `tools` is set."""
        return {path for path in (self.program, *self.helpers, *(self.tools if tools else ()))
                if path}

    def claims(self, process: Process) -> bool:
        """Return True if a process that runs the program belongs to this service.

        Two instances may share a program and differ only in their configuration (-c FILE). A
        program may also be both a daemon and a tool: "kopano-dagent RECIPIENT" delivers one
        message, and the agent runs kopano-server to get its version. If such a process counted as
        the service, a probe would cause a restart, and a stop would kill it.
        """
        arguments = process.arguments
        if any(argument in _INFORMATION_OPTIONS for argument in arguments) \
                or self.tool_options and has_option(arguments, self.tool_options) \
                or self.daemon_options and not has_option(arguments, self.daemon_options):
            return False
        if self.data_directory:
            return not process.is_other_instance(self.unit, self.data_directory)
        if not self.configuration:
            return not runs_any_program(self.program)   # a stored record may name an interpreter
        given_path = config_file_in_arguments(process.arguments, self.default_configuration,
                                              self.option)
        if self.helpers and not given_path.startswith("/"):
            # Several instances may have an etc/imapd.conf, so the file name is not enough.
            return self._is_relative_configuration(process, given_path)
        return is_same_file(given_path, self.configuration)

    def _is_relative_configuration(self, process: Process, given_path: str) -> bool:
        """Return True if a relative path certainly refers to this service's configuration file.

        A script that changes to the directory of its instance and runs bin/master uses relative
        paths. Two cases are certain:

        * The path leads to the file from the working directory of the process. This fails for a
          daemon that has changed its directory to "/".
        * The program is in PREFIX/bin, and the configuration file is in PREFIX/etc.
        """
        directory = process.directory()
        if directory.strip("/") and is_same_file(f"{directory}/{given_path}", self.configuration):
            return True
        install_prefix, _, suffix = self.configuration.rpartition("/etc/")
        return bool(install_prefix) \
            and process.executable.rpartition("/")[0] == f"{install_prefix}/bin" \
            and f"/etc/{suffix}".endswith("/" + given_path.lstrip("./"))

    def __repr__(self) -> str:
        return f"<service {self.name}>"


class Group(NamedTuple):
    """The services of one resource."""

    resource: str
    """Its name in the cluster."""
    manager: str
    """SYSTEMD or DIRECT."""
    services: Sequence[Service]
    """Its services, without duplicates, in the order in which the administrator listed them."""
    optional: Collection[str] = ()
    """The names of the services whose failure does not cause a recovery of the group."""
    mount_points: Sequence[str] = ()
    """The mount points of its data, if they are known and must be checked."""
    left_out: Sequence[str] = ()
    """Names of optional services that cannot run on this node."""
    processes: Mapping[str, tuple[int, int]] = {}
    """The known pid and start time of each directly managed service, by name."""

    def required(self, service: Service) -> bool:
        """Return True if the service is not optional."""
        return service.name not in self.optional

    def only(self, names: Collection[str]) -> Group:
        """Return the group with only the named services."""
        return self._replace(
            services=[service for service in self.services if service.name in names])

    def without(self, names: Collection[str]) -> Group:
        """Return the group without the named services."""
        return self._replace(
            services=[service for service in self.services if service.name not in names])

    def waves(self) -> list[list[Service]]:
        """Return the services in start order, as waves that can each start in parallel.

        A dependency that is not in the group is assumed to be running.
        """
        names = {service.name for service in self.services}
        waiting = list(self.services)
        started: set[str] = set()
        result = []
        while waiting:
            ready = [service for service in waiting
                     if all(name in started or name not in names
                            for name in (*service.needs, *service.after))]
            if not ready:
                raise ValueError(f"circular dependency between services: {waiting}")
            result.append(ready)
            started.update(service.name for service in ready)
            waiting = [service for service in waiting if service.name not in started]
        return result


def mark_individual_restarts(services: Iterable[Service]) -> list[Service]:
    """Return the services, with `alone` set on each one that no other service needs.

    When such a service dies, only that service is restarted, and all other sessions continue.
    """
    all_services = list(services)
    needed = {name for service in all_services for name in service.needs}
    return [service._replace(alone=service.name not in needed) for service in all_services]


def has_option(arguments: Sequence[str], options: Sequence[str]) -> bool:
    """Return True if a command line contains one of the options. "-l" also matches "-vl"."""
    return any(argument in options or argument[:1] == "-" and argument[1:].isalpha()
               and any(len(option) == 2 and option[1] in argument for option in options)
               for argument in arguments[1:])


def is_same_file(given_path: str, path: str) -> bool:
    """Return True if a path from a command line may refer to the file at `path`.

    A relative path matches if the file name is the same. The directory in which the process was
    started is unknown, and missing a running server is worse than a false match.
    """
    if not given_path.startswith("/"):
        return posixpath.basename(given_path) == posixpath.basename(path)
    return posixpath.normpath(given_path) == posixpath.normpath(path)
