# SPDX-License-Identifier: GPL-2.0-or-later
"""The options of `mailha spare` that work on a node. Each raises errors.Failed."""

from __future__ import annotations

import argparse
import contextlib
from dataclasses import replace

from mailha.common import activity, errors
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.pair import keys
from mailha.pair.copying import COPY_TIMEOUT
from mailha.pair.node import Node, local
from mailha.pair.waiting import wait_until
from mailha.site.records import history, properties, spare
from mailha.site.records.spare import DEFAULT_INTERVAL, SpareContact, SpareSettings, SpareState
from mailha.status import spares
from mailha.status.gather import View
from mailha.steps import progress, units
from mailha.tasks import joining, roles, task
from mailha.tasks.spare import plan, receiving, sending
from mailha.tasks.spare.plan import Target

POLL_INTERVAL = 10.0
"""Seconds between two logins to the spare. A firewall may block a client that is faster."""


def show(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Show the last copy and the last restore test."""
    if settings := spare.read(roles.read_view(machine).situation.cib):
        _show(machine, terminal, settings)
    else:
        terminal.say("This pair has no spare. 'mailha spare HOST' makes one.")


def change(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Apply --interval or --copy."""
    view = _active_view(machine) if options.copy else roles.read_view(machine)
    settings = _require_spare(view)
    settings = settings._replace(interval=options.interval or settings.interval)
    if options.dry_run:
        task.confirm(terminal, options)
    elif options.copy:
        _copy(machine, terminal, sending.SpareLink(machine, view, settings))
    else:
        properties.update(machine, spare.PROPERTY_SET, interval=str(options.interval))
    _show(machine, terminal, settings)


def send(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Send one copy, inside sending.UNIT."""
    view = _active_view(machine)
    link = sending.SpareLink(machine, view, _require_spare(view))
    terminal.is_logged = False  # the journal has the unit's output
    with activity.passed_to(lambda text: sending.write_note(machine, text)):
        with activity.doing("sending a copy"):  # its end withdraws the note
            sending.send(machine, view, link, terminal.line)


def undo(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """End the copies."""
    view = _active_view(machine)
    settings = _require_spare(view)
    terminal.say(f"The copies to {settings.host} end. It keeps those that it has.")
    if task.confirm(terminal, options):
        _require_unchanged(machine, view)
        if warning := plan.release(machine, view, settings):
            terminal.warn(warning)
        terminal.say(f"To delete the copies, run 'mailha spare --undo' on {settings.host}.")


def add(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Make HOST the spare. If it fails, a present spare that works gets the copies again."""
    view = _active_view(machine)
    plan.require_suitable_pair(machine)
    present = plan.present_target(machine, view)
    default_interval = present.settings.interval if present else DEFAULT_INTERVAL
    interval = options.interval or default_interval

    # Check the machine, and show the plan.
    host = _log_in(machine, terminal, options, present)
    items = [("  -", text) for text in plan.describe(machine, view, host, interval)]
    new = plan.new_target(machine, host, interval)
    is_present_spare = present is not None and _has_same_key(present, new)
    if not is_present_spare:
        plan.require_own_copies(machine, view, host)
    fallback_state = _ask_other_spare(machine, view, present, new)
    fallback = present if fallback_state else None
    for warning in plan.warnings(machine):
        terminal.warn(warning)
    terminal.say(f"{host.name} becomes the spare of this pair:")
    terminal.items(items)
    if fallback:
        terminal.say(f"It replaces {fallback.settings.host}, which stays the spare if that fails.")
    elif present:
        terminal.say(
            f"It replaces the present spare {present.settings.host}, unless it is that machine."
        )
    if not task.confirm(terminal, options):
        return
    _require_unchanged(machine, view)

    # Send the copies to the new spare, and wait for its first restore test.
    settings = new.settings._replace(since=int(machine.clock.wall()))
    new = new._replace(settings=settings)
    last_contact = history.read(machine).spare
    plan.admit(machine, view, host)
    plan.switch(machine, view, new, SpareContact())
    test_failure = errors.Failed(
        f"{host.name} has got a copy, but its restore test has failed",
        remedy=f"'mailha spare --prove' on {host.name} shows why",
    )
    try:
        keys.remove_keys([local(machine), host])
        link = sending.SpareLink(machine, view, new.settings)
        is_proved = _copy_and_test(machine, terminal, link)
        # A site whose test fails on each machine can still change its spare.
        is_fallback_proved = fallback_state is not None and _is_proved(fallback_state)
        if is_fallback_proved and not is_proved:
            raise test_failure
    except errors.Failed:
        if fallback:
            _return_to(machine, terminal, view, fallback, new, last_contact)
        raise

    if fallback:
        _release(machine, terminal, view, fallback)
    _show(machine, terminal, new.settings)
    if not is_proved:
        raise test_failure


def _log_in(
    machine: Machine, terminal: Terminal, options: argparse.Namespace, present: Target | None
) -> Node:
    """Log in to HOST. Root's own key is not enough if the present spare has a new host key."""

    def objection(host: Node) -> str:
        if present is None:
            return ""
        new = plan.new_target(machine, host, 0)
        has_new_key = _has_same_address(present, new) and not _has_same_key(present, new)
        if has_new_key and not keys.has_joined(machine, host):
            return "its host key is new"
        return ""

    keys.forget_earlier_login(machine, options.host)
    return joining.log_in(
        machine, terminal, options.host, may_wait=not options.yes, objection=objection
    )


def _has_same_address(one: Target, other: Target) -> bool:
    return (one.settings.host, one.settings.port) == (other.settings.host, other.settings.port)


def _has_same_key(one: Target, other: Target) -> bool:
    return not set(one.host_keys).isdisjoint(other.host_keys)


def _ask_other_spare(
    machine: Machine, view: View, present: Target | None, new: Target
) -> SpareState | None:
    """Return the reply of the present spare, if that is another machine and accepts copies."""
    if present is None:
        return None
    may_be_same_machine = _has_same_address(present, new) or _has_same_key(present, new)
    if may_be_same_machine:
        return None
    try:
        state = sending.SpareLink(machine, view, present.settings).ask(receiving.STATE)
    except errors.Failed:
        return None
    return None if state.is_serving else state


def _is_proved(state: SpareState) -> bool:
    return bool(state.proved) and not state.proof_failure


def _copy_and_test(machine: Machine, terminal: Terminal, link: sending.SpareLink) -> bool:
    """Send the first copy. Return True if the spare's restore test has passed."""
    _copy(machine, terminal, link)
    terminal.line(f"{link.settings.host}: install the packages, and restore the copy in isolation")
    state = link.ask(receiving.STATE)
    # A line of the spare's own progress begins with its time.
    with progress.reported(terminal.line, lambda: state.activity.rpartition("] ")[2].strip()):
        while state.is_busy:
            machine.clock.sleep(POLL_INTERVAL)
            state = link.ask(receiving.STATE)
    link.record(replace(link.last_contact(), state=state))
    return _is_proved(state)


def _return_to(
    machine: Machine,
    terminal: Terminal,
    view: View,
    previous: Target,
    new: Target,
    last_contact: SpareContact | None,
) -> None:
    """Undo a change of the spare. last_contact: the last one before that change."""
    try:
        plan.switch(machine, view, previous, spare.contact_with(previous.settings, last_contact))
    except errors.Failed as error:
        terminal.warn(
            f"{new.settings.host} stays the spare, because the copies cannot return to "
            f"{previous.settings.host}: {error}"
        )
        return
    terminal.say(f"{previous.settings.host} stays the spare, and gets the copies again.")
    _release(machine, terminal, view, new)


def _release(machine: Machine, terminal: Terminal, view: View, target: Target) -> None:
    """Tell a machine that it is no longer the spare."""
    with contextlib.suppress(errors.Failed):  # its --undo then asks for --ignore
        plan.ask(machine, view, target, receiving.LEAVE)
    terminal.say(f"{target.settings.host} keeps its copies until 'mailha spare --undo' there.")


def _active_view(machine: Machine) -> View:
    view = roles.read_view(machine)
    if roles.require_active(view) != view.situation.here:
        raise errors.Failed("this is the standby", remedy=f"run the command on {view.active}")
    return view


def _require_spare(view: View) -> SpareSettings:
    settings = spare.read(view.situation.cib)
    if settings is None:
        raise errors.Failed("this pair has no spare", remedy="make one with 'mailha spare HOST'")
    return settings


def _require_unchanged(machine: Machine, planned_view: View) -> None:
    """Raise errors.Failed if the active node or the spare has changed during the prompt."""
    view = roles.read_view(machine)
    if view.active != planned_view.active:
        task.require_shown([], ["this node is the standby"])
    if spare.read(view.situation.cib) != spare.read(planned_view.situation.cib):
        task.require_shown([], ["the spare has changed"])


def _copy(machine: Machine, terminal: Terminal, link: sending.SpareLink) -> None:
    """Send a copy that begins after this call, and wait for it."""
    node = local(machine)
    request_time = machine.clock.wall()

    def has_ended() -> bool:
        is_running = bool(units.running(node, [sending.UNIT]))
        note = machine.files.text(sending.NOTE) if is_running else ""
        # rsync sends nothing while the spare reads its old version of a large file.
        seconds = machine.clock.wall() - request_time
        activity.note(f"{note} ({seconds:.0f} s)" if note else "")
        return not is_running

    terminal.line(f"{node.name}: send a copy to {link.settings.host}")
    try:
        with activity.doing("sending a copy"), progress.reported(terminal.line, lambda: ""):
            wait_until(COPY_TIMEOUT, has_ended)
            sending.start(machine)
            wait_until(COPY_TIMEOUT, has_ended)
    except KeyboardInterrupt:
        raise KeyboardInterrupt("The copy continues; 'mailha spare' shows its result.") from None
    contact = link.last_contact()
    last_copy_time = contact.copied or 0
    if last_copy_time < request_time:
        raise errors.Failed(
            f"the copy has failed: {contact.failure or 'it was killed'}",
            remedy=f"'journalctl -u {sending.UNIT}' has its log",
        )


def _show(machine: Machine, terminal: Terminal, settings: SpareSettings) -> None:
    last_contact = history.read(machine).spare
    line, findings = spares.describe(settings, last_contact, (), machine.clock.wall())
    terminal.say(f"Spare {line.text}. A copy begins every {settings.interval} min.")
    for finding in findings:
        terminal.warn(f"{finding.found}; {finding.remedy}")
    reason = spare.contact_with(settings, last_contact).failure
    is_reported = any(reason in finding.found for finding in findings)
    if reason and not is_reported:
        terminal.warn(f"the last copy has failed: {reason}")
