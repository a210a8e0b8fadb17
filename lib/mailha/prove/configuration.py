# SPDX-License-Identifier: GPL-2.0-or-later
"""The configuration that is simulated: the model of mailha.cluster, and what only a proof needs."""

from __future__ import annotations

import functools
import re
from dataclasses import dataclass
from typing import Iterator
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from mailha.cluster import constraints
from mailha.cluster.cib import (INFINITY, Cib, Resource, boolean, certain, every, is_zero,
                                knows_new_names, property_values, score)
from mailha.cluster.devices import (Device, devices, has_watchdog, hosts_of_map, levels,
                                    uses_watchdog)
from mailha.cluster.fence_agents import WATCHDOG
from mailha.cluster.quorum import Quorum
from mailha.cluster.stonith import fencing_disabled, fencing_option
from mailha.common import errors
from mailha.prove import agent_traits, bundles, remote

MOST_NODES, MOST_RESOURCES = 16, 100
"""Beyond that a proof would take hours, and is refused at once. Fence devices are resources."""

_EQUAL = {"eq": True, "ne": False}

_RENAMED = ("enabled", "action", "timeout", "watchdog-timeout")
"""Options that Pacemaker 3.0.2 calls fencing-..., and older ones stonith-..."""


class CannotBePlayed(errors.Failed):
    """The configuration is too large, or none."""


def require_size(nodes: int, resources: int) -> None:
    """Raise CannotBePlayed for a configuration that is too large."""
    for count, most, what in (nodes, MOST_NODES, "nodes"), (resources, MOST_RESOURCES, "resources"):
        if count > most:
            raise CannotBePlayed(f"{count} {what} are too many: the limit is {most}",
                                 remedy="prove independent parts of the configuration separately")


@dataclass
class SimulatedResource:
    """A resource, with what the simulation asks again and again.

    kind: the type of its agent. device: for a fence device, whom it is for. top: the outermost
    group or clone that it is in, or itself. cloned: whether several may run. needs: what has to run
    before it and with it. beside: which of them have to run on the same node. promoted_max: 0 if it
    has no promoted role.
    threshold: after how many failures it leaves a node, 0 for never. may_linger: whether a stop
    that fails is to be ignored. on_failure: what is to follow a failed monitor, where that is no
    recovery (on-fail), else "". critical: whether the others of its group go where it can run.
    watched: whether a monitor recurs, be it for one role. notified: whether its clone sends
    notifications. holds_data: whether two active ones can destroy something. exclusive: the disk or
    the address that only one node may have, "" for neither.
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
    has_priority: bool
    may_linger: bool
    on_failure: str
    watched: bool
    notified: bool
    holds_data: bool
    exclusive: str
    needs: set[str]
    beside: set[str]

    @property
    def fences(self) -> bool:
        """Whether it is a fence device."""
        return self.standard == "stonith"

    @property
    def single(self) -> bool:
        """Whether a second active one is one too many, in any role."""
        return not self.cloned or self.promoted_max == 1 or bool(self.exclusive)

    @property
    def internal(self) -> bool:
        """Whether only the cluster needs it: a fence device, the connection to a remote node."""
        return self.fences or (self.provider, self.kind) == ("pacemaker", "remote")


class ProvedConfiguration:
    """A cluster's configuration, ready to be simulated.

    cib: the element <cib>; it is changed. quorum: how the nodes vote. assumed: what is taken for
    granted, in sentences without an end. nodes: the number of each node by its name. remotes: the
    nodes without a vote, and the virtual machine that each of them is, "" for a machine of its own.
    fencing: whether Pacemaker fences at all. watched: the nodes that switch themselves off when
    they are lost (SBD without a disk). levels: the fencing topology of each node, as lists.
    ignores_quorum: whether a node without a quorum goes on. forgets: whether time changes
    anything, as where a failure expires. tickets: of a geo cluster; they are taken for granted.
    fencing_option: the property that switches fencing on. tie_breakers: see Quorum.

    limited: False for a configuration with a remedy in it, which may exceed the limits.
    Raises CannotBePlayed.
    """

    def __init__(self, cib: Element, quorum: Quorum, *, limited: bool = True) -> None:
        self.cib = cib
        self.quorum = quorum
        self.assumed = list(quorum.notes)
        configuration = cib.find("configuration")
        if configuration is None:
            raise CannotBePlayed(f"there is no configuration in <{cib.tag}>",
                                 remedy="give what 'cibadmin --query' prints")
        for missing in ("crm_config", "nodes", "resources", "constraints"):
            if configuration.find(missing) is None:
                ElementTree.SubElement(configuration, missing)
        self._configuration = configuration
        self.assumed += [f"{name} is simulated as a clone, without its containers"
                         for name in bundles.unpack(configuration)]
        self.fencing_option = fencing_option(Cib(configuration))
        self._thaw()
        self._use_old_names()
        self._make_anonymous()
        self.model = Cib(configuration)
        self._enable()
        self._add_missing_nodes()
        self._add_missing_watchdogs()
        members = self.model.members()
        self.nodes = {node.name: node.identifier for node in members}
        self.remotes = remote.nodes(self.model)
        if limited:
            require_size(len(self.places), len(every(self.model)))
        self.tie_breakers = quorum.tie_breakers(self.nodes)
        self.fencing = not fencing_disabled(self.model)[0]
        self.watched = {name for name in self.machines if has_watchdog(self.model, name)}
        self.levels = {name: levels(self.model, remote.described(self.model, name))
                       for name in self.places}
        self.resources = self._resources()
        self._add_missing_witness()
        self.ignores_quorum = property_values(self.model, "no-quorum-policy") == {"ignore"}
        self.start_failure_is_fatal = self._is_on("start-failure-is-fatal")
        self.forgets = any(each.tag == "date_expression" or each.get("name") == "failure-timeout"
                           and not is_zero(each.get("value", "0")) for each in cib.iter())
        self.tickets = sorted({str(each.get("ticket"))
                               for each in self.model.elements("rsc_ticket")})
        self.assumed += [f"the ticket {name} is granted" for name in self.tickets]
        self.forbidden = self._forbidden()
        self.feature_set = cib.get("crm_feature_set", "3.1.0")
        self.head, self.body = self._texts()

    @property
    def places(self) -> list[str]:
        """All nodes, those without a vote last."""
        return [*self.nodes, *self.remotes]

    @property
    def machines(self) -> list[str]:
        """The nodes that a fence device switches off: all but the guests."""
        return [name for name in self.places if not self.remotes.get(name)]

    @property
    def needs_both(self) -> bool:
        """Whether one of two nodes switches itself off when it loses the other one.

        So does SBD with neither a disk, a third vote nor a tie breaker, also next to BMCs.
        """
        return bool(self.watched) and not self.sbd_disks and len(self.nodes) == 2 \
            and not self.quorum.device_votes and not self.tie_breakers

    @functools.cached_property
    def sbd_disks(self) -> set[str]:
        """The fence devices that write their order to a disk of SBD."""
        return {each.name for each in self.devices
                if each.device and each.device.method.kind == WATCHDOG}

    @property
    def can_start(self) -> bool:
        """Whether Pacemaker starts anything: not while it is to fence and has nothing for it."""
        return not self.fencing or bool(self.watched) \
            or any(each.fences for each in self.resources.values())

    @property
    def devices(self) -> list[SimulatedResource]:
        """The fence devices that are not switched off."""
        return [each for each in self.resources.values() if each.device and not each.stopped]

    def resource(self, instance: str) -> SimulatedResource:
        """Return the resource of an instance, which a unique clone names by number ("web:1")."""
        return self.resources[instance.partition(":")[0]]

    def may_run(self, resource: SimulatedResource, node: str) -> bool:
        """Tell whether no constraint forbids it on a node."""
        if node in self.remotes and (resource.internal or resource.name in self.remotes.values()):
            return False        # only members fence, connect, and run machines that are nodes
        return not {(resource.name, node), (resource.top, node)} & self.forbidden.keys()

    def allowed(self, name: str) -> set[str]:
        """Return the nodes on which no constraint forbids a resource or what it has to be with."""
        return {node for node in self.places
                if all(self.may_run(self.resources[each], node)
                       for each in (name, *self.resources[name].beside))}

    def levels_name(self, device: str) -> bool:
        """Tell whether the fencing topology says for which node a device is."""
        return any(device in level for levels in self.levels.values() for level in levels)

    def _is_on(self, name: str) -> bool:
        """Tell whether a cluster property that is on by default is on."""
        return all(value is None or boolean(value) for value in property_values(self.model, name))

    def _part(self, name: str) -> Element:
        found = self._configuration.find(name)
        assert found is not None
        return found

    def _add_missing_nodes(self) -> None:
        """Put in the nodes that are meant, where the file names none."""
        if self.model.members():
            return
        names = list(self.quorum.nodes) or self._named_nodes()
        if len(names) < 2:
            names = [*names, *(name for name in ("alice", "bob") if name not in names)][:2]
            self.assumed.append(f"the nodes are {' and '.join(names)}, as the file names none")
        for number, name in enumerate(names, start=1):
            ElementTree.SubElement(self._part("nodes"), "node", id=str(number), uname=name)

    def _named_nodes(self) -> list[str]:
        """Return the nodes that constraints and fence devices name."""
        found = {str(each.get("node")) for each in self._configuration.iter("rsc_location")
                 if each.get("node")}
        for each in every(self.model):
            found.update(re.split(r"[\s,;]+", each.value("pcmk_host_list")))
            found.update(hosts_of_map(each.value("pcmk_host_map")))
        return sorted(found - {""})

    def _add_missing_watchdogs(self) -> None:
        """Note that SBD runs, as a running cluster does by itself: else nothing ever starts."""
        if uses_watchdog(self.model) and property_values(self.model, "have-watchdog") == {None}:
            options = ElementTree.SubElement(self._part("crm_config"), "cluster_property_set",
                                             id="prove-watchdog")
            ElementTree.SubElement(options, "nvpair", id="prove-have-watchdog",
                                   name="have-watchdog", value="true")
            self.assumed.append("each node has a watchdog, and SBD runs")

    def _add_missing_witness(self) -> None:
        """Assume a quorum device where corosync.conf is unknown, and the CIB is made for one."""
        policy = property_values(self.model, "no-quorum-policy")
        if not self.quorum.known and self.needs_both \
                and (self.devices or policy <= {"suicide", "fence"}):
            self.quorum = Quorum(two_node=False, wait_for_all=False, device_votes=1)

    def _thaw(self) -> None:
        """Take off what somebody has stopped for a while, and say so: it is not what is proved."""
        for owner, attributes in _owned_sets(self._configuration):
            for pair in list(attributes):
                name, value = pair.get("name", ""), pair.get("value", "").lower()
                frozen = name in ("standby", "maintenance", "maintenance-mode",
                                  "stop-all-resources") and value not in ("off", "false", "no", "0")
                if frozen or name == "is-managed" and boolean(value) is not True:
                    attributes.remove(pair)
                    whose = "" if owner.tag == "crm_config" else \
                        f" of {owner.get('uname') or owner.get('id') or owner.tag}"
                    self.assumed.append(f"{name}={value}{whose} is taken off again")
                elif name in ("batch-limit", "dc-deadtime"):
                    attributes.remove(pair)

    def _use_old_names(self) -> None:
        """Give the options of fencing the names that all releases know.

        Which name counts depends on the release of the cluster. If that is unknown, both stay.
        """
        pairs = [(attributes, pair) for attributes in self._part("crm_config")
                 for pair in attributes]
        given = {pair.get("name") for _, pair in pairs}
        is_known = knows_new_names(Cib(self._configuration))
        for new, old in ((f"fencing-{name}", f"stonith-{name}") for name in _RENAMED):
            ignored = new if is_known is False else old if is_known and new in given else ""
            for attributes, pair in pairs:
                if pair.get("name") == ignored:
                    attributes.remove(pair)
                elif pair.get("name") == new:
                    pair.set("name", old)

    def _enable(self) -> None:
        """Enable everything, where all is disabled until the whole cluster has been built."""
        services = [each for each in every(self.model) if each.standard != "stonith"]
        if not services or not all(each.is_stopped for each in services):
            return
        for owner, attributes in _owned_sets(self._configuration):
            for pair in list(attributes):
                if pair.get("name") == "target-role" and owner.get("class") != "stonith" \
                        and pair.get("value", "").lower() == "stopped":
                    attributes.remove(pair)
        self.model = Cib(self._configuration)
        self.assumed.append("all resources are disabled, and are simulated as if they were not")

    def _make_anonymous(self) -> None:
        """Take globally-unique from clones in which Pacemaker allows it for no resource.

        Its scheduler says so, takes it from some of their resources, and can fail then.
        """
        for clone in self._configuration.iter("clone"):
            others = [each.get("id") for each in clone.iter("primitive")
                      if each.get("class") not in ("ocf", None)]
            for pair in clone.iterfind("meta_attributes/nvpair[@name='globally-unique']"):
                if others and boolean(pair.get("value", "")):
                    pair.set("value", "false")
                    self.assumed.append(f"{clone.get('id')} is not globally unique, as {others[0]} "
                                        "has no OCF agent")

    def _resources(self) -> dict[str, SimulatedResource]:
        """Return every resource by its name."""
        fencing = devices(self.model)
        near = constraints.reverse(constraints.colocations(self.model))
        before = [*near, *constraints.reverse(constraints.orders(self.model))]
        resources = every(self.model)
        data = any(agent_traits.matches(each.type, (*agent_traits.DISKS, *agent_traits.STORES))
                   for each in resources)
        found = {each.identifier: _simulated(each, fencing.get(each.identifier), before, near,
                                             data=data) for each in resources}
        for name, machine in self.remotes.items():
            if machine:
                # Pacemaker makes the connection to a guest by itself.
                found[name] = _simulated(remote.connection(self.model, name), None, [], [],
                                         data=data)
        return found

    def _forbidden(self) -> dict[tuple[str, str], str]:
        """Return the constraint that keeps a resource from a node, by the names of both.

        Of rules those count that ask for a node's name or kind alone. In a cluster in which a
        resource runs only where a constraint wants it, that is the id of the resource.
        """
        found: dict[tuple[str, str], str] = {}
        wanted: set[tuple[str, str]] = set()
        for constraint in self._part("constraints").iter("rsc_location"):
            names = [str(constraint.get("rsc")),
                     *(str(each.get("id")) for each in constraint.iter("resource_ref"))]
            for node in self.places:
                scores = [rule.get("score", "0") for rule in constraint.findall("rule")
                          if _is_for(rule, node, self._kind(node))]
                if constraint.get("node", "").lower() == node.lower():
                    scores.append(constraint.get("score", "0"))
                for place in [(name, node) for name in names] if scores else []:
                    if any(score(each) == -INFINITY for each in scores):
                        found[place] = str(constraint.get("id"))
                    else:
                        wanted.add(place)
        if not self._is_on("symmetric-cluster"):
            found.update({(resource.name, node): resource.name for node in self.places
                          for resource in self.resources.values()
                          if not {(resource.name, node), (resource.top, node)} & wanted})
        return found

    def _kind(self, node: str) -> str:
        """Return what rules know as the node's #kind."""
        return "cluster" if node in self.nodes else "container" if self.remotes[node] else "remote"

    def _texts(self) -> tuple[str, str]:
        """Return the CIB without status as text: the attributes of its first tag, and the rest."""
        status = self.cib.find("status")
        if status is not None:
            self.cib.remove(status)
        # Whoever loads the configuration has it checked; with its schema a question costs ten times
        # as much.
        head = {name: value for name, value in self.cib.attrib.items()
                if name not in ("execution-date", "have-quorum", "dc-uuid")}
        head["validate-with"] = "none"
        for element in self.cib.iter():
            element.tail = element.text = None
        return (" ".join(f'{name}="{value}"' for name, value in head.items()),
                ElementTree.tostring(self._configuration, encoding="unicode"))


def _simulated(resource: Resource, device: Device | None, before: list[constraints.Pair],
               near: list[constraints.Pair], *, data: bool) -> SimulatedResource:
    """Return what the simulation needs to know of a resource.

    before, near: pairs of which the second resource is needed by the first one, and is needed on
    the same node. data: whether the cluster has any disk or database.
    """
    name, parameters = resource.identifier, resource.parameters()
    is_device = resource.standard == "stonith"
    unique = boolean(certain(resource.meta("globally-unique"))) is True
    return SimulatedResource(
        name, resource.standard, resource.provider, resource.type, device,
        resource.containers[0] if resource.containers else name, parameters,
        resource.is_cloned and certain(resource.meta("clone-max")) != "1",
        resource.promoted_max, resource.is_stopped,
        critical=all(value is None or boolean(value) for value in resource.meta("critical")),
        threshold=resource.migration_threshold,
        has_priority=score(certain(resource.meta("priority"))) != 0,
        may_linger=any(each.get("name") == "stop" and each.get("on-fail") == "ignore"
                       for each in resource.operations()),
        on_failure=next((each.get("on-fail", "") for each in resource.operations()
                         if each.get("name") == "monitor"
                         and each.get("on-fail") in ("ignore", "stop", "block")), ""),
        watched=any(each.get("name") == "monitor" and not is_zero(each.get("interval", "0"))
                    for each in resource.operations()),
        notified=boolean(certain(resource.meta("notify"))) is True,
        holds_data=not is_device
        and agent_traits.holds_data(resource.type, parameters, others=data),
        exclusive="" if is_device or unique else agent_traits.exclusive(resource.type, parameters),
        needs=constraints.closure({name}, before) - {name},
        beside=constraints.closure({name}, near) - {name})


def _owned_sets(element: Element) -> Iterator[tuple[Element, Element]]:
    """Return every set of attributes below an element, with the element that it belongs to."""
    for owner in element.iter():
        for child in owner:
            if child.tag in ("instance_attributes", "meta_attributes", "cluster_property_set"):
                yield owner, child


def _is_for(rule: Element, node: str, kind: str) -> bool:
    """Tell whether a rule asks for nothing but a node's name or kind, and holds for this one."""
    known, holds = {"#uname": node, "#kind": kind}, []
    for expression in rule:
        own, operation = known.get(expression.get("attribute", "")), expression.get("operation", "")
        if own is None or operation not in _EQUAL:
            return False
        holds.append((expression.get("value") == own) == _EQUAL[operation])
    return bool(holds) and (any if rule.get("boolean-op") == "or" else all)(holds)
