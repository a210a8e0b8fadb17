# SPDX-License-Identifier: GPL-2.0-or-later
"""What the administrator's commands know of Kopano."""

from __future__ import annotations

from typing import Collection, Sequence

from mailha.cluster.cib import Cib
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.products.kopano import cfg, installed
from mailha.products.kopano.agent import AGENT
from mailha.products.kopano.profile import CONFIGURATION_DIRECTORY, DATA_DIRECTORY, SERVICES, USUAL
from mailha.products.mariadb.product import PRODUCT as MARIADB
from mailha.products.product import Accounts, Primitive, Product, Volume

SERVER_CFG = f"{CONFIGURATION_DIRECTORY}/server.cfg"

LOCAL = ("", "localhost", "127.0.0.1", "::1")

QUESTION = 2.0
"""Seconds for Postfix to name a setting."""


class KopanoProduct(Product):
    """Kopano with its MariaDB on the same node, where neither has to know an address."""

    def installed_version(self, machine: Machine, timeout: float) -> Version:
        """Return the version of Kopano's server."""
        return installed.installed_version(machine, timeout)

    def runs_unit(self, unit: str) -> bool:
        """Return whether the agent knows a unit; others of Kopano are services like any other."""
        return any(unit == service.unit for service in SERVICES.values())

    def journals_data(self, directories: Collection[str]) -> bool:
        """Return False: the mail is in the database, and attachments are written synchronously."""
        return False

    def databases(self, machine: Machine) -> list[str]:
        """Return none of its own. Raises errors.Failed unless the database is on this machine."""
        try:
            settings = cfg.read(machine, SERVER_CFG).values()
        except FileNotFoundError:
            raise errors.Failed(f"there is no {SERVER_CFG}",
                                remedy="install Kopano's server") from None
        database = settings.get("mysql_host", "")
        if database not in LOCAL:
            raise errors.Failed(
                f"{SERVER_CFG} has its database at {database}",
                remedy="write 'mysql_host = localhost' if that is the same machine; else see "
                       "/usr/share/doc/mailha/examples/kopano-shared-storage")
        return []

    def resources(self, machine: Machine, volumes: Sequence[Volume], units: Collection[str]
                  ) -> list[Primitive]:
        """Return the resource with the services that started at boot."""
        names = [name for name, each in SERVICES.items() if name in USUAL or each.unit in units]
        return [self.primitive({} if set(names) == set(USUAL) else {"services": " ".join(names)})]

    def accounts(self, machine: Machine, timeout: float) -> Accounts:
        """Tell whether its users are those of the system: it removes who is not there any more."""
        try:
            settings = cfg.read(machine, SERVER_CFG).values()
        except FileNotFoundError:
            return Accounts()
        return Accounts(system=settings.get("user_plugin") == "unix")

    def dangers(self, machine: Machine, cib: Cib | None) -> Sequence[tuple[str, str, str]]:
        """Return a Postfix that returns letters to their senders while Kopano is restarted."""
        try:
            said = machine.children.run(["postconf", "-h", "virtual_transport",
                                         "lmtp_reply_filter"], timeout=QUESTION).stdout.decode()
        except errors.Failed:
            return []
        transport, _, replies = said.partition("\n")
        if not transport.startswith("lmtp:") or replies.strip():
            return []
        return [("a Postfix without lmtp_reply_filter in front", "while its server restarts, it "
                 "refuses users who exist, and Postfix returns letters that it has accepted",
                 "take over the lines for that from /usr/share/doc/mailha/examples/"
                 "kopano-shared-storage/nodes/main.cf")]


PRODUCT = KopanoProduct(
    name="Kopano", agent=AGENT, services=SERVICES, units=("kopano-*.service",), users=("kopano",),
    files=(f"{CONFIGURATION_DIRECTORY}/*.cfg",), directories=(DATA_DIRECTORY,),
    resource="kopano_services",
    new_user="'kopano-admin -c USER -P -e ADDRESS -f NAME' on the active node, as before.",
    package="kopano-server", keeper="server", needs=(MARIADB,))
