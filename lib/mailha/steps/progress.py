# SPDX-License-Identifier: GPL-2.0-or-later
"""Report the progress of long work.

The reports are whole lines, so they are the same at a terminal, in a pipe and in a unit's log.
"""

from __future__ import annotations

import contextlib
import contextvars
import re
import threading
import time
from typing import Callable, Iterator

from mailha.common import errors
from mailha.pair.node import Node

SHORTEST_PAUSE, LONGEST_PAUSE = 10.0, 60.0
"""Seconds between two reports. Within these limits, the pause is a tenth of the time so far."""


class _Note:
    """What the work inside a block has last said about itself."""

    text = ""


_note: contextvars.ContextVar[_Note] = contextvars.ContextVar("note")


def note(text: str) -> None:
    """Say what the current work waits for. Its reports show that, if they know nothing else."""
    _note.get(_Note()).text = text


@contextlib.contextmanager
def reported(report: Callable[[str], None], describe: Callable[[], str]) -> Iterator[None]:
    """Report regularly until the block ends. The block must not ask questions.

    describe: returns how far the work is, or "" if that is unknown. It runs in another thread.
        The block never waits for it, and its errors.MailhaError is ignored.
    """
    begin, ended, printing = time.monotonic(), threading.Event(), threading.Lock()
    last_note = _Note()

    def keep_reporting() -> None:
        pause = SHORTEST_PAUSE
        while not ended.wait(pause):
            text = ""
            with contextlib.suppress(errors.MailhaError):
                text = describe()
            text = text or last_note.text or "in progress"
            seconds = time.monotonic() - begin
            with printing:
                if not ended.is_set():
                    report(f"  [{seconds // 60:.0f}:{int(seconds % 60):02}] {text}")
            pause = min(max(seconds / 10, SHORTEST_PAUSE), LONGEST_PAUSE)

    threading.Thread(target=keep_reporting, daemon=True).start()
    outer_note = _note.set(last_note)
    try:
        yield
    finally:
        _note.reset(outer_note)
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
