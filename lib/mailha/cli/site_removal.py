# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha removal`` on a node that has the package mailha, and so may have a site and a timer.

It refuses for the agents too. The package manager removes this package before theirs, so their own
refusals would come after the tool is gone.
"""

from __future__ import annotations

import argparse

from mailha.cli import removal
from mailha.cli.guards import remove_and_report
from mailha.common import errors
from mailha.console.terminal import Terminal
from mailha.fencing import removal as fence_agents
from mailha.node.machine import Machine
from mailha.pair.node import local
from mailha.products import guards
from mailha.products import removal as resource_agents
from mailha.services.contents import PARTS, Contents
from mailha.site.records.watch_settings import LINK, TIMER
from mailha.steps import units

DESCRIPTION = f"""\
{removal.DESCRIPTION}
With the package mailha, it also refuses while the cluster on this node uses mailha's fence agents,
and it disables {TIMER}. On a node that setup has made, it disables the guarded units."""

SYSTEMCTL_TIMEOUT = 30.0

declare = removal.declare


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Prepare the node. Raises errors.MailhaError to refuse the removal."""
    prepare(machine, terminal, force=options.force)


def prepare(machine: Machine, terminal: Terminal, *, force: bool = False) -> None:
    """Remove the guards and disable the timer, unless the cluster still needs mailha here."""
    removal.refuse(terminal, resource_agents.obstacles(machine), force=force)
    removal.refuse(terminal, fence_agents.obstacles(machine), force=force)
    if guard_files := guards.find_ours(machine):
        _disable_site(machine, terminal, guard_files)
        remove_and_report(machine, terminal, guard_files, force=force)
    _disable_timer(machine, terminal)


def _disable_site(machine: Machine, terminal: Terminal, files: list[guards.GuardFile]) -> None:
    """Disable the units on a node that setup has made: they would start without the mail disk."""
    suffixes = tuple(Contents().resource(part) for part in PARTS)
    if not any(guard.owner.endswith(suffixes) for guard in files):
        return
    try:
        if names := units.disable(local(machine), [guard.unit for guard in files]):
            terminal.say(f"Disabled, because this node lacks the site's data: {', '.join(names)}.")
    except errors.Failed as error:  # this must not block the removal
        terminal.warn(
            f"cannot disable the site's units: {error.reason}; run 'systemctl disable' "
            "for each unit below"
        )


def _disable_timer(machine: Machine, terminal: Terminal) -> None:
    try:
        if machine.files.exists(LINK):
            command = ["systemctl", "disable", "--quiet", "--now", TIMER]
            machine.children.run(command, timeout=SYSTEMCTL_TIMEOUT)
            terminal.say(f"{TIMER} is disabled: this node will no longer send alerts.")
    except errors.Failed as error:  # this must not block the removal
        terminal.warn(f"cannot disable {TIMER}: {error.reason}; delete {LINK}")
