# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha maintenance``: take a node out of service, and back."""

from __future__ import annotations

import argparse

from mailha.cli import switchover, task
from mailha.cluster import witness
from mailha.common import errors
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.operations import replace, roles
from mailha.status.gather import View
from mailha.steps.roles import SetService

DESCRIPTION = """\
'on' takes a node out of service, so that you can update, repair or reboot it. If it has the mail,
a switchover comes first. 'off' takes it back; the mail stays where it is. No failover is possible
in between: 'mailha status' and a daily alert remind you of that."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Give the parser its arguments."""
    parser.add_argument("verb", choices=("on", "off"), metavar="on|off")
    parser.add_argument("node", nargs="?", metavar="NODE", help="default for 'on': this node; for "
                        "'off': each node that is out of service")
    switchover.declare_ignore(parser)
    task.declare(parser)


def needs_root(options: argparse.Namespace) -> bool:
    """Return True: it gives orders to Pacemaker."""
    return True


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Do what the verb says. Raises errors.Failed."""
    if not task.is_resumed(machine, terminal, options):
        (_on if options.verb == "on" else _off)(machine, terminal, options, roles.look(machine))


def _on(machine: Machine, terminal: Terminal, options: argparse.Namespace, view: View) -> None:
    node = roles.node_named(view, options.node or view.situation.here)
    other = roles.other_than(view, node)

    def introduce() -> str:
        if node in view.situation.status.standby:
            return f"{node} is out of service already."
        roles.require_active(view)
        if node in view.situation.status.online:
            witness.require_spare_vote(machine, f"work on {node}")
        roles.require_ready(machine, view, other, options.ignore)
        move = f"{view.service.title} moves to {other}, and users are disconnected until it has " \
            "started there. " if view.active == node else ""
        caution = f"Do not restart the witness or corosync-qdevice while {node} is off: {other} " \
            "would lose the quorum." if view.situation.votes.device_votes \
            else f"Do not reboot {other} while {node} is off: it would wait for {node}."
        return f"{move}{node} is then out of service until 'mailha maintenance off', also after " \
            f"a reboot. {caution}"

    task.perform(machine, terminal, options,
                 ["maintenance", "on", node, *(f"--ignore={name}" for name in options.ignore)],
                 lambda: roles.maintenance_on(machine, view, node, options.ignore), introduce)


def _off(machine: Machine, terminal: Terminal, options: argparse.Namespace, view: View) -> None:
    status = view.situation.status
    nodes = [roles.node_named(view, options.node)] if options.node else status.standby

    def introduce() -> str:
        if begun := replace.read(machine):
            raise errors.Failed(f"the new {begun.node} is not complete, and could not serve",
                                remedy=f"mailha replace {begun.node}")
        for node in nodes:
            if node not in status.online:
                raise errors.Failed(f"{node} is not online yet", remedy="wait for its boot; if it "
                                    f"is up, call 'systemctl start corosync pacemaker' on {node}")
        waiting = [node for node in nodes if node in status.standby]
        return f"{errors.listed(waiting)} may run the mail again." if waiting \
            else f"{options.node or 'Each node'} is in service already."

    task.perform(machine, terminal, options, ["maintenance", "off", *filter(None, [options.node])],
                 lambda: [SetService(machine, node, in_service=True) for node in nodes], introduce)
