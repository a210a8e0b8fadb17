# SPDX-License-Identifier: GPL-2.0-or-later
"""What the administrator's commands know of MariaDB and MySQL."""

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
    """MariaDB: its agent has a parameter for the unit, its configuration one for the directory."""

    def find_units(self, machine: Machine, names: Iterable[str], timeout: float,
                   resource: ManagedResource) -> dict[str, Unit]:
        """Return the unit that the parameter names."""
        unit = f"{resource.possible('unit')[0].removesuffix('.service')}.service"
        return {self.keeper: machine.systemd.units([unit], timeout=timeout)[unit]}

    def databases(self, machine: Machine) -> list[str]:
        """Return where the data are, and the logs without which they are of no use.

        Raises errors.Failed for settings that lose acknowledged mail, and are to be changed first.
        """
        settings = self._settings(machine)
        directories = [settings.get("datadir", durability.DATA)]
        apart = durability.elsewhere(machine, settings)
        if apart:
            # /var/log/mysql belongs to the database alone, and /var/log to everybody.
            said = machine.children.run(["stat", "-c", "%U %n", *apart], timeout=durability.TIMEOUT,
                                        accept=range(256)).stdout.decode("utf-8", "surrogateescape")
            directories += [each for each in apart
                            if any(f"{user} {each}" in said.splitlines() for user in self.users)]
        for table in durability.tables_elsewhere(machine, directories[0]):
            raise errors.Failed(f"the table {table} has a DATA DIRECTORY of its own, which may "
                                "not move", remedy="dump it, drop it, and load it without that")
        for found, why, remedy in durability.examine(machine, settings, directories):
            raise errors.Failed(f"{found}: {why}", remedy=remedy)
        return directories

    def dangers(self, machine: Machine, cib: Cib | None) -> Sequence[Danger]:
        """Return the settings in its configuration files that lose acknowledged mail."""
        settings = self._settings(machine)
        # Without a cluster nobody knows yet what is going to move.
        return durability.examine(machine, settings, durability.moving(machine, cib) if cib
                                  else ["/"])

    @staticmethod
    def _settings(machine: Machine) -> dict[str, str]:
        """Return what the configuration files say, nothing where no MariaDB is installed."""
        try:
            return durability.configured(machine)
        except errors.MailhaError:
            return {}


PRODUCT = MariadbProduct(
    name="MariaDB", agent=AGENT, services={SERVICE.name: SERVICE},
    units=(SERVICE.unit, "mysql.service", "mysqld.service"), users=("mysql",),
    files=("/etc/mysql/mariadb.conf.d/*.cnf",), directories=(durability.DATA,),
    resource="mysqld", package="mariadb-server", keeper=SERVICE.name, has_mailboxes=False)
