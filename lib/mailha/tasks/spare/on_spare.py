# SPDX-License-Identifier: GPL-2.0-or-later
"""The options of `mailha spare` that work on the spare. Each raises errors.Failed."""

from __future__ import annotations

import argparse
import json
import os
from dataclasses import asdict

from mailha.common import errors
from mailha.common.times import duration, when
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.pair.node import local
from mailha.products.counters import CLIENTS_NOTE
from mailha.services import contents
from mailha.site.records.spare import STATE_DIRECTORY
from mailha.steps import units
from mailha.tasks import description, task
from mailha.tasks.description import Description
from mailha.tasks.spare import copies, proof, receiving, serving, state
from mailha.tasks.spare.receiving import PairRecord
from mailha.tasks.spare.serving import Choice
from mailha.tasks.spare.state import State

ONLY_COPY = "only-copy"
"""The name for --ignore that lets --undo delete copies whose mail may exist nowhere else."""

_ROLES = {
    State.RECEIVING: "This machine is the spare of the pair at {}.",
    State.RELEASED: "The pair at {} has given up this spare, which gets no more copies.",
    State.TAKING_OVER: "The takeover from the pair at {} is unfinished. To finish it, run "
    "'mailha spare --pair-is-gone'.",
}


def receive(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Serve a request of the pair."""
    request = os.environ.get("SSH_ORIGINAL_COMMAND", "")
    caller = os.environ.get("SSH_CONNECTION", "").partition(" ")[0]
    terminal.line(json.dumps(asdict(receiving.answer(machine, request, caller))))


def store(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Finish the copy that has arrived, inside receiving.STORE_UNIT."""
    receiving.store_and_prove(machine)


def prove(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Run the restore test."""
    if options.dry_run:
        show(machine, terminal, options)
    else:
        name = proof.prove(machine, options.ignore)
        terminal.say(f"The copy {name} has passed the restore test.")


def show(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Show the state, and list the copies."""
    now = machine.clock.wall()
    record = proof.read(machine)
    present_state = state.read(machine)
    role = _ROLES.get(present_state, "This machine has taken over from the pair at {}.")
    terminal.say(role.format(_pair(machine).addresses[0]))
    rows = [["COPY", "HAS THE MAIL UNTIL", "TEST PASSED"]]
    newest = None
    for name in serving.complete_copies(machine):
        newest = description.read(serving.open_copy(machine, name))
        test_time = ""
        if record.proved and name == record.proved_copy:
            test_time = when(record.proved, now)
        rows.append([name, when(newest.time, now), test_time])
    terminal.table(rows)
    if machine.files.is_locked(proof.LOCK):
        terminal.say(f"A copy is being restored; 'journalctl -fu {proof.UNIT}' shows a test.")
    if record.failure:
        terminal.warn(f"the last restore test has failed: {record.failure}")
    if present_state is State.RECEIVING and not receiving.is_authorized(machine):
        terminal.warn(
            "root's authorized_keys lacks the pair's key, so no copy can arrive; if the pair still "
            "needs this spare, run 'mailha spare HOST' on the active node"
        )
    if newest and present_state is State.RECEIVING:
        _warn_about_gaps(terminal, newest)
        if newest.changed is None:
            terminal.warn(
                "the newest copy has no list of the folders that changed during the transfer. It "
                "can lack a message that moved then, and a restore must repair all its folders; "
                "upgrade mailha on the pair"
            )


def delete_unreleased(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Refuse to delete the copies of a pair that still relies on them, or that is lost."""
    accepts_loss = ONLY_COPY in options.ignore
    if not accepts_loss:
        raise errors.Failed(
            "the pair has not given up this spare, so its mail may exist only in these copies",
            remedy="run 'mailha spare --undo' on the active node first. If the pair is lost, use "
            f"--pair-is-gone; if the mail is safe elsewhere, add --ignore {ONLY_COPY}",
        )
    delete(machine, terminal, options)


def delete(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Delete the copies, and all that makes this machine a spare."""
    node = local(machine)
    planned_state = state.read(machine)
    pair_has_the_mail = planned_state is State.RELEASED
    accepts_loss = ONLY_COPY in options.ignore
    if not pair_has_the_mail and not accepts_loss:
        _require_newest_served(machine)
    terminal.say(f"All copies in {copies.DIRECTORY} are deleted, and the pair's key is removed.")
    if receiving.is_serving(machine):
        terminal.say("The site keeps serving, with its mail.")
    else:
        terminal.say("This machine can no longer take over. The site of its last test stays on it.")
    if not task.confirm(terminal, options):
        return
    units.stop(node, [proof.UNIT])
    with proof.exclusive(machine):  # a takeover holds this lock
        has_state_changed = state.read(machine) is not planned_state
        if has_state_changed:
            task.require_shown([], ["the state of this spare has changed"])
        receiving.authorize(machine, [])
        receiving.stop_receivers(machine)
        units.stop(node, [receiving.STORE_UNIT])
        with copies.locked(machine):
            copies.delete_all(machine)
        node.run(["rm", "-rf", STATE_DIRECTORY])


def _require_newest_served(machine: Machine) -> None:
    """Raise errors.Failed unless the site on this machine has come from the newest copy."""
    served_copy = serving.served_copy(machine)
    newest = max(serving.complete_copies(machine), default="")
    may_have_later_mail = newest > served_copy  # a name is a time, and "" precedes each
    if not may_have_later_mail:
        return
    if not served_copy:
        raise errors.Failed(
            "this spare does not know from which copy the site was restored, so the copy "
            f"{newest} may have mail that the site lacks",
            remedy=f"if no user misses a message, add --ignore {ONLY_COPY}",
        )
    raise errors.Failed(
        f"the site was restored from {served_copy}, so only the copy {newest} has the later mail",
        remedy=f"take that mail from it, in {copies.DIRECTORY}; then add --ignore {ONLY_COPY}",
    )


def take_over(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Restore a copy, and serve."""

    def check() -> Choice:
        pair = _pair(machine)
        if serving.PAIR_SERVES not in options.ignore:
            serving.require_pair_gone(machine, pair)
        return serving.choose(machine, pair, options.name or "", str(options.address or ""))

    choice = check()
    _describe_takeover(machine, terminal, choice)
    if not task.confirm(terminal, options):
        return
    if not options.yes:
        task.require_shown(choice, check())
    try:
        ignored = [*proof.read(machine).ignored, *options.ignore]
        serving.take_over(machine, choice, ignored)
    except errors.Failed:
        serves_in_part = machine.files.exists(contents.RESTORED)
        if serves_in_part:
            _show_dns_changes(machine, terminal, [choice.address])
        raise
    _show_dns_changes(machine, terminal, _served_site(machine).floating)


def show_takeover(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """After a finished takeover: refuse a change, and list the DNS records again."""
    site = _served_site(machine)
    serves = f"machine already serves at {site.address}"
    if options.name not in (None, serving.served_copy(machine)):
        raise errors.Failed(
            f"this {serves}, so --from cannot be applied",
            remedy=f"take single mailboxes from the copy in {copies.DIRECTORY}",
        )
    if str(options.address or site.address) != site.address:
        raise errors.Failed(
            f"this {serves}, so --address cannot be applied",
            remedy="'mailha setup' with a second machine can give the site another address",
        )
    terminal.say(f"This {serves}.")
    _show_dns_changes(machine, terminal, site.floating)


def _describe_takeover(machine: Machine, terminal: Terminal, choice: Choice) -> None:
    now = machine.clock.wall()
    record = proof.read(machine)
    facts = description.read(serving.open_copy(machine, choice.copy))
    made = facts.time
    terminal.say(
        f"The copy {choice.copy} has the mail until {when(made, now)}, so it is "
        f"{duration(now - made)} old. The pair last called at "
        f"{when(_pair(machine).called or made, now)}."
    )
    _warn_about_gaps(terminal, facts)
    if record.failure:
        older = f"; --from {record.proved_copy} has passed" if record.proved_copy else ""
        terminal.warn(f"the last restore test has failed: {record.failure}{older}")
    elif not record.proved:
        terminal.warn("this spare has never passed a restore test")
    if record.ignored:
        ignored = errors.join_names(record.ignored)
        terminal.say(f"The takeover ignores {ignored}, as the last restore test did.")
    terminal.say()
    terminal.say(CLIENTS_NOTE)
    terminal.say()
    terminal.say(
        f"This machine restores that copy, serves at {choice.address}, sends the queued mail, and "
        "runs the site's jobs. It accepts no further copy. This cannot be undone."
    )


def _warn_about_gaps(terminal: Terminal, facts: Description) -> None:
    if facts.unsettled:
        paths = errors.printable(errors.join_names(facts.unsettled))
        terminal.warn(f"the copy may lack messages in {paths}, which kept changing")
    for name, reason in facts.failed_dumps.items():
        terminal.warn(f"the copy has no dump of {name}, which may not start: {reason}")


def _show_dns_changes(machine: Machine, terminal: Terminal, addresses: list[str]) -> None:
    """addresses: those at which the site serves, the main one first."""
    main = addresses[0]
    lost = [ip for ip in _pair(machine).addresses if ip not in addresses]
    terminal.say()
    if not lost:
        terminal.say("The site has kept its addresses, so the DNS needs no change.")
        return
    terminal.say(f"Change these DNS records. Behind NAT, use the public address for {main}.")
    changes = serving.dns_changes(machine, lost, main)
    terminal.items([(f"  {kind}", text) for kind, text in changes])


def _served_site(machine: Machine) -> contents.Contents:
    return contents.parse(machine.files.text(contents.RESTORED_SITE, contents.MAX_FILE_SIZE))


def _pair(machine: Machine) -> PairRecord:
    pair = receiving.read_pair(machine)
    if pair is None:
        raise errors.Failed("this machine is no longer a spare")
    return pair
