# SPDX-License-Identifier: GPL-2.0-or-later
"""Configuration changes that may prevent a flaw. Each is simulated before it is recommended."""

from __future__ import annotations

from typing import Callable, Collection, NamedTuple, Sequence
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from mailha.cluster.cib import INFINITY, boolean, score
from mailha.cluster.devices import skips_fencing
from mailha.cluster.fence_agents import STORAGE, method_of
from mailha.cluster.mail_pair import is_mail_pair
from mailha.prove import agent_traits, verdict
from mailha.prove.configuration import ProvedConfiguration
from mailha.prove.faults import Fault
from mailha.prove.reasons import PROMOTED_PREFIX

RELIABLE_FENCE_AGENT = "fence_apc"
"""The agent for a simulated extra device: a power strip, which keeps working when the nodes lose
power.
"""


class Remedy(NamedTuple):
    """A configuration change.

    text: the advice.
    apply: a function that applies the change to a CIB and returns True if it changed anything.
    """

    text: str
    apply: Callable[[Element, Sequence[Fault]], bool]


def candidates(configuration: ProvedConfiguration, cause: str, conflict: tuple[str, str] | None
               ) -> Sequence[Remedy]:
    """Return the possible remedies for a cause, the cheapest first.

    conflict: two resources that need to run on the same node.
    """
    colocations = [_colocate(*conflict), _colocate(*reversed(conflict))] if conflict else []
    fencing = _FENCING if configuration.fencing else _FENCING._replace(
        text=f"working fencing: {configuration.fencing_option}=true and a device for each node")
    return [*colocations, *(fencing if change is _FENCING else change
                            for change in _REMEDIES_BY_CAUSE.get(cause.partition(":")[0], ()))]


def fallback(configuration: ProvedConfiguration, cause: str) -> str:
    """Return the advice for a cause that no simulated change prevents, or ""."""
    if cause == verdict.QUORUM and configuration.tie_breakers:
        return "a quorum device instead of auto_tie_breaker, which lets only the partition with " \
            f"{configuration.tie_breakers[0]} continue"
    if cause == verdict.WATCHDOG and configuration.sbd_disks:
        return "three disks for SBD, on separate storage"
    if cause == verdict.COLD and is_mail_pair(configuration.model):
        return 'if the other node is dead, run "mailha takeover"'
    if cause == verdict.ONE_NODE and len(configuration.all_nodes) == 1:
        return "add a second node; if the cluster has one, save the configuration after it joins"
    return _FALLBACKS.get(cause, "")


def _colocate(first: str, second: str) -> Remedy:
    """Return the change that colocates two resources."""
    def apply(cib: Element, injected: Sequence[Fault]) -> bool:
        constraint = ElementTree.SubElement(
            _child(_child(cib, "configuration"), "constraints"), "rsc_colocation",
            {"id": "prove-together", "score": "INFINITY"})
        for side, name in (("rsc", first), ("with-rsc", second)):
            constraint.set(side, name.removeprefix(PROMOTED_PREFIX))
            if name.startswith(PROMOTED_PREFIX):
                constraint.set(f"{side}-role", "Master")
        return True
    return Remedy(f"a colocation of {first} with {second}", apply)


def _set_default(name: str, value: str) -> Callable[[Element, Sequence[Fault]], bool]:
    """Return the change that sets a meta attribute in rsc_defaults."""
    def apply(cib: Element, injected: Sequence[Fault]) -> bool:
        configuration = _child(cib, "configuration")
        attributes = _child(_child(configuration, "rsc_defaults"), "meta_attributes")
        attributes.set("id", attributes.get("id", "prove-defaults"))
        for pair in [nvpair for nvpair in attributes if nvpair.get("name") == name]:
            attributes.remove(pair)
        _add_nvpair(attributes, name, value)
        return True
    return apply


def _set_stickiness(stickiness: str) -> Callable[[Element, Sequence[Fault]], bool]:
    """Return the change that sets the stickiness, unless it would outweigh a finite colocation."""
    def apply(cib: Element, injected: Sequence[Fault]) -> bool:
        groups = {group.get("id"): len(group.findall("primitive")) for group in cib.iter("group")}
        for colocation in cib.iter("rsc_colocation"):
            # The stickiness of all members of a group adds up.
            total_stickiness = score(stickiness) * groups.get(colocation.get("rsc"), 1)
            colocation_score = score(colocation.get("score", "INFINITY"))
            if colocation_score < INFINITY and 0 < colocation_score <= total_stickiness:
                return False
        return _set_default("resource-stickiness", stickiness)(cib, injected)
    return apply


def _lower_preferences(cib: Element, injected: Sequence[Fault]) -> bool:
    """Lower the location scores, so that a running resource does not return to a preferred node."""
    preferences = [location for location in cib.iter("rsc_location")
                   if score(location.get("score", "0")) > 1]
    for preference in preferences:
        preference.set("score", "1")
    return bool(preferences)


def _add_working_fencing(cib: Element, injected: Sequence[Fault]) -> bool:
    """Enable fencing, with an extra device that always works."""
    configuration = _child(cib, "configuration")
    properties = _child(_child(configuration, "crm_config"), "cluster_property_set")
    properties.set("id", properties.get("id", "prove-options"))
    for pair in [nvpair for group in configuration.findall("crm_config/*") for nvpair in group
                 if nvpair.get("name") == "stonith-enabled"]:
        pair.set("value", "true")
    for primitive in cib.iter("primitive"):
        method = method_of(primitive.get("type", ""))
        if primitive.get("class") == "stonith" and (method.unproven or method.kind == STORAGE):
            primitive.set("type", RELIABLE_FENCE_AGENT)
    device = ElementTree.SubElement(_child(configuration, "resources"), "primitive",
                                    {"id": "prove-device", "class": "stonith",
                                     "type": RELIABLE_FENCE_AGENT})
    ElementTree.SubElement(device, "meta_attributes", id="prove-device-meta")
    for node in configuration.findall("nodes/node"):       # needed in an opt-in cluster
        ElementTree.SubElement(_child(configuration, "constraints"), "rsc_location", {
            "id": f"prove-device-{node.get('id')}", "rsc": "prove-device",
            "node": str(node.get("uname")), "score": "0"})
    for level in configuration.iter("fencing-topology"):
        for target in {entry.get("target") for entry in level if entry.get("target")}:
            ElementTree.SubElement(level, "fencing-level", {
                "id": f"prove-{target}", "target": str(target), "index": "9",
                "devices": "prove-device"})
    return True


def _add_power_fencing(cib: Element, injected: Sequence[Fault]) -> bool:
    """Add a device that cuts the power, if an existing device only cuts off the disks."""
    return any(primitive.get("class") == "stonith"
               and method_of(primitive.get("type", "")).kind == STORAGE
               for primitive in cib.iter("primitive")) and _add_working_fencing(cib, injected)


def _follow_promoted(cib: Element, injected: Sequence[Fault]) -> bool:
    """Make the colocation and order constraints on a promotable clone use its promoted instance."""
    clones = {clone.get("id") for tag in ("clone", "master") for clone in cib.iter(tag)
              if tag == "master" or any(pair.get("name") == "promotable"
                                        and boolean(pair.get("value", ""))
                                        for pair in clone.iterfind("meta_attributes/nvpair"))}
    changed = False
    for tag, first, then, required in (
            ("rsc_colocation", "with-rsc", "rsc", {"with-rsc-role": "Master"}),
            ("rsc_order", "first", "then", {"first-action": "promote", "then-action": "start"})):
        for constraint in cib.iter(tag):
            if constraint.get(first) in clones and constraint.get(then) not in clones \
                    and not required.items() <= constraint.attrib.items():
                constraint.attrib.update(required)
                changed = True
    return _follow_drbd(cib, clones) or changed


def _follow_drbd(cib: Element, clones: Collection[str | None]) -> bool:
    """Colocate each DRBD mount with the promoted instance, and start it after the promotion."""
    drbd_clones = [str(clone.get("id")) for tag in ("clone", "master") for clone in cib.iter(tag)
                   if clone.get("id") in clones
                   and clone.find("primitive[@type='drbd']") is not None]
    if len(drbd_clones) != 1:
        return False        # the configuration does not show which DRBD a mount uses
    groups = {member.get("id"): group.get("id") for group in cib.iter("group") for member in group}
    mounted = {str(groups.get(primitive.get("id"), primitive.get("id")))
               for primitive in cib.iter("primitive")
               for pair in primitive.iterfind("instance_attributes/nvpair[@name='device']")
               if pair.get("value", "").startswith("/dev/drbd")}
    constraints = _child(_child(cib, "configuration"), "constraints")
    missing = [(tag, required) for top in mounted for tag, required in (
        ("rsc_colocation", {"rsc": top, "with-rsc": drbd_clones[0], "with-rsc-role": "Master"}),
        ("rsc_order", {"first": drbd_clones[0], "first-action": "promote", "then": top,
                       "then-action": "start"}))
               if not any(required.items() <= constraint.attrib.items()
                          for constraint in constraints.iter(tag))]
    for number, (tag, required) in enumerate(missing):
        ElementTree.SubElement(constraints, tag, {"id": f"prove-mirror-{number}", **required})
    return bool(missing)


def _require_fencing(cib: Element, injected: Sequence[Fault]) -> bool:
    """Make every resource wait until a lost node is fenced, which is the default."""
    pairs = [(attributes, pair) for attributes in cib.iter("meta_attributes") for pair in attributes
             if pair.get("name") == "requires" and skips_fencing(pair.get("value"))]
    for attributes, pair in pairs:
        attributes.remove(pair)
    return bool(pairs)


def _remove_shutdown_lock(cib: Element, injected: Sequence[Fault]) -> bool:
    pairs = cib.findall("configuration/crm_config/*/nvpair[@name='shutdown-lock']")
    for pair in pairs:
        pair.set("value", "false")
    return bool(pairs)


def _add_monitor(cib: Element, injected: Sequence[Fault]) -> bool:
    """Add a monitor for each role to the target of the fault."""
    for primitive in cib.iter("primitive"):
        if primitive.get("id") == injected[-1].target.partition(":")[0]:
            operations = _child(primitive, "operations")
            for number, role in enumerate(("Started", "Master", "Slave"), start=17):
                ElementTree.SubElement(operations, "op", {
                    "id": f"prove-monitor-{role}", "name": "monitor", "interval": f"{number}s",
                    **({} if role == "Started" else {"role": role})})
            return True
    return False


def _ignore_failed_stop(cib: Element, injected: Sequence[Fault]) -> bool:
    """Set on-fail=ignore for the stop operation of the fault's target."""
    for primitive in cib.iter("primitive"):
        if primitive.get("id") == injected[-1].target.partition(":")[0]:
            operations = _child(primitive, "operations")
            for stop in [operation for operation in operations if operation.get("name") == "stop"]:
                operations.remove(stop)
            ElementTree.SubElement(operations, "op", {
                "id": "prove-stop", "name": "stop", "interval": "0", "on-fail": "ignore"})
            return True
    return False


def _enable_in_clones(name: str) -> Callable[[Element, Sequence[Fault]], bool]:
    """Return the change that enables a meta attribute in every clone."""
    def apply(cib: Element, injected: Sequence[Fault]) -> bool:
        clones = [element for tag in ("clone", "master") for element in cib.iter(tag)]
        for number, clone in enumerate(clones):
            attributes = _child(clone, "meta_attributes")
            attributes.set("id", attributes.get("id", f"prove-clone-{number}"))
            for pair in [nvpair for nvpair in attributes if nvpair.get("name") == name]:
                attributes.remove(pair)
            ElementTree.SubElement(attributes, "nvpair", id=f"prove-{name}-{number}", name=name,
                                   value="true")
        return bool(clones)
    return apply


def _prefer_ping(cib: Element, injected: Sequence[Fault]) -> bool:
    """Replace each ban of nodes whose ping fails with a preference for nodes whose ping works.

    A smaller negative score would not help: no resource runs on a node whose score is negative.
    """
    changed = False
    for rule in cib.iter("rule"):
        names = {expression.get("attribute", "") for expression in rule.iter("expression")}
        if rule.get("score", "").lower() in ("-infinity", "-inf") and names & _ping_attributes(cib):
            for condition in list(rule):
                rule.remove(condition)
            name = min(names & _ping_attributes(cib))
            ElementTree.SubElement(rule, "expression", id=f"{rule.get('id')}-unknown",
                                   attribute=name, operation="not_defined")
            ElementTree.SubElement(rule, "expression", id=f"{rule.get('id')}-answers",
                                   attribute=name, operation="gt", value="0")
            rule.set("score", "10000")
            rule.set("boolean-op", "or")
            changed = True
    return changed


def _ping_attributes(cib: Element) -> set[str]:
    """Return the node attributes that ping agents set."""
    return {next((pair.get("value", "") for pair in primitive.iter("nvpair")
                  if pair.get("name") == "name"), agent_traits.PINGD)
            for primitive in cib.iter("primitive") if primitive.get("type") in agent_traits.PING}


def _child(element: Element, tag: str) -> Element:
    """Return the first child with that tag, and create it if necessary."""
    child = element.find(tag)
    return ElementTree.SubElement(element, tag) if child is None else child


def _add_nvpair(attributes: Element, name: str, value: str) -> None:
    ElementTree.SubElement(attributes, "nvpair", id=f"prove-{name}", name=name, value=value)


_FENCING = Remedy("a fence device for each node that really powers it off", _add_working_fencing)
_POWER_FENCING = Remedy(
    "a fence device that cuts the power, such as a BMC or a power strip: the current "
    "device only cuts off the disks, and the node keeps running", _add_power_fencing)
_FOLLOW_PROMOTED = Remedy(
    "a colocation with the promoted instance, and an order that first promotes it: "
    "'with Promoted CLONE' and 'promote CLONE then start' in pcs, 'CLONE:Promoted' "
    "and 'CLONE:promote RESOURCE:start' in crmsh", _follow_promoted)
_WAIT_FOR_FENCING = Remedy(
    "remove requires=nothing or requires=quorum, so that the resource waits until "
    "the other node is fenced", _require_fencing)
_SECOND_DEVICE = Remedy("a second way to fence each node, such as a power strip or a watchdog "
                        "(SBD with a shared disk or a quorum device)", _add_working_fencing)
_MONITOR = Remedy("a monitor operation, such as 'op monitor interval=30s'; a promotable resource "
                  "needs a second one with role=Promoted and a different interval", _add_monitor)
_FAILURE_TIMEOUT = Remedy("failure-timeout=10min in rsc_defaults",
                          _set_default("failure-timeout", "10min"))
_PREFER_WORKING_PING = Remedy("prefer the nodes whose ping works instead of banning the others: "
                              "'rule 10000: not_defined pingd or pingd gt 0'", _prefer_ping)

_NO_SHUTDOWN_LOCK = Remedy("shutdown-lock=false, or move the resources away before each shutdown",
                           _remove_shutdown_lock)

_INTERLEAVED = Remedy("interleave=true for its clones", _enable_in_clones("interleave"))
_NOTIFIED = Remedy("notify=true for its clone", _enable_in_clones("notify"))

_IGNORE_STOP = Remedy("on-fail=ignore for its stop operation", _ignore_failed_stop)

*_STICKY, _INFINITELY_STICKY = [Remedy(f"resource-stickiness={value} in rsc_defaults",
                                       _set_stickiness(value))
                                for value in ("200", "1000", "INFINITY")]
_LOWER_PREFERENCE = Remedy("a score below the resource-stickiness in the location constraint that "
                           "prefers a node", _lower_preferences)

_REMEDIES_BY_CAUSE: dict[str, Sequence[Remedy]] = {
    verdict.DOUBLED: (_WAIT_FOR_FENCING, _POWER_FENCING, _FENCING),
    verdict.UNFENCED: (_SECOND_DEVICE,),
    verdict.HOSTAGE: (_SECOND_DEVICE,),
    verdict.UNWATCHED: (_MONITOR,),
    verdict.COLLATERAL: (_IGNORE_STOP,),
    verdict.RESTARTS: (_INTERLEAVED,),
    verdict.NEVER: (_NOTIFIED, _FOLLOW_PROMOTED, _FENCING),
    verdict.AWAY: (_FAILURE_TIMEOUT, _PREFER_WORKING_PING, _FOLLOW_PROMOTED, _FENCING,
                   _NO_SHUTDOWN_LOCK),
    verdict.FAILBACK: (*_STICKY, _LOWER_PREFERENCE, _INFINITELY_STICKY)}

_FALLBACKS = {
    verdict.QUORUM: "two_node: 1 in corosync.conf for a pair, else a third vote (a quorum device)",
    verdict.WATCHDOG: "a quorum device, or SBD with a shared disk",
    verdict.WITNESS: "monitor the quorum device, and repair it before the next fault; "
                     "'corosync-qdevice-tool -s' shows its state",
    verdict.ONE_NODE: "allow a second node in the location constraints, unless the resource must "
                      "run only on this node",
    verdict.NO_SPARE: "put a second node back into service",
    verdict.MANUAL: "none: the configuration leaves the failover to an administrator",
    verdict.NEVER: "'crm_simulate -s -x FILE' shows the scores that ban it from each node",
    verdict.COLD: 'if you are certain that the other node is off, run "pcs quorum unblock" or '
                  '"corosync-cmapctl -s quorum.cancel_wait_for_all u8 1"'}
