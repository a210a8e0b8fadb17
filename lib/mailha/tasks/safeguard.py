# SPDX-License-Identifier: GPL-2.0-or-later
"""End a switchover, a maintenance or an update with mail running, whichever step has failed.

No step needs an undo for that. The safeguard looks at the cluster after the failure: it starts the
services if they are down, and moves them back if mail has stopped flowing on a new node.
"""

from __future__ import annotations

from typing import Iterable, Iterator

from mailha.common import errors
from mailha.findings import catalog, effects
from mailha.node.machine import Machine
from mailha.pair.node import local
from mailha.steps import runner
from mailha.steps.mail_flow import FlowStopped, RequireMail
from mailha.steps.placement import MailPlacement, MovedBack, NoNodeServes
from mailha.steps.roles import SetService
from mailha.steps.runner import Reporter
from mailha.steps.step import Step
from mailha.steps.switchover import CONFIG_SYNC, SwitchOverTo
from mailha.tasks import roles

TASKS = ("switchover", "maintenance", "update")


class Safeguard:
    """Watches over one task.

    check: the step that compares mail flow with the state before the task.
    """

    def __init__(self, machine: Machine, say: Reporter) -> None:
        self._machine = machine
        self._say = say
        self._spare_nodes: list[str] = []
        self.check = RequireMail(machine)

    def around(self, steps: Iterable[Step]) -> Iterator[Step]:
        """Yield the steps, and check mail flow before a node goes out of service and at the end."""
        self.check.begin()
        has_moved = False
        for step in steps:
            if step is self.check:
                has_moved = False
            elif isinstance(step, SwitchOverTo):
                has_moved = True
            elif isinstance(step, SetService) and step.leaves_spare_node and not step.done():
                if has_moved:
                    yield self.check
                self._spare_nodes.append(step.name)
            yield step
        yield self.check

    def recover(self, error: errors.MailhaError) -> str:
        """Bring the mail back if it has stopped. Return the error, followed by the result."""
        if isinstance(error, NoNodeServes) or not self.check.home:
            return str(error)
        try:
            placement = MailPlacement(local(self._machine))
            self._bring_back(placement, error)
        except errors.MailhaError as outcome:
            if outcome is error:
                return str(error)
            return f"{error}. After that: {outcome}"
        if isinstance(error, MovedBack):
            return str(error)
        return f"{error}. {placement.service.name} is running on {self.check.home}"

    def _bring_back(self, placement: MailPlacement, error: errors.MailhaError) -> None:
        """Return when mail flows as it did before the task. Raises errors.Failed."""
        machine, home = self._machine, self.check.home
        for name in self._spare_nodes:
            self._apply(SetService(machine, name, in_service=True))
        if not isinstance(error, FlowStopped):
            placement.restore(home)
            try:
                self._apply(self.check)
                return
            except errors.Failed as fault:
                error = fault
        node = placement.restore(home)
        if isinstance(error, FlowStopped):
            if node == home:
                raise error
            objection = roles.objection(machine, roles.read_view(machine), home, _tolerated())
            if objection:
                raise errors.Failed(
                    f"mail does not flow on {node}, and cannot return to {home}: "
                    f"{objection.reason}",
                    remedy=objection.remedy,
                )
            self._apply(SwitchOverTo(machine, placement.service, home))
        self._apply(self.check)

    def _apply(self, step: Step) -> None:
        runner.run([step], self._say)


def _tolerated() -> list[str]:
    """Return the findings that do not keep the mail from the node that has just served it.

    Older software and an outdated disk do.
    """
    differences = [
        kind.name
        for kind in catalog.KINDS
        if kind.effect == effects.PARTIAL_SITE and kind is not catalog.VERSION_DIFFERS
    ]
    return [CONFIG_SYNC, catalog.FAILED_TOO_OFTEN.name, catalog.CANNOT_START.name, *differences]
