# SPDX-License-Identifier: GPL-2.0-or-later
"""Check that a task has not stopped the mail. A fault from before the task does not count."""

from __future__ import annotations

import contextlib

from mailha.common import errors
from mailha.flow.result import CRITICAL, OK, QUEUE, Outcome
from mailha.node.machine import Machine
from mailha.status import remote
from mailha.steps.placement import MailPlacement
from mailha.steps.roles import ClusterStep


class FlowStopped(errors.Failed):
    """The mail services are running, but mail no longer flows."""


class RequireMail(ClusterStep):
    """Stop a task if mail flows worse than before it. A task applies one instance repeatedly.

    home: the node on which the check has last passed; "" if no node served before the task.
    """

    title = "check mail flow"

    def __init__(self, machine: Machine) -> None:
        super().__init__(machine)
        self.home = ""
        self._before: list[Outcome] = []

    def begin(self) -> None:
        """Record the state before the task. Raises errors.Failed."""
        placement = MailPlacement(self.node)
        self.home = placement.serving(placement.status())
        if self.home:
            with contextlib.suppress(errors.Failed):
                self._before = self._probe()

    def done(self) -> bool:
        """Return True only if the services were not running before the task."""
        return not self.home

    def apply(self) -> str:
        """Probe for up to two minutes. Raises FlowStopped or errors.Failed."""
        placement = MailPlacement(self.node)
        for _ in remote.probe_attempts(self._machine):
            node = placement.serving(placement.status()) or placement.serving(placement.wait())
            if not node:
                raise errors.Failed("the mail services have stopped")
            faults = [test for test in self._probe() if test.state == CRITICAL]
            new_faults = [test for test in faults if self._is_new(test)]
            if not new_faults and all(test.is_confirmed for test in faults):
                break
        if new_faults:
            raise FlowStopped(f"on {node}, {new_faults[0].headline}", remedy=new_faults[0].remedy)
        self.home = node
        return f"As before this task, {faults[0].headline}" if faults else ""

    def _probe(self) -> list[Outcome]:
        return remote.fetch(self._machine, probe=True).flow.tests

    def _is_new(self, fault: Outcome) -> bool:
        if not any(test.state == CRITICAL for test in self._before):
            # A node with an earlier release runs fewer kinds of tests.
            return not self._before or any(test.kind == fault.kind for test in self._before)
        # An old fault hides the tests behind it, and makes the queue grow.
        return fault.kind != QUEUE and any(
            (test.kind, test.target, test.state) == (fault.kind, fault.target, OK)
            for test in self._before
        )
