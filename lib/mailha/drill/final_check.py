# SPDX-License-Identifier: GPL-2.0-or-later
"""The last message and login of a drill, from the old active node.

A connection from a node to its own address passes no firewall and needs no relay permission. So the
other node sends the message and logs in, on a request by SSH.
"""

from __future__ import annotations

import contextlib
import json
import uuid
from typing import NamedTuple

from mailha.common import errors
from mailha.drill.mail import DrillAccount, DrillSender, Imap, Smtp, is_deferred
from mailha.flow.clients import REFUSED
from mailha.node.machine import Machine
from mailha.sync import ssh

LIMIT = 60.0
"""Seconds for the whole test on the other node. Each unanswered attempt takes a few seconds."""

PERSISTENT = 60.0
"""Seconds after which a refusal is final. Right after a boot, the network may be partly down."""


class PathResult(NamedTuple):
    """The result of one delivery path. taken: the last word of each accepted subject."""

    place: str
    taken: list[str]
    refusal: str

    @property
    def failed(self) -> bool:
        """True if the message was refused, and not only deferred."""
        return bool(self.refusal) and not is_deferred(self.refusal)


def wait(machine: Machine, node: str, account: DrillAccount, longest: float
         ) -> tuple[list[str], list[str]]:
    """Make a node log in and send a message as soon as it is back, until both are accepted.

    longest: seconds to wait for the node. Return the last word of each accepted subject, and the
    final refusals.
    """
    accepted: list[str] = []
    refused: list[str] = []
    deadline = machine.clock.monotonic() + longest
    try:
        while machine.clock.monotonic() < deadline:
            results = request_test(machine, node, account)
            accepted += [word for result in results for word in result.taken]
            failed = [f"{result.place}: {result.refusal}" for result in results if result.failed]
            if results and not failed:
                return accepted, []
            if failed and not refused:
                deadline = min(deadline, machine.clock.monotonic() + PERSISTENT)
            refused = failed or refused
            machine.clock.sleep(2.0)
    except KeyboardInterrupt:
        pass
    return accepted, refused


def request_test(machine: Machine, node: str, account: DrillAccount) -> list[PathResult]:
    """Make a node log in and send a message. Return no results while the node is unreachable."""
    request = json.dumps(account._asdict()).encode()
    with contextlib.suppress(errors.MailhaError):
        for output in ssh.run_remote(machine, node, ssh.VISIT, LIMIT, request):
            with contextlib.suppress(ValueError, TypeError):
                return [PathResult(**values) for values in json.loads(output)]
    return []


def answer(document: str) -> str:
    """Run the test that another node requests, and return the result. Raises errors.Failed."""
    try:
        account = DrillAccount(**json.loads(document))
    except (ValueError, TypeError):
        raise errors.Failed("--visit is an internal option for a drill on another node",
                            remedy="run 'mailha drill' without --visit") from None
    name = uuid.uuid4().hex[:8]
    paths = [Imap(account, f"{name}-imap"),
             *([Smtp(account, f"{name}-smtp")] if account.letters_to else [])]
    results = []
    for sender in map(DrillSender, paths):
        with contextlib.suppress(*REFUSED):
            sender.deliver()
        results.append(PathResult(sender.path.endpoint(), [word for word, _ in sender.accepted],
                                  sender.refusal)._asdict())
    return json.dumps(results)
