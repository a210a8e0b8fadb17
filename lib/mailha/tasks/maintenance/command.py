# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha maintenance``: take a node out of service, or put it back."""

from __future__ import annotations

import argparse

from mailha.cluster import witness
from mailha.common import errors
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.status.gather import View
from mailha.steps.roles import SetService
from mailha.tasks import arguments, roles, task
from mailha.tasks.replace import plan as replace
from mailha.tasks.switchover import command as switchover

DESCRIPTION = """\
'on' takes a node out of service, so that you can update, repair or reboot it. If it is the active
node, a switchover is done first. 'off' puts the node back in service, as the standby. No failover
is possible in between; 'mailha status' and a daily alert remind you of that."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Add the arguments to the parser."""
    parser.add_argument("verb", choices=("on", "off"), metavar="on|off")
    parser.add_argument("node", nargs="?", metavar="NODE", help="default for 'on': this node; for "
                        "'off': each node that is out of service")
    switchover.add_ignore_option(parser)
    arguments.add_task_options(parser)


def needs_root(options: argparse.Namespace) -> bool:
    """Root is required to control Pacemaker."""
    return True


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Start or end the maintenance. Raises errors.Failed."""
    if not task.follow_if_running(machine, terminal, options):
        (_on if options.verb == "on" else _off)(machine, terminal, options,
                                                roles.read_view(machine))


def _on(machine: Machine, terminal: Terminal, options: argparse.Namespace, view: View) -> None:
    node = roles.node_named(view, options.node or view.situation.here)
    other = roles.other_node(view, node)

    def introduce() -> str:
        if node in view.situation.status.standby:
            return f"{node} is already out of service."
        roles.require_active(view)
        if node in view.situation.status.online:
            witness.require_spare_vote(machine, f"work on {node}")
        roles.require_ready(machine, view, other, options.ignore)
        move = f"{view.service.title} moves to {other}, and users are disconnected until it has " \
            "started there. " if view.active == node else ""
        caution = f"Do not restart the witness or corosync-qdevice while {node} is off: {other} " \
            "would lose quorum." if view.situation.votes.device_votes \
            else f"Do not reboot {other} while {node} is off: it would wait for {node}."
        return f"{move}{node} is then out of service until 'mailha maintenance off', even after " \
            f"a reboot. {caution}"

    task.perform(machine, terminal, options,
                 ["maintenance", "on", node, *(f"--ignore={name}" for name in options.ignore)],
                 lambda: roles.maintenance_on(machine, view, node, options.ignore), introduce)


def _off(machine: Machine, terminal: Terminal, options: argparse.Namespace, view: View) -> None:
    status = view.situation.status
    nodes = [roles.node_named(view, options.node)] if options.node else status.standby

    def introduce() -> str:
        if unfinished := replace.read(machine):
            raise errors.Failed(f"the new {unfinished.node} is not completely set up",
                                remedy=f"mailha replace {unfinished.node}")
        for node in nodes:
            if node not in status.online:
                raise errors.Failed(f"{node} is not online yet",
                                    remedy="wait until it has booted; if it is up, run "
                                           f"'systemctl start corosync pacemaker' on {node}")
        out_of_service = [node for node in nodes if node in status.standby]
        return f"{errors.join_names(out_of_service)} will be in service again." if out_of_service \
            else f"{options.node or 'Each node'} is already in service."

    task.perform(machine, terminal, options, ["maintenance", "off", *filter(None, [options.node])],
                 lambda: [SetService(machine, node, in_service=True) for node in nodes], introduce)
