# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the log message that explains why a service failed to start.

The exit code does not help, because it is 0 for most faults (measured).
"""

from __future__ import annotations

import os
import re
import time
from typing import Iterator

from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine
from mailha.services import managers
from mailha.services.service import Service

NEWER_DATA = "is newer than the server version"
"""kopano-server logs this when it refuses a database from a later version."""

_TAIL_SIZE = 64 << 10
_TIMEOUT = 5.0
# "2026-11-21T06:40:01.123456: [error  ] text"; before 8.7 "Sat Nov 21 06:40:01 2026: [error  ] t"
_LINE = (
    r"(?:(?P<iso>\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d)(?:[.,]\d+)?(?:[+-]\d\d:?\d\d|Z)?:?\s*"
    r"|(?P<c>[A-Z][a-z]{2} [A-Z][a-z]{2} [ \d]\d \d\d:\d\d:\d\d \d{4}):?\s*)?"
    r"(?:\[(?P<level>[a-z]+) *\]\s*|\[=*\]\s*)?(?P<text>.*)")
_SERIOUS_LEVELS = ("crit", "fatal", "error", "warning")
# Lines that are never quoted: they only report that there was an error, or advise forcing a start
# on newer data. "MYSQL not initialized" would hide the ten lines before it, which give the reason.
_UNINFORMATIVE = ("Server shutdown complete", "An error occurred", "You can force the server",
                  "Please check logfile", "Please wait", "MYSQL not initialized")
# The server's messages for a user plugin that is missing or from another release
# (ECPluginFactory.cpp), and for a plugin that fails temporarily.
_PLUGIN_MISSING = (r'Failed to load "|Failed to load \w+ from plugin|Plugin version|'
                   r"Version of the plugin|No user plugin was declared|"
                   r"User plugin is unavailable")
_PLUGIN_FAILING = "Cannot instantiate user plugin"


def last_message(machine: Machine, service: Service, *, since: float, log_file: str = "",
                 output: str = "") -> str:
    """Return the last log message that explains why a service died, or "".

    Only the end of each file is read, with a timeout, so this takes at most a few seconds however
    large the log is and whichever disk it is on.

    since: a time in seconds since 1970. Older messages are ignored.
    log_file: the service's log file.
    output: the file that holds its standard output, or "" to read the journal.
    """
    # The log comes first and wins a tie, because it has more detail than standard error.
    sources = _sources(machine, service, since, log_file, output)
    return max((most_informative_line(lines, since) for lines in sources),
               key=lambda ranked: ranked[0])[1]


def user_plugin_message(machine: Machine, service: Service, *, since: float, log_file: str = "",
                        output: str = "") -> str:
    """Return the last log message that explains why the server has no user plugin, or "".

    The parameters are those of last_message().
    """
    return next((text for lines in _sources(machine, service, since, log_file, output)
                 for _, text in reversed(list(_lines_since(lines, since)))
                 if reports_missing_plugin(text) or text.startswith(_PLUGIN_FAILING)), "")


def reports_missing_plugin(message: str) -> bool:
    """Return True if the message reports that the user plugin is not installed."""
    return re.search(_PLUGIN_MISSING, message) is not None


def reports_newer_data(message: str) -> bool:
    """Return True if the message reports that the data is from a later version."""
    return NEWER_DATA in message


def reports_wrong_configuration(message: str) -> bool:
    """Return True if the message reports an error in the configuration file."""
    return message.startswith("Config error")


def most_informative_line(lines: list[str], since: float) -> tuple[int, str]:
    """Return the rank of the most informative line, and that line without time and level.

    The ranks are 3 for a line about newer data, 2 for the last error or warning, 1 for the last
    line, and 0 if there is no line. Lines older than `since` are ignored. A line without a
    timestamp inherits the time of the line above it.
    """
    best = (0, "")
    for level, text in _lines_since(lines, since):
        if any(part in text for part in _UNINFORMATIVE):
            continue
        serious = level in _SERIOUS_LEVELS or text.startswith(("Config error", "Fatal"))
        rank = 3 if reports_newer_data(text) else 2 if serious else 1
        if rank >= best[0]:
            best = (rank, text)
    return best


def _lines_since(lines: list[str], since: float) -> Iterator[tuple[str, str]]:
    """Yield the level and text of each line that is not older than `since`."""
    is_recent = True
    for line in lines:
        match = re.fullmatch(_LINE, line.strip(), re.DOTALL)
        assert match is not None, "the pattern matches every text"
        timestamp = _parse_time(match)
        if timestamp is not None:
            is_recent = timestamp >= int(since)
        text = managers.printable_line(match["text"])
        if is_recent and text:
            yield match["level"] or "", text


def _sources(machine: Machine, service: Service, since: float, log_file: str, output: str
             ) -> list[list[str]]:
    """Return the last lines of the service's own log, and of its output or the journal."""
    return [_tail(machine, log_file, since),
            _tail(machine, output, since) if output
            else managers.journal_lines(machine, service.unit, since) if service.unit else []]


def _parse_time(match: re.Match[str]) -> float | None:
    """Return the time of a line, which Kopano writes in local time; None if it has none."""
    text, time_format = (match["iso"], "%Y-%m-%dT%H:%M:%S") if match["iso"] \
        else (match["c"], "%a %b %d %H:%M:%S %Y")
    if not text:
        return None
    try:
        return time.mktime(time.strptime(text.replace(" ", "T", 1) if match["iso"] else text,
                                         time_format))
    except (ValueError, OverflowError):
        return None


def _tail(machine: Machine, path: str, since: float) -> list[str]:
    """Return the last lines of a file, or [] if it is unreadable or older than `since`."""
    if not path:
        return []
    real = machine.root + path

    def read_tail() -> bytes:
        file = os.open(real, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
        try:
            status = os.fstat(file)
            if status.st_mtime < int(since):
                return b""
            skipped = max(0, status.st_size - _TAIL_SIZE)
            content = os.pread(file, _TAIL_SIZE, skipped)
            return content.partition(b"\n")[2] if skipped else content
        finally:
            os.close(file)

    try:
        content = machine.children.bounded(read_tail, timeout=_TIMEOUT)
    except ChildFailed:
        return []
    return content.decode("utf-8", "replace").splitlines()
