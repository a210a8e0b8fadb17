# SPDX-License-Identifier: GPL-2.0-or-later
"""Check that the whole site still moves with the mail, by repeating setup's inventory.

The site is everything that belongs to the mail service: units, directories and files. Setup lists
them in contents.FILE; these rules report what has been added or removed since.

Only the active node takes the inventory, because the site's directories and services are there. The
rules ignore logs, caches, new files in a directory that moves, and everything that the
administrator has declared local to the machine.
"""

from __future__ import annotations

import hashlib
from typing import Iterator

from mailha.check import requirements
from mailha.check.cluster import Situation
from mailha.check.companions import BY_SETUP, started_by_agents
from mailha.check.fact_types import SiteFacts
from mailha.cluster.cib import Cib, all_resources
from mailha.common.errors import join_names, recorded_in
from mailha.findings import catalog
from mailha.findings.finding import NOTE, WARNING, Finding
from mailha.node.machine import Machine
from mailha.pair.node import local
from mailha.pair.paths import BACKUP_SUFFIX
from mailha.products import programs
from mailha.products.catalog import in_cluster, mail_servers
from mailha.products.cyrus.product import PRODUCT as CYRUS
from mailha.products.dovecot.product import PRODUCT as DOVECOT
from mailha.products.kopano.product import PRODUCT as KOPANO
from mailha.services import contents, records
from mailha.services.contents import SERVICES, Contents
from mailha.site.agents import unit_guards
from mailha.site.directories import originals
from mailha.site.docker import engine
from mailha.site.inventory import docker_limits, messages, missing_settings, survey, units
from mailha.site.inventory.packages import PackageReader
from mailha.site.inventory.places import SYSTEM_DIRECTORIES
from mailha.sync import cluster, node_identity, pause

MAX_LATE_FILES = 3

_BY_HAND = ("add it on both nodes; in the manual, see 'Delivery through a pipe' in site.md, or for "
            "Exim's acl_smtp_rcpt and hold_domains 'Mail waits meanwhile' in config-sync.md")


def collect(machine: Machine, cib: Cib, node: str, unknown: list[str],
            packages: PackageReader) -> SiteFacts:
    """Return the facts of this node. Raises errors.Failed if contents.FILE is damaged.

    unknown: gets the error of each part that fails. The other parts are still reported.
    """
    if not machine.files.exists(contents.FILE):
        return SiteFacts()
    site = contents.read(machine)
    facts = SiteFacts(hashlib.sha256(site.to_json().encode()).hexdigest()[:16])
    with recorded_in(unknown):
        facts.unguarded = sorted(unit_guards.missing(machine, site))
        facts.late_files = sorted(originals.written_later(machine, site.mounts), key=_is_message,
                                  reverse=True)[:MAX_LATE_FILES]
    with recorded_in(unknown):
        facts.installed = pause.versions(machine, ["*"])
        both = [name if "." in name else f"{name}.service" for name in site.both]
        facts.both = {unit.name: unit.active not in ("inactive", "failed")
                      for unit in machine.systemd.units(both).values()}
    for requirement in requirements.TABLE:
        with recorded_in(unknown):
            facts.unmet[requirement.kind.name] = requirement.read(machine, site)
    if not records.is_active(machine, site.resource(SERVICES)):
        with recorded_in(unknown):
            _add_standby(machine, site, facts)
        return facts
    facts.of_system = [path for path in site.mounts if path in SYSTEM_DIRECTORIES]
    for row in programs.rows_for_site(site):
        with recorded_in(unknown):
            facts.unmet.update(missing_settings.find_missing(machine, site, row))
    with recorded_in(unknown):
        facts.runs_commands = missing_settings.postfix_runs_commands(local(machine))
    with recorded_in(unknown):
        _add_inventory(machine, cib, node, site, facts, packages)
    return facts


def collect_by_hand(machine: Machine, cib: Cib) -> SiteFacts:
    """Return how the MTA delivers in a cluster that was made by hand. Raises errors.Failed."""
    facts = SiteFacts()
    active = [server for server in mail_servers(cib)
              if records.is_active(machine, server.identifier)]
    if active:
        facts.runs_commands = missing_settings.postfix_runs_commands(local(machine))
    if any(map(DOVECOT.runs, active)):
        facts.bypasses_server = missing_settings.delivers_without_dovecot(local(machine))
    has_exim = any(resource.type.startswith("exim") for resource in all_resources(cib))
    rows = []
    if any(map(CYRUS.runs, active)):
        rows += [programs.POSTFIX_TO_CYRUS, programs.EXIM_TO_CYRUS]
    if any(map(KOPANO.runs, active)):
        rows += [programs.POSTFIX_TO_KOPANO, programs.EXIM_TO_KOPANO]
    senders = cluster.product_resources(cib)
    copies_exim = any("/etc/exim" in sender.value("include") for sender in senders)
    if active and senders and (has_exim or copies_exim):
        rows.append(programs.EXIM_DEFERRAL)
    for row in rows:
        facts.unmet.update(missing_settings.inspect(machine, row))
    return facts


def _add_standby(machine: Machine, site: Contents, facts: SiteFacts) -> None:
    """Add what runs on the standby, and would be in the way of the site."""
    for unit, sockets in units.listeners(machine).items():
        if unit not in site.guarded:
            facts.sockets[unit] = _tcp(sockets)
    names = [unit.name for unit in site.units if unit.part]
    if names:
        running = machine.systemd.active(names)
        if not records.is_active(machine, site.resource(SERVICES)):     # it may just have started
            facts.outside = sorted(running)


def _tcp(sockets: list[str]) -> list[str]:
    return [socket for socket in sockets if not socket.startswith("/")]


def _add_inventory(machine: Machine, cib: Cib, node: str, site: Contents, facts: SiteFacts,
                   packages: PackageReader) -> None:
    """Compare the active node with the site list. Raises errors.Failed."""
    decisions = survey.existing_decisions(site, cib, node)
    inventory = survey.collect(machine, only_inventory=True, packages=packages,
                               **decisions).inventory
    facts.listed = [name.partition(":")[0] for name in site.packages]
    facts.plugins = inventory.plugins
    facts.sockets = {unit.name: _tcp(unit.listens) for unit in inventory.units
                     if unit.name in site.guarded}
    products = in_cluster(cib).values()
    listed_units = {*(unit.name for unit in site.units),
                    *(resource.type + suffix for resource in all_resources(cib)
                      for suffix in ("", ".service")),
                    *started_by_agents(cib)}
    # A unit is not a new service if a known timer or socket starts it, or if it has run only once.
    facts.units = [unit.name for unit in inventory.units if unit.name not in listed_units
                   and (unit.enabled or not unit.triggered and (
                       unit.daemon or not unit.name.endswith(".service")))
                   and not any(product.runs_unit(unit.name) for product in products)]
    started = listed_units.union(*(unit.triggers for unit in inventory.units
                                   if unit.name in listed_units))
    absent = started.intersection(site.guarded) - {unit.name for unit in inventory.units}
    facts.gone = [name for name, unit in machine.systemd.units(sorted(absent)).items()
                  if unit.load != "loaded"]
    for instance in site.units:
        if "@" in instance.name and instance.name in absent.difference(facts.gone):
            [properties] = units.show(machine, [instance.name], "ActiveState,WantedBy")
            if units.is_dropped_instance(instance, properties):
                facts.gone.append(instance.name)
    facts.units += [name for name in inventory.both
                    if not {name, name.removesuffix(".service")}.intersection(site.both)]
    # A job's directory may be local on purpose, so it is only worth a note.
    facts.directories = [path for path in inventory.directories if path not in inventory.used]
    facts.files = [path for path in (*inventory.files, *inventory.used) if path not in site.files]
    local_addresses = node_identity.read_identity(machine, site.floating).addresses
    facts.bound = [f"{unit.name} listens on {socket}" for unit in inventory.units
                   for socket in unit.listens
                   if socket.rpartition(":")[0].strip("[]") in local_addresses]
    if engine.is_mail_server(site) and engine.is_running(machine):
        facts.docker = dict(docker_limits.problems(machine, site.to_json()))


def _is_message(path: str) -> bool:
    directory, _, name = path.replace(BACKUP_SUFFIX, "", 1).rpartition("/")
    return bool(messages.message_files(directory, [name]))


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield the parts of the site that would be missing after a failover."""
    facts = {node: own.site for node, own in situation.facts.items()}
    if len({report.digest for report in facts.values()}) > 1:
        yield Finding(catalog.SITE_DIFFERS, WARNING, f"{contents.FILE} differs between "
                      f"{' and '.join(facts)}", "After a failover services or data are missing.",
                      BY_SETUP)
    for node, report in facts.items():
        yield from requirements.find_problems(node, report.unmet,
                                              BY_SETUP if report.digest else _BY_HAND)
        if report.units:
            yield Finding(catalog.SITE_SERVICE, WARNING, f"{join_names(report.units)} on {node} "
                          f"{'does' if len(report.units) == 1 else 'do'} not move with the mail",
                          "After a failover, this service is unavailable or has different data.",
                          BY_SETUP, node)
        if report.gone:
            yield Finding(catalog.SITE_SERVICE, WARNING,
                          f"{join_names(report.gone)} is removed or masked on "
                          f"{node}, but is still listed as part of the site",
                          "The other node starts it after a failover.", BY_SETUP, node)
        if report.directories:
            yield Finding(catalog.SITE_DATA, WARNING, f"{join_names(report.directories)} "
                          f"{'is' if len(report.directories) == 1 else 'are'} on a local disk of "
                          f"{node}",
                          "After a failover, this data is missing or out of date.", BY_SETUP, node)
        if report.files:
            yield Finding(catalog.SITE_FILE, NOTE, f"{join_names(report.files)} on {node} "
                          f"{'is' if len(report.files) == 1 else 'are'} not copied to the standby",
                          "A plugin, a patched program or a job's file is missing after a "
                          "failover.", BY_SETUP, node)
        if report.late_files:
            yield Finding(catalog.SITE_OLD_COPY,
                          WARNING if _is_message(report.late_files[0]) else NOTE,
                          f"a program on {node} wrote to {join_names(report.late_files)} after "
                          "the move",
                          f"The mail disk lacks this data. Deleting *{BACKUP_SUFFIX} loses it.",
                          "restart that program, and move its new files to the current directory",
                          node)
        if report.of_system:
            yield Finding(catalog.SITE_SYSTEM_DATA, WARNING, "the mail disk holds "
                          f"{join_names(report.of_system)} of the operating system",
                          "The standby lacks this data, so HTTPS or an update may fail there.",
                          "install mailha 1.5.0 on both nodes, and run its 'mailha setup'", node)
        if report.bound:
            yield Finding(catalog.SITE_ADDRESS, WARNING,
                          f"{report.bound[0]}, an address that only {node} has",
                          "Clients use the floating address, and after a failover the service "
                          "does not start.", "configure it to listen on all addresses", node)
        for problem, remedy in report.docker.items():
            yield Finding(catalog.SITE_DOCKER, WARNING, f"on {node}, {problem}",
                          "After a failover, a container or its data may be missing.", remedy, node)
        if report.unguarded:
            yield Finding(catalog.SITE_UNGUARDED, WARNING,
                          f"{join_names(report.unguarded)} can be started on "
                          f"{node} outside the cluster", "On the standby it would work on empty or "
                          "old data, and its jobs would run twice.", BY_SETUP, node)
