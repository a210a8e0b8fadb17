# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha setup --undo`` after a finished setup: back to one machine."""

from __future__ import annotations

import argparse
from typing import Sequence

from mailha.common import errors
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.pair.cluster import Cluster
from mailha.pair.keys import authorize_peer
from mailha.pair.node import Node
from mailha.products import programs
from mailha.services.contents import SINGLE_UNIT
from mailha.site.model.model import Pair
from mailha.steps import runner
from mailha.tasks import task, unit
from mailha.tasks.setup import dissolve
from mailha.tasks.setup.other_node import require_unchanged
from mailha.tasks.setup.steps import single

ARGUMENTS = ["setup", "--undo"]


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace,
        nodes: Sequence[Node], pair: Pair | None) -> None:
    """Show the plan, ask for confirmation, and apply the plan. Raises errors.Failed.

    nodes: both machines, with this one first.
    pair: the running pair, or None to resume an unfinished undo.
    """
    single_machine = dissolve.plan(pair) if pair else dissolve.read(machine)
    assert single_machine is not None
    standby = next(node.name for node in nodes if node.name != single_machine.node)
    guard_steps = dissolve.guard_steps(pair) if pair else []
    introduction = (
        f"This removes the cluster. {single_machine.node} keeps the mail disk and the address "
        f"{single_machine.address}, and runs {single_machine.title} alone, without failover and "
        f"without alerts. {standby} no longer runs mail services. Users are disconnected for a "
        "moment.")
    if not task.confirm_plan(terminal, options, introduction,
                             [*guard_steps, *dissolve.steps(nodes, single_machine)]):
        return

    def prepare() -> None:
        current: single.SingleMachine | None = single_machine
        if not options.yes:
            if pair:
                dissolve.require_possible(Cluster(nodes[0]).configuration())
                require_unchanged(pair)
            current = dissolve.plan(pair) if pair else dissolve.read(machine)
        if current is None:
            raise errors.Failed("nothing was changed, because another run has finished the undo")
        runner.run(guard_steps, terminal.line)
        # Either node may resume the undo. Exchange the SSH keys now, while the cluster exists.
        authorize_peer(*nodes)
        authorize_peer(*nodes[::-1])
        dissolve.record(nodes, current)

    follow(machine, terminal, unit.start(machine, ARGUMENTS, prepare))


def follow(machine: Machine, terminal: Terminal, started: unit.TaskRecord) -> None:
    """Show the output of mailha-task.service, then the manual work. Raises errors.Failed."""
    single_machine = dissolve.read(machine)
    task.follow(machine, terminal, started)
    if single_machine is None:
        return      # the last step had already removed the plan, so the details are unknown
    terminal.say()
    terminal.say(f"{single_machine.title} is running on {single_machine.node} alone, at "
                 f"{single_machine.address}, and listens on port "
                 f"{', '.join(map(str, single_machine.ports))} as before.")
    disk = "Its disk holds an old copy of the mail, which you may erase." \
        if single_machine.mirrors \
        else "It must never mount the mail disk, so disconnect the disk from it."
    terminal.items([
        ("Boot:", f"{SINGLE_UNIT} mounts the mail disk and adds the address. Its commands are in "
                  f"{single.SCRIPT}. It does not need mailha."),
        ("The other machine:", f"its guards keep the site's services stopped. {disk} It still "
                               f"relays its local mail through {single_machine.address}. When you "
                               f"retire it, delete its addresses from {programs.TRUSTED_TABLE}, if "
                               "that file exists.")])
