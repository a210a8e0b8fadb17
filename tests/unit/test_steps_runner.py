# SPDX-License-Identifier: GPL-2.0-or-later
"""The loop that shows and applies the steps of `mailha setup`."""

from __future__ import annotations

import queue
import signal
import threading
from types import SimpleNamespace

import pytest
from scripted_node import ScriptedNode

from mailha.common import errors
from mailha.pair.node import CommandFailed, NodeUnreachable
from mailha.steps import progress, runner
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


@pytest.mark.parametrize("describe, text", [
    (lambda: "3 of 4 files", "3 of 4 files"), (raising(NodeUnreachable("down")), "in progress")])
def test_long_step_is_not_silent(monkeypatch, describe, text):
    monkeypatch.setattr(progress, "SHORTEST_PAUSE", 0.001)
    step, lines, seen = Mark("copy", []), queue.Queue(), []
    step.progress = describe
    step.work = lambda: seen.extend(lines.get(timeout=60) for _ in range(3))
    runner.run([step], lines.put)
    assert [line.rpartition("] ")[2] for line in seen] == ["alice: copy", text, text]


def test_slow_progress_query_neither_delays_the_next_step_nor_prints_late(monkeypatch):
    monkeypatch.setattr(progress, "SHORTEST_PAUSE", 0.001)
    threads, may_answer, printed = queue.Queue(), threading.Event(), []

    def describe():
        threads.put(threading.current_thread())
        may_answer.wait()
        return "late"

    with progress.reported(printed.append, describe):
        thread = threads.get(timeout=60)
    may_answer.set()
    thread.join()
    assert not printed


SUMMARY = "1 upgraded, 2 newly installed, 0 to remove and 7 not upgraded.\n"


@pytest.mark.parametrize("output, text", [
    ("Get:1 http://deb.example stable InRelease\n", ""),
    (f"{SUMMARY}Get:1 http://deb.example stable/main a 1.0\n", "downloading package 1 of 3"),
    (f"{SUMMARY}Unpacking a (1.0) ...\nSetting up a (1.0) ...\nUnpacking b (1.0) ...\n",
     "2 of 3 packages unpacked, 1 configured")])
def test_installation_says_how_far_it_is(output, text):
    log = f"$ apt-get\n{SUMMARY}Unpacking earlier (1.0) ...\n\n$ apt-get\n{output}"
    assert progress.of_apt(ScriptedNode("bob", {"cat": log}), "log") == text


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
