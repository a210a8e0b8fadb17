# SPDX-License-Identifier: GPL-2.0-or-later
"""Refuse a configuration with an invalid value in a setting on which the result depends.

Pacemaker's daemons replace such a value with a default, each in its own way, or read a part of it.
No simulation could then tell what the cluster will do.
"""

from __future__ import annotations

import re
from typing import Iterator, Mapping, NamedTuple
from xml.etree.ElementTree import Element

from mailha.cluster.cib import NEW_NAMES
from mailha.common import errors


class ValueType(NamedTuple):
    """The valid values of a setting, as a pattern that ignores case, and in words."""

    pattern: str
    description: str


def _one_of(*words: str) -> ValueType:
    return ValueType("|".join(words), f"one of {', '.join(words)}")


_TIME = r"[-+]?\d+(\.\d+)?\s*((s|m|h|us)[a-z]*)?|P(?=.*\d)[\dYMWDTHS]+"

BOOLEAN = ValueType("true|false|yes|no|on|off|y|n|1|0", "true or false")
SCORE = ValueType(r"[-+]?(\d+|infinity)|red|yellow|green", "a number or INFINITY")
NUMBER = ValueType(r"\+?(\d+|infinity)", "a number")
DURATION = ValueType(_TIME, "a time such as 30s")
ROLE = _one_of("Started", "Stopped", "Promoted", "Unpromoted", "Master", "Slave")
ACTION = _one_of("start", "stop", "promote", "demote")


def _all(value_type: ValueType, names: str) -> dict[str, ValueType]:
    return dict.fromkeys(names.split(), value_type)


PROPERTIES = {
    **_all(BOOLEAN, "stonith-enabled startup-fencing symmetric-cluster start-failure-is-fatal"),
    **_all(BOOLEAN, "have-watchdog maintenance-mode stop-all-resources concurrent-fencing"),
    **_all(BOOLEAN, "enable-startup-probes shutdown-lock"),
    **_all(DURATION, "stonith-watchdog-timeout stonith-timeout priority-fencing-delay"),
    "no-quorum-policy": _one_of("stop", "freeze", "ignore", "demote", "suicide", "fence"),
    "stonith-action": _one_of("reboot", "off", "poweroff"),
    "placement-strategy": _one_of("default", "utilization", "minimal", "balanced"),
}
PROPERTIES.update({NEW_NAMES[name]: PROPERTIES[name] for name in NEW_NAMES.keys() & PROPERTIES})

META_ATTRIBUTES = {
    **_all(BOOLEAN, "maintenance critical allow-migrate globally-unique interleave notify"),
    **_all(BOOLEAN, "ordered promotable collocated"),
    **_all(SCORE, "priority resource-stickiness migration-threshold"),
    **_all(NUMBER, "clone-max clone-min clone-node-max promoted-max promoted-node-max"),
    **_all(NUMBER, "master-max master-node-max"),
    "is-managed": ValueType(f"{BOOLEAN.pattern}|default", BOOLEAN.description),
    "failure-timeout": DURATION,
    "target-role": ValueType(f"{ROLE.pattern}|default", ROLE.description),
    "requires": _one_of("nothing", "quorum", "fencing", "unfencing"),
    "provides": _one_of("unfencing"),
    "multiple-active": _one_of("block", "stop_only", "stop_start", "stop_unexpected"),
}

OPERATION = {
    **_all(DURATION, "interval timeout"),
    "enabled": BOOLEAN,
    "role": ROLE,
    "on-fail": _one_of(
        "ignore", "block", "demote", "stop", "restart", "standby", "fence", "restart-container"
    ),
}

FENCE_PARAMETERS = {
    "pcmk_host_check": _one_of("static-list", "dynamic-list", "status", "none"),
    "pcmk_delay_max": DURATION,
    # Each node may have a delay of its own: "alice:5s;bob:0s".
    "pcmk_delay_base": ValueType(rf"{_TIME}|([^\s:;]+:({_TIME})[\s;]*)+", DURATION.description),
}

CONSTRAINT = {
    **_all(BOOLEAN, "symmetrical sequential require-all influence"),
    **_all(ROLE, "role rsc-role with-rsc-role"),
    **_all(ACTION, "action first-action then-action"),
    "score": SCORE,
    "kind": _one_of("Mandatory", "Optional", "Serialize"),
    "resource-discovery": _one_of("always", "never", "exclusive"),
    "loss-policy": _one_of("stop", "demote", "fence", "freeze"),
    "ordering": _one_of("group", "listed"),
}

_ATTRIBUTES = {
    "op": OPERATION,
    "fencing-level": {"index": ValueType("[1-9]", "a number from 1 to 9")},
    **dict.fromkeys(("rsc_location", "rsc_colocation", "rsc_order", "rsc_ticket"), CONSTRAINT),
    **dict.fromkeys(("resource_set", "rule"), CONSTRAINT),
}
"""The types of the XML attributes of each element."""

_TYPOGRAPHIC_QUOTES = re.compile("[\u2018-\u201f\u00ab\u00bb].*[\u2018-\u201f\u00ab\u00bb]")
_TYPOGRAPHIC_DASH = re.compile("[\u2010-\u2015\u2212]")


class _Setting(NamedTuple):
    """owner: what it belongs to, in words. value_type: None if any value is valid."""

    owner: str
    name: str
    value: str
    value_type: ValueType | None


def require_valid(cib: Element) -> None:
    """Raise errors.Failed for the first invalid name or value."""
    for owner, name, value, value_type in _settings(cib):
        if _TYPOGRAPHIC_DASH.search(name):
            raise errors.Failed(
                f"the name {name} of {owner} has a typographic dash", remedy="type it again"
            )
        if value_type is None:
            # The value is not shown, because it may be a password.
            if name != "description" and _TYPOGRAPHIC_QUOTES.fullmatch(value):
                raise errors.Failed(
                    f"the value of {name} of {owner} is in typographic quotes",
                    remedy='replace them with "',
                )
        elif value != "#default" and not re.fullmatch(value_type.pattern, value, re.I):
            raise errors.Failed(
                f"{name} of {owner} has the invalid value '{errors.printable(value[:40])}'",
                remedy=f"write {value_type.description}",
            )


def _settings(cib: Element) -> Iterator[_Setting]:
    for parent in cib.iterfind("configuration//*"):
        owner = "the cluster" if parent.tag == "crm_config" else parent.get("id", parent.tag)
        for name, value_type in _ATTRIBUTES.get(parent.tag, {}).items():
            if name in parent.attrib:
                yield _Setting(owner, name, parent.attrib[name], value_type)
        for child in parent:
            types = _types_of_set(parent, child)
            for pair in child.iterfind("nvpair"):
                name = pair.get("name", "")
                yield _Setting(owner, name, pair.get("value", ""), types.get(name))


def _types_of_set(parent: Element, attributes: Element) -> Mapping[str, ValueType]:
    if attributes.tag == "cluster_property_set":
        return PROPERTIES
    if attributes.tag != "meta_attributes":
        return FENCE_PARAMETERS if parent.get("class") == "stonith" else {}
    return OPERATION if parent.tag in ("op", "op_defaults") else META_ATTRIBUTES
