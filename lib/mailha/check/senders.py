# SPDX-License-Identifier: GPL-2.0-or-later
"""Report a source address of outgoing mail that has worse DNS records than the pair's others.

Only `mailha check` applies this rule: `mailha status` and the timer ask no name server. The rule is
silent with a relay host and behind NAT, where other servers see a different address.
"""

from __future__ import annotations

from mailha.check.cluster import Situation
from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import NOTE, Finding
from mailha.node.machine import Machine
from mailha.services import contents
from mailha.site.addresses import address_files, dns_records, senders

WHY = "Other mail servers may reject the site's mail, now or after a failover."


def find_problems(machine: Machine, situation: Situation | None) -> list[Finding]:
    """Return the notes for a pair."""
    if situation is None or not situation.is_pair:
        return []
    own = []
    for facts in situation.facts.values():
        own += facts.sources
    return notes(machine, own) if own else []


def notes(machine: Machine, own: list[str]) -> list[Finding]:
    """Return the notes. own: the fixed source addresses of the nodes."""
    try:
        sources = senders.effective_sources(address_files.bound_sources(machine), own)
        floating = contents.read(machine).floating if machine.files.exists(contents.FILE) else []
    except errors.MailhaError:
        return []       # the search for old addresses reports the unreadable file
    # An MTA that binds no address sends from a node's own, but the records may be those of a
    # floating address.
    unbound = {":" in address for address in sources if address in own}
    unused = [address for address in floating if (":" in address) in unbound]
    result = senders.compare(machine, sources, [*unused, *own])
    remedy = "correct these records in the DNS"
    if unused:
        remedy += ", or make the MTA send from a floating address (Postfix: smtp_bind_address)"
    findings = [Finding(catalog.SENDER_DNS, NOTE, loss, WHY, remedy) for loss in result.losses]
    if result.unknown and result.may_be_public:
        findings.append(Finding(
            catalog.SENDER_DNS_UNKNOWN, NOTE, "the DNS records for outgoing mail were not fully "
            f"checked: {'; '.join(result.unknown)}", WHY,
            dns_records.library_remedy() if dns_records.NO_LIBRARIES in result.unknown
            else "check the PTR and SPF records yourself"))
    return findings
