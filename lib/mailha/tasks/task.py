# SPDX-License-Identifier: GPL-2.0-or-later
"""The common flow of a task: a command that changes the pair, such as `mailha switchover`.

The command shows its plan and asks for confirmation. It then starts "the unit",
mailha-task.service, which runs the same command again with --in-unit and applies the steps.
Meanwhile the first process shows the unit's output, and at the end the status of the pair.
"""

from __future__ import annotations

import argparse
import os
import shlex
from typing import Callable, Sequence

from mailha.common import errors
from mailha.console import questions, status_screen
from mailha.console.terminal import Terminal
from mailha.flow.result import UNKNOWN
from mailha.node.machine import Machine
from mailha.pair.node import local
from mailha.status import remote
from mailha.steps import runner
from mailha.steps.placement import MailPlacement
from mailha.steps.step import Step
from mailha.tasks import safeguard, unit
from mailha.tasks.safeguard import Safeguard

NO_TERMINAL_REMEDY = "run the command in a terminal, or with --yes"

HANDED_OVER = 3
"""The exit code if the task continues on the other node."""

Steps = Callable[[], Sequence[Step]]
"""Returns the steps of a task for the current state of the pair.

It is called once to show the plan, and again inside the unit.
"""


def follow_if_running(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> bool:
    """If an earlier run has started this command's unit, follow it to its end and return True.

    Raises errors.Failed if a different task is running, or if this task fails.
    """
    if options.in_unit:
        return False
    arguments = unit.running_task_arguments(machine)
    if not arguments:
        unit.require_none_elsewhere(machine)
        return False
    command = shlex.join(["mailha", *arguments])
    if arguments[0] != options.command or options.dry_run:
        raise errors.Failed(f"'{command}' is running on this node",
                            remedy=f"'mailha {arguments[0]}' shows its progress, and 'systemctl "
                                   f"stop {unit.UNIT}' aborts it")
    terminal.say(f"'{command}' is already running.")
    follow(machine, terminal, arguments)
    show_final_status(machine, terminal, is_probed=arguments[0] in safeguard.TASKS)
    return True


def perform(machine: Machine, terminal: Terminal, options: argparse.Namespace,
            arguments: Sequence[str], steps: Steps, introduce: Callable[[], str]) -> None:
    """Show the plan, ask for confirmation, and apply the plan. Raises errors.Failed.

    arguments: the arguments of `mailha` from which the unit computes the same steps.
    introduce: returns a description of the task, or raises errors.Failed to refuse it.
    """
    if options.in_unit:
        guard = Safeguard(machine, terminal.line)
        unit.run_steps(machine, lambda: guard.around(steps()), terminal.line, guard.recover)
        return
    introduction, plan = introduce(), steps()
    if all(step.done() for step in plan):
        terminal.say(introduction)
        if not options.dry_run:
            show_final_status(machine, terminal)
    elif confirm_plan(terminal, options, introduction, plan):
        launch(machine, terminal, arguments)


def confirm_plan(terminal: Terminal, options: argparse.Namespace, introduction: str,
                 plan: Sequence[Step]) -> bool:
    """Show the plan, and ask for confirmation. The result is that of confirm()."""
    terminal.say(introduction)
    runner.show(plan, terminal.line)
    return confirm(terminal, options)


def confirm(terminal: Terminal, options: argparse.Namespace) -> bool:
    """Return True to start the plan, False in a dry run. Raises errors.Failed if declined."""
    if options.dry_run:
        terminal.say("Nothing was changed.")
    elif not options.yes and not questions.ask_yes_no("begin", NO_TERMINAL_REMEDY):
        raise errors.Failed("nothing was changed")
    return not options.dry_run


def launch(machine: Machine, terminal: Terminal, arguments: Sequence[str]) -> None:
    """Start the unit, follow it, and show the status. Raises errors.Failed."""
    unit.start(machine, arguments)
    follow(machine, terminal, arguments)
    show_final_status(machine, terminal, is_probed=arguments[0] in safeguard.TASKS)


def show_final_status(machine: Machine, terminal: Terminal, *, is_probed: bool = False) -> None:
    """Wait until mail flows, and show the status. Raises errors.Failed if mail is not flowing.

    is_probed: True if the last step has already waited for that.
    """
    report = remote.fetch(machine) if is_probed else None
    if report is None or UNKNOWN in (report.state, report.flow.state):
        report = remote.wait_for_mail_flow(machine)
    terminal.say()
    status_screen.show(terminal, report)
    if report.is_mail_down:
        raise errors.Failed("the steps are done, but mail is not flowing",
                            remedy="the status above shows the cause")


def follow(machine: Machine, terminal: Terminal, arguments: Sequence[str]) -> None:
    """Show the output of the unit until it has ended. Raises errors.Failed."""
    # Unmounting the mail disk would kill this process if its working directory were on it.
    os.chdir("/")
    try:
        unit.follow(machine, terminal.relay)
    except unit.TaskKilled:
        if arguments[0] in safeguard.TASKS:
            MailPlacement(local(machine)).restore("")
        raise
    except KeyboardInterrupt:
        raise KeyboardInterrupt(f"The task continues in the background; 'mailha {arguments[0]}' "
                                "shows its progress.") from None
