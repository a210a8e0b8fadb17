# SPDX-License-Identifier: GPL-2.0-or-later
"""Small cluster configurations, and a simulation of Pacemaker's tools."""

from __future__ import annotations

from pathlib import Path
from xml.etree import ElementTree

from fake_machine import FakeMachine, Ran

from mailha.cluster.cib import QUERY
from mailha.cluster.devices import FENCER as FENCER_TOOL
from mailha.cluster.last_node import SCHEDULER
from mailha.cluster.pacemaker import MONITOR, OWN_NAME
from mailha.node.commands import ChildFailed, ChildResult, ChildTimedOut

DATA = Path(__file__).parent / "data" / "cib"
"""Configurations written by crmsh and pcs of Pacemaker 2.1.5, and by pcs and tools of 3.0.0."""

FENCER = {
    "crm_stonith_off.xml": {},
    "crm_template_and_rule.xml": {"alice": "st-alice", "bob": "st-bob"},
    "crm_two_devices.xml": {"alice": "st-alice", "bob": "st-bob"},
    "diskless_sbd.xml": {},
    "pacemaker3_pcs.xml": {"alice": "st-alice", "bob": "st-bob"},
    "pcs_disabled.xml": {"alice": "st-alice"},
    "pcs_host_map.xml": {"alice": "rack", "bob": "rack"},
    "pcs_topology.xml": {"alice": "bmc-alice psu-alice", "bob": "psu-bob"},
}
"""The devices that Pacemaker 2.1.5 listed for each node when queried on the other node."""


def device(name: str, *, targets: str = "", agent: str = "fence_ipmilan", more: str = "",
           target_role: str = "", parameters: str = "") -> str:
    """Return the XML of a fencing device."""
    if targets:
        parameters += f'<nvpair id="{name}-l" name="pcmk_host_list" value="{targets}"/>'
    role = f'<nvpair id="{name}-r" name="target-role" value="{target_role}"/>'
    meta = f'<meta_attributes id="{name}-m">{role}</meta_attributes>' if target_role else ""
    return (f'<primitive id="{name}" class="stonith" type="{agent}">{meta}'
            f'<instance_attributes id="{name}-i">{parameters}</instance_attributes>{more}'
            '</primitive>')


def properties(**values: str) -> str:
    """Return the XML of the bootstrap property set."""
    pairs = "".join(f'<nvpair id="o-{name}" name="{name.replace("_", "-")}" value="{value}"/>'
                    for name, value in values.items())
    return f'<cluster_property_set id="cib-bootstrap-options">{pairs}</cluster_property_set>'


NODES = '<node id="1" uname="alice"/><node id="2" uname="bob"/>'


def configuration(*, options: str = "", resources: str = "", constraints: str = "",
                  nodes: str = NODES, more: str = "") -> bytes:
    """Return a configuration of two nodes."""
    return (f"<configuration><crm_config>{options}</crm_config><nodes>{nodes}</nodes>"
            f"<resources>{resources}</resources><constraints>{constraints}</constraints>"
            f"{more}</configuration>").encode()


BOTH = device("st-alice", targets="alice") + device("st-bob", targets="bob")


class Pacemaker:
    """Pacemaker on a fake machine.

    configuration: the output of cibadmin.
    fencer: the devices by the node that they fence, as "one two".
    nodes: "online", "off" or "lost" by name; a missing node was never seen.
    active: the nodes on which each resource runs.
    failed: exit reasons by resource.
    failed_monitors: the node on which the monitor of a resource has said "not running".
    silent: tools that never respond.
    """

    def __init__(self, machine: FakeMachine, configuration: bytes = b"") -> None:
        self.machine = machine
        self.configuration = configuration
        self.fencer = {}
        self.nodes = {"alice": "online", "bob": "online"}
        self.active = {}
        self.failed = {}
        self.failed_monitors = {}
        self.silent = set()
        for tool in (QUERY[0], FENCER_TOOL, MONITOR[0], OWN_NAME[0], SCHEDULER[0]):
            machine.children.answer([tool], function=self._answer)

    def load(self, name: str) -> Pacemaker:
        """Load a configuration from DATA, and the fencer's replies for it."""
        self.configuration = (DATA / name).read_bytes()
        self.fencer = dict(FENCER[name])
        return self

    def define(self, *names: str) -> None:
        """Make these the only members of the group "mail". They all have the same agent."""
        root = ElementTree.fromstring(self.configuration or configuration(resources=BOTH))
        resources = root.find(".//resources")
        for old in resources.findall("group[@id='mail']"):
            resources.remove(old)
        group = ElementTree.SubElement(resources, "group", id="mail")
        for name in names:
            ElementTree.SubElement(group, "primitive", {"id": name, "class": "ocf"})
        self.configuration = ElementTree.tostring(root)

    def _answer(self, ran: Ran) -> ChildResult:
        tool = ran.argv[0].rpartition("/")[2]
        if tool in self.silent:
            self.machine.clock.sleep(ran.timeout)
            raise ChildTimedOut(f"{tool} did not end within {ran.timeout:g} s", command=ran.argv)
        if "--history" in ran.argv:
            return ChildResult(0, b"<pacemaker-result/>")
        if tool == "stonith_admin":
            return ChildResult(0, self._devices(ran.argv[ran.argv.index("--list") + 1]))
        if tool == "crm_mon":
            return ChildResult(0, self._resources())
        if tool == "crm_simulate":
            return ChildResult(0, self._transition(ElementTree.fromstring(ran.stdin)))
        if tool == "crm_node":
            return ChildResult(0, b"alice\n")
        if "//node_state" in ran.argv:
            return ChildResult(0, self._states())
        if not self.configuration:
            raise ChildFailed("cibadmin exited with code 102", command=ran.argv, exit_code=102)
        return ChildResult(0, self.configuration)

    def _transition(self, draft: ElementTree.Element) -> bytes:
        """Start a resource that has just been banned on another node that is online."""
        bans = draft.findall(".//rsc_location[@score='-INFINITY']")
        bans = [ban for ban in bans if ban.get("id").startswith("mailha-")]
        online = {name for name, state in self.nodes.items() if state == "online"}
        free = sorted(online - {ban.get("node") for ban in bans})
        graph = ElementTree.Element("transition_graph")
        if bans and free:
            actions = ElementTree.SubElement(ElementTree.SubElement(graph, "synapse"), "action_set")
            ElementTree.SubElement(actions, "rsc_op", operation="start", on_node=free[0],
                                   operation_key=f"{bans[0].get('rsc')}_start_0")
        return ElementTree.tostring(graph)

    def _devices(self, node: str) -> bytes:
        answer = ElementTree.Element("pacemaker-result")
        for device in self.fencer.get(node, "").split():
            ElementTree.SubElement(answer, "item", name="device").text = device
        return ElementTree.tostring(answer)

    def _states(self) -> bytes:
        answer = ElementTree.Element("xpath-query")
        for name, state in self.nodes.items():
            ElementTree.SubElement(answer, "node_state", {
                "uname": name, "in_ccm": "true" if state == "online" else "false",
                "expected": "down" if state == "off" else "member"})
        return ElementTree.tostring(answer)

    def _resources(self) -> bytes:
        answer = ElementTree.Element("pacemaker-result")
        for name in {**self.active, **self.failed}:
            resource = ElementTree.SubElement(answer, "resource", id=name, failed="false")
            for node in self.active.get(name, "").split():
                ElementTree.SubElement(resource, "node", name=node)
        for name, reason in self.failed.items():
            ElementTree.SubElement(answer, "failure", op_key=f"{name}_start_0", exitreason=reason)
        for name, node in self.failed_monitors.items():
            ElementTree.SubElement(answer, "failure", op_key=f"{name}_monitor_30000", node=node,
                                   exitcode="7")
        nodes = ElementTree.SubElement(answer, "nodes")
        for name in [name for name, state in self.nodes.items() if state == "lost"]:
            ElementTree.SubElement(nodes, "node", name=name, unclean="true")
        return ElementTree.tostring(answer)
