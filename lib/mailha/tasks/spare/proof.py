# SPDX-License-Identifier: GPL-2.0-or-later
"""The restore test of a spare: restore the newest copy in isolation, and test the site."""

from __future__ import annotations

import contextlib
import subprocess
import sys
from dataclasses import dataclass, field
from typing import Iterator, Sequence

from mailha.common import activity, errors
from mailha.node import documents
from mailha.node.commands import describe_exit
from mailha.node.machine import Machine, wait_for_lock
from mailha.site.records.spare import STATE_DIRECTORY
from mailha.tasks import arguments
from mailha.tasks.spare import copies

UNIT = "mailha-spare-proof.service"

RECORD = f"{STATE_DIRECTORY}/proof.json"
LOCK = f"{STATE_DIRECTORY}/proof.lock"

INTERVAL = 86400.0
RETRY_INTERVAL = 3600.0


@dataclass
class ProofRecord:
    """The last restore test.

    begun, copy: when it began, and with which copy.
    failure: why the last test that has ended has failed.
    proved, proved_copy: when a test last succeeded, and with which copy.
    ignored: the values of --ignore, which the daily tests and the takeover repeat.
    """

    begun: float = 0.0
    copy: str = ""
    failure: str = ""
    proved: float | None = None
    proved_copy: str = ""
    ignored: list[str] = field(default_factory=list)

    def is_due(self, now: float) -> bool:
        """Return True if the next copy is to be tested."""
        has_succeeded = self.proved is not None and self.proved >= self.begun
        interval = INTERVAL if has_succeeded else RETRY_INTERVAL
        return abs(now - self.begun) >= interval


def read(machine: Machine) -> ProofRecord:
    """Return the record, which is empty before the first test."""
    return documents.read(machine, RECORD, ProofRecord) or ProofRecord()


@contextlib.contextmanager
def exclusive(machine: Machine) -> Iterator[None]:
    """Keep other restores of this spare from starting. Raises errors.Failed."""

    def busy() -> errors.Failed:
        return errors.Failed(
            "this spare is already restoring a copy",
            remedy=f"wait until that has ended; 'journalctl -fu {UNIT}' shows a daily test",
        )

    with wait_for_lock(machine, LOCK, 0, busy):
        yield


def prove(machine: Machine, ignored: Sequence[str]) -> str:
    """Test the newest copy, record the result, and return its name. Raises errors.Failed."""
    with exclusive(machine):
        record = read(machine)
        names = copies.finished(machine)
        if not names:
            raise errors.Failed(
                "this spare has no finished copy yet",
                remedy="run 'mailha spare --copy' on the active node",
            )
        record.begun = machine.clock.wall()
        record.copy = names[-1]
        record.ignored = list(ignored)
        documents.write(machine, RECORD, record)
        try:
            restore(record.copy, record.ignored)
        except errors.Failed as error:
            record.failure = errors.one_line(str(error))
            documents.write(machine, RECORD, record)
            raise
        record.failure = ""
        record.proved = machine.clock.wall()
        record.proved_copy = record.copy
        documents.write(machine, RECORD, record)
    return record.copy


def restore(name: str, ignored: Sequence[str], *options: str) -> None:
    """Run `mailha restore`, and show its output. Raises errors.Failed with its error."""
    command = ["/usr/sbin/mailha", "restore", f"{copies.DIRECTORY}/{name}", "--yes", "--on-spare"]
    command += [*arguments.ignore_options(ignored), *options]
    with activity.hidden():  # the restore has the terminal
        result = subprocess.run(
            command, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, errors="replace"
        )
    before, prefix, reason = f"\n{result.stderr}".rpartition("\nmailha: ")
    has_failed_with_reason = result.returncode > 0 and prefix != ""
    if has_failed_with_reason:
        sys.stderr.write(f"{before}\n"[1:])
        raise errors.Failed(" ".join(reason.split()))
    sys.stderr.write(result.stderr)
    if result.returncode != 0:
        raise errors.Failed(f"the restore {describe_exit(result.returncode)}", remedy="try again")
