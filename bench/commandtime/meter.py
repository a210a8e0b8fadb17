# SPDX-License-Identifier: GPL-2.0-or-later
"""Time a command at a terminal, and print a Timing as JSON: meter.py SECONDS COMMAND

This file is copied to a node, so it imports only the standard library.
"""

from __future__ import annotations

import json
import os
import pty
import select
import shlex
import signal
import sys
import time
from typing import NamedTuple

_END_OF_INPUT = b"\x04"


class Timing(NamedTuple):
    """One run of a command. The times are seconds.

    first: until the first output, or until the end if there was none.
    cpu: of the command and its children, on this node only.
    memory: the peak of the largest of these processes, in MiB.
    code: the exit code; negative if it was killed at the time limit.
    screen: the end of the output.
    """

    first: float
    total: float
    cpu: float
    memory: float
    code: int
    screen: str


def measure(argv: list[str], limit: float) -> Timing:
    """Run a command, and kill it after `limit` seconds."""
    begin = time.monotonic()
    pid, terminal = pty.fork()
    if pid == 0:
        os.execvp(argv[0], argv)
    os.write(terminal, _END_OF_INPUT)  # a question ends the command; it is not echoed
    first = 0.0
    screen = b""
    while True:
        if not select.select([terminal], [], [], max(0, begin + limit - time.monotonic()))[0]:
            os.killpg(pid, signal.SIGKILL)
            break
        try:
            screen += os.read(terminal, 1 << 16)
        except OSError:  # the command has closed the terminal
            break
        first = first or time.monotonic() - begin
    _, status, usage = os.wait4(pid, 0)
    total = time.monotonic() - begin
    return Timing(
        first or total,
        total,
        usage.ru_utime + usage.ru_stime,
        usage.ru_maxrss / 1024,
        os.waitstatus_to_exitcode(status),
        screen[-500:].decode(errors="replace"),
    )


if __name__ == "__main__":
    print(json.dumps(measure(shlex.split(sys.argv[2]), float(sys.argv[1]))))
