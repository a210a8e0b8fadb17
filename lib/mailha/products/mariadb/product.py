# SPDX-License-Identifier: GPL-2.0-or-later
"""The MariaDB- and MySQL-specific parts of the mailha commands."""

from __future__ import annotations

from typing import Iterable, Sequence

from mailha.cluster.cib import Cib
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.systemd import Unit
from mailha.products.mariadb import durability
from mailha.products.mariadb.agent import AGENT, SERVICE
from mailha.products.mariadb.durability import Danger
from mailha.products.product import ManagedResource, Product


class MariadbProduct(Product):
    """MariaDB. The unit comes from a resource parameter, and the directory from its settings."""

    def find_units(self, machine: Machine, names: Iterable[str], timeout: float,
                   resource: ManagedResource) -> dict[str, Unit]:
        """Return the unit that the 'unit' parameter specifies."""
        unit = f"{resource.possible('unit')[0].removesuffix('.service')}.service"
        return {self.version_service: machine.systemd.units([unit], timeout=timeout)[unit]}

    def databases(self, machine: Machine) -> list[str]:
        """Return the directories that hold the data and the logs that the data depends on.

        Raises errors.Failed for settings that lose acknowledged mail and must be changed first.
        """
        settings = self._settings(machine)
        directories = [settings.get("datadir", durability.DEFAULT_DATADIR)]
        outside = durability.outside_directories(machine, settings)
        if outside:
            # Take only directories that the database owns: /var/log/mysql, but not /var/log.
            output = machine.children.run(
                ["stat", "-c", "%U %n", *outside], timeout=durability.TIMEOUT, accept=range(256)
            ).stdout.decode("utf-8", "surrogateescape")
            directories += [path for path in outside
                            if any(f"{user} {path}" in output.splitlines() for user in self.users)]
        for table in durability.tables_elsewhere(machine, directories[0]):
            raise errors.Failed(f"the table {table} has a separate DATA DIRECTORY, which may be "
                                "missing after a failover",
                                remedy="dump it, drop it, and load it without DATA DIRECTORY")
        for setting, why, remedy in durability.find_dangers(machine, settings, directories):
            raise errors.Failed(f"{setting}: {why}", remedy=remedy)
        return directories

    def dangers(self, machine: Machine, cib: Cib | None) -> Sequence[Danger]:
        """Return the settings in its configuration files that could lose acknowledged mail."""
        settings = self._settings(machine)
        # Without a cluster it is not known yet which directories will fail over, so pass "/" to
        # accept all of them.
        return durability.find_dangers(machine, settings,
                                       durability.cluster_directories(machine, cib) if cib
                                       else ["/"])

    @staticmethod
    def _settings(machine: Machine) -> dict[str, str]:
        """Return the settings in the configuration files, or {} if MariaDB is not installed."""
        try:
            return durability.read_configured_settings(machine)
        except errors.MailhaError:
            return {}


PRODUCT = MariadbProduct(
    name="MariaDB", agent=AGENT, services={SERVICE.name: SERVICE},
    units=(SERVICE.unit, "mysql.service", "mysqld.service"), users=("mysql",),
    files=("/etc/mysql/mariadb.conf.d/*.cnf",), directories=(durability.DEFAULT_DATADIR,),
    resource="mysqld", package="mariadb-server", version_service=SERVICE.name, has_mailboxes=False)
