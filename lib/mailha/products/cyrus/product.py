# SPDX-License-Identifier: GPL-2.0-or-later
"""Cyrus support for the administrator's commands."""

from __future__ import annotations

from typing import Collection, Iterable, Sequence

from mailha.cluster.cib import Cib, Resource, all_resources
from mailha.common import errors
from mailha.node import mounts, paths
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.node.systemd import Unit
from mailha.products.cyrus import (config_reader, index_repair, mail_store, master, saslauthd,
                                   storage_agent, upgrade, validation)
from mailha.products.cyrus.agent import AGENT
from mailha.products.cyrus.group import NAME
from mailha.products.cyrus.imapd import SASLDB, SIEVE_DEFAULT
from mailha.products.cyrus.index import COUNTER_FILE
from mailha.products.cyrus.profile import CONFIGURATION, PROGRAM_DIRECTORIES, SERVICES, USER, unit
from mailha.products.mail_store import MailStore
from mailha.products.product import (Accounts, MailboxState, ManagedResource, Primitive, Product,
                                     Volume, operations, validation_call)
from mailha.services.service import Service

POSTFIX_SASL = ("/etc/postfix/sasl/smtpd.conf", "/etc/sasl2/smtpd.conf")
"""The files that configure how Postfix verifies passwords."""

DISK_TIMEOUT = 10.0
"""Timeout for disk access, in seconds."""


class CyrusProduct(Product):
    """Cyrus. A node may run several instances, one per resource."""

    def installed_version(self, machine: Machine, timeout: float) -> Version:
        """Return the version of the distribution's Cyrus."""
        program = master.installed(machine, PROGRAM_DIRECTORIES, timeout / 2)
        return master.version(machine, program, CONFIGURATION, timeout / 2)

    def version_of(self, machine: Machine, resource: ManagedResource, timeout: float) -> Version:
        """Return the version of the master that the instance would run."""
        roots = _values(resource, "instance_root")
        directories = [*_values(resource, "binary_dir"), *(f"{root}/bin" for root in roots),
                       *PROGRAM_DIRECTORIES]
        files = [*_values(resource, "imapd_conf"), *(f"{root}/etc/imapd.conf" for root in roots),
                 CONFIGURATION]
        program = master.installed(machine, directories, timeout / 2)
        return master.version(machine, program, files[0], timeout / 2)

    def caution(self, before: Version | None, installed: Version) -> str:
        """Return a warning if an intermediate release must run before the upgrade to 3.6."""
        return upgrade.caution(before, installed)

    def data_directories(self, machine: Machine, resource: ManagedResource) -> list[str]:
        """Return data_dir, or else the directory where the instance's disk is mounted.

        If this is the node's only Cyrus instance, the directory is read from its imapd.conf.
        """
        directories = _values(resource, "data_dir") \
            or [f"{root}/data" if mounts.is_mountpoint(machine, f"{root}/data") else root
                for root in _values(resource, "instance_root")]
        if directories or _address(resource):
            return directories
        try:
            return [config_reader.read_imapd(machine, CONFIGURATION, DISK_TIMEOUT).directory]
        except errors.MailhaError:
            return []

    def find_units(self, machine: Machine, names: Iterable[str], timeout: float,
                   resource: ManagedResource) -> dict[str, Unit]:
        """Return the unit of the instance."""
        name = unit(resource.name, _address(resource))
        return {NAME: machine.systemd.units([name], timeout=timeout)[name]}

    def accounts(self, machine: Machine, timeout: float) -> Accounts:
        """Return the password sources configured in imapd.conf."""
        if not machine.files.exists(CONFIGURATION):
            return Accounts()
        imapd = config_reader.read_imapd(machine, CONFIGURATION, timeout)
        is_default_sasldb_unused = imapd.sasldb not in ("",
                                                        SASLDB) and machine.files.exists(SASLDB) \
            and not machine.files.link(SASLDB) and not _postfix_uses_sasldb(machine)
        return Accounts(imapd.saslauthd, imapd.sasldb, imapd.value("servername"),
                        SASLDB if is_default_sasldb_unused else "")

    def databases(self, machine: Machine) -> list[str]:
        """Raise errors.Failed if the Sieve scripts would stay on this machine. Return none."""
        if not all(map(machine.files.exists, (SIEVE_DEFAULT, CONFIGURATION))):
            return []
        imapd = config_reader.read_imapd(machine, CONFIGURATION, DISK_TIMEOUT)
        if imapd.lacks_sievedir:
            target = f"{imapd.directory}/sieve"
            raise errors.Failed(
                f"a failover would leave the Sieve scripts in {SIEVE_DEFAULT} behind",
                remedy=f"move that directory to {target}, write 'sievedir: {target}' in "
                       f"{CONFIGURATION}, and restart Cyrus")
        return []

    def dangers(self, machine: Machine, cib: Cib | None) -> Sequence[tuple[str, str, str]]:
        """Return the settings of each instance that the next start would refuse or ignore.

        A running Cyrus keeps working with such settings, so they would go unnoticed until a
        restart. A failover would not help then, because the other node has the same files.
        """
        if cib is None:
            return []
        settings = []
        for resource in all_resources(cib):
            if resource.agent != self.type:
                continue
            try:
                call = validation_call(machine, self.agent, resource)
            except errors.MailhaError:
                continue        # the test of the next start reports that
            if not call.problems:
                settings += validation.dangers(call, machine)
        return settings

    def mailboxes(self, machine: Machine, cib: Cib, unknown: list[str]
                  ) -> dict[str, MailboxState]:
        """Return the damaged and repaired mailboxes of each Cyrus instance running on this node."""
        return index_repair.states(machine, cib, self.type, unknown)

    def mail_stores(self, machine: Machine, resources: Sequence[Resource],
                    restored: Collection[str]) -> Sequence[MailStore]:
        """Return each instance that is running here."""
        return mail_store.stores(machine, resources, restored)

    def resources(self, machine: Machine, volumes: Sequence[Volume], units: Collection[str]
                  ) -> list[Primitive]:
        """Return the resources for the storage check and for Cyrus."""
        return [storage(machine, volumes, {}), self.primitive()]


def _postfix_uses_sasldb(machine: Machine) -> bool:
    """Return True if Postfix reads its passwords from SASLDB.

    Postfix cannot read a password file on Cyrus's disk, so it may still need the default file.
    """
    for path in POSTFIX_SASL:
        try:
            text = machine.files.read(path)
        except OSError:
            continue
        if b"auxprop" in text and (b"sasldb" in text or b"auxprop_plugin" not in text):
            return True
    return False


def storage(machine: Machine, volumes: Sequence[Volume], parameters: dict[str, str]) -> Primitive:
    """Return the resource that checks that the mail is on the right disks."""
    devices = volumes[0].device if len(volumes) == 1 else _device_of_each_path(machine, volumes)
    return Primitive("cyrus_storage", "ocf:mailha:cyrus-storage", operations(storage_agent.AGENT),
                     {**parameters, "device": devices})


def _device_of_each_path(machine: Machine, volumes: Sequence[Volume]) -> str:
    """Return PATH=DEVICE for the paths in imapd.conf. cyrus-storage refuses any other path."""
    imapd = config_reader.read_imapd(machine, CONFIGURATION, DISK_TIMEOUT)
    locations = paths.locate_each(machine, [use.path for use in imapd.uses], DISK_TIMEOUT)
    words = []
    for volume in volumes:
        for path, (real, _) in locations.items():
            for directory in volume.directories:
                if mounts.is_at_or_below(real, directory):
                    words.append(f"{directory if real == path else path}={volume.device}")
    return " ".join(dict.fromkeys(words))


def _values(resource: ManagedResource, parameter: str) -> list[str]:
    """Return the values that a parameter is set to."""
    return [value for value in resource.possible(parameter) if value]


def _address(resource: ManagedResource) -> str:
    """Return the address of an instance; "" if it is the node's only Cyrus instance.

    If the cluster cannot be queried, the instance is treated as one of several.
    """
    return str(resource.possible("ip")[0]) if resource.cib is not None else "unknown"


PRODUCT = CyrusProduct(
    name="Cyrus", agent=AGENT, services={NAME: Service(NAME, "")},
    units=("cyrus.service", "cyrus-imapd.service", "cyrus-imap.service", "cyrus-master.service"),
    users=(USER,), files=(CONFIGURATION, SERVICES),
    directories=("/var/lib/cyrus", "/var/spool/cyrus"), resource="cyrus_imapd",
    version_service=NAME, package="cyrus-common", has_instances=True, starts=(saslauthd.UNIT,),
    certificate_options=(r"\w*tls_server_cert", r"\w*tls_cert_file"),
    counter_files=(COUNTER_FILE,),
    new_user="'saslpasswd2 -u {realm} -c USER' on the active node; then create the mailbox "
             "as before. For details, including system accounts, see 'A user, a password' in "
             "'man mailha-cyrus'.")
