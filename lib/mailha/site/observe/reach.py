# SPDX-License-Identifier: GPL-2.0-or-later
"""The standby tests the path to the site's ports, which the active node's own probe bypasses."""

from __future__ import annotations

import contextlib
import itertools
import re
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace

from mailha.cluster import pacemaker
from mailha.cluster.stonith import COROSYNC
from mailha.common import errors
from mailha.node import documents
from mailha.node.machine import Machine
from mailha.node.sockets import canonical, describe, listens
from mailha.products.programs import TRUSTED_TABLE
from mailha.services import contents
from mailha.site.addresses import address_move, closed_ports
from mailha.site.addresses.address_move import QUERY_TIMEOUT
from mailha.site.agents.address_agent import OUTSIDE_TEST
from mailha.site.model.mail_service import MailService
from mailha.site.observe import observation, routed
from mailha.site.observe.routed import CONFIRMED
from mailha.site.records.watch_settings import STATE_DIRECTORY

FILE = f"{STATE_DIRECTORY}/ports.json"

ATTRIBUTE = "mailha-port-failed"
"""When the standby's timer last saw a new failure. The active node then compares the nodes."""

TIMEOUT = 2.0

PAUSES = (50, 300, 3600, 86400)
"""Seconds between the tests of a port that has never answered. More would look like a port scan."""


@dataclass
class PortPath:
    """The path to one port. failures: in a row. error: see ConnectionFailed.cause."""

    address: str
    port: int
    has_worked: bool = False
    failures: int = 0
    error: str = ""
    next_test: float = 0.0


@dataclass
class Reach:
    """By "ADDRESS:PORT": the paths to another node, and the ports that this node serves."""

    paths: dict[str, PortPath] = field(default_factory=dict)
    served: list[str] = field(default_factory=list)


def test(machine: Machine, service: MailService, here: str) -> Reach:
    """Test each port at each floating address, and record the paths. Raises errors.Failed."""
    recorded, result = documents.read(machine, FILE, Reach) or Reach(), Reach()
    local, listeners = machine.sockets.local_addresses(), machine.sockets.listeners()
    paths = {}
    for endpoint in _endpoints(machine, service):
        name = describe(endpoint)
        if endpoint[0] not in local:
            paths[name] = recorded.paths.get(name) or PortPath(*endpoint)
        elif any(listens(listener, *endpoint) for listener in listeners):
            result.served.append(name)  # Docker, too, holds each port that it publishes
    with ThreadPoolExecutor(len(paths) + 1) as pool:
        tested = list(pool.map(lambda path: _test_path(machine, path), paths.values()))
    if any(path.failures for path in tested) and routed.has_lost_gateway(machine, here):
        return result
    result.paths = dict(zip(paths, tested))
    if result.paths != paths:
        with contextlib.suppress(errors.Failed):  # the node's own disk may be full
            documents.write(machine, FILE, Reach({**recorded.paths, **result.paths}))
    return result


def _endpoints(machine: Machine, service: MailService) -> list[tuple[str, int]]:
    addresses, ports = set(map(canonical, service.addresses)) - {""}, set(routed.TEST_PORTS)
    for member in service.members:
        if member.agent == contents.MOUNTS_AGENT and machine.files.exists(contents.FILE):
            public = observation.public_ports(contents.read(machine))
            ports = public.intersection(observation.STANDARD_PORTS)
            with contextlib.suppress(errors.Failed):  # the comparison of the firewalls reports it
                ports -= closed_ports.listed(machine)
        elif member.agent == address_move.AGENT:
            if not routed.setting(member.parameters(), OUTSIDE_TEST):
                addresses.discard(canonical(member.value("ip")))
    return sorted(itertools.product(addresses, ports))


def _test_path(machine: Machine, path: PortPath) -> PortPath:
    now = machine.clock.wall()
    if not path.has_worked and 0 < path.next_test - now <= PAUSES[-1]:
        return path
    error = machine.sockets.knock((path.address, path.port), TIMEOUT)
    if not error:
        return PortPath(path.address, path.port, has_worked=True)
    pause = PAUSES[min(path.failures, len(PAUSES) - 1)]
    return replace(path, failures=path.failures + 1, error=error, next_test=now + pause)


def banned_nodes(machine: Machine) -> list[str]:
    """Return the addresses of nodes that this node's fail2ban has banned."""
    if not machine.files.exists("/run/fail2ban/fail2ban.sock"):
        return []
    try:
        bans = machine.children.run(["fail2ban-client", "banned"], timeout=QUERY_TIMEOUT).stdout
    except errors.Failed:  # before 0.11.2 there is no such command
        return []
    text = machine.files.text(COROSYNC) + machine.files.text(TRUSTED_TABLE)
    nodes = set(map(canonical, re.split(r"[\s/]", text))) - {""}
    return sorted(address for address in nodes if f"'{address}'".encode() in bans)


def watch(machine: Machine, service: MailService, here: str) -> None:
    """Do the timer's work on the standby. Raises errors.Failed."""
    if any(0 < path.failures <= CONFIRMED for path in test(machine, service, here).paths.values()):
        pacemaker.set_attribute(machine, ATTRIBUTE, f"{machine.clock.wall():.0f}", QUERY_TIMEOUT)


def has_failed_since(machine: Machine, moment: float) -> bool:
    """Return True if a standby has seen a new failure since that time."""
    times = pacemaker.attributes(machine, ATTRIBUTE, QUERY_TIMEOUT).values()
    return any(time.isdigit() and int(time) >= moment for time in times)
