# SPDX-License-Identifier: GPL-2.0-or-later
"""Disks that DRBD mirrors: which node has the newest data, and until when there is no second copy.

A constraint names the node with the newest data as long as the others may not be promoted. Why
there is no second copy is an attribute of the active node. A resource that is "degraded" would stay
so for ten minutes after the copy is complete, and would cause an alert at each failover.
"""

from __future__ import annotations

import contextlib
from typing import Iterator, Mapping, Sequence

from mailha.cluster import cib, pacemaker
from mailha.cluster.cib import Cib, every
from mailha.cluster.constraints import started_after
from mailha.common import errors
from mailha.node import drbd
from mailha.node.machine import Machine

AGENT = "ocf:linbit:drbd"

DIRECTORY = "/run/mailha"

BRIEF = 1.5
"""Seconds for each answer to the guard, whose monitor and stop have 20 in all. The next monitor
tries again, and the handler refuses an old copy without the constraint, too."""


# Which node has the newest data

def constraint(resource: str) -> str:
    """Return the id of the constraint for a resource of DRBD."""
    return f"drbd-newest-{resource}"


def newest(configuration: Cib, resource: str) -> str:
    """Return the node that alone may be promoted, "" without such a constraint."""
    found = configuration.by_id(f"{constraint(resource)}-node")
    return "" if found is None else found.get("value", "")


def clone_of(configuration: Cib, resource: str) -> str:
    """Return the clone in which the cluster has a resource of DRBD, "" if it has none."""
    return next((primitive.containers[0] for primitive in every(configuration)
                 if primitive.agent == AGENT and primitive.is_cloned
                 and primitive.value("drbd_resource") == resource), "")


@contextlib.contextmanager
def locked(machine: Machine, resource: str) -> Iterator[None]:
    """Let no other process on this node change the constraint. Raises errors.Failed if one does."""
    machine.files.make_directory(DIRECTORY, 0o755)
    lock = machine.files.lock(f"{DIRECTORY}/drbd-{resource}")
    if lock is None:
        raise errors.Failed("another process is changing the constraint")
    try:
        yield
    finally:
        lock.release()


def reserve(machine: Machine, configuration: Cib, resource: str, node: str, timeout: float) -> None:
    """Let only one node be promoted. The caller holds the lock. Raises errors.Failed."""
    name = constraint(resource)
    version = cib.certain(cib.property_values(configuration, "dc-version"))
    role = "Master" if version.startswith("2.0.") else "Promoted"
    _change(machine, "--create", timeout,
            f'<rsc_location id="{name}" rsc="{clone_of(configuration, resource)}">'
            f'<rule id="{name}-rule" score="-INFINITY" role="{role}"><expression id="{name}-node" '
            f'attribute="#uname" operation="ne" value="{node}"/></rule></rsc_location>')


def release(machine: Machine, resource: str, timeout: float) -> str:
    """Let every node be promoted again if the copies are the same; else return why they are not.

    Raises errors.Failed.
    """
    with locked(machine, resource):
        # The connection may be lost again by now.
        mirror = drbd.status(machine, timeout).get(resource)
        behind = mirror.behind if mirror else "DRBD does not run"
        if not behind and newest(cib.read(machine, timeout), resource):
            _change(machine, "--delete", timeout, f'<rsc_location id="{constraint(resource)}"/>')
        return behind


def _change(machine: Machine, verb: str, timeout: float, element: str) -> None:
    """Change the constraints of the cluster. Raises errors.Failed."""
    pacemaker.ask(machine, ["/usr/sbin/cibadmin", verb, "--scope", "constraints", "--xml-text",
                            element], timeout)


# For the guard

def watch(machine: Machine, configuration: Cib, guard: str, node: str) -> None:
    """Keep constraint and attribute right for the disks that are promoted after a guard.

    DRBD calls no handler when the other node's disk fails, because the connection lives. And it
    does not ask for the removal if it sees the other copy again while the constraint is made.
    """
    with contextlib.suppress(errors.Failed):
        mirrors = _behind_guard(machine, configuration, guard)
        _bar_bad_copies(machine, configuration, mirrors, node)
        if mirrors:
            trouble = next(filter(None, (drbd.trouble(machine, mirror)
                                         for mirror in mirrors.values())), "")
            _update(machine, guard, ["--update", trouble] if trouble else ["--delete"])
        for name, mirror in mirrors.items():
            if not mirror.behind and newest(configuration, name):
                release(machine, name, BRIEF)


def leave(machine: Machine, guard: str, node: str) -> None:
    """Bar a copy that has gone bad since the last monitor, and remove the attribute."""
    if not machine.files.exists(drbd.PROGRESS):
        return
    with contextlib.suppress(errors.Failed):
        configuration = cib.read(machine, BRIEF)
        _bar_bad_copies(machine, configuration, _behind_guard(machine, configuration, guard), node)
    with contextlib.suppress(errors.Failed):
        _update(machine, guard, ["--delete"])


def _behind_guard(machine: Machine, configuration: Cib, guard: str) -> dict[str, drbd.Mirror]:
    """Return the resources of DRBD that are promoted after a guard. Raises errors.Failed."""
    after = started_after(configuration, guard)
    names = [primitive.value("drbd_resource") for primitive in every(configuration)
             if primitive.agent == AGENT and primitive.identifier in after]
    running = drbd.status(machine, BRIEF) if names else {}
    return {name: running[name] for name in names if name in running}


def _bar_bad_copies(machine: Machine, configuration: Cib, mirrors: Mapping[str, drbd.Mirror],
                    node: str) -> None:
    """Make the constraint for each resource whose only good copy is on this node."""
    for name, mirror in mirrors.items():
        if mirror.is_ahead and not newest(configuration, name):
            with contextlib.suppress(errors.Failed), locked(machine, name):
                # A synchronisation may have ended, and its handler found nothing to remove.
                if drbd.status(machine, BRIEF).get(name, mirror).is_ahead:
                    reserve(machine, configuration, name, node, BRIEF)


def _update(machine: Machine, name: str, value: Sequence[str]) -> None:
    """Change an attribute of this node. Raises errors.Failed."""
    pacemaker.ask(machine, ["/usr/sbin/attrd_updater", "--name", name, *value], BRIEF)
