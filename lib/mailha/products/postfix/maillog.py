# SPDX-License-Identifier: GPL-2.0-or-later
"""The end of Postfix's log: in the journal, in maillog_file, or in the output of a container."""

from __future__ import annotations

import functools
import os
import pwd
import re
from datetime import datetime
from typing import Callable, NamedTuple

from mailha.common import errors
from mailha.node.commands import exit_error
from mailha.node.machine import Machine
from mailha.products.postfix.instances import TIMEOUT, PostfixContainer, PostfixInstance

MAX_LINES, MAX_BYTES = 5000, 1 << 20
"""How much is read: lines of the journal or of a container, and bytes of a file."""

_RUN_AS_ROOT = ("master", "local", "virtual", "pipe")

# Only times and a host name may precede the program. Other programs quote what strangers send.
_LINE = re.compile(r"(?:[\w.:+-]*\w +){1,6}[\w./-]+/(\w+)\[(\d+)\]: (.*)")


class LogLine(NamedTuple):
    """A line of a Postfix daemon. program: such as "smtpd"."""

    time: float
    program: str
    pid: str
    text: str


def read(machine: Machine, instance: PostfixInstance, since: float) -> list[LogLine]:
    """Return the newest lines, in order. Those before `since` may be missing. Raises Failed."""

    def run(*command: str) -> str:
        return os.fsdecode(machine.children.run(command, timeout=TIMEOUT).stdout)

    path, container = instance.settings.get("maillog_file", ""), instance.container
    time_of: Callable[[str], float]
    if path and not path.startswith("/dev/"):
        rows = run(*instance.prefix, "tail", "-c", str(MAX_BYTES), "--", path).split("\n")
        zone = run(*instance.prefix, "date", "+%z").strip()
        time_of = functools.partial(_file_time, zone, machine.clock.wall())
    elif container:
        rows, time_of = _docker_log(machine, container, since).split("\n"), _docker_time
    else:
        options = ["--output=short-unix", f"--since=@{since:.0f}", f"--lines={MAX_LINES}"]
        output = run("journalctl", "--quiet", "--reverse", *options, *_journal_matches(instance))
        rows, time_of = output.split("\n")[::-1], _journal_time
    lines = []
    for row in rows:
        if match := _LINE.match(row):
            try:
                lines.append(LogLine(time_of(row), match[1], match[2], match[3]))
            except ValueError:
                continue  # tail has cut the line
    return lines


def _docker_log(machine: Machine, container: PostfixContainer, since: float) -> str:
    """Read fewer lines after an error: Docker stops at the damage that a power cut can leave."""
    for count in MAX_LINES, MAX_LINES // 10, MAX_LINES // 100:
        options = ["--timestamps", f"--since={since:.0f}", f"--tail={count}"]
        command = [*container.docker, "logs", *options, container.name]
        output = machine.children.run(command, timeout=TIMEOUT, accept=(0, 1))
        if not output.code:
            return os.fsdecode(output.stdout + output.stderr)
    raise exit_error(command, output)


def _journal_matches(instance: PostfixInstance) -> list[str]:
    """Select by fields that journald sets, because each user can log under Postfix's name."""
    owner = instance.settings.get("mail_owner", "postfix")
    try:
        uid = pwd.getpwnam(owner).pw_uid
    except KeyError:
        raise errors.Failed(f"the user {owner} does not exist") from None
    return [f"_UID={uid}", "+", "_UID=0", *(f"_COMM={name}" for name in _RUN_AS_ROOT)]


def _journal_time(row: str) -> float:
    return float(row.partition(" ")[0])


def _docker_time(row: str) -> float:
    return datetime.fromisoformat(f"{row[:26]}+00:00").timestamp()


def _file_time(zone: str, now: float, row: str) -> float:
    """Return the time of a line. postlogd writes no year and no zone."""

    def in_year(year: int) -> float:
        return datetime.strptime(f"{year} {row[:15]} {zone}", "%Y %b %d %H:%M:%S %z").timestamp()

    year = datetime.fromtimestamp(now + 86400).year
    time = in_year(year)
    return time if time < now + 86400 else in_year(year - 1)
