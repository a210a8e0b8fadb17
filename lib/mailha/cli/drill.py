# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha drill``: prove on the living cluster that mail comes back, and how fast."""

from __future__ import annotations

import argparse
import contextlib
import imaplib
import os
import sys
import time
import uuid

from mailha.check import safety
from mailha.check.finding import CRITICAL, WARNING
from mailha.cluster import cib, pacemaker, witness
from mailha.common import errors, text_files
from mailha.console import questions
from mailha.console.terminal import Negative, Terminal
from mailha.drill import failover, final_check, probe_messages, report, watchdog
from mailha.drill.failover import Event
from mailha.drill.mail import DrillAccount, DrillMailbox, DrillSender, Imap, takes_letters
from mailha.drill.reasons import Reasons
from mailha.drill.report import DrillReport
from mailha.flow.clients import REFUSED
from mailha.node.machine import Machine
from mailha.site import history

DESCRIPTION = """\
Cut the power of the active node, let its watchdog reset it, or move the mail away from it, while
messages are delivered to an account of yours; say how long everything took, and whether one of them
was lost. Users get no mail meanwhile: choose a quiet hour. It shows its plan, and asks."""

TROUBLE = 3

NO_TAKEOVER = ("fence-device-failed", "node-offline", "node-standby", "move-left-behind",
               "not-installed", "masked", "failed-too-often", "disk-missing", "maintenance-mode",
               "mirror-behind")
"""Findings of `mailha check` after which nothing may come back."""

LONGEST = 900.0
"""Seconds until mail has to be back, and then the other node. A large database takes its time to
recover, and greylisting some minutes."""

OTHERWISE = "give --account and --yes, and the password on standard input"
"""What to do where nobody can answer."""

AFTERWARDS = 5.0
"""Seconds for which messages are still delivered when all is back."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Give the parser its arguments."""
    fault = parser.add_mutually_exclusive_group()
    fault.add_argument("--move", action="store_true",
                       help="move the mail by an order of the cluster; no power is cut")
    fault.add_argument("--watchdog", action="store_true", help="let the watchdog reset the active "
                       "node, and use no BMC; the default without another fencing device")
    parser.add_argument("--account", metavar="NAME",
                        help="whose mailbox gets the messages, which are removed afterwards")
    parser.add_argument("--letter-to", metavar="ADDRESS", help="the address of that account, to "
                        "which letters are sent by SMTP; '' for none (default: NAME, or NAME at "
                        "each domain of Postfix)")
    parser.add_argument("--port", type=int, default=143, metavar="N",
                        help="port of the IMAP server (default %(default)s)")
    parser.add_argument("--yes", action="store_true", help="do not ask whether to begin; the "
                        "password comes from standard input")
    parser.add_argument("--visit", action="store_true", help=argparse.SUPPRESS)


def needs_root(options: argparse.Namespace) -> bool:
    """Tell whether only root may do it."""
    return True


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Play it and print the timeline. Raises Negative if a message is lost."""
    if options.visit:
        terminal.line(final_check.answer(sys.stdin.read()))
        return
    try:
        configuration = cib.read(machine, failover.QUESTION)
    except cib.CibUnreadable as error:
        raise errors.Failed(f"no cluster answers on this machine: {error.reason}",
                            remedy="start Pacemaker, or make a cluster by 'mailha setup'") from None
    group = failover.find(machine, configuration)
    here = pacemaker.own_name(machine, failover.QUESTION)
    others = [each.name for each in configuration.members() if each.name != group.node]
    by_watchdog = options.watchdog \
        or not options.move and watchdog.is_only_way(configuration, group.node)
    if group.node == here and not options.move:
        fate = "it would be reset by" if by_watchdog else "its power would be cut with"
        raise errors.Failed(f"{here} has the mail, and {fate} this command",
                            remedy=f"call it on {others[0]}, or with --move")
    if by_watchdog:
        watchdog.earlier_levels(configuration, group.node)
    if not options.move:
        witness.require_spare_vote(machine, "a drill")
    target = here if here != group.node else others[0]
    can_be_asked = _require_ready(machine, terminal, target)
    what = f"'{group.name}' moves from {group.node} to {target}" if options.move \
        else f"the watchdog resets {group.node}, which has '{group.name}'" if by_watchdog \
        else f"the power of {group.node} is cut, which has '{group.name}'"
    terminal.say(f"This is going to happen: {what}. Nobody gets mail until {target} serves, which "
                 f"takes {'a' if by_watchdog else 'half a'} minute, and longer with large "
                 "databases.")
    name = options.account or questions.read(
        "account whose mailbox gets the messages, as it logs in: ", OTHERWISE)
    password = text_files.decode(os.fsencode(sys.stdin.readline()),
                                 "surrogateescape").rstrip("\n") \
        if options.yes else questions.secret("password: ", OTHERWISE)
    account = DrillAccount(group.address, options.port, name, password, uuid.uuid4().hex)
    candidates = _addresses(machine, terminal, options, account)
    if not options.yes and not questions.agrees("begin", OTHERWISE):
        raise errors.Failed("nothing was done", remedy="call it again when the time is right")
    reasons = Reasons(machine.clock, terminal.say)
    senders = [DrillSender(Imap(account))]
    _require_login(senders[0])
    mailbox = DrillMailbox(account)
    if candidates:
        try:
            senders.append(probe_messages.choose(machine, mailbox, candidates, reasons.tell_of,
                                                 LONGEST))
            account = senders[1].way.account
        except errors.Failed as error:
            remedy = f"'postqueue -p' on {group.node} shows letters that wait; name another " \
                "address of the account with --letter-to"
            if options.letter_to:
                raise errors.Failed(error.reason, remedy=remedy) from None
            terminal.warn(f"this drill is without letters: {error.reason}; {remedy}")
    if not options.move:        # again: the questions and greylisting may have taken minutes
        witness.require_spare_vote(machine, "a drill")
    for sender in senders:
        sender.start()
    begin, deadline = machine.clock.wall(), machine.clock.monotonic() + LONGEST
    fault = contextlib.ExitStack()
    try:
        if options.move:
            failover.move(machine, group, target)
        elif by_watchdog:
            fault.enter_context(watchdog.resetting(machine, configuration, group.node))
        else:
            failover.cut_power(machine, configuration, group.node)
        terminal.say("It has begun. Waiting until messages are accepted again.")
        over = 0.0
        while not over or any(sender.taken[-1][1] < over for sender in senders):
            if machine.clock.monotonic() > deadline:
                why = "; ".join(f"{sender.way.place()}: {sender.refusal}"
                                for sender in senders if sender.refusal)
                raise errors.Failed(f"the mail is not back after {LONGEST:.0f} s. {why}",
                                    remedy="'mailha check' and 'crm_mon -1rf' say why")
            machine.clock.sleep(1.0)
            reasons.tell_of(senders)
            if not over and failover.is_over(machine, group):
                over = machine.clock.wall()
        if options.move:
            failover.release(machine, group)
        machine.clock.sleep(AFTERWARDS)
    except KeyboardInterrupt:
        raise KeyboardInterrupt(
            f"The drill had begun, and is not taken back: {what}, if that has not happened yet. "
            f"'mailha status' shows the outcome. The drill's messages stay in the inbox of {name}."
        ) from None
    finally:
        fault.close()
        for sender in senders:
            sender.stop()
    taken = [word for sender in senders for word, _ in sender.taken]
    refused: list[str] = []
    if here == target and not can_be_asked:
        terminal.warn(f"{group.node} was not asked by SSH: the last letter and the last login did "
                      "not come from there")
    elif here == target:
        terminal.say(f"The mail is back. Waiting for {group.node}, from which the last letter and "
                     "the last login come. Ctrl-C ends this wait.")
        last, refused = final_check.wait(machine, group.node, account, LONGEST)
        taken += last
        if not last and not refused:
            terminal.warn(f"{group.node} has not come back: no letter and no login came from there")
    lost = probe_messages.missing(machine, mailbox, taken, reasons, LONGEST)
    found = failover.events(machine, group, begin)
    for sender, kind in zip(senders, ("message", "letter")):
        accepted = sender.outage(begin)[1]
        found.append(Event(f"first {kind} accepted again", accepted, accepted))
    found.sort(key=lambda each: each.end)
    before, accepted = senders[0].outage(begin)
    _tell(machine, terminal, DrillReport(what, begin, found, accepted - before, len(taken), lost))
    if lost:
        raise Negative(f"{lost} acknowledged messages are lost")
    if refused:
        raise Negative(f"{group.node}, which is back, is refused. {'; '.join(refused)}",
                       remedy=f"look at the firewall of {target}, and at what its Postfix allows "
                       f"to {group.node}")


def _addresses(machine: Machine, terminal: Terminal, options: argparse.Namespace,
               account: DrillAccount) -> list[str]:
    """Return the addresses that the account may have, none for a drill without letters."""
    if options.letter_to == "":
        return []
    if not takes_letters(account.server):
        terminal.say(f"No letters are sent: nothing answers at port 25 of {account.server}.")
        return []
    found = [options.letter_to] if options.letter_to else probe_messages.addresses(machine,
                                                                                   account.name)
    if not found and not options.yes:
        found = [questions.read("address of this account, for letters: ", OTHERWISE)]
    if not found:
        terminal.warn("this drill is without letters: name the address of the account with "
                      "--letter-to")
    elif not probe_messages.is_address(found[0]):
        raise errors.Failed(f"'{found[0]}' is no address for letters to '{account.name}'",
                            remedy="name one with --letter-to, or '' for a drill without letters")
    return found


def _require_login(sender: DrillSender) -> None:
    """Deliver the first message. Raises errors.Failed if that is refused."""
    try:
        sender.deliver()
    except REFUSED as error:
        remedy = "name an account that can log in by IMAP" \
            if isinstance(error, imaplib.IMAP4.error) else "see with 'mailha check' whether " \
            "the mail runs, and name the port of its IMAP server with --port"
        raise errors.Failed("no message can be put into the mailbox. "
                            f"{sender.way.place()}: {sender.refusal}", remedy=remedy) from None


def _require_ready(machine: Machine, terminal: Terminal, target: str) -> bool:
    """Warn of what `mailha check` finds; raise errors.Failed if the mail could not come back.

    Return whether the other nodes can be asked by SSH.
    """
    checked = safety.examine(machine, [], login=True)
    for each in checked.findings:
        if each.level == CRITICAL or each.check in NO_TAKEOVER:
            raise errors.Failed(f"the mail may not come back: {each.found}", remedy=each.remedy)
        if each.level == WARNING:
            terminal.warn(f"{each.found}; {each.remedy}")
    if target not in pacemaker.status(machine, failover.QUESTION).online:
        raise errors.Failed(f"{target} is not online, and is to take over",
                            remedy="'mailha check' says more")
    return bool(checked.compared)


def _tell(machine: Machine, terminal: Terminal, found: DrillReport) -> None:
    """Print the timeline and write the page."""
    for line in report.text(found):
        terminal.line(line)
    path = f"{history.DRILLS}/{time.strftime(history.DRILL_PAGE, time.localtime(found.begin))}"
    machine.files.make_directory(os.path.dirname(path), 0o755)
    machine.files.write_atomic(path, report.page(found).encode("utf-8", "replace"))
    terminal.say(f"The same as a page with a drawing: {path}. 'mailha why' has the cluster's view.")
