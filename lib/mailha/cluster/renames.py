# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the state that a renamed or deleted resource has left on this node.

An agent names its files in /run after its resource. In maintenance mode, an administrator can
rename or delete a running resource, and Pacemaker then calls no stop under the old name. A file
whose name is no resource in the CIB is an orphan.
"""

from __future__ import annotations

from typing import Iterable

from mailha.agent.declaration import Call
from mailha.agent.state_file import StateFile
from mailha.cluster import cib, pacemaker
from mailha.cluster.constraints import on_same_node, started_after
from mailha.common import errors
from mailha.node.machine import Machine

QUERY_TIMEOUT = 10.0


def other_names(call: Call, machine: Machine, directory: str) -> list[str]:
    """Return the other resources with a file in a directory; [] if it cannot be read."""
    try:
        names = machine.files.names(directory)
    except errors.Failed:
        return []
    # A name that begins with a dot is a file that is being written.
    return [name for name in names if name != call.resource and not name.startswith(".")]


def missing(call: Call, machine: Machine, names: Iterable[str]) -> list[str]:
    """Return those of the names that the cluster no longer has. Raises errors.Failed."""
    names = sorted(set(names))
    if not names or not call.in_cluster:
        return []
    configuration = cib.read(machine, _timeout(call))
    return [name for name in names if cib.find(configuration, name) is None]


def orphans(call: Call, machine: Machine, names: Iterable[str]) -> list[str]:
    """Return the names that the resource may have had before; [] if that is unknown.

    A resource that has been removed itself inherits nothing.
    """
    names = list(names)
    try:
        removed = missing(call, machine, [call.resource, *names]) if names else []
    except errors.Failed as error:
        call.log.warning(f"cannot check whether a resource has been renamed: {error}")
        return []
    return [] if call.resource in removed else removed


def is_only_one_of_its_agent(call: Call, machine: Machine) -> bool:
    """Return True if no other resource of the cluster has this agent. Raises errors.Failed."""
    configuration = cib.read(machine, _timeout(call))
    own = cib.find(configuration, call.resource)
    agents = [resource.agent for resource in cib.all_resources(configuration)]
    return own is not None and agents.count(own.agent) == 1


def inherit_state_file(call: Call, machine: Machine, directory: str) -> None:
    """Let the probe of a resource without a process find it running under its new name.

    Otherwise Pacemaker would start the resource, and restart all resources after it. Those
    resources also show that the orphan belongs to this group, and not to another one.
    """
    own = StateFile(machine, directory, call.resource)
    if not call.is_probe or own.is_set():
        return
    try:
        for name in orphans(call, machine, other_names(call, machine, directory)):
            former = StateFile(machine, directory, name)
            if former.is_set() and _has_running_dependents(call, machine):
                own.write(former.read())
                former.clear()
                call.log.info(f"this resource was started under the name '{name}'")
                return
    except errors.Failed as error:
        call.log.warning(f"cannot take over the state of a renamed resource: {error}")


def remove_orphans(call: Call, machine: Machine, directory: str) -> None:
    """Remove the state files of removed resources, so that no later one with that name has them."""
    for name in orphans(call, machine, other_names(call, machine, directory)):
        StateFile(machine, directory, name).clear()


def _has_running_dependents(call: Call, machine: Machine) -> bool:
    configuration, own = cib.read(machine, _timeout(call)), cib.without_instance(call.resource)
    dependents = started_after(configuration, own) & on_same_node(configuration, own)
    status = pacemaker.status(machine, _timeout(call))
    return any(status.is_active_on(name, call.node) for name in dependents - {own})


def _timeout(call: Call) -> float:
    return min(QUERY_TIMEOUT, call.time_left() / 6)
