# SPDX-License-Identifier: GPL-2.0-or-later
"""Settings that both nodes must know at once: property sets in the cluster's configuration."""

from __future__ import annotations

from xml.etree import ElementTree

from mailha.cluster import pacemaker
from mailha.cluster.cib import QUERY, Cib, pairs
from mailha.node.machine import Machine

TIMEOUT = 30.0


def read(cib: Cib, name: str) -> dict[str, str]:
    """Return the values of a set; {} if it does not exist."""
    element = cib.by_id(name)
    if element is None:
        return {}
    return {key.removeprefix(f"{name}-"): value for key, value in pairs(cib, element)}


def update(machine: Machine, name: str, **values: str) -> None:
    """Change some values in one transaction, and keep the others. Raises errors.Failed."""
    section = ElementTree.Element("crm_config")
    properties = ElementTree.SubElement(section, "cluster_property_set", id=name)
    for key, value in values.items():
        full_name = f"{name}-{key}"
        ElementTree.SubElement(properties, "nvpair", id=full_name, name=full_name, value=value)
    text = ElementTree.tostring(section).decode()
    pacemaker.run_tool(machine, [QUERY[0], "--modify", "--xml-text", text], TIMEOUT)


def remove(machine: Machine, name: str) -> None:
    """Delete a set. Raises errors.Failed."""
    text = f'<cluster_property_set id="{name}"/>'
    pacemaker.run_tool(machine, [QUERY[0], "--delete", "--xml-text", text], TIMEOUT)
