# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha takeover``: start the mail services on the only surviving node."""

from __future__ import annotations

import argparse
import contextlib

from mailha.check.outages import held_for_takeover
from mailha.cluster import drbd_consent
from mailha.common import errors
from mailha.console import questions
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.pair.cluster import Cluster
from mailha.pair.node import local
from mailha.products import counters
from mailha.status.gather import View
from mailha.steps import runner
from mailha.steps.counters import NAME as COUNTERS, require_consent
from mailha.tasks import arguments, roles, task, unit
from mailha.tasks.takeover import copies, hold, plan
from mailha.tasks.takeover.copies import Risk
from mailha.tasks.takeover.steps import FencePeer

DESCRIPTION = """\
Start the mail services on this node when the other node has died together with its BMC, or did not
boot. The other node is fenced if possible. Otherwise you must check that it is off, and type its
name; --yes does not skip that. The command refuses if the other node responds in any way.
With DRBD, the other node may have accepted mail alone. So the standby shows when the contact was
lost, and asks; --yes does not answer that. It then raises the message numbers before the mail
starts. On the active node, the command ends DRBD's wait for a dead standby."""

CONSENT_PROMPT = "use this copy, and accept that mail may be missing"


def declare(parser: argparse.ArgumentParser) -> None:
    """Add the arguments to the parser."""
    parser.add_argument(
        plan.ACCEPT_DATA_LOSS_OPTION,
        action="store_true",
        help="use this node's DRBD copy although the other node may have newer mail",
    )
    parser.add_argument(
        "--ignore",
        metavar="NAME",
        choices=[COUNTERS],
        action="append",
        default=[],
        help=f"{COUNTERS}: start the mail although some message numbers cannot be raised",
    )
    arguments.add_task_options(parser)


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Take over. Raises errors.Failed."""
    if task.follow_if_running(machine, terminal, options):
        return
    plan.wait_for_boot(machine, terminal.say)
    view = roles.read_view(machine)
    if options.in_unit:
        with drbd_consent.Consent(machine, drbd_consent.UNIT) as unit_consent:
            unit_consent.give()
            unit.run_steps(
                machine, lambda: plan.steps(machine, view, options.ignore), terminal.line
            )
        return
    if hold.is_last_obstacle(view):
        introduction = "An earlier takeover keeps the mail stopped. These steps finish it."
        steps = plan.steps(machine, view, options.ignore)
        if task.confirm_plan(terminal, options, introduction, steps):
            task.launch(
                machine, terminal, _unit_command(options), lambda: _require_last_obstacle(machine)
            )
        return
    _take_over(machine, terminal, options, view)


def _unit_command(options: argparse.Namespace) -> list[str]:
    return ["takeover", *arguments.ignore_options(options.ignore)]


def _require_last_obstacle(machine: Machine) -> None:
    if not hold.is_last_obstacle(roles.read_view(machine)):
        task.require_shown([], ["the cluster has changed"])


def _take_over(
    machine: Machine, terminal: Terminal, options: argparse.Namespace, view: View
) -> None:
    """Check, ask, fence the other node, and start the unit."""
    other = roles.other_node(view, view.situation.here)
    doubts = plan.require_alone(machine, view, other)
    risk = _check(machine, options, view, other)
    warnings = _require_hold(options, view, risk)
    steps = plan.steps(machine, view, options.ignore, risk)
    to_hold = plan.services_to_hold(view, risk)
    consent = drbd_consent.Consent(machine, drbd_consent.COMMAND)
    is_own_hold = False

    def allow_promotion() -> None:
        """Pacemaker promotes this node, and starts the mail, as soon as the other one is fenced."""
        nonlocal is_own_hold
        if risk and to_hold:
            cib = Cluster(local(machine)).configuration()
            is_own_hold = is_own_hold or not held_for_takeover(cib)
            hold.place(machine, to_hold, risk.lost_at)
        consent.give()

    def forbid_promotion() -> None:
        """Undo allow_promotion(). The hold stays if Pacemaker may have used the consent."""
        nonlocal is_own_hold
        consent.withdraw()
        if is_own_hold and not fencing.done():
            hold.release(machine)
            is_own_hold = False

    def check_again() -> None:
        current = roles.read_view(machine)
        doubts[:] = plan.require_alone(machine, current, other)
        new_risk = _check(machine, options, current, other)
        if new_risk and not risk:
            task.require_shown([], [new_risk.reason])
        _require_hold(options, current, new_risk)
        new_steps = plan.steps(machine, current, options.ignore, new_risk)
        task.require_shown(task.outline(steps), task.outline(new_steps))
        to_hold[:] = plan.services_to_hold(current, new_risk)

    def confirm() -> None:
        """Have the administrator confirm that the other node is off, because no device did."""
        forbid_promotion()  # a prompt may wait for hours
        _explain_manual_fencing(terminal, other)
        shown = list(doubts)
        for doubt in shown:
            terminal.say(f"warning: {doubt}")
        prompt = f"type '{other}' to confirm that it is off: "
        if questions.read(prompt, "run the command in a terminal").lower() != other.lower():
            raise errors.Failed(f"that is not '{other}', so nothing was started")
        check_again()
        task.require_shown([], [doubt for doubt in doubts if doubt not in shown])
        allow_promotion()

    def prepare() -> None:
        if not options.yes:
            check_again()
        try:
            allow_promotion()
            runner.run([fencing], terminal.line)
        except (errors.MailhaError, KeyboardInterrupt):
            with contextlib.suppress(errors.Failed):  # `mailha status` reports a hold that stays
                forbid_promotion()
            raise

    fencing = FencePeer(machine, other, confirm, lambda: plan.are_writes_suspended(machine, view))
    terminal.say(f"{view.situation.here} will run the mail service without {other}.")
    if risk:
        _explain_risk(machine, terminal, risk, other, warnings)
    runner.show([fencing, *steps], terminal.line)
    needs_answer = risk is not None and not options.accept_data_loss
    if task.confirm(terminal, options, CONSENT_PROMPT if needs_answer else task.PROMPT):
        with consent:
            task.launch(machine, terminal, _unit_command(options), prepare)


def _check(machine: Machine, options: argparse.Namespace, view: View, other: str) -> Risk | None:
    """Return the risk of missing mail. Raises errors.Failed if the administrator cannot accept it.

    A known loss needs the option. For a possible one, an answer at the prompt is enough.
    """
    risk = copies.data_loss_risk(machine, view, other)
    if risk is None or options.accept_data_loss:
        return risk
    if risk.is_certain or options.yes:
        raise errors.Failed(
            f"{risk.reason}, so mail may be missing. "
            + copies.describe_contact(machine, risk, other).removesuffix("."),
            remedy=f"start {other} if you can; if it is lost, run: mailha takeover "
            f"{plan.ACCEPT_DATA_LOSS_OPTION}",
        )
    return risk


def _require_hold(options: argparse.Namespace, view: View, risk: Risk | None) -> list[str]:
    """Refuse if a mail server would start before its counters are raised; see require_consent()."""
    if risk is None or hold.covers_all_servers(view.situation.cib, risk.resources):
        return []
    problem = (
        "the message numbers cannot be raised, because the cluster does not mount the disks "
        "before it starts the mail server"
    )
    return require_consent([problem], options.ignore)


def _explain_risk(
    machine: Machine, terminal: Terminal, risk: Risk, other: str, warnings: list[str]
) -> None:
    terminal.say()
    terminal.say(f"Caution: {risk.reason}. {copies.describe_contact(machine, risk, other)}")
    terminal.say(
        f"Mail that only {other} has will be missing. If there is any, DRBD keeps the two copies "
        f"separate when {other} returns: see 'man mailha-drbd', Split brain. "
        f"{counters.CLIENTS_NOTE}"
    )
    for warning in warnings:
        terminal.say(warning)
    terminal.say()


def _explain_manual_fencing(terminal: Terminal, other: str) -> None:
    terminal.say(
        f"{other} has not been fenced. If it is still running, both nodes will write to the "
        "mail disk and destroy it. One of these must be true:"
    )
    terminal.items(
        [
            (
                "  -",
                f"You have unplugged all power cables of {other}, or see that it has no power.",
            ),
            ("  -", "You have turned off all its outlets, and the PDU reports them as off."),
            ("  -", f"The hypervisor reports {other} as off, or the storage denies it access."),
        ]
    )
    terminal.say("It is not enough that ping or SSH fails, or that the screen is black.")
