# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about maintenance: unmanaged resources, which may be running where Pacemaker cannot see.

To update Pacemaker, an administrator stops it on a node and leaves the mail server running. crm_mon
then does not show the mail server on any node. Maintenance mode can be set for the cluster, a node
or a resource.
"""

from __future__ import annotations

import shlex
from typing import Iterator

from mailha.check.cluster import Situation, is_on
from mailha.cluster.cib import Cib, Resource, all_resources, boolean, find, pairs
from mailha.findings import catalog
from mailha.findings.finding import CRITICAL, NOTE, WARNING, Finding
from mailha.products.catalog import in_cluster
from mailha.site.agents.monitor_pause import HELD_REMEDY, MonitorPause

MODE = "maintenance-mode"
"""The property that makes all resources unmanaged."""

LONG_SCRIPT = 2 * 3600.0
"""After so many seconds, a script of `mailha run` may be waiting at a forgotten prompt."""

_UNMANAGED_BY = {"maintenance": True, "is-managed": False}
"""The meta-attributes that make one resource unmanaged, with the value that does so."""


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield each setting that keeps Pacemaker from recovering the mail service."""
    status = situation.status
    if situation.pause:
        yield _paused(situation, situation.pause)
    for node in status.online:
        if node not in status.watched and node not in status.standby:
            yield Finding(catalog.NODE_STANDBY, WARNING, f"{node} is in maintenance",
                          "Pacemaker does not recover resources on that node.",
                          f"crm_attribute --node {shlex.quote(node)} --name maintenance --delete")
    is_cluster_wide = is_on(situation.cib, MODE)
    if is_cluster_wide:
        yield Finding(catalog.MAINTENANCE_MODE, WARNING,
                      f"{MODE} is on, so Pacemaker does not recover resources",
                      "A service that fails now stays down.",
                      _end_maintenance(_offline(situation),
                                       f"crm_attribute --name {MODE} --delete"))
    managed = in_cluster(situation.cib)
    for resource in all_resources(situation.cib):
        name, settings = resource.identifier, _unmanaging_attributes(resource)
        if name not in managed:
            continue
        if settings:
            remedy = _end_maintenance(unseen(situation, name), "; ".join(
                delete_command(situation.cib, resource, setting) for setting in settings))
        elif name in status.unmanaged and not is_cluster_wide \
                and status.places[name] <= set(status.watched):
            # Pacemaker itself has made it unmanaged, for example after a failed stop.
            remedy = f"after fixing the cause: crm_resource --cleanup -r {name}"
        else:
            continue
        yield Finding(catalog.UNMANAGED, WARNING, f"'{name}' is unmanaged",
                      "Pacemaker does not recover it.", remedy)


def _paused(situation: Situation, pause: MonitorPause) -> Finding:
    here = situation.here
    if pause.is_held:
        return Finding(catalog.MONITORS_PAUSED, CRITICAL, pause.describe(),
                       "The script has failed, so the data may be incomplete. No service is "
                       "restarted.", HELD_REMEDY, here)
    is_long = situation.facts[here].time - pause.since > LONG_SCRIPT
    return Finding(catalog.MONITORS_PAUSED, WARNING if is_long else NOTE, pause.describe(),
                   "A service that fails now stays down.",
                   "wait until the script has ended, or end it", here)


def unseen(situation: Situation, name: str) -> list[str]:
    """Return the nodes that Pacemaker cannot see and on which a resource might still be running.

    The list is empty if Pacemaker sees the resource running on another node.
    """
    status, resource = situation.status, find(situation.cib, name)
    if status.places.get(name, set()).intersection(status.online):
        return []
    is_unmanaged = resource is not None and bool(_unmanaging_attributes(resource))
    return [node for node in _offline(situation) if is_on(situation.cib, MODE)
            or node not in status.watched
            or (is_unmanaged and node in status.occupied)]


def places(situation: Situation, name: str) -> set[str]:
    """Return the nodes on which a resource is running, or might be running undetected."""
    return {*situation.status.places.get(name, ()), *unseen(situation, name)}


def _offline(situation: Situation) -> list[str]:
    return [node for node in situation.status.nodes if node not in situation.status.online]


def _end_maintenance(offline: list[str], command: str) -> str:
    """Return the remedy that ends maintenance without making Pacemaker fence an offline node."""
    return f"start corosync and pacemaker on {offline[0]} first, and then: {command}" if offline \
        else command


def _unmanaging_attributes(resource: Resource) -> list[str]:
    """Return the meta-attributes that make a resource unmanaged, or could do so through a rule."""
    return [name for name, expected in _UNMANAGED_BY.items()
            if any(value and boolean(value) is expected for value in resource.meta(name))]


def delete_command(cib: Cib, resource: Resource, setting: str) -> str:
    """Return the command that deletes a resource's meta-attribute at the level where it is set."""
    for holder in (resource.identifier, *reversed(resource.containers)):
        element = cib.by_id(holder)
        if element is not None and any(setting in dict(pairs(cib, attributes))
                                       for attributes in cib.children(element, "meta_attributes")):
            return f"crm_resource -r {holder} --meta --delete-parameter {setting}"
    return f"crm_attribute --type rsc_defaults --name {setting} --delete"
