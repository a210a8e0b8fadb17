# SPDX-License-Identifier: GPL-2.0-or-later
"""Write an agent's log lines, and the one reason why it failed.

Pacemaker takes as the reason what follows the *last* "ocf-exit-reason:" on stderr, up to the end of
the line, also when the agent succeeded. So that mark is written once, last, on failure only.
Where it appears in other text, such as a quoted answer of a server, it is altered.

crm ra validate sorts what is on stderr by "ERROR: ", "WARNING: ", "INFO: " at the beginning.
"""

from __future__ import annotations

import os
import socket
import time
from typing import Mapping

from mailha.common import errors

MARK = "ocf-exit-reason:"

LONGEST = 1000
"""Characters of a line; a longer one is of no use in crm_mon and bloats the status of the CIB."""

KEPT_BY_PACEMAKER = 128
"""Characters of a reason that crm_mon shows (EXIT_REASON_MAX_LEN of lib/services, seen in 2.0, 2.1
and 3.0). Pacemaker logs little more, so a longer reason also goes to the system's log, with its
remedy."""

LAST_RESORT = ("the agent failed, and then failed to say why; most likely this machine has no "
               "memory left, or too many files are open")
"""What is printed where the reason itself cannot be put into words."""

SOCKET = "/dev/log"

PRIORITIES = {"ERROR": 3, "WARNING": 4, "INFO": 6, "DEBUG": 7}

DAEMON = 3
"""The facility of system daemons (<syslog.h>)."""

_FACILITIES = {"user": 1, "daemon": 3, "local0": 16, "local1": 17, "local2": 18, "local3": 19,
               "local4": 20, "local5": 21, "local6": 22, "local7": 23}


class Output:
    """Writes an agent's messages to stderr and to the system's log.

    agent: its name. environment: that of the call. verbose: whether details are wanted, too.
    """

    def __init__(self, agent: str, environment: Mapping[str, str]) -> None:
        resource = environment.get("OCF_RESOURCE_INSTANCE", "")
        self._tag = f"{agent}({resource})" if resource else agent
        self.verbose = environment.get("HA_debug", "0") not in ("", "0")
        self._in_cluster = bool(environment.get("OCF_RESKEY_CRM_meta_on_node"))
        self._facility = _FACILITIES.get(environment.get("HA_logfacility", "daemon"), 0)
        mark = environment.get("OCF_EXIT_REASON_PREFIX", MARK)
        self._mark = mark if mark and mark.isprintable() else MARK

    def error(self, text: str) -> None:
        """Log why something failed."""
        self._log("ERROR", text)

    def warning(self, text: str) -> None:
        """Log what an administrator should look at."""
        self._log("WARNING", text)

    def info(self, text: str) -> None:
        """Log what has been done or decided."""
        self._log("INFO", text)

    def debug(self, text: str) -> None:
        """Log a detail, if somebody wants it."""
        if self.verbose:
            self._log("DEBUG", text)

    def trace(self, text: str) -> None:
        """Log a detail that helps to find a defect; unless verbose to the system's log alone."""
        if self.verbose:
            self._log("DEBUG", text)
        else:
            self._to_system_log("DEBUG", self.one_line(text))

    def reason(self, text: str) -> None:
        """Print the reason of a failure. To be called once, last."""
        line = self.one_line(text)
        if len(line) > KEPT_BY_PACEMAKER:
            self._to_system_log("ERROR", line)
        complain(f"{self._mark}{line}")

    def one_line(self, text: str) -> str:
        """Return the text on one line, printable, of bounded length, with no mark in it."""
        line = errors.plain(text[:LONGEST * 8])
        for mark in (self._mark, MARK):
            line = line.replace(mark, mark[:-1] + "_")
        return line if len(line) <= LONGEST else line[:LONGEST - 3] + "..."

    def _log(self, level: str, text: str) -> None:
        """Write a line to stderr and to the system's log."""
        line = self.one_line(text)
        complain(f"{level}: {line}")
        self._to_system_log(level, line)

    def _to_system_log(self, level: str, line: str) -> None:
        """Send a line to the system's log if Pacemaker calls.

        Outside a cluster stderr is an administrator's terminal and enough.
        """
        if self._in_cluster and self._facility:
            send(self.one_line(self._tag), level, f"{level}: {line}",
                 facility=self._facility)


def open_standard_files() -> None:
    """Make sure that 0, 1 and 2 are open.

    Where one is not, the next file or socket to be opened would get its number, and what is meant
    for stderr would go there.
    """
    while True:
        descriptor = os.open(os.devnull, os.O_RDWR)
        if descriptor > 2:
            os.close(descriptor)
            return


def complain(line: str) -> None:
    """Write a line to stderr. A closed stderr does not change the answer."""
    try:
        os.write(2, line.encode("utf-8", "backslashreplace") + b"\n")
    except OSError:
        pass


def publish(document: bytes) -> None:
    """Write a document to stdout, where nothing else is ever written. Raises errors.Failed."""
    view = memoryview(document)
    try:
        while view:
            view = view[os.write(1, view):]
    except OSError as error:
        raise errors.Failed(f"cannot write to stdout: {error.strerror}") from None


def send(tag: str, level: str, text: str, *, facility: int = DAEMON) -> None:
    """Send a line to the system's log, which is lost if the log cannot take it at once.

    This is not syslog(3), which waits until there is space: a journald that is stopped would then
    keep a stop from ending, and the power of a node from being switched off.

    tag: the name of the program. level: one of PRIORITIES. text: one printable line; what is no
    UTF-8 in it is shown as an escape. facility: its number.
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
