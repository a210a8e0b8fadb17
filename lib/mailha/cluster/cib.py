# SPDX-License-Identifier: GPL-2.0-or-later
"""The cluster configuration (CIB): nodes, resources, and the values that a setting can have.

This node cannot always tell which value a setting has. Pacemaker looks a name up in several
attribute sets: first in the set with a reserved id, then in the others by descending score. The
first set that contains the name wins. However, Pacemaker versions differ in how they order two sets
with the same score, and a set with a rule applies only while the rule holds. The functions here
therefore return the set of all possible values, with None for "not set". Cib.on() decides the rules
about the name of the node.
"""

from __future__ import annotations

import copy
import re
from typing import Callable, Iterable, Iterator
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from mailha.cluster import durations, pacemaker, secrets
from mailha.common import errors
from mailha.node.machine import Machine

QUERY = ("/usr/sbin/cibadmin", "--query", "--local", "--scope", "configuration")

MAX_SIZE = 1 << 20
"""Maximum number of bytes read from cibadmin. This is enough for 500 resources."""

_FIRST_PAUSE = 0.25
_LONGEST_PAUSE = 2.0
_SHORTEST_ATTEMPT = 3.0

BOOTSTRAP_OPTIONS = "cib-bootstrap-options"
"""Id of the property set that Pacemaker reads before all others."""

NEW_NAMES = {"stonith-enabled": "fencing-enabled", "stonith-action": "fencing-action",
             "stonith-timeout": "fencing-timeout", "fence-reaction": "fencing-reaction",
             "stonith-watchdog-timeout": "fencing-watchdog-timeout"}
"""The cluster properties that Pacemaker 3.0.2 has renamed.

Since then, the new name overrides the old one. Earlier versions ignore the new name. The rest of
mailha uses the old names, which all versions know.
"""

INFINITY = 1_000_000
"""Pacemaker's PCMK_SCORE_INFINITY."""

_TRUE = frozenset(("true", "on", "yes", "y", "1"))
_FALSE = frozenset(("false", "off", "no", "n", "0"))

_CLONES = ("clone", "master", "bundle")
_CONTAINERS = ("group", *_CLONES)
_MAX_NESTING = len(_CONTAINERS)
"""Maximum nesting depth of containers. Pacemaker allows two levels: a group in a clone."""


class CibUnreadable(errors.Failed):
    """Pacemaker returned no configuration, or an invalid one."""


def read(machine: Machine, timeout: float, may_answer: Callable[[], bool] = lambda: True) -> Cib:
    """Return the configuration. Retry for up to timeout seconds.

    The local copy is read (``cibadmin --local``), which needs neither quorum nor a designated
    controller. The copy is current when Pacemaker starts a resource, because a node receives the
    cluster's CIB when it joins. The status section is not read: in a large cluster it is many times
    larger than the configuration, and it does not show whether a node can be fenced.

    An attempt can fail because pacemaker-based is starting, or is busy writing to a slow disk. Each
    attempt gets only about a third of the time, so that a hung cibadmin leaves time for a retry.

    may_answer: called after a failed attempt. If it returns False, there is no retry.

    Raises CibUnreadable with the reason why the last attempt failed.
    """
    deadline = machine.clock.monotonic() + timeout
    pause = _FIRST_PAUSE
    while True:
        remaining = deadline - machine.clock.monotonic()
        try:
            attempt_timeout = min(remaining, max(_SHORTEST_ATTEMPT, timeout / 3))
            # Rounded down to tenths, because the value appears in the timeout message.
            data = pacemaker.run_tool(machine, QUERY, max(0.1, int(attempt_timeout * 10) / 10))
            if len(data) >= MAX_SIZE:
                raise CibUnreadable(
                    f"the configuration is {MAX_SIZE} bytes or larger, which exceeds mailha's "
                    "limit",
                    remedy="remove unused entries from it")
            return parse(data)
        except errors.MailhaError as error:
            remaining = deadline - machine.clock.monotonic()
            if remaining <= pause or not may_answer():
                raise CibUnreadable(
                    f"cannot read the local CIB: {error.reason}",
                    remedy=error.remedy or "check that pacemaker-based is running on this node"
                ) from None
        machine.clock.sleep(pause)
        pause = min(pause * 2, _LONGEST_PAUSE)


def parse(data: bytes) -> Cib:
    """Parse the output of cibadmin, or a file that Pacemaker has saved.

    data: the configuration section or a whole CIB.

    Raises CibUnreadable unless the data contains a complete configuration with at least one node.
    """
    remedy = f"check the output of '{' '.join(QUERY)}'"
    root = document(data, remedy)
    configuration = root.find("configuration") if root.tag == "cib" else root
    if configuration is None or configuration.tag != "configuration":
        raise CibUnreadable(
            f"the CIB contains no configuration (its root is <{root.tag[:40]}>)", remedy=remedy)
    cib = Cib(configuration)
    if not cib.nodes():
        raise CibUnreadable("the CIB lists no node, so this node has not joined the cluster yet",
                            remedy="wait until 'crm_mon -1' shows this node online")
    return cib


def document(data: bytes, remedy: str = "") -> Element:
    """Return the root element of a CIB. Raises CibUnreadable with the given remedy.

    A document type declaration is rejected before parsing. A CIB never contains one, and entity
    expansion would allow a small document to use up all memory.
    """
    # NUL bytes are rejected because this search would miss a declaration in UTF-16 or UTF-32.
    if b"\0" in data or b"<!DOCTYPE" in data or b"<!ENTITY" in data:
        raise CibUnreadable("the CIB contains a document type or invalid bytes", remedy=remedy)
    try:
        return ElementTree.fromstring(data)
    except (ElementTree.ParseError, ValueError, LookupError, RecursionError) as error:
        raise CibUnreadable(f"the CIB is not well-formed XML: {error}", remedy=remedy) from None


class Cib:
    """A parsed configuration.

    configuration: the <configuration> element.
    node: the node for which the parameters of resources are read; "" for any node.
    """

    def __init__(self, configuration: Element) -> None:
        self.node = ""
        self._configuration = configuration
        self._by_id: dict[str, Element] = {}
        for element in configuration.iter():
            identifier = element.get("id")
            # These elements carry the id of the element they refer to, and must not shadow it.
            if identifier and element.tag not in ("obj_ref", "resource_ref", "role"):
                self._by_id.setdefault(identifier, element)

    def on(self, node: str) -> Cib:
        """Return the configuration as it applies to one node."""
        local = copy.copy(self)
        local.node = node
        return local

    def section(self, name: str) -> list[Element]:
        """Return the children of one section of the configuration; [] if the section is absent."""
        return self._configuration.findall(f"{name}/*")

    def elements(self, tag: str) -> list[Element]:
        """Return all elements with that tag."""
        return list(self._configuration.iter(tag))

    def by_id(self, identifier: str) -> Element | None:
        """Return the element with that id."""
        return self._by_id.get(identifier)

    def resolved(self, element: Element) -> Element | None:
        """Return the target of the element's ``id-ref``, or the element itself if it has none."""
        reference = element.get("id-ref")
        if reference is None:
            return element
        return self._by_id.get(reference)

    def children(self, parent: Element, tag: str) -> list[Element]:
        """Return the children with that tag in document order, with references resolved."""
        elements = (self.resolved(child) for child in parent.findall(tag))
        return [element for element in elements if element is not None]

    def nodes(self) -> list[CibNode]:
        """Return all nodes known to the cluster, including remote nodes."""
        return [CibNode(self, element) for element in self.section("nodes")
                if element.tag == "node" and element.get("uname")]

    def members(self) -> list[CibNode]:
        """Return the nodes that run Corosync, which excludes remote nodes.

        A remote node needs no fencing check here, because it is fenced through its connection
        resource.
        """
        return [node for node in self.nodes() if node.kind == "member"]


class CibNode:
    """One node as the CIB describes it."""

    def __init__(self, cib: Cib, element: Element) -> None:
        self.name = element.get("uname", "")
        self.identifier = element.get("id", "")
        # "normal" is what Pacemaker 1 and the corosync plugin wrote for today's "member".
        kind = element.get("type", "") or "member"
        self.kind = "member" if kind.lower() in ("normal", "member") else kind.lower()
        self._cib = cib
        self._element = element

    def attributes(self) -> list[tuple[str, str]]:
        """Return the permanent node attributes. Transient ones are in the status section."""
        return [pair for attributes in self._cib.children(self._element, "instance_attributes")
                for pair in pairs(self._cib, attributes)]


class Resource:
    """One primitive resource.

    identifier: the resource id.
    agent: the standard, provider and type, such as "ocf:mailha:kopano".
    containers: the ids of the groups and clones that contain the resource, outermost first.
    """

    def __init__(self, cib: Cib, primitive: Element, parents: list[Element]) -> None:
        template = cib.by_id(primitive.get("template", ""))
        self.identifier = primitive.get("id", "")
        definition = primitive if template is None else template
        self.standard = definition.get("class", "")
        self.provider = definition.get("provider", "")
        self.type = definition.get("type", "")
        self._kind = (self.standard, self.provider, self.type)
        self.agent = ":".join(part for part in self._kind if part)
        self.containers = [element.get("id", "") for element in parents]
        self._cib = cib
        self._layers = [primitive] if template is None else [primitive, template]
        self._parents = parents
        self._clones = [element for element in parents if element.tag in _CLONES]

    def values(self, parameter: str) -> frozenset[str | None]:
        """Return all values that a parameter can have, None for "not set".

        There are several if the value depends on a rule, on the date, or on the order of two sets
        with the same score. A resource inherits the parameters of its group and its clone.
        """
        return self._possible_values([*self._layers, *reversed(self._parents)],
                                     "instance_attributes", parameter, self._cib.node)

    def possible(self, parameter: str) -> list[str]:
        """Return the values that a parameter can have if it is set."""
        return sorted(filter(None, self.values(parameter)))

    def varies(self, parameter: str) -> bool:
        """Return True if a parameter has several possible values, as under a rule."""
        return len(self.values(parameter)) > 1

    def is_uncertain(self, parameter: str) -> bool:
        """Return True if the configuration does not show which value a parameter has."""
        return self.varies(parameter) or secrets.PLACEHOLDER in self.values(parameter)

    def value(self, parameter: str) -> str:
        """Return the value of a parameter; "" if it is not set or has several possible values."""
        return only_value(self.values(parameter))

    def parameters(self) -> dict[str, str]:
        """Return the parameters that have exactly one possible value."""
        names = {name for layer in (*self._layers, *self._parents)
                 for attributes in self._cib.children(layer, "instance_attributes")
                 for name, _ in pairs(self._cib, attributes)}
        return {name: value for name in sorted(names) for value in [self.value(name)] if value}

    def meta(self, name: str) -> frozenset[str | None]:
        """Return all values that a meta-attribute can have, None for "not set".

        The order of precedence is: resource, template, group, clone, resource defaults.
        """
        nearest = self._possible_values([*self._layers, *reversed(self._parents)],
                                        "meta_attributes", name)
        sets = map(self._cib.resolved, self._cib.section("rsc_defaults"))
        defaults = [element
                    for element in sets if element is not None and element.tag == "meta_attributes"]
        return join_layers([nearest, possible_values(self._cib, defaults, name, agent=self._kind)])

    @property
    def unit(self) -> str:
        """The unit of a resource that systemd runs, such as systemd:postfix; "" for any other."""
        if self.standard not in ("systemd", "service", "lsb"):
            return ""
        return self.type.removesuffix(".service") + ".service"

    @property
    def is_stopped(self) -> bool:
        """True if the administrator has stopped the resource (target-role)."""
        return any((value or "").lower() == "stopped" for value in self.meta("target-role"))

    @property
    def migration_threshold(self) -> int:
        """The number of failures that force the resource off a node; 0 if unlimited or unknown."""
        text = only_value(self.meta("migration-threshold"))
        return int(text) if text.isdigit() else 0

    @property
    def failure_timeout(self) -> float:
        """Seconds after which the resource's failures expire; 0 if they never do, or if unknown."""
        if any(operation.get("on-fail") == "block" for operation in self.operations()):
            return 0.0
        return durations.seconds(only_value(self.meta("failure-timeout"))) or 0.0

    @property
    def is_cloned(self) -> bool:
        """True if the resource can run on several nodes at once."""
        return bool(self._clones)

    @property
    def promoted_max(self) -> int:
        """How many instances can be promoted at once; 0 if the resource is not promotable."""
        def setting(name: str) -> str:
            return only_value(self._possible_values(self._clones, "meta_attributes", name))

        if not any(clone.tag == "master" for clone in self._clones) \
                and not boolean(setting("promotable")):
            return 0
        limit = setting("promoted-max") or setting("master-max")
        return int(limit) if limit.isascii() and limit.isdigit() else 1

    def operations(self) -> list[Element]:
        """Return the resource's <op> elements, followed by those of its template."""
        return [operation for layer in self._layers for section in self._cib.children(
            layer, "operations") for operation in self._cib.children(section, "op")]

    def timeouts(self, action: str) -> frozenset[str | None]:
        """Return all values that the timeout of an action can have, None for "not set"."""
        operations = [element for element in self.operations() if element.get("name") == action]
        written = [frozenset([element.get("timeout")]) for element in operations]
        sets = [element for element in map(self._cib.resolved, self._cib.section("op_defaults"))
                if element is not None]
        return join_layers([*written,
                            self._possible_values(operations, "meta_attributes", "timeout"),
                            possible_values(self._cib, sets, "timeout", agent=self._kind)])

    def instance(self, name: str) -> str:
        """Return OCF_RESOURCE_INSTANCE for a name of this resource, with or without ":N".

        crm_mon shows names like "mail:0" for every clone, but the suffix is part of the real name
        only in a globally unique clone.

        Raises errors.Failed if ":N" is given outside a clone, or is missing for a unique clone.
        """
        number = name[len(self.identifier):]
        if not self._clones:
            if number:
                raise errors.Failed(f"'{self.identifier}' is not in a clone, so '{name}' does not "
                                    "exist", remedy=f"specify '{self.identifier}'")
            return self.identifier
        unique = self._possible_values(self._clones, "meta_attributes", "globally-unique")
        if not any(value is not None and boolean(value) for value in unique):
            return self.identifier
        if not number:
            raise errors.Failed(f"'{self.identifier}' is in a globally unique clone, whose "
                                "instances are separate resources",
                                remedy=f"specify one instance, such as '{name}:0'")
        return name

    def _possible_values(self, layers: list[Element], tag: str, name: str, node: str = ""
                         ) -> frozenset[str | None]:
        """Return all values of an attribute. Earlier layers take precedence."""
        return join_layers(
            possible_values(self._cib, self._cib.children(layer, tag), name, agent=self._kind,
                            node=node)
            for layer in layers)


def only_value(values: frozenset[str | None]) -> str:
    """Return the value if there is exactly one; "" if it is None or there are several."""
    return (next(iter(values)) or "") if len(values) == 1 else ""


def all_resources(cib: Cib) -> list[Resource]:
    """Return all primitive resources in document order."""
    resources: list[Resource] = []
    for element in cib.section("resources"):
        _collect(cib, element, [], resources)
    return resources


def find(cib: Cib, name: str) -> Resource | None:
    """Return the resource with this name, which may end in ":N"; None if there is none."""
    identifier = without_instance(name)
    return next((resource
                 for resource in all_resources(cib) if resource.identifier == identifier), None)


def without_instance(name: str) -> str:
    """Strip the clone instance suffix (":N") from a name. An id never contains a colon."""
    stem, colon, number = name.rpartition(":")
    return stem if colon and stem and number.isascii() and number.isdigit() else name


def _collect(cib: Cib, element: Element, parents: list[Element], resources: list[Resource]) -> None:
    """Append the primitives in an element to `resources`.

    parents: the element's containers.
    """
    if element.tag == "primitive":
        resources.append(Resource(cib, element, parents))
    elif element.tag in _CONTAINERS and len(parents) < _MAX_NESTING:
        for child in element:
            _collect(cib, child, [*parents, element], resources)


def property_values(cib: Cib, name: str) -> frozenset[str | None]:
    """Return all values that a cluster property can have, None for "not set".

    A renamed property is read under both names. If the version of the designated controller is
    unknown, the result has the values for an old and for a new version.
    """
    sets = _property_sets(cib)
    values = possible_values(cib, sets, name, first=BOOTSTRAP_OPTIONS)
    if name not in NEW_NAMES or knows_new_names(cib) is False:
        return values
    overridden = join_layers([property_values(cib, NEW_NAMES[name]), values])
    return overridden if knows_new_names(cib) else overridden | values


def _property_sets(cib: Cib) -> list[Element]:
    sets = [cib.resolved(element) for element in cib.section("crm_config")
            if element.tag == "cluster_property_set"]
    return [element for element in sets if element is not None]


def spellings(name: str) -> list[str]:
    """Return the old name of a cluster property, and its new name if it has one."""
    return [name, NEW_NAMES[name]] if name in NEW_NAMES else [name]


def name_in_force(cib: Cib, name: str) -> str:
    """Return the name under which a cluster property must be set to take effect."""
    if name not in NEW_NAMES or knows_new_names(cib) is False:
        return name
    return name if property_values(cib, NEW_NAMES[name]) == {None} else NEW_NAMES[name]


def property_command(cib: Cib, name: str, value: str) -> str:
    """Return the command that sets the cluster property with exactly this name.

    It needs neither crm nor pcs, which refuse some changes of a cluster with a watchdog.
    """
    command = f"crm_attribute --name {name} --update {value}"
    for attributes in _property_sets(cib):
        # crm_attribute would change this set although it may not apply, or refuse to choose one.
        if attributes.get("id") != BOOTSTRAP_OPTIONS and name in dict(pairs(cib, attributes)):
            return f"{command} --set-name {BOOTSTRAP_OPTIONS}"
    return command


def knows_new_names(cib: Cib) -> bool | None:
    """Return True if the designated controller is Pacemaker 3.0.2 or later; None if unknown."""
    version = controller_version(cib)
    return None if version is None else version >= (3, 0, 2)


def controller_version(cib: Cib) -> tuple[int, ...] | None:
    """Return the version of the designated controller, which makes fencing decisions, if known."""
    values = property_values(cib, "dc-version")
    if len(values) != 1:
        return None
    text = (next(iter(values)) or "").split("-")[0]
    parts = text.split(".")
    if len(parts) < 3 or not all(part.isascii() and part.isdigit() for part in parts[:3]):
        return None
    return tuple(int(part) for part in parts[:3])


def possible_values(cib: Cib, sets: Iterable[Element], name: str, *,
                    agent: tuple[str, str, str] = ("", "", ""), first: str = "", node: str = ""
                    ) -> frozenset[str | None]:
    """Return all values that `name` can have in these attribute sets, None for "not set".

    sets: elements such as meta_attributes, with references resolved.
    agent: the class, provider and type of the resource.
    first: the id of the set that takes precedence over all others.
    node: the node for which rules are evaluated; "" for any node.
    """
    ranks: dict[tuple[int, int], list[Element]] = {}
    for attributes in sets:
        ahead = 0 if first and attributes.get("id") == first else 1
        rank = (ahead, -score(attributes.get("score", "0")))
        ranks.setdefault(rank, []).append(attributes)
    possible: set[str | None] = set()
    for rank in sorted(ranks):
        is_certain = False
        for attributes in ranks[rank]:
            values = [value for key, value in pairs(cib, attributes) if key == name]
            in_force = _in_force(cib, attributes, agent, node)
            if values and in_force is not False:
                possible.update(values)
                is_certain = is_certain or in_force is True
        if is_certain:
            return frozenset(possible)
    return frozenset(possible | {None})


def _in_force(cib: Cib, attributes: Element, agent: tuple[str, str, str], node: str) -> bool | None:
    """Return whether a set's rule holds; None if that depends on more than the agent and the node.

    Only a rule of one expression is evaluated. A rule about the agent sets defaults for one class
    of resources. A rule about the node's name gives a disk or an interface another name there.
    """
    for rule in cib.children(attributes, "rule"):
        holds = _holds(rule[0], agent, node) if len(rule) == 1 else None
        if not holds:
            return holds
    return True


def _holds(expression: Element, agent: tuple[str, str, str], node: str) -> bool | None:
    """Return the value of an expression about the agent or the node's name; None for any other."""
    if expression.tag == "rsc_expression":
        return all(expression.get(name) in (None, actual)
                   for name, actual in zip(("class", "provider", "type"), agent))
    is_about_name = expression.get("attribute") == "#uname" \
        and expression.get("value-source", "literal") == "literal"
    if not node or not is_about_name:
        return None
    is_equal = expression.get("value", "").lower() == node.lower()
    return {"eq": is_equal, "ne": not is_equal}.get(expression.get("operation", ""))


def join_layers(layers: Iterable[frozenset[str | None]]) -> frozenset[str | None]:
    """Merge the possible values of several layers, given in order of precedence.

    A layer is a place where a setting can be made, such as a resource, its template or its group. A
    later layer counts only if the setting may be unset in all earlier layers.
    """
    possible: set[str | None] = set()
    for values in layers:
        possible |= values - {None}
        if None not in values:
            return frozenset(possible)
    return frozenset(possible | {None})


def pairs(cib: Cib, attributes: Element) -> Iterator[tuple[str, str]]:
    """Yield the name and value of each nvpair in an attribute set."""
    for child in attributes.findall("nvpair"):
        target = cib.resolved(child)
        if target is None:
            continue
        name = child.get("name") or target.get("name")
        value = target.get("value")
        if name and value is not None:
            yield name, value


def boolean(text: str) -> bool | None:
    """Return the value of a boolean in any of Pacemaker's spellings; None for any other text."""
    word = text.lower()
    return True if word in _TRUE else False if word in _FALSE else None


def score(text: str) -> int:
    """Parse a score, clamped to the range -INFINITY to INFINITY; 0 if it is invalid."""
    word = text.strip().lower()
    if word.lstrip("+-") == "infinity":
        return -INFINITY if word.startswith("-") else INFINITY
    match = re.match(r"[+-]?[0-9]{1,18}", word)
    return max(-INFINITY, min(INFINITY, int(match.group()))) if match else 0


def is_zero(duration: str) -> bool:
    """Return True if a Pacemaker duration ("0", "0s", "10s", "2min") is zero."""
    return durations.seconds(duration) == 0
