# SPDX-License-Identifier: GPL-2.0-or-later
"""The deliveries by SMTP in Postfix's log. The queue shows only the mail that has not left."""

from __future__ import annotations

import os
import re
import time
from typing import NamedTuple

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products.postfix.instances import TIMEOUT, PostfixInstance

TAIL = 16 << 20
"""How many bytes are read from the end of maillog_file."""

_SENT = re.compile(r"/smtp\[\d+\]: \w+: to=<[^>]*@([^>@]+)>, .*?"
                   r"relay=([^\s\[]+\[[^]]+\]:\d+), .*?status=sent")


class LoggedDelivery(NamedTuple):
    """A message that another server has accepted.

    domain: of the recipient.
    relay: that server, as "name[address]:port".
    """

    time: float
    domain: str
    relay: str


def read(machine: Machine, instance: PostfixInstance, since: float) -> list[LoggedDelivery]:
    """Return the deliveries after a time. Raises errors.Failed if the log cannot be read."""
    path = instance.settings.get("maillog_file", "")
    is_file = path not in ("", "/dev/stdout")
    deliveries = []
    for line in _file_lines(machine, path) if is_file else _journal_lines(machine, since):
        match = _SENT.search(line)
        if not match:
            continue
        try:
            moment = _file_time(line, machine.clock.wall()) if is_file else float(line.split()[0])
        except ValueError:
            raise errors.Failed("the mail log has an unknown time format") from None
        if moment >= since:
            deliveries.append(LoggedDelivery(moment, match[1].lower(), match[2]))
    return deliveries


def _journal_lines(machine: Machine, since: float) -> list[str]:
    def search(*options: str) -> list[str]:
        # journalctl exits with 1 if no entry matches.
        return os.fsdecode(machine.children.run(
            ["journalctl", "--quiet", "--output=short-unix", f"--since=@{since:.0f}", *options],
            timeout=TIMEOUT, accept=(0, 1)).stdout).splitlines()

    lines = search(r"--grep=\]:\d+, .*status=sent")
    if not lines and not search("--grep=status=deferred", "--reverse", "--lines=1"):
        raise errors.Failed("Postfix does not log to the journal")
    return lines


def _file_lines(machine: Machine, path: str) -> list[str]:
    return os.fsdecode(machine.children.run(["tail", f"--bytes={TAIL}", "--", path],
                                            timeout=TIMEOUT).stdout).splitlines()[1:]


def _file_time(line: str, now: float) -> float:
    """Return the time of a line. postlogd writes no year. Raises ValueError."""
    def in_year(year: int) -> float:
        return time.mktime(time.strptime(f"{year} {line[:15]}", "%Y %b %d %H:%M:%S"))

    year = time.localtime(now).tm_year
    return in_year(year) if in_year(year) < now + 86400 else in_year(year - 1)
