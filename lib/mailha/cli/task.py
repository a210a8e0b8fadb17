# SPDX-License-Identifier: GPL-2.0-or-later
"""What all tasks have in common: the plan, one question, the unit, and the status at the end."""

from __future__ import annotations

import argparse
import os
import shlex
from typing import Callable, Sequence

from mailha.cli import status
from mailha.common import errors
from mailha.console import questions
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.operations import unit
from mailha.status import remote
from mailha.steps import runner
from mailha.steps.step import Step

OTHERWISE = "call it in a terminal, or with --yes"

HANDED_OVER = 3
"""The exit code if the task goes on on the other node."""

Steps = Callable[[], Sequence[Step]]
"""Returns the steps of a task from the present state of the pair. The unit calls it again."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Give the parser the options of every task."""
    parser.add_argument("--dry-run", action="store_true", help="show the plan, and change nothing")
    parser.add_argument("--yes", action="store_true", help="do not ask whether to begin")
    parser.add_argument(unit.IN_UNIT, action="store_true", help=argparse.SUPPRESS)


def is_resumed(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> bool:
    """Follow this command's unit to its end, if an earlier call has started it.

    Raises errors.Failed if another task is under way, or if this one fails.
    """
    if options.in_unit:
        return False
    arguments = unit.running(machine)
    if not arguments:
        unit.require_none_elsewhere(machine)
        return False
    command = shlex.join(["mailha", *arguments])
    if arguments[0] != options.command or options.dry_run:
        raise errors.Failed(f"'{command}' is under way on this node",
                            remedy=f"'mailha {arguments[0]}' shows how far it is, and 'systemctl "
                                   f"stop {unit.UNIT}' ends it")
    terminal.say(f"'{command}' is under way.")
    follow(machine, terminal, arguments)
    conclude(machine, terminal)
    return True


def perform(machine: Machine, terminal: Terminal, options: argparse.Namespace,
            arguments: Sequence[str], steps: Steps, introduce: Callable[[], str]) -> None:
    """Show the plan, ask, and apply it. Raises errors.Failed.

    arguments: of `mailha`, with which the unit comes to the same steps. introduce: returns what
    is going to happen, or raises errors.Failed to refuse the task.
    """
    if options.in_unit:
        unit.work(machine, steps, terminal.line)
        return
    introduction, plan = introduce(), steps()
    if all(step.done() for step in plan):
        terminal.say(introduction)
        if not options.dry_run:
            conclude(machine, terminal)
    elif is_agreed(terminal, options, introduction, plan):
        launch(machine, terminal, arguments)


def is_agreed(terminal: Terminal, options: argparse.Namespace, introduction: str,
              plan: Sequence[Step]) -> bool:
    """Show the plan and return whether to begin: not in a dry run. Raises errors.Failed for no."""
    terminal.say(introduction)
    runner.show(plan, terminal.line)
    return confirm(terminal, options)


def confirm(terminal: Terminal, options: argparse.Namespace) -> bool:
    """Return whether to begin with the plan that was shown. Raises errors.Failed for no."""
    if options.dry_run:
        terminal.say("Nothing was changed.")
    elif not options.yes and not questions.agrees("begin", OTHERWISE):
        raise errors.Failed("nothing was changed")
    return not options.dry_run


def launch(machine: Machine, terminal: Terminal, arguments: Sequence[str]) -> None:
    """Start the unit, follow it, and show the status. Raises errors.Failed."""
    unit.start(machine, arguments)
    follow(machine, terminal, arguments)
    conclude(machine, terminal)


def conclude(machine: Machine, terminal: Terminal) -> None:
    """Show the status as soon as mail flows. Raises errors.Failed if it does not."""
    report = remote.when_mail_flows(machine)
    terminal.say()
    status.show(terminal, report)
    if report.is_mail_down:
        raise errors.Failed("the steps are done, but mail does not flow",
                            remedy="the status above has the cause")


def follow(machine: Machine, terminal: Terminal, arguments: Sequence[str]) -> None:
    """Show the output of the unit until it has ended. Raises errors.Failed."""
    # The stop of a mail disk would end this process, too.
    os.chdir("/")
    try:
        unit.follow(machine, terminal.line)
    except KeyboardInterrupt:
        raise KeyboardInterrupt(f"The task goes on by itself; 'mailha {arguments[0]}' shows how "
                                "far it is.") from None
