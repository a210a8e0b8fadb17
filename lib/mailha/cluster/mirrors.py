# SPDX-License-Identifier: GPL-2.0-or-later
"""Record which node has the newest DRBD data, and report a missing second copy.

While the other node's copy is outdated, a location constraint allows a promotion only on the node
with the newest data. Both DRBD's handler (drbd_handler.py) and the fencing-guard resource ("the
guard") add and remove this constraint.

The guard also sets a node attribute on the active node, which says why the second copy is missing.
It does not report "degraded" instead, because that state would last for ten minutes after the
resync, and would trigger an alert at every failover.
"""

from __future__ import annotations

import contextlib
from typing import Callable, Iterator, Mapping, Sequence

from mailha.cluster import cib, pacemaker
from mailha.cluster.cib import Cib, all_resources
from mailha.cluster.constraints import started_after
from mailha.cluster.drbd_rules import Copy, Newest
from mailha.common import errors
from mailha.node import drbd
from mailha.node.machine import Machine, wait_for_lock

AGENT = "ocf:linbit:drbd"

LOCK_DIRECTORY = "/run/drbd"
"""With SELinux, DRBD's handler may only read what the agents create in /run/mailha."""

GUARD_TIMEOUT = 1.5
"""Timeout for each query that the guard makes here, in seconds.

It is short because the guard's monitor and stop actions have only 20 s each. A query that times out
does no harm: the next monitor tries again, and DRBD's handler refuses to promote an outdated copy
even without the constraint.
"""


# Which node has the newest data

def constraint(resource: str) -> str:
    """Return the id of the constraint for a DRBD resource."""
    return f"drbd-newest-{resource}"


def node_with_newest_data(configuration: Cib, resource: str) -> str:
    """Return the only node that may be promoted; "" if there is no such constraint."""
    expression = configuration.by_id(f"{constraint(resource)}-node")
    return "" if expression is None else expression.get("value", "")


def own_copy(mirror: drbd.Mirror | None, newest: str, this_node: str) -> Copy:
    """Return what is known about this node's copy.

    mirror: None while the resource is stopped. newest: the node that the constraint names.
    """
    named = {"": Newest.NONE, this_node: Newest.HERE}.get(newest, Newest.PEER)
    if mirror is None:
        return Copy(is_primary=False, is_up_to_date=False, is_outdated=False, is_ahead=False,
                    newest=named)
    return Copy(is_primary=mirror.is_primary, is_up_to_date=mirror.is_up_to_date,
                is_outdated=drbd.OUTDATED in mirror.own, is_ahead=mirror.is_ahead, newest=named)


def resources(configuration: Cib) -> list[str]:
    """Return the names of the cluster's DRBD resources."""
    return [primitive.value("drbd_resource") for primitive in all_resources(configuration)
            if primitive.agent == AGENT]


def clone_of(configuration: Cib, resource: str) -> str:
    """Return the id of the clone that manages a DRBD resource; "" if there is none."""
    return next((primitive.containers[0] for primitive in all_resources(configuration)
                 if primitive.agent == AGENT and primitive.is_cloned
                 and resource in primitive.values("drbd_resource")), "")


def promoted_role(configuration: Cib) -> str:
    """Return the name that this cluster's Pacemaker has for the role of DRBD's primary."""
    version = cib.only_value(cib.property_values(configuration, "dc-version"))
    return "Master" if version.startswith("2.0.") else "Promoted"


@contextlib.contextmanager
def locked(machine: Machine, resource: str) -> Iterator[None]:
    """Lock the constraint against other local processes. Raises errors.Failed if it is locked."""
    machine.files.make_directory(LOCK_DIRECTORY, 0o700)
    with wait_for_lock(machine, f"{LOCK_DIRECTORY}/mailha-{resource}", 0,
                       lambda: errors.Failed("another process is changing the constraint")):
        yield


def add_constraint(machine: Machine, configuration: Cib, resource: str, node: str,
                   timeout: float) -> None:
    """Allow the promotion of only one node. The caller holds the lock. Raises errors.Failed."""
    name = constraint(resource)
    role = promoted_role(configuration)
    _change_constraints(
        machine, "--create", timeout,
        f'<rsc_location id="{name}" rsc="{clone_of(configuration, resource)}">'
        f'<rule id="{name}-rule" score="-INFINITY" role="{role}"><expression id="{name}-node" '
        f'attribute="#uname" operation="ne" value="{node}"/></rule></rsc_location>')


def remove_constraint_if_in_sync(machine: Machine, resource: str, timeout: float) -> str:
    """Remove the constraint if the copies are in sync. Return why they are not; "" if they are.

    Raises errors.Failed.
    """
    with locked(machine, resource):
        # Check under the lock, because the connection may have been lost again by now.
        mirror = drbd.status(machine, timeout).get(resource)
        behind = mirror.why_behind if mirror else "DRBD is not running"
        if not behind and node_with_newest_data(cib.read(machine, timeout), resource):
            _change_constraints(machine, "--delete", timeout,
                                f'<rsc_location id="{constraint(resource)}"/>')
        return behind


def _change_constraints(machine: Machine, verb: str, timeout: float, element: str) -> None:
    """Change the cluster's constraints. Raises errors.Failed."""
    pacemaker.run_tool(machine, ["/usr/sbin/cibadmin", verb, "--scope", "constraints", "--xml-text",
                                 element], timeout)


# For the guard

def update_constraint_and_attribute(machine: Machine, configuration: Cib, guard: str,
                                    node: str, warn: Callable[[str], None]) -> None:
    """Update the constraint and the attribute for the disks that are promoted after a guard.

    The guard's monitor calls this to cover two cases that DRBD's handler misses. If the peer's disk
    fails, the connection stays up, so DRBD does not call "fence-peer". If DRBD reconnects while the
    constraint is being added, it does not call "unfence-peer".
    """
    with _logged(warn, "cannot record the state of DRBD in the cluster"):
        mirrors = _promoted_after_guard(machine, configuration, guard)
        _add_missing_constraints(machine, configuration, mirrors, node, warn)
        if mirrors:
            problem = next(filter(None, (drbd.describe_problem(machine, mirror)
                                         for mirror in mirrors.values())), "")
            _update_attribute(machine, guard, ["--update", problem] if problem else ["--delete"])
        for name, mirror in mirrors.items():
            if not mirror.why_behind and node_with_newest_data(configuration, name):
                remove_constraint_if_in_sync(machine, name, GUARD_TIMEOUT)


def leave(machine: Machine, guard: str, node: str, warn: Callable[[str], None]) -> None:
    """Add any missing constraint, and remove the attribute. The guard's stop action calls this.

    A constraint is missing if the peer's copy has become outdated since the last monitor.
    """
    if not machine.files.exists(drbd.PROGRESS):
        return
    with _logged(warn, "cannot check whether DRBD's other copy is outdated"):
        configuration = cib.read(machine, GUARD_TIMEOUT)
        _add_missing_constraints(machine, configuration,
                                 _promoted_after_guard(machine, configuration, guard), node, warn)
    with contextlib.suppress(errors.Failed):
        _update_attribute(machine, guard, ["--delete"])


@contextlib.contextmanager
def _logged(warn: Callable[[str], None], subject: str) -> Iterator[None]:
    """Only log an error: a failed monitor would stop the mail, and a failed stop would fence."""
    try:
        yield
    except errors.Failed as error:
        warn(f"{subject}: {error}")


def _promoted_after_guard(machine: Machine, configuration: Cib, guard: str
                          ) -> dict[str, drbd.Mirror]:
    """Return the DRBD resources that are promoted after a guard. Raises errors.Failed."""
    after = started_after(configuration, guard)
    names = []
    for primitive in all_resources(configuration):
        if primitive.agent == AGENT and primitive.identifier in after:
            names += primitive.possible("drbd_resource")
    running = drbd.status(machine, GUARD_TIMEOUT) if names else {}
    return {name: running[name] for name in names if name in running}


def _add_missing_constraints(machine: Machine, configuration: Cib,
                             mirrors: Mapping[str, drbd.Mirror],
                             node: str, warn: Callable[[str], None]) -> None:
    """Create the constraint for each resource whose only good copy is on this node."""
    for name, mirror in mirrors.items():
        if mirror.is_ahead and not node_with_newest_data(configuration, name):
            with _logged(warn, f"cannot ban the outdated copy of '{name}'"), locked(machine, name):
                # Check again under the lock. If a resync has just ended, "unfence-peer" has already
                # run, and would not remove a constraint that is added now.
                if drbd.status(machine, GUARD_TIMEOUT).get(name, mirror).is_ahead:
                    add_constraint(machine, configuration, name, node, GUARD_TIMEOUT)


def _update_attribute(machine: Machine, name: str, options: Sequence[str]) -> None:
    """Change an attribute of this node. Raises errors.Failed."""
    pacemaker.run_tool(machine, ["/usr/sbin/attrd_updater", "--name", name, *options],
                       GUARD_TIMEOUT)
