# SPDX-License-Identifier: GPL-2.0-or-later
"""The guards of the site's units: systemd drop-ins that keep them from starting on the standby."""

from __future__ import annotations

from mailha.node.machine import Machine
from mailha.services import guards
from mailha.services.contents import PARTS, Contents

_RESTART = """\
# systemd restarts it alone. When systemd gives up, the monitor of the resource starts it again.
[Service]
Restart=always
RestartSec=1
"""
"""Added to the guard of daemons only: systemd refuses a Type=oneshot unit with Restart=always."""


def missing(machine: Machine, site: Contents) -> dict[str, str]:
    """Return the text of each guard that must be written, by unit. Raises errors.Failed.

    The agents of the mail server, the MTA and MariaDB write their guards at their first start.
    Until then this module writes the guards for their units.
    """
    site_resources = {site.resource(part) for part in PARTS}
    daemons = {unit.name for unit in site.units if unit.daemon and unit.part and not unit.oneshot}
    texts = {unit: guards.condition(resource) + (_RESTART if unit in daemons else "")
             for unit, resource in site.guarded.items()}
    return {unit: text for unit, text in texts.items()
            if (not guards.is_written(machine, unit, text) if site.guarded[unit] in site_resources
                else guards.owner(machine, unit) != site.guarded[unit])}


def install(machine: Machine, site: Contents) -> bool:
    """Write the missing guards; return whether systemd must be reloaded. Raises errors.Failed."""
    texts = missing(machine, site)
    for unit, text in texts.items():
        guards.write(machine, unit, text)
    if texts:
        guards.repair_order(machine)
    return bool(texts)


def pattern(unit: str) -> str:
    """Return the systemctl pattern for a unit. For a template it matches all instances."""
    return unit.replace("@.", "@*.")
