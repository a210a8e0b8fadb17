# SPDX-License-Identifier: GPL-2.0-or-later
"""The Kopano-specific parts of the mailha commands."""

from __future__ import annotations

from typing import Collection, Sequence

from mailha.cluster.cib import Cib, Resource
from mailha.common import errors
from mailha.node.commands import ChildMissing
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.products.kopano import cfg, installed
from mailha.products.kopano.agent import AGENT
from mailha.products.kopano.counters import KopanoCounters
from mailha.products.kopano.profile import (CONFIGURATION_DIRECTORY, DATA_DIRECTORY,
                                            DEFAULT_SERVICES, SERVICES)
from mailha.products.mariadb.product import PRODUCT as MARIADB
from mailha.products.product import Accounts, Primitive, Product, Volume

SERVER_CFG = f"{CONFIGURATION_DIRECTORY}/server.cfg"

LOCAL_HOSTS = ("", "localhost", "127.0.0.1", "::1")

POSTCONF_TIMEOUT = 2.0
"""Timeout for postconf, in seconds."""


class KopanoProduct(Product):
    """Kopano with MariaDB on the same node, so that neither needs the other's address."""

    def installed_version(self, machine: Machine, timeout: float) -> Version:
        """Return the version of Kopano's server."""
        return installed.installed_version(machine, timeout)

    def database_counters(self, resources: Sequence[Resource]) -> KopanoCounters:
        """Return the counters in its MariaDB."""
        return KopanoCounters([resource.value("config_dir") or CONFIGURATION_DIRECTORY
                               for resource in resources])

    def runs_unit(self, unit: str) -> bool:
        """Return True if the agent runs the unit. Other Kopano units are ordinary services."""
        return any(unit == service.unit for service in SERVICES.values())

    def journals_data(self, directories: Collection[str]) -> bool:
        """Return False: the mail is in the database, and attachments are written synchronously."""
        return False

    def databases(self, machine: Machine) -> list[str]:
        """Raise errors.Failed unless the database is on this machine.

        Return no directories, because the MariaDB product reports those of the database.
        """
        try:
            settings = cfg.read(machine, SERVER_CFG).values()
        except FileNotFoundError:
            raise errors.Failed(f"{SERVER_CFG} does not exist",
                                remedy="install Kopano's server") from None
        database = settings.get("mysql_host", "")
        if database not in LOCAL_HOSTS:
            raise errors.Failed(
                f"{SERVER_CFG} uses a database at {database}",
                remedy="write 'mysql_host = localhost' if that is this machine; otherwise see "
                       "/usr/share/doc/mailha/examples/kopano-shared-storage")
        return []

    def resources(self, machine: Machine, volumes: Sequence[Volume], units: Collection[str]
                  ) -> list[Primitive]:
        """Return the Kopano resource, including the services that were started at boot."""
        names = [name for name, service in SERVICES.items()
                 if name in DEFAULT_SERVICES or service.unit in units]
        return [self.primitive({} if set(names) == set(DEFAULT_SERVICES)
                               else {"services": " ".join(names)})]

    def accounts(self, machine: Machine, timeout: float) -> Accounts:
        """Report whether Kopano's users are system accounts (user_plugin = unix).

        In that case Kopano deletes a user whose system account is missing.
        """
        try:
            settings = cfg.read(machine, SERVER_CFG).values()
        except FileNotFoundError:
            return Accounts()
        return Accounts(system=settings.get("user_plugin") == "unix")

    def dangers(self, machine: Machine, cib: Cib | None) -> Sequence[tuple[str, str, str]]:
        """Return a warning if Postfix would bounce mail during a restart of Kopano."""
        try:
            output = machine.children.run(["postconf", "-h", "virtual_transport",
                                           "lmtp_reply_filter"],
                                          timeout=POSTCONF_TIMEOUT).stdout.decode()
        except ChildMissing:
            return []
        transport, _, replies = output.partition("\n")
        if not transport.startswith("lmtp:") or replies.strip():
            return []
        return [("a Postfix without lmtp_reply_filter in front", "while kopano-server restarts, "
                 "Kopano rejects existing users, and Postfix bounces mail that it has accepted",
                 "copy the lines for lmtp_reply_filter from /usr/share/doc/mailha/examples/"
                 "kopano-shared-storage/nodes/main.cf")]


PRODUCT = KopanoProduct(
    name="Kopano", agent=AGENT, services=SERVICES, units=("kopano-*.service",), users=("kopano",),
    files=(f"{CONFIGURATION_DIRECTORY}/*.cfg",), directories=(DATA_DIRECTORY,),
    resource="kopano_services",
    new_user="'kopano-admin -c USER -P -e ADDRESS -f NAME' on the active node, as before.",
    package="kopano-server", version_service="server", needs=(MARIADB,),
    certificate_options=("ssl_certificate_file", "server_ssl_key_file"))
