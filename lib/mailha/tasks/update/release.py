# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha update --release``: the order of the steps, and what the administrator is told.

Each node is upgraded while it is out of service, by a command on the other node. The Safeguard is
not used, because it would move the site back to the old release.
"""

from __future__ import annotations

import argparse
import contextlib
from typing import Collection, Iterator

from mailha.check import link_check
from mailha.cluster.update_labels import KNOWN_USERS, RELEASE_COMMAND, RELEASE_MANUAL
from mailha.common import errors
from mailha.console.terminal import Terminal
from mailha.findings import catalog
from mailha.node.machine import Machine
from mailha.pair import access
from mailha.pair.node import Node, local
from mailha.steps.link_check import IgnoreCarrier
from mailha.steps.placement import MailPlacement
from mailha.steps.roles import SetService
from mailha.steps.step import Step
from mailha.steps.switchover import CONFIG_SYNC, FinishSync, WaitForSync
from mailha.steps.users import CreateUsers
from mailha.tasks import roles, task, unit
from mailha.tasks.update import installing, plan, release_checks, release_plan, release_steps, steps
from mailha.tasks.update.release_checks import TIMEOUT
from mailha.tasks.update.release_plan import EXPECTED, STANDBY, SWITCHOVER, ReleasePlan

OPTION = "--release"

_INTRODUCTIONS = {
    STANDBY: "{first}, the standby, gets the next release and reboots. Then the command stops, and "
    "you adapt the configuration there. No failover is possible until both nodes are upgraded. "
    "Do not restart {second}, and do not change its configuration.",
    SWITCHOVER: "The site moves to {first}. THE WAY BACK ENDS THERE: the new release converts the "
    "data, and the old one then needs a backup. If the site does not start, mail waits at the "
    "senders until you have corrected the cause. Afterwards {second} is upgraded, and reboots.",
    release_plan.REST: "The site has moved to {first}. {second} is upgraded, and reboots.",
}


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Run the next stage, or follow the one that is running. Raises errors.Failed."""
    if options.in_unit:
        _run_in_unit(machine, terminal, options.ignore)
    elif not task.follow_if_running(machine, terminal, options, lambda words: words == [OPTION]):
        with _other_node(machine) as other:
            plan.refresh(terminal, [local(machine), other])
            planned = release_plan.make(machine, roles.read_view(machine), other)
            for warning in release_plan.require_healthy(machine, planned, options.ignore):
                terminal.warn(warning)
            if planned.view.active == planned.second.name:  # the old release can still be asked
                users = release_steps.ask_for_users(planned)
                if release_steps.NOT_COMPARED not in options.ignore:
                    release_steps.require_testable(planned.site.contents.server, *users)
                for warning in release_steps.untestable(planned.site.contents.server, *users):
                    terminal.warn(warning)
            _introduce(terminal, planned)
            for step in _steps(machine, planned, options.ignore):
                terminal.line(f"[open] {step.node.name}: {step.title}")
        if task.confirm(terminal, options):
            arguments = [*steps.unit_arguments(options.ignore), OPTION]
            task.launch(machine, terminal, arguments, shown=planned.outline)
            _say_what_follows(machine, terminal, planned)


def _other_node(machine: Machine) -> contextlib.AbstractContextManager[Node]:
    return access.other_node(machine, plan.require_pair(roles.read_view(machine)))


def _introduce(terminal: Terminal, planned: ReleasePlan) -> None:
    name, offer = planned.upgraded.name, planned.upgraded.offer
    text = _INTRODUCTIONS[planned.stage]
    terminal.say(text.format(first=planned.first.name, second=planned.second.name))
    if planned.site.mirror:
        terminal.say(f"Until {name} is back, DRBD has only one copy of new mail.")
    for verb, packages in ("removes", offer.removed), ("keeps back", offer.kept_back):
        if packages:
            terminal.say(f"apt {verb} on {name}: {' '.join(sorted(packages))}")


def _say_what_follows(machine: Machine, terminal: Terminal, planned: ReleasePlan) -> None:
    terminal.say()
    if planned.stage != STANDBY:
        terminal.say(f"Both nodes have the new release. Read 'Afterwards' in {RELEASE_MANUAL}.")
        return
    with _other_node(machine) as other:
        for fault in other.call(release_checks.test_syntax, timeout=TIMEOUT)[0]:
            terminal.say(f"On {other.name}, {fault}.")
    terminal.say(
        f"{other.name} has the new release, and the data are untouched. Adapt the configuration "
        f"on {other.name}: see {RELEASE_MANUAL}. Then make a backup, and run '{RELEASE_COMMAND}' "
        f"on {other.name}. The way back ends with its switchover."
    )


def _run_in_unit(machine: Machine, terminal: Terminal, ignored: Collection[str]) -> None:
    def checked_steps() -> Iterator[Step]:
        other = stack.enter_context(_other_node(machine))
        planned = release_plan.make(machine, roles.read_view(machine), other)
        task.require_shown(unit.read_record(machine).outline, planned.outline)
        release_plan.require_healthy(machine, planned, ignored)  # the prompt may have waited
        return _steps(machine, planned, ignored)

    def describe(error: errors.MailhaError) -> str:
        state = "Mail is down"
        with contextlib.suppress(errors.Failed):
            placement = MailPlacement(local(machine))
            status = placement.wait()
            node = placement.serving(status)
            if node and placement.service.server not in status.partial:
                state = f"The mail services are running on {node}"
        return f"{error}. {state}. Fix the cause, and run '{RELEASE_COMMAND}' again."

    with contextlib.ExitStack() as stack:
        unit.run_steps(machine, checked_steps, terminal.line, describe)


def _steps(machine: Machine, planned: ReleasePlan, ignored: Collection[str]) -> Iterator[Step]:
    first, second, sync = planned.first, planned.second, planned.site.sync
    context = (machine, planned, ignored)
    if planned.stage == STANDBY:
        for member in (first, second):
            yield installing.Download(member.node, member.offer.pending, is_full=True)
        checks_link = link_check.is_pending(planned.view.situation.cib)
        if checks_link and catalog.LINK_CHECK.name not in ignored:
            yield IgnoreCarrier(second.node)
        if planned.site.database and not steps.is_sync_paused(second.node, sync):
            yield release_steps.PinDataDirectory(*context)
        if not steps.is_sync_paused(second.node, sync) and CONFIG_SYNC not in ignored:
            yield FinishSync(machine, second.name, second.name)
        yield release_steps.PinSite(*context)
        for member in (first, second):
            yield steps.PauseSync(member.node, sync, paused=True)
        yield from _upgrade_node(*context)
        return
    yield release_steps.StartSite(*context)
    if planned.stage == SWITCHOVER:
        if planned.converts_mariadb:
            yield release_steps.DumpMariadb(*context)
        yield release_steps.RecordUsers(*context)
        yield steps.WaitForStandby(machine, first.name, [*ignored, *EXPECTED])
        yield release_steps.LeaveOldRelease(*context)
        yield release_steps.StartSite(*context)
    if planned.stage == SWITCHOVER or first.node.exists(KNOWN_USERS):
        names = first.node.call(release_checks.packages_on_mail_disk, timeout=TIMEOUT)
        if changed := sorted(second.offer.pending.keys() & set(names)):
            yield installing.Reinstall(
                first.node, {name: first.offer.final(name) for name in changed}
            )
        yield release_steps.ConvertDatabases(*context)
        yield release_steps.VerifyUsers(*context)
    yield CreateUsers(second.node, first.node, may_renumber=False)
    yield from _upgrade_node(*context)
    # These were published after the first stage, or their scripts need a running service.
    pending = first.offer.pending
    if late := {name: pending[name] for name in planned.site.contents.packages if name in pending}:
        yield installing.Install(first.node, late, in_place=True, needs_reboot=False)
    yield release_steps.RenewSiteList(*context)
    for member in (second, first):
        yield steps.PauseSync(member.node, sync, paused=False)
    yield release_steps.CopyNewConfiguration(*context)
    yield WaitForSync(machine, sync)
    yield release_steps.UnpinSite(*context)


def _upgrade_node(
    machine: Machine, planned: ReleasePlan, ignored: Collection[str]
) -> Iterator[Step]:
    name, node, offer, _ = planned.upgraded
    yield steps.TakeOut(machine, planned.view.service, name)
    if offer.pending:
        yield installing.InstallRelease(
            node, offer.pending, needs_reboot=True, may_wait=plan.may_wait(ignored)
        )
    yield release_steps.GuardNewUnits(machine, planned, ignored)
    if catalog.MODULE_MISSING.name not in ignored:
        yield steps.RequireModules(node)
    yield steps.Reboot(machine, planned.view.service, node, name)
    yield SetService(machine, name, in_service=True)
    if planned.site.mirror:
        yield release_steps.WaitForResync(local(machine), name, planned.site.mirror)
