# SPDX-License-Identifier: GPL-2.0-or-later
"""The configuration to simulate: the mailha.cluster model, plus the facts that a proof needs."""

from __future__ import annotations

import functools
import re
from dataclasses import dataclass
from typing import Iterator
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from mailha.cluster import constraints, locations
from mailha.cluster.cib import (NEW_NAMES, Cib, Resource, all_resources, boolean,
                                is_zero, knows_new_names, only_value, property_values)
from mailha.cluster.device_parameters import ADDRESS, TARGETS, fence_resources
from mailha.cluster.devices import (Device, devices, has_watchdog, hosts_of_map, levels,
                                    uses_watchdog)
from mailha.cluster.fence_agents import PLUG, WATCHDOG
from mailha.cluster.quorum import Quorum
from mailha.cluster.stonith import fencing_disabled, fencing_option
from mailha.common import errors
from mailha.prove import absent, agent_traits, bundles, remote

MAX_NODES, MAX_RESOURCES = 16, 100
"""The size limits. A larger proof would take hours. Fence devices count as resources."""


class UnsupportedConfiguration(errors.Failed):
    """The configuration is too large, or the CIB does not contain a configuration."""


def require_size(nodes: int, resources: int) -> None:
    """Raise UnsupportedConfiguration for a configuration that is too large."""
    for count, limit, noun in ((nodes, MAX_NODES, "nodes"),
                               (resources, MAX_RESOURCES, "resources")):
        if count > limit:
            raise UnsupportedConfiguration(
                f"{count} {noun} are too many: the limit is {limit}",
                remedy="prove independent parts of the configuration separately")


@dataclass
class SimulatedResource:
    """A resource, with the precomputed facts that the simulation needs.

    kind: the type of its agent.
    device: the details if it is a fence device, otherwise None.
    top: the name of its outermost group or clone, or its own name.
    cloned: True if several instances may run.
    needs: the resources that must run before it or with it.
    colocated: the resources that must run on the same node.
    promoted_max: the maximum number of promoted instances; 0 if it is not promotable.
    threshold: the number of failures after which it is banned from a node; 0 means never.
    ignores_stop_failure: True if its stop operation specifies on-fail=ignore.
    on_failure: the on-fail value of its monitor if that value prevents recovery, otherwise "".
    critical: True if its whole group moves when it cannot run on a node (critical=true).
    monitored: True if it has a recurring monitor for any role.
    notified: True if its clone sends notifications.
    holds_data: True if two active instances can destroy data.
    exclusive: the disk or the address that only one node may use, or "".
    """

    name: str
    standard: str
    provider: str
    kind: str
    device: Device | None
    top: str
    parameters: dict[str, str]
    cloned: bool
    promoted_max: int
    stopped: bool
    critical: bool
    threshold: int
    ignores_stop_failure: bool
    on_failure: str
    monitored: bool
    notified: bool
    holds_data: bool
    exclusive: str
    needs: set[str]
    colocated: set[str]

    @property
    def fences(self) -> bool:
        """True if it is a fence device."""
        return self.standard == "stonith"

    @property
    def single(self) -> bool:
        """True if only one instance may be active, or only one may be promoted."""
        return not self.cloned or self.promoted_max == 1 or bool(self.exclusive)

    @property
    def internal(self) -> bool:
        """True if only the cluster needs it: a fence device, or the connection to a remote node."""
        return self.fences or (self.provider, self.kind) == ("pacemaker", "remote")


class ProvedConfiguration:
    """A cluster's configuration, prepared for the simulation.

    cib: the <cib> element, which is modified in place.
    quorum: the quorum settings.
    limited: True to enforce the size limits; False to test a remedy, which may add resources.
    assumed: the assumptions, as sentences without a full stop.
    absent_nodes: why a node is out of service at present, by name. It is simulated as healthy.
    nodes: the id of each node, by name.
    remotes: maps each guest node to its virtual machine resource, and each remote node to "".
    fencing: True if fencing is enabled.
    may_fence: True unless fencing is certainly disabled, whatever the rules and invalid values.
    watchdog_nodes: the nodes that reset themselves when they lose the cluster (diskless SBD).
    levels: the fencing topology of each node, as lists.
    ignores_quorum: True if a node keeps running without quorum.
    depends_on_time: True if the passage of time has an effect, as with a failure-timeout.
    tickets: the tickets of a geo cluster, which are assumed to be granted.
    fencing_option: the property that enables fencing.
    tie_breakers: the nodes that may win a tie of votes; see Quorum.tie_breakers().
    forbidden: the id of the constraint that bans a resource from a node, by (resource, node).
    head, body: the attributes of <cib> and its configuration, as XML text for the scheduler.

    Raises UnsupportedConfiguration.
    """

    def __init__(self, cib: Element, quorum: Quorum, *, limited: bool = True) -> None:
        self.cib = cib
        self.quorum = quorum
        self.assumed = list(quorum.notes)
        configuration = cib.find("configuration")
        if configuration is None:
            raise UnsupportedConfiguration(f"there is no configuration in <{cib.tag}>",
                                           remedy="use the output of 'cibadmin --query'")
        for missing in ("crm_config", "nodes", "resources", "constraints"):
            if configuration.find(missing) is None:
                ElementTree.SubElement(configuration, missing)
        self._configuration = configuration
        self.assumed += [f"{name} is simulated as a clone, without its containers"
                         for name in bundles.unpack(configuration)]
        self.fencing_option = fencing_option(Cib(configuration))
        self.absent_nodes = absent.find(Cib(configuration))
        self._use_lower_case()
        self._remove_temporary_settings()
        self._use_old_names()
        self._make_non_ocf_clones_anonymous()
        self.model = Cib(configuration)
        self._enable_resources()
        self._add_missing_nodes()
        self._add_missing_watchdogs()
        members = self.model.members()
        self.nodes = {node.name: node.identifier for node in members}
        self.remotes = remote.nodes(self.model)
        if limited:
            require_size(len(self.all_nodes), len(all_resources(self.model)))
        self.tie_breakers = quorum.tie_breakers(self.nodes)
        why_disabled, _ = fencing_disabled(self.model)
        self.fencing = not why_disabled
        self.may_fence = any(value is None or boolean(value) is not False
                             for value in property_values(self.model, "stonith-enabled"))
        if self.may_fence and why_disabled:
            self.assumed.append(f"fencing stays as the scheduler sees it now, but {why_disabled}")
        self.watchdog_nodes = {name for name in self.machines if has_watchdog(self.model, name)}
        self.levels = {name: levels(self.model, remote.describe(self.model, name))
                       for name in self.all_nodes}
        self.resources = self._build_resources()
        self.unknown_devices = self._find_unknown_devices()
        self._add_missing_witness()
        self.ignores_quorum = property_values(self.model, "no-quorum-policy") == {"ignore"}
        self.start_failure_is_fatal = self._is_on_by_default("start-failure-is-fatal")
        self.depends_on_time = any(element.tag == "date_expression"
                                   or element.get("name") == "failure-timeout"
                                   and not is_zero(element.get("value", "0"))
                                   for element in cib.iter())
        self.tickets = sorted({str(constraint.get("ticket"))
                               for constraint in self.model.elements("rsc_ticket")})
        self.assumed += [f"the ticket {name} is granted" for name in self.tickets]
        self.forbidden = self._find_bans()
        self.feature_set = cib.get("crm_feature_set", "3.1.0")
        self.head, self.body = self._serialize()

    @property
    def all_nodes(self) -> list[str]:
        """All nodes, with the remote and guest nodes last."""
        return [*self.nodes, *self.remotes]

    @property
    def machines(self) -> list[str]:
        """The nodes that a fence device powers off: all except the guests."""
        return [name for name in self.all_nodes if not self.remotes.get(name)]

    @property
    def needs_both_nodes(self) -> bool:
        """True if each node of a pair resets itself when it loses the other node.

        SBD does this if it has no disk, no third vote and no tie breaker. BMCs do not prevent it.
        """
        return bool(self.watchdog_nodes) and not self.sbd_disks and len(self.nodes) == 2 \
            and not self.quorum.device_votes and not self.tie_breakers

    @functools.cached_property
    def sbd_disks(self) -> set[str]:
        """The fence devices that write their requests to an SBD disk."""
        return {resource.name for resource in self.devices
                if resource.device and resource.device.method.kind == WATCHDOG}

    @property
    def can_start(self) -> bool:
        """False if fencing is enabled but has no device or watchdog.

        Pacemaker then starts nothing.
        """
        return not self.fencing or bool(self.watchdog_nodes) \
            or any(resource.fences for resource in self.resources.values())

    @property
    def devices(self) -> list[SimulatedResource]:
        """The enabled fence devices."""
        return [resource for resource in self.resources.values()
                if resource.device and not resource.stopped]

    def resource(self, instance: str) -> SimulatedResource:
        """Return the resource of an instance. The instances of a unique clone are named "web:1"."""
        return self.resources[instance.partition(":")[0]]

    def may_run(self, resource: SimulatedResource, node: str) -> bool:
        """Return True if no constraint bans the resource from the node."""
        if node in self.remotes and (resource.internal or resource.name in self.remotes.values()):
            return False        # only full members run fence devices, connections and guest nodes
        return not {(resource.name, node), (resource.top, node)} & self.forbidden.keys()

    def allowed(self, name: str) -> set[str]:
        """Return the nodes that may run a resource and all resources that it is colocated with."""
        return {node for node in self.all_nodes
                if all(self.may_run(self.resources[required], node)
                       for required in (name, *self.resources[name].colocated))}

    def is_in_topology(self, device: str) -> bool:
        """Return True if the fencing topology assigns the device to a node."""
        return any(device in level for levels in self.levels.values() for level in levels)

    def _is_on_by_default(self, name: str) -> bool:
        """Return True if a cluster property that defaults to true is enabled."""
        return all(value is None or boolean(value) for value in property_values(self.model, name))

    def _section(self, name: str) -> Element:
        section = self._configuration.find(name)
        assert section is not None
        return section

    def _add_missing_nodes(self) -> None:
        """Add nodes if the configuration defines none."""
        if self.model.members():
            return
        names = list(self.quorum.nodes) or self._named_nodes()
        if len(names) < 2 and not self.quorum.nodes:
            names = [*names, *(name for name in ("alice", "bob") if name not in names)][:2]
            self.assumed.append(f"the nodes are {' and '.join(names)}, because the file names none")
        for number, name in enumerate(names, start=1):
            ElementTree.SubElement(self._section("nodes"), "node", id=str(number), uname=name)

    def _named_nodes(self) -> list[str]:
        """Return the nodes that are named in constraints and fence devices."""
        names = {str(constraint.get("node"))
                 for constraint in self._configuration.iter("rsc_location")
                 if constraint.get("node")}
        for resource in all_resources(self.model):
            names.update(re.split(r"[\s,;]+", resource.value("pcmk_host_list")))
            names.update(hosts_of_map(resource.value("pcmk_host_map")))
        return sorted(names - {""})

    def _add_missing_watchdogs(self) -> None:
        """Set have-watchdog, as a running cluster with SBD does. Without it, nothing starts."""
        if uses_watchdog(self.model) and property_values(self.model, "have-watchdog") == {None}:
            options = ElementTree.SubElement(self._section("crm_config"), "cluster_property_set",
                                             id="prove-watchdog")
            ElementTree.SubElement(options, "nvpair", id="prove-have-watchdog",
                                   name="have-watchdog", value="true")
            self.assumed.append("each node has a watchdog, and SBD is running")

    def _find_unknown_devices(self) -> set[str]:
        """Return the fence devices whose nodes or machine depend on a rule, and note each."""
        unknown = set()
        for resource in fence_resources(self.model):
            names = [name for name in (*TARGETS, *ADDRESS, *PLUG) if resource.varies(name)]
            if names:
                unknown.add(resource.identifier)
                self.assumed.append(f"the rule for {names[0]} of {resource.identifier} is right")
        return unknown

    def _add_missing_witness(self) -> None:
        """Assume a quorum device if corosync.conf is unknown and the CIB seems to rely on one.

        Without it, SBD would reset both nodes of the pair whenever one of them is lost.
        """
        policy = property_values(self.model, "no-quorum-policy")
        if not self.quorum.known and self.needs_both_nodes \
                and (self.devices or policy <= {"suicide", "fence"}):
            self.quorum = Quorum(two_node=False, wait_for_all=False, device_votes=1)

    def _use_lower_case(self) -> None:
        """Write in lower case the keywords that Pacemaker accepts in any case."""
        for element in self._configuration.iter():
            if element.tag == "op" and "on-fail" in element.attrib:
                element.set("on-fail", element.attrib["on-fail"].lower())
            elif element.tag == "nvpair" and element.get("name") in ("no-quorum-policy", "on-fail"):
                element.set("value", element.get("value", "").lower())

    def _remove_temporary_settings(self) -> None:
        """Remove temporary settings such as standby and maintenance, and note each removal."""
        for owner, attributes in _owned_sets(self._configuration):
            for pair in list(attributes):
                name, value = pair.get("name", ""), pair.get("value", "").lower()
                suspends_management = name in ("standby", "maintenance", "maintenance-mode",
                                               "stop-all-resources") \
                    and value not in ("off", "false", "no", "0")
                if suspends_management or name == "is-managed" and boolean(value) is not True:
                    attributes.remove(pair)
                    suffix = "" if owner.tag == "crm_config" else \
                        f" of {owner.get('uname') or owner.get('id') or owner.tag}"
                    self.assumed.append(f"{name}={value}{suffix} is removed")
                elif name in ("batch-limit", "dc-deadtime"):
                    attributes.remove(pair)

    def _use_old_names(self) -> None:
        """Rename the fencing options to the names that all Pacemaker versions know.

        Where both names are set, keep the value that the cluster's Pacemaker version would use. If
        the version is unknown, keep both values.
        """
        pairs = [(attributes, pair) for attributes in self._section("crm_config")
                 for pair in attributes]
        names = {pair.get("name") for _, pair in pairs}
        has_new_names = knows_new_names(Cib(self._configuration))
        for old, new in NEW_NAMES.items():
            ignored = new if has_new_names is False \
                else old if has_new_names and new in names else ""
            for attributes, pair in pairs:
                if pair.get("name") == ignored:
                    attributes.remove(pair)
                elif pair.get("name") == new:
                    pair.set("name", old)

    def _enable_resources(self) -> None:
        """Enable all resources if all are disabled, as they often are while a cluster is built."""
        services = [resource
                    for resource in all_resources(self.model) if resource.standard != "stonith"]
        if not services or not all(service.is_stopped for service in services):
            return
        for owner, attributes in _owned_sets(self._configuration):
            for pair in list(attributes):
                if pair.get("name") == "target-role" and owner.get("class") != "stonith" \
                        and pair.get("value", "").lower() == "stopped":
                    attributes.remove(pair)
        self.model = Cib(self._configuration)
        self.assumed.append("all resources are enabled (the configuration disables them all)")

    def _make_non_ocf_clones_anonymous(self) -> None:
        """Disable globally-unique in clones that contain a non-OCF resource.

        Pacemaker allows globally-unique only for OCF agents. Given such a clone, its scheduler
        warns, disables the option for only some of the resources, and may then fail.
        """
        for clone in self._configuration.iter("clone"):
            non_ocf = [primitive.get("id") for primitive in clone.iter("primitive")
                       if primitive.get("class") not in ("ocf", None)]
            for pair in clone.iterfind("meta_attributes/nvpair[@name='globally-unique']"):
                if non_ocf and boolean(pair.get("value", "")):
                    pair.set("value", "false")
                    self.assumed.append(f"{clone.get('id')} is not globally unique, because "
                                        f"{non_ocf[0]} has no OCF agent")

    def _build_resources(self) -> dict[str, SimulatedResource]:
        """Return every resource by its name."""
        fence_devices = devices(self.model)
        colocations = constraints.reverse(constraints.colocations(self.model))
        dependencies = [*colocations, *constraints.reverse(constraints.orders(self.model))]
        resources = all_resources(self.model)
        has_storage = any(agent_traits.matches(resource.type,
                                               (*agent_traits.DISKS, *agent_traits.STORES))
                          for resource in resources)
        simulated = {resource.identifier: _make_simulated_resource(
            resource, fence_devices.get(resource.identifier), dependencies, colocations,
            has_storage=has_storage) for resource in resources}
        for name, machine in self.remotes.items():
            if machine:
                # Pacemaker creates the connection resource of a guest implicitly.
                simulated[name] = _make_simulated_resource(remote.connection(self.model, name),
                                                           None, [], [],
                                                           has_storage=has_storage)
        return simulated

    def _find_bans(self) -> dict[tuple[str, str], str]:
        kinds = {node: self._kind(node) for node in self.all_nodes}
        tops = {resource.name: resource.top for resource in self.resources.values()}
        return locations.bans(self.model, kinds, tops)

    def _kind(self, node: str) -> str:
        """Return the node's #kind attribute."""
        if node in self.nodes:
            return locations.MEMBER
        return "container" if self.remotes[node] else "remote"

    def _serialize(self) -> tuple[str, str]:
        """Return the CIB without its status as text: the attributes of <cib>, and the body."""
        status = self.cib.find("status")
        if status is not None:
            self.cib.remove(status)
        # Turn schema validation off, because it would make each scheduler run ten times slower.
        # The configuration was already validated when it was read.
        head = {name: value for name, value in self.cib.attrib.items()
                if name not in ("execution-date", "have-quorum", "dc-uuid")}
        head["validate-with"] = "none"
        for element in self.cib.iter():
            element.tail = element.text = None
        return (" ".join(f'{name}="{value}"' for name, value in head.items()),
                ElementTree.tostring(self._configuration, encoding="unicode"))


def _make_simulated_resource(resource: Resource, device: Device | None,
                             dependencies: list[constraints.Pair],
                             colocations: list[constraints.Pair], *,
                             has_storage: bool) -> SimulatedResource:
    """Return the facts that the simulation needs about a resource.

    dependencies: pairs in which the first resource needs the second.
    colocations: pairs in which the first resource needs the second on the same node.
    has_storage: True if the cluster has a disk or a database.
    """
    name, parameters = resource.identifier, resource.parameters()
    is_device = resource.standard == "stonith"
    unique = boolean(only_value(resource.meta("globally-unique"))) is True
    return SimulatedResource(
        name, resource.standard, resource.provider, resource.type, device,
        resource.containers[0] if resource.containers else name, parameters,
        resource.is_cloned and only_value(resource.meta("clone-max")) != "1",
        resource.promoted_max, resource.is_stopped,
        critical=all(value is None or boolean(value) for value in resource.meta("critical")),
        threshold=resource.migration_threshold,
        ignores_stop_failure=any(operation.get("name") == "stop"
                                 and operation.get("on-fail") == "ignore"
                                 for operation in resource.operations()),
        on_failure=next((operation.get("on-fail", "") for operation in resource.operations()
                         if operation.get("name") == "monitor"
                         and operation.get("on-fail") in ("ignore", "stop", "block")), ""),
        monitored=any(operation.get("name") == "monitor"
                      and not is_zero(operation.get("interval", "0"))
                      for operation in resource.operations()),
        notified=boolean(only_value(resource.meta("notify"))) is True,
        holds_data=not is_device
        and agent_traits.holds_data(resource.type, parameters, has_storage=has_storage),
        exclusive="" if is_device or unique
        else agent_traits.exclusive_disk_or_address(resource.type, parameters),
        needs=constraints.closure({name}, dependencies) - {name},
        colocated=constraints.closure({name}, colocations) - {name})


def _owned_sets(element: Element) -> Iterator[tuple[Element, Element]]:
    """Return every set of attributes below an element, with the element that it belongs to."""
    for owner in element.iter():
        for child in owner:
            if child.tag in ("instance_attributes", "meta_attributes", "cluster_property_set"):
                yield owner, child
