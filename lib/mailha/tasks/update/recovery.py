# SPDX-License-Identifier: GPL-2.0-or-later
"""After a failed update, restore the mail, the standby and config-sync, as far as is safe."""

from __future__ import annotations

import contextlib

from mailha.cluster.update_labels import is_taken_out
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.steps import runner
from mailha.steps.roles import SetService
from mailha.steps.runner import Reporter
from mailha.steps.switchover import WaitForSync
from mailha.tasks import roles
from mailha.tasks.safeguard import Safeguard
from mailha.tasks.update import installing, plan, upgrades
from mailha.tasks.update.plan import Member, UpdatePlan
from mailha.tasks.update.steps import PauseSync, is_sync_paused


def recover(
    machine: Machine,
    planned: UpdatePlan,
    safeguard: Safeguard,
    say: Reporter,
    error: errors.MailhaError,
) -> str:
    """Repair what can be repaired. Return the error, the state of the pair, and what to do."""
    for member in (planned.standby, planned.active):
        # A node that does not answer stays out of service, which the message reports.
        with contextlib.suppress(errors.Failed):
            if is_taken_out(roles.read_view(machine).situation.cib, member.name) and _can_serve(
                member
            ):
                runner.run([SetService(machine, member.name, in_service=True)], say)
    outcome = safeguard.recover(error)
    with contextlib.suppress(errors.Failed):
        _resume_sync(machine, planned, say)
    return (
        f"{outcome}. The update has stopped: {_describe_pair(machine, planned)}. Fix the "
        "cause, and run 'mailha update' again."
    )


def _can_serve(member: Member) -> bool:
    """Return True if apt has ended on a node, and has left no vital package incomplete."""
    if installing.is_installing(member.node):
        return False
    return all(
        package.is_complete or package.is_unpacked and not plan.is_vital(name, package)
        for name, package in upgrades.installed(member.node).items()
    )


def _resume_sync(machine: Machine, planned: UpdatePlan, say: Reporter) -> None:
    """Resume config-sync, unless it would copy the files of old packages over those of new ones."""
    nodes = [planned.active.node, planned.standby.node]
    paused = [node for node in nodes if planned.sync and is_sync_paused(node, planned.sync)]
    if not paused or any(map(installing.is_installing, nodes)):
        return
    if not plan.differing_packages(machine, *map(upgrades.installed, nodes)):
        runner.run([PauseSync(node, planned.sync, paused=False) for node in paused], say)
        runner.run([WaitForSync(machine, planned.sync)], say)


def _describe_pair(machine: Machine, planned: UpdatePlan) -> str:
    try:
        view = roles.read_view(machine)
    except errors.Failed:
        return "'mailha status' shows what is running"
    status, states = view.situation.status, []
    for member in (planned.standby, planned.active):
        if member.name in status.standby:
            states.append(f"{member.name} is out of service, so no failover is possible")
        elif member.name not in status.online:
            states.append(f"{member.name} is not online")
        elif member.name != view.active:
            states.append(f"{member.name} is in service")
    with contextlib.suppress(errors.Failed):
        if planned.sync and is_sync_paused(planned.active.node, planned.sync):
            states.append("config-sync is paused until the update ends")
    return ", and ".join(states)
