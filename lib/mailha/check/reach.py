# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about the path from the standby to the site: closed ports, and fail2ban's bans."""

from __future__ import annotations

from typing import Iterator

from mailha.check.cluster import Situation
from mailha.check.node import Facts
from mailha.common.errors import join_names
from mailha.findings import catalog
from mailha.findings.finding import CRITICAL, WARNING, Finding
from mailha.node.sockets import canonical, describe
from mailha.products.postfix.listeners import SMTP_PORT
from mailha.site.observe.reach import FILE, PortPath
from mailha.site.observe.routed import CONFIRMED


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield the bans of nodes, and the ports that the active node serves only to itself."""
    service, status = situation.service, situation.status
    active = situation.facts.get(service.node(status) or "") if service else None
    if service is None or active is None or service.is_changing(status):
        return
    for address in active.banned:
        found = f"fail2ban on {active.node} has banned {address}, the address of a node"
        why = "That node cannot send its local mail. A ban on all ports can get a node fenced."
        remedy = f"fail2ban-client unban {address}; add it to ignoreip, as 'mailha setup' does"
        yield Finding(catalog.NODE_BANNED, WARNING, found, why, remedy, active.node)
    on_the_way = [canonical(address.ip) for address in situation.routed if not address.has_arrived]
    for standby in situation.facts.values():
        lost = []
        for name, path in standby.reach.paths.items():
            if name in active.reach.served and path.address not in on_the_way:
                if _is_lost(path, active, standby):
                    lost.append(path)
        if lost and not set(active.banned).intersection(standby.addresses):
            yield _unreachable(lost, active, standby.node, canonical(service.address))


def _closes(node: Facts, path: PortPath) -> bool:
    return path.port in node.ports.closed.get(path.address, ())


def _is_lost(path: PortPath, active: Facts, standby: Facts) -> bool:
    if path.has_worked:
        return path.failures >= CONFIRMED
    # After the first failover the standby has no history, but its firewall shows what was open.
    was_open = path.address in standby.ports.closed and not _closes(standby, path)
    return path.port == SMTP_PORT and was_open and _closes(active, path)


def _unreachable(lost: list[PortPath], active: Facts, standby: str, main_address: str) -> Finding:
    closed = [path for path in lost if _closes(active, path)]
    names = join_names([describe((path.address, path.port)) for path in closed or lost])
    cause = f"the connection fails ({lost[0].error}), although {active.node} is listening"
    remedy = "check the firewalls, Docker's rules, the routes, and the bans of fail2ban"
    kind, level = catalog.PORT_UNREACHABLE, WARNING
    if closed:
        cause, remedy = f"the firewall of {active.node} blocks it", "open the port in the firewall"
    if any(path.has_worked for path in lost):
        remedy += f"; if it is closed on purpose, remove {FILE} on both nodes"
    for path in closed:
        if path.has_worked and (path.address, path.port) == (main_address, SMTP_PORT):
            kind, level = catalog.SMTP_UNREACHABLE, CRITICAL
    found = f"{standby} cannot reach {names}: {cause}"
    why = "Clients may be locked out, too. This does not trigger a failover."
    return Finding(kind, level, found, why, remedy, active.node)
