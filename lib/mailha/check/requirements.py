# SPDX-License-Identifier: GPL-2.0-or-later
"""What setup establishes on each node, and what the node can verify alone.

To add a requirement, give it a row in TABLE, a kind in findings/catalog.py, and its steps in
tasks/setup/repair.py. A setting of a program needs only a Setting in products/programs/.
"""

from __future__ import annotations

from typing import Callable, Iterator, Mapping, NamedTuple

from mailha.check.companions import BY_SETUP
from mailha.common.errors import join_names
from mailha.findings import catalog
from mailha.findings.finding import NOTE, WARNING, Finding
from mailha.node.machine import Machine
from mailha.pair.node import local
from mailha.products import programs
from mailha.products.programs import Loss
from mailha.services.contents import Contents
from mailha.site.agents import unstarted
from mailha.site.directories import disk_parents
from mailha.site.inventory import missing_settings


class Requirement(NamedTuple):
    """A row of the table.

    kind: its name is also the key in the facts. A release ignores the keys that it does not know.
    read: returns the names of what is wrong on this node. The timer calls it, so it must change
        nothing and need no other node.
    found: the text of the finding, with {names} and {node}.
    """

    kind: catalog.Kind
    level: str
    read: Callable[[Machine, Contents], list[str]]
    found: str
    why: str
    remedy: str = BY_SETUP


def _disabled_cluster(machine: Machine, site: Contents) -> list[str]:
    units = machine.systemd.units(["pacemaker.service"])  # it requires Corosync
    return [name for name, unit in units.items() if unit.enabled == "disabled"]


def _relay_faults(machine: Machine, site: Contents) -> list[str]:
    faults, here = [], local(machine)
    for row in programs.rows_for_site(site):
        if row.standby:
            unit, file = row.relay
            if not machine.files.exists(file):
                faults.append(f"{file} is missing")
            elif machine.systemd.units([unit])[unit].enabled == "disabled":
                faults.append(f"{unit} is disabled")
    if not missing_settings.has_relay_origin(here, here):
        faults.append(f"{programs.STANDBY_POSTFIX_FILE} has another myorigin than the site")
    return faults


TABLE = (
    Requirement(
        catalog.SITE_STOPPED,
        WARNING,
        unstarted.find,
        "the cluster does not run {names} on {node}",
        "A part of the site is off. Without bm-iptables, BlueMind's database is open to strangers.",
        "run 'mailha setup'; if this warning remains, run the setup of mailha 1.5.0",
    ),
    Requirement(
        catalog.CLUSTER_DISABLED,
        WARNING,
        _disabled_cluster,
        "{names} is disabled on {node}",
        "After its next boot, the node stays outside the cluster.",
    ),
    Requirement(
        catalog.LOCAL_RELAY,
        NOTE,
        _relay_faults,
        "on {node}, {names}",
        "While the node is the standby, mail from its own programs may not arrive.",
    ),
    Requirement(
        catalog.SITE_READABLE,
        WARNING,
        lambda machine, site: disk_parents.find(machine, site.mounts),
        "on {node}, more users can enter {names} than the original",
        "Through the mail disk, local users can read files that are private at their usual path.",
    ),
)

_BY_LOSS = {
    Loss.MINOR: (catalog.SITE_SETTING, NOTE),
    Loss.HARMFUL: (catalog.SITE_SETTING, WARNING),
    Loss.TIES_TO_NODE: (catalog.SITE_SETTING_OF_NODE, WARNING),
}


def find_problems(
    node: str, unmet: Mapping[str, list[str]], remedy: str = BY_SETUP
) -> Iterator[Finding]:
    """Yield a finding for each requirement and each setting in SiteFacts.unmet.

    remedy: that of a setting.
    """
    for row in TABLE:
        if names := unmet.get(row.kind.name):
            text = row.found.format(names=join_names(names), node=node)
            yield Finding(row.kind, row.level, text, row.why, row.remedy, node)
    for program in programs.TABLE:
        for setting in program.settings:
            kind, level = _BY_LOSS[setting.loss]
            why = f"{setting.why} If a template writes this file, add the setting to it, too."
            for text in unmet.get(setting.key, ()):
                yield Finding(kind, level, text, why, remedy)
