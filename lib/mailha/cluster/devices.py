# SPDX-License-Identifier: GPL-2.0-or-later
"""Which fencing device fences whom, and whether the node is off when it says so.

Which devices this node would use is the answer of Pacemaker's fencer (:func:`usable_devices`). The
configuration says what the fencer leaves out: the fencing topology, the watchdog, and agents that
report success without switching anything off.
"""

from __future__ import annotations

import re
from typing import Collection, Iterator, Mapping, NamedTuple

from mailha.cluster import pacemaker, watchdog
from mailha.cluster.cib import (Cib, Node, Resource, boolean, every, is_zero, property_values,
                                renamed_property_values)
from mailha.cluster.fence_agents import CONTROLLER, PLUG, FencingMethod, method_of
from mailha.common import errors
from mailha.node.machine import Machine

FENCER = "/usr/sbin/stonith_admin"

LONGEST = 5.0
"""Seconds for one answer of the fencer, which may sleep for one before it asks a device again."""

PAUSE = 1.0
"""Seconds until the fencer is asked again."""

WATCHDOG_AGENT = "fence_watchdog"
"""The agent that only lists the nodes that diskless SBD is for."""

_CHARACTER_CLASSES = {
    "alpha": "a-zA-Z", "digit": "0-9", "alnum": "a-zA-Z0-9", "lower": "a-z", "upper": "A-Z",
    "xdigit": "0-9a-fA-F", "space": r"\s", "blank": r" \t", "punct": r"!-/:-@\[-`{-~"}
"""Character classes of POSIX expressions, which Python does not know."""


class Device(NamedTuple):
    """A fencing device as it is configured.

    name: its id. agent: such as "fence_ipmi". nodes: those that it is for, in lower case; None if
    only the device knows them. node: the parameter of that name, in lower case, of an agent that
    acts for one node alone, else "". is_stopped: whether the administrator has disabled it.
    """

    name: str
    agent: str
    nodes: frozenset[str] | None
    node: str
    is_stopped: bool

    @property
    def method(self) -> FencingMethod:
        """How it fences."""
        return method_of(self.agent)

    @property
    def flaw(self) -> str:
        """Why its success proves no power off, "" if it does."""
        return self.method.unproven

    def may_fence(self, node: str) -> bool:
        """Return whether it is for a node, as far as that is known."""
        return self.nodes is None or node.lower() in self.nodes


def devices(cib: Cib) -> dict[str, Device]:
    """Return the fencing devices by id, without the one that stands for the watchdogs."""
    found = {}
    for each in every(cib):
        standard, _, agent = each.agent.partition(":")
        if standard.lower() == "stonith" and agent != WATCHDOG_AGENT:
            own = each.value("node").lower() if method_of(agent).one_node else ""
            found[each.identifier] = Device(each.identifier, agent, _nodes_of(each), own,
                                            each.is_stopped)
    return found


def _nodes_of(device: Resource) -> frozenset[str] | None:
    """Return the nodes that a device is for, in lower case; None if only the device knows them."""
    names = set(re.split(r"[\s,;]+", device.value("pcmk_host_list").lower()))
    names |= hosts_of_map(device.value("pcmk_host_map").lower()).keys()
    names.discard("")
    check = device.value("pcmk_host_check").lower() or "static-list"
    return frozenset(names) if names and check == "static-list" else None


def hosts_of_map(text: str) -> dict[str, str]:
    """Return the name that a device has for each node, from pcmk_host_map ("bob:3;alice:4")."""
    return {words[0]: words[-1] for entry in re.split(r"[;\s]+", text) if entry
            for words in [re.split("[=:]", entry, maxsplit=1)]}


def shared_addresses(cib: Cib) -> Iterator[tuple[str, str, str]]:
    """Yield two devices that are for different nodes and ask the same BMC, and its address."""
    known = devices(cib)
    seen: dict[tuple[str, ...], str] = {}
    for resource in every(cib):
        name = resource.identifier
        address = next(filter(None, map(resource.value, ("ip", "ipaddr", "hostname"))), "")
        if name not in known or not address or known[name].method.kind != CONTROLLER:
            continue
        other = seen.setdefault((address, *_machine_behind(resource, known[name])), name)
        mine, theirs = known[name].nodes, known[other].nodes
        if mine and theirs and mine.isdisjoint(theirs):
            yield other, name, address


def _machine_behind(resource: Resource, device: Device) -> Iterator[str]:
    """Yield what chooses one machine behind the address of a device."""
    for parameter in (*device.method.addressed_by, *device.method.chosen_by):
        yield resource.value(parameter)
    if set(PLUG) <= set(device.method.chosen_by):
        yield resource.value("pcmk_host_map")       # from which Pacemaker takes the plug


# Which devices would be used for a node

def usable_devices(machine: Machine, cib: Cib, node: Node, timeout: float) -> frozenset[str]:
    """Return the ids of the devices that Pacemaker would use for another node.

    The fencer names those of this node alone, so with three or more nodes those that may be for the
    other one count, too. Raises errors.Failed if it gives no answer in the time.
    """
    known = devices(cib)
    found = _ask_fencer(machine, node.name, timeout) if known else frozenset()
    if len(cib.members()) > 2:
        return found | configured_devices(cib, node)
    return found


def configured_devices(cib: Cib, node: Node) -> frozenset[str]:
    """Return the ids of the devices that some node may use for this one."""
    return frozenset(name for name, device in devices(cib).items()
                     if device.may_fence(node.name) and not device.is_stopped)


def _ask_fencer(machine: Machine, node: str, timeout: float) -> frozenset[str]:
    """Return the ids of the devices with which this node would fence another one.

    The state of a device is never asked for (``--query``): that would wait behind the device's
    other actions, over 40 s with a controller that does not answer.

    After an answer without devices the fencer is asked again, because it opens its socket before it
    has read them. Raises errors.Failed if it gives no answer in the time.
    """
    command = (FENCER, "--output-as=xml", "--list", node, "--timeout", "3")
    deadline = machine.clock.monotonic() + timeout
    asked = False
    while True:
        left = deadline - machine.clock.monotonic()
        try:
            answer = pacemaker.ask_xml(machine, command, max(1.0, min(left, LONGEST)))
            found = frozenset((item.text or "").strip() for item in answer.iter("item")
                              if item.get("name") == "device")
            if found or asked:
                return found
            asked = True
        except errors.MailhaError as error:
            left = deadline - machine.clock.monotonic()
            if left <= PAUSE:
                raise errors.Failed(f"Pacemaker's fencer does not answer: {error.reason}",
                                    remedy="see whether pacemaker-fenced runs on this node"
                                    ) from None
        machine.clock.sleep(PAUSE)


# Whether they switch it off

def ways_to_fence(cib: Cib, node: Node, usable: Collection[str]) -> list[list[Device]]:
    """Return what counts as fencing the node: lists of devices that all have to succeed.

    usable: the devices that would be used for the node if there were no topology. Of a level, all
    devices have to be among them. The level "watchdog" has no device to call: see
    :func:`has_watchdog`.
    """
    known = devices(cib)
    topology = levels(cib, node)
    ways = [names for names in topology if names] if topology \
        else [[name] for name in sorted(usable)]
    return [[known[name] for name in names] for names in ways
            if all(name in usable and name in known for name in names)]


def switches_off(way: list[Device]) -> bool:
    """Return whether a node is really off when all these devices report success."""
    return any(not device.flaw for device in way)


def obstacle(cib: Cib, node: Node, usable: Collection[str], failed: Mapping[str, str]) -> str:
    """Return why nothing fences the node, as the end of a sentence.

    usable: see :func:`ways_to_fence`. failed: devices that do not run, with their reason.
    """
    known = devices(cib)
    for name, device in known.items():
        if not device.may_fence(node.name):
            continue
        if name in failed:
            reason = f" ({failed[name]})" if failed[name] else ""
            return f"its device '{name}' has failed{reason}"
        if device.is_stopped:
            return f"its device '{name}' ({device.agent}) is stopped (target-role)"
        if device.flaw:
            return f"its device '{name}' ({device.agent}) {device.flaw}"
        if name not in usable:
            return f"no other node may use its device '{name}' (location constraints)"
    if [watchdog.LEVEL] in levels(cib, node):
        return f"its level '{watchdog.LEVEL}' needs a running sbd and stonith-watchdog-timeout"
    if levels(cib, node) and known:
        return "no level of its fencing topology has all its devices"
    if known:
        names = ", ".join(f"'{name}'" for name in known)
        return f"none of the fencing devices ({names}) is for it"
    return "there is no fencing device"


def wrong_names(cib: Cib) -> list[errors.Degraded]:
    """Return a warning for each device that is for no node of the cluster, by a typing error."""
    known = {node.name.lower() for node in cib.nodes()} | {each.identifier for each in every(cib)}
    found = []
    for device in devices(cib).values():
        named = {"node": {device.node} - {""}, "pcmk_host_list": device.nodes or frozenset()}
        found += [errors.Degraded(
            f"fencing device '{device.name}' can fence nothing: {parameter} is "
            f"'{' '.join(sorted(names))}', which is no node of this cluster",
            remedy="write the name as 'crm_node --list' does")
            for parameter, names in named.items() if names and known.isdisjoint(names)]
    return found


def levels(cib: Cib, node: Node) -> list[list[str]]:
    """Return the devices of each level for the node in their order, empty without a topology.

    Pacemaker merges elements of one target and index, as two calls of "pcs stonith level add"
    make them. The node's own name goes before patterns and attributes.
    """
    found: dict[tuple[int, str], dict[int, list[str]]] = {}
    for level in cib.section("fencing-topology"):
        index = level.get("index", "")
        if not re.fullmatch("[1-9]", index):
            continue        # Pacemaker ignores it, too
        target, pattern = level.get("target"), level.get("target-pattern")
        if target is not None:
            key, fits = (0, ""), target.lower() == node.name.lower()
        elif pattern is not None:
            key, fits = (1, pattern), _matches(pattern, node.name)
        else:
            wanted = (level.get("target-attribute", ""), level.get("target-value", ""))
            key, fits = (2, "=".join(wanted)), wanted in node.attributes()
        if fits:
            names = found.setdefault(key, {}).setdefault(int(index), [])
            names += [name for name in re.split(r"[,\s]+", level.get("devices", "")) if name]
    return [names for _, names in sorted(found[min(found)].items())] if found else []


def _matches(pattern: str, name: str) -> bool:
    """Return whether an extended POSIX expression matches."""
    for word, characters in _CHARACTER_CLASSES.items():
        pattern = pattern.replace(f"[:{word}:]", characters)
    try:
        return re.search(pattern, name) is not None
    except re.error:
        return False


def has_watchdog(cib: Cib, node: str) -> bool:
    """Return whether diskless SBD resets the node when it is lost.

    It is in use where Pacemaker has seen SBD running (have-watchdog) and a watchdog timeout is set;
    a negative one means "twice SBD's own", and so does one that cannot be read. A fence_watchdog
    device limits it to the nodes that it lists.
    """
    if not uses_watchdog(cib):
        return False
    seen = property_values(cib, "have-watchdog")
    if any(value is None or boolean(value) is not True for value in seen):
        return False
    limits = [_nodes_of(each) for each in every(cib)
              if each.agent.endswith(f":{WATCHDOG_AGENT}") and not each.is_stopped]
    return not limits or not limits[0] or node.lower() in limits[0]


def uses_watchdog(cib: Cib) -> bool:
    """Return whether a watchdog timeout is set, without which diskless SBD is not in use."""
    return not any(value is None or is_zero(value) for value in renamed_property_values(
        cib, "fencing-watchdog-timeout", "stonith-watchdog-timeout"))
