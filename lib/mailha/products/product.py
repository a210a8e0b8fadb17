# SPDX-License-Identifier: GPL-2.0-or-later
"""What the administrator's commands know of a mail server or database.

Each has a package with a module `product`, and in it one PRODUCT: an instance of Product, or of a
class of its own where the software differs. mailha.products.catalog collects them. The resource
agents load none of this; what config-sync carries stands in the module `config_sync` of the
package.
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
    """A mail disk. place: where it is mounted. directories: what is bound from there.

    resource: the Filesystem resource that mounts it.
    """

    device: str
    place: str
    directories: Sequence[str]
    resource: str = ""


@dataclass
class Accounts:
    """Where a mail server looks for its users' passwords; "" where it does not.

    saslauthd: the socket of that daemon. sasldb: a file of Cyrus SASL. realm: the name under which
    the passwords in it are valid. unread: another such file, into which saslpasswd2 writes without
    an option, and which nobody reads. system: whether its users are those of the system.
    """

    saslauthd: str = ""
    sasldb: str = ""
    realm: str = ""
    unread: str = ""
    system: bool = False


@dataclass
class MailboxState:
    """Names of mailboxes that nobody can open, and of those that were mended in the last days.

    dropped: of those that an upgrade has taken out of the server's list.
    """

    closed: list[str] = field(default_factory=list)
    mended: list[str] = field(default_factory=list)
    dropped: list[str] = field(default_factory=list)


@dataclass(frozen=True, eq=False)
class Product:
    """A mail server, a database, or another program that moves with the mail."""

    name: str
    """For people, and in the facts of `mailha check`."""
    agent: Agent
    """The declaration of its resource agent."""
    services: Mapping[str, Service]
    """Its services by name. A resource runs all of them, or those of its parameter "services"."""
    units: Sequence[str]
    """Its systemd units, as patterns of fnmatch(3), in the order in which they stop."""
    users: Sequence[str]
    """Who owns its data. Their numbers have to be the same on all nodes, but for any_number."""
    files: Sequence[str]
    """Its configuration, which `mailha check` compares; "*" for any name in that directory."""
    directories: Sequence[str]
    """Where its data are."""
    resource: str
    """The name of its resource in a cluster that `mailha setup` makes. The group has the name of
    its agent, so it needs another one, such as "cyrus_imapd"."""

    package: str = ""
    """The package whose version is that of the product. installed_version() may know better."""
    keeper: str = ""
    """The service that upgrades the data, or the only one: at its start versions are compared."""
    has_mailboxes: bool = True
    """Whether it is a mail server. Others move with one."""
    needs: Sequence[Product] = ()
    """What has to run before it in the same group, such as its database."""
    may_need: Sequence[Product] = ()
    """The same, only where needed() says it."""
    contains: Sequence[str] = ()
    """Names of other products that it brings itself: they are no products of their own then."""
    starts: Sequence[str] = ()
    """Units of other software that its agent starts when it needs them."""
    any_number: bool = False
    """Whether its start gives the data to its users, whatever numbers they have on the node."""
    has_instances: bool = False
    """Whether several of it may run on a node, each with a disk of its own."""
    certificate_options: Sequence[str] = ()
    """The options in its files that name a certificate file, as regular expressions."""

    # For setup alone

    other_units: Sequence[str] = ()
    """Units of other software that it uses, and that stop after its own."""
    new_user: str = "as before, on the active node."
    """How a user with a password is added in the cluster. {address}: that of the mail.
    {realm}: see Accounts."""

    @property
    def type(self) -> str:
        """Return its agent's type, as a cluster's configuration names it."""
        return f"ocf:mailha:{self.agent.name}"

    def runs(self, resource: Resource) -> bool:
        """Tell whether a resource of a cluster runs it, by its agent or by systemd."""
        kind, _, name = resource.agent.partition(":")
        unit = name.rpartition("/")[2].partition(".service")[0] + ".service"
        return resource.agent == self.type or kind in ("systemd", "service", "lsb") \
            and any(fnmatch(unit, each) for each in self.units)

    # Its agent's parameters

    def has(self, parameter: str) -> bool:
        """Tell whether its agent has a parameter of this name."""
        return any(each.name == parameter for each in self.agent.parameters)

    def parse(self, parameter: str, text: str) -> Any:
        """Return the value of one of its agent's parameters; an empty text means "not set".

        An agent without the parameter "services" runs all of them. Raises values.Invalid.
        """
        if parameter == "services" and not self.has(parameter):
            return tuple(self.services)
        declared = next(each for each in self.agent.parameters if each.name == parameter)
        return declared.type.parse(text) if text else declared.default_value()

    # What is installed on a machine

    def installed_version(self, machine: Machine, timeout: float) -> Version:
        """Return the version that is installed on a machine. timeout: seconds.

        Raises errors.NotInstalled, and errors.Failed where it cannot be found out.
        """
        found = packages.version(machine, self.package, timeout)
        if found is None:
            raise errors.NotInstalled(f"there is no {self.package} on this node")
        return found

    def version_of(self, machine: Machine, resource: ManagedResource, timeout: float) -> Version:
        """Return the version that a resource would run here. See installed_version."""
        return self.installed_version(machine, timeout)

    def caution(self, before: Version | None, installed: Version) -> str:
        """Return what must have been done before this release opens the data, "" if nothing.

        before: the release that ran last, None if that is not known.
        """
        return ""

    def upgrades_data(self, services: Collection[str]) -> bool:
        """Tell whether a resource with these services compares versions.

        One that names no services runs all of them.
        """
        return not services or self.keeper in services

    def data_directories(self, machine: Machine, resource: ManagedResource) -> list[str]:
        """Return where the data of a resource can be; none or several where that is not known."""
        return resource.possible("data_dir")

    def find_units(self, machine: Machine, names: Iterable[str], timeout: float,
                   resource: ManagedResource) -> dict[str, Unit]:
        """Return the unit of each of these services, under the name that it has on the machine."""
        services = {name: self.services[name].unit for name in names}
        seen = machine.systemd.units([*services.values()], timeout=timeout)
        return {name: seen[unit] for name, unit in services.items()}

    def units_of(self, machine: Machine, names: Collection[str], timeout: float,
                 resource: ManagedResource) -> dict[str, Unit]:
        """Return the unit of each service of a resource as systemd sees it.

        names: of the services; without any, all whose units are on the machine, or all that there
        are where not even the keeper's is: it is not installed yet. timeout: seconds for each
        answer of systemd.
        """
        found = self.find_units(machine, names or self.services, timeout, resource)
        if names or found[self.keeper].load == "not-found":
            return found
        return {name: unit for name, unit in found.items() if unit.load != "not-found"}

    def accounts(self, machine: Machine, timeout: float) -> Accounts:
        """Return where it looks for its users' passwords, as far as we know of such a place."""
        return Accounts()

    def dangers(self, machine: Machine, cib: Cib | None) -> Sequence[tuple[str, str, str]]:
        """Return settings on this node that lose or stop mail, each with the damage and the remedy.

        cib: None without a cluster.
        """
        return []

    def mailboxes(self, machine: Machine, cib: Cib, unknown: list[str]
                  ) -> dict[str, MailboxState]:
        """Return the state of the mailboxes of each resource that runs on this node.

        unknown: gets what could not be found out.
        """
        return {}

    # What `mailha setup` asks on the machine with the mail

    def needed(self, machine: Machine) -> Sequence[Product]:
        """Return what of may_need it uses on the same machine."""
        return ()

    def runs_unit(self, unit: str) -> bool:
        """Return whether its agent starts and stops a unit."""
        return any(fnmatch(unit, pattern) for pattern in (*self.units, *self.other_units))

    def address(self, machine: Machine) -> str:
        """Return the address that its configuration demands, "" if any will do."""
        return ""

    def databases(self, machine: Machine) -> list[str]:
        """Return its directories that belong on the first of several disks.

        Raises errors.Failed for settings with which a failover would lose mail.
        """
        return []

    def journals_data(self, directories: Collection[str]) -> bool:
        """Tell whether a new disk with these directories is to write the data to its journal, too.

        Then a power cut leaves no half-written file: no empty lock for which a Maildir waits two
        minutes, and no mailbox that Cyrus refuses to open. A database commits four times slower.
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

    name: what its agent is called with, and its files are named after. product: what it runs.
    cib: the configuration, None if it cannot be read; then all parameters are taken for not set.
    """

    def __init__(self, name: str, product: Product, configuration: Cib | None = None,
                 resource: Resource | None = None) -> None:
        self.name = name
        self.product = product
        self.cib = configuration
        self._resource = resource

    def possible(self, parameter: str) -> list[Any]:
        """Return all values that a parameter can have, more than one only where a rule decides.

        Raises errors.Failed for a value that no such parameter has.
        """
        texts = {None} if self._resource is None else self._resource.values(parameter)
        found: list[Any] = []
        for text in sorted(text or "" for text in texts):
            try:
                value = self.product.parse(parameter, text)
            except Invalid as error:
                raise errors.Failed(
                    f"parameter {parameter} of '{self.name}': {error}",
                    remedy="correct it in the cluster's configuration") from None
            if value not in found:
                found.append(value)
        return found


def operations(agent: Agent) -> list[str]:
    """Return the operations of a resource with the timeouts and intervals that its agent advises.

    Each depth of the monitor is one.
    """
    return [" ".join([each.name, *([f"interval={each.interval}s"] if each.interval else []),
                      f"timeout={each.timeout}s",
                      *([f"OCF_CHECK_LEVEL={each.depth}"] if each.depth else [])])
            for each in agent.actions if each.name in ("start", "stop", "monitor")]
