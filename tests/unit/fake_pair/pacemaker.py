# SPDX-License-Identifier: GPL-2.0-or-later
"""A Pacemaker that keeps a CIB and places resources. It acts at once, and runs no agent.

Clones run on each node, and all other resources together on one node.
"""

from __future__ import annotations

import json
import time

from fake_pair import registry
from fake_pair.registry import on
from lxml import etree

from mailha.cluster import cib
from mailha.sync.settings import SyncPlaces

EMPTY = """<cib crm_feature_set="3.16.2" validate-with="none" admin_epoch="0" epoch="1">
<configuration><crm_config/><nodes/><resources/><constraints/></configuration><status/></cib>"""


class FakeCluster:
    """The state of the cluster. Call place() after changing it by hand.

    cib: the CIB, as an element of lxml.
    active: the node with the mail services, or "".
    online, lost: names of nodes. Nothing moves while a node is lost.
    running: the start time and the Resource, by (resource, node).
    broken: the exit reason with which a start will fail, by (resource, node).
    failures: the same for the starts that have failed. Each bars its node until a cleanup.
    attributes: the transient attributes, by (name, node).
    fenced: the time of the last fencing, by node.
    """

    def __init__(self, pair):
        self._pair = pair
        self.cib = etree.fromstring(EMPTY)
        self.active, self.has_quorum = "", True
        self.online, self.lost = set(), set()
        self.running, self.broken, self.failures = {}, {}, {}
        self.attributes, self.fenced = {}, {}

    @property
    def nodes(self):
        """The names of all nodes."""
        return self.cib.xpath("//nodes/node/@uname")

    @property
    def standby(self):
        """The nodes that are out of service."""
        names = self.cib.xpath("//node[*/nvpair[@name='standby'][@value='on']]/@uname")
        return {*names, *(node for name, node in self.attributes if name == "standby")}

    @property
    def constraints(self):
        """The ids of the constraints."""
        return self.cib.xpath("//constraints/*/@id")

    def configuration(self):
        """Return the configuration as the product parses it."""
        return cib.parse(etree.tostring(self.cib.find("configuration")))

    def places(self, resource):
        """Return the nodes on which a resource, a group or a clone runs."""
        members = self.members(resource)
        return sorted({node for name, node in self.running if name in members})

    def members(self, resource):
        """Return the primitives that a resource consists of."""
        return self.cib.xpath("//primitive[ancestor-or-self::*/@id=$name]/@id", name=resource)

    def modify(self, patch):
        """Merge the XML of a <configuration> into the CIB."""
        merge(self.cib.find("configuration"), etree.fromstring(patch))
        self.place()

    def join(self, machine):
        """Make a node a member."""
        for node in (self._pair.alice, self._pair.bob):
            if node.name not in self.nodes:
                number = "1" if node is self._pair.alice else "2"
                etree.SubElement(self.cib.find(".//nodes"), "node", id=number, uname=node.name)
        self.online.add(machine.name)
        self.lost.discard(machine.name)
        self.place()

    def leave(self, machine, *, is_clean=True):
        """Take a node out of the cluster, with its attributes and failures."""
        if machine.name not in self.online:
            return
        self.online.remove(machine.name)
        if not is_clean:
            self.lost.add(machine.name)
        for table in (self.attributes, self.failures):
            for key in [key for key in table if key[1] == machine.name]:
                del table[key]
        self.place()

    def confirm_fencing(self, node):
        """Record that a node is off."""
        self.fenced[node] = self._pair.clock.wall()
        self.lost.discard(node)
        self.place()

    def place(self):
        """Stop and start resources until they run where they should."""
        usable = sorted(self.online - self.standby)
        chosen, wanted = self._choose(usable), {}
        clones = self.cib.xpath("//clone//primitive/@id")
        now = time.strftime("%Y%m%d%H%M%S", time.gmtime(self._pair.clock.wall()))
        unexpired = f"rule/date_expression[translate(@end, '-: TZ', '') > {now}]"
        everywhere = f"{unexpired} or rule/expression[@operation='defined']"
        banned = self.cib.xpath(f"//rsc_location[{everywhere}]//resource_ref/@id")
        is_unmanaged = self.cib.xpath(f"//rsc_defaults/*[{unexpired}]/nvpair[@name='is-managed']")
        self.active = ""
        for resource in cib.all_resources(self.configuration()):
            name = resource.identifier
            if resource.is_stopped or name in banned:
                continue
            if name in clones:
                wanted.update({(name, node): resource for node in usable})
            elif resource.agent.startswith("stonith:"):
                allowed = [node for node in usable if node not in name]
                wanted.update({(name, node): resource for node in allowed[:1]})
            elif chosen:
                wanted[name, chosen] = resource
                self.active = chosen
        for key in reversed(list(self.running)):
            if is_unmanaged and key[1] in self.online:
                continue
            if key not in wanted or wanted[key].parameters() != self.running[key][1].parameters():
                self._notify("stop", key[1], self.running.pop(key)[1])
        for key, resource in wanted.items():
            if key in self.running or key in self.failures:
                continue
            if key in self.broken:
                self.failures[key] = self.broken[key]
                self.place()
                return
            self.running[key] = (self._pair.clock.wall(), resource)
            self._notify("start", key[1], resource)

    def probe(self, name):
        """Record the present parameters as those with which a resource is running."""
        for key, (since, _) in list(self.running.items()):
            if key[0] == name:
                self.running[key] = (since, cib.find(self.configuration(), name))

    def _choose(self, usable):
        barred = {node for _, node in self.failures}
        moved_to = self.cib.xpath("//*[starts-with(@id, 'cli-prefer-')]/expression/@value")
        preferred = self.cib.xpath("//rsc_location[@score > 0]/@node")
        only = self.cib.xpath(
            "//rule[@score='-INFINITY']/expression[@attribute='#uname'][@operation='ne']/@value"
        )
        candidates = only or [*moved_to, self.active, *preferred, *usable]
        for node in [self.active] if self.lost else candidates:
            if self.has_quorum and node in usable and node not in barred:
                return str(node)
        return ""

    def _notify(self, action, node, resource):
        machine = self._pair.machines[node]
        if machine.is_up:
            with machine.process():
                registry.notify((action, resource.agent), machine, resource)

    def update_status(self):
        """Write the state of each node to the CIB. Every resource has been probed."""
        status = self.cib.find("status")
        status.clear()
        for node in self.cib.iterfind(".//nodes/node"):
            name = node.get("uname")
            is_online = name in self.online
            state = _add(status, "node_state", **node.attrib, in_ccm=is_online)
            state.set("crmd", "online" if is_online else "offline")
            state.set("join", "member" if is_online else "down")
            state.set("expected", "member" if is_online or name in self.lost else "down")
            history = _add(_add(state, "lrm"), "lrm_resources")
            for resource in self.cib.xpath("//primitive/@id"):
                probe = {"id": f"{resource}_last_0", "operation": "monitor", "op-status": 0}
                _add(_add(history, "lrm_resource", id=resource), "lrm_rsc_op", **probe)

    def monitor(self):
        """Return the XML of crm_mon."""
        root = etree.Element("pacemaker-result")
        _add(_add(root, "summary"), "current_dc", present=True, with_quorum=self.has_quorum)
        nodes, resources = _add(root, "nodes"), _add(root, "resources")
        history, elements = _add(root, "node_history"), {}
        for name in self.cib.xpath("//primitive/@id"):
            elements[name] = _add(resources, "resource", id=name, role="Stopped", active=False)
        for node in self.nodes:
            names = [name for name, place in self.running if place == node]
            state = {"online": node in self.online, "unclean": node in self.lost}
            state.update(standby=node in self.standby, resources_running=len(names))
            _add(nodes, "node", name=node, **state)
            own_history = _add(history, "node", name=node)
            for name in names:
                since, resource = self.running[name, node]
                elements[name].attrib.update(
                    {"role": "Started", "active": "true", "resource_agent": resource.agent}
                )
                _add(elements[name], "node", name=node)
                operations = _add(own_history, "resource_history", id=name)
                start = _add(operations, "operation_history", task="start", rc=0)
                start.set("last-rc-change", time.ctime(since))
        failures, fencings = _add(root, "failures"), _add(root, "fence_history")
        for (name, node), reason in self.failures.items():
            key = f"{name}_start_0"
            _add(failures, "failure", op_key=key, node=node, exitcode=1, exitreason=reason)
            counts = {"fail-count": 1000000, "migration-threshold": 1000000}
            _add(history.find(f"node[@name='{node}']"), "resource_history", id=name, **counts)
        for name, node in self.running:
            if reason := pause_of(self._pair.machines[node], name):
                key = f"{name}_monitor_30000"
                _add(failures, "failure", op_key=key, node=node, exitcode=190, exitreason=reason)
        for node, moment in self.fenced.items():
            event = _add(fencings, "fence_event", target=node, action="reboot", status="success")
            event.set("completed", time.strftime("%F %TZ", time.gmtime(moment)))
        return etree.tostring(root)


def pause_of(machine, resource):
    """Return why a resource of config-sync is paused on a machine, or ""."""
    path = f"{SyncPlaces(resource).state_directory}/paused"
    return json.loads(machine.read(path))["reason"] if machine.files.exists(path) else ""


def _add(parent, tag, **attributes):
    element = etree.SubElement(parent, tag)
    for name, value in attributes.items():
        element.set(name, str(value).lower() if isinstance(value, bool) else str(value))
    return element


def merge(element, patch):
    """Merge attributes and children into an element, as `cibadmin --modify` does."""
    for name, value in patch.attrib.items():
        element.set(name, str(int(element.get(name)) + 1) if value == f"{name}++" else value)
    for child in patch:
        same = [old for old in element.findall(child.tag) if old.get("id") == child.get("id")]
        merge(same[0] if same else etree.SubElement(element, child.tag), child)


@on("start", "pacemaker.service")
def join(machine):
    machine.systemd.start("corosync.service")
    machine.pair.cluster.join(machine)


@on("stop", "pacemaker.service")
def leave(machine):
    machine.pair.cluster.leave(machine)


@on("stop", "corosync.service")
def stop_pacemaker(machine):
    machine.systemd.stop("pacemaker.service")


@on("start", "ocf:heartbeat:IPaddr2")
def add_address(machine, resource):
    machine.sockets.addresses.add(resource.value("ip"))


@on("stop", "ocf:heartbeat:IPaddr2")
def remove_address(machine, resource):
    machine.sockets.addresses.discard(resource.value("ip"))


@on("start", "ocf:heartbeat:Filesystem")
def mount(machine, resource):
    machine.files.make_directory(resource.value("directory"))
    machine.mount(resource.value("directory"), source=resource.value("device"))


@on("stop", "ocf:heartbeat:Filesystem")
def unmount(machine, resource):
    machine.unmount(resource.value("directory"))
