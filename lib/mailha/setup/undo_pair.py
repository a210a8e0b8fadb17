# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha setup --undo`` after a finished setup: back to one machine."""

from __future__ import annotations

import argparse
from typing import Sequence

from mailha.cli import task
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.operations import dissolve, unit
from mailha.products import programs
from mailha.services.contents import SINGLE_UNIT
from mailha.site.model import Pair
from mailha.site.node import SiteNode, introduce
from mailha.steps import runner, single

ARGUMENTS = ["setup", "--undo"]


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace,
        nodes: Sequence[SiteNode], pair: Pair | None) -> None:
    """Show the plan, ask, and apply it. Raises errors.Failed.

    nodes: this machine first. pair: None to resume an undo that has begun.
    """
    planned = dissolve.plan(pair) if pair else dissolve.read(machine)
    assert planned is not None
    other = next(node.name for node in nodes if node.name != planned.node)
    guarding = dissolve.guard_steps(pair) if pair else []
    if not task.is_agreed(
            terminal, options, f"The cluster is removed. {planned.node} keeps the mail disk and "
            f"the address {planned.address}, and runs {planned.title} alone: nothing takes over "
            f"when it fails, and no alert is sent. {other} runs no mail any more. Users are "
            "disconnected for a moment.", [*guarding, *dissolve.steps(nodes, planned)]):
        return
    runner.run(guarding, terminal.line)
    # Either node may resume, and by then no cluster can announce a key.
    introduce(*nodes)
    introduce(*nodes[::-1])
    dissolve.record(nodes, planned)
    unit.start(machine, ARGUMENTS)
    follow(machine, terminal)


def follow(machine: Machine, terminal: Terminal) -> None:
    """Show the unit's output to its end, and what is left to do. Raises errors.Failed."""
    planned = dissolve.read(machine)
    task.follow(machine, terminal, ARGUMENTS)
    if planned is None:
        return      # the unit was at its last step
    terminal.say()
    terminal.say(f"{planned.title} runs on {planned.node} alone, at {planned.address}, and listens "
                 f"on port {', '.join(map(str, planned.ports))} as before.")
    disk = "Its disk keeps an old copy of the mail, which you may erase." if planned.mirrors \
        else "It must never mount the mail disk: take the disk away from it."
    terminal.items([
        ("Boot:", f"{SINGLE_UNIT} mounts the mail disk and adds the address; {single.SCRIPT} has "
                  "its commands. It does not need mailha."),
        ("The other machine:", f"its guards keep the site's services off. {disk} It still relays "
                               f"its own mail through {planned.address}; when you retire it, "
                               f"delete its addresses from {programs.TRUSTED} if you have that "
                               "file.")])
