# SPDX-License-Identifier: GPL-2.0-or-later
"""The services of Kopano that a resource runs, as its parameters and Kopano's configuration files
define them.
"""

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

    It is that of the server, or of the first service if the resource does not run the server.
    Raises errors.NotInstalled and errors.Failed.
    """
    names = [name for name in call.parameters["services"] if profile.SERVICES[name].program]
    name = "server" if "server" in names or not names else names[0]
    return installed.installed_version(machine, timeout,
                                       f"{call.parameters['binary_dir']}/kopano-{name}")


def configurations(call: Call, machine: Machine, version: Version, names: Iterable[str]
                   ) -> tuple[dict[str, ServiceConfiguration], dict[str, errors.MailhaError]]:
    """Return the configurations of services, and the errors of those that could not be read.

    A service without a configuration file of its own is in neither.
    """
    found: dict[str, ServiceConfiguration] = {}
    wrong: dict[str, errors.MailhaError] = {}
    for name in names:
        if not profile.SERVICES[name].configuration:
            continue
        try:
            found[name] = configuration.load(machine, name, call.parameters["config_dir"], version)
        except errors.MailhaError as error:
            wrong[name] = error
    return found, wrong


def configuration_for_monitor(call: Call, machine: Machine, name: str
                              ) -> ServiceConfiguration | None:
    """Return the configuration of one service, None if it cannot be read."""
    try:
        version = installed_version(call, machine, max(1.0, call.left() / 4))
    except errors.MailhaError as error:
        call.log.warning(str(error))
        return None
    found, _ = configurations(call, machine, version, [name])
    return found.get(name)


def manager(call: Call, machine: Machine) -> str:
    """Return what runs the services; DIRECT also where systemd does not run."""
    return SYSTEMD if call.parameters["manager"] == SYSTEMD and machine.systemd.running() \
        else DIRECT


def service(call: Call, machine: Machine, name: str, found: ServiceConfiguration | None = None
            ) -> Service:
    """Return one service. found: its configuration, None where it was not read."""
    its = profile.SERVICES[name]
    if its.program:
        file = f"{call.parameters['config_dir']}/{name}.cfg"
        its = its._replace(
            program=f"{_program_directory(call, machine)}/kopano-{name}", configuration=file,
            arguments=its.arguments if file == its.default_configuration
            else (*its.arguments, "-c", file))
    if found is not None:
        its = its._replace(listens=[_listening(name, *each) for each in found.endpoints],
                           pipes=found.pipes, pid_file=found.pid_file)
    return its


def _program_directory(call: Call, machine: Machine) -> str:
    """Return binary_dir, with links resolved where the agent runs the programs itself.

    With two releases side by side /opt/kopano is a link, such as to kopano-8.7.25, and the kernel
    reports a process with the resolved path.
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
    """Return one address; kopano-ical has no HEAD, so it is asked with OPTIONS, as CalDAV."""
    return Listening("caldav" if name == "ical" and protocol == "http" else protocol, host, port)
