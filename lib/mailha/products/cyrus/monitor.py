# SPDX-License-Identifier: GPL-2.0-or-later
"""The depth 10 monitor: read the banner of each service on the instance's address.

A banner comes from a process that has read imapd.conf and opened the list of mailboxes, so it
proves more than an open port. A healthy service sends no banner while all its maxchild processes
are in use, because the next client must wait. A restart would disconnect all clients, so this state
is only reported as "degraded".
"""

from __future__ import annotations

import os
from typing import Sequence

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products.cyrus.cyrusconf import NO_BANNER, CyrusListener
from mailha.products.cyrus.group import Configurations, CyrusInstance
from mailha.services import banners
from mailha.services.health import Health
from mailha.services.service import Group, Service

RETRY_TIME = 5.0
"""How long to keep retrying after a bad banner, in seconds."""
RETRY_PAUSE = 0.5
"""Pause between those attempts, in seconds."""


def check_banners(call: Call, machine: Machine, group: Group, states: list[Health]) -> None:
    """Read every banner.

    Raises errors.Degraded if all processes of a service are in use, and errors.Failed if a banner
    is missing or wrong for another reason.
    """
    for state in states:
        if state.is_ready:
            _check_service(call, machine, state.service)


def _check_service(call: Call, machine: Machine, service: Service) -> None:
    """Read the banners of one service. Raises the same errors as check_banners()."""
    bad_banner = _read_banners(call, machine, service)
    deadline = machine.clock.monotonic() + min(RETRY_TIME, call.time_left() / 2)
    while bad_banner is not None and machine.clock.monotonic() < deadline:
        machine.clock.sleep(RETRY_PAUSE)
        bad_banner = _read_banners(call, machine, service)
    if bad_banner is None:
        return
    busy = _describe_busy_services(call, machine, service) if bad_banner.cause == "timeout" else ""
    if busy:
        raise errors.Degraded(f"{bad_banner.reason}: {busy}",
                              remedy="raise maxchild, or check which clients hold the connections")
    raise errors.Failed(bad_banner.reason)


def _read_banners(call: Call, machine: Machine, service: Service) -> banners.BadBanner | None:
    """Return the error for the first bad banner; None if all are correct."""
    try:
        banners.check(machine, service, max(0.1, call.time_left() / 2))
    except banners.BadBanner as error:
        return error
    return None


def _describe_busy_services(call: Call, machine: Machine, service: Service) -> str:
    """Return a message that names the services that have reached maxchild; "" if none has."""
    configurations = Configurations(call, machine, CyrusInstance(call))
    try:
        configurations.read()
    except errors.MailhaError as error:
        call.log.warning(str(error))
        return ""
    names = [os.path.basename(path)
             for path, processes in machine.processes.find_each(service.helpers).items()
             for process in processes if service.claims(process)]
    full = full_services(configurations.places, names)
    return "; ".join(f"all {listener.entry.max_children} processes of {listener.entry.name} are in "
                     f"use ({listener.entry.place}: maxchild)" for listener in full)


def full_services(listeners: Sequence[CyrusListener],
                  programs: Sequence[str]) -> list[CyrusListener]:
    """Return the services that are running as many processes as cyrus.conf allows.

    programs: the program name of each process of the instance.
    """
    full = []
    for listener in listeners:
        name, limit = listener.entry.program, listener.entry.max_children
        # Processes are counted by program, so two services that run imapd share one count. A
        # service may then seem full when it is not, but a full service is never missed.
        if 0 <= limit <= programs.count(name) and listener.speaks != NO_BANNER:
            full.append(listener)
    return full
