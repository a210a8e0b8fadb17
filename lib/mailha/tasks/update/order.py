# SPDX-License-Identifier: GPL-2.0-or-later
"""The order of the steps of an update.

The standby is fully updated first, so that a failover never lets old software open newer data. The
packages of the mail site are then updated "in place": on the active node while it is active,
because their installation scripts need the data on the mail disk. If such a script fails on the
standby, it runs there again after a switchover.
"""

from __future__ import annotations

from typing import Callable, Collection, Iterator, Mapping

from mailha.cluster import witness
from mailha.cluster.update_labels import is_taken_out
from mailha.findings import catalog
from mailha.node.machine import Machine
from mailha.steps.placement import pending_switchover
from mailha.steps.roles import SetService
from mailha.steps.step import Step
from mailha.steps.switchover import CONFIG_SYNC, FinishSync, SwitchOverTo, WaitForSync
from mailha.tasks.update.installing import Download, Install, InstallOnStandby
from mailha.tasks.update.plan import Member, UpdatePlan, may_wait, needs_reboot, serves_mail
from mailha.tasks.update.steps import (
    HandOverUpdate,
    PauseSync,
    Reboot,
    RequireModules,
    TakeOut,
    WaitForStandby,
)


class UpdateSteps:
    """The steps of one update. The caller must apply each step before it takes the next one.

    asks_for_reboot: returns True if a package script has requested a reboot by now.
    check_flow: the step that stops the update if it has stopped the mail.
    """

    def __init__(
        self,
        machine: Machine,
        planned: UpdatePlan,
        ignored: Collection[str],
        asks_for_reboot: Callable[[Member], bool],
        check_flow: Step,
    ) -> None:
        self._machine = machine
        self._planned = planned
        self._ignored = ignored
        self._asks_for_reboot = asks_for_reboot
        self._check_flow = check_flow
        self._active, self._standby = planned.active, planned.standby
        self._situation = planned.view.situation
        self._service = planned.view.service
        self._pauses_sync = bool(planned.sync and (self._standby.offer.pending or planned.in_place))
        # By node: the packages whose scripts must run again when that node is active.
        self._postponed: dict[str, dict[str, str]] = {self._active.name: {}, self._standby.name: {}}

    def __iter__(self) -> Iterator[Step]:
        yield from self._prepare()
        yield from self._update_standby()
        yield from self._update_site_in_place()
        yield from self._resume_sync()
        yield from self._update_rest_of_active_node()
        if self._planned.sync:
            yield WaitForSync(self._machine, self._planned.sync)

    def _prepare(self) -> Iterator[Step]:
        if pending_switchover(self._situation.cib, self._service):
            # An earlier switchover was interrupted. The target here is the node that is already
            # active, so this step only removes the leftover constraint.
            yield SwitchOverTo(self._machine, self._service, self._active.name, is_update=True)
        if not self._planned.is_resumed and not self._planned.differing:
            yield from self._finish_sync(self._active)
        for member in (self._standby, self._active):
            if member.offer.pending:
                yield Download(member.node, member.offer.pending)
        if self._pauses_sync:
            yield PauseSync(self._active.node, self._planned.sync, paused=True)

    def _update_standby(self) -> Iterator[Step]:
        offer = self._standby.offer
        is_out = is_taken_out(self._situation.cib, self._standby.name)
        if offer.pending or offer.requires_reboot or is_out:
            yield from self._update_out_of_service(self._standby, offer.pending)

    def _update_site_in_place(self) -> Iterator[Step]:
        mail_services, others = {}, {}
        for name, version in self._planned.in_place.items():
            if serves_mail(self._active.offer.source(name)):
                mail_services[name] = version
            else:
                others[name] = version
        yield from self._install_in_place(others)
        yield from self._install_in_place(mail_services)

    def _resume_sync(self) -> Iterator[Step]:
        if self._active.is_paused or self._pauses_sync:
            yield PauseSync(self._active.node, self._planned.sync, paused=False)
        if self._standby.is_paused:
            yield PauseSync(self._standby.node, self._planned.sync, paused=False)

    def _update_rest_of_active_node(self) -> Iterator[Step]:
        active, standby, rest = self._active, self._standby, self._planned.rest
        if not self._must_leave():
            yield from self._install_in_place(rest)
            rest = {}
        must_leave = self._must_leave()  # one of those packages may have asked for a reboot
        if must_leave or self._postponed[standby.name]:
            yield WaitForStandby(self._machine, standby.name, self._ignored)
            if not self._planned.new_release:
                yield from self._finish_sync(active)
            yield from self._switch_to(standby)
        if must_leave:
            yield from self._update_out_of_service(active, rest)
        if self._postponed[active.name]:
            yield from self._finish_sync(standby)
            yield from self._switch_to(active)

    def _must_leave(self) -> bool:
        return self._planned.needs_move or self._asks_for_reboot(self._active)

    def _finish_sync(self, sender: Member) -> Iterator[Step]:
        if self._planned.sync and CONFIG_SYNC not in self._ignored:
            yield FinishSync(self._machine, sender.name, self._situation.here)

    def _install_in_place(self, versions: Mapping[str, str]) -> Iterator[Step]:
        if versions:
            reboot = needs_reboot(self._active.offer, versions)
            yield Install(self._active.node, versions, in_place=True, needs_reboot=reboot)
            yield self._check_flow

    def _switch_to(self, member: Member) -> Iterator[Step]:
        yield SwitchOverTo(self._machine, self._service, member.name, is_update=True)
        if postponed := self._postponed[member.name]:
            yield Install(member.node, postponed, in_place=True, needs_reboot=False)
        yield self._check_flow

    def _update_out_of_service(self, member: Member, versions: Mapping[str, str]) -> Iterator[Step]:
        if needs_reboot(member.offer):  # these packages may restart Corosync
            witness.require_spare_vote(self._machine, f"the update of {member.name}")
        yield TakeOut(self._machine, self._service, member.name)
        if versions:
            reboot = needs_reboot(member.offer, versions)
            install = InstallOnStandby(
                member.node, versions, may_wait=may_wait(self._ignored), needs_reboot=reboot
            )
            yield install
            self._postponed[member.name] = install.postponed
        if needs_reboot(member.offer) or self._asks_for_reboot(member):
            if catalog.MODULE_MISSING.name not in self._ignored:
                yield RequireModules(member.node)
            yield self._reboot(member)
        yield SetService(self._machine, member.name, in_service=True)
        yield WaitForStandby(self._machine, member.name, self._ignored)

    def _reboot(self, member: Member) -> Step:
        if member.name != self._situation.here:
            return Reboot(self._machine, self._service, member.node, member.name)
        other = self._active if member is self._standby else self._standby
        return HandOverUpdate(self._machine, other.node, self._ignored)
