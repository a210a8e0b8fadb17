# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha grow``: enlarge the mail's disk while mail runs."""

from __future__ import annotations

import argparse
import contextlib

from mailha.agent.values import Invalid
from mailha.cli import task
from mailha.cluster import pacemaker
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.operations import grow, unit
from mailha.site import access, model
from mailha.site.node import TIMEOUT, local

DESCRIPTION = """\
Enlarge the mail's disk while mail runs: the logical volumes below DRBD, DRBD,
and the file system. It also takes up the new part of a shared or virtual disk
that you have enlarged. It never edits a partition, and never shrinks. If there
is no room, it says what to enlarge. It works on either node."""

EPILOG = """\
examples:
  mailha grow                     by all the room that both nodes have
  mailha grow +50G                by 50 GiB
  mailha grow /var/vmail 200G     one of several disks, to 200 GiB"""


def declare(parser: argparse.ArgumentParser) -> None:
    """Give the parser its arguments."""
    parser.add_argument("directory", nargs="?", metavar="DIRECTORY",
                        help="a directory on the disk (default: all disks that have room)")
    parser.add_argument("size", nargs="?", metavar="SIZE",
                        help="for logical volumes: the new size in M, G or T, or with '+' what is "
                             "added (default: all that both volume groups have free)")
    task.declare(parser)


def needs_root(options: argparse.Namespace) -> bool:
    """Return True: it changes disks."""
    return True


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Enlarge the disks. Raises errors.Failed and Invalid."""
    words = [word for word in (options.directory, options.size) if word is not None]
    directories = [word for word in words if word.startswith("/")]
    requests = [grow.Request.parse(word) for word in words if word not in directories]
    if len(directories) > 1 or len(requests) > 1:
        raise Invalid("name one directory and one size at most")
    if task.is_resumed(machine, terminal, options):
        return
    request = next(iter(requests), None)
    with contextlib.ExitStack() as logins:
        def plan() -> grow.Plan:
            here = local(machine)
            site = model.read(here)
            volumes = grow.choose(site.volumes, "".join(directories), request)
            own = pacemaker.own_name(machine, TIMEOUT)
            other = next(name for name in site.nodes if name != own)
            return grow.plan([here, logins.enter_context(access.other_node(machine, other))],
                             volumes, request)

        if options.in_unit:
            unit.work(machine, lambda: plan().steps, terminal.line)
            return
        steps, remarks = plan()
    if not steps:
        terminal.say("The disk has this size already.")
    elif task.is_agreed(terminal, options, " ".join(
            ["The disk grows while mail runs. It cannot shrink again.", *remarks]), steps):
        task.launch(machine, terminal, ["grow", *words])
