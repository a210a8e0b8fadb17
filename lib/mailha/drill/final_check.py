# SPDX-License-Identifier: GPL-2.0-or-later
"""The last letter and login of a drill, from the node that had the mail.

What a node sends to an address of its own passes no firewall and needs no right to relay. So the
other node is asked, over SSH, to do both.
"""

from __future__ import annotations

import contextlib
import json
import uuid
from typing import NamedTuple

from mailha.common import errors
from mailha.drill.mail import DrillAccount, DrillSender, Imap, Smtp, is_put_off
from mailha.flow.clients import REFUSED
from mailha.node.machine import Machine
from mailha.sync import ssh

LIMIT = 60.0
"""Seconds for all of it there; a server that does not answer costs a few for each try."""

PERSISTENT = 60.0
"""Seconds after which a node has been refused for good: its network may be half up at first."""


class Visit(NamedTuple):
    """What one way into the mailbox came to. taken: the last words of the subjects."""

    place: str
    taken: list[str]
    refusal: str

    @property
    def failed(self) -> bool:
        """Whether it was refused, and not only put off."""
        return bool(self.refusal) and not is_put_off(self.refusal)


def wait(machine: Machine, node: str, account: DrillAccount, longest: float
         ) -> tuple[list[str], list[str]]:
    """Let a node log in and send a letter as soon as it is back, until both are accepted.

    longest: seconds to wait for it. Return the last words of the subjects that were accepted, and
    what was refused in the end.
    """
    taken: list[str] = []
    refused: list[str] = []
    deadline = machine.clock.monotonic() + longest
    try:
        while machine.clock.monotonic() < deadline:
            visits = ask(machine, node, account)
            taken += [word for each in visits for word in each.taken]
            failed = [f"{each.place}: {each.refusal}" for each in visits if each.failed]
            if visits and not failed:
                return taken, []
            if failed and not refused:
                deadline = min(deadline, machine.clock.monotonic() + PERSISTENT)
            refused = failed or refused
            machine.clock.sleep(2.0)
    except KeyboardInterrupt:
        pass
    return taken, refused


def ask(machine: Machine, node: str, account: DrillAccount) -> list[Visit]:
    """Let a node log in and send a letter. Return nothing while it cannot be asked."""
    given = json.dumps(account._asdict()).encode()
    with contextlib.suppress(errors.MailhaError):
        for said in ssh.ask(machine, node, ssh.VISIT, LIMIT, given):
            with contextlib.suppress(ValueError, TypeError):
                return [Visit(**each) for each in json.loads(said)]
    return []


def answer(document: str) -> str:
    """Do what another node asks for, and return what it came to. Raises errors.Failed."""
    try:
        account = DrillAccount(**json.loads(document))
    except (ValueError, TypeError):
        raise errors.Failed("a drill on another node calls this",
                            remedy="call 'mailha drill' without --visit") from None
    name = uuid.uuid4().hex[:8]
    ways = [Imap(account, f"{name}-imap"),
            *([Smtp(account, f"{name}-smtp")] if account.letters_to else [])]
    found = []
    for sender in map(DrillSender, ways):
        with contextlib.suppress(*REFUSED):
            sender.deliver()
        found.append(Visit(sender.way.place(), [word for word, _ in sender.taken],
                           sender.refusal)._asdict())
    return json.dumps(found)
