# SPDX-License-Identifier: GPL-2.0-or-later
"""Find mail that waits in the queue although the MTA has not tried to deliver it.

Such mail has no error that a log or the queue's listing would show: the queue manager hangs, or
all delivery agents wait for a dead server. At most queue_files.LONG files of a queue are examined.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import stat
import string
from typing import Collection, Iterator, Sequence

from mailha.common import errors
from mailha.common.times import duration
from mailha.flow.result import OK, QUEUE, UNKNOWN, WARNING, Outcome
from mailha.node.commands import ChildMissing
from mailha.node.machine import Machine
from mailha.products.postfix import queue_files
from mailha.products.postfix.instances import TIMEOUT, PostfixInstance
from mailha.products.postfix.postqueue import QueuedMail, queue_directory

LIMIT = 300.0
"""Guarantee: status warns of mail that has waited this many seconds without a delivery attempt."""

_EXIM_PROGRAMS = ("/usr/sbin/exim4", "/usr/sbin/exim")

_BASE_62 = string.digits + string.ascii_uppercase + string.ascii_lowercase
"""The first six characters of Exim's message id are the time of arrival, with these digits."""

_EXIM_OPTIONS_SIZE = 1 << 16


def evaluate(waits: Sequence[float], remedy: str) -> Outcome:
    """Return the outcome for the messages without an attempt, given how long each has waited."""
    overdue = [seconds for seconds in waits if seconds > LIMIT]
    if not overdue:
        return Outcome(QUEUE, "", OK, "no mail waits for a delivery attempt")
    subject = "a message has" if len(overdue) == 1 else f"at least {len(overdue)} messages have"
    text = f"{subject} been waiting for {duration(max(overdue))} without a delivery attempt"
    return Outcome(QUEUE, "", WARNING, text, remedy)


def in_postfix(
    machine: Machine, instance: PostfixInstance, local: Sequence[QueuedMail]
) -> list[float]:
    """Return how long each message has waited for its next attempt. Raises OSError.

    Postfix renames a file from queue to queue, so its ctime shows since when it waits there. The
    time of arrival would also count the earlier attempts, and a failover.

    local: the mail for local users. Other mail may be active for long, because of a slow server
        or a rate limit.
    """
    directory = machine.root + queue_directory(instance)
    not_scheduled = queue_files.messages(directory, ("maildrop", "incoming"))
    files = list(itertools.islice(not_scheduled, queue_files.LONG))
    active = {mail.identifier for mail in local if mail.queue == "active" and not mail.reason}
    if active:
        for file in queue_files.messages(directory, ("active",)):
            if file.name in active:
                files.append(file)
    now = machine.clock.wall()
    waits = []
    for file in files:
        with contextlib.suppress(FileNotFoundError):  # it has just moved on
            status = file.stat(follow_symlinks=False)
            if status.st_mode & stat.S_IXUSR:  # otherwise it is still being received
                waits.append(now - status.st_ctime)
    return waits


def test_exim(machine: Machine) -> Outcome | None:
    """Return the outcome for Exim's queue; None if Exim is not installed."""
    for program in _EXIM_PROGRAMS:
        try:
            answer = machine.children.run([program, "-bP", "spool_directory"], timeout=TIMEOUT)
            spool = os.fsdecode(answer.stdout).partition("=")[2].strip()
            waits = list(_in_exim(machine, spool))
        except ChildMissing:
            continue
        except (errors.Failed, OSError) as error:
            return Outcome(QUEUE, "", UNKNOWN, f"Exim's queue was not read: {error}")
        remedy = f"'mailq' lists the messages; after fixing the cause: {program} -q"
        return evaluate(waits, remedy)
    return None


def _in_exim(machine: Machine, spool: str) -> Iterator[float]:
    """Yield the ages of overdue messages. The newest show whether the queue stands still now."""
    now = machine.clock.wall()
    newest_overdue = _exim_time(now - LIMIT)
    candidates = []
    for file in queue_files.messages(machine.root + spool, ("input",)):
        if file.name.endswith("-H") and file.name[:6] <= newest_overdue:
            candidates.append((file.name, file.path))
    for _, path in sorted(candidates, reverse=True)[: queue_files.LONG]:
        try:
            with open(path, "rb") as header_file:
                lines = header_file.read(_EXIM_OPTIONS_SIZE).partition(b"\n\n")[0].split(b"\n")
            arrived = int(lines[3].partition(b" ")[0])
        except (FileNotFoundError, IndexError, ValueError):
            continue
        data_file = path.removeprefix(machine.root).removesuffix("H") + "D"
        # Exim locks the data file during an attempt.
        if _awaits_first_attempt(lines) and not machine.files.is_locked(data_file):
            yield now - arrived


def _awaits_first_attempt(header_lines: Collection[bytes]) -> bool:
    is_frozen = any(line.startswith(b"-frozen ") for line in header_lines)
    return b"-deliver_firsttime" in header_lines and not is_frozen


def _exim_time(moment: float) -> str:
    """Return the beginning of the id of a message that arrives at a moment."""
    seconds = int(moment)
    return "".join(_BASE_62[seconds // 62**place % 62] for place in reversed(range(6)))
