# SPDX-License-Identifier: GPL-2.0-or-later
"""Nodes without a vote: remote nodes (pacemaker_remote) and guest nodes."""

from __future__ import annotations

from xml.etree.ElementTree import Element

from mailha.cluster.cib import Cib, CibNode, Resource, all_resources, only_value


def nodes(model: Cib) -> dict[str, str]:
    """Map each guest node to its virtual machine resource, and each remote node to ""."""
    machines = {}
    for resource in all_resources(model):
        guest = only_value(resource.meta("remote-node"))
        if guest:
            machines[guest] = resource.identifier
        elif resource.agent == "ocf:pacemaker:remote":
            machines[resource.identifier] = ""
    return machines


def describe(model: Cib, name: str) -> CibNode:
    """Return a node from the CIB, or a default entry for a remote node that is not listed."""
    return next((node for node in model.nodes() if node.name == name),
                CibNode(model, Element("node", id=name, uname=name, type="remote")))


def connection(model: Cib, name: str) -> Resource:
    """Return the connection resource that Pacemaker creates implicitly for a guest."""
    primitive = Element("primitive", {"id": name, "class": "ocf", "provider": "pacemaker",
                                      "type": "remote"})
    return Resource(model, primitive, [])
