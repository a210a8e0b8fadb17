# SPDX-License-Identifier: GPL-2.0-or-later
"""Report a Postfix outside the cluster whose deliveries would wait for a dead node.

An LMTP session that waits for a reply sends nothing, so the new owner of the floating address
cannot reset it. Only a keepalive ends it before Postfix's own timeout of ten minutes, and the
waiting sessions keep Postfix from opening new ones.
"""

from __future__ import annotations

from typing import Iterator

from mailha.check import postfix
from mailha.check.cluster import Situation
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.node.disks import read_sys_file
from mailha.node.machine import Machine
from mailha.products.catalog import mail_servers

LONGEST_IDLE_TIME = 60
"""The most seconds before the first keepalive that cause no finding."""

REMEDY = (
    "cp /usr/share/doc/mailha/examples/nodes/keepalive.conf /etc/sysctl.d/ && "
    "sysctl -p /etc/sysctl.d/keepalive.conf"
)


def collect(machine: Machine) -> int:
    """Return the seconds before the first keepalive of a connection; 0 if that is unknown."""
    seconds = read_sys_file(machine, "/proc/sys/net/ipv4/tcp_keepalive_time")
    return int(seconds) if seconds.isdecimal() else 0


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield a finding for each node whose own Postfix delivers to the floating address."""
    senders = {}
    for node, facts in situation.facts.items():
        if postfix.unmanaged_units(facts.neighbours or {}):
            senders[node] = facts.keepalive
    # A Postfix on the active node alone has another finding. Buddies are often not compared.
    is_on_one_node_only = len(senders) == 1 and len(situation.facts) > 1
    if is_on_one_node_only or not mail_servers(situation.cib):
        return
    for node, seconds in senders.items():
        if seconds > LONGEST_IDLE_TIME:
            yield Finding(
                catalog.KEEPALIVE,
                WARNING,
                f"{node} sends the first TCP keepalive only after {seconds} s",
                "If the other node dies during deliveries, Postfix waits ten minutes for it, and "
                "delivers no mail meanwhile.",
                REMEDY,
                node,
            )
