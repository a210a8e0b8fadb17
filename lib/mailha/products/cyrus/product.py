# SPDX-License-Identifier: GPL-2.0-or-later
"""What the administrator's commands know of Cyrus."""

from __future__ import annotations

from typing import Collection, Iterable, Sequence

from mailha.agent.declaration import Call
from mailha.agent.output import Output
from mailha.cluster.cib import Cib, Resource, every
from mailha.common import errors
from mailha.node import mounts
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.node.systemd import Unit
from mailha.products.cyrus import (config_reader, index_repair, master, saslauthd, storage_agent,
                                   upgrade, validation)
from mailha.products.cyrus.agent import AGENT
from mailha.products.cyrus.group import NAME
from mailha.products.cyrus.imapd import SASLDB
from mailha.products.cyrus.profile import CONFIGURATION, PROGRAM_DIRECTORIES, SERVICES, USER, unit
from mailha.products.product import (Accounts, MailboxState, ManagedResource, Primitive, Product,
                                     Volume, operations)
from mailha.services.service import Service

POSTFIX_SASL = ("/etc/postfix/sasl/smtpd.conf", "/etc/sasl2/smtpd.conf")
"""Where Postfix is told whom to ask for passwords."""

DISK_TIMEOUT = 10.0
"""Seconds for a disk to answer."""


class CyrusProduct(Product):
    """Cyrus, of which a node may have several instances: each resource is one."""

    def installed_version(self, machine: Machine, timeout: float) -> Version:
        """Return the version of the distribution's Cyrus."""
        program = master.installed(machine, PROGRAM_DIRECTORIES, timeout / 2)
        return master.version(machine, program, CONFIGURATION, timeout / 2)

    def version_of(self, machine: Machine, resource: ManagedResource, timeout: float) -> Version:
        """Return the version of the master that the instance would run."""
        roots = _values(resource, "instance_root")
        homes = [*_values(resource, "binary_dir"), *(f"{root}/bin" for root in roots),
                 *PROGRAM_DIRECTORIES]
        files = [*_values(resource, "imapd_conf"), *(f"{root}/etc/imapd.conf" for root in roots),
                 CONFIGURATION]
        program = master.installed(machine, homes, timeout / 2)
        return master.version(machine, program, files[0], timeout / 2)

    def caution(self, before: Version | None, installed: Version) -> str:
        """Return which release must have run before 3.6."""
        return upgrade.caution(before, installed)

    def data_directories(self, machine: Machine, resource: ManagedResource) -> list[str]:
        """Return data_dir, or where in the tree of the instance a disk is mounted.

        Of the only Cyrus of a node its imapd.conf says it.
        """
        found = _values(resource, "data_dir") \
            or [f"{root}/data" if mounts.is_mountpoint(machine, f"{root}/data") else root
                for root in _values(resource, "instance_root")]
        if found or _address(resource):
            return found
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
        """Return what imapd.conf names."""
        if not machine.files.exists(CONFIGURATION):
            return Accounts()
        found = config_reader.read_imapd(machine, CONFIGURATION, timeout)
        unread = found.sasldb not in ("", SASLDB) and machine.files.exists(SASLDB) \
            and not machine.files.link(SASLDB) and not _postfix_reads_it(machine)
        return Accounts(found.saslauthd, found.sasldb, found.value("servername"),
                        SASLDB if unread else "")

    def dangers(self, machine: Machine, cib: Cib | None) -> Sequence[tuple[str, str, str]]:
        """Return what a start would refuse or ignore in the configuration of each instance.

        A Cyrus that runs does not notice it, and the other node has the same files.
        """
        found = []
        for resource in every(cib) if cib is not None else ():
            if resource.agent != self.type \
                    or any(len(resource.values(each.name)) > 1 for each in AGENT.parameters):
                continue        # where a rule decides, its files are not certain
            found += validation.dangers(_validation(machine, resource), machine)
        return found

    def mailboxes(self, machine: Machine, cib: Cib, unknown: list[str]
                  ) -> dict[str, MailboxState]:
        """Return the closed and the mended mailboxes of each Cyrus that runs on this node."""
        return index_repair.states(machine, cib, self.type, unknown)

    def resources(self, machine: Machine, volumes: Sequence[Volume], units: Collection[str]
                  ) -> list[Primitive]:
        """Return the check of the storage, and Cyrus."""
        return [storage(volumes, {}), self.primitive()]


class _NoLog(Output):
    """Drops the warnings of an examination that is not the agent's."""

    def warning(self, text: str) -> None:
        """Log nothing."""


def _validation(machine: Machine, resource: Resource) -> Call:
    """Return a call of validate-all with the parameters of a resource."""
    environment = {f"OCF_RESKEY_{each.name}": resource.value(each.name)
                   for each in AGENT.parameters}
    call = Call(AGENT, "validate-all", {"OCF_RESOURCE_INSTANCE": resource.identifier,
                                        **environment}, machine.clock.monotonic)
    call.log = _NoLog(AGENT.name, {})
    return call


def _postfix_reads_it(machine: Machine) -> bool:
    """Tell whether Postfix reads passwords in SASLDB, which it could not on Cyrus's disk."""
    for path in POSTFIX_SASL:
        try:
            text = machine.files.read(path)
        except OSError:
            continue
        if b"auxprop" in text and (b"sasldb" in text or b"auxprop_plugin" not in text):
            return True
    return False


def storage(volumes: Sequence[Volume], parameters: dict[str, str]) -> Primitive:
    """Return the check that the mail is on the right disks."""
    devices = volumes[0].device if len(volumes) == 1 else " ".join(
        f"{each}={volume.device}" for volume in volumes for each in volume.directories)
    return Primitive("cyrus_storage", "ocf:mailha:cyrus-storage", operations(storage_agent.AGENT),
                     {**parameters, "device": devices})


def _values(resource: ManagedResource, parameter: str) -> list[str]:
    """Return the values that a parameter is set to."""
    return [value for value in resource.possible(parameter) if value]


def _address(resource: ManagedResource) -> str:
    """Return the address of an instance, "" of the only Cyrus of a node.

    Where no cluster can be asked, it is taken for one of several.
    """
    return str(resource.possible("ip")[0]) if resource.cib is not None else "unknown"


PRODUCT = CyrusProduct(
    name="Cyrus", agent=AGENT, services={NAME: Service(NAME, "")},
    units=("cyrus.service", "cyrus-imapd.service", "cyrus-imap.service", "cyrus-master.service"),
    users=(USER,), files=(CONFIGURATION, SERVICES),
    directories=("/var/lib/cyrus", "/var/spool/cyrus"), resource="cyrus_imapd", keeper=NAME,
    package="cyrus-common", has_instances=True, starts=(saslauthd.UNIT,),
    certificate_options=(r"\w*tls_server_cert", r"\w*tls_cert_file"),
    new_user="'saslpasswd2 -u {realm} -c USER' on the active node; then make the mailbox, "
             "as before. 'man mailha-cyrus' has more, and users of the system, under A user, a "
             "password.")
