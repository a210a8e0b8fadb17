# SPDX-License-Identifier: GPL-2.0-or-later
"""The rule that an MTA stops before its mail server, unless stopping them together is safe.

It is silent about a Postfix that delivers only by LMTP or SMTP. That one defers whatever it cannot
deliver, and the common stop shortens a switchover.
"""

from __future__ import annotations

from typing import Iterator, Mapping

from mailha.check.companions import BY_SETUP
from mailha.check.site import SiteFacts, has_site
from mailha.cluster.cib import Cib, all_resources, boolean
from mailha.findings import catalog
from mailha.findings.finding import NOTE, Finding
from mailha.products.catalog import mail_servers
from mailha.services.contents import SERVICES_AGENT
from mailha.site.model import is_mta


def unsafe_orders(cib: Cib, runs_commands: bool) -> list[Mapping[str, str]]:
    """Return the attributes of each order that lets such an MTA stop together with its server.

    runs_commands: see mailha.site.settings.postfix_runs_commands().
    """
    servers = {server.identifier for server in mail_servers(cib)}
    mtas = {
        mta.identifier
        for mta in filter(is_mta, all_resources(cib))
        if runs_commands or mta.agent == SERVICES_AGENT
    }
    return [
        order.attrib
        for order in cib.elements("rsc_order")
        if order.get("first") in servers
        and order.get("then") in mtas
        and order.get("first-action", "start") == "start"
        and boolean(order.get("symmetrical", "true")) is False
    ]


def find_problems(cib: Cib, facts: Mapping[str, SiteFacts]) -> Iterator[Finding]:
    """Yield a note for each of the unsafe_orders(). facts: by node."""
    for order in unsafe_orders(cib, any(own.runs_commands for own in facts.values())):
        yield Finding(
            catalog.STOP_ORDER,
            NOTE,
            f"in a switchover, {order['then']} keeps delivering while {order['first']} stops",
            "A delivery command may then bounce a message, or the message waits for a retry.",
            BY_SETUP
            if has_site(cib)
            else f"remove symmetrical=false from the constraint {order['id']}",
        )
