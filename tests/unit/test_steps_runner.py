# SPDX-License-Identifier: GPL-2.0-or-later
"""The one loop that shows and applies the steps of `mailha setup`."""

from __future__ import annotations

import signal
from types import SimpleNamespace

import pytest

from mailha.common import errors
from mailha.site.node import CommandFailed, NodeUnreachable
from mailha.steps import runner
from mailha.steps.step import Step


class Mark(Step):
    """Adds its title to a list. check, work: what happens first in done() and in apply()."""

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


def three(*done):
    marks = list(done)
    return [Mark(title, marks) for title in ("copy", "stop", "load")], marks


def raising(error):
    def function():
        raise error
    return function


def test_the_next_call_resumes_at_the_step_that_failed():
    (steps, marks), said = three(), []
    steps[1].work = raising(errors.Failed("no room"))
    with pytest.raises(errors.Failed, match="no room"):
        runner.run(steps, print)
    assert marks == ["copy"]
    steps, marks = three(*marks)
    runner.run(steps, said.append)
    assert marks == ["copy", "stop", "load"]
    assert said == ["alice: stop", "  stop is fine", "alice: load", "  load is fine"]


def test_a_dry_run_shows_the_steps_and_changes_nothing():
    (steps, marks), said = three("copy"), []
    steps[2].check = raising(CommandFailed("there is no cluster yet"))
    runner.show(steps, said.append)
    assert marks == ["copy"]
    assert said == ["[done] alice: copy", "[open] alice: stop", "[open] alice: load"]


@pytest.mark.parametrize("loop", [runner.run, runner.show])
def test_a_step_on_an_unreachable_node_is_neither_open_nor_done(loop):
    (steps, marks), said = three(), []
    steps[0].check = raising(NodeUnreachable("alice does not answer"))
    with pytest.raises(NodeUnreachable):
        loop(steps, said.append)
    assert not marks and not said


@pytest.mark.parametrize("interruptible, done", [(True, ["copy"]), (False, ["copy", "stop"])])
def test_ctrl_c_waits_only_for_an_uninterruptible_step(interruptible, done):
    steps, marks = three()
    steps[1].interruptible = interruptible
    steps[1].work = lambda: signal.raise_signal(signal.SIGINT)
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            runner.run(steps, print)
    finally:
        signal.signal(signal.SIGINT, before)
    assert marks == done
