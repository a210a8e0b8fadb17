# SPDX-License-Identifier: GPL-2.0-or-later
"""The start and stop of a stand-in's process, as systemd sees them."""

from __future__ import annotations

import os
import signal
import socket
import sys
import threading
import time
from types import FrameType
from typing import Callable, Optional

START_SECONDS = 0.2
"""The lab's own. A JVM takes far longer, but no time is published."""


def say(text: str) -> None:
    """Write a line to the unit's journal."""
    sys.stderr.write(text + "\n")
    sys.stderr.flush()


def notify(state: str) -> None:
    """Send a state to systemd, if it expects notifications."""
    path = os.environ.get("NOTIFY_SOCKET", "")
    if path:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as channel:
            channel.sendto(state.encode(), "\0" + path[1:] if path.startswith("@") else path)


def give_up(text: str) -> None:
    """Exit with 1, as ProductChecks and YSNPDaemon do."""
    say(text)
    os._exit(1)


class Life:
    """Start and end of one process."""

    def __init__(self, settings: "dict[str, str]") -> None:
        """Take the settings of this start, and watch for signals."""
        self._settings = settings
        self.stopping = threading.Event()
        signal.signal(signal.SIGTERM, self._on_term)

    def begin(self) -> None:
        """Report READY after a moment, or exit if the settings request it."""
        code = self._settings.get("exit_at_start")
        time.sleep(START_SECONDS)
        if code is not None:
            say(f"told to end with {code}")
            os._exit(int(code))
        notify("READY=1")

    def end(self, tidy_up: Callable[[], None]) -> None:
        """Wait for the stop signal, and exit after the configured delay."""
        while not self.stopping.wait(3600):
            pass
        notify("STOPPING=1")
        time.sleep(float(self._settings.get("stop_seconds", "0")))
        tidy_up()
        # The exit code of a JVM after SIGTERM. The units treat it as success.
        os._exit(143)

    def _on_term(self, signum: int, frame: Optional[FrameType]) -> None:
        self.stopping.set()
