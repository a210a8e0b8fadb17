# SPDX-License-Identifier: GPL-2.0-or-later
"""A stand-in for the kernel's messages in the journal, and for what DRBD logs there.

The fields and exit codes are those of systemd 252. The lines of DRBD 8.4 are recorded from the
lab's kernel. Those of DRBD 9 follow print_state_change() in the source of 9.3.
"""

from __future__ import annotations

import json
import re

from fake_machine import ChildResult

from mailha.node import drbd_contact, kernel_log

LOST = (
    "drbd mail: peer( Primary -> Unknown ) conn( Connected -> NetworkFailure ) "
    "pdsk( UpToDate -> DUnknown ) "
)
LOST_IN_DRBD_9 = (
    "drbd mail alice: conn( Connected -> NetworkFailure ) peer( Primary -> Unknown )",
    "drbd mail/0 drbd0 alice: pdsk( UpToDate -> DUnknown ) repl( Established -> Off )",
)
CALLED = "drbd mail: helper command: /sbin/drbdadm fence-peer mail"
OUTDATED_BY_HANDLER = "drbd mail: Peer is primary, outdating myself."

SETTINGS = """resource mail {{
    net {{
        protocol        \tC; # default
        ping-int        \t{ping_int}; # seconds, default
        ping-timeout    \t5; # 1/10 seconds, default
    }}
}}
"""

INFO, WARNING = 6, 4


class Journal:
    """The journal of one machine.

    drift: by how many seconds the kernel's clock for messages is ahead of the monotonic clock.
    is_recording: False stands for ReadKMsg=no, or Storage=none.
    """

    def __init__(self, machine):
        self._clock = machine.clock
        self.entries = []
        self.drift, self.is_recording, self.ping_int = 0.0, True, 10
        answer = machine.children.answer
        answer(kernel_log.NEWEST, function=self._newest)
        answer(kernel_log.OVERRUN_QUERY, function=self._newest)
        answer(kernel_log.WRITE, function=self._write)
        answer(drbd_contact.SETTINGS, function=self._settings)

    def log(self, *messages, ago=0.0, late=0.0, priority=INFO):
        """Add messages. late: the seconds that journald needs to store them."""
        logged = self._clock.monotonic() - ago
        for message in messages if self.is_recording else ():
            self.entries.append(
                {
                    "MESSAGE": message,
                    "PRIORITY": str(priority),
                    "_SOURCE_MONOTONIC_TIMESTAMP": f"{(logged + self.drift) * 1e6:.0f}",
                    "__MONOTONIC_TIMESTAMP": f"{(logged + late) * 1e6:.0f}",
                }
            )

    def overrun(self, ago=0.0):
        """Add journald's report of lost messages."""
        self.log("Missed 812 kernel messages", ago=ago)
        self.entries[-1]["MESSAGE_ID"] = kernel_log.OVERRUN_QUERY[-1].partition("=")[2]

    def _newest(self, ran):
        patterns = [word.removeprefix("--grep=") for word in ran.argv if word.startswith("--grep=")]
        field, _, value = ran.argv[-1].partition("=")
        for entry in reversed(self.entries):
            is_stored = int(entry["__MONOTONIC_TIMESTAMP"]) <= round(self._clock.monotonic() * 1e6)
            matches = all(re.search(pattern, entry["MESSAGE"]) for pattern in patterns)
            if is_stored and matches and entry.get(field) == value:
                return ChildResult(0, json.dumps(entry).encode() + b"\n")
        return ChildResult(1 if patterns else 0, b"")

    def _write(self, ran):
        self.log(ran.stdin.decode().removeprefix("<6>").strip())
        return ChildResult(0, b"")

    def _settings(self, ran):
        return ChildResult(0, SETTINGS.format(ping_int=self.ping_int).encode())
