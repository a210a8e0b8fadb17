# SPDX-License-Identifier: GPL-2.0-or-later
"""Dovecot support for the administrator's commands."""

from __future__ import annotations

import re
from typing import Collection, Sequence

from mailha.cluster.cib import Resource
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.products.dovecot import counters, doveconf
from mailha.products.dovecot.agent import AGENT
from mailha.products.dovecot.doveconf import Settings
from mailha.products.dovecot.mail_store import DovecotStore
from mailha.products.dovecot.profile import NAME, SERVICE
from mailha.products.dovecot.validation import disk_of
from mailha.products.mail_store import MailStore
from mailha.products.mariadb.product import PRODUCT as MARIADB
from mailha.products.product import Accounts, ManagedResource, Product

TIMEOUT = 10.0
"""Timeout for doveconf, in seconds."""

LOCAL_HOSTS = ("localhost", "127.0.0.1", "::1")


class DovecotProduct(Product):
    """Dovecot, whose user database knows where the mail is."""

    def installed_version(self, machine: Machine, timeout: float) -> Version:
        """Return the version that the program prints."""
        return doveconf.version(machine, timeout)

    def data_directories(self, machine: Machine, resource: ManagedResource) -> list[str]:
        """Return where the cluster mounts the mail disk."""
        return [] if resource.cib is None else disk_of(resource.cib, resource.name)

    def accounts(self, machine: Machine, timeout: float) -> Accounts:
        """Return the password source. Only the use of system accounts is detected."""
        drivers = {passdb["driver"] or passdb.name
                   for passdb in _settings(machine, timeout).all.below("passdb")}
        return Accounts(system=bool(drivers & {"pam", "passwd", "shadow"}))

    def mail_stores(self, machine: Machine, resources: Sequence[Resource],
                    restored: Collection[str]) -> Sequence[MailStore]:
        """Return the running Dovecot."""
        return [DovecotStore(machine)]

    def needed(self, machine: Machine) -> Sequence[Product]:
        """Return MariaDB if it stores the users and runs on the same machine."""
        settings = doveconf.read(machine, TIMEOUT)
        hosts = [section.name for section in settings.all.below("mysql")]
        for path in settings.sql_files():
            text = machine.files.read(path).decode("utf-8", "replace")
            if re.search(r"^\s*driver\s*=\s*mysql", text, re.MULTILINE):
                hosts += re.findall(r"\bhost=(\S+)", text) or [LOCAL_HOSTS[0]]
        return [MARIADB] if any(host in LOCAL_HOSTS or host.startswith("/")
                                for host in hosts) else []


def _settings(machine: Machine, timeout: float) -> Settings:
    """Return Dovecot's settings; empty if it is not installed. Raises errors.NotAllowedHere."""
    try:
        return doveconf.read(machine, timeout)
    except errors.NotInstalled:
        return Settings("")


PRODUCT = DovecotProduct(
    name="Dovecot", agent=AGENT, services={NAME: SERVICE},
    units=("dovecot.socket", SERVICE.unit), users=("vmail",),
    files=("/etc/dovecot/*.conf", "/etc/dovecot/*.ext", "/etc/dovecot/conf.d/*"),
    directories=("/var/vmail",), resource="dovecot_imapd", version_service=NAME,
    package="dovecot-core", may_need=(MARIADB,), counter_files=counters.FILES,
    certificate_options=("ssl_cert", "(?:ssl_server_)?cert_file"))
