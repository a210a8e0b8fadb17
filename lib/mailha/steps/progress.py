# SPDX-License-Identifier: GPL-2.0-or-later
"""Report the progress of long work.

The reports are whole lines, so they also suit a pipe and a unit's log. At a terminal, the activity
line takes the place of a report that has nothing to say.
"""

from __future__ import annotations

import contextlib
import re
import threading
import time
from typing import Callable, Iterator

from mailha.common import activity, errors
from mailha.pair.node import Node

SHORTEST_PAUSE, LONGEST_PAUSE = 10.0, 60.0
"""Seconds between two reports. Within these limits, the pause is a tenth of the time so far."""

_NOTHING_KNOWN = "in progress"


def is_needless(line: str) -> bool:
    """Return True for a report that says less than the activity line."""
    return activity.is_shown() and line.endswith(f"] {_NOTHING_KNOWN}")


@contextlib.contextmanager
def reported(report: Callable[[str], None], describe: Callable[[], str]) -> Iterator[None]:
    """Report regularly until the block ends. The block must not ask questions.

    describe: returns how far the work is, or "" if that is unknown. It runs in another thread.
        The block never waits for it, and its errors.MailhaError is ignored.
    """
    begin, ended, printing = time.monotonic(), threading.Event(), threading.Lock()

    def keep_reporting() -> None:
        pause = SHORTEST_PAUSE
        while not ended.wait(pause):
            text = ""
            with contextlib.suppress(errors.MailhaError):
                text = describe()
            seconds = time.monotonic() - begin
            line = f"  [{seconds // 60:.0f}:{int(seconds % 60):02}] {text or _NOTHING_KNOWN}"
            with printing:
                if not ended.is_set() and not is_needless(line):
                    report(line)
            pause = min(max(seconds / 10, SHORTEST_PAUSE), LONGEST_PAUSE)

    threading.Thread(target=keep_reporting, daemon=True).start()
    try:
        yield
    finally:
        with printing:
            ended.set()


def of_apt(node: Node, log: str) -> str:
    """Return how far the last command in a log of apt-get is."""
    output = (node.read(log) or "").rpartition("\n$ ")[2]
    summary = re.search(r"(?m)^(\d+ upgraded, .*) \d+ to remove", output)
    if summary is None:
        return ""
    total = sum(map(int, re.findall(r"\d+", summary[1])))
    downloaded, unpacked, configured = (
        min(total, output.count(f"\n{start}")) for start in ("Get:", "Unpacking ", "Setting up ")
    )
    if downloaded and not unpacked:
        return f"downloading package {downloaded} of {total}"
    return f"{unpacked} of {total} packages unpacked, {configured} configured"
