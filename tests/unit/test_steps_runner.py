# SPDX-License-Identifier: GPL-2.0-or-later
"""The loop that shows and applies the steps of `mailha setup`."""

from __future__ import annotations

import signal
from types import SimpleNamespace

import pytest

from mailha.common import errors
from mailha.site.node import CommandFailed, NodeUnreachable
from mailha.steps import runner
from mailha.steps.step import Step


class Mark(Step):
    """A step that adds its title to a list. done() first calls check, and apply() calls work."""

    def __init__(self, title, marks):
        super().__init__(SimpleNamespace(name="alice"))
        self.title, self._marks = title, marks
        self.check = self.work = lambda: None

    def done(self):
        self.check()
        return self.title in self._marks

    def apply(self):
        self.work()
        self._marks.append(self.title)
        return f"{self.title} is fine"


def three_steps(*done):
    marks = list(done)
    return [Mark(title, marks) for title in ("copy", "stop", "load")], marks


def raising(error):
    def function():
        raise error
    return function


def test_next_run_resumes_at_the_failed_step():
    (steps, marks), printed = three_steps(), []
    steps[1].work = raising(errors.Failed("no room"))
    with pytest.raises(errors.Failed, match="no room"):
        runner.run(steps, print)
    assert marks == ["copy"]
    steps, marks = three_steps(*marks)
    runner.run(steps, printed.append)
    assert marks == ["copy", "stop", "load"]
    assert printed == ["alice: stop", "  stop is fine", "alice: load", "  load is fine"]


def test_a_dry_run_shows_the_steps_and_changes_nothing():
    (steps, marks), printed = three_steps("copy"), []
    steps[2].check = raising(CommandFailed("there is no cluster yet"))
    runner.show(steps, printed.append)
    assert marks == ["copy"]
    assert printed == ["[done] alice: copy", "[open] alice: stop", "[open] alice: load"]


@pytest.mark.parametrize("loop", [runner.run, runner.show])
def test_step_on_an_unreachable_node_is_neither_open_nor_done(loop):
    (steps, marks), printed = three_steps(), []
    steps[0].check = raising(NodeUnreachable("alice does not answer"))
    with pytest.raises(NodeUnreachable):
        loop(steps, printed.append)
    assert not marks and not printed


@pytest.mark.parametrize("interruptible, done", [(True, ["copy"]), (False, ["copy", "stop"])])
def test_ctrl_c_waits_only_for_an_uninterruptible_step(interruptible, done):
    steps, marks = three_steps()
    steps[1].interruptible = interruptible
    steps[1].work = lambda: signal.raise_signal(signal.SIGINT)
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            runner.run(steps, print)
    finally:
        signal.signal(signal.SIGINT, before)
    assert marks == done
