# SPDX-License-Identifier: GPL-2.0-or-later
"""Find which fencing device fences which node, and whether its success proves the node is off.

Pacemaker's fencer reports which devices this node would use (:func:`usable_devices`). The rest
comes from the configuration: the fencing topology, the watchdog, and agents that report success
without powering anything off.
"""

from __future__ import annotations

import contextlib
import re
from typing import Collection, Iterator, Mapping, NamedTuple

from mailha.cluster import device_parameters, pacemaker, secrets, watchdog
from mailha.cluster.cib import (Cib, CibNode, Resource, all_resources, boolean, is_zero,
                                property_values)
from mailha.cluster.device_parameters import ADDRESS
from mailha.cluster.fence_agents import BMC_DEVICE, LISTS_NO_NAMES, PLUG, FencingMethod, method_of
from mailha.common import errors
from mailha.node.machine import Machine

FENCER = "/usr/sbin/stonith_admin"

QUERY_TIMEOUT = 5.0
"""Timeout for one fencer query, in seconds. The fencer may sleep 1 s before retrying a device."""

PAUSE = 1.0
"""Pause between fencer queries, in seconds."""

WATCHDOG_AGENT = "fence_watchdog"
"""The pseudo-agent whose only purpose is to list the nodes that use diskless SBD."""

HiddenAddresses = Mapping[str, Mapping[str, str]]
"""Values by device and parameter. They must not appear in any output."""

_CHARACTER_CLASSES = {
    "alpha": "a-zA-Z", "digit": "0-9", "alnum": "a-zA-Z0-9", "lower": "a-z", "upper": "A-Z",
    "xdigit": "0-9a-fA-F", "space": r"\s", "blank": r" \t", "punct": r"!-/:-@\[-`{-~"}
"""POSIX character classes, which Python's regular expressions do not support."""


class Device(NamedTuple):
    """A configured fencing device.

    name: the resource id.
    agent: the fence agent, such as "fence_ipmi".
    nodes: the nodes that it fences, in lower case; None if the configuration does not list them.
    node: the 'node' parameter in lower case if the agent fences only one node, and the CIB
        shows the value; otherwise "".
    is_stopped: True if the administrator has disabled the device.
    listed: the nodes that an agent of cluster-glue lists when Pacemaker queries it, in lower case.
    """

    name: str
    agent: str
    nodes: frozenset[str] | None
    node: str
    is_stopped: bool
    listed: frozenset[str] = frozenset()

    @property
    def method(self) -> FencingMethod:
        """How the device fences."""
        return method_of(self.agent)

    @property
    def why_unproven(self) -> str:
        """Why success of this device does not prove that the node is off; "" if it does."""
        return self.method.unproven

    @property
    def names_no_node(self) -> bool:
        """True if the configuration does not say which node the device is for."""
        return self.nodes is None and not self.node

    def may_fence(self, node: str) -> bool:
        """Return True unless the configuration excludes the node from this device."""
        return self.nodes is None or node.lower() in self.nodes

    def is_used_for(self, node: str) -> bool:
        """Return True if Pacemaker uses the device for a node.

        If the configuration lists no nodes, Pacemaker asks the agent for a list. If the agent
        offers none, Pacemaker queries its status, and any reply means that the device is used.
        """
        if self.nodes is not None:
            return self.may_fence(node)
        if self.listed:
            return node.lower() in self.listed
        return self.agent not in LISTS_NO_NAMES


def devices(cib: Cib) -> dict[str, Device]:
    """Return the fencing devices by id, except fence_watchdog. They are the same on each node."""
    by_name = {}
    for resource in all_resources(cib.on("")):
        standard, _, agent = resource.agent.partition(":")
        if standard.lower() == "stonith" and agent != WATCHDOG_AGENT:
            node = resource.value("node").lower() if method_of(agent).one_node else ""
            if node == secrets.PLACEHOLDER:
                node = ""
            hosts = resource.value("hostlist") or resource.value("hostname")
            listed = frozenset(re.findall(r"[^\s,;:]+", hosts.lower()))
            by_name[resource.identifier] = Device(
                resource.identifier, agent, _nodes_of(resource), node, resource.is_stopped, listed)
    return by_name


def _nodes_of(device: Resource) -> frozenset[str] | None:
    """Return the nodes that a device fences, in lower case; None if there is no static list."""
    names = set(re.split(r"[\s,;]+", device.value("pcmk_host_list").lower()))
    names |= hosts_of_map(device.value("pcmk_host_map").lower()).keys()
    names.discard("")
    check = device.value("pcmk_host_check").lower() or "static-list"
    return frozenset(names) if names and check == "static-list" else None


def hosts_of_map(text: str) -> dict[str, str]:
    """Map each node to its name on the device, given a pcmk_host_map ("bob:3;alice:4")."""
    return {words[0]: words[-1] for entry in re.split(r"[;\s]+", text) if entry
            for words in [re.split("[=:]", entry, maxsplit=1)]}


def shared_addresses(cib: Cib, hidden: HiddenAddresses = {}) -> Iterator[tuple[str, str, str]]:
    """Yield each pair of devices that use the same BMC for different nodes, with its address.

    A device is left out if its address is unknown; see device_parameters.unknown_names().

    hidden: the result of hidden_addresses().
    """
    by_name = devices(cib)
    by_address: dict[tuple[str, ...], str] = {}
    for resource in all_resources(cib):
        name = resource.identifier
        if name not in by_name or by_name[name].method.kind != BMC_DEVICE:
            continue
        values = {**resource.parameters(), **hidden.get(name, {})}
        parameter = next((parameter for parameter in ADDRESS if parameter in values), "")
        selectors = _machine_selectors(by_name[name])
        machine = tuple(values.get(selector, "") for selector in (parameter, *selectors))
        has_rule = any(resource.varies(selector) for selector in selectors)
        if not parameter or has_rule or secrets.PLACEHOLDER in machine:
            continue
        first = by_address.setdefault(machine, name)
        nodes, first_nodes = by_name[name].nodes, by_name[first].nodes
        if nodes and first_nodes and nodes.isdisjoint(first_nodes):
            is_hidden = any(parameter in hidden.get(device, {}) for device in (first, name))
            yield first, name, "which is in cibsecret" if is_hidden else values[parameter]


def _machine_selectors(device: Device) -> list[str]:
    """Return the parameters that tell apart several machines at the same device address."""
    selectors = [*device.method.addressed_by, *device.method.chosen_by]
    if set(PLUG) <= set(device.method.chosen_by):
        selectors.append("pcmk_host_map")       # Pacemaker takes the plug from it
    return selectors


def hidden_addresses(machine: Machine, cib: Cib) -> HiddenAddresses:
    """Return the parts of the devices' addresses that are in `cibsecret`, and can be read here."""
    by_name = devices(cib)
    hidden: dict[str, dict[str, str]] = {}
    for resource in all_resources(cib):
        name = resource.identifier
        if name not in by_name:
            continue
        for parameter in (*ADDRESS, *_machine_selectors(by_name[name])):
            if resource.value(parameter) == secrets.PLACEHOLDER:
                # device_parameters.unusable_secrets() reports the errors.
                with contextlib.suppress(errors.MailhaError):
                    value = secrets.read(machine, name, parameter)
                    hidden.setdefault(name, {})[parameter] = value
    return hidden


# Which devices would be used for a node

def usable_devices(machine: Machine, cib: Cib, node: CibNode, timeout: float) -> frozenset[str]:
    """Return the ids of the devices that Pacemaker would use to fence another node.

    The fencer lists only the devices that this node can use. With three or more nodes, another node
    may do the fencing, so all devices that are configured for the target are included as well.

    Raises errors.Failed if the fencer does not answer in time.
    """
    configured = devices(cib)
    usable = _ask_fencer(machine, node.name, timeout) if configured else frozenset()
    if len(cib.members()) > 2:
        return usable | configured_devices(cib, node)
    return usable


def configured_devices(cib: Cib, node: CibNode) -> frozenset[str]:
    """Return the ids of the devices that any node may use to fence the given node."""
    return frozenset(name for name, device in devices(cib).items()
                     if device.may_fence(node.name) and not device.is_stopped)


def _ask_fencer(machine: Machine, node: str, timeout: float) -> frozenset[str]:
    """Return the ids of the devices that this node would use to fence another node.

    The state of a device is never queried (``--query``). That query is queued behind the device's
    other actions, which can take over 40 s if a BMC does not respond.

    If the list is empty, the query is repeated once, because the fencer opens its socket before it
    has loaded the devices.

    Raises errors.Failed if the fencer does not answer in time.
    """
    command = (FENCER, "--output-as=xml", "--list", node, "--timeout", "3")
    deadline = machine.clock.monotonic() + timeout
    is_retry = False
    while True:
        remaining = deadline - machine.clock.monotonic()
        try:
            answer = pacemaker.query_xml(machine, command, max(1.0, min(remaining, QUERY_TIMEOUT)))
            names = frozenset((item.text or "").strip() for item in answer.iter("item")
                              if item.get("name") == "device")
            if names or is_retry:
                return names
            is_retry = True
        except errors.MailhaError as error:
            remaining = deadline - machine.clock.monotonic()
            if remaining <= PAUSE:
                raise errors.Failed(
                    f"Pacemaker's fencer does not answer: {error.reason}",
                    remedy="check that pacemaker-fenced is running on this node") from None
        machine.clock.sleep(PAUSE)


# Whether the devices really power the node off

def ways_to_fence(cib: Cib, node: CibNode, usable: Collection[str]) -> list[list[Device]]:
    """Return the ways to fence the node. Each way is a list of devices that must all succeed.

    With a fencing topology, each level is a way, provided that all its devices are usable. Without
    one, each usable device is a way. The "watchdog" level is left out, because it has no device;
    see :func:`has_watchdog`.

    usable: the devices that would be used for the node if there were no topology.
    """
    by_name = devices(cib)
    topology = levels(cib, node)
    ways = [names for names in topology if names] if topology \
        else [[name] for name in sorted(usable)]
    return [[by_name[name] for name in names] for names in ways
            if all(name in usable and name in by_name for name in names)]


def powers_off(way: list[Device]) -> bool:
    """Return True if the node is really off after all these devices have reported success."""
    return any(not device.why_unproven for device in way)


def why_not_fenced(cib: Cib, node: CibNode, usable: Collection[str], failed: Mapping[str, str]
                   ) -> str:
    """Return why the node cannot be fenced, as the end of a sentence.

    usable: see :func:`ways_to_fence`.
    failed: the devices that are not running, each with the reason for its failure.
    """
    by_name = devices(cib)
    for name, device in by_name.items():
        if not device.may_fence(node.name):
            continue
        if name in failed:
            reason = f" ({failed[name]})" if failed[name] else ""
            return f"its device '{name}' has failed{reason}"
        if device.is_stopped:
            return f"its device '{name}' ({device.agent}) is stopped (target-role)"
        if device.why_unproven:
            return f"its device '{name}' ({device.agent}) {device.why_unproven}"
        if name not in usable and device.method.one_node and device.names_no_node:
            return f"device '{name}' names no node (set node and pcmk_host_list)"
        if name not in usable:
            return f"no other node may use its device '{name}' (location constraints)"
    if [watchdog.LEVEL] in levels(cib, node):
        return f"its level '{watchdog.LEVEL}' needs a running sbd and stonith-watchdog-timeout"
    if levels(cib, node) and by_name:
        return "every level of its fencing topology is missing a device"
    if by_name:
        names = ", ".join(f"'{name}'" for name in by_name)
        return f"none of the fencing devices ({names}) is configured for it"
    return "there is no fencing device"


def skips_fencing(requires: str | None) -> bool:
    """Return True if this value of 'requires' allows a start before a lost node is fenced."""
    return (requires or "").lower() in ("nothing", "quorum")


def unknown_node_warnings(cib: Cib) -> list[errors.Degraded]:
    """Return a warning for each device that names no cluster node, usually because of a typo."""
    valid_names = ({node.name.lower() for node in cib.nodes()}
                   | {resource.identifier for resource in all_resources(cib)})
    warnings = []
    for device in devices(cib).values():
        named = {"node": {device.node} - {""}, "pcmk_host_list": device.nodes or frozenset()}
        warnings += [errors.Degraded(
            f"fencing device '{device.name}' can fence nothing: {parameter} is "
            f"'{' '.join(sorted(names))}', which is not a node of this cluster",
            remedy="use the node name that 'crm_node --list' prints")
               for parameter, names in named.items() if names and valid_names.isdisjoint(names)]
    return warnings


def unknown_target_warnings(cib: Cib) -> list[errors.Degraded]:
    """Return a warning for each device of which the CIB does not show the nodes."""
    warnings = []
    for resource in device_parameters.fence_resources(cib):
        names = [name for name in device_parameters.TARGETS if resource.varies(name)]
        if names:
            error = device_parameters.unknown_error(resource, names)
            warnings.append(errors.Degraded(error.reason, remedy=error.remedy))
    return warnings


def levels(cib: Cib, node: CibNode) -> list[list[str]]:
    """Return the devices of each topology level of the node, in order; [] without a topology.

    Pacemaker merges elements with the same target and index, such as those created by running "pcs
    stonith level add" twice. A level that names the node takes precedence over levels that match it
    by pattern or attribute.
    """
    by_target: dict[tuple[int, str], dict[int, list[str]]] = {}
    for level in cib.section("fencing-topology"):
        index = level.get("index", "")
        if not re.fullmatch("[1-9]", index):
            continue        # Pacemaker ignores it, too
        target, pattern = level.get("target"), level.get("target-pattern")
        if target is not None:
            key, applies = (0, ""), target.lower() == node.name.lower()
        elif pattern is not None:
            key, applies = (1, pattern), _matches(pattern, node.name)
        else:
            attribute = (level.get("target-attribute", ""), level.get("target-value", ""))
            key, applies = (2, "=".join(attribute)), attribute in node.attributes()
        if applies:
            names = by_target.setdefault(key, {}).setdefault(int(index), [])
            names += [name for name in re.split(r"[,\s]+", level.get("devices", "")) if name]
    return [names for _, names in sorted(by_target[min(by_target)].items())] if by_target else []


def _matches(pattern: str, name: str) -> bool:
    """Return True if an extended POSIX regular expression matches the name."""
    for word, characters in _CHARACTER_CLASSES.items():
        pattern = pattern.replace(f"[:{word}:]", characters)
    try:
        return re.search(pattern, name) is not None
    except re.error:
        return False


def has_watchdog(cib: Cib, node: str) -> bool:
    """Return True if diskless SBD resets the node when it is lost.

    Diskless SBD is in use if Pacemaker has detected SBD (have-watchdog) and a watchdog timeout is
    set. A negative or invalid timeout means twice the SBD timeout. A fence_watchdog device limits
    SBD to the nodes that it lists.
    """
    if not uses_watchdog(cib):
        return False
    values = property_values(cib, "have-watchdog")
    if any(value is None or boolean(value) is not True for value in values):
        return False
    limits = [_nodes_of(resource) for resource in all_resources(cib.on(""))
              if resource.agent.endswith(f":{WATCHDOG_AGENT}") and not resource.is_stopped]
    return not limits or not limits[0] or node.lower() in limits[0]


def uses_watchdog(cib: Cib) -> bool:
    """Return True if a watchdog timeout is set, which diskless SBD requires."""
    return not any(value is None or is_zero(value)
                   for value in property_values(cib, "stonith-watchdog-timeout"))
