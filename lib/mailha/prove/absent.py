# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the nodes that a CIB shows as out of service."""

from __future__ import annotations

from typing import Mapping
from xml.etree.ElementTree import Element, SubElement

from mailha.cluster import status
from mailha.cluster.cib import Cib, boolean

_ATTRIBUTE = "prove-absent"


def copy_from_status(cib: Element) -> None:
    """Note in a node attribute what only the status shows, before the status is removed."""
    states = {state.get("id"): state for state in cib.iterfind("status/node_state")}
    for state in states.values():
        status.normalize_membership(state)
    online = {key for key, state in states.items() if status.membership(state) == status.ONLINE}
    if not online:
        return      # a draft
    for index, node in enumerate(cib.iterfind("configuration/nodes/node")):
        key, name = node.get("id"), f"{_ATTRIBUTE}-{index}"
        reason = _reason(status.attributes(states[key])) if key in online else "offline"
        if reason and node.get("type") != "remote":
            SubElement(SubElement(node, "instance_attributes", id=name), "nvpair",
                       id=f"{name}-reason", name=_ATTRIBUTE, value=reason)


def find(model: Cib) -> dict[str, str]:
    """Return why each such node can take over nothing, as words that follow "NODE is"."""
    reasons = {node.name: _reason(dict(node.attributes())) for node in model.nodes()}
    return {name: reason for name, reason in reasons.items() if reason}


def _reason(attributes: Mapping[str, str]) -> str:
    if boolean(attributes.get("standby", "")):
        return "on standby"
    if boolean(attributes.get("maintenance", "")):
        return "in maintenance"
    return attributes.get(_ATTRIBUTE, "")
