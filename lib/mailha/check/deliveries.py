# SPDX-License-Identifier: GPL-2.0-or-later
"""The rule that an MTA stops before its mail server, unless stopping them together is safe.

It is silent about a Postfix that delivers only by LMTP or SMTP. That one defers whatever it cannot
deliver, and the common stop shortens a switchover.
"""

from __future__ import annotations

from typing import Iterator, Mapping

from mailha.check.cluster import Situation
from mailha.check.companions import BY_SETUP
from mailha.cluster.cib import Cib, Resource, all_resources, boolean
from mailha.findings import catalog
from mailha.findings.finding import NOTE, WARNING, Finding
from mailha.products.catalog import mail_servers
from mailha.services.contents import SERVICES_AGENT
from mailha.site.model.model import is_mta, has_site


def unsafe_orders(cib: Cib, runs_commands: bool) -> list[Mapping[str, str]]:
    """Return the attributes of each order that lets such an MTA stop together with its server.

    runs_commands: see mailha.site.inventory.missing_settings.postfix_runs_commands().
    """
    servers = {server.identifier for server in mail_servers(cib)}
    mtas = {
        mta.identifier
        for mta in _mtas(cib)
        if runs_commands or mta.agent == SERVICES_AGENT or _is_exim(mta)
    }
    return [
        order.attrib
        for order in cib.elements("rsc_order")
        if order.get("first") in servers
        and order.get("then") in mtas
        and order.get("first-action", "start") == "start"
        and boolean(order.get("symmetrical", "true")) is False
    ]


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield a finding if the MTA does not stop in time."""
    cib = situation.cib
    sites = [facts.site for facts in situation.facts.values()]
    if not _mtas(cib) and any(own.bypasses_server for own in sites):
        yield Finding(
            catalog.STOP_ORDER,
            WARNING,
            "the cluster does not stop the MTA, and its dovecot-lda delivers without Dovecot",
            "A switchover kills such deliveries, so mail can bounce, and the unmount can fail.",
            "call dovecot-lda with '-d USER', use LMTP, or let the cluster run the MTA",
        )
    for order in unsafe_orders(cib, any(own.runs_commands for own in sites)):
        yield Finding(
            catalog.STOP_ORDER,
            NOTE,
            f"in a switchover, {order['then']} keeps delivering while {order['first']} stops",
            "A delivery command may then bounce a message, or the message waits for a retry.",
            BY_SETUP
            if has_site(cib)
            else f"remove symmetrical=false from the constraint {order['id']}",
        )


def _mtas(cib: Cib) -> list[Resource]:
    return [resource for resource in all_resources(cib) if is_mta(resource) or _is_exim(resource)]


def _is_exim(resource: Resource) -> bool:
    """Return True for a resource such as systemd:exim4."""
    return resource.type.startswith("exim")
