# SPDX-License-Identifier: GPL-2.0-or-later
"""Treat a call by hand like the cluster's own, if the cluster has that resource.

`pcs resource debug-start` and `crm_resource --force-start` call an agent without the name of the
node, and without asking the scheduler. So the agent looks up the name, and refuses a start that
Pacemaker would never order here.

Any other call by hand is outside a cluster. ocf-tester makes such calls.
"""

from __future__ import annotations

from mailha.agent.declaration import Call
from mailha.cluster import cib, pacemaker
from mailha.cluster.constraints import on_same_node
from mailha.common import errors
from mailha.node.commands import ChildFailed, ChildTimedOut
from mailha.node.machine import Machine

REHEARSAL = "rehearsal"
"""The meta-attribute with which `mailha setup` runs a resource outside the cluster."""

QUERY_TIMEOUT = 10.0


def join_cluster(call: Call, machine: Machine) -> None:
    """Give a call by hand the name of this node. Every agent does this before each action.

    Raises errors.Failed if a start is not allowed here, or if that is unknown.
    """
    if call.in_cluster or call.meta(REHEARSAL):
        return
    timeout = min(QUERY_TIMEOUT, call.time_left() / 8)
    try:
        configuration = _running_configuration(machine, timeout)
        if configuration is None or cib.find(configuration, call.resource) is None:
            return
        call.node = pacemaker.own_name(machine, timeout)
    except errors.Failed as error:
        reason = f"it is unknown whether the cluster manages '{call.resource}': {error.reason}"
        if call.action == "start":
            raise errors.Failed(reason, remedy="try again when 'crm_mon -1' answers") from None
        call.log.warning(reason)
        return
    if call.action == "start":
        _require_place(call, configuration, pacemaker.status(machine, timeout))


def _running_configuration(machine: Machine, timeout: float) -> cib.Cib | None:
    """Return the configuration; None if Pacemaker is not running. Raises errors.Failed."""
    try:
        return cib.parse(pacemaker.run_tool(machine, cib.QUERY, timeout))
    except ChildTimedOut:
        raise
    except ChildFailed:
        return None


def _require_place(call: Call, configuration: cib.Cib, status: pacemaker.Status) -> None:
    """Raise errors.Failed if the resource, or one that shares its node, may run elsewhere."""
    resources = {resource.identifier: resource for resource in cib.all_resources(configuration)}
    own = cib.without_instance(call.resource)
    if resources[own].is_cloned:
        return  # crm_resource refuses that itself
    if status.lost:
        raise errors.Failed(
            f"{status.lost[0]} is lost and has not been fenced, so '{own}' may be running there",
            remedy="wait for the fencing; 'crm_mon -1' shows it",
        )
    for name in sorted(on_same_node(configuration, own) & resources.keys()):
        if resources[name].is_cloned:
            continue
        for node in status.places.get(name, ()):
            if node.lower() != call.node.lower():
                raise errors.Failed(
                    f"'{name}' is active on {node}, so '{own}' must not start on {call.node}",
                    remedy=f"run the command on {node}, or first stop '{name}' in the cluster",
                )
