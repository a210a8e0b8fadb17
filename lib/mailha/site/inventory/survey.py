# SPDX-License-Identifier: GPL-2.0-or-later
"""Decide which resource runs which unit, from the inventory of a machine."""

from __future__ import annotations

import os
import re
import time
from dataclasses import asdict, dataclass, field, replace
from typing import Any, Collection, Iterator, Mapping, Sequence

from mailha.cluster.cib import Cib
from mailha.cluster.disks import filesystems
from mailha.common import errors
from mailha.node import systemd
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.node import Node
from mailha.products import refused_settings
from mailha.products.catalog import MAIL_SERVERS, PRODUCTS, without_included
from mailha.products.mariadb.product import PRODUCT as MARIADB
from mailha.products.postfix.agent import DEFAULT_QUEUE
from mailha.products.postfix.product import PRODUCT as POSTFIX
from mailha.products.product import Primitive, Product, Volume
from mailha.services import contents as site_list
from mailha.services.contents import JOBS, MAILSERVER, MTA, SERVICES, Contents, SiteUnit
from mailha.site.docker import engine
from mailha.site.inventory import inventory, messages, source_mounts, units
from mailha.site.inventory.inventory import Inventory
from mailha.site.inventory.packages import SITE, PackageReader
from mailha.site.inventory.units import InventoryUnit

MAILBOX_PORTS = {110, 143, 993, 995}
SMTP = 25

POSTFIX_DIRECTORIES = (DEFAULT_QUEUE, "/var/lib/postfix")
"""Postfix's agent handles these directories, because the standby's local Postfix also uses them."""

_SCHEDULERS = re.compile(r"(crond?|cronie|anacron|atd|incron|fcron)\.service")

TIMEOUT = 30.0
INVENTORY_TIMEOUT = 600.0
"""Timeout for the inventory, in seconds. It allows for a busy machine with a cold cache."""

COUNT_SECONDS = 10.0
"""How many seconds to spend counting messages to see which machine has the mail."""


@dataclass
class SiteSurvey:
    """The survey of a machine with a mail server.

    products: the names of the mailha agents that run a part of the site. The first is the mail
        server's agent, or "" if it has none.
    title: the name of the mail server, or "" if the machine runs none.
    claimed: the resource of each unit that one of these agents runs.
    needs_database: True if the mail server depends on MariaDB.
    address: see Product.address.
    databases: see Product.databases.
    mount_options, aliases: see options() and aliases() in source_mounts.
    """

    inventory: Inventory
    products: list[str] = field(default_factory=list)
    title: str = ""
    claimed: dict[str, str] = field(default_factory=dict)
    needs_database: bool = False
    address: str = ""
    databases: list[str] = field(default_factory=list)
    mount_options: dict[str, str] = field(default_factory=dict)
    aliases: dict[str, str] = field(default_factory=dict)


def product(agent: str) -> Product | None:
    """Return the product whose agent has this name."""
    return next((candidate for candidate in PRODUCTS if candidate.agent.name == agent), None)


def existing_decisions(listed: Contents, running: Cib, node: str) -> dict[str, Any]:
    """Return the collect() arguments that reflect the choices made for a running pair."""
    disks = [mount.value("directory").rstrip("/") for mount in filesystems(running)]
    return {"taken": [*listed.mounts, *disks], "both": listed.both,
            "stays": [*listed.machine, *listed.local.get(node, ())]}


def standby_only_units(site: Inventory, standby: Inventory) -> list[InventoryUnit]:
    """Return the units that only the standby has."""
    families = {unit.family for unit in site.units}
    return [unit for unit in standby.units if unit.family not in families
            and unit.name not in {staying.name for staying in site.staying}]


def conflicts(site: Inventory, standby: Inventory) -> list[str]:
    """Return the standby's extra units that listen on one of the site's ports."""
    ports = {port for unit in site.units for port in unit.ports}
    return [unit.name for unit in standby_only_units(site, standby) if unit.ports & ports]


def survey_node(node: Node, **arguments: Any) -> SiteSurvey:
    """Return the survey of a node.

    arguments: passed to collect().

    Raises errors.Failed.
    """
    members = node.call(describe, timeout=INVENTORY_TIMEOUT, **arguments)
    return SiteSurvey(Inventory.of(members.pop("inventory")), **members)


@remote
def describe(machine: Machine, **arguments: Any) -> dict[str, Any]:
    """Return the result of collect() as JSON."""
    return asdict(collect(machine, **arguments))


def collect(machine: Machine, *, moves: Sequence[str] = (), taken: Sequence[str] = (),
            stays: Sequence[str] = (), both: Sequence[str] = (),
            strict: bool = False, only_inventory: bool = False,
            packages: PackageReader | None = None) -> SiteSurvey:
    """Return the survey of this machine. Raises errors.Failed.

    strict: refuse settings with which a failover would lose mail.
    only_inventory: do not assign the units to resources, for which systemd reads each unit file.

    The other arguments are the same as for inventory.collect().
    """
    database = (packages or PackageReader(machine)).read()
    all_units = units.find(machine, database)
    server, title = _mail_server(machine, [unit for unit in all_units if not unit.of_system])
    is_docker = _is_docker_site(machine, all_units, is_pair=bool(taken))
    if is_docker:
        server, title = None, engine.TITLE
        database.reassign([package.source for package in database.docker_packages()], SITE)
        # A name such as docker-mail.service has made a unit look like a part of Docker.
        all_units = [replace(unit, of_system=False) if unit.needs_docker else unit
                     for unit in units.find(machine, database)]
    chosen = [server] if server else []
    chosen += [helper for helper in (MARIADB, POSTFIX)
               if not (server and helper.name in server.contains)
               and _agent_can_run(helper, all_units, stays)
               or server and helper in server.needs]
    databases = [path for used in chosen for path in used.databases(machine)] if strict else []
    site = inventory.collect(
        machine, database, all_units, stays=stays, both=both, moves=[*moves, *databases],
        taken=[*taken, *(POSTFIX_DIRECTORIES if POSTFIX in chosen else ())],
        system_users=bool(server and server.accounts(machine, TIMEOUT).system)
        or bool(title) and not server and not is_docker, with_docker=is_docker,
        of_server=server.prepares if server else ())
    if strict:
        refused_settings.require_none(machine, [unit.name for unit in site.units])
    if only_inventory:
        return SiteSurvey(site)
    names = {*site.related, *_unit_files(machine, chosen)}
    claimed = _claim(machine, chosen, names, site)
    # A product's other units need a guard too, even if they are not running.
    unclaimed = names - claimed.keys() - {unit.name for unit in site.staying}
    site.related = sorted({*site.related,
                           *(name for name in unclaimed if name.endswith(".service"))})
    return SiteSurvey(
        site, [server.agent.name if server else "",
               *(used.agent.name for used in chosen if used is not server)], title, claimed,
        needs_database=MARIADB in chosen and _needs_database(machine, server, strict),
        address=server.address(machine) if server else "", databases=databases,
        mount_options=source_mounts.options(machine, site.directories, site.kept),
        # The tasks of a running pair must work with any mounts. Adding a directory checks them.
        aliases={} if taken else source_mounts.aliases(machine, site.directories, site.kept))


def _claim(machine: Machine, products: Sequence[Product], names: Collection[str], site: Inventory
           ) -> dict[str, str]:
    """Return the resource of each of these units that a product's agent runs."""
    daemons = {unit.name for unit in site.units if unit.daemon}
    claimed: dict[str, str] = {}
    for used in products:
        own = {name for name in names
               if used.runs_unit(name) and name.endswith((".service", ".socket"))}
        claimed.update(dict.fromkeys(own - used.leaves_out(machine, own & daemons), used.resource))
    return dict(sorted(claimed.items()))


def _is_docker_site(machine: Machine, all_units: Sequence[InventoryUnit], *, is_pair: bool) -> bool:
    """Return True if Docker alone offers IMAP or POP3. A running pair keeps its decision."""
    if is_pair:
        return machine.files.exists(site_list.FILE) \
            and engine.is_mail_server(site_list.read(machine))
    return [unit.name for unit in all_units if unit.ports & MAILBOX_PORTS] == [engine.UNIT]


def _mail_server(machine: Machine,
                 units_of_site: Sequence[InventoryUnit]) -> tuple[Product | None, str]:
    """Return the mail server's product and name. The product is None if it has no agent."""
    mailbox_units = [unit for unit in units_of_site if unit.ports & MAILBOX_PORTS]
    servers = without_included([server for server in MAIL_SERVERS
                                if any(server.runs_unit(unit.name) for unit in units_of_site)
                                and _is_installed(machine, server)])
    # Prefer a server that listens on a port: Dovecot may only check passwords for Postfix.
    serving = [server for server in servers
               if any(unit.ports for unit in units_of_site if server.runs_unit(unit.name))]
    if serving or servers and not mailbox_units:
        server = max(serving or servers, key=lambda candidate: any(
            candidate.runs_unit(unit.name) for unit in mailbox_units))
        return server, server.name
    return None, mailbox_units[0].family.capitalize() if mailbox_units else ""


def _is_installed(machine: Machine, server: Product) -> bool:
    try:
        server.installed_version(machine, TIMEOUT)
    except errors.NotInstalled:
        return False
    return True


def _agent_can_run(helper: Product, all_units: Sequence[InventoryUnit],
                   stays: Sequence[str]) -> bool:
    """Return True if the MariaDB or Postfix agent can run that product's units on this machine."""
    helper_units = [unit for unit in all_units if helper.runs_unit(unit.name)]
    if not helper_units or any(inventory.is_named(unit, stays) for unit in helper_units):
        return False
    if helper is POSTFIX:
        return not any(unit.daemon for unit in helper_units) \
            or any(SMTP in unit.ports for unit in helper_units)
    return True


def _needs_database(machine: Machine, server: Product | None, strict: bool) -> bool:
    """Return True if the mail server keeps its users or its mail in the local MariaDB."""
    return strict and server is not None and MARIADB in (*server.needs, *server.needed(machine))


def _unit_files(machine: Machine, products: Sequence[Product]) -> list[str]:
    """Return the units of these products, including those that only a target starts."""
    patterns = [pattern for used in products for pattern in (*used.units, *used.other_units)]
    if not patterns:
        return []
    output = machine.children.run([*systemd.LIST_UNIT_FILES, "--", *patterns], timeout=TIMEOUT,
                                  accept=(0, 1)).stdout
    states = systemd.parse_unit_files(os.fsdecode(output))
    return [name for name, state in states.items() if state not in ("alias", "masked")]


@remote
def count_files(machine: Machine, directories: Sequence[str]) -> list[int]:
    """Count the messages and the files in the directories, for a few seconds at most."""
    deadline, counts = time.monotonic() + COUNT_SECONDS, [0, 0]
    for directory, names in messages.walk(machine, directories):
        counts[0] += len(messages.message_files(directory, names))
        counts[1] += len(names)
        if time.monotonic() > deadline:
            break
    return counts


@remote
def primitives(machine: Machine, agent: str, volumes: Sequence[dict[str, Any]],
               names: Sequence[str]) -> list[dict[str, Any]]:
    """Return the resources of a product.

    names: the site's units.
    """
    selected = product(agent)
    assert selected is not None
    resources = selected.resources(machine, [Volume(**volume) for volume in volumes], names)
    if selected is MARIADB and "mariadb.service" not in names:
        resources[0].parameters = {"unit": next(filter(selected.runs_unit, names), "mariadb")}
    return [asdict(resource) for resource in resources]


def resources(node: Node, agent: str, volumes: Sequence[Volume], survey: SiteSurvey
              ) -> list[Primitive]:
    """Return the resources of a product on a node, in their order. Raises errors.Failed."""
    return [Primitive(**members) for members in node.call(
        primitives, agent=agent, volumes=[asdict(volume) for volume in volumes],
        names=[unit.name for unit in survey.inventory.units])]


def contents(survey: SiteSurvey, before: Contents, mounts: Mapping[str, str],
             parts: Collection[str] = (MAILSERVER, MTA)) -> Contents:
    """Return the site list, which says what moves with the mail.

    before: the previous site list. It provides the names, the address and the administrator's
        answers.
    mounts: the path on the mail disk of each new directory.
    parts: the parts that have a resource, in addition to services and jobs.

    Raises errors.Failed if the directories cannot be mounted from the mail disk.
    """
    if mounts:
        source_mounts.require_no_alias(survey.aliases)
    site = survey.inventory
    listed = list(_units(survey, parts))
    guarded = {name: before.resource(SERVICES) for name in site.related}
    for unit in listed:
        if unit.part:
            guarded[unit.name] = before.resource(unit.part)
    guarded.update(survey.claimed)
    return before._replace(
        units=listed, guarded={name: resource for name, resource in guarded.items() if resource},
        mounts={**before.mounts, **mounts}, files=sorted({*before.files, *site.files}),
        mount_options={**before.mount_options, **survey.mount_options},
        excluded=site.excluded, owned=site.owned, packages=site.packages,
        machine=sorted({*before.machine, *site.kept}),
        both=list(dict.fromkeys([*before.both, *site.both])))


def _units(survey: SiteSurvey, parts: Collection[str]) -> Iterator[SiteUnit]:
    """Yield the units that the site starts, each with its part."""
    unclaimed = [unit for unit in survey.inventory.units if unit.name not in survey.claimed]
    claimed_ports = {port for unit in survey.inventory.units if unit.name in survey.claimed
                     for port in unit.ports}
    mailbox_families = {unit.family for unit in unclaimed if unit.ports & MAILBOX_PORTS
                        and not survey.products[0] and MAILSERVER in parts}
    mta_families = {unit.family
                    for unit in unclaimed if SMTP in unit.ports - claimed_ports and MTA in parts}
    for unit in survey.inventory.units:
        if unit.name in survey.claimed:
            part = ""
        elif unit.name.endswith((".timer", ".path")) or _SCHEDULERS.fullmatch(unit.name):
            part = JOBS
        elif survey.title == engine.TITLE and _runs_with_docker(unit):
            part = MAILSERVER
        elif unit.triggered and not (unit.daemon and unit.enabled):
            continue        # its socket or timer starts it
        else:
            part = MAILSERVER if unit.family in mailbox_families else \
                MTA if unit.family in mta_families else SERVICES
        yield SiteUnit(unit.name, part, unit.daemon, unit.listens, unit.oneshot)


def _runs_with_docker(unit: InventoryUnit) -> bool:
    """Return True for Docker's own services, and for one that cannot start before them."""
    return unit.name in (engine.UNIT, engine.RUNTIME_UNIT) \
        or unit.needs_docker and not unit.triggered
