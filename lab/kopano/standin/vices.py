# SPDX-License-Identifier: GPL-2.0-or-later
"""Faults that cannot be provoked from outside, enabled by a file.

/etc/kopano/standin.vices has lines ``service: vice`` or ``service: vice=SECONDS``; ``*`` means
every service and ``#`` starts a comment. The file is read when a service starts. Only
``unresponsive`` is read at every connection, so that a running service can hang and recover.

    slow_upgrade=SECONDS   server: every start upgrades the database, which takes this long
    unresponsive           connections are accepted and never answered
    ignore_term            SIGTERM and SIGINT have no effect
    ignore_term_child      leaves a child of the same executable that survives SIGTERM and parent
    slow_stop=SECONDS      exits this long after SIGTERM
    dead_but_exit_0        exits silently with 0 right after its start
    hang_on_start          opens its ports, and then hangs
    crash_after=SECONDS    dies of SIGSEGV this long after it was ready
    send_for=SECONDS       spooler: a child sends mail this long. Like the real child, it ignores
                           SIGTERM, SIGINT and SIGHUP meanwhile

A process that survives SIGKILL (state D) cannot be simulated here. That needs a device or a file
system that does not respond.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Dict

PATH = Path("/etc/kopano/standin.vices")
TIMED = frozenset(("slow_upgrade", "slow_stop", "crash_after", "send_for"))
PLAIN = frozenset(
    ("unresponsive", "ignore_term", "ignore_term_child", "dead_but_exit_0", "hang_on_start"))


def parse(text: str, service: str) -> Dict[str, float]:
    """Return the vices of ``service`` in ``text`` with their seconds (0 where there are none).

    Raises ValueError for an unknown vice, so that a test with a typo cannot pass.
    """
    vices: Dict[str, float] = {}
    for line in text.splitlines():
        line = line.partition("#")[0].strip()
        if not line:
            continue
        who, _, what = line.partition(":")
        name, _, seconds = what.strip().partition("=")
        if name in PLAIN and not seconds:
            value = 0.0
        elif name in TIMED and re.fullmatch(r"\d+(\.\d+)?", seconds):
            value = float(seconds)
        else:
            raise ValueError(f"{PATH}: {line!r} is not 'service: vice' or 'service: vice=SECONDS'"
                             " with a vice that there is")
        if who.strip() in (service, "*"):
            vices[name] = value
    return vices


class Vices:
    """The vices of one service."""

    def __init__(self, service: str, path: Path = PATH) -> None:
        self._service = service
        self._path = path
        self._at_start = self._read()

    def _read(self) -> Dict[str, float]:
        try:
            return parse(self._path.read_text(encoding="utf-8"), self._service)
        except FileNotFoundError:
            return {}

    def has(self, name: str) -> bool:
        """Return whether the vice was on when the service started."""
        return name in self._at_start

    def seconds(self, name: str) -> float:
        """Return the seconds of a timed vice, 0 where it is off."""
        return self._at_start.get(name, 0.0)

    def is_unresponsive(self) -> bool:
        """Return True if the service must not respond at the moment."""
        try:
            return "unresponsive" in self._read()
        except ValueError:
            return False  # the file is being written; a start would have reported a bad line
