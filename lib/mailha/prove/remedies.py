# SPDX-License-Identifier: GPL-2.0-or-later
"""Changes of a configuration that may prevent harm. Each is simulated before it is told."""

from __future__ import annotations

from typing import Callable, Collection, NamedTuple, Sequence
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from mailha.cluster.cib import INFINITY, boolean, score
from mailha.cluster.fence_agents import STORAGE, method_of
from mailha.cluster.mail_pair import is_mail_pair
from mailha.prove import agent_traits, verdict
from mailha.prove.configuration import ProvedConfiguration
from mailha.prove.faults import Fault
from mailha.prove.reasons import PROMOTED_ONE

IDEAL = "fence_apc"
"""Stands for the missing device: a power strip, which has power when the nodes have none."""


class Remedy(NamedTuple):
    """words: what to do. apply: does it to a CIB, and returns whether there was anything to do."""

    words: str
    apply: Callable[[Element, Sequence[Fault]], bool]


def candidates(configuration: ProvedConfiguration, cause: str, torn: tuple[str, str] | None
               ) -> Sequence[Remedy]:
    """Return what may help against a cause, the cheapest first. torn: what had to be together."""
    tied = [_together(*torn), _together(*reversed(torn))] if torn else []
    fencing = _FENCING if configuration.fencing else _FENCING._replace(
        words=f"fencing that works: {configuration.fencing_option}=true and a device for each node")
    return [*tied, *(fencing if change is _FENCING else change
                     for change in _CHANGES.get(cause.partition(":")[0], ()))]


def otherwise(configuration: ProvedConfiguration, cause: str) -> str:
    """Return what is to be said where no change of the configuration helps, "" for nothing."""
    if cause == verdict.QUORUM and configuration.tie_breakers:
        return "a quorum device in place of auto_tie_breaker, which lets only the half with " \
            f"{configuration.tie_breakers[0]} go on"
    if cause == verdict.WATCHDOG and configuration.sbd_disks:
        return "three disks for SBD, on separate storage"
    if cause == verdict.COLD and is_mail_pair(configuration.model):
        return 'if the other one is dead, "mailha takeover"'
    return _OTHERWISE.get(cause, "")


def _together(one: str, other: str) -> Remedy:
    """Return the change that keeps a resource where another one is."""
    def apply(cib: Element, struck: Sequence[Fault]) -> bool:
        constraint = ElementTree.SubElement(
            _below(_below(cib, "configuration"), "constraints"), "rsc_colocation",
            {"id": "prove-together", "score": "INFINITY"})
        for side, name in (("rsc", one), ("with-rsc", other)):
            constraint.set(side, name.removeprefix(PROMOTED_ONE))
            if name.startswith(PROMOTED_ONE):
                constraint.set(f"{side}-role", "Master")
        return True
    return Remedy(f"a colocation of {one} with {other}", apply)


def _default(name: str, value: str) -> Callable[[Element, Sequence[Fault]], bool]:
    """Return the change that gives a meta attribute to every resource that has none."""
    def apply(cib: Element, struck: Sequence[Fault]) -> bool:
        configuration = _below(cib, "configuration")
        attributes = _below(_below(configuration, "rsc_defaults"), "meta_attributes")
        attributes.set("id", attributes.get("id", "prove-defaults"))
        for pair in [each for each in attributes if each.get("name") == name]:
            attributes.remove(pair)
        _pair(attributes, name, value)
        return True
    return apply


def _stick(stickiness: str) -> Callable[[Element, Sequence[Fault]], bool]:
    """Return the change that keeps resources where they are, but with what they have to follow."""
    def apply(cib: Element, struck: Sequence[Fault]) -> bool:
        groups = {each.get("id"): len(each.findall("primitive")) for each in cib.iter("group")}
        for tie in cib.iter("rsc_colocation"):
            # The stickiness of all members of a group adds up.
            held = score(stickiness) * groups.get(tie.get("rsc"), 1)
            pull = score(tie.get("score", "INFINITY"))
            if pull < INFINITY and 0 < pull <= held:
                return False
        return _default("resource-stickiness", stickiness)(cib, struck)
    return apply


def _want_less(cib: Element, struck: Sequence[Fault]) -> bool:
    """Let constraints prefer a node only until something runs elsewhere."""
    wishes = [each for each in cib.iter("rsc_location") if score(each.get("score", "0")) > 1]
    for wish in wishes:
        wish.set("score", "1")
    return bool(wishes)


def _fence(cib: Element, struck: Sequence[Fault]) -> bool:
    """Switch fencing on, with one more device that always works."""
    configuration = _below(cib, "configuration")
    properties = _below(_below(configuration, "crm_config"), "cluster_property_set")
    properties.set("id", properties.get("id", "prove-options"))
    for pair in [each for group in configuration.findall("crm_config/*") for each in group
                 if each.get("name") == "stonith-enabled"]:
        pair.set("value", "true")
    for pretender in cib.iter("primitive"):
        method = method_of(pretender.get("type", ""))
        if pretender.get("class") == "stonith" and (method.unproven or method.kind == STORAGE):
            pretender.set("type", IDEAL)
    device = ElementTree.SubElement(_below(configuration, "resources"), "primitive",
                                    {"id": "prove-device", "class": "stonith", "type": IDEAL})
    ElementTree.SubElement(device, "meta_attributes", id="prove-device-meta")
    for node in configuration.findall("nodes/node"):       # where nothing runs without a wish
        ElementTree.SubElement(_below(configuration, "constraints"), "rsc_location", {
            "id": f"prove-device-{node.get('id')}", "rsc": "prove-device",
            "node": str(node.get("uname")), "score": "0"})
    for level in configuration.iter("fencing-topology"):
        for target in {each.get("target") for each in level if each.get("target")}:
            ElementTree.SubElement(level, "fencing-level", {
                "id": f"prove-{target}", "target": str(target), "index": "9",
                "devices": "prove-device"})
    return True


def _cut_power(cib: Element, struck: Sequence[Fault]) -> bool:
    """Add a device that cuts the power, where there is one that takes away the disks alone."""
    return any(each.get("class") == "stonith" and method_of(each.get("type", "")).kind == STORAGE
               for each in cib.iter("primitive")) and _fence(cib, struck)


def _follow_promoted(cib: Element, struck: Sequence[Fault]) -> bool:
    """Let what is with a promotable clone, and starts after it, mean the promoted instance."""
    clones = {each.get("id") for tag in ("clone", "master") for each in cib.iter(tag)
              if tag == "master" or any(pair.get("name") == "promotable"
                                        and boolean(pair.get("value", ""))
                                        for pair in each.iterfind("meta_attributes/nvpair"))}
    changed = False
    for tag, first, then, wanted in (
            ("rsc_colocation", "with-rsc", "rsc", {"with-rsc-role": "Master"}),
            ("rsc_order", "first", "then", {"first-action": "promote", "then-action": "start"})):
        for each in cib.iter(tag):
            if each.get(first) in clones and each.get(then) not in clones \
                    and not wanted.items() <= each.attrib.items():
                each.attrib.update(wanted)
                changed = True
    return _stand_on_mirror(cib, clones) or changed


def _stand_on_mirror(cib: Element, clones: Collection[str | None]) -> bool:
    """Let what is mounted from DRBD be where that is promoted, and start after it."""
    mirrors = [str(each.get("id")) for tag in ("clone", "master") for each in cib.iter(tag)
               if each.get("id") in clones and each.find("primitive[@type='drbd']") is not None]
    if len(mirrors) != 1:
        return False        # nothing says which one a disk is on
    groups = {member.get("id"): group.get("id") for group in cib.iter("group") for member in group}
    mounted = {str(groups.get(each.get("id"), each.get("id"))) for each in cib.iter("primitive")
               for pair in each.iterfind("instance_attributes/nvpair[@name='device']")
               if pair.get("value", "").startswith("/dev/drbd")}
    constraints = _below(_below(cib, "configuration"), "constraints")
    missing = [(tag, wanted) for top in mounted for tag, wanted in (
        ("rsc_colocation", {"rsc": top, "with-rsc": mirrors[0], "with-rsc-role": "Master"}),
        ("rsc_order", {"first": mirrors[0], "first-action": "promote", "then": top,
                       "then-action": "start"}))
               if not any(wanted.items() <= each.attrib.items() for each in constraints.iter(tag))]
    for number, (tag, wanted) in enumerate(missing):
        ElementTree.SubElement(constraints, tag, {"id": f"prove-mirror-{number}", **wanted})
    return bool(missing)


def _require(cib: Element, struck: Sequence[Fault]) -> bool:
    """Let every resource wait until a lost node has been fenced, as is the default."""
    pairs = [(attributes, pair) for attributes in cib.iter("meta_attributes") for pair in attributes
             if pair.get("name") == "requires" and pair.get("value") in ("nothing", "quorum")]
    for attributes, pair in pairs:
        attributes.remove(pair)
    return bool(pairs)


def _watch(cib: Element, struck: Sequence[Fault]) -> bool:
    """Give the resource that was hit a monitor for each role."""
    for primitive in cib.iter("primitive"):
        if primitive.get("id") == struck[-1].what.partition(":")[0]:
            operations = _below(primitive, "operations")
            for number, role in enumerate(("Started", "Master", "Slave"), start=17):
                ElementTree.SubElement(operations, "op", {
                    "id": f"prove-monitor-{role}", "name": "monitor", "interval": f"{number}s",
                    **({} if role == "Started" else {"role": role})})
            return True
    return False


def _let_linger(cib: Element, struck: Sequence[Fault]) -> bool:
    """Let a stop that fails be ignored, for the resource that was hit."""
    for primitive in cib.iter("primitive"):
        if primitive.get("id") == struck[-1].what.partition(":")[0]:
            operations = _below(primitive, "operations")
            for stop in [each for each in operations if each.get("name") == "stop"]:
                operations.remove(stop)
            ElementTree.SubElement(operations, "op", {
                "id": "prove-stop", "name": "stop", "interval": "0", "on-fail": "ignore"})
            return True
    return False


def _of_clones(name: str) -> Callable[[Element, Sequence[Fault]], bool]:
    """Return the change that switches a meta attribute of every clone on."""
    def apply(cib: Element, struck: Sequence[Fault]) -> bool:
        clones = [each for tag in ("clone", "master") for each in cib.iter(tag)]
        for number, clone in enumerate(clones):
            attributes = _below(clone, "meta_attributes")
            attributes.set("id", attributes.get("id", f"prove-clone-{number}"))
            for pair in [each for each in attributes if each.get("name") == name]:
                attributes.remove(pair)
            ElementTree.SubElement(attributes, "nvpair", id=f"prove-{name}-{number}", name=name,
                                   value="true")
        return bool(clones)
    return apply


def _prefer(cib: Element, struck: Sequence[Fault]) -> bool:
    """Turn rules that ban from a node whose ping fails into ones that prefer a node where it works.

    A lower score would not do: below zero, nothing runs.
    """
    found = False
    for rule in cib.iter("rule"):
        names = {each.get("attribute", "") for each in rule.iter("expression")}
        if rule.get("score", "").lower() in ("-infinity", "-inf") and names & _pings(cib):
            for condition in list(rule):
                rule.remove(condition)
            name = min(names & _pings(cib))
            ElementTree.SubElement(rule, "expression", id=f"{rule.get('id')}-unknown",
                                   attribute=name, operation="not_defined")
            ElementTree.SubElement(rule, "expression", id=f"{rule.get('id')}-answers",
                                   attribute=name, operation="gt", value="0")
            rule.set("score", "10000")
            rule.set("boolean-op", "or")
            found = True
    return found


def _pings(cib: Element) -> set[str]:
    """Return the attributes in which agents of ping note who answers."""
    return {next((pair.get("value", "") for pair in each.iter("nvpair")
                  if pair.get("name") == "name"), agent_traits.PINGD)
            for each in cib.iter("primitive") if each.get("type") in agent_traits.PING}


def _below(element: Element, tag: str) -> Element:
    """Return the first child of that name, made if there is none."""
    found = element.find(tag)
    return ElementTree.SubElement(element, tag) if found is None else found


def _pair(attributes: Element, name: str, value: str) -> None:
    ElementTree.SubElement(attributes, "nvpair", id=f"prove-{name}", name=name, value=value)


_FENCING = Remedy("a fence device for each node that really switches it off", _fence)
_POWER = Remedy("a fence device that cuts the power, such as a BMC or a power strip: the present "
                "one takes only the disks away, and the node runs on", _cut_power)
_PRIMARY = Remedy("a colocation with the promoted instance, and an order that first promotes it: "
                  "'with Promoted CLONE' and 'promote CLONE then start' in pcs, 'CLONE:Promoted' "
                  "and 'CLONE:promote RESOURCE:start' in crmsh", _follow_promoted)
_REQUIRED = Remedy("take out requires=nothing or requires=quorum: then it waits until the other "
                   "node is off", _require)
_SECOND = Remedy("a second way to switch each node off, such as its power strip or a watchdog "
                 "(SBD with a shared disk or a quorum device)", _fence)
_MONITOR = Remedy("a monitor operation, as in 'op monitor interval=30s'; what can be promoted "
                  "needs a second one with role=Promoted and another interval", _watch)
_FORGIVEN = Remedy("failure-timeout=10min in rsc_defaults", _default("failure-timeout", "10min"))
_PREFERRED = Remedy("a score for nodes whose ping works in place of a ban of the others: "
                    "'rule 10000: not_defined pingd or pingd gt 0'", _prefer)

_INTERLEAVED = Remedy("interleave=true for its clones", _of_clones("interleave"))
_NOTIFIED = Remedy("notify=true for its clone", _of_clones("notify"))

_LINGERS = Remedy("on-fail=ignore for its operation 'stop'", _let_linger)

*_STICKY, _STUCK = [Remedy(f"resource-stickiness={value} in rsc_defaults", _stick(value))
                    for value in ("200", "1000", "INFINITY")]
_LESS_WANTED = Remedy("a score below the resource-stickiness in the location constraint that "
                      "prefers a node", _want_less)

_CHANGES: dict[str, Sequence[Remedy]] = {
    verdict.DOUBLED: (_REQUIRED, _POWER, _FENCING),
    verdict.UNFENCED: (_SECOND,),
    verdict.HOSTAGE: (_SECOND,),
    verdict.UNWATCHED: (_MONITOR,),
    verdict.COLLATERAL: (_LINGERS,),
    verdict.RESTARTS: (_INTERLEAVED,),
    verdict.NEVER: (_NOTIFIED, _PRIMARY, _FENCING),
    verdict.AWAY: (_FORGIVEN, _PREFERRED, _PRIMARY, _FENCING),
    verdict.FAILBACK: (*_STICKY, _LESS_WANTED, _STUCK)}

_OTHERWISE = {
    verdict.QUORUM: "two_node: 1 in corosync.conf for a pair, else a third vote (a quorum device)",
    verdict.WATCHDOG: "a quorum device, or SBD with a shared disk",
    verdict.WITNESS: "watch the quorum device, and repair it before the next fault: "
                     "'corosync-qdevice-tool -s' shows it",
    verdict.ONE_NODE: "allow a second node in the location constraints, unless it is meant to run "
                      "there only",
    verdict.MANUAL: "none: the configuration leaves the changeover to an administrator",
    verdict.NEVER: "'crm_simulate -s -x FILE' shows the scores that keep it from each node",
    verdict.COLD: 'if you are certain that the other one is off, "pcs quorum unblock", or '
                  '"corosync-cmapctl -s quorum.cancel_wait_for_all u8 1"'}
