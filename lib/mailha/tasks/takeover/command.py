# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha takeover``: start the mail services on the only surviving node."""

from __future__ import annotations

import argparse

from mailha.cluster import drbd_consent
from mailha.common import errors
from mailha.console import questions
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.products import counters
from mailha.status.gather import View
from mailha.steps import runner
from mailha.tasks import arguments, roles, task, unit
from mailha.tasks.takeover import copies, plan
from mailha.tasks.takeover.copies import Risk
from mailha.tasks.takeover.steps import FencePeer

DESCRIPTION = """\
Start the mail services on this node when the other node has died together with its BMC, or did not
boot. The other node is fenced if possible. Otherwise you must check that it is off, and type its
name; --yes does not skip that. The command refuses if the other node responds in any way.
With DRBD, the other node may have accepted mail alone. So the standby shows when the contact was
lost, and asks; --yes does not answer that. On the active node, the command ends DRBD's wait for a
dead standby."""

CONSENT_PROMPT = "use this copy, and accept that mail may be missing"


def declare(parser: argparse.ArgumentParser) -> None:
    """Add the arguments to the parser."""
    parser.add_argument(
        plan.ACCEPT_DATA_LOSS_OPTION,
        action="store_true",
        help="use this node's DRBD copy although the other node may have newer mail",
    )
    arguments.add_task_options(parser)


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Take over. Raises errors.Failed."""
    if task.follow_if_running(machine, terminal, options):
        return
    plan.wait_for_boot(machine, terminal.say)
    view = roles.read_view(machine)
    here = view.situation.here
    other = roles.other_node(view, here)
    if options.in_unit:
        with drbd_consent.Consent(machine, drbd_consent.UNIT) as unit_consent:
            unit_consent.give()
            unit.run_steps(machine, lambda: plan.steps(machine, view), terminal.line)
        return
    doubts = plan.require_alone(machine, view, other)
    risk = _check(machine, options, view, other)
    steps = plan.steps(machine, view)
    consent = drbd_consent.Consent(machine, drbd_consent.COMMAND)

    def check_again() -> None:
        current = roles.read_view(machine)
        doubts[:] = plan.require_alone(machine, current, other)
        new_risk = _check(machine, options, current, other)
        if new_risk and not risk:
            task.require_shown([], [new_risk.reason])
        task.require_shown(task.outline(steps), task.outline(plan.steps(machine, current)))

    def confirm() -> None:
        """Have the administrator confirm that the other node is off, because no device did."""
        consent.withdraw()  # a prompt may wait for hours
        _explain_manual_fencing(terminal, other)
        shown = list(doubts)
        for doubt in shown:
            terminal.say(f"warning: {doubt}")
        prompt = f"type '{other}' to confirm that it is off: "
        if questions.read(prompt, "run the command in a terminal").lower() != other.lower():
            raise errors.Failed(f"that is not '{other}', so nothing was started")
        check_again()
        task.require_shown([], [doubt for doubt in doubts if doubt not in shown])
        consent.give()

    def prepare() -> None:
        if not options.yes:
            check_again()
        # Pacemaker promotes this node as soon as the other one is fenced.
        consent.give()
        runner.run([fencing], terminal.line)

    fencing = FencePeer(machine, other, confirm, lambda: plan.are_writes_suspended(machine, view))
    terminal.say(f"{here} will run the mail service without {other}.")
    if risk:
        _explain_risk(machine, terminal, risk, other)
    runner.show([fencing, *steps], terminal.line)
    needs_answer = risk is not None and not options.accept_data_loss
    if task.confirm(terminal, options, CONSENT_PROMPT if needs_answer else task.PROMPT):
        with consent:
            task.launch(machine, terminal, ["takeover"], prepare)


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


def _explain_risk(machine: Machine, terminal: Terminal, risk: Risk, other: str) -> None:
    terminal.say()
    terminal.say(f"Caution: {risk.reason}. {copies.describe_contact(machine, risk, other)}")
    terminal.say(
        f"Mail that only {other} has will be missing. If there is any, DRBD keeps the two copies "
        f"separate when {other} returns: see 'man mailha-drbd', Split brain. New messages may get "
        "numbers that the mail programs already know, so raise the numbers at once. "
        f"{counters.CLIENTS_NOTE}"
    )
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
