# SPDX-License-Identifier: GPL-2.0-or-later
"""Write an agent's log messages and its exit reason.

Pacemaker uses the rest of the line after the *last* "ocf-exit-reason:" on stderr as the exit
reason, even if the agent succeeded. So this prefix is written once, last, and only on failure. If
the prefix occurs in other text, such as a quoted server reply, its colon is replaced with "_".

crm ra validate classifies the lines on stderr by the prefixes "ERROR: ", "WARNING: " and "INFO: ".
"""

from __future__ import annotations

import os
import socket
import time
from typing import Mapping

from mailha.agent.trace import Trace
from mailha.common import errors

REASON_PREFIX = "ocf-exit-reason:"

MAX_LINE = 1000
"""Maximum line length in characters. A longer line is useless in crm_mon and bloats the CIB."""

MAX_REASON = 128
"""crm_mon shows this many characters of a reason (EXIT_REASON_MAX_LEN in lib/services of Pacemaker
2.0, 2.1 and 3.0). Pacemaker logs little more, so a longer reason also goes to syslog, with its
remedy."""

FALLBACK_REASON = ("the agent failed and could not report the reason; this machine is probably out "
                   "of memory or has too many open files")
"""The exit reason if formatting the real reason fails."""

SOCKET = "/dev/log"

PRIORITIES = {"ERROR": 3, "WARNING": 4, "INFO": 6, "DEBUG": 7}

DAEMON = 3
"""The syslog facility for system daemons (<syslog.h>)."""

_FACILITIES = {"user": 1, "daemon": 3, "local0": 16, "local1": 17, "local2": 18, "local3": 19,
               "local4": 20, "local5": 21, "local6": 22, "local7": 23}


class Output:
    """Writes an agent's messages to stderr and to syslog.

    agent: the agent's name.
    environment: the environment variables of the call.
    verbose: True if debug messages are logged.
    """

    def __init__(self, agent: str, environment: Mapping[str, str]) -> None:
        resource = environment.get("OCF_RESOURCE_INSTANCE", "")
        self._tag = f"{agent}({resource})" if resource else agent
        self.verbose = environment.get("HA_debug", "0") not in ("", "0")
        self._in_cluster = bool(environment.get("OCF_RESKEY_CRM_meta_on_node"))
        self._facility = _FACILITIES.get(environment.get("HA_logfacility", "daemon"), 0)
        prefix = environment.get("OCF_EXIT_REASON_PREFIX", REASON_PREFIX)
        self._prefix = prefix if prefix and prefix.isprintable() else REASON_PREFIX
        self._trace: Trace | None = None

    def begin_trace(self, trace: Trace) -> None:
        """Write all further messages to a trace too, including the details."""
        self._trace = trace

    def end_trace(self, code: int) -> None:
        """Write the exit code to the trace. On stderr, the exit reason must stay the last line."""
        if self._trace is not None and not self._trace.is_stderr:
            self._trace.write(f"exit code {code}")

    def error(self, text: str) -> None:
        """Log why something failed."""
        self._log("ERROR", text)

    def warning(self, text: str) -> None:
        """Log a problem that an administrator should check."""
        self._log("WARNING", text)

    def info(self, text: str) -> None:
        """Log an action or a decision."""
        self._log("INFO", text)

    def debug(self, text: str) -> None:
        """Log a detail in verbose mode, and in a trace."""
        if self.verbose:
            self._log("DEBUG", text)
        elif self._trace is not None:
            self._trace.write(self.one_line(text))

    def trace(self, text: str) -> None:
        """Log a detail that helps to find a bug: to syslog, and in verbose mode also to stderr."""
        if self.verbose:
            self._log("DEBUG", text)
        else:
            self._to_syslog("DEBUG", self.one_line(text))

    def reason(self, text: str) -> None:
        """Print the exit reason. Call this once, as the last output."""
        line = self.one_line(text)
        if len(line) > MAX_REASON:
            self._to_syslog("ERROR", line)
        self._copy_to_trace(f"exit reason: {line}")
        write_stderr(f"{self._prefix}{line}")

    def one_line(self, text: str) -> str:
        """Return the text as one printable line of limited length, without the reason prefix."""
        line = errors.one_line(text[:MAX_LINE * 8])
        for prefix in (self._prefix, REASON_PREFIX):
            line = line.replace(prefix, prefix[:-1] + "_")
        return line if len(line) <= MAX_LINE else line[:MAX_LINE - 3] + "..."

    def _log(self, level: str, text: str) -> None:
        """Write a line to stderr and to syslog."""
        line = self.one_line(text)
        write_stderr(f"{level}: {line}")
        self._copy_to_trace(f"{level}: {line}")
        self._to_syslog(level, line)

    def _copy_to_trace(self, line: str) -> None:
        if self._trace is not None and not self._trace.is_stderr:
            self._trace.write(line)

    def _to_syslog(self, level: str, line: str) -> None:
        """Send a line to syslog if Pacemaker is the caller.

        Outside a cluster, stderr is the administrator's terminal, which is enough.
        """
        if self._in_cluster and self._facility:
            send_to_syslog(self.one_line(self._tag), level, f"{level}: {line}",
                           facility=self._facility)


def open_standard_files() -> None:
    """Make sure that the file descriptors 0, 1 and 2 are open.

    Otherwise the next file or socket to be opened could get one of these numbers and receive output
    meant for stderr.
    """
    while True:
        descriptor = os.open(os.devnull, os.O_RDWR)
        if descriptor > 2:
            os.close(descriptor)
            return


def write_stderr(line: str) -> None:
    """Write a line to stderr. Errors are ignored, so a closed stderr does not change the result."""
    try:
        os.write(2, line.encode("utf-8", "backslashreplace") + b"\n")
    except OSError:
        pass


def write_stdout(document: bytes) -> None:
    """Write a document to stdout, which is used for nothing else. Raises errors.Failed."""
    view = memoryview(document)
    try:
        while view:
            view = view[os.write(1, view):]
    except OSError as error:
        raise errors.Failed(f"cannot write to stdout: {error.strerror}") from None


def send_to_syslog(tag: str, level: str, text: str, *, facility: int = DAEMON) -> None:
    """Send a line to syslog without blocking. The line is lost if the log socket is full.

    syslog(3) would block, so a stopped journald could delay a stop or a power-off forever.

    tag: the program name.
    level: a key of PRIORITIES.
    text: one printable line; invalid UTF-8 is escaped.
    facility: the facility number.
    """
    record = (f"<{facility * 8 + PRIORITIES[level]}>{time.strftime('%b %e %H:%M:%S')} "
              f"{tag}[{os.getpid()}]: {text}")
    try:
        channel = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK
                                | socket.SOCK_CLOEXEC)
        try:
            channel.connect(SOCKET)
            channel.send(record.encode("utf-8", "backslashreplace"))
        finally:
            channel.close()
    except OSError:
        pass
