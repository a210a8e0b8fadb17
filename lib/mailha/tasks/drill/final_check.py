# SPDX-License-Identifier: GPL-2.0-or-later
"""The final delivery and login test of a drill, run from the previously active node.

The drill runs on the node that has taken over, and its connections to its own address bypass
firewalls and need no relay permission. The other node is therefore asked, over SSH, to send a
message and log in, as a real client would.
"""

from __future__ import annotations

import contextlib
import json
import uuid
from typing import NamedTuple

from mailha.common import errors
from mailha.flow.clients import REFUSED
from mailha.node.machine import Machine
from mailha.peering import ssh
from mailha.tasks.drill.mail import DeliveryPath, DrillAccount, DrillSender, Imap, Smtp, is_deferred

REMOTE_TEST_TIMEOUT = 60.0
"""Timeout for the whole test on the other node, in seconds. An unanswered attempt takes a few
seconds.
"""

REFUSAL_RETRY_TIME = 60.0
"""How long to retry after the first refusal, in seconds. Right after a boot, the network may be
partly down.
"""


class PathResult(NamedTuple):
    """The result for one delivery path.

    place: the server and port.
    taken: the last word of the subject of each accepted message, which identifies the message.
    """

    place: str
    taken: list[str]
    refusal: str

    @property
    def failed(self) -> bool:
        """True if the message was refused rather than just deferred."""
        return bool(self.refusal) and not is_deferred(self.refusal)


def wait(machine: Machine, node: str, account: DrillAccount, timeout: float
         ) -> tuple[list[str], list[str]]:
    """As soon as a node is up again, have it log in and send a message. Retry until both succeed.

    Return the last word of the subject of each accepted message, and the final refusals.

    timeout: how long to wait for the node, in seconds.
    """
    accepted: list[str] = []
    refused: list[str] = []
    deadline = machine.clock.monotonic() + timeout
    try:
        while machine.clock.monotonic() < deadline:
            results = request_test(machine, node, account)
            for result in results:
                accepted += result.taken
            failed = [f"{result.place}: {result.refusal}" for result in results if result.failed]
            if results and not failed:
                return accepted, []
            if failed and not refused:
                deadline = min(deadline, machine.clock.monotonic() + REFUSAL_RETRY_TIME)
            refused = failed or refused
            machine.clock.sleep(2.0)
    except KeyboardInterrupt:
        pass
    return accepted, refused


def request_test(machine: Machine, node: str, account: DrillAccount) -> list[PathResult]:
    """Have a node log in and send a message. Return an empty list if the node is unreachable."""
    request = json.dumps(account._asdict()).encode()
    with contextlib.suppress(errors.MailhaError):
        for output in ssh.run_remote(machine, node, ssh.VISIT, REMOTE_TEST_TIMEOUT, request):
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
    paths: list[DeliveryPath] = [Imap(account, f"{name}-imap")]
    if account.letters_to:
        paths.append(Smtp(account, f"{name}-smtp"))
    results = []
    for sender in map(DrillSender, paths):
        with contextlib.suppress(*REFUSED):
            sender.deliver()
        results.append(PathResult(sender.path.endpoint(), [word for word, _ in sender.accepted],
                                  sender.refusal)._asdict())
    return json.dumps(results)
