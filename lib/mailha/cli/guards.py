# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha guards``: the drop-ins that keep managed units from running outside the cluster.

The first start of a resource writes them by itself. Written before, they keep a unit that its
package enables, or starts when it is installed, from running even once. They are taken off when a
unit leaves the cluster's hands, and when the package of mailha is removed.

A file of the same name that does not say whose it is has been written by somebody else. It is shown
and never touched.
"""

from __future__ import annotations

import argparse
import shlex

from mailha.agent.values import Invalid, Name, Words
from mailha.cli import target
from mailha.cluster import cib
from mailha.cluster.cib import without_instance
from mailha.common import errors
from mailha.console.terminal import Terminal
from mailha.node.files import FileLock
from mailha.node.machine import Machine
from mailha.node.systemd import SystemdUnavailable, Unit, UnitError
from mailha.products.catalog import PRODUCTS
from mailha.products.product import ManagedResource
from mailha.services import guards, records
from mailha.services.service import SYSTEMD

DESCRIPTION = """\
A guard is a drop-in that lets only the cluster start a systemd unit, and neither the boot nor an
update of a package nor 'systemctl start'. A resource guards its units at its first start on a node.
'guards on' does it earlier, even before the software is installed."""

FOREIGN = "?"
"""The owner of a file that has a guard's name and does not say whose guard it is."""

QUERY_TIMEOUT = 10.0
"""Seconds for one answer of systemd to what is only shown."""

CIB_TIMEOUT = 3.0
"""Seconds for the cluster's configuration, which a node without a cluster does not have."""

SYSTEMD_TIMEOUT = 60.0
LOCK_TIMEOUT = 5.0
"""Seconds: for each answer of systemd, whose reload can be slow, and for a start or stop that is
under way."""

HEADING = ("UNIT", "RESOURCE", "GUARD", "AT BOOT", "ACTIVE HERE")


def declare(parser: argparse.ArgumentParser) -> None:
    """Give the parser its arguments."""
    verbs = parser.add_subparsers(metavar="on|off|show", dest="verb", required=True)
    on = verbs.add_parser("on", help="guard the units of a resource",
                          description="Guard the units of RESOURCE on this node, and check that "
                          "the guards are in force.")
    on.add_argument("resource", metavar="RESOURCE", help="name of the resource in the cluster")
    target.declare_product(on, PRODUCTS)
    on.add_argument("--services", nargs="+", metavar="SERVICE",
                    help="the services that it runs; needed only without a cluster")
    off = verbs.add_parser("off", help="remove the guards of a resource",
                           description="Remove the guards of RESOURCE on this node. Its units can "
                           "then start without the cluster, also at boot if they are enabled.")
    off.add_argument("resource", metavar="RESOURCE", nargs="?", help="name of the resource")
    off.add_argument("--all", action="store_true", help="those of all resources; works without "
                     "the cluster and systemd")
    off.add_argument("--force", action="store_true",
                     help="even while the resource is active on this node")
    show = verbs.add_parser("show", help="show every guard on this node",
                            description="Show every guard on this node, and whether it is in "
                                        "force.")
    on.set_defaults(act=_on)
    off.set_defaults(act=_off, usage=off)
    show.set_defaults(act=_show)


def needs_root(options: argparse.Namespace) -> bool:
    """Tell whether only root may do it."""
    return bool(options.verb != "show")


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Do what the verb says. Raises errors.MailhaError."""
    options.act(machine, terminal, options)


# The guards on this node

class Guard:
    """One drop-in. unit: the unit that it is for. owner: its resource, or FOREIGN."""

    def __init__(self, unit: str, owner: str) -> None:
        self.unit = unit
        self.owner = owner


def find(machine: Machine) -> list[Guard]:
    """Return all guards on this node, by resource and unit. Raises errors.Failed."""
    found = []
    for directory in machine.files.names(guards.DIRECTORY):
        unit = directory[:-len(".d")]
        if directory.endswith(".d") and unit:
            whose = owner_of(machine, unit)
            found += [Guard(unit, whose)] if whose else []
    return sorted(found, key=lambda guard: (guard.owner, guard.unit))


def owner_of(machine: Machine, unit: str) -> str:
    """Return whose guard a unit carries, FOREIGN if that is not said, "" if it carries none.

    Raises errors.Failed if it cannot be read.
    """
    whose = guards.owner(machine, unit)
    if not whose and not machine.files.exists(guards.path_of(unit)):
        return ""
    try:
        return Name().parse(whose)
    except Invalid:
        return FOREIGN


# show

def _show(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Print the table, and below each guard that is not in force the reason why."""
    found = find(machine)
    if not found:
        terminal.say("No unit on this node carries a guard.")
        return
    rows: list[tuple[str, ...]] = [HEADING]
    notes = [""]
    silence = ""
    for guard in found:
        try:
            # A systemd that has been waited for once is not waited for at every unit.
            boot, flaw = ("-", silence) if silence else _state(machine, guard)
        except SystemdUnavailable as error:
            boot, flaw = "-", error.reason
            silence = "systemd does not answer"
        running = "-" if guard.owner == FOREIGN else \
            "yes" if records.is_active(machine, guard.owner) else "no"
        rows.append((guard.unit, guard.owner, "not in force" if flaw else "in force", boot,
                     running))
        notes.append(flaw)
    terminal.table(rows, notes)
    _explain(machine, terminal, found, rows[1:])


def _explain(machine: Machine, terminal: Terminal, found: list[Guard],
             rows: list[tuple[str, ...]]) -> None:
    """Say what the table means: why a unit does not start, what to disable, whose guard is left.

    rows: of the table, one for each guard.
    """
    held = sorted({row[1] for row in rows if row[2] == "in force" and row[4] == "no"})
    if held:
        terminal.say()
        terminal.say("A guarded unit starts only while its resource is active on this node; "
                     "systemd skips every other start over its condition. Not active here: "
                     f"{', '.join(held)}. Where 'crm_mon -1r' shows it started on no node: 'crm "
                     f"resource start {held[0]}' or 'pcs resource enable {held[0]}'.")
    # What a generator enables ("enabled-runtime": postfix@-, postgresql@15-main) stays enabled.
    enabled = [row[0] for row in rows if row[3] == "enabled" and row[1] != FOREIGN]
    if enabled:
        terminal.say()
        terminal.say("Enabled at boot, where the guard holds it back. To spare systemd the try:")
        terminal.line(f"    systemctl disable {shlex.join(enabled)}")
    _name_orphans(machine, terminal, found)


def _name_orphans(machine: Machine, terminal: Terminal, found: list[Guard]) -> None:
    """Name the guards whose resource the cluster does not have (any more)."""
    try:
        configuration = cib.read(machine, CIB_TIMEOUT)
    except errors.MailhaError:
        # No cluster runs, or this user may not ask it: then it is not known.
        return
    for name in sorted({guard.owner for guard in found} - {FOREIGN}):
        if cib.find(configuration, name) is None and not records.is_active(machine, name):
            units = [guard.unit for guard in found if guard.owner == name]
            terminal.say()
            terminal.say(f"Orphaned: the cluster has no resource '{name}', so nothing can start "
                         f"{', '.join(units)}. To take these guards off:")
            terminal.line(f"    mailha guards off {name}")


def _state(machine: Machine, guard: Guard) -> tuple[str, str]:
    """Return whether a unit is enabled at boot, and why its guard is not in force, "" if it is.

    Raises SystemdUnavailable.
    """
    try:
        unit = machine.systemd.units([guard.unit], timeout=QUERY_TIMEOUT)[guard.unit]
    except UnitError as error:
        return "-", error.reason
    boot = unit.enabled or "-"
    if guard.owner == FOREIGN:
        return boot, f"{guards.path_of(guard.unit)} is no guard of mailha's and is never touched"
    if unit.load == "masked":
        return boot, "the unit is masked, so it cannot be started at all"
    if unit.load != "loaded":
        return boot, (f"there is no such unit (systemd: {unit.load}); it is guarded as soon as it "
                      "is there")
    flaw = guards.flaw(machine, unit, guard.owner)
    return boot, f"{flaw}: see 'systemctl cat {shlex.quote(guard.unit)}'" if flaw else ""


# on

def _on(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Guard the units of a resource and prove it."""
    if not machine.systemd.running():
        raise errors.Failed("systemd does not run here, so there is nothing to guard",
                            remedy="boot the node with systemd")
    resource = target.find(machine, terminal, options.resource, options.product, PRODUCTS)
    given = None if options.services is None else " ".join(options.services)
    names = _services(resource, given)
    seen = resource.product.units_of(machine, names, SYSTEMD_TIMEOUT, resource)
    held = records.take(machine, resource.name, LOCK_TIMEOUT)
    try:
        for unit in seen.values():
            _refuse_others(machine, resource, unit.name)
        before = {unit.name: guards.owner(machine, unit.name) for unit in seen.values()}
        _write(machine, resource, seen)
    finally:
        held.release()
    terminal.items([(unit.name, _guarded(unit, before[unit.name], resource))
                    for unit in seen.values()])
    _warn_of_running(machine, terminal, resource, seen)
    terminal.say(f"Only the cluster resource '{resource.name}' can start these units on this node "
                 "now.")


def _services(resource: ManagedResource, given: str | None) -> tuple[str, ...]:
    """Return the services of a resource: those given, else those that its parameter names.

    Empty for all that are on this node.
    """
    known = resource.product.services
    managers = resource.possible("manager") if resource.product.has("manager") else [SYSTEMD]
    if SYSTEMD not in managers:
        raise errors.Failed(f"'{resource.name}' runs its services without systemd (manager="
                            f"{managers[0]}), so it has no units to guard")
    configured: list[tuple[str, ...]] = resource.possible("services") if resource.cib else []
    if given is None:
        if not configured and () == resource.product.parse("services", ""):
            return ()
        if not configured:
            raise errors.Failed(
                f"which services '{resource.name}' runs is not known without the cluster's "
                "configuration", remedy="name them with --services, as in --services "
                                        f"{' '.join(list(known)[:3])}")
        if len(configured) > 1:
            raise errors.Failed(f"which services '{resource.name}' runs depends on a rule",
                                remedy="name those that it runs on this node with --services")
        return configured[0]
    try:
        names: tuple[str, ...] = Words(allowed=tuple(known)).parse(given)
    except Invalid as error:
        raise errors.Failed(f"--services: {error}",
                            remedy="name services as the parameter 'services' does") from None
    unknown = [name for name in names if configured and () not in configured
               and not any(name in each for each in configured)]
    if unknown:
        raise errors.Failed(
            f"'{resource.name}' does not run {', '.join(unknown)}: a guard would keep its unit "
            "from ever being started", remedy="name services that its parameter 'services' names")
    return names


def _refuse_others(machine: Machine, resource: ManagedResource, unit: str) -> None:
    """Refuse a unit with another resource's guard: two resources never share a service."""
    owner = owner_of(machine, unit)
    if owner in ("", resource.name):
        return
    if owner == FOREIGN:
        raise errors.Failed(f"{guards.path_of(unit)} is there and is no guard of mailha's",
                            remedy="find out whose it is, and rename it")
    configured = resource.cib is not None and cib.find(resource.cib, owner) is not None
    if configured or records.is_active(machine, owner):
        raise errors.Failed(
            f"{unit} is guarded for the resource '{owner}', which "
            + ("the cluster still has" if configured else "is active on this node"),
            remedy=f"name each service in one resource only: compare 'services' of '{owner}' and "
                   f"'{resource.name}'; then 'mailha guards off {owner}'")


def _write(machine: Machine, resource: ManagedResource, seen: dict[str, Unit]) -> None:
    """Write the guards. Those of units that systemd has loaded are proven to be in force."""
    services = {name: resource.product.services[name].run_by(unit) for name, unit in seen.items()}
    absent = [each for name, each in services.items() if seen[name].load != "loaded"]
    loaded = [each for name, each in services.items() if seen[name].load == "loaded"]
    changed = [guards.set_up(machine, each, resource.name) for each in absent]
    if any(changed):
        # For a unit that is installed from here on without its package reloading systemd.
        machine.systemd.reload(timeout=SYSTEMD_TIMEOUT)
    guards.prepare(machine, loaded, resource.name, timeout=SYSTEMD_TIMEOUT)


def _guarded(unit: Unit, before: str, resource: ManagedResource) -> str:
    """Return the result for one unit."""
    if unit.load == "masked":
        return "guarded, and masked: it cannot be started at all until 'systemctl unmask'"
    if unit.load != "loaded":
        return f"guarded as soon as it is there (systemd: {unit.load})"
    if before == resource.name:
        return "guarded as before"
    return f"guarded, before for '{before}'" if before else "guarded"


def _warn_of_running(machine: Machine, terminal: Terminal, resource: ManagedResource,
                     seen: dict[str, Unit]) -> None:
    """Warn of units that run although the cluster has not started them: a guard stops nothing."""
    if records.is_active(machine, resource.name):
        return
    running = [unit.name for unit in seen.values() if unit.active not in ("inactive", "failed")]
    if running:
        terminal.warn(f"{', '.join(running)} runs outside the cluster, and a guard stops nothing: "
                      f"'systemctl stop {shlex.join(running)}'")


# off

def _off(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Take the guards of one resource off, or of all."""
    if bool(options.resource) == options.all:
        options.usage.error("name one RESOURCE, or say --all")
    if options.resource:
        target.check_name(options.resource)
    found = [guard for guard in find(machine) if guard.owner != FOREIGN]
    chosen = [guard for guard in found if options.all
              or without_instance(guard.owner) == without_instance(options.resource)]
    if not chosen:
        _say_none(terminal, options, sorted({guard.owner for guard in found}))
        return
    _take_off(machine, terminal, chosen, force=options.force)
    terminal.say("To guard them without a start:")
    for owner in sorted({guard.owner for guard in chosen}):
        terminal.line(f"    mailha guards on {owner}")


def take_off_all(machine: Machine, terminal: Terminal, *, force: bool) -> None:
    """Take all guards off, if there are any. Raises errors.MailhaError."""
    chosen = [guard for guard in find(machine) if guard.owner != FOREIGN]
    if chosen:
        _take_off(machine, terminal, chosen, force=force)


def _take_off(machine: Machine, terminal: Terminal, chosen: list[Guard], *, force: bool) -> None:
    """Take these guards off. Raises errors.MailhaError."""
    owners = sorted({guard.owner for guard in chosen})
    held = []
    try:
        for owner in owners:
            held += _lock(machine, terminal, owner, force=force)
        for owner in owners:
            _refuse_active(machine, terminal, owner, force=force)
        for guard in chosen:
            guards.take_down(machine, guard.unit)
        _after(machine, terminal, chosen)
    finally:
        for each in held:
            each.release()


def _say_none(terminal: Terminal, options: argparse.Namespace, others: list[str]) -> None:
    """Say that there is nothing to take off; others: whose guards there are."""
    if options.all:
        terminal.say("No unit on this node carries a guard.")
        return
    names = ", ".join(f"'{name}'" for name in others)
    terminal.say(f"No unit on this node carries a guard of '{options.resource}'"
                 + (f"; there are guards of {names}." if others else ", nor of any other."))


def _lock(machine: Machine, terminal: Terminal, owner: str, *, force: bool) -> list[FileLock]:
    """Keep a start or stop of the resource from running meanwhile."""
    try:
        return [records.take(machine, owner, LOCK_TIMEOUT)]
    except errors.MailhaError as error:
        if not force:
            raise
        terminal.warn(f"{error.reason}; going on because of --force")
        return []


def _refuse_active(machine: Machine, terminal: Terminal, owner: str, *, force: bool) -> None:
    """Refuse to take guards off units that the cluster is running."""
    if not records.is_active(machine, owner):
        return
    what = (f"'{owner}' is active on this node: without the guards systemd restarts its services "
            "on its own account and kills them in the middle of a long stop")
    if not force:
        raise errors.Failed(what, remedy="stop it first ('crm resource stop' or 'pcs resource "
                                         "disable') or move it away; --force does it all the same")
    terminal.warn(what)


def _after(machine: Machine, terminal: Terminal, chosen: list[Guard]) -> None:
    """Let systemd read its units anew and say what every one may do again."""
    reloaded = machine.systemd.running()
    if reloaded:
        try:
            machine.systemd.reload(timeout=SYSTEMD_TIMEOUT)
        except errors.MailhaError as error:
            raise errors.Failed(f"the guards are removed, but systemd still has them in mind: "
                                f"{error.reason}", remedy="run 'systemctl daemon-reload'") from None
    terminal.items([(guard.unit, _freed(machine, guard) if reloaded else "guard removed")
                    for guard in chosen])
    if not reloaded:
        terminal.say("systemd does not run here, so only the files were removed.")
    terminal.say("These units can be started outside the cluster again. If a resource still "
                 "names them, its next start on this node guards them again.")


def _freed(machine: Machine, guard: Guard) -> str:
    """Return what a unit may do without its guard; a condition may be left from another file."""
    try:
        unit = machine.systemd.units([guard.unit], timeout=SYSTEMD_TIMEOUT)[guard.unit]
    except errors.MailhaError as error:
        return f"guard removed; {error.reason}"
    if guards.is_conditional(machine, unit, guard.owner):
        return ("guard removed, but its condition stands in another file, too: see 'systemctl cat "
                f"{shlex.quote(guard.unit)}'")
    if unit.enabled == "enabled":
        return "guard removed; it is enabled at boot"
    return "guard removed"
