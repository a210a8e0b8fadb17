# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about maintenance: what Pacemaker leaves alone, and where that may run without being seen.

An administrator who updates Pacemaker stops it on a node, and lets the mail run there. crm_mon then
shows that mail nowhere. Maintenance can be set for the cluster, for a node, or for a resource.
"""

from __future__ import annotations

import shlex
from typing import Iterator

from mailha.check.cluster import Situation, is_on
from mailha.check.finding import WARNING, Finding
from mailha.cluster.cib import Cib, Resource, boolean, every, find, pairs
from mailha.products.catalog import in_cluster

MODE = "maintenance-mode"
"""The property with which Pacemaker leaves all resources alone."""

_LEFT_ALONE = {"maintenance": True, "is-managed": False}
"""The meta-attributes with which it leaves one resource alone, and their values for that."""


def examine(found: Situation) -> Iterator[Finding]:
    """Yield each setting that keeps Pacemaker from recovering the mail."""
    status = found.status
    for node in status.online:
        if node not in status.watched and node not in status.standby:
            yield Finding("node-standby", WARNING, f"{node} is in maintenance",
                          "Pacemaker recovers nothing there.",
                          f"crm_attribute --node {shlex.quote(node)} --name maintenance --delete")
    everything = is_on(found.cib, MODE)
    if everything:
        yield Finding(MODE, WARNING, f"{MODE} is on, so Pacemaker recovers nothing",
                      "Whatever dies now stays dead.",
                      _after(_away(found), f"crm_attribute --name {MODE} --delete"))
    managed = in_cluster(found.cib)
    for resource in every(found.cib):
        name, settings = resource.identifier, _settings(resource)
        if name not in managed:
            continue
        if settings:
            remedy = _after(unseen(found, name), "; ".join(
                removal(found.cib, resource, each) for each in settings))
        elif name in status.unmanaged and not everything \
                and status.places[name] <= set(status.watched):
            # Pacemaker has given it up by itself, as after a stop that failed.
            remedy = f"when the cause is removed: crm_resource --cleanup -r {name}"
        else:
            continue
        yield Finding("unmanaged", WARNING, f"'{name}' is unmanaged",
                      "Pacemaker does not recover it.", remedy)


def unseen(found: Situation, name: str) -> list[str]:
    """Return the nodes on which a resource may run though Pacemaker does not see them.

    There are none if it is seen to run on another node.
    """
    status, resource = found.status, find(found.cib, name)
    if status.places.get(name, set()).intersection(status.online):
        return []
    is_alone = resource is not None and bool(_settings(resource))
    return [node for node in _away(found) if is_on(found.cib, MODE) or node not in status.watched
            or (is_alone and node in status.occupied)]


def places(found: Situation, name: str) -> set[str]:
    """Return the nodes on which a resource runs, or may run without being seen."""
    return {*found.status.places.get(name, ()), *unseen(found, name)}


def _away(found: Situation) -> list[str]:
    return [node for node in found.status.nodes if node not in found.status.online]


def _after(away: list[str], command: str) -> str:
    """Return how maintenance is ended. Pacemaker switches off a node that is still away then."""
    return f"start corosync and pacemaker on {away[0]} first, and then: {command}" if away \
        else command


def _settings(resource: Resource) -> list[str]:
    """Return the meta-attributes for which Pacemaker leaves a resource alone, or may."""
    return [name for name, wanted in _LEFT_ALONE.items()
            if any(value and boolean(value) is wanted for value in resource.meta(name))]


def removal(cib: Cib, resource: Resource, setting: str) -> str:
    """Return the command that deletes a meta-attribute where a resource has it from."""
    for holder in (resource.identifier, *reversed(resource.containers)):
        element = cib.by_id(holder)
        if element is not None and any(setting in dict(pairs(cib, each))
                                       for each in cib.children(element, "meta_attributes")):
            return f"crm_resource -r {holder} --meta --delete-parameter {setting}"
    return f"crm_attribute --type rsc_defaults --name {setting} --delete"
