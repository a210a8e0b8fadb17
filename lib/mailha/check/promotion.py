# SPDX-License-Identifier: GPL-2.0-or-later
"""The facts on which DRBD's handler depends. The rules are in mailha.check.old_copies."""

from __future__ import annotations

import re
from dataclasses import dataclass, field

from mailha.cluster import mirrors
from mailha.cluster.cib import Cib
from mailha.common import errors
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


@dataclass
class PromotionFacts:
    """What a promotion on one node depends on.

    missing: for each resource, the lines of PROTECTION that its configuration lacks.
    notice_time: the longest time that a resource needs to notice a dead connection, in seconds.
    is_logged: the journal receives the kernel's messages.
    is_log_overrun: the journal has recently missed some of them.
    """

    missing: dict[str, list[str]] = field(default_factory=dict)
    notice_time: float = 0.0
    is_logged: bool = True
    is_log_overrun: bool = False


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
