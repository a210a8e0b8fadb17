# SPDX-License-Identifier: GPL-2.0-or-later
"""The advice that `mailha setup` prints when it has finished."""

from __future__ import annotations

import os
import shlex

from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.products import programs
from mailha.products.cyrus.product import PRODUCT as CYRUS
from mailha.services.contents import SERVICES_AGENT
from mailha.site.docker import engine
from mailha.site.inventory import survey
from mailha.site.model.model import Pair

AS_BEFORE = "as before, on the active node."

TIMEOUT = 10.0
"""Timeout for reading imapd.conf, in seconds."""


@remote
def realm(machine: Machine) -> str:
    """Return the realm of the Cyrus passwords in sasldb; "" if Cyrus has them elsewhere."""
    accounts = CYRUS.accounts(machine, TIMEOUT)
    if not accounts.sasldb:
        return ""
    return accounts.realm or os.uname().nodename


def advice(pair: Pair, *, is_kept: bool = False) -> list[tuple[str, str]]:
    """Return the next steps, each with a heading. is_kept: the address is the server's old one."""
    site, server = pair.site, survey.product(pair.site.contents.server)
    outgoing_note = (
        " Outgoing mail also uses this address, so its PTR record and your SPF record must match; "
        "'mailha check' compares them."
        if site.mta and site.mta.agent != SERVICES_AGENT
        or programs.EXIM in programs.rows_for_site(site.contents) else "")
    if engine.is_mail_server(site.contents):
        outgoing_note = " Its PTR record and your SPF record must match: outgoing mail uses it too."
    user_advice = server.new_user if server else AS_BEFORE
    sasl_realm = pair.active.call(realm) if "{realm}" in user_advice else ""
    if "{realm}" in user_advice and not sasl_realm:
        user_advice = AS_BEFORE
    user_advice = user_advice.format(address=site.ip, realm=shlex.quote(sasl_realm))
    manual = f"mailha-{server.agent.name}" if server else "mailha"
    return [
        ("Status:", "'mailha status' shows at any time whether mail flows, and whether the other "
                    "node can take over."),
        ("Test it:", f"'mailha drill' on {pair.standby.name}."),
        ("DNS:", f"no change is needed, because the mail server has kept {site.ip}." if is_kept else
                 f"point the names of the mail server, including its MX name, to {site.ip}."
                 + outgoing_note),
        ("Users:", user_advice),
        ("Changes:", f"make them on the active node, which is currently {pair.active.name}. After "
                     "you have installed a new service, run 'mailha setup' again."),
        ("Every day:", f"'man {manual}' describes updates, maintenance, and how to undo setup."),
    ]
