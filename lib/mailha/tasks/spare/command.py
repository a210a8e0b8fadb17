# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha spare``: keep a recent copy of the site on a third machine, and serve from it."""

from __future__ import annotations

import argparse
import ipaddress
import json
import os
from dataclasses import asdict, replace

from mailha.agent.values import Invalid
from mailha.common import errors
from mailha.console.terminal import Terminal
from mailha.flow.result import duration
from mailha.node.files import failure
from mailha.node.machine import Machine
from mailha.pair import keys
from mailha.pair.copying import COPY_TIMEOUT
from mailha.pair.node import local
from mailha.pair.waiting import wait_until
from mailha.products.counters import CLIENTS_NOTE
from mailha.services.contents import RESTORED_SITE
from mailha.site import history, properties, spare
from mailha.site.spare import DEFAULT_INTERVAL, SpareSettings
from mailha.status import spares
from mailha.status.gather import View
from mailha.status.parts import when
from mailha.steps import progress, units
from mailha.tasks import arguments, joining, roles, task
from mailha.tasks.spare import copies, plan, proof, receiving, sending, serving
from mailha.tasks.spare.receiving import PairRecord

DESCRIPTION = """\
Make HOST the spare of this pair: a machine at a second site, which is reached
only by SSH. The active node sends it a copy of the whole site every 15 minutes.
Once a day, the spare restores the newest copy in isolation, and the test user
logs in. It never takes over by itself. Without arguments, the command shows the
last copy and the last proof."""

EPILOG = """\
examples, on the active node:
  mailha spare spare.example.net
  mailha spare --interval 30
  mailha spare --undo

on the spare:
  mailha spare                    list the copies
  mailha spare --pair-is-gone     serve from the newest copy"""

MAX_INTERVAL = 24 * 60

POLL_INTERVAL = 10.0
"""Seconds between two logins to the spare. A firewall may block a client that is faster."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Add the arguments to the parser."""
    action = parser.add_mutually_exclusive_group()
    action.add_argument("host", nargs="?", metavar="HOST", help="a freshly installed machine")
    for option, text in (
        ("--copy", "on the active node: send a copy now"),
        ("--undo", "on the active node: end the copies; on the spare: delete them"),
        ("--prove", "on the spare: restore the newest copy in isolation now"),
        ("--pair-is-gone", "on the spare: confirm that neither node will return, and serve"),
        ("--receive", argparse.SUPPRESS),
        ("--store", argparse.SUPPRESS),
    ):
        action.add_argument(option, action="store_true", help=text)
    parser.add_argument(
        "--interval",
        metavar="MINUTES",
        type=int,
        help=f"the time between two copies (default: {DEFAULT_INTERVAL})",
    )
    parser.add_argument(
        "--from", dest="name", metavar="COPY", help="with --pair-is-gone: use this older copy"
    )
    parser.add_argument(
        "--address",
        metavar="ADDRESS",
        type=ipaddress.IPv4Address,
        help="with --pair-is-gone: serve at this address in place of the spare's own",
    )
    arguments.add_ignore_option(parser)
    arguments.add_task_options(parser)


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Do what the options ask for, on a node or on the spare. Raises errors.Failed."""
    _require_valid(options)
    pair = receiving.read_pair(machine)
    is_for_pair = options.host or options.copy or options.interval or options.in_unit
    try:
        if options.receive:
            request = os.environ.get("SSH_ORIGINAL_COMMAND", "")
            caller = os.environ.get("SSH_CONNECTION", "").partition(" ")[0]
            terminal.line(json.dumps(asdict(receiving.answer(machine, request, caller))))
        elif pair and not is_for_pair and not _has_own_spare(machine):
            _run_on_spare(machine, terminal, options, pair)
        elif options.prove or options.pair_is_gone or options.store:
            raise errors.Failed("this machine is no spare", remedy="run the command on the spare")
        else:
            _run_on_pair(machine, terminal, options, roles.read_view(machine))
    except OSError as error:
        raise failure("use", str(error.filename), error) from None


def _require_valid(options: argparse.Namespace) -> None:
    if options.interval is not None:
        if not 1 <= options.interval <= MAX_INTERVAL:
            raise Invalid(f"--interval must be between 1 and {MAX_INTERVAL} minutes")
        if options.copy or options.undo or options.prove or options.pair_is_gone:
            raise Invalid("--interval stands alone, or with HOST")
    if (options.name or options.address) and not options.pair_is_gone:
        raise Invalid("--from and --address need --pair-is-gone")
    if options.ignore and not (options.prove or options.pair_is_gone):
        raise Invalid("--ignore needs --prove or --pair-is-gone")


def _has_own_spare(machine: Machine) -> bool:
    """Return True on a former spare that is now a node of a pair with a spare."""
    if not receiving.is_serving(machine):
        return False
    try:
        return spare.read(roles.read_view(machine).situation.cib) is not None
    except errors.Failed:
        return False


def _run_on_pair(
    machine: Machine, terminal: Terminal, options: argparse.Namespace, view: View
) -> None:
    settings = spare.read(view.situation.cib)
    needs_disk = options.host or options.copy or options.undo or options.in_unit
    if needs_disk and roles.require_active(view) != view.situation.here:
        raise errors.Failed("this is the standby", remedy=f"run the command on {view.active}")
    if options.host:
        _add(machine, terminal, options, view, settings)
    elif settings is None and (needs_disk or options.interval):
        raise errors.Failed("this pair has no spare", remedy="make one with 'mailha spare HOST'")
    elif settings is None:
        terminal.say("This pair has no spare. 'mailha spare HOST' makes one.")
    elif options.in_unit:
        terminal.is_logged = False  # the journal has the unit's output
        sending.send(machine, view, sending.SpareLink(machine, view, settings), terminal.line)
    elif options.undo:
        terminal.say(f"The copies to {settings.host} end. It keeps those that it has.")
        if task.confirm(terminal, options):
            if warning := plan.release(machine, view, settings):
                terminal.warn(warning)
            terminal.say(f"To delete the copies, run 'mailha spare --undo' on {settings.host}.")
    elif options.dry_run:
        _show(machine, terminal, settings._replace(interval=options.interval or settings.interval))
        task.confirm(terminal, options)
    else:
        if options.interval:
            properties.update(machine, spare.PROPERTY_SET, interval=str(options.interval))
            settings = settings._replace(interval=options.interval)
        if options.copy:
            _copy(machine, terminal, sending.SpareLink(machine, view, settings))
        _show(machine, terminal, settings)


def _add(
    machine: Machine,
    terminal: Terminal,
    options: argparse.Namespace,
    view: View,
    present: SpareSettings | None,
) -> None:
    plan.require_suitable_pair(machine)
    interval = options.interval or (present.interval if present else DEFAULT_INTERVAL)
    host = joining.log_in(machine, terminal, options.host, may_wait=not options.yes)
    items = [("  -", text) for text in plan.describe(machine, view, host, interval)]
    terminal.say(f"{host.name} becomes the spare of this pair:")
    terminal.items(items)
    if present:
        terminal.say(f"It replaces the present spare {present.host}, unless it is that machine.")
    if not task.confirm(terminal, options):
        return
    if roles.read_view(machine).active != view.situation.here:
        task.require_shown([], ["this node is the standby"])
    units.stop(local(machine), [sending.UNIT])
    link = sending.SpareLink(machine, view, plan.admit(machine, view, host, interval))
    keys.remove_keys([local(machine), host])
    _copy(machine, terminal, link)
    terminal.line(f"{host.name}: install the packages, and restore the copy in isolation")
    with progress.reported(terminal.line, lambda: ""):
        while (state := link.ask(receiving.STATE)).is_busy:
            machine.clock.sleep(POLL_INTERVAL)
    link.record(replace(link.last_contact(), state=state))
    _show(machine, terminal, link.settings)
    if state.proof_failure or not state.proved:
        raise errors.Failed(
            "the spare gets its copies, but has not proved one",
            remedy=f"'mailha spare --prove' on {host.name} shows why",
        )


def _copy(machine: Machine, terminal: Terminal, link: sending.SpareLink) -> None:
    """Send a copy that begins after this call, and wait for it."""
    node, asked = local(machine), machine.clock.wall()

    def wait() -> None:
        wait_until(COPY_TIMEOUT, lambda: not units.running(node, [sending.UNIT]))

    terminal.line(f"{node.name}: send a copy to {link.settings.host}")
    try:
        with progress.reported(terminal.line, lambda: ""):
            wait()
            sending.start(machine)
            wait()
    except KeyboardInterrupt:
        raise KeyboardInterrupt("The copy continues; 'mailha spare' shows its result.") from None
    contact = link.last_contact()
    if (contact.copied or 0) < asked:
        raise errors.Failed(
            f"the copy has failed: {contact.failure or 'it was killed'}",
            remedy=f"'journalctl -u {sending.UNIT}' has its log",
        )


def _show(machine: Machine, terminal: Terminal, settings: SpareSettings) -> None:
    recorded = history.read(machine).spare
    line, findings = spares.describe(settings, recorded, (), machine.clock.wall())
    terminal.say(f"Spare {line.text}. A copy begins every {settings.interval} min.")
    for finding in findings:
        terminal.warn(f"{finding.found}; {finding.remedy}")
    if not findings and (reason := spare.contact_with(settings, recorded).failure):
        terminal.warn(f"the last copy has failed: {reason}")


def _run_on_spare(
    machine: Machine, terminal: Terminal, options: argparse.Namespace, pair: PairRecord
) -> None:
    if options.store:
        receiving.store_and_prove(machine)
    elif options.pair_is_gone:
        _serve(machine, terminal, options, pair)
    elif options.prove and not options.dry_run:
        if receiving.is_serving(machine):
            raise errors.Failed("this spare has taken over, so it proves no copy")
        terminal.say(f"The copy is proved: {proof.prove(machine, options.ignore)} has logged in.")
    elif options.undo:
        terminal.say(
            f"All copies in {copies.DIRECTORY} are deleted, and the pair's key is removed. The "
            "restored site stays on this machine, with its mail."
        )
        if task.confirm(terminal, options):
            plan.delete_copies(machine)
    else:
        _list_copies(machine, terminal, pair)


def _list_copies(machine: Machine, terminal: Terminal, pair: PairRecord) -> None:
    now, record = machine.clock.wall(), proof.read(machine)
    role = "has taken over from" if receiving.is_serving(machine) else "is the spare of"
    terminal.say(f"This machine {role} the pair at {pair.addresses[0]}.")
    rows = [["COPY", "HAS THE MAIL UNTIL", "PROVED"]]
    for name in _complete_copies(machine):
        proved = when(record.proved, now) if record.proved and name == record.proved_copy else ""
        rows.append([name, when(copies.made_at(machine, name), now), proved])
    terminal.table(rows)
    if machine.files.is_locked(proof.LOCK):
        terminal.say(f"A copy is being restored; 'journalctl -fu {proof.UNIT}' shows a proof.")
    if record.failure:
        terminal.warn(f"the last proof has failed: {record.failure}")


def _complete_copies(machine: Machine) -> list[str]:
    return sorted({*copies.arrived(machine), *copies.finished(machine)})


def _serve(
    machine: Machine, terminal: Terminal, options: argparse.Namespace, pair: PairRecord
) -> None:
    address = str(options.address or serving.own_address(machine))
    if not machine.files.exists(RESTORED_SITE):  # a finished restore writes that file
        names, now = _complete_copies(machine), machine.clock.wall()
        name = options.name or "".join(names[-1:])
        if name not in names:
            raise errors.Failed(
                f"this spare has no complete copy {errors.printable(name)}".strip(),
                remedy="'mailha spare' lists the copies",
            )
        if serving.PAIR_SERVES not in options.ignore:
            serving.require_pair_gone(machine, pair)
        made = copies.made_at(machine, name)
        terminal.say(
            f"The copy {name} has the mail until {when(made, now)}, so it is "
            f"{duration(now - made)} old. The pair last called at {when(pair.called or made, now)}."
        )
        terminal.say(
            f"This machine restores that copy, serves at {address}, sends the queued mail, and "
            "runs the site's jobs. It accepts no further copy. This cannot be undone."
        )
        record = proof.read(machine)
        if record.ignored:
            terminal.say(f"As in the last proof, it ignores {errors.join_names(record.ignored)}.")
        if record.failure:
            older = f"; --from {record.proved_copy} has passed" if record.proved_copy else ""
            terminal.warn(f"the last proof has failed: {record.failure}{older}")
        elif not record.proved:
            terminal.warn("this spare has never proved a copy")
        terminal.say(CLIENTS_NOTE)
        if not task.confirm(terminal, options):
            return
        serving.take_over(machine, name, address, [*record.ignored, *options.ignore])
    terminal.say()
    terminal.say(f"Change these DNS records. Behind NAT, use the public address for {address}.")
    changes = serving.dns_changes(machine, pair, address)
    terminal.items([(f"  {kind}", change) for kind, change in changes])
