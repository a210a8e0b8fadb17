# SPDX-License-Identifier: GPL-2.0-or-later
"""Watch the steps of a task, and interrupt it at each one."""

from __future__ import annotations

import contextlib
import functools
import importlib
import pkgutil
import signal

from fake_pair import isolation
from fake_pair.machine import BOOT_TIME, Killed
from fake_pair.registry import replaces
from ledger import book
from lxml import etree

from mailha import steps, tasks
from mailha.steps.step import Step
from mailha.tasks.unit import HandedOver


def kill(pair):
    """End the current process as SIGKILL does."""
    pair.processes[-1].is_dead = True
    raise Killed


def abort(pair):
    """End the current process as Ctrl-C or `systemctl stop` does, unless it defers signals."""
    handler = signal.getsignal(signal.SIGTERM)
    if not callable(handler):
        raise KeyboardInterrupt
    handler(signal.SIGTERM, None)


def interrupted(make, line, *, on="alice", again=None, by=kill, at="step", codes=(0,), stdin=""):
    """Run `mailha LINE` undisturbed, and then with one interruption at each step. Yield each pair.

    make: returns a new pair.
    again: what follows the interruption: another line, or function(pair) that ends with pair.run().
        The default is the same line.
    by: kill, abort, or another function(pair).
    at: "step" interrupts before the first step and after each one; "command" before each command
        of each step, which takes much longer. "change" is for a task without steps: it interrupts
        before the next command whenever a file or the cluster's configuration has changed.
    codes: the exit codes with which the last run may end.
    """

    def run(pair, position):
        moments = []

        def at_moment(kind, text):
            if kind == at:
                moments.append(text)
                if len(moments) == position:
                    by(pair)

        def after_change(text):
            present = pair.changes, etree.tostring(pair.cluster.cib.find("configuration"))
            if present != seen[-1]:
                seen.append(present)
                at_moment("change", text)

        pair.at_moment, seen = at_moment, [None]
        if at == "change":
            pair.before_any_command = after_change
        pair.run(line, on=on, stdin=stdin)
        pair.at_moment, pair.before_any_command = lambda kind, text: None, lambda text: None
        return moments

    pair = make()
    moments = run(pair, None)
    assert pair.result.code in codes, pair.result.out + pair.result.err
    assert moments, "no step was applied"
    yield pair
    for position, moment in enumerate(moments, 1):
        if position > 1 and moment.startswith("before "):
            continue  # the same state as after the previous step
        print(f"interrupted: {moment}")  # pytest shows this if the test fails
        pair = make()
        assert len(run(pair, position)) >= position, "the task took another course"
        pair.clock.sleep(BOOT_TIME)
        if callable(again):
            again(pair)
        else:
            pair.run(again or line, on=on, stdin=stdin)
        assert pair.result.code in codes, f"{moment}:\n{pair.result.out}{pair.result.err}"
        yield pair


@replaces("mailha.steps.progress.reported")
def _without_progress_thread(report, describe):
    return contextlib.nullcontext()


def _watch(kind):
    """Wrap the apply() of a class. Outside a fake pair, the wrapper does nothing."""
    apply = kind.apply

    def record(pair, step):
        names = {kind.__name__}
        if type(step).apply is kind.apply:
            names.add(type(step).__name__)
            pair.applied.append(type(step).__name__)
        with isolation.suspended():
            book.add(f"step {name}" for name in names)

    @functools.wraps(apply)
    def watched(step):
        pair = isolation.current_pair()
        if pair is None:
            return apply(step)
        name = f"{type(step).__name__} on {step.node.name}"
        pair.at_moment("step", f"before {name}")
        pair.applying.append(pair.processes[-1])
        try:
            remark = apply(step)
        except HandedOver:
            record(pair, step)
            raise
        finally:
            pair.applying.pop()
        record(pair, step)
        pair.at_moment("step", f"after {name}")
        return remark

    kind.apply = watched


def _subclasses(kind):
    found = set(kind.__subclasses__())
    return found.union(*map(_subclasses, found))


def _watch_all_steps():
    for package in (steps, tasks):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            importlib.import_module(module.name)
    for kind in _subclasses(Step):
        if "apply" in vars(kind) and kind.__module__.startswith("mailha."):
            _watch(kind)


_watch_all_steps()
