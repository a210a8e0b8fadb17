# SPDX-License-Identifier: GPL-2.0-or-later
"""Dovecot's users and their messages, as doveadm reports them."""

from __future__ import annotations

import os
import re
from typing import Sequence

from mailha.node.machine import Machine

TIMEOUT = 1800.0
"""Timeout for counting all messages, in seconds. Dovecot may need to build its indexes first."""


def list_users(machine: Machine) -> list[str]:
    """Return all users; [] if the user database cannot list them."""
    return run(machine, "user", "*").split()


def count_messages(machine: Machine, users: Sequence[str]) -> dict[str, int]:
    """Return each user's message count; {} if doveadm lists no folder at all."""
    counts: dict[str, int] = {}
    for line in run(machine, "-f", "tab", "mailbox", "status", "-A", "messages", "*").splitlines():
        user, *_, number = line.split("\t")
        if number.isdigit():
            counts[user] = counts.get(user, 0) + int(number)
    return {user: counts.get(user, 0) for user in users} if counts else {}


def fetch_headers(machine: Machine, user: str, subject: str) -> list[str]:
    """Return the headers of a user's messages from the last two days with the given subject."""
    output = run(machine, "fetch", "-u", user, "hdr", "savedsince", "2d", "subject", subject)
    return re.split(r"^\f?hdr:\n", output, flags=re.MULTILINE)[1:]


def run(machine: Machine, *arguments: str, stdin: str = "") -> str:
    """Return the output of doveadm, ignoring its exit code.

    doveadm reports failure even if just one user has no home directory.
    """
    return os.fsdecode(machine.children.run(["doveadm", *arguments], timeout=TIMEOUT,
                                            stdin=os.fsencode(stdin), accept=range(256)).stdout)
