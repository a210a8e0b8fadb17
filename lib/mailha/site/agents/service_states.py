# SPDX-License-Identifier: GPL-2.0-or-later
"""The state of each service and container that mailha's resources run on this node."""

from __future__ import annotations

import contextlib
from typing import NamedTuple, Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.services import contents, health, records
from mailha.services.contents import PARTS, Contents
from mailha.services.health import DOWN, READY, STARTING
from mailha.services.service import SYSTEMD
from mailha.site.docker import engine

TIMEOUT = 30.0

CONTAINER = "the container "
"""Begins the name of a container. The name of a service is that of its unit, if it has one."""


class ServiceState(NamedTuple):
    """A service or container.

    phase: one of those in mailha.services.health.
    start: the command that starts it; empty if only its agent can do that.
    """

    phase: str
    start: Sequence[str] = ()


def active_resources(machine: Machine) -> list[str]:
    """Return the resources that have started services on this node."""
    return [name for name in machine.files.names(records.DIRECTORY) if not name.startswith(".")]


def read(machine: Machine) -> dict[str, ServiceState]:
    """Return the states by name. Raises errors.Failed."""
    site = contents.read(machine) if machine.files.exists(contents.FILE) else Contents()
    states = _site_units(machine, site)
    for resource in active_resources(machine):
        if resource not in map(site.resource, PARTS):
            states.update(_recorded_services(machine, resource))
    if engine.is_mail_server(site):
        with contextlib.suppress(errors.Failed):  # without Docker, no container counts as running
            states.update(_containers(machine))
    return states


def _restart(unit: str) -> list[str]:
    """Return the command. systemd would ignore the start of an active unit without a process."""
    return ["systemctl", "restart", "--no-block", "--", unit]


def _site_units(machine: Machine, site: Contents) -> dict[str, ServiceState]:
    units = machine.systemd.units([unit.name for unit in site.units], timeout=TIMEOUT)
    states = {}
    for listed in site.units:
        unit, phase = units[listed.name], DOWN
        if unit.job or unit.active in ("activating", "reloading"):
            phase = STARTING
        elif unit.active == "active":
            if not listed.daemon or machine.cgroups.populated(unit.control_group):
                phase = READY
        states[listed.name] = ServiceState(phase, _restart(listed.name))
    return states


def _recorded_services(machine: Machine, resource: str) -> dict[str, ServiceState]:
    group = records.read(machine, resource)
    if group is None:
        return {}
    states = {}
    for state in health.read_states(machine, group, timeout=TIMEOUT):
        if group.manager == SYSTEMD:
            phase = STARTING if state.unit and state.unit.job else state.phase
            states[state.service.unit] = ServiceState(phase, _restart(state.service.unit))
        else:
            states[state.service.name] = ServiceState(state.phase)
    return states


def _containers(machine: Machine) -> dict[str, ServiceState]:
    """Return the containers, except those that run only once, such as a backup's."""
    states = {}
    for container in engine.containers(machine):
        is_service = container.compose("oneoff") == "False"
        if is_service or engine.restart_policy(machine, container) != "no":
            verb = "unpause" if container.state == "paused" else "start"
            states[CONTAINER + container.name] = ServiceState(
                READY if container.is_running else DOWN, ["docker", verb, container.id]
            )
    return states
