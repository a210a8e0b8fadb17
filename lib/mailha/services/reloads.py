# SPDX-License-Identifier: GPL-2.0-or-later
"""Follow a reload with which the administrator has closed a listener.

The monitor compares a service with the record of its start. It reads the configuration only when a
recorded listener is closed, so an edited or broken file does not affect a healthy service.
"""

from __future__ import annotations

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.sockets import listens
from mailha.services import records
from mailha.services.health import Health
from mailha.services.mailserver import MailServer
from mailha.services.service import Group, Service


def follow(server: MailServer, group: Group, states: list[Health]) -> Group:
    """Return the group without the listeners that are no longer configured, and record it.

    A listener that is closed, but still configured, stays in the group and fails the monitor.
    """
    call, machine = server.call, server.machine
    try:
        services = []
        for service, state in zip(group.services, states):
            if state.lacks_listener or (call.check_level >= 10 and _lacks_socket(machine, state)):
                service = _as_reloaded(machine, service, server.as_configured(service))
            services.append(service)
        if services == list(group.services):
            return group
        group = group._replace(services=services)
        _record(machine, group)
        call.log.info("the configured listeners have changed since the start")
    except errors.MailhaError as error:
        call.log.warning(f"cannot follow a change of the listeners: {error}")
    return group


def _record(machine: Machine, group: Group) -> None:
    """Replace the record. It lets the units start, so it must not return after a stop."""
    with records.lock(machine, group.resource, timeout=0):
        if records.is_active(machine, group.resource):
            records.write(machine, group)


def _lacks_socket(machine: Machine, state: Health) -> bool:
    """Return True if a running service lacks a unix socket whose banner would be read."""
    paths = {address.host for address in state.service.extra_banners if not address.port}
    return bool(paths) and state.is_ready and not paths <= machine.sockets.unix_listeners().keys()


def _as_reloaded(machine: Machine, recorded: Service, configured: Service) -> Service:
    """Return the configured listeners, apart from new ones that wait for the next reload."""
    listeners, addresses = machine.sockets.listeners(), []
    for address in configured.listens:
        is_open = any(listens(listener, address.host, address.port) for listener in listeners)
        if is_open or address in recorded.listens:
            addresses.append(address)
    return recorded._replace(
        listens=tuple(addresses),
        pipes=tuple(path for path in recorded.pipes if path in configured.pipes),
        extra_banners=tuple(
            address for address in recorded.extra_banners if address in configured.extra_banners
        ),
    )
