# SPDX-License-Identifier: GPL-2.0-or-later
"""Count the forks and execs in the output of strace.

The trace comes from ``strace -f -qq -e trace=clone,clone3,fork,vfork,execve,execveat``. A call that
another process interrupted has two lines, with its result on the second:

    812 vfork( <unfinished ...>
    813 execve("/bin/cat", ["cat"], 0x55...) = 0
    812 <... vfork resumed>)              = 813
"""

from __future__ import annotations

import re
from typing import Tuple

STRACE = ("strace", "-f", "-qq", "-e", "signal=none",
          "-e", "trace=clone,clone3,fork,vfork,execve,execveat")
"""The command that creates the trace. The caller adds -o."""

_CALL = re.compile(
    r"^(?:\d+\s+)?(?:<\.\.\. )?(?P<call>clone3?|v?fork|execve(?:at)?)\b(?P<text>.*)"
    r"\)\s+=\s+(?P<result>-?\d+)")
_BEGIN = re.compile(r"^(?P<process>\d+)\s+clone3?\(.*CLONE_THREAD.*<unfinished \.\.\.>$")


def count(trace: str) -> Tuple[int, int]:
    """Return how many processes were forked and how many programs were executed.

    Failed calls do not count, such as execvp trying the directories of PATH. Threads do not count
    either.
    """
    forks = execs = 0
    starting_thread = set()
    for line in trace.splitlines():
        begin = _BEGIN.match(line)
        if begin:
            starting_thread.add(begin.group("process"))
            continue
        match = _CALL.match(line)
        if match is None:
            continue
        process = line.split(" ", 1)[0]
        thread = "CLONE_THREAD" in line
        if "resumed>" in line and process in starting_thread:
            starting_thread.discard(process)
            thread = True
        result = int(match.group("result"))
        if match.group("call").startswith("exec"):
            execs += result == 0
        elif result > 0 and not thread:
            forks += 1
    return forks, execs


def count_execs_below(trace: str, directory: str) -> int:
    """Return the number of attempts to execute a program in or below a directory."""
    return trace.count(f'execve("{directory}/')
