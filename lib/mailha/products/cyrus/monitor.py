# SPDX-License-Identifier: GPL-2.0-or-later
"""The deeper monitor: the greeting of each service on the instance's own address.

A greeting comes from a process that has read imapd.conf and opened the list of mailboxes, so it
proves more than an open port. What keeps it away without any fault is a service of which maxchild
processes are in use: the next client waits until one leaves. A restart would cut all of them, so
that is "degraded".
"""

from __future__ import annotations

import os
from typing import Sequence

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products.cyrus.cyrusconf import NO_GREETING, Place
from mailha.products.cyrus.group import Configurations, Instance
from mailha.services import banners
from mailha.services.evidence import Health
from mailha.services.service import Group, Service

RETRY_TIME = 5.0
RETRY_PAUSE = 0.5
"""Seconds for which a bad greeting is asked for again, and between two tries."""


def check_greetings(call: Call, machine: Machine, group: Group, seen: list[Health]) -> None:
    """Read every greeting.

    Raises errors.Degraded where all processes of a service are in use, errors.Failed where one does
    not greet without that.
    """
    for state in seen:
        if state.serves:
            _check_service(call, machine, state.service)


def _check_service(call: Call, machine: Machine, service: Service) -> None:
    """Read the greetings of one service; raises as check_greetings()."""
    unfit = _ask(call, machine, service)
    end = machine.clock.monotonic() + min(RETRY_TIME, call.left() / 2)
    while unfit is not None and machine.clock.monotonic() < end:
        machine.clock.sleep(RETRY_PAUSE)
        unfit = _ask(call, machine, service)
    if unfit is None:
        return
    busy = _busy(call, machine, service) if unfit.cause == "timeout" else ""
    if busy:
        raise errors.Degraded(f"{unfit.reason}: {busy}",
                              remedy="raise maxchild, or see who holds the connections")
    raise errors.Failed(unfit.reason)


def _ask(call: Call, machine: Machine, service: Service) -> banners.BadGreeting | None:
    """Return what is wrong with the first bad greeting, None if all are right."""
    try:
        banners.check(machine, service, max(0.1, call.left() / 2))
    except banners.BadGreeting as error:
        return error
    return None


def _busy(call: Call, machine: Machine, service: Service) -> str:
    """Return which services run as many processes as they may, "" if none does."""
    configurations = Configurations(call, machine, Instance(call))
    try:
        configurations.read()
    except errors.MailhaError as error:
        call.log.warning(str(error))
        return ""
    names = [os.path.basename(path)
             for path, processes in machine.processes.find_each(service.helpers).items()
             for process in processes if service.claims(process)]
    full = full_services(configurations.places, names)
    return "; ".join(f"all {place.entry.most_children} processes of {place.entry.name} are in use "
                     f"({place.entry.place}: maxchild)" for place in full)


def full_services(places: Sequence[Place], programs: Sequence[str]) -> list[Place]:
    """Return the services of which as many processes run as cyrus.conf allows.

    programs: the file names of the programs of all processes of the instance.
    """
    found = []
    for place in places:
        name, most = place.entry.program, place.entry.most_children
        # Services of one program share the count here: too many is taken for full, never too few.
        if 0 <= most <= programs.count(name) and place.speaks != NO_GREETING:
            found.append(place)
    return found
