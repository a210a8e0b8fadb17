# SPDX-License-Identifier: GPL-2.0-or-later
"""What the mailha commands need to know about a mail server or database.

Each product has a package with a module `product`, which defines PRODUCT: an instance of Product or
of a subclass. mailha.products.catalog collects them. The resource agents load none of this. The
files that config-sync copies are listed in the package's `config_sync` module.
"""

from __future__ import annotations

import time
from dataclasses import dataclass, field
from fnmatch import fnmatch
from typing import Any, Callable, Collection, Iterable, Mapping, Sequence

from mailha.agent.declaration import VALIDATE, Agent, Call
from mailha.agent.output import Output
from mailha.agent.values import Invalid
from mailha.cluster import secrets
from mailha.cluster.cib import Cib, Resource
from mailha.common import errors
from mailha.node import packages
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.node.systemd import Unit
from mailha.products.counters import CounterFile, DatabaseCounters
from mailha.products.mail_store import MailStore
from mailha.services import release
from mailha.services.service import Service


@dataclass
class Primitive:
    """A resource as `mailha setup` writes it.

    operations: strings such as "start timeout=60s".
    """

    name: str
    agent: str
    operations: Sequence[str]
    parameters: dict[str, str] = field(default_factory=dict)
    meta: dict[str, str] = field(default_factory=dict)


@dataclass
class Volume:
    """A mail disk.

    place: its mount point.
    directories: the directories that are bind-mounted from it.
    resource: the Filesystem resource that mounts it.
    """

    device: str
    place: str
    directories: Sequence[str]
    resource: str = ""


@dataclass
class Accounts:
    """Where a mail server looks up its users' passwords; "" for a source that it does not use.

    saslauthd: the saslauthd socket.
    sasldb: a Cyrus SASL password file.
    realm: the realm of the passwords in that file.
    unread: a second password file, which saslpasswd2 writes by default and no program reads.
    system: the mail server's users are system accounts.
    """

    saslauthd: str = ""
    sasldb: str = ""
    realm: str = ""
    unread: str = ""
    system: bool = False


@dataclass
class MailboxState:
    """The names of mailboxes that are damaged, or were repaired in the last few days.

    closed: damaged mailboxes.
    mended: repaired mailboxes.
    dropped: mailboxes that an upgrade has removed from the server's list.
    """

    closed: list[str] = field(default_factory=list)
    mended: list[str] = field(default_factory=list)
    dropped: list[str] = field(default_factory=list)


class _NoLog(Output):
    """Drops the warnings of a validation that runs outside the agent."""

    def warning(self, text: str) -> None:
        """Log nothing."""


@dataclass(frozen=True, eq=False)
class Product:
    """A mail server, a database, or another program that moves with the mail."""

    name: str
    """The name in messages, and in the facts of `mailha check`."""
    agent: Agent
    """The declaration of its resource agent."""
    services: Mapping[str, Service]
    """Its services, by name. A resource runs all of them, or those in its 'services' parameter."""
    units: Sequence[str]
    """Its systemd units, as fnmatch(3) patterns, in the order in which they stop."""
    users: Sequence[str]
    """The users who own its data. Their uid and gid must be equal on all nodes; see any_uid."""
    files: Sequence[str]
    """Its configuration files, which `mailha check` compares. A file name may contain "*"."""
    directories: Sequence[str]
    """The directories with its data."""
    resource: str
    """The name of its resource in a cluster that `mailha setup` builds, such as "cyrus_imapd".
    For a mail server it must differ from the agent's name, which is taken by the group."""

    package: str = ""
    """The package whose version is the product's version. installed_version() may override it."""
    version_service: str = ""
    """The service that upgrades the data, or the only service. Before this service starts, the
    agent compares the installed version with the one that ran last.
    """
    upgrades_at_each_build: bool = False
    """True if each newer version upgrades the data, and not only a new release."""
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
    prepares: Sequence[str] = ()
    """Units without a process that its agent runs before the services, such as a firewall.

    They are ordinary services of the site, because the product's own guard would still block them.
    """
    any_uid: bool = False
    """True if its agent changes the owner of the data at start, so the nodes' uids may differ."""
    has_instances: bool = False
    """True if several instances may run on a node, each with its own disk."""
    certificate_options: Sequence[str] = ()
    """Regular expressions for the configuration options that specify a certificate file."""
    counter_files: Sequence[CounterFile] = ()
    """The files with the UIDs of its folders, which `mailha restore` raises."""

    # Only for setup

    other_units: Sequence[str] = ()
    """Units of other software that it uses, and that stop after its own."""
    new_user: str = "as before, on the active node."
    """Instructions for adding a user with a password in the cluster. They may contain placeholders:

    {address}: the floating address.
    {realm}: see Accounts.
    """

    @property
    def type(self) -> str:
        """Return its agent's type, as written in the cluster configuration."""
        return f"ocf:mailha:{self.agent.name}"

    @property
    def service_units(self) -> set[str]:
        """Return the names that the units of its services may have."""
        names = {name for name in self.units if "*" not in name}
        for service in self.services.values():
            names.update([service.unit, *service.other_units])
        return names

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
        """Return the value of one of its agent's parameters. An empty string means "not set".

        An agent without a 'services' parameter runs all of the product's services.
        Raises values.Invalid.
        """
        if parameter == "services" and not self.has(parameter):
            return tuple(self.services)
        declared = next(candidate
                        for candidate in self.agent.parameters if candidate.name == parameter)
        return declared.type.parse(text) if text else declared.default_value()

    # The installation on a machine

    def installed_version(self, machine: Machine, timeout: float) -> Version:
        """Return the version that is installed on a machine.

        timeout: the time limit, in seconds.
        Raises errors.NotInstalled, or errors.Failed if the version cannot be read.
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
        """Return True if these services include version_service, which upgrades the data.

        A resource that specifies no services runs all of them.
        """
        return not services or self.version_service in services

    def needs_approval(self, installed: Version, last: Version) -> bool:
        """Return True if the installed version would upgrade the data of the one that ran last."""
        return release.needs_approval(installed, last, for_each_build=self.upgrades_at_each_build)

    def data_directories(self, machine: Machine, resource: ManagedResource) -> list[str]:
        """Return the possible data directories of a resource; none or several if uncertain."""
        return resource.possible("data_dir") if self.has("data_dir") else []

    def other_data(self, resource: Resource) -> Sequence[str]:
        """Return the directories with users' data that the agent does not require to be shared."""
        return ()

    def find_units(self, machine: Machine, names: Iterable[str], timeout: float,
                   resource: ManagedResource) -> dict[str, Unit]:
        """Return the unit of each of these services, under the name that it has on the machine."""
        services = {name: self.services[name].unit for name in names}
        units = machine.systemd.units([*services.values()], timeout=timeout)
        return {name: units[unit] for name, unit in services.items()}

    def units_of(self, machine: Machine, names: Collection[str], timeout: float,
                 resource: ManagedResource) -> dict[str, Unit]:
        """Return the unit of each service of a resource as systemd sees it.

        names: the services. If empty, the services whose units exist on the machine are used, or
            all services if the product is not installed yet.
        timeout: the limit for each systemd query, in seconds.
        """
        units = self.find_units(machine, names or self.services, timeout, resource)
        if names or units[self.version_service].load == "not-found":
            return units
        return {name: unit for name, unit in units.items() if unit.load != "not-found"}

    def accounts(self, machine: Machine, timeout: float) -> Accounts:
        """Return where the product looks up its users' passwords, as far as that is known."""
        return Accounts()

    def dangers(self, machine: Machine, cib: Cib | None) -> Sequence[tuple[str, str, str]]:
        """Return this node's settings that can lose or stop mail, as (setting, damage, remedy).

        cib: None if there is no cluster.
        """
        return []

    def mailboxes(self, machine: Machine, cib: Cib, unknown: list[str]
                  ) -> dict[str, MailboxState]:
        """Return the state of the mailboxes for each resource running on this node.

        unknown: a list to which the checks that could not be done are added.
        """
        return {}

    def database_counters(self, resources: Sequence[Resource]) -> DatabaseCounters | None:
        """Return the counters that `mailha restore` raises in the database of its resources."""
        return None

    def mail_stores(self, machine: Machine, resources: Sequence[Resource],
                    restored: Collection[str]) -> Sequence[MailStore]:
        """Return what repairs and opens its folders after a restore of some directories."""
        return []

    # What `mailha setup` needs to know about the existing mail server

    def needed(self, machine: Machine) -> Sequence[Product]:
        """Return the products from may_need that it actually uses on this machine."""
        return ()

    def runs_unit(self, unit: str) -> bool:
        """Return True if its agent starts and stops a unit."""
        return any(fnmatch(unit, pattern) for pattern in (*self.units, *self.other_units))

    def leaves_out(self, machine: Machine, daemons: Collection[str]) -> set[str]:
        """Return those running units that runs_unit() accepts, but the agent would not start."""
        return set()

    def address(self, machine: Machine) -> str:
        """Return the address that its configuration requires, "" if any address works."""
        return ""

    def databases(self, machine: Machine) -> list[str]:
        """Return its database directories. With several mail disks, these go on the first one.

        Raises errors.Failed if its settings would cause a failover to lose mail.
        """
        return []

    def journals_data(self, directories: Collection[str]) -> bool:
        """Return True if a new disk with these directories should use data journaling.

        With data journaling, a power cut very rarely leaves a half-written index of Dovecot, or a
        mailbox that Cyrus refuses to open. However, database commits take four times as
        long. The cheaper option nodelalloc is not enough; see docs/benchmarks.md.
        """
        return True

    def resources(self, machine: Machine, volumes: Sequence[Volume], units: Collection[str]
                  ) -> list[Primitive]:
        """Return the resources that run it, in start order.

        units: the units that are running or start at boot on the original single server.
        """
        return [self.primitive()]

    def primitive(self, parameters: dict[str, str] | None = None) -> Primitive:
        """Return the resource that uses the product's own agent."""
        return Primitive(self.resource, self.type, operations(self.agent), parameters or {},
                         {"priority": "1"} if self.has_mailboxes else {})


class ManagedResource:
    """A cluster resource that runs a product.

    name: the resource name, after which its files are named.
    product: the product that it runs.
    cib: the configuration; None if it cannot be read, in which case all parameters count as unset.
    """

    def __init__(self, name: str, product: Product, configuration: Cib | None = None,
                 resource: Resource | None = None) -> None:
        self.name = name
        self.product = product
        self.cib = configuration
        self._resource = resource

    def possible(self, parameter: str) -> list[Any]:
        """Return all possible values of a parameter. There are several only if it depends on rules.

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


def validation_call(machine: Machine, agent: Agent, resource: Resource, timeout: float = 20.0
                    ) -> Call:
    """Return a validate-all call with the parameters that Pacemaker would pass on this node.

    Raises errors.Failed if they are unknown.
    """
    values = {}
    for parameter in agent.parameters:
        if resource.varies(parameter.name):
            raise errors.Failed(f"its parameter {parameter.name} depends on a rule")
        values[parameter.name] = resource.value(parameter.name)
        if values[parameter.name] == secrets.PLACEHOLDER:
            values[parameter.name] = secrets.read(machine, resource.identifier, parameter.name)
    return call_with(agent, resource.identifier, values, timeout, machine.clock.monotonic)


def call_with(agent: Agent, resource: str, values: Mapping[str, str], timeout: float = 20.0,
              monotonic: Callable[[], float] = time.monotonic) -> Call:
    """Return a silent validate-all call with these parameters."""
    environment = {"OCF_RESOURCE_INSTANCE": resource,
                   "OCF_RESKEY_CRM_meta_timeout": f"{timeout * 1000:.0f}",
                   **{f"OCF_RESKEY_{name}": value for name, value in values.items()}}
    call = Call(agent, VALIDATE, environment, monotonic)
    call.log = _NoLog(agent.name, {})
    return call


def operations(agent: Agent) -> list[str]:
    """Return a resource's operations, with the timeouts and intervals that its agent recommends.

    Each depth of the monitor is a separate operation.
    """
    return [" ".join([action.name, *([f"interval={action.interval}s"] if action.interval else []),
                      f"timeout={action.timeout}s",
                      *([f"OCF_CHECK_LEVEL={action.depth}"] if action.depth else [])])
            for action in agent.actions if action.name in ("start", "stop", "monitor")]
