# SPDX-License-Identifier: GPL-2.0-or-later
"""Would DRBD refuse to promote an old copy, and still allow an ordinary failover?

The rules of DRBD's handler are in mailha.cluster.drbd_rules.
"""

from __future__ import annotations

import re
import shlex
from typing import Iterator

from mailha.check.cluster import Situation
from mailha.check.fact_types import PromotionFacts
from mailha.cluster import drbd_rules, fencing_time, mirrors, watchdog
from mailha.cluster.cib import Cib, CibNode
from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.node import drbd, drbd_contact, kernel_log
from mailha.node.machine import Machine

TIMEOUT = 5.0

CONFIGURATION = ("drbdadm", "dump", "all")

PROTECTION = {
    "protocol": "C",
    "fencing": "resource-and-stonith",
    "fence-peer": '"/usr/sbin/mailha-drbd fence"',
}
"""The settings without which DRBD may acknowledge a write that a later Primary lacks."""

_DEFAULTS = {"protocol": "C"}

_NEEDS_A_PERSON = (
    "DRBD then cannot tell that its copy is the newest, and the mail waits for the other node or "
    "for 'mailha takeover'."
)


def collect(machine: Machine, cib: Cib, unknown: list[str]) -> PromotionFacts:
    """Return the facts of this node. unknown: gets the checks that could not be done."""
    facts = PromotionFacts()
    names = mirrors.resources(cib)
    if not names or not machine.files.exists(drbd.PROGRESS):
        return facts
    with errors.recorded_in(unknown):
        dump = machine.children.run(CONFIGURATION, timeout=TIMEOUT).stdout.decode(errors="replace")
        for name in names:
            facts.missing[name] = _missing_settings(dump, name)
    with errors.recorded_in(unknown):
        for name in drbd.status(machine, TIMEOUT).keys() & names:
            notice_time = drbd_contact.notice_time(machine, name, TIMEOUT)
            facts.notice_time = max(facts.notice_time, notice_time)
    with errors.recorded_in(unknown):
        facts.is_logged = kernel_log.is_recorded(machine, TIMEOUT)
        facts.is_log_overrun = kernel_log.has_lost_messages(machine, TIMEOUT)
    return facts


def _missing_settings(dump: str, resource: str) -> list[str]:
    """Return the lines that a resource lacks. Its own settings override the common ones."""
    sections = dict(re.findall(r"(?ms)^(common|resource \S+) \{\n(.*?)^\}", dump))
    if f"resource {resource}" not in sections:
        raise errors.Failed(f"'drbdadm dump' does not show the resource '{resource}'")
    settings = dict(_DEFAULTS)
    for section in ("common", f"resource {resource}"):
        settings.update(re.findall(r"(?m)^\s*([\w-]+)\s+(.+);$", sections.get(section, "")))
    missing = []
    for name, wanted in PROTECTION.items():
        # `make install` may have put the handler below another prefix.
        if not settings.get(name, "").endswith(wanted.rpartition("/")[2]):
            missing.append(f"{name} {wanted};")
    return missing


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield the findings about a pair with DRBD."""
    if not situation.is_pair or not mirrors.resources(situation.cib):
        return
    for node, facts in situation.facts.items():
        yield from _unprotected(node, facts.promotion)
        yield from _without_evidence(node, facts.promotion)
    for member in situation.cib.members():
        yield from _slow_fencing(situation, member)


def _unprotected(node: str, facts: PromotionFacts) -> Iterator[Finding]:
    for resource, lines in facts.missing.items():
        if lines:
            yield Finding(
                catalog.MIRROR_UNPROTECTED,
                WARNING,
                f"DRBD's '{resource}' on {node} lacks: {' '.join(lines)}",
                "A copy that lacks acknowledged mail can take over.",
                f"add that as 'man mailha-drbd' shows, and run: drbdadm adjust {resource}",
                node,
            )


def _without_evidence(node: str, facts: PromotionFacts) -> Iterator[Finding]:
    if not facts.is_logged:
        yield Finding(
            catalog.MIRROR_NOT_LOGGED,
            WARNING,
            f"the journal on {node} does not record the kernel's messages",
            f"It would not show when the other node was lost. {_NEEDS_A_PERSON}",
            "remove ReadKMsg=no, Storage=none and a MaxLevelStore below info from journald.conf, "
            "and run: systemctl restart systemd-journald",
            node,
        )
    elif facts.is_log_overrun:
        yield Finding(
            catalog.MIRROR_LOG_OVERRUN,
            WARNING,
            f"the journal on {node} has missed messages of the kernel within the last day",
            f"It may miss the moment at which the other node is lost. {_NEEDS_A_PERSON}",
            "'journalctl -k' shows what logs so much; give a firewall's log rules a rate limit",
            node,
        )


def _slow_fencing(situation: Situation, node: CibNode) -> Iterator[Finding]:
    notice_time = max(facts.promotion.notice_time for facts in situation.facts.values())
    limit = drbd_rules.promotion_limit(notice_time)
    needed = fencing_time.longest(
        situation.cib, node, situation.corosync, _watchdog_time(situation)
    )
    if needed < limit:
        return
    commands = []
    for device, parameters in fencing_time.missing_timeouts(situation.cib).items():
        for name, value in parameters.items():
            commands.append(f"crm_resource -r {shlex.quote(device)} -p {name} -v {value}")
    if commands:
        remedy = "; ".join(commands)
    elif notice_time > drbd_rules.USUAL_NOTICE_TIME:
        remedy = "remove ping-int and ping-timeout from DRBD's configuration"
    else:
        remedy = "shorten the node timeout, the fencing delays or the watchdog's timeout"
    yield Finding(
        catalog.MIRROR_SLOW_FENCING,
        WARNING,
        f"fencing {node.name} can take {needed:.0f} s, but DRBD allows a failover only within "
        f"{limit:.0f} s",
        _NEEDS_A_PERSON,
        remedy,
    )


def _watchdog_time(situation: Situation) -> float:
    """Return the longest time for which a node waits for the other one's sbd; 0 without sbd."""
    times = [0.0]
    for facts in situation.facts.values():
        if facts.sbd and facts.sbd.disks:
            times.append(facts.sbd.message_wait)
        elif facts.sbd:
            times.append(watchdog.fencing_time(situation.cib, facts.sbd.settings))
    return max(times)
