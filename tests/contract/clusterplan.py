# SPDX-License-Identifier: GPL-2.0-or-later
"""Helpers that convert a CIB to a comparable form, and read the scheduler's plan.

Everything runs on a CIB in a file. No cluster is needed, and none is touched.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Dict, FrozenSet, List, Sequence, Set, Tuple
from xml.etree import ElementTree

from twonode.sandbox import Sandbox

NODES = ("bob", "alice")

LIMIT = 60.0
"""Seconds that one command on a CIB file may take; crm takes two on an idle machine."""

OLD_ROLES = {"Master": "Promoted", "Slave": "Unpromoted"}

Edges = Dict[str, Set[str]]


def empty_cib(machine: Sandbox, nodes: Sequence[str] = NODES) -> str:
    """Return the newest empty CIB of this Pacemaker, with the nodes online and nothing run yet.

    Without the node states, the scheduler treats the nodes as lost and warns.
    """
    cib = ElementTree.fromstring(machine.run(
        ["cibadmin", "--empty"], timeout=LIMIT, check=True).stdout)
    cib.set("have-quorum", "1")
    for number, name in enumerate(nodes, start=1):
        ElementTree.SubElement(_find(cib, "configuration/nodes"), "node",
                               id=str(number), uname=name)
        ElementTree.SubElement(_find(cib, "status"), "node_state", {
            "id": str(number), "uname": name, "in_ccm": "true", "crmd": "online",
            "join": "member", "expected": "member", "crm-debug-origin": "test"})
    return ElementTree.tostring(cib, encoding="unicode")


def meaning(cib: str) -> Dict[str, object]:
    """Return a CIB's content without tool-specific details: ids, order and old role names."""
    root = ElementTree.fromstring(cib)
    resources = _find(root, "configuration/resources")
    constraints = _find(root, "configuration/constraints")
    return {
        "primitives": {item.get("id"): _primitive(item) for item in resources.iter("primitive")},
        "groups": {item.get("id"): [member.get("id") for member in item.iter("primitive")]
                   for item in resources.iter("group")},
        "clones": {item.get("id"): ([child.get("id") for child in item.iter("primitive")],
                                    _values(item, "meta_attributes"))
                   for item in resources.iter("clone")},
        "locations": {(item.get("rsc"), item.get("node"), item.get("score"), _rule(item))
                      for item in constraints.iter("rsc_location")},
        "orders": {(item.get("id"), item.get("first"), item.get("first-action", "start"),
                    item.get("then"), item.get("then-action", item.get("first-action", "start")),
                    item.get("kind", "Mandatory")) for item in constraints.iter("rsc_order")},
        "colocations": {(item.get("id"), item.get("rsc"), _role(item, "rsc-role"),
                         item.get("with-rsc"), _role(item, "with-rsc-role"), item.get("score"))
                        for item in constraints.iter("rsc_colocation")},
        "levels": {(item.get("target"), item.get("index"), item.get("devices"))
                   for item in root.iter("fencing-level")},
        "alerts": {(item.get("path"), *_values(item, "instance_attributes").items(),
                    *(recipient.get("value") for recipient in item.iter("recipient")))
                   for item in root.iter("alert")},
        "properties": _values(_find(root, "configuration/crm_config"), "cluster_property_set"),
        "defaults": _values(_find(root, "configuration/rsc_defaults"), "meta_attributes"),
    }


def parameters(cib: str, resource: str) -> Dict[str, str]:
    """Return the parameters that a CIB gives to a primitive."""
    for item in ElementTree.fromstring(cib).iter("primitive"):
        if item.get("id") == resource:
            return _values(item, "instance_attributes")
    raise KeyError(resource)


@dataclass(frozen=True)
class Plan:
    """What the scheduler would do, and the CIB as it is after that.

    before: action -> the actions that may only begin after it. Actions are named as Pacemaker
    does, "mysql_fs_start_0 bob"; fencing is "stonith 'reboot' bob".
    """

    before: Edges
    actions: FrozenSet[str]
    after: str

    def placed(self, action: str, resource: str) -> str:
        """Return the one node on which `resource` gets `action`."""
        nodes = self.all_placed(action, resource)
        assert len(nodes) == 1, f"{action} of {resource} is planned on {nodes}"
        return nodes.pop()

    def all_placed(self, action: str, resource: str) -> Set[str]:
        """Return all nodes on which `resource` gets `action`."""
        return {name.rpartition(" ")[2] for name in self.actions
                if name.startswith(f"{resource}_{action}_0 ")}

    def changed(self) -> Set[str]:
        """Return what is started, stopped, promoted or demoted, as "resource action"."""
        return {" ".join(match.groups()) for match in
                (re.match(r"(.+?)(?::\d+)?_(start|stop|promote|demote)_0 ", name)
                 for name in self.actions) if match}

    def fenced(self) -> Set[str]:
        """Return the nodes that are fenced."""
        return {name.rpartition(" ")[2] for name in self.actions if name.startswith("stonith '")}

    def in_order(self, *actions: str) -> bool:
        """Return True if each action can begin only after the previous one."""
        return all(action in self.actions for action in actions) and all(
            later in self._reach(earlier) for earlier, later in zip(actions, actions[1:]))

    def _reach(self, start: str) -> Set[str]:
        reached: Set[str] = set()
        ahead = [start]
        while ahead:
            for name in self.before.get(ahead.pop(), set()) - reached:
                reached.add(name)
                ahead.append(name)
        return reached


def plan(machine: Sandbox, cib: str, *event: str) -> Plan:
    """Return what the scheduler does with `cib` after an event.

    event: options of crm_simulate, such as "--node-fail", "bob".
    """
    write(machine, "/before.xml", cib)
    machine.run(["crm_simulate", "--xml-file", "/before.xml", "--simulate", "--save-dotfile",
                 "/plan.dot", "--save-output", "/after.xml", *event], timeout=LIMIT, check=True)
    edges, actions = _graph(machine.path("/plan.dot").read_text())
    return Plan(edges, frozenset(actions), machine.path("/after.xml").read_text())


def write(machine: Sandbox, path: str, text: str) -> None:
    """Write a file of the machine."""
    machine.path(path).write_text(text)


def with_attributes(cib: str, attributes: Dict[str, str]) -> str:
    """Return the CIB with node attributes on every node, as agents set them: DRBD's scores."""
    root = ElementTree.fromstring(cib)
    for node in root.iter("node"):
        names = "-".join([node.get("uname", ""), *attributes])
        group = ElementTree.SubElement(node, "instance_attributes", id=f"{names}-own")
        for name, value in attributes.items():
            ElementTree.SubElement(group, "nvpair", id=f"{names}-{name}", name=name, value=value)
    return ElementTree.tostring(root, encoding="unicode")


def with_meta(cib: str, resource: str, name: str, value: str) -> str:
    """Return the CIB with a meta attribute of a primitive set to another value."""
    root = ElementTree.fromstring(cib)
    item = next(item for item in root.iter("primitive") if item.get("id") == resource)
    group = item.find("meta_attributes")
    if group is None:
        group = ElementTree.Element("meta_attributes", id=f"{resource}-meta")
        item.insert(0, group)
    for old in group.findall("nvpair"):
        if old.get("name") == name:
            group.remove(old)
    ElementTree.SubElement(group, "nvpair", id=f"{resource}-meta-{name}", name=name, value=value)
    return ElementTree.tostring(root, encoding="unicode")


def _graph(dot: str) -> Tuple[Edges, List[str]]:
    """Parse the scheduler's graph. Dashed actions are not executed, and are skipped."""
    edges: Edges = {}
    actions: List[str] = []
    for line in dot.splitlines():
        edge = re.match(r'\s*"(.+)" -> "(.+)" \[ style = bold\]', line)
        node = re.match(r'\s*"([^"]+)" \[ style=bold', line)
        if edge:
            edges.setdefault(edge.group(1), set()).add(edge.group(2))
        elif node:
            actions.append(node.group(1))
    assert actions or not edges, "the scheduler's graph has another form than this test reads"
    return edges, actions


def _primitive(item: ElementTree.Element) -> Tuple[object, ...]:
    of_resource, operations = _values(item, "instance_attributes"), set()
    for operation in item.iter("op"):
        own = _values(operation, "instance_attributes")
        if "check_link_status" in own:      # crmsh accepts it only there for an older agent
            of_resource["check_link_status"] = own.pop("check_link_status")
        operations.add((operation.get("name"), operation.get("interval"), operation.get("timeout"),
                        operation.get("on-fail"), _role(operation, "role"),
                        tuple(sorted(own.items()))))
    return (item.get("class"), item.get("provider"), item.get("type"),
            of_resource, _values(item, "meta_attributes"), operations)


def _rule(location: ElementTree.Element) -> Tuple[object, ...]:
    """Return the rules of a location constraint as (score, boolean-op, conditions)."""
    return tuple((rule.get("score"), rule.get("boolean-op"), frozenset(
        (expression.get("attribute"), expression.get("operation"), expression.get("value"))
        for expression in rule))
        for rule in location.iter("rule"))


def _role(item: ElementTree.Element, attribute: str) -> str:
    role = item.get(attribute, "Started")
    return OLD_ROLES.get(role, role)


def _values(item: ElementTree.Element, kind: str) -> Dict[str, str]:
    """Return the pairs of an element's own sets of one kind, not of the elements inside it."""
    return {pair.get("name", ""): pair.get("value", "")
            for group in item.findall(kind) for pair in group.findall("nvpair")}


def _find(item: ElementTree.Element, path: str) -> ElementTree.Element:
    element = item.find(path)
    assert element is not None, f"the CIB has no {path}"
    return element
