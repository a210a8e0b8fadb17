# SPDX-License-Identifier: GPL-2.0-or-later
"""Build the Kopano services of a resource from its parameters and Kopano's configuration files."""

from __future__ import annotations

from typing import Iterable

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node import paths
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.products.kopano import configuration, installed, profile
from mailha.products.kopano.configuration import ServiceConfiguration
from mailha.services.parameters import disk_timeout
from mailha.services.service import DIRECT, SYSTEMD, Listening, Service


def installed_version(call: Call, machine: Machine, timeout: float) -> Version:
    """Return the version of the programs that the resource would run.

    This is the version of the server, or of the first service if the resource has no server.

    Raises errors.NotInstalled or errors.Failed.
    """
    names = [name for name in call.parameters["services"] if profile.SERVICES[name].program]
    name = "server" if "server" in names or not names else names[0]
    return installed.installed_version(machine, timeout,
                                       f"{call.parameters['binary_dir']}/kopano-{name}")


def configurations(call: Call, machine: Machine, version: Version, names: Iterable[str]
                   ) -> tuple[dict[str, ServiceConfiguration], dict[str, errors.MailhaError]]:
    """Return the services' configurations, and an error for each one that could not be read.

    A service that does not use a configuration file appears in neither result.
    """
    loaded: dict[str, ServiceConfiguration] = {}
    failures: dict[str, errors.MailhaError] = {}
    for name in names:
        if not profile.SERVICES[name].configuration:
            continue
        try:
            loaded[name] = configuration.load(machine, name, call.parameters["config_dir"], version)
        except errors.MailhaError as error:
            failures[name] = error
    return loaded, failures


def configuration_for_monitor(call: Call, machine: Machine, name: str
                              ) -> ServiceConfiguration | None:
    """Return the configuration of one service, None if it cannot be read."""
    try:
        version = installed_version(call, machine, max(1.0, call.time_left() / 4))
    except errors.MailhaError as error:
        call.log.warning(str(error))
        return None
    loaded, _ = configurations(call, machine, version, [name])
    return loaded.get(name)


def manager(call: Call, machine: Machine) -> str:
    """Return the manager of the services. This is always DIRECT if systemd is not running."""
    return SYSTEMD if call.parameters["manager"] == SYSTEMD and machine.systemd.running() \
        else DIRECT


def service(call: Call, machine: Machine, name: str, config: ServiceConfiguration | None = None
            ) -> Service:
    """Return one service. `config` is its configuration, or None if that has not been read."""
    result = profile.SERVICES[name]
    if result.program:
        file = f"{call.parameters['config_dir']}/{name}.cfg"
        result = result._replace(
            program=f"{_program_directory(call, machine)}/kopano-{name}", configuration=file,
            arguments=result.arguments if file == result.default_configuration
            else (*result.arguments, "-c", file))
    if config is not None:
        result = result._replace(listens=[_listening(name, *endpoint)
                                          for endpoint in config.endpoints],
                                 pipes=config.pipes, pid_file=config.pid_file)
    return result


def _program_directory(call: Call, machine: Machine) -> str:
    """Return binary_dir, with links resolved if the agent runs the programs itself.

    With two releases installed, /opt/kopano is a link, for example to kopano-8.7.25, and the kernel
    reports the resolved path for a process.
    """
    directory = str(call.parameters["binary_dir"])
    if call.parameters["manager"] != DIRECT:
        return directory
    try:
        return paths.resolve(machine, directory, timeout=disk_timeout(call))
    except errors.MailhaError as error:
        call.log.warning(str(error))
        return directory


def _listening(name: str, protocol: str, host: str, port: int) -> Listening:
    """Return one address. kopano-ical does not support HEAD, so it gets the CalDAV check."""
    return Listening("caldav" if name == "ical" and protocol == "http" else protocol, host, port)
