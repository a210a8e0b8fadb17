# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha takeover``: start the mail on a node that is alone."""

from __future__ import annotations

import argparse

from mailha.cli import task
from mailha.common import errors
from mailha.console import questions
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.operations import roles, takeover, unit
from mailha.steps import runner
from mailha.steps.takeover import FenceOther

DESCRIPTION = """\
Start the mail on this node, when the other one has died together with its BMC, or did not boot.
The other node is fenced if that is possible. Otherwise you must see that it is off, and type its
name; --yes never does that for you. It refuses while the other node answers anywhere."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Give the parser its arguments."""
    parser.add_argument(takeover.ACCEPT, action="store_true", help="use this node's copy of DRBD "
                        "although the other node may have newer mail")
    task.declare(parser)


def needs_root(options: argparse.Namespace) -> bool:
    """Return True: it gives orders to Pacemaker and Corosync."""
    return True


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Take over. Raises errors.Failed."""
    if task.is_resumed(machine, terminal, options):
        return
    takeover.wait_for_boot(machine, terminal.say)
    view = roles.look(machine)
    here = view.situation.here
    other = roles.other_than(view, here)
    if options.in_unit:
        unit.work(machine, lambda: takeover.steps(machine, view), terminal.line)
        return
    takeover.require_alone(machine, view, other)
    doubt = takeover.doubt_about_data(machine, view, other)
    if doubt and not options.accept_data_loss:
        raise errors.Failed(f"{doubt}, so mail may be missing", remedy=f"start {other} if you can; "
                            f"if it is dead for good: mailha takeover {takeover.ACCEPT}")

    def confirm() -> None:
        _explain(terminal, other)
        if questions.read(f"type '{other}' to confirm that it is off: ", "call it in a terminal"
                          ).lower() != other.lower():
            raise errors.Failed("that is not its name, so nothing was started")
        takeover.require_alone(machine, roles.look(machine), other)

    fencing = FenceOther(machine, other, confirm)
    loss = f" What only {other} has is missing then. When {other} returns, DRBD keeps both " \
        "copies apart: see 'man mailha-drbd', Split brain." if doubt else ""
    if task.is_agreed(terminal, options, f"{here} is to run the mail without {other}.{loss}",
                      [fencing, *takeover.steps(machine, view)]):
        runner.run([fencing], terminal.line)
        task.launch(machine, terminal, ["takeover"])


def _explain(terminal: Terminal, other: str) -> None:
    terminal.say(f"{other} cannot be switched off. If it still runs, both nodes write to the "
                 "mail's disk, and destroy it. One of these must be true:")
    terminal.items([
        ("  -", f"You have pulled all plugs of {other}, or see that it has no power."),
        ("  -", "You have switched off all of its outlets, and have read that they are off."),
        ("  -", f"The hypervisor or the storage says that {other} is off, or has no access.")])
    terminal.say("No answer to ping or SSH proves nothing, and neither does a black screen.")
