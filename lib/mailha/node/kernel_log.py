# SPDX-License-Identifier: GPL-2.0-or-later
"""Read what the kernel has logged since the boot.

The source is the journal. The kernel's own buffer is so small that a firewall which logs can
overwrite it within seconds.
"""

from __future__ import annotations

import json
import uuid
from typing import NamedTuple, Sequence

from mailha.common import errors
from mailha.node.machine import Machine

_NEWEST_ENTRY = ("--boot", "--quiet", "--output=json", "--reverse", "--lines=1")

NEWEST = ("journalctl", "--dmesg", *_NEWEST_ENTRY)
"""Prints the newest message of the kernel that matches the further arguments."""

INFO, WARNING = "PRIORITY=6", "PRIORITY=4"
"""The journal has an index of the levels, so the messages of other levels cost no time."""

_MISSED_MESSAGES = "MESSAGE_ID=e9bf28e6e834481bb6f48f548ad13606"

OVERRUN_QUERY = ("journalctl", "--since=-24h", *_NEWEST_ENTRY, _MISSED_MESSAGES)
"""Prints journald's report "Missed N kernel messages"."""

WRITE = ("dd", "of=/dev/kmsg", "conv=nocreat,notrunc", "status=none")

NO_MATCH = 1
"""The exit code of journalctl if --grep finds nothing, but also for errors."""

ARRIVAL_TIMEOUT = 3.0
"""Seconds within which a running journald stores a message of the kernel."""

BOOT_TIME = 60.0
"""Seconds in which a large machine logs more than the buffer holds before journald runs."""

PAUSE = 0.2


class Entry(NamedTuple):
    """The times of one message, in seconds since the boot.

    logged: by the kernel's clock for messages, which drifts away from every other clock.
    stored: by the monotonic clock. It is late if journald was busy or stopped.
    """

    logged: float
    stored: float


def find(machine: Machine, pattern: str, timeout: float, level: str = INFO) -> Entry | None:
    """Return the newest message that matches a regular expression. Raises errors.Failed."""
    fields = _query(machine, [*NEWEST, f"--grep={pattern}", level], timeout)
    if not fields:
        return None
    try:
        logged = int(fields["_SOURCE_MONOTONIC_TIMESTAMP"])
        stored = int(fields["__MONOTONIC_TIMESTAMP"])
    except (KeyError, ValueError):
        raise errors.Failed("the journal shows a kernel message without its time") from None
    return Entry(logged / 1e6, stored / 1e6)


def age(machine: Machine, entry: Entry, timeout: float) -> float:
    """Return the seconds since the kernel has logged a message. Raises errors.Failed.

    Each difference is taken on one clock. So the result is right even if that message was stored
    late, or the wall clock has been set.
    """
    newest = find(machine, "", timeout) or entry
    since_newest = machine.clock.monotonic() - newest.stored
    return newest.logged - entry.logged + since_newest


def is_recorded(machine: Machine, timeout: float) -> bool:
    """Log a message through the kernel. Return True if it arrives. Raises errors.Failed."""
    text = f"test of the journal {uuid.uuid4().hex}"
    machine.children.run(WRITE, stdin=f"<6>mailha: {text}\n".encode(), timeout=timeout)
    deadline = machine.clock.monotonic() + ARRIVAL_TIMEOUT
    while find(machine, text, timeout) is None:
        if machine.clock.monotonic() > deadline:
            return False
        machine.clock.sleep(PAUSE)
    return True


def has_lost_messages(machine: Machine, timeout: float) -> bool:
    """Return True if the kernel has outrun journald within the last day. Raises errors.Failed."""
    report = _query(machine, OVERRUN_QUERY, timeout)
    return int(report.get("__MONOTONIC_TIMESTAMP", 0)) / 1e6 > BOOT_TIME


def _query(machine: Machine, command: Sequence[str], timeout: float) -> dict[str, str]:
    """Return the fields of the entry that journalctl prints; {} if there is none."""
    result = machine.children.run(command, timeout=timeout, accept=(0, NO_MATCH))
    if result.code and result.stderr:
        reason = errors.one_line(result.stderr.decode(errors="replace"))
        raise errors.Failed(f"cannot read the journal: {reason}")
    try:
        fields: dict[str, str] = json.loads(result.stdout or "{}")
    except ValueError:
        raise errors.Failed("cannot parse the output of journalctl") from None
    return fields
