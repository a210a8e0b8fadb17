# SPDX-License-Identifier: GPL-2.0-or-later
"""Stand-ins for Pacemaker's command line tools."""

from __future__ import annotations

import copy
import functools

from fake_pair.pacemaker import EMPTY, merge
from fake_pair.registry import failure, program, script
from lxml import etree

from mailha.cluster.devices import configured_devices
from mailha.steps import transitions

NOT_CONNECTED = failure(102, "Could not connect to the CIB: Transport endpoint is not connected")
NO_SUCH_OBJECT = failure(105, "No such device or address")


def connected(function):
    """Make a stand-in of function(cluster, machine, command), which needs a running Pacemaker."""

    @functools.wraps(function)
    def stand_in(machine, command):
        if machine.name not in machine.pair.cluster.online:
            return NOT_CONNECTED
        return function(machine.pair.cluster, machine, command)

    return stand_in


@program("crm_mon", "--version")
def version(machine, command):
    return "Pacemaker 2.1.5\n"


@program("crm_mon")
@connected
def crm_mon(cluster, machine, command):
    return cluster.monitor() if command.has("--output-as=xml") else NotImplemented


@program("crm_node", "--name")
@connected
def own_name(cluster, machine, command):
    return f"{machine.name}\n"


@script(transitions.SNAPSHOT)
@connected
def snapshot(cluster, machine, command):
    machine.clock.sleep(1)
    return "<snapshot/>"


@program("cibadmin")
def cibadmin(machine, command):
    cluster, draft = machine.pair.cluster, command.environment.get("CIB_file")
    if command.has("--empty"):
        return EMPTY
    if not draft and machine.name not in cluster.online:
        return NOT_CONNECTED
    if command.value("--scope") != "configuration":
        cluster.update_status()
    root = etree.fromstring(machine.read(draft)) if draft else cluster.cib
    selected = root.xpath(command.value("--xpath") or f"//{command.value('--scope') or 'cib'}")
    if command.has("--query"):
        return _query(selected)
    result = _change(selected, command)
    if draft:
        machine.write(draft, etree.tostring(root), 0o600)
    else:
        cluster.place()
    return result


def _query(selected):
    if not selected:
        return NO_SUCH_OBJECT
    if len(selected) == 1:
        return etree.tostring(selected[0])
    matches = etree.Element("xpath-query")
    matches.extend(map(copy.deepcopy, selected))
    return etree.tostring(matches)


def _change(selected, command):
    text = command.value("--xml-text") or command.stdin
    patch = etree.fromstring(text) if text else None
    matches = selected
    if text and selected:
        matches = [old for old in selected[0].iter(patch.tag) if old.get("id") == patch.get("id")]
    if command.has("--delete", "--delete-all"):
        return _remove(matches)
    if not command.has("--modify", "--replace", "--create"):
        return NotImplemented
    if not matches and selected and command.has("--create", "--allow-create"):
        return selected[0].append(patch)
    if not matches:
        return NO_SUCH_OBJECT
    if command.has("--replace"):
        matches[0].clear()
    return merge(matches[0], patch)


def _remove(elements):
    for element in elements:
        element.getparent().remove(element)


def _set_pair(parent, tag, name, value, set_id=""):
    """Set a name in a set of attributes. "" deletes it."""
    _remove(parent.xpath(f"{tag}/nvpair[@name=$name]", name=name))
    if value:
        set_id = set_id or f"{parent.get('id')}-{tag}"
        patch = etree.Element(parent.tag)
        pairs = etree.SubElement(patch, tag, id=set_id)
        etree.SubElement(pairs, "nvpair", id=f"{set_id}-{name}", name=name, value=value)
        merge(parent, patch)


def _get_pair(parent, tag, name):
    values = parent.xpath(f"{tag}/nvpair[@name=$name]/@value", name=name)
    return f"{values[0]}\n" if values else NO_SUCH_OBJECT


@program("crm_attribute")
@connected
def crm_attribute(cluster, machine, command):
    name, node = command.value("--name"), command.value("--node")
    is_change = command.has("--update", "--delete")
    if command.value("--lifetime") == "reboot":
        if is_change:
            return attrd_updater(machine, command)
        return cluster.attributes.get((name, node or machine.name), NO_SUCH_OBJECT)
    if node:
        parent = cluster.cib.find(f".//nodes/node[@uname='{node}']")
        tag, set_id = "instance_attributes", f"nodes-{parent.get('id')}"
    else:
        parent, tag = cluster.cib.find(".//crm_config"), "cluster_property_set"
        set_id = command.value("--set-name") or "cib-bootstrap-options"
    if not is_change:
        return _get_pair(parent, tag, name)
    _set_pair(parent, tag, name, command.value("--update"), set_id)
    if identifier := command.value("--id"):
        parent.find(f"{tag}/nvpair[@name='{name}']").set("id", identifier)
    return cluster.place()


@program("attrd_updater")
@connected
def attrd_updater(cluster, machine, command):
    name, node = command.value("--name"), command.value("--node") or machine.name
    if command.has("--query"):
        lines = []
        for (known, host), value in cluster.attributes.items():
            if known == name and (host == node or command.has("--all")):
                lines.append(f'name="{name}" host="{host}" value="{value}"\n')
        return "".join(lines) or NO_SUCH_OBJECT
    if command.has("--delete"):
        cluster.attributes.pop((name, node), None)
    else:
        cluster.attributes[name, node] = command.value("--update")
    return cluster.place()


@program("crm_resource")
@connected
def crm_resource(cluster, machine, command):
    name, node = command.value("--resource"), command.value("--node")
    element = cluster.cib.find(f".//resources//*[@id='{name}']")
    tag = "meta_attributes" if command.has("--meta") else "instance_attributes"
    if name and element is None:
        return NO_SUCH_OBJECT
    if command.has("--locate"):
        return "\n".join(cluster.places(name))
    if command.has("--get-parameter"):
        return _get_pair(element, tag, command.value("--get-parameter"))
    if parameter := command.value("--set-parameter", "--delete-parameter"):
        _set_pair(element, tag, parameter, command.value("--parameter-value"))
    elif command.has("--move"):
        if node in cluster.places(name):
            return failure(108, "Error performing operation: Requested item already exists")
        cluster.modify(_preference(name, node))
    elif command.has("--clear"):
        _remove(cluster.cib.findall(f".//rsc_location[@id='cli-prefer-{name}']"))
    elif command.has("--cleanup", "--refresh"):
        if command.has("--refresh"):
            cluster.probe(name)
        for resource, place in list(cluster.failures):
            if node in ("", place) and (not name or resource in cluster.members(name)):
                del cluster.failures[resource, place]
    else:
        return NotImplemented
    return cluster.place()


def _preference(name, node):
    return f"""<configuration><constraints><rsc_location id="cli-prefer-{name}" rsc="{name}">
<rule id="cli-prefer-rule-{name}" score="INFINITY" boolean-op="and">
<expression id="cli-prefer-expr-{name}" attribute="#uname" operation="eq" value="{node}"/>
<date_expression id="cli-prefer-lifetime-end-{name}" operation="lt" end="2100-01-01"/>
</rule></rsc_location></constraints></configuration>"""


@program("stonith_admin")
@connected
def stonith_admin(cluster, machine, command):
    if command.has("--history"):
        return cluster.monitor()
    if command.has("--confirm"):
        return cluster.confirm_fencing(command.value("--confirm"))
    if not command.has("--list"):
        return NotImplemented
    configuration, reply = cluster.configuration(), etree.Element("pacemaker-result")
    for node in configuration.members():
        if node.name == command.value("--list"):
            for device in configured_devices(configuration, node):
                etree.SubElement(reply, "item", name="device").text = device
    return etree.tostring(reply)


@program("corosync-cfgtool", "-s")
def links(machine, command):
    return "LINK ID 0 udp\n"
