# SPDX-License-Identifier: GPL-2.0-or-later
"""The description of a mail server or database for the administrator's commands.

Each product has a package with a module `product`, which defines PRODUCT: an instance of Product or
of a subclass. mailha.products.catalog collects them. The resource agents load none of this. The
files that config-sync copies are listed in the module `config_sync` of the package.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from fnmatch import fnmatch
from typing import Any, Collection, Iterable, Mapping, Sequence

from mailha.agent.declaration import Agent
from mailha.agent.values import Invalid
from mailha.cluster.cib import Cib, Resource
from mailha.common import errors
from mailha.node import packages
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.node.systemd import Unit
from mailha.services.service import Service


@dataclass
class Primitive:
    """A resource as `mailha setup` writes it.

    operations: as in "start timeout=60s".
    """

    name: str
    agent: str
    operations: Sequence[str]
    parameters: dict[str, str] = field(default_factory=dict)
    meta: dict[str, str] = field(default_factory=dict)


@dataclass
class Volume:
    """A mail disk. place: its mount point. directories: those that are bind-mounted from it.

    resource: the Filesystem resource that mounts it.
    """

    device: str
    place: str
    directories: Sequence[str]
    resource: str = ""


@dataclass
class Accounts:
    """Where a mail server looks up its users' passwords; "" for a source that it does not use.

    saslauthd: the socket of that daemon.
    sasldb: a Cyrus SASL password file.
    realm: the realm of the passwords in that file.
    unread: a second password file, which saslpasswd2 writes by default and no program reads.
    system: its users are system accounts.
    """

    saslauthd: str = ""
    sasldb: str = ""
    realm: str = ""
    unread: str = ""
    system: bool = False


@dataclass
class MailboxState:
    """The names of damaged mailboxes, and of those that were repaired in the last days.

    closed: damaged. mended: repaired. dropped: removed from the server's list by an upgrade.
    """

    closed: list[str] = field(default_factory=list)
    mended: list[str] = field(default_factory=list)
    dropped: list[str] = field(default_factory=list)


@dataclass(frozen=True, eq=False)
class Product:
    """A mail server, a database, or another program that moves with the mail."""

    name: str
    """The name in messages, and in the facts of `mailha check`."""
    agent: Agent
    """The declaration of its resource agent."""
    services: Mapping[str, Service]
    """Its services by name. A resource runs all of them, or those of its parameter "services"."""
    units: Sequence[str]
    """Its systemd units, as patterns of fnmatch(3), in the order in which they stop."""
    users: Sequence[str]
    """The users who own its data. Their uid and gid must be equal on all nodes; see any_uid."""
    files: Sequence[str]
    """Its configuration, which `mailha check` compares; "*" for any name in that directory."""
    directories: Sequence[str]
    """The directories with its data."""
    resource: str
    """The name of its resource in a cluster that `mailha setup` builds, such as "cyrus_imapd".
    It must differ from the name of the agent, which the group uses."""

    package: str = ""
    """The package whose version is the product's version. installed_version() may override it."""
    version_service: str = ""
    """The service that upgrades the data, or the only service. Its start compares versions."""
    has_mailboxes: bool = True
    """True for a mail server. Other products move with a mail server."""
    needs: Sequence[Product] = ()
    """The products that must start before it in the same group, such as its database."""
    may_need: Sequence[Product] = ()
    """Like `needs`, but only if needed() returns them."""
    contains: Sequence[str] = ()
    """The names of other products that it includes. These do not count as separate products."""
    starts: Sequence[str] = ()
    """Units of other software that its agent starts when it needs them."""
    any_uid: bool = False
    """True if its start changes the owner of the data, so uids may differ between the nodes."""
    has_instances: bool = False
    """True if several instances may run on a node, each with its own disk."""
    certificate_options: Sequence[str] = ()
    """The options in its files that name a certificate file, as regular expressions."""

    # Only for setup

    other_units: Sequence[str] = ()
    """Units of other software that it uses, and that stop after its own."""
    new_user: str = "as before, on the active node."
    """How to add a user with a password in the cluster. {address}: the floating address.
    {realm}: see Accounts."""

    @property
    def type(self) -> str:
        """Return its agent's type, as a cluster's configuration names it."""
        return f"ocf:mailha:{self.agent.name}"

    def runs(self, resource: Resource) -> bool:
        """Return True if a resource runs this product, through its agent or through systemd."""
        kind, _, name = resource.agent.partition(":")
        unit = name.rpartition("/")[2].partition(".service")[0] + ".service"
        return resource.agent == self.type or kind in ("systemd", "service", "lsb") \
            and any(fnmatch(unit, pattern) for pattern in self.units)

    # Its agent's parameters

    def has(self, parameter: str) -> bool:
        """Return True if its agent has a parameter of this name."""
        return any(declared.name == parameter for declared in self.agent.parameters)

    def parse(self, parameter: str, text: str) -> Any:
        """Return the value of one of its agent's parameters; an empty text means "not set".

        An agent without the parameter "services" runs all of them. Raises values.Invalid.
        """
        if parameter == "services" and not self.has(parameter):
            return tuple(self.services)
        declared = next(candidate
                        for candidate in self.agent.parameters if candidate.name == parameter)
        return declared.type.parse(text) if text else declared.default_value()

    # The installation on a machine

    def installed_version(self, machine: Machine, timeout: float) -> Version:
        """Return the version that is installed on a machine. timeout: seconds.

        Raises errors.NotInstalled, and errors.Failed if the version cannot be read.
        """
        version = packages.version(machine, self.package, timeout)
        if version is None:
            raise errors.NotInstalled(f"{self.package} is not installed on this node")
        return version

    def version_of(self, machine: Machine, resource: ManagedResource, timeout: float) -> Version:
        """Return the version that a resource would run here. See installed_version."""
        return self.installed_version(machine, timeout)

    def caution(self, before: Version | None, installed: Version) -> str:
        """Return what must be done before this release opens the data, "" if nothing.

        before: the release that ran last, None if unknown.
        """
        return ""

    def upgrades_data(self, services: Collection[str]) -> bool:
        """Return True if a resource with these services compares versions.

        A resource that names no services runs all of them.
        """
        return not services or self.version_service in services

    def data_directories(self, machine: Machine, resource: ManagedResource) -> list[str]:
        """Return the possible data directories of a resource; none or several if unknown."""
        return resource.possible("data_dir")

    def find_units(self, machine: Machine, names: Iterable[str], timeout: float,
                   resource: ManagedResource) -> dict[str, Unit]:
        """Return the unit of each of these services, under the name that it has on the machine."""
        services = {name: self.services[name].unit for name in names}
        units = machine.systemd.units([*services.values()], timeout=timeout)
        return {name: units[unit] for name, unit in services.items()}

    def units_of(self, machine: Machine, names: Collection[str], timeout: float,
                 resource: ManagedResource) -> dict[str, Unit]:
        """Return the unit of each service of a resource as systemd sees it.

        names: the services. If empty, use the services whose units exist on the machine; or all
        services if the product is not installed yet. timeout: seconds for each query to systemd.
        """
        units = self.find_units(machine, names or self.services, timeout, resource)
        if names or units[self.version_service].load == "not-found":
            return units
        return {name: unit for name, unit in units.items() if unit.load != "not-found"}

    def accounts(self, machine: Machine, timeout: float) -> Accounts:
        """Return where the product looks up its users' passwords, as far as that is known."""
        return Accounts()

    def dangers(self, machine: Machine, cib: Cib | None) -> Sequence[tuple[str, str, str]]:
        """Return settings on this node that lose or stop mail, each with the damage and the remedy.

        cib: None without a cluster.
        """
        return []

    def mailboxes(self, machine: Machine, cib: Cib, unknown: list[str]
                  ) -> dict[str, MailboxState]:
        """Return the state of the mailboxes of each resource that runs on this node.

        unknown: a list to which the checks that could not be done are added.
        """
        return {}

    # Queries of `mailha setup` on the existing mail server

    def needed(self, machine: Machine) -> Sequence[Product]:
        """Return the products of may_need that it uses on the same machine."""
        return ()

    def runs_unit(self, unit: str) -> bool:
        """Return True if its agent starts and stops a unit."""
        return any(fnmatch(unit, pattern) for pattern in (*self.units, *self.other_units))

    def address(self, machine: Machine) -> str:
        """Return the address that its configuration requires, "" if any address works."""
        return ""

    def databases(self, machine: Machine) -> list[str]:
        """Return its directories that belong on the first of several disks.

        Raises errors.Failed for settings with which a failover would lose mail.
        """
        return []

    def journals_data(self, directories: Collection[str]) -> bool:
        """Return True if a new disk with these directories should use data journaling.

        With it, a power cut leaves no half-written file: no empty lock that blocks a Maildir for
        two minutes, and no mailbox that Cyrus refuses to open. But a database commits four times
        slower.
        """
        return True

    def resources(self, machine: Machine, volumes: Sequence[Volume], units: Collection[str]
                  ) -> list[Primitive]:
        """Return the resources that run it, in their order.

        units: those that run or start at boot on the single server.
        """
        return [self.primitive()]

    def primitive(self, parameters: dict[str, str] | None = None) -> Primitive:
        """Return the resource of its own agent."""
        return Primitive(self.resource, self.type, operations(self.agent), parameters or {},
                         {"priority": "1"} if self.has_mailboxes else {})


class ManagedResource:
    """A resource of the cluster that runs a product.

    name: the resource name, after which its files are named. product: the product that it runs.
    cib: the configuration; None if it cannot be read, and all parameters are then treated as unset.
    """

    def __init__(self, name: str, product: Product, configuration: Cib | None = None,
                 resource: Resource | None = None) -> None:
        self.name = name
        self.product = product
        self.cib = configuration
        self._resource = resource

    def possible(self, parameter: str) -> list[Any]:
        """Return all possible values of a parameter. There are several only if a rule decides.

        Raises errors.Failed for an invalid value.
        """
        texts = {None} if self._resource is None else self._resource.values(parameter)
        values: list[Any] = []
        for text in sorted(text or "" for text in texts):
            try:
                value = self.product.parse(parameter, text)
            except Invalid as error:
                raise errors.Failed(
                    f"parameter {parameter} of '{self.name}': {error}",
                    remedy="correct it in the cluster's configuration") from None
            if value not in values:
                values.append(value)
        return values


def operations(agent: Agent) -> list[str]:
    """Return the operations of a resource with the timeouts and intervals that its agent advises.

    Each depth of the monitor is a separate operation.
    """
    return [" ".join([action.name, *([f"interval={action.interval}s"] if action.interval else []),
                      f"timeout={action.timeout}s",
                      *([f"OCF_CHECK_LEVEL={action.depth}"] if action.depth else [])])
            for action in agent.actions if action.name in ("start", "stop", "monitor")]
