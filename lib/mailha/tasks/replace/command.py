# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha replace``: replace a node with a freshly installed machine."""

from __future__ import annotations

import argparse

from mailha.common import errors
from mailha.console import questions
from mailha.console.terminal import Terminal
from mailha.node import documents
from mailha.node.machine import Machine
from mailha.pair import access
from mailha.pair.keys import authorize_peer
from mailha.pair.node import Node, local
from mailha.site import model
from mailha.site.replacement import RECORD, Replacement, unfinished_replacement
from mailha.status.gather import View
from mailha.steps.standby import standby_changes
from mailha.steps.step import Step
from mailha.sync import peers
from mailha.tasks import arguments, joining, preflight, roles, task, unit
from mailha.tasks.replace import plan
from mailha.tasks.replace.steps import digests

DESCRIPTION = """\
Replace NODE with a new machine, without downtime. Run the command on the remaining node. First
install the new machine with the same operating system, name and addresses as the old one. It needs
the mailha package, and either the shared disk or a free disk for DRBD. The new machine then
receives the users, packages and configuration, is restarted once to test its fencing, and joins the
cluster. The old machine's keys stop working."""

NO_TERMINAL_REMEDY = "run the command in a terminal"


def declare(parser: argparse.ArgumentParser) -> None:
    """Add the arguments to the parser."""
    parser.add_argument("node", metavar="NODE", help="the node to replace")
    parser.add_argument(
        "--bmc",
        metavar="ADDRESS",
        default="",
        help="the new address of its BMC, or of another fencing device",
    )
    parser.add_argument(
        "--plug",
        metavar="NAME",
        default="",
        help="its new outlet, or the name or number of its new virtual machine",
    )
    parser.add_argument(
        "--disk",
        metavar="DEVICE",
        action="append",
        default=[],
        help="with DRBD: its disk, partition or volume group, which is erased "
        "(default: the same name as before); repeat for each mirrored disk",
    )
    arguments.add_task_options(parser)


def needs_root(options: argparse.Namespace) -> bool:
    """Root is required to change both machines."""
    return True


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Replace the node. Raises errors.Failed."""
    if options.in_unit:
        unit.run_steps(machine, lambda: _steps(machine, options.node), terminal.line)
    elif not task.follow_if_running(machine, terminal, options):
        _ask_and_start(machine, terminal, options, _read_view(machine))


def _read_view(machine: Machine) -> View:
    """Return the state of the cluster. Raises errors.Failed, with a hint on the new machine."""
    try:
        return roles.read_view(machine)
    except errors.Failed as error:
        if peers.peers(machine):
            raise
        raise errors.Failed(
            error.reason, remedy="run 'mailha replace' on the active node, not on the new machine"
        ) from None


def _steps(machine: Machine, node: str) -> list[Step]:
    """Return the steps of the replacement that _ask_and_start() has saved."""
    planned, here = unfinished_replacement(machine), local(machine)
    if planned is None:
        if _has_joined(machine, _read_view(machine), node):
            return plan.final_waits(machine, model.read(here), node)
        raise errors.Failed(f"{RECORD} is missing", remedy="run 'mailha replace' again")
    return plan.steps(
        machine, plan.pair_with(model.read(here), here, _new_machine(machine, planned)), planned
    )


def _has_joined(machine: Machine, view: View, node: str) -> bool:
    """Return True if the last task has replaced the node, but has not finished its final waits."""
    last = documents.read(machine, unit.RECORD, unit.TaskRecord)
    if last is None or last.is_done or last.arguments != ["replace", node]:
        return False
    return node in view.situation.status.online and not machine.files.exists(RECORD)


def _new_machine(machine: Machine, planned: Replacement) -> Node:
    return Node(machine, planned.node.partition(".")[0], planned.address)


def _ask_and_start(
    machine: Machine, terminal: Terminal, options: argparse.Namespace, view: View
) -> None:
    """Run the checks, ask for confirmation, save the plan, and start mailha-task.service."""

    def confirm(warning: str, word: str) -> None:
        terminal.warn(warning)
        if (
            not options.dry_run
            and questions.read(f"type '{word}' to continue: ", NO_TERMINAL_REMEDY) != word
        ):
            raise errors.Failed(f"that is not '{word}', so nothing was changed")

    node, here = roles.node_named(view, options.node), local(machine)
    if _has_joined(machine, view, node):
        site = model.read(here)
        waits = plan.final_waits(machine, site, node)
        if task.confirm_plan(terminal, options, f"The new {node} has joined the pair.", waits):
            _launch(machine, terminal, site, node)
        return
    site = plan.require_possible(machine, view, node)
    if options.disk and not site.mirror:
        raise errors.Failed("this pair does not use DRBD", remedy="omit --disk")
    planned, is_resumed = _resume_or_begin_replacement(machine, view, node)
    new = _new_machine(machine, planned)
    joining.log_in(machine, terminal, planned.address, may_wait=not options.yes)
    plan.require_fresh(view, site, [here, new], is_resumed=is_resumed)
    new_pair = plan.pair_with(site, here, new)
    pair = new_pair.pair
    preflight.require_network_mounts(pair, new_pair.inventory, pair.site.contents.machine)
    planned.conflicts = plan.conflicts(new_pair)
    changes = standby_changes(pair, new_pair.inventory, planned.conflicts)
    planned.bmc, planned.plug = options.bmc or planned.bmc, options.plug or planned.plug
    planned.fencing = plan.choose_fencing(pair, planned.bmc, planned.plug, confirm)
    planned.softdog = plan.choose_softdog(pair, confirm)
    if site.mirror:
        planned.disks = plan.choose_disks(pair, options.disk or planned.disks, confirm)
    else:
        plan.require_shared_disks(view, pair)
    is_off = plan.is_old_machine_off(machine, view, node)
    if not is_off:
        confirm(
            f"the old {node} was never fenced. If it is still running, both nodes may write to "
            "the mail disk. Continue only if you have checked that it is permanently off",
            node,
        )
    terminal.items(changes)
    if not task.confirm_plan(
        terminal,
        options,
        _introduction(new_pair, planned),
        plan.steps(machine, new_pair, planned),
    ):
        return
    if not is_off:
        here.run(["stonith_admin", "--confirm", node])
    authorize_peer(here, new)
    documents.write(machine, RECORD, planned)
    _launch(machine, terminal, site, node)


def _launch(machine: Machine, terminal: Terminal, site: model.Site, node: str) -> None:
    """Apply the steps, and say what is left for the administrator."""
    task.launch(machine, terminal, ["replace", node])
    terminal.say(
        f"Test the new {node} at a quiet time with 'mailha switchover'. Erase the old "
        "disk: it contains the passwords for the fencing devices, the alerts and the "
        "site."
    )
    if site.address_command:
        terminal.warn(
            f"make sure that {site.address_command.parameters['command']} knows the new {node}: "
            "the provider may have another id for it. Only the switchover proves that"
        )
    if site.watchdog == model.WITNESS:
        terminal.warn(
            f"never boot the old {node} again: the witness cannot revoke its "
            "certificate, and could give it the vote"
        )


def _resume_or_begin_replacement(
    machine: Machine, view: View, node: str
) -> tuple[Replacement, bool]:
    """Return the plan for the replacement, and True if an earlier run has begun it.

    An unfinished replacement is resumed only if the machine at the node's address still has the
    same SSH host keys. Otherwise the machine was reinstalled, and the work starts over.
    """
    address = plan.corosync_addresses(view, node)[0]
    keys = access.scan(machine, address)
    if not keys:
        raise errors.Failed(
            f"cannot connect to the SSH server at {address}",
            remedy="install the new machine with the name and the addresses of "
            f"{node}, and start its sshd",
        )
    access.trust(machine, address, keys)
    unfinished = unfinished_replacement(machine)
    if unfinished and unfinished.host_keys == keys:
        return unfinished, True
    return Replacement(node, address, keys, digests(local(machine))), False


def _introduction(new_pair: plan.NewPair, planned: Replacement) -> str:
    text = (
        f"The machine at {planned.address}, with the host key "
        f"{peers.fingerprint(planned.host_keys[0])}, becomes {planned.node}. It is restarted "
        f"{'for each test of its fencing' if new_pair.pair.site.watchdog else 'once'}. "
        f"The mail service keeps running on {new_pair.pair.active.name}."
    )
    if new_pair.is_whole:
        return text
    return (
        f"{text} In this pair only services that have a "
        f"cluster resource move with the mail: {planned.node} gets no cron jobs, and runs the "
        "other services with empty data. 'mailha setup' converts the pair."
    )
