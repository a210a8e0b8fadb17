# SPDX-License-Identifier: GPL-2.0-or-later
"""The BlueMind-specific parts of the mailha commands."""

from __future__ import annotations

import re
from typing import Collection, Iterable, Sequence

from mailha.cluster.cib import Cib, Resource
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.node.systemd import Unit
from mailha.products.bluemind import configuration, group, profile, units
from mailha.products.bluemind.agent import AGENT
from mailha.products.bluemind.counters import BluemindCounters
from mailha.products.cyrus import index_repair, mail_store
from mailha.products.cyrus.product import storage
from mailha.products.mail_store import MailStore
from mailha.products.product import MailboxState, ManagedResource, Primitive, Product, Volume

BM_INI = f"{profile.CONFIGURATION_DIRECTORY}/{configuration.NAME}"

PACKAGE_QUERY_TIMEOUT = 30.0
"""Timeout for querying the package database, in seconds."""

_INSTANCE = re.compile(r"(postfix@-?|postgresql@.*|postgresql-\d+|bm-cyrus-syncclient@)\.service")
"""Matches the templates and the instances in which the agent may find one of its services."""


class BluemindProduct(Product):
    """BlueMind 3 to 5, including all its components from PostgreSQL to nginx."""

    def installed_version(self, machine: Machine, timeout: float) -> Version:
        """Return the version of the bm-core package."""
        return configuration.installed_version(machine, timeout)

    def find_units(self, machine: Machine, names: Iterable[str], timeout: float,
                   resource: ManagedResource) -> dict[str, Unit]:
        """Return the units, whose names depend on the release."""
        return units.find(machine, {name: self.services[name] for name in names}, timeout)

    def other_data(self, resource: Resource) -> Sequence[str]:
        """Return the directory of the shared files, unless the administrator has an own list."""
        return () if resource.possible("shared_dirs") else profile.OTHER_DATA

    def runs_unit(self, unit: str) -> bool:
        """Return True if the agent may run the unit. Other BlueMind units are ordinary services."""
        return unit in self.service_units or bool(_INSTANCE.fullmatch(unit))

    def leaves_out(self, machine: Machine, daemons: Collection[str]) -> set[str]:
        """Return daemons such as a second PostgreSQL cluster, or a service of an older release."""
        if not daemons:
            return set()
        release = profile.of_release(self.installed_version(machine, PACKAGE_QUERY_TIMEOUT).release)
        chosen = units.find(machine, group.services(release), PACKAGE_QUERY_TIMEOUT)
        return set(daemons) - {unit.name for unit in chosen.values() if unit.load != "not-found"}

    def mailboxes(self, machine: Machine, cib: Cib, unknown: list[str]
                  ) -> dict[str, MailboxState]:
        """Return the damaged and the repaired Cyrus mailboxes. BlueMind 5 has no Cyrus."""
        return index_repair.states(machine, cib, self.type, unknown)

    def database_counters(self, resources: Sequence[Resource]) -> BluemindCounters:
        """Return the counters in its PostgreSQL."""
        return BluemindCounters()

    def mail_stores(self, machine: Machine, resources: Sequence[Resource],
                    restored: Collection[str]) -> Sequence[MailStore]:
        """Return its Cyrus. BlueMind 5 has its folders in PostgreSQL."""
        release = profile.of_release(self.installed_version(machine, PACKAGE_QUERY_TIMEOUT).release)
        return mail_store.stores(machine, resources, restored) if release.first < (5, 0) else []

    def databases(self, machine: Machine) -> list[str]:
        """Return the data directory of BlueMind's PostgreSQL server."""
        return [profile.POSTGRESQL_DATA]

    def address(self, machine: Machine) -> str:
        """Return the address that BlueMind was configured with at installation."""
        try:
            settings = configuration.parse(machine.files.read(BM_INI))
        except FileNotFoundError:       # BlueMind is installed, but not configured yet
            settings = configuration.parse(b"")
        host = dict(settings.addresses()).get("host", "")
        return "" if host in ("localhost", "127.0.0.1", "::1") else host

    def resources(self, machine: Machine, volumes: Sequence[Volume], units: Collection[str]
                  ) -> list[Primitive]:
        """Return the BlueMind resource, after cyrus-storage if the release has Cyrus."""
        release = profile.of_release(self.installed_version(machine, PACKAGE_QUERY_TIMEOUT).release)
        if release.first >= (5, 0):
            return [self.primitive()]
        storage_profile = "bluemind3" if release.first < (4, 0) else "bluemind4"
        return [storage(machine, volumes, {"profile": storage_profile}), self.primitive()]

    def journals_data(self, directories: Collection[str]) -> bool:
        """Return True if the directories include the mailboxes but not the database."""
        return profile.CYRUS_SPOOL in directories and profile.POSTGRESQL_DATA not in directories


PRODUCT = BluemindProduct(
    name="BlueMind", agent=AGENT, services=profile.SERVICES,
    units=("bluemind.target", "bm-*.service"),
    users=("bluemind", "cyrus", "postfix", "postgres"),
    files=[f"{profile.CONFIGURATION_DIRECTORY}/{name}" for name in profile.FILES],
    directories=(profile.DOCUMENTS, profile.CYRUS_SPOOL, profile.POSTGRESQL_DATA),
    resource="bluemind_services", version_service=profile.CORE, contains=("Cyrus", "Postfix"),
    upgrades_at_each_build=profile.UPGRADES_AT_EACH_BUILD,
    other_units=("postfix*.service", "nginx.service", "postgresql*.service"),
    prepares=(profile.FIREWALL, profile.PIMP),
    new_user="in the administration console, https://{address}/adminconsole/, as before.")
