# SPDX-License-Identifier: GPL-2.0-or-later
"""The MariaDB- and MySQL-specific parts of the mailha commands."""

from __future__ import annotations

import contextlib
from typing import Iterable, Mapping, Sequence

from mailha.cluster.cib import Cib
from mailha.common import errors
from mailha.node import paths
from mailha.node.commands import ChildMissing
from mailha.node.machine import Machine
from mailha.node.systemd import Unit
from mailha.products.mariadb import data_directory, database, durability, release
from mailha.products.mariadb.agent import AGENT, SERVICE
from mailha.products.mariadb.durability import Danger
from mailha.products.product import ManagedResource, Product

QUERY_TIMEOUT = 60.0

SERVERS = ("/usr/sbin/mariadbd", "/usr/sbin/mysqld", "/usr/libexec/mysqld")
"""One of these programs exists if the server is installed."""


class MariadbProduct(Product):
    """MariaDB. The unit comes from a resource parameter, and the directory from its settings."""

    def find_units(self, machine: Machine, names: Iterable[str], timeout: float,
                   resource: ManagedResource) -> dict[str, Unit]:
        """Return the unit that the 'unit' parameter specifies."""
        unit = f"{resource.possible('unit')[0].removesuffix('.service')}.service"
        return {self.version_service: machine.systemd.units([unit], timeout=timeout)[unit]}

    def data_directories(self, machine: Machine, resource: ManagedResource) -> list[str]:
        """Return the directory that its settings name."""
        return [release.data_directory(machine)]

    def databases(self, machine: Machine) -> list[str]:
        """Return the directories that hold the data and the logs that the data depends on.

        Raises errors.Failed for settings that cannot be read, or that lose acknowledged mail.
        """
        try:
            configured = durability.read_configured_settings(machine)
        except errors.Failed as error:
            raise durability.unreadable_error(error) from None
        # The files decide after a failover. Only the server knows the options of its unit.
        running = configured
        with contextlib.suppress(errors.Failed):
            socket = configured.get("socket") or database.default_socket(machine)
            running = durability.query_running_settings(machine, socket, QUERY_TIMEOUT)
            configured = durability.read_configured_settings(
                machine, default_directory=running["datadir"])
        directories = self._directories(machine, configured) + self._directories(machine, running)
        return list(dict.fromkeys(directories))

    def _directories(self, machine: Machine, settings: Mapping[str, str]) -> list[str]:
        """Return the result of databases() for one set of settings, without symbolic links."""
        named = [settings["datadir"], *durability.outside_directories(machine, settings)]
        locations = paths.locate_each(machine, named, durability.TIMEOUT)
        main, *outside = (locations[path].path for path in named)
        directories = [main]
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
        try:
            settings = durability.read_configured_settings(machine)
        except errors.Failed as error:
            is_missing = isinstance(error, (ChildMissing, durability.NoDefault))
            if is_missing and not any(map(machine.files.exists, SERVERS)):
                return []
            return [Danger(f"settings that cannot be read ({error.reason})",
                           "a setting that loses acknowledged mail would not be noticed",
                           durability.unreadable_error(error).remedy)]
        if cib is None:
            # It is not known yet which directories will fail over, so accept all of them.
            return durability.find_dangers(machine, settings, ["/"])
        dangers = durability.find_dangers(machine, settings,
                                          durability.cluster_directories(machine, cib))
        if danger := data_directory.find_at_start(machine, cib, settings):
            dangers.insert(0, danger)
        return dangers


PRODUCT = MariadbProduct(
    name="MariaDB", agent=AGENT, services={SERVICE.name: SERVICE},
    units=(SERVICE.unit, "mysql.service", "mysqld.service"), users=("mysql",),
    files=("/etc/mysql/mariadb.conf.d/*.cnf",), directories=data_directory.USUAL,
    resource="mysqld", package="mariadb-server", version_service=SERVICE.name, has_mailboxes=False)
