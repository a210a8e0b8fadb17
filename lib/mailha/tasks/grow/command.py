# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha grow``: enlarge the mail disk without downtime."""

from __future__ import annotations

import argparse
import contextlib

from mailha.agent.values import Invalid
from mailha.cluster import pacemaker
from mailha.console.terminal import Terminal
from mailha.node import documents
from mailha.node.machine import Machine
from mailha.node.space import format_size
from mailha.pair import access
from mailha.pair.node import TIMEOUT, local
from mailha.site import model
from mailha.tasks import arguments, task, unit
from mailha.tasks.grow import plan
from mailha.tasks.grow.addition import RECORD, Addition, resume_or_begin

DESCRIPTION = """\
Enlarge the mail disk without downtime: the logical volumes under DRBD, DRBD
itself, and the file system. If you have enlarged a shared or virtual disk, the
command makes the new space available. It never edits a partition, and never
shrinks a disk. If there is no free space, it tells you what to enlarge. You
can run it on either node."""

EPILOG = """\
examples:
  mailha grow                     use all the space that is free on both nodes
  mailha grow +50G                add 50 GiB
  mailha grow /var/vmail 200G     enlarge one of several disks to 200 GiB"""


def declare(parser: argparse.ArgumentParser) -> None:
    """Add the arguments to the parser."""
    parser.add_argument(
        "directory",
        nargs="?",
        metavar="DIRECTORY",
        help="a directory on the disk (default: all disks that have room)",
    )
    parser.add_argument(
        "size",
        nargs="?",
        metavar="SIZE",
        help="for logical volumes: the new size in M, G or T, or +SIZE to add "
        "space (default: all the space that is free in both volume groups)",
    )
    arguments.add_task_options(parser)


def needs_root(options: argparse.Namespace) -> bool:
    """Root is required to change disks."""
    return True


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Enlarge the disks. Raises errors.Failed or Invalid."""
    # Both arguments are optional, so argparse would take a single SIZE for the DIRECTORY.
    words = [word for word in (options.directory, options.size) if word is not None]
    directories = [word for word in words if word.startswith("/")]
    requests = [plan.SizeRequest.parse(word) for word in words if word not in directories]
    if len(directories) > 1 or len(requests) > 1:
        raise Invalid("specify at most one directory and one size")
    if task.follow_if_running(machine, terminal, options):
        machine.files.remove(RECORD)
        return
    request = next(iter(requests), None)
    with contextlib.ExitStack() as logins:

        def make_plan() -> tuple[plan.GrowPlan, Addition | None]:
            here = local(machine)
            site = model.read(here)
            volumes = plan.choose(site.volumes, "".join(directories), request)
            own_name = pacemaker.own_name(machine, TIMEOUT)
            other = next(name for name in site.nodes if name != own_name)
            nodes = [here, logins.enter_context(access.other_node(machine, other))]
            if request is None or not request.is_added:
                return plan.plan(nodes, volumes, request), None
            addition = resume_or_begin(machine, nodes, volumes[0].place, request.amount)
            return plan.plan(nodes, volumes, request._replace(base=addition.base)), addition

        if options.in_unit:
            unit.run_steps(machine, lambda: make_plan()[0].steps, terminal.line)
            return
        (steps, remarks), addition = make_plan()
    if addition and not steps:
        terminal.say(f"An interrupted run has already added {format_size(addition.amount)}.")
        if not options.dry_run:
            terminal.say("To add as much again, repeat the command.")
            machine.files.remove(RECORD)
        return
    if not steps:
        terminal.say("The disk already has this size.")
        return
    introduction = " ".join(["The disk grows without downtime. It cannot shrink again.", *remarks])
    if task.confirm_plan(terminal, options, introduction, steps):
        if addition:
            documents.write(machine, RECORD, addition)
        task.launch(machine, terminal, ["grow", *words])
        machine.files.remove(RECORD)
