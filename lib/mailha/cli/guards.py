# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha guards``: show, install and remove guards.

A guard is a systemd drop-in that allows only the cluster to start a unit.
"""

from __future__ import annotations

import argparse
import shlex
from typing import Sequence

from mailha.cluster import boot_order
from mailha.cluster.cib import without_instance
from mailha.common import errors
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.node.systemd import Unit
from mailha.products import guards, target
from mailha.products.catalog import PRODUCTS
from mailha.products.guards import FOREIGN, GuardFile, GuardState
from mailha.services.guards import repair_order

DESCRIPTION = """\
A guard is a drop-in that allows only the cluster to start a systemd unit. The unit then cannot be
started at boot, by a package update or with 'systemctl start'. A resource guards its units when it
first starts on a node. 'guards on' does so in advance, even before the software is installed."""

HEADING = ("UNIT", "RESOURCE", "GUARD", "AT BOOT", "ACTIVE HERE")


def declare(parser: argparse.ArgumentParser) -> None:
    """Add the arguments to the parser."""
    verbs = parser.add_subparsers(metavar="on|off|show|repair", dest="verb", required=True)
    on = verbs.add_parser("on", help="guard the units of a resource",
                          description="Guard the units of RESOURCE on this node, and check that "
                          "the guards are in effect.")
    on.add_argument("resource", metavar="RESOURCE", help="name of the resource in the cluster")
    target.add_product_option(on, PRODUCTS)
    on.add_argument("--services", nargs="+", metavar="SERVICE",
                    help="the services that RESOURCE runs; needed only if there is no cluster")
    off = verbs.add_parser("off", help="remove the guards of a resource",
                           description="Remove the guards of RESOURCE on this node. Its units can "
                           "then start outside the cluster, including at boot if they are enabled.")
    off.add_argument("resource", metavar="RESOURCE", nargs="?", help="name of the resource")
    off.add_argument("--all", action="store_true",
                     help="remove the guards of all resources; needs neither the cluster nor "
                          "systemd")
    off.add_argument("--force", action="store_true",
                     help="remove them even while the resource is active on this node")
    show = verbs.add_parser(
        "show", help="show every guard on this node",
        description="Show every guard on this node, and whether it is in effect.")
    repair = verbs.add_parser(
        "repair", help="remove the guards' part in an ordering cycle",
        description="Adapt the guards on this node to units that start after Pacemaker. No "
                    "service is stopped or started.")
    repair.set_defaults(act=_repair)
    on.set_defaults(act=_on)
    off.set_defaults(act=_off, usage=off)
    show.set_defaults(act=_show)


def needs_root(options: argparse.Namespace) -> bool:
    """Root is required, except to show the guards."""
    return bool(options.verb != "show")


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Run the verb. Raises errors.MailhaError."""
    options.act(machine, terminal, options)


# show

def _show(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Print the table of guards, with the reason below each one that is not in effect."""
    states = guards.states(machine)
    if not states:
        terminal.say("No unit on this node has a guard.")
        return
    rows = [(state.unit, state.owner, "not in effect" if state.problem else "in effect",
             state.at_boot, "-" if state.owner == FOREIGN else "yes" if state.is_active else "no")
            for state in states]
    terminal.table([HEADING, *rows], ["", *(state.problem for state in states)])
    _explain(machine, terminal, [state for state in states if state.owner != FOREIGN])


def _explain(machine: Machine, terminal: Terminal, states: Sequence[GuardState]) -> None:
    """Explain which units cannot start, and which guards are orphaned."""
    inactive = sorted({state.owner for state in states if not (state.problem or state.is_active)})
    if inactive:
        terminal.say()
        terminal.say("A guarded unit starts only while its resource is active on this node. "
                     "systemd skips any other start, because the guard's condition fails. Not "
                     f"active here: {', '.join(inactive)}. If 'crm_mon -1r' shows it as stopped on "
                     f"all nodes, run 'crm resource start {inactive[0]}' or 'pcs resource enable "
                     f"{inactive[0]}'.")
    for name in guards.orphans(machine, (state.owner for state in states)):
        units = [state.unit for state in states if state.owner == name]
        terminal.say()
        terminal.say(f"Orphaned: the cluster has no resource '{name}', so nothing can start "
                     f"{', '.join(units)}. To remove these guards:")
        terminal.line(f"    mailha guards off {name}")


# on

def _on(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Guard the units of a resource, and print the result for each unit."""
    if not machine.systemd.running():
        raise errors.Failed("systemd is not running on this node, so there is nothing to guard",
                            remedy="boot the node with systemd")
    resource = target.find(machine, options.resource, options.product, PRODUCTS, terminal.warn)
    guarded = guards.install(machine, resource,
                             None if options.services is None else " ".join(options.services))
    terminal.items([(unit.name, _describe(unit, previous_owner, resource.name))
                    for unit, previous_owner in guarded])
    if running := guards.running_outside_cluster(machine, resource, (unit for unit, _ in guarded)):
        terminal.warn(f"{', '.join(running)} is running outside the cluster, and a guard does not "
                      f"stop it; run 'systemctl stop {shlex.join(running)}'")
    terminal.say(f"Only the cluster resource '{resource.name}' can start these units on this node "
                 "now.")


def _describe(unit: Unit, previous_owner: str, owner: str) -> str:
    """Return the result of 'guards on' for one unit."""
    if unit.load == "masked":
        return "guarded, and masked: it cannot be started at all until 'systemctl unmask'"
    if unit.load != "loaded":
        return f"guarded as soon as it is installed (systemd: {unit.load})"
    if previous_owner == owner:
        return "guarded as before"
    return f"guarded, previously for '{previous_owner}'" if previous_owner else "guarded"


# repair

def _repair(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Correct the order in the guards, and verify the boot."""
    for unit in repair_order(machine):
        terminal.say(f"Corrected the guard of {unit}.")
    machine.systemd.reload(timeout=boot_order.TIMEOUT)
    boot_order.require_no_cycle(machine)
    terminal.say("No ordering cycle keeps Pacemaker from starting on this node.")


# off

def _off(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Remove the guards of one resource, or of all resources."""
    if bool(options.resource) == options.all:
        options.usage.error("specify either one RESOURCE or --all")
    if options.resource:
        target.validate_name(options.resource)
    guard_files = guards.find_ours(machine)
    to_remove = [guard for guard in guard_files if options.all
                 or without_instance(guard.owner) == without_instance(options.resource)]
    if to_remove:
        remove_and_report(machine, terminal, to_remove, force=options.force)
        terminal.say("To guard them again without starting the resource:")
        for owner in sorted({guard.owner for guard in to_remove}):
            terminal.line(f"    mailha guards on {owner}")
    elif options.all:
        terminal.say("No unit on this node has a guard.")
    else:
        owners = ", ".join(f"'{owner}'" for owner in sorted({guard.owner for guard in guard_files}))
        terminal.say(f"No unit on this node has a guard for '{options.resource}'"
                     + (f"; there are guards for {owners}." if owners
                        else ", or for any other resource."))


def remove_and_report(machine: Machine, terminal: Terminal, files: Sequence[GuardFile], *,
                      force: bool) -> None:
    """Remove guards, and print the result for each unit. Raises errors.MailhaError."""
    has_systemd = guards.remove(machine, files, terminal.warn, force=force)
    terminal.items([
        (guard.unit, guards.describe_removed(machine, guard) if has_systemd else "guard removed")
        for guard in files])
    if not has_systemd:
        terminal.say("systemd is not running on this node, so only the files were removed.")
    terminal.say("These units can be started outside the cluster again. If a resource still "
                 "lists them, it will guard them again the next time it starts on this node.")
