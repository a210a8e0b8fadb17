# SPDX-License-Identifier: GPL-2.0-or-later
"""Switchover and node maintenance: the checks and the steps."""

from __future__ import annotations

from typing import Collection

from mailha.check import safety
from mailha.cluster.cib import all_resources
from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import Finding
from mailha.findings.readiness import readiness, rules_out_takeover
from mailha.node.machine import Machine
from mailha.site import watch_settings
from mailha.site.model import SYNC
from mailha.status import gather
from mailha.status.gather import View
from mailha.steps.placement import pending_switchover
from mailha.steps.roles import CONFIG_SYNC, FinishSync, SetService, SwitchOverTo, WaitForSync
from mailha.steps.step import Step


def read_view(machine: Machine) -> View:
    """Return this node's view of the cluster. Raises errors.Failed if no cluster is running."""
    view = gather.read_view(machine)
    if isinstance(view, Finding):
        raise errors.Failed(view.found, remedy=view.remedy)
    return view


def node_named(view: View, name: str) -> str:
    """Return a node's name as the cluster spells it. Raises errors.Failed."""
    nodes = view.situation.status.nodes
    for node in nodes:
        if name.lower() in (node.lower(), node.lower().partition(".")[0]):
            return node
    raise errors.Failed(f"this cluster has no node '{name}'",
                        remedy=f"specify one of {errors.join_names(nodes)}")


def other_node(view: View, node: str) -> str:
    """Return the other node of a pair. Raises errors.Failed in any other cluster."""
    others = [name for name in view.situation.status.nodes if name != node]
    if len(others) != 1:
        raise errors.Failed(f"this cluster is not a pair: it has {len(others) + 1} nodes",
                            remedy="specify the target with 'mailha switchover NODE'; use crm or "
                                   "pcs for other tasks")
    return others[0]


def require_active(view: View) -> str:
    """Return the active node. Raises errors.Failed if there is none."""
    if view.active is None:
        raise errors.Failed(f"{view.service.title} is not running on any node",
                            remedy="'mailha status' shows why")
    return view.active


def default_target(view: View) -> str:
    """Return the standby, or the target of a switchover that was interrupted."""
    return pending_switchover(view.situation.cib, view.service) \
        or other_node(view, require_active(view))


def switchover(machine: Machine, view: View, target: str, ignored: Collection[str]) -> list[Step]:
    """Return the steps of a switchover to the target node."""
    move = SwitchOverTo(machine, view.service, target)
    places = view.situation.status.places
    syncs = [resource.identifier for resource in all_resources(view.situation.cib)
             if resource.agent == SYNC and view.active in places.get(resource.identifier, ())]
    if not syncs or view.active == target or CONFIG_SYNC in ignored:
        return [move]
    # On a busy node, config-sync may still be connecting at its first monitor.
    return [FinishSync(machine, view.active or "", view.situation.here), move,
            *(WaitForSync(machine, sync) for sync in syncs)]


def maintenance_on(machine: Machine, view: View, node: str, ignored: Collection[str]) -> list[Step]:
    """Return the steps that take a node out of service.

    If the node is active, a switchover is done first, and only then is it put into standby mode.
    That way, the mail service can move back if it fails to start on the other node.
    """
    switchover_steps = switchover(machine, view, other_node(view, node), ignored) \
        if view.active == node else []
    return [*switchover_steps, SetService(machine, node, in_service=False)]


def require_ready(machine: Machine, view: View, target: str, ignored: Collection[str]) -> None:
    """Raise errors.Failed if there is an objection() to a task that has not begun."""
    error = objection(machine, view, target, ignored)
    if error:
        raise errors.Failed(f"nothing was changed: {error.reason}", remedy=error.remedy)


def objection(machine: Machine, view: View, target: str, ignored: Collection[str]
              ) -> errors.Failed | None:
    """Return why the target node is not ready to run the mail service; None if it is ready.

    ignored: the names of the findings that do not block.

    If the target is already active, the caller is about to take the other node out of service.
    """
    status = view.situation.status
    if target not in status.online or target in status.standby:
        return errors.Failed(
            f"{target} is {'out of service' if target in status.online else 'not online'}, so the "
            "mail service could not run anywhere",
            remedy=f"mailha maintenance off {target}" if target in status.online
            else f"power on {target} first")
    ignored = {*ignored, *watch_settings.read(machine)[0].ignored}
    ready = readiness(safety.run_checks(machine, [], login=True).findings, target)
    for finding in ready.maintenance if target == view.active else ready.switchover:
        name = CONFIG_SYNC if finding.kind is catalog.SYNC_DEGRADED else finding.check
        if name not in ignored:
            place = finding.node and f"on {finding.node}: "
            override = "" if rules_out_takeover(finding) else f" (or --ignore {name})"
            return errors.Failed(finding.found, remedy=place + finding.remedy + override)
    return None
