# SPDX-License-Identifier: GPL-2.0-or-later
"""The configuration of the cluster (CIB): its nodes, its resources, and which values a setting has.

A setting can have several values at once, as far as this node can know. Pacemaker looks a name up
in several attribute sets: the one with a reserved id first, then by falling score; the first set
that has the name wins. Two sets of the same score that contradict each other are ordered
differently by different versions, and a set with a rule is in force only while the rule holds. So
the functions return the set of all values that a setting can have, with None for "not set".
"""

from __future__ import annotations

import math
import re
from typing import Iterable, Iterator
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from mailha.agent.values import Invalid, Seconds
from mailha.cluster import pacemaker
from mailha.common import errors
from mailha.node.machine import Machine

QUERY = ("/usr/sbin/cibadmin", "--query", "--local", "--scope", "configuration")

LARGEST = 1 << 20
"""Bytes that are read of a child's output; a configuration with 500 resources stays below."""

_FIRST_PAUSE = 0.25
_LONGEST_PAUSE = 2.0
_SHORTEST_ATTEMPT = 3.0

BOOTSTRAP_OPTIONS = "cib-bootstrap-options"
"""Id of the property set that Pacemaker reads before all others."""

INFINITY = 1_000_000
"""PCMK_SCORE_INFINITY of Pacemaker."""

_TRUE = frozenset(("true", "on", "yes", "y", "1"))
_FALSE = frozenset(("false", "off", "no", "n", "0"))

_CLONES = ("clone", "master", "bundle")
_CONTAINERS = ("group", *_CLONES)
_MOST_LEVELS = len(_CONTAINERS)
"""Levels of containers; Pacemaker knows two, a group in a clone."""


class CibUnreadable(errors.Failed):
    """Pacemaker did not hand out its configuration, or handed out something else."""


def read(machine: Machine, timeout: float) -> Cib:
    """Return the configuration, asked for until there is an answer or timeout seconds are over.

    This node's own copy is read (``cibadmin --local``): that needs neither a quorum nor a
    designated controller, and the copy is current when Pacemaker starts a resource, because a node
    is given the cluster's CIB when it joins. The status is left out: in a large cluster it is many
    times larger than the configuration, and does not say whether a node can be fenced.

    One attempt gets at most a third of the time: pacemaker-based may be starting, or busy writing
    to a slow disk, and a hung client must leave room for another one.

    Raises CibUnreadable with the reason of the last attempt.
    """
    deadline = machine.clock.monotonic() + timeout
    pause = _FIRST_PAUSE
    while True:
        left = deadline - machine.clock.monotonic()
        try:
            share = min(left, max(_SHORTEST_ATTEMPT, timeout / 3))
            # Whole tenths, rounded down: the time stands in the message of a child that is late.
            data = pacemaker.ask(machine, QUERY, max(0.1, int(share * 10) / 10))
            if len(data) >= LARGEST:
                raise CibUnreadable(
                    f"the configuration has {LARGEST} bytes or more, which is more than mailha "
                    "reads", remedy="remove what is not needed from it")
            return parse(data)
        except errors.MailhaError as error:
            left = deadline - machine.clock.monotonic()
            if left <= pause:
                raise CibUnreadable(
                    f"cannot read the local CIB: {error.reason}",
                    remedy=error.remedy or "see whether pacemaker-based runs on this node"
                ) from None
        machine.clock.sleep(pause)
        pause = min(pause * 2, _LONGEST_PAUSE)


def parse(data: bytes) -> Cib:
    """Return the configuration in what cibadmin printed, or in what Pacemaker has recorded.

    That is the configuration alone, or a whole CIB.

    Raises CibUnreadable for anything that is not one complete configuration with at least one node.
    """
    remedy = f"look at the output of '{' '.join(QUERY)}'"
    root = document(data, remedy)
    configuration = root.find("configuration") if root.tag == "cib" else root
    if configuration is None or configuration.tag != "configuration":
        raise CibUnreadable(f"the CIB has no configuration, its root is <{root.tag[:40]}>",
                            remedy=remedy)
    cib = Cib(configuration)
    if not cib.nodes():
        raise CibUnreadable("the CIB names no node, so it is not yet the cluster's",
                            remedy="wait until 'crm_mon -1' shows this node online")
    return cib


def document(data: bytes, remedy: str = "") -> Element:
    """Return the root of a CIB in XML. Raises CibUnreadable, with the remedy.

    A document type is refused before parsing: a CIB never has one, and entities are how a small
    document eats all memory.
    """
    # No NUL: in UTF-16 or UTF-32 the search for a document type would look past it.
    if b"\0" in data or b"<!DOCTYPE" in data or b"<!ENTITY" in data:
        raise CibUnreadable("the CIB holds a document type or bytes that no CIB has", remedy=remedy)
    try:
        return ElementTree.fromstring(data)
    except (ElementTree.ParseError, ValueError, LookupError, RecursionError) as error:
        raise CibUnreadable(f"the CIB is not well-formed XML: {error}", remedy=remedy) from None


class Cib:
    """A parsed configuration.

    configuration: the element of that name.
    """

    def __init__(self, configuration: Element) -> None:
        self._configuration = configuration
        self._by_id: dict[str, Element] = {}
        for element in configuration.iter():
            identifier = element.get("id")
            # These carry the id of what they refer to and must not hide it.
            if identifier and element.tag not in ("obj_ref", "resource_ref", "role"):
                self._by_id.setdefault(identifier, element)

    def section(self, name: str) -> list[Element]:
        """Return the children of one section of the configuration, none if it is absent."""
        return self._configuration.findall(f"{name}/*")

    def elements(self, tag: str) -> list[Element]:
        """Return all elements with that tag."""
        return list(self._configuration.iter(tag))

    def by_id(self, identifier: str) -> Element | None:
        """Return the element with that id."""
        return self._by_id.get(identifier)

    def resolved(self, element: Element) -> Element | None:
        """Return what an ``id-ref`` refers to; an element without one is returned itself."""
        reference = element.get("id-ref")
        if reference is None:
            return element
        return self._by_id.get(reference)

    def children(self, parent: Element, tag: str) -> list[Element]:
        """Return the children with that tag in document order, references resolved."""
        found = (self.resolved(child) for child in parent.findall(tag))
        return [element for element in found if element is not None]

    def nodes(self) -> list[Node]:
        """Return the nodes that the cluster knows, remote ones included."""
        return [Node(self, element) for element in self.section("nodes")
                if element.tag == "node" and element.get("uname")]

    def members(self) -> list[Node]:
        """Return the nodes that run Corosync. A remote node is fenced as its connection says."""
        return [node for node in self.nodes() if node.kind == "member"]


class Node:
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
        """Return the permanent node attributes. Transient ones are status, which is not read."""
        return [pair for attributes in self._cib.children(self._element, "instance_attributes")
                for pair in pairs(self._cib, attributes)]


class Resource:
    """One resource that an agent runs.

    identifier: its id. agent: "ocf:mailha:kopano", which is standard, provider and type.
    containers: the ids of the groups and clones that it is in, the outermost first.
    """

    def __init__(self, cib: Cib, primitive: Element, parents: list[Element]) -> None:
        template = cib.by_id(primitive.get("template", ""))
        self.identifier = primitive.get("id", "")
        described = primitive if template is None else template
        self.standard = described.get("class", "")
        self.provider = described.get("provider", "")
        self.type = described.get("type", "")
        self._kind = (self.standard, self.provider, self.type)
        self.agent = ":".join(part for part in self._kind if part)
        self.containers = [element.get("id", "") for element in parents]
        self._cib = cib
        self._layers = [primitive] if template is None else [primitive, template]
        self._parents = parents
        self._clones = [element for element in parents if element.tag in _CLONES]

    def values(self, parameter: str) -> frozenset[str | None]:
        """Return all values that a parameter can have, None for "not set".

        There are several where a rule, the date or the order of two equal sets decides.
        """
        return self._possible_values(self._layers, "instance_attributes", parameter)

    def value(self, parameter: str) -> str:
        """Return the value of a parameter; empty if it is not set, or not certain."""
        return certain(self.values(parameter))

    def parameters(self) -> dict[str, str]:
        """Return the parameters that have one certain value."""
        names = {name for layer in self._layers
                 for attributes in self._cib.children(layer, "instance_attributes")
                 for name, _ in pairs(self._cib, attributes)}
        return {name: value for name in sorted(names) for value in [self.value(name)] if value}

    def meta(self, name: str) -> frozenset[str | None]:
        """Return all values that a meta-attribute can have, None for "not set".

        The resource goes before its template, its group and its clone, and these before the
        defaults.
        """
        nearest = self._possible_values([*self._layers, *reversed(self._parents)],
                                        "meta_attributes", name)
        sets = map(self._cib.resolved, self._cib.section("rsc_defaults"))
        defaults = [each for each in sets if each is not None and each.tag == "meta_attributes"]
        return join_layers([nearest, possible_values(self._cib, defaults, name, agent=self._kind)])

    @property
    def is_stopped(self) -> bool:
        """Whether the administrator keeps it stopped (target-role)."""
        return any((value or "").lower() == "stopped" for value in self.meta("target-role"))

    @property
    def migration_threshold(self) -> int:
        """After how many failures it has to leave a node; 0 for never, or if that is uncertain."""
        text = certain(self.meta("migration-threshold"))
        return int(text) if text.isdigit() else 0

    @property
    def failure_timeout(self) -> float:
        """Seconds after which its failures are forgotten; 0 for never, or if that is uncertain."""
        if any(each.get("on-fail") == "block" for each in self.operations()):
            return 0.0
        try:
            return Seconds(maximum=math.inf).parse(certain(self.meta("failure-timeout")))
        except Invalid:
            return 0.0

    @property
    def is_cloned(self) -> bool:
        """Whether it can run on several nodes at once."""
        return bool(self._clones)

    @property
    def promoted_max(self) -> int:
        """How many of its instances can be promoted at once, 0 if it has no such role."""
        def setting(name: str) -> str:
            return certain(self._possible_values(self._clones, "meta_attributes", name))

        if not any(each.tag == "master" for each in self._clones) \
                and not boolean(setting("promotable")):
            return 0
        most = setting("promoted-max") or setting("master-max")
        return int(most) if most.isascii() and most.isdigit() else 1

    def operations(self) -> list[Element]:
        """Return the elements <op>, those of the resource before those of its template."""
        return [operation for layer in self._layers for each in self._cib.children(
            layer, "operations") for operation in self._cib.children(each, "op")]

    def instance(self, name: str) -> str:
        """Return OCF_RESOURCE_INSTANCE for a name of this resource, with or without ":N".

        crm_mon shows "mail:0" for every clone, but only the instances of a globally unique one are
        called so.

        Raises errors.Failed for an instance of what has none, and for a unique clone without one.
        """
        number = name[len(self.identifier):]
        if not self._clones:
            if number:
                raise errors.Failed(f"'{self.identifier}' is in no clone, so there is no '{name}'",
                                    remedy=f"name '{self.identifier}'")
            return self.identifier
        unique = self._possible_values(self._clones, "meta_attributes", "globally-unique")
        if not any(value is not None and boolean(value) for value in unique):
            return self.identifier
        if not number:
            raise errors.Failed(f"'{self.identifier}' is in a globally unique clone, whose "
                                "instances are resources of their own",
                                remedy=f"name one of them, as in '{name}:0'")
        return name

    def _possible_values(self, layers: list[Element], tag: str, name: str) -> frozenset[str | None]:
        """Return all values of an attribute, the first layer being the strongest."""
        return join_layers(
            possible_values(self._cib, self._cib.children(layer, tag), name, agent=self._kind)
            for layer in layers)


def certain(values: frozenset[str | None]) -> str:
    """Return the only value; empty if it means "not set", or if there are several."""
    return (next(iter(values)) or "") if len(values) == 1 else ""


def every(cib: Cib) -> list[Resource]:
    """Return all resources that an agent runs, in document order."""
    found: list[Resource] = []
    for element in cib.section("resources"):
        _collect(cib, element, [], found)
    return found


def find(cib: Cib, name: str) -> Resource | None:
    """Return the resource of that name, with or without the number of an instance; else None."""
    plain = without_instance(name)
    return next((each for each in every(cib) if each.identifier == plain), None)


def without_instance(name: str) -> str:
    """Return a name without the ":N" of a clone's instance. An id itself never has a colon."""
    stem, colon, number = name.rpartition(":")
    return stem if colon and stem and number.isascii() and number.isdigit() else name


def _collect(cib: Cib, element: Element, parents: list[Element], found: list[Resource]) -> None:
    """Append the resources in one element to found; parents: the containers that it is in."""
    if element.tag == "primitive":
        found.append(Resource(cib, element, parents))
    elif element.tag in _CONTAINERS and len(parents) < _MOST_LEVELS:
        for child in element:
            _collect(cib, child, [*parents, element], found)


def property_values(cib: Cib, name: str) -> frozenset[str | None]:
    """Return all values that a cluster property can have, None for "not set"."""
    sets = [cib.resolved(element) for element in cib.section("crm_config")
            if element.tag == "cluster_property_set"]
    return possible_values(cib, [element for element in sets if element is not None], name,
                           first=BOOTSTRAP_OPTIONS)


def renamed_property_values(cib: Cib, new: str, old: str) -> frozenset[str | None]:
    """Return all values of a property that Pacemaker 3.0.2 gave a new name.

    From 3.0.2 on the new name wins over the old one; before, the new one means nothing. Where the
    version of the controller is unknown both readings count.
    """
    older = property_values(cib, old)
    is_known = knows_new_names(cib)
    if is_known is False:
        return older
    newer = join_layers([property_values(cib, new), older])
    return newer if is_known else newer | older


def knows_new_names(cib: Cib) -> bool | None:
    """Return whether the controller knows the names of Pacemaker 3.0.2; None if that is unknown."""
    version = controller_version(cib)
    return None if version is None else version >= (3, 0, 2)


def controller_version(cib: Cib) -> tuple[int, ...] | None:
    """Return the version of the designated controller, which decides about fencing, if known."""
    values = property_values(cib, "dc-version")
    if len(values) != 1:
        return None
    text = (next(iter(values)) or "").split("-")[0]
    parts = text.split(".")
    if len(parts) < 3 or not all(part.isascii() and part.isdigit() for part in parts[:3]):
        return None
    return tuple(int(part) for part in parts[:3])


def possible_values(cib: Cib, sets: Iterable[Element], name: str, *,
                    agent: tuple[str, str, str] = ("", "", ""), first: str = ""
                    ) -> frozenset[str | None]:
    """Return all values that name can have in these attribute sets, None for "not set".

    sets: elements such as meta_attributes, references resolved. agent: class, provider and type of
    the resource. first: the id of the set that goes before all others.
    """
    ranks: dict[tuple[int, int], list[Element]] = {}
    for attributes in sets:
        ahead = 0 if first and attributes.get("id") == first else 1
        rank = (ahead, -score(attributes.get("score", "0")))
        ranks.setdefault(rank, []).append(attributes)
    found: set[str | None] = set()
    for rank in sorted(ranks):
        certain = False
        for attributes in ranks[rank]:
            values = [value for key, value in pairs(cib, attributes) if key == name]
            in_force = _in_force(cib, attributes, agent)
            if values and in_force is not False:
                found.update(values)
                certain = certain or in_force is True
        if certain:
            return frozenset(found)
    return frozenset(found | {None})


def _in_force(cib: Cib, attributes: Element, agent: tuple[str, str, str]) -> bool | None:
    """Return whether the rule of a set holds; None if that depends on more than the agent.

    Only a rule that names agents is read, as defaults for one class of resources have it.
    """
    for rule in cib.children(attributes, "rule"):
        answers = [all(each.get(name) in (None, have)
                       for name, have in zip(("class", "provider", "type"), agent))
                   for each in rule if each.tag == "rsc_expression"]
        if len(answers) != 1 or len(rule) != 1:
            return None
        if not answers[0]:
            return False
    return True


def join_layers(layers: Iterable[frozenset[str | None]]) -> frozenset[str | None]:
    """Return the values of layers, the strongest first: the next counts where one is not set."""
    found: set[str | None] = set()
    for values in layers:
        found |= values - {None}
        if None not in values:
            return frozenset(found)
    return frozenset(found | {None})


def pairs(cib: Cib, attributes: Element) -> Iterator[tuple[str, str]]:
    """Yield name and value of each nvpair of an attribute set."""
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
    """Return a score, limited to plus and minus INFINITY; what is no score counts as 0."""
    word = text.strip().lower()
    if word.lstrip("+-") == "infinity":
        return -INFINITY if word.startswith("-") else INFINITY
    match = re.match(r"[+-]?[0-9]{1,18}", word)
    return max(-INFINITY, min(INFINITY, int(match.group()))) if match else 0


def is_zero(duration: str) -> bool:
    """Return whether a duration of Pacemaker ("0", "0s", "10s", "2min") is zero."""
    return re.match(r"\s*[+-]?0+\s*[a-z]*\s*$", duration.lower()) is not None
