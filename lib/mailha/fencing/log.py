# SPDX-License-Identifier: GPL-2.0-or-later
"""Logging for fence agents. It works as for resource agents, except that secrets are masked.

Pacemaker reads stderr to classify a failure. So stderr contains only the reason, unless verbose is
set.
"""

from __future__ import annotations

import os
import re
import threading
import time

from mailha.agent import output
from mailha.agent.output import Output

HIDDEN = "(secret)"

_MIN_SECRET_LENGTH = 4
"""A secret with fewer characters is not masked, because that would garble every message."""

_LONG_SECRET_LENGTH = 8
"""A secret with fewer characters is masked only as a whole word. Otherwise "(secret)istrator" would
reveal that the password is "admin"."""

_WRITE_TIMEOUT = 1.0
"""Timeout in seconds for writing debug_file."""


class FenceLog(Output):
    """Writes a fence agent's messages.

    quiet: write nothing to stderr, unless verbose is set.
    """

    def __init__(self, agent: str) -> None:
        super().__init__(agent, {})
        self.quiet = False
        self._secrets: list[str] = []
        self._lines: list[str] = []

    def hide(self, secret: str) -> None:
        """Mask this text in all further messages.

        No message includes a secret on purpose, but a device or a library may echo what it was
        sent.
        """
        # Terminal output shows invalid UTF-8 as \\xNN, so mask that form too.
        escaped = secret.encode("utf-8", "surrogateescape").decode("utf-8", "backslashreplace")
        for text in (secret, secret.encode("utf-8", "backslashreplace").decode(), escaped):
            if len(text) >= _MIN_SECRET_LENGTH and text not in self._secrets:
                self._secrets.append(text)
        self._secrets.sort(key=len, reverse=True)

    def reason(self, text: str) -> None:
        """Print the reason for a failure. Call this once, as the last output."""
        self._print(self.one_line(text))

    def finding(self, level: str, text: str) -> None:
        """Print one line with a level. crm classifies the lines by "ERROR: " and "WARNING: "."""
        self._print(f"{level}: {self.one_line(text)}")

    def one_line(self, text: str) -> str:
        """Return the text as one printable line of limited length, with all secrets masked."""
        for secret in self._secrets:
            pattern = re.escape(secret)
            if len(secret) < _LONG_SECRET_LENGTH:
                pattern = rf"(?<![^\W_]){pattern}(?![^\W_])"    # only as a whole word
            text = re.sub(pattern, HIDDEN, text)
        return super().one_line(text)

    def append_to(self, path: str) -> None:
        """Append all logged lines to a file.

        This runs last and in a thread with a timeout, because a full or dead disk must not delay
        fencing.
        """
        thread = threading.Thread(target=self._append_to, args=(path,), daemon=True)
        thread.start()
        thread.join(_WRITE_TIMEOUT)

    def _append_to(self, path: str) -> None:
        stamp = time.strftime("%Y-%m-%d %H:%M:%S")
        text = "".join(f"{stamp} {self._tag}[{os.getpid()}]: {line}\n" for line in self._lines)
        try:
            descriptor = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC
                                 | os.O_NOCTTY | os.O_NONBLOCK, 0o600)
            try:
                os.write(descriptor, text.encode("utf-8", "backslashreplace"))
            finally:
                os.close(descriptor)
        except OSError as error:
            self.warning(f"cannot write to {path}: {error.strerror}")

    def _print(self, line: str) -> None:
        if self.verbose or not self.quiet:
            output.write_stderr(line)

    def _log(self, level: str, text: str) -> None:
        """Write a line to syslog, and to stderr if verbose."""
        line = self.one_line(text)
        if self.verbose:
            output.write_stderr(f"{level}: {line}")
        self._to_syslog(level, line)

    def _to_syslog(self, level: str, line: str) -> None:
        """Send a line to syslog, and keep it for debug_file."""
        self._lines.append(f"{level}: {line}")
        output.send_to_syslog(self._tag, level, line)
