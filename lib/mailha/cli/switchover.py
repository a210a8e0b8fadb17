# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha switchover``: move the mail to the other node."""

from __future__ import annotations

import argparse

from mailha.cli import task
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.operations import roles

DESCRIPTION = """\
Move the mail to the other node, and return when it flows there. Users are disconnected for a
moment, and no message is lost. It refuses a node that could not serve. If the start fails there,
the mail comes back. It works on either node, and leaves no constraint."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Give the parser its arguments."""
    parser.add_argument("node", nargs="?", metavar="NODE",
                        help="where the mail is to run (default: on the standby)")
    declare_ignore(parser)
    task.declare(parser)


def declare_ignore(parser: argparse.ArgumentParser) -> None:
    """Give the parser the option that overrides a refusal."""
    parser.add_argument("--ignore", metavar="NAME", action="append", default=[],
                        help="begin despite the finding with this name; may be repeated")


def needs_root(options: argparse.Namespace) -> bool:
    """Return True: it gives orders to Pacemaker."""
    return True


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Move the mail. Raises errors.Failed."""
    if task.is_resumed(machine, terminal, options):
        return
    view = roles.look(machine)
    target = roles.node_named(view, options.node) if options.node else roles.usual_target(view)

    def introduce() -> str:
        if view.active == target:
            return f"The mail runs on {target} already."
        roles.require_ready(machine, view, target, options.ignore)
        return f"{view.service.title} moves from {roles.require_active(view)} to {target}. " \
            "Users are disconnected until it has started there."

    task.perform(machine, terminal, options,
                 ["switchover", target, *(f"--ignore={name}" for name in options.ignore)],
                 lambda: roles.switchover(machine, view, target, options.ignore), introduce)
