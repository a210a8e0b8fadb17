# SPDX-License-Identifier: GPL-2.0-or-later
"""Start a copy on the active node, make its requests to the spare, and record its result."""

from __future__ import annotations

import contextlib
import json
import os
from dataclasses import replace

import mailha
from mailha.common import errors
from mailha.node import documents, login_text, stalls
from mailha.node.commands import ChildResult
from mailha.node.machine import Machine
from mailha.pair.copying import COPY_TIMEOUT
from mailha.peering.ssh import client
from mailha.site.backup import layout
from mailha.site.model import model
from mailha.site.records import history, spare
from mailha.site.records.spare import RUN_DIRECTORY, SpareContact, SpareSettings, SpareState
from mailha.status.gather import View
from mailha.steps.runner import Reporter
from mailha.tasks.saving import Observer
from mailha.tasks.spare import receiving
from mailha.tasks.spare.transfer import SpareCopy

UNIT = "mailha-spare.service"

HOST_ALIAS = "mailha-spare"
"""The spare's name in the file of its host keys."""

STATE_TIMEOUT = 30.0
"""Seconds in which a spare that is working says so."""

ANSWERED = f"{RUN_DIRECTORY}/answered"
"""Exists if the spare has said, since this node's boot, whether it has taken over."""

NOTE = f"{RUN_DIRECTORY}/note"
"""How far the running copy is, for the activity line of the command that waits for it."""

_FIRST_RELEASE = "1.4"
"""The release of a spare whose reply names none."""

_LOGIN_ERRORS = ("Host key verification failed", "Permission denied (")


def keys_directory(machine: Machine, view: View) -> str:
    """Return the path of spare.KEYS. Raises errors.Failed."""
    site = model.site_from_configuration(view.situation.cib, layout.read_site_list(machine))
    return f"{site.volumes[0].place}/{spare.KEYS}"


class SpareLink:
    """The pair's restricted login to the spare. The methods raise errors.Failed."""

    def __init__(self, machine: Machine, view: View, settings: SpareSettings) -> None:
        self._machine = machine
        self._view = view
        self.settings = settings
        keys = keys_directory(machine, view)
        options = [f"HostName={settings.host}", "Compression=yes"]
        options += [f"IdentityFile={keys}/key", "IdentitiesOnly=yes", "IdentityAgent=none"]
        options += [f"UserKnownHostsFile={keys}/known_hosts", f"HostKeyAlias={HOST_ALIAS}"]
        options += ["StrictHostKeyChecking=yes", "UpdateHostKeys=no", "CheckHostIP=no"]
        machine.files.make_directory(RUN_DIRECTORY, 0o700)
        self.ssh = client(
            *options,
            port=settings.port,
            connect_timeout=30,
            keepalives=(15, 4),
            # One login serves a whole copy. "ufw limit" would block the sixth within 30 s.
            shared=f"{RUN_DIRECTORY}/ssh-%C-{os.getpid()}",
            reads_config=False,
        )

    def last_contact(self) -> SpareContact:
        """Return what either node has recorded."""
        return spare.contact_with(self.settings, history.read(self._machine).spare)

    def record(self, contact: SpareContact) -> None:
        """Record a contact for `mailha status` on both nodes."""
        documents.write(self._machine, history.SPARE, replace(contact, time=self._now()))
        history.share(self._machine, self._view.situation.status.online)

    def ask(self, request: str) -> SpareState:
        """Send a request, and return the reply. The spare may first store the previous copy."""
        watch = stalls.Watch(self._machine, f"the spare {self.settings.host}", self.work)
        return self._request(request, COPY_TIMEOUT, watch.observe)

    def state(self) -> SpareState:
        """Return the state of the spare, without waiting for its work."""
        return self._request(receiving.STATE, STATE_TIMEOUT)

    def work(self) -> int | None:
        """Return SpareState.work; None if the spare does not say it."""
        with contextlib.suppress(errors.Failed):
            return self.state().work
        return None

    def _request(self, word: str, timeout: float, observe: Observer | None = None) -> SpareState:
        command = [*self.ssh, HOST_ALIAS, word]
        run = self._machine.children.run
        return _state_in(run(command, timeout=timeout, accept=range(256), observe=observe))

    def _now(self) -> float:
        return max(self._machine.clock.wall(), self.settings.since)


def _state_in(result: ChildResult) -> SpareState:
    reply = login_text.document(result.stdout, '"is_serving"')
    if result.code != 0 or not reply:
        lines = os.fsdecode(login_text.message(result.stderr)).strip().splitlines()
        reason = lines[-1].removeprefix("mailha: ") if lines else "the spare gave no reply"
        if any(text in reason for text in _LOGIN_ERRORS):
            raise errors.Failed(
                reason.rstrip("."),
                remedy="after a new installation, run 'mailha spare HOST' on the active node",
            )
        raise errors.Failed(reason)
    return documents.load(SpareState, json.loads(reply))


def start_if_due(machine: Machine, view: View) -> None:
    """On the active node, start a copy that is due, or ask the spare once after a boot.

    Raises errors.Failed.
    """
    settings = spare.read(view.situation.cib)
    if settings is None:
        return
    last = spare.contact_with(settings, history.read(machine).spare)
    elapsed = abs(machine.clock.wall() - last.begun)
    is_due = elapsed >= 60 * settings.interval - 30  # the timer runs once a minute
    if is_due:
        start(machine)
    elif not machine.files.exists(ANSWERED):
        _ask_about_takeover(machine, SpareLink(machine, view, settings))


def _ask_about_takeover(machine: Machine, link: SpareLink) -> None:
    """The spare may have taken over while the pair was off, and the next copy may be hours away."""
    try:
        state = link.state()
    except errors.Failed:
        return  # the timer's next run asks again, and the copies report a spare that stays away
    if state.is_serving:  # any other record could replace that of a running copy
        link.record(replace(link.last_contact(), state=state))
    machine.files.write_atomic(ANSWERED, b"")


def start(machine: Machine) -> None:
    """Start a copy in the background, unless one is running. Raises errors.Failed."""
    receiving.start_unit(machine, UNIT, "--in-unit")


def write_note(machine: Machine, text: str) -> None:
    """Replace the text of NOTE."""
    with contextlib.suppress(errors.Failed):  # a full /run must not end the copy
        machine.files.write_atomic(NOTE, text.encode(), 0o600)


def send(machine: Machine, view: View, link: SpareLink, say: Reporter) -> None:
    """Send one copy, and record the result. Raises errors.Failed.

    This is the main flow of a spare. receiving.answer() serves each request there.
    """
    contact = replace(link.last_contact(), begun=machine.clock.wall(), is_running=True)
    link.record(contact)
    try:
        # 1. The spare stores the previous copy, if that is still to do, and opens its mirror.
        contact.state = link.ask(receiving.BEGIN)
        _require_receiving(contact.state)
        contact.other_release = _other_release(contact.state)
        link.record(contact)

        # 2. rsync updates the mirror. It cannot reach a finished copy.
        copy = SpareCopy(machine, view, link.ssh, link.work, say)
        facts = copy.transfer()

        # 3. The spare closes the mirror, which is now a complete copy. In the background,
        # receiving.store_and_prove() deletes the expired copies, stores the new one, and starts
        # the restore test if that is due.
        contact.state = link.ask(receiving.FINISH)
        _require_receiving(contact.state)

        # 4. Only now does `mailha status` count the copy.
        contact.copied = contact.begun
        contact.failure = ""
        contact.failed_dumps = facts.failed_dumps
        contact.unsettled = errors.printable(errors.join_names(facts.unsettled))
    except errors.MailhaError as error:
        contact.failure = errors.one_line(str(error))
        raise
    except KeyboardInterrupt:
        contact.failure = "the copy was aborted"
        raise
    finally:
        link.record(replace(contact, is_running=False))


def _require_receiving(state: SpareState) -> None:
    if state.is_serving:
        raise errors.Failed("the spare serves, and accepts no copy")


def _other_release(state: SpareState) -> str:
    """Return the spare's release, or "" if it differs from ours at most in the third number."""
    release = state.release or _FIRST_RELEASE
    is_same = state.release.split(".")[:2] == mailha.__version__.split(".")[:2]
    return "" if is_same else release
