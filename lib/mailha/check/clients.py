# SPDX-License-Identifier: GPL-2.0-or-later
"""The rules that a pair holds and wakes its clients. All findings are notes, because mail flows.

They are silent about a part that the administrator has stopped, and about a firewall whose rules
cannot be tried.
"""

from __future__ import annotations

import contextlib
import functools
from typing import Iterator

from mailha.check.cluster import Situation
from mailha.check.companions import BY_SETUP
from mailha.check.fact_types import ClientFacts
from mailha.cluster.cib import Cib, all_resources
from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import NOTE, Finding
from mailha.node import firewall
from mailha.node.commands import ChildMissing
from mailha.node.machine import Machine
from mailha.services import contents
from mailha.services.clients import CLIENTS_AGENT, WAKE, waking
from mailha.services.clients.connections import ClientConnection
from mailha.services.contents import JOBS, SERVICES_AGENT
from mailha.site.model.model import has_site
from mailha.site.render.patch import order_name
from mailha.site.render.render import client_resources

_TESTED_PORTS = (993, 143, 443, 25)


def collect(machine: Machine, cib: Cib) -> ClientFacts:
    """Return the facts of this node."""
    facts = ClientFacts()
    for resource in all_resources(cib):
        if resource.agent != CLIENTS_AGENT or resource.is_stopped:
            continue
        with contextlib.suppress(errors.MailhaError, OSError, ValueError):
            if resource.value("part") == WAKE:
                addresses = resource.value("addresses").replace(",", " ").split()
                facts.unwoken += unwoken(machine, addresses or contents.read(machine).floating)
            else:
                facts.lacks_nft = _lacks_nft(machine)
    return facts


def unwoken(machine: Machine, addresses: list[str]) -> Iterator[str]:
    """Try the waking behind a copy of the firewall, and yield the addresses at which it fails."""
    rules = firewall.read(machine)
    for address in addresses:
        wake = functools.partial(_wake, address)
        if firewall.blocks_resets(machine, rules, address, _TESTED_PORTS, wake):
            yield address


def _wake(address: str, port: int, client: str, client_port: int) -> bool:
    return waking.send(ClientConnection(address, port, client, client_port))


def _lacks_nft(machine: Machine) -> bool:
    try:
        machine.children.run(["nft", "list", "tables"], timeout=firewall.TIMEOUT)
    except ChildMissing:
        return True
    return False


def has_resources(cib: Cib) -> bool:
    """Return True if the cluster uses the agent. The administrator may have disabled a part."""
    return any(resource.agent == CLIENTS_AGENT for resource in all_resources(cib))


def holds_too_early(cib: Cib) -> bool:
    """Return True if setup's hold has no order that makes it wait for a stop."""
    for resource in all_resources(cib):
        if resource.agent == SERVICES_AGENT and resource.value("part") == JOBS:
            jobs = resource.identifier
            group = jobs.rpartition("_site_")[0]
            hold, wake = client_resources(group)
            has_both = cib.by_id(hold) is not None and cib.by_id(wake) is not None
            return has_both and cib.by_id(order_name(jobs, hold)) is None
    return False


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield the notes."""
    cib = situation.cib
    facts = {node: own.clients for node, own in situation.facts.items()}
    if has_site(cib) and not has_resources(cib):
        yield Finding(
            catalog.CLIENTS,
            NOTE,
            "the cluster does not tell waiting mail programs of a failover",
            "They may show no new mail for half an hour, and they get an error in a switchover.",
            BY_SETUP,
        )
    if holds_too_early(cib):
        yield Finding(
            catalog.CLIENTS,
            NOTE,
            "a switchover holds the clients longer than it must",
            "They also wait while the jobs, config-sync and the MTA stop.",
            BY_SETUP,
        )
    if lacking := [node for node in facts if facts[node].lacks_nft]:
        yield Finding(
            catalog.CLIENTS_NOT_HELD,
            NOTE,
            f"the nft command is missing on {errors.join_names(lacking)}",
            "Mail programs get an error in a switchover, and do not wait for the other node.",
            "install the package nftables there; its service can stay disabled",
        )
    for node, own in facts.items():
        if own.unwoken:
            yield Finding(
                catalog.CLIENTS_NOT_WOKEN,
                NOTE,
                f"the firewall of {node} stops the packets that wake the clients of "
                f"{errors.join_names(own.unwoken)}",
                "After a failover, mail programs may show no new mail for half an hour.",
                "accept all TCP packets between the mail ports and the permitted clients, before "
                "any rule that tests the state of a connection",
                node,
            )
