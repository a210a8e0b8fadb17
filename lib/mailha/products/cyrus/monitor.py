# SPDX-License-Identifier: GPL-2.0-or-later
"""Find out whether a Cyrus service that sends no banner is only full.

A healthy service sends no banner while all its maxchild processes are in use, because the next
client must wait. A restart would disconnect all clients, so this state is only "degraded".
"""

from __future__ import annotations

import os
from typing import Sequence

from mailha.agent.declaration import Call
from mailha.node.machine import Machine
from mailha.products.cyrus.cyrusconf import NO_BANNER, CyrusListener
from mailha.products.cyrus.group import Configurations, CyrusInstance
from mailha.services.causes import Obstacle
from mailha.services.service import Service


def find_full(call: Call, machine: Machine, service: Service, port: int) -> Obstacle | None:
    """Return a finding if the service on a port has reached maxchild. Raises errors.MailhaError."""
    configurations = Configurations(call, machine, CyrusInstance(call))
    configurations.read()
    names = [os.path.basename(path)
             for path, processes in machine.processes.find_each(service.helpers).items()
             for process in processes if service.claims(process)]
    for listener in full_services(configurations.places, names):
        if listener.port == port:
            entry = listener.entry
            return Obstacle(f"Cyrus has reached maxchild: all {entry.max_children} processes of "
                            f"{entry.name} are in use ({entry.place}: maxchild)",
                            remedy="raise maxchild, or check which clients hold the connections")
    return None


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
