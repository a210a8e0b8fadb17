# SPDX-License-Identifier: GPL-2.0-or-later
"""The common flow of a task: a command that changes the pair, such as `mailha switchover`.

The command shows its plan and asks for confirmation. It then starts "the unit",
mailha-task.service, which runs the same command again with --in-unit and applies the steps.
Meanwhile the first process shows the unit's output, and at the end the status of the pair.

A prompt may wait for hours, and holds no lock. So a task changes nothing before it has the lock of
unit.start(). There it repeats its checks, unless it has not waited for an answer.
"""

from __future__ import annotations

import argparse
import os
from typing import Callable, Collection, Iterable, Iterator, NamedTuple, Sequence

from mailha.common import activity, errors
from mailha.console import questions, status_screen
from mailha.console.terminal import Terminal
from mailha.flow import probe  # noqa: F401  (load it before an update replaces the library)
from mailha.flow.result import UNKNOWN
from mailha.node.machine import Machine
from mailha.pair.node import local
from mailha.status import remote
from mailha.steps import runner
from mailha.steps.placement import MailPlacement
from mailha.steps.roles import SetService
from mailha.steps.step import Step
from mailha.steps.switchover import FinishSync, SwitchOverTo, WaitForSync
from mailha.tasks import safeguard, unit
from mailha.tasks.safeguard import Safeguard

NO_TERMINAL_REMEDY = "run the command in a terminal, or with --yes"

PROMPT = "begin"

HANDED_OVER = 3
"""The exit code if the task continues on the other node."""


class TaskPlan(NamedTuple):
    """A task for the current state of the pair.

    arguments: the arguments of `mailha` from which the unit computes the same steps.
    introduce: runs the checks. It returns a description of the task, or raises errors.Failed.
    """

    arguments: Sequence[str]
    steps: Sequence[Step]
    introduce: Callable[[], str]


def follow_if_running(machine: Machine, terminal: Terminal, options: argparse.Namespace,
                      is_same: Callable[[list[str]], bool] = lambda words: not words) -> bool:
    """If an earlier run has started this task's unit, follow it to its end and return True.

    is_same: see find_running().

    Raises errors.Failed if a different task is running, or if this task fails.
    """
    running = find_running(machine, options, is_same)
    if running is None:
        return False
    terminal.say(f"{unit.quoted(running.arguments)} is already running.")
    follow(machine, terminal, running)
    show_final_status(machine, terminal, is_probed=options.command in safeguard.TASKS)
    return True


def find_running(machine: Machine, options: argparse.Namespace,
                 is_same: Callable[[list[str]], bool]) -> unit.TaskRecord | None:
    """Return the record of this task if it is running. Raises errors.Failed if another one is.

    is_same: gets the arguments of the running task, without its name and --ignore. It returns True
        if that task does what this command line asks for.
    """
    if options.in_unit:
        return None
    running = unit.running_task(machine)
    if running and running.arguments[:1] == [options.command]:
        words = [word for word in running.arguments[1:] if not word.startswith("--ignore=")]
        if not running.pid and not options.dry_run and is_same(words):
            return running
    unit.require_idle(machine)
    return None


def perform(machine: Machine, terminal: Terminal, options: argparse.Namespace,
            make_plan: Callable[[], TaskPlan]) -> None:
    """Show the plan, ask for confirmation, and apply the plan. Raises errors.Failed.

    make_plan: called to show the plan, again after the prompt, and again inside the unit.
    """
    if options.in_unit:
        guard = Safeguard(machine, terminal.line)
        unit.run_steps(machine, lambda: _unit_steps(machine, guard, make_plan().steps),
                       terminal.line, guard.recover)
        return
    plan = make_plan()
    introduction, shown = plan.introduce(), outline(plan.steps)

    def check_again() -> None:
        if not options.yes:
            current = make_plan()
            require_shown(shown, outline(current.steps))
            current.introduce()

    if all(step.done() for step in plan.steps):
        terminal.say(introduction)
        if not options.dry_run:
            show_final_status(machine, terminal)
    elif confirm_plan(terminal, options, introduction, plan.steps):
        launch(machine, terminal, plan.arguments, check_again, shown)


def _unit_steps(machine: Machine, guard: Safeguard, steps: Sequence[Step]) -> Iterator[Step]:
    """Yield the confirmed steps. Raises errors.Failed if the roles have not lasted to the end."""
    require_shown(unit.read_record(machine).outline, outline(steps))
    yield from guard.around(steps)
    for step in steps:
        if isinstance(step, (SwitchOverTo, SetService)) and not step.done():
            raise errors.Failed(f"the step '{step.title}' was undone before the task ended",
                                remedy="'mailha why' shows the cause")


def outline(steps: Iterable[Step]) -> list[str]:
    """Return what the steps do, for require_shown(). Their titles must not vary by themselves.

    The waits for config-sync are omitted, because they come and go with that resource.
    """
    return [f"{step.node.name}: {step.title}" for step in steps
            if not isinstance(step, (FinishSync, WaitForSync))]


def require_shown(shown: Collection[str] | None, current: Iterable[str]) -> None:
    """Raise errors.Failed if the current outline of a plan has a part that was not confirmed.

    A part may disappear. shown is None for a task that was handed over.
    """
    for part in current:
        if shown is not None and part not in shown:
            raise errors.Failed(f"nothing was changed, because the plan is different now ({part})",
                                remedy="run the command again to see the new plan")


def confirm_plan(terminal: Terminal, options: argparse.Namespace, introduction: str,
                 plan: Sequence[Step]) -> bool:
    """Show the plan, and ask for confirmation. The result is that of confirm()."""
    terminal.say(introduction)
    runner.show(plan, terminal.line)
    return confirm(terminal, options)


def confirm(terminal: Terminal, options: argparse.Namespace, prompt: str = PROMPT) -> bool:
    """Return True to start the plan, False in a dry run. Raises errors.Failed if declined."""
    if options.dry_run:
        terminal.say("Nothing was changed.")
    elif not options.yes and not questions.ask_yes_no(prompt, NO_TERMINAL_REMEDY):
        raise errors.Failed("nothing was changed")
    return not options.dry_run


def launch(machine: Machine, terminal: Terminal, arguments: Sequence[str],
           prepare: Callable[[], None] = lambda: None, shown: list[str] | None = None) -> None:
    """Start the unit, follow it, and show the status; see unit.start(). Raises errors.Failed."""
    follow(machine, terminal, unit.start(machine, arguments, prepare, shown))
    show_final_status(machine, terminal, is_probed=arguments[0] in safeguard.TASKS)


def show_final_status(machine: Machine, terminal: Terminal, *, is_probed: bool = False) -> None:
    """Wait until mail flows, and show the status. Raises errors.Failed if mail is not flowing.

    is_probed: True if the last step has already waited for that.
    """
    report = remote.fetch(machine) if is_probed else None
    if report is None or UNKNOWN in (report.state, report.flow.state):
        with activity.doing("waiting until mail flows"):
            report = remote.wait_for_mail_flow(machine)
    terminal.say()
    status_screen.show(terminal, report)
    if report.is_mail_down:
        raise errors.Failed("the steps are done, but mail is not flowing",
                            remedy="the status above shows the cause")


def follow(machine: Machine, terminal: Terminal, started: unit.TaskRecord) -> None:
    """Show the output of the unit until it has ended. Raises errors.Failed."""
    # Unmounting the mail disk would kill this process if its working directory were on it.
    os.chdir("/")
    try:
        unit.follow(machine, terminal.relay, started)
    except unit.TaskKilled:
        if started.arguments[0] in safeguard.TASKS:
            MailPlacement(local(machine)).restore("")
        raise
    except KeyboardInterrupt:
        raise KeyboardInterrupt("The task continues in the background; "
                                f"{unit.quoted(started.arguments)} shows its progress.") from None
