# SPDX-License-Identifier: GPL-2.0-or-later
"""An interactive shell on a BMC: one login with the OpenSSH client, then a series of commands.

ssh runs in a pseudo terminal, created by pexpect, because it reads a password only from a terminal.
The terminal mode shows the state of the login, and no output text can fake it:

* ssh is prompting for a secret when the terminal is in line mode with echo off. A secret is sent
  only in this mode, so it is never echoed and never reaches a shell as a command. A banner that
  contains "password:" has no effect.
* The login has succeeded when ssh has switched the terminal to raw mode. Earlier output comes from
  ssh and the banner; later output comes from the shell.

No pexpect exception leaves this module, because its text contains everything that was read.
"""

from __future__ import annotations

import math
import re
import termios
from contextlib import suppress
from typing import Any

from mailha.fencing import failures, ssh
from mailha.fencing.declaration import FenceSettings
from mailha.fencing.failures import (BadResponse, FenceTimedOut, FencingFailed, LoginRefused,
                                     NoResponse, SessionLost)

try:
    import pexpect
    MISSING = None
except ImportError as error:        # the metadata action must work without it
    MISSING = failures.missing_library("pexpect", error)

PROMPT = r"^[^\n]{0,60}(?:->|racadm>>|\$)"
"""The known prompts: "/admin1-> " on iDRAC 6 to 9 before firmware 4.00, "racadm>>" since 4.00, and
"$ " on DRAC 5 and the CMC. They are accepted in addition to command_prompt, because a firmware
update can change the prompt."""

_PAGER = re.compile(r"(?:-- ?more ?--|\(more\)|press (?:any key|<?enter>?|<?return>?|<?space)"
                    r"[^\n]*) *\Z", re.IGNORECASE)

_MAX_PAGER_LINE = 200
"""Maximum length of a pager's prompt, in characters."""

_NEW_SECRET = re.compile(r"\b(?:new|change|again|retype|confirm)\b", re.IGNORECASE)
_SECRET = re.compile(r"pass ?(?:word|phrase|code|wort)?\b|\bPIN\b", re.IGNORECASE)

LOGIN_TIMEOUT = 15.0
"""Timeout in seconds for the login. An iDRAC takes 2 to 5 seconds."""

RECONNECT_TIMEOUT = 5.0
"""Timeout in seconds for the connection and the key exchange if the BMC has responded before."""

COMMAND_TIMEOUT = 12.0
"""Timeout in seconds for one command. A racadm command takes 1 to 5 seconds on an iDRAC."""

_FIRST_PROMPT_QUIET = 0.1
"""Seconds of silence required after the first prompt, because a banner may look like a prompt."""

_UNKNOWN_PROMPT_QUIET = 4.0
"""Seconds without output after which an unterminated line is treated as an unknown prompt."""

_EMPTY_OUTPUT_QUIET = 1.0
"""Seconds of silence required after a prompt before a command's output is treated as empty."""

_MAX_OUTPUT = 1 << 18
"""Maximum bytes of output from one command."""

_POLL_INTERVAL = 0.05


class Shell:
    """An interactive SSH session on a BMC."""

    def __init__(self, settings: FenceSettings) -> None:
        """Log in with the settings of fence_racadm. Raises FencingFailed."""
        self._settings = settings
        self._deadline = deadline = settings.deadline
        self._address = settings.address()
        self._user = settings["username"]
        self._secret = settings.secret("password")
        self._prompt = re.compile(rf"(?:{settings['command_prompt'] or PROMPT}|{PROMPT})[ ]*\Z")
        self._received = b""        # the output since the last input
        self._has_ended = False     # ssh has exited, or its terminal has failed
        self._pages_turned = 0
        if any(ord(char) < 32 and char != "\t" or ord(char) == 127 for char in self._secret):
            raise LoginRefused("the password contains a control character, which cannot be entered "
                               "at the ssh prompt", remedy="change the password of the BMC user")
        # contact_time_left() is 0 when we log in again late in the action; use RECONNECT_TIMEOUT.
        self._child = _start(ssh.command(
            settings, deadline.contact_time_left() or min(RECONNECT_TIMEOUT, deadline.time_left())))
        try:
            self._log_in()
        except BaseException:
            self.close()
            raise

    def run(self, line: str) -> str:
        """Run a command and return its output, without the echo and the prompt.

        Raises SessionLost, SessionsExhausted, NoResponse, BadResponse or FenceTimedOut.
        """
        # Discard any output since the last prompt, because it does not belong to this command.
        while self._receive(0):
            pass
        self._raise_if_ended()
        self._received = b""
        self._send(line.encode() + b"\r")
        start = self._deadline.clock()
        end = self._end_of_wait(max(COMMAND_TIMEOUT, self._settings["shell_timeout"]))
        if self._read_to_prompt(end) and not _without_echo(self._text(), line):
            # A prompt without output may only be a redraw of the command line, so wait for more.
            self._read_to_prompt(end, _EMPTY_OUTPUT_QUIET)
        text = self._text()
        if self._is_at_prompt(text):
            return _without_echo(text, line)
        partial = f", and printed {ssh.quoted(text, self._secret)}" if text.strip() else ""
        raise self._timeout_error(f"{self._address} did not complete `{line}` within "
                                  f"{self._deadline.clock() - start:.0f} s{partial}")

    def close(self) -> None:
        """Log out and terminate ssh. Never raises, and takes less than a second."""
        # An unclean logout must not fail the action.
        with suppress(Exception):
            if self._mode() == "raw":       # not at a password prompt
                self._child.send(b"exit\r")
                self._child.expect(pexpect.EOF, timeout=0.3)
        with suppress(Exception):
            self._child.close(force=True)

    def _log_in(self) -> None:
        """Log in and wait for the shell prompt. Raises FencingFailed."""
        start = self._deadline.clock()
        end = self._end_of_wait(max(LOGIN_TIMEOUT, self._settings["login_timeout"]))
        contact_end = self._end_of_wait(max(RECONNECT_TIMEOUT, self._deadline.contact_time_left()))
        secrets_sent = 0
        while True:
            if self._has_ended:
                text = self._text()
                make_error = ssh.session_error if "Authenticated to " in text else ssh.login_error
                raise make_error(text, self._settings)
            mode = self._mode()
            if mode == "raw":
                break
            question = ssh.last_line(self._text()).strip()
            if mode == "asking" and question and not (secrets_sent and self._is_same_question()):
                # A prompt without a final colon may be incomplete, so first wait for the rest.
                if question.endswith(":") or not self._receive(_POLL_INTERVAL):
                    self._send_secret(question, secrets_sent)
                    secrets_sent += 1
            elif not self._receive(_POLL_INTERVAL) \
                    and self._deadline.clock() > (end if secrets_sent else contact_end):
                raise self._timeout_error(f"{self._address} accepted the connection, but did not "
                                          "complete the login within "
                                          f"{self._deadline.clock() - start:.0f} s")
        if self._read_to_prompt(end, _FIRST_PROMPT_QUIET, give_up_after=_UNKNOWN_PROMPT_QUIET):
            return
        last_message = ssh.last_message(self._text())
        if not last_message or self._deadline.end - self._deadline.clock() < 2 * _POLL_INTERVAL:
            raise self._timeout_error(f"{self._address} accepted the login of {self._user}, but "
                                      "shows no prompt")
        raise BadResponse(f"{self._address} shows an unknown prompt: "
                          f"{ssh.quoted(last_message, self._secret)}", transient=False,
                          remedy="set command_prompt to a regular expression that matches it")

    def _read_to_prompt(self, end: float, quiet_seconds: float = 0.0, *,
                        give_up_after: float = math.inf) -> bool:
        """Read until a prompt is followed by quiet_seconds without output, and return True.

        Returns False if no prompt has appeared by the time `end`.

        give_up_after: also return False if an unterminated line is followed by this many seconds
            without output, because the line is then an unknown prompt.
        """
        silent_since = self._deadline.clock()
        while True:
            text = self._text()
            if self._is_at_prompt(text):
                if not self._receive(quiet_seconds):
                    self._raise_if_ended()
                    return True
            elif self._turn_page(text) or self._receive(_POLL_INTERVAL):
                silent_since = self._deadline.clock()
            else:
                self._raise_if_ended()
                now = self._deadline.clock()
                if now > end or ssh.last_line(text) and now > silent_since + give_up_after:
                    return False

    def _is_at_prompt(self, text: str) -> bool:
        return bool(self._prompt.search(ssh.last_line(text)))

    def _end_of_wait(self, seconds: float) -> float:
        """Return the time at which to stop waiting.

        This is always before the deadline, to leave time for reporting the reason.
        """
        return min(self._deadline.clock() + seconds, self._deadline.end - _POLL_INTERVAL)

    def _timeout_error(self, reason: str) -> FencingFailed:
        """Return the error for a wait that reached its limit or the deadline of the action."""
        remedy = "restart the BMC (racadm racreset)"
        if self._deadline.clock() < self._deadline.end - 2 * _POLL_INTERVAL:
            return NoResponse(reason, remedy=remedy)
        return FenceTimedOut(f"{reason}; the action timed out", remedy=remedy)

    def _send_secret(self, question: str, secrets_sent: int) -> None:
        """Send the secret. Raises LoginRefused if ssh prompts for something else."""
        quoted = ssh.quoted(question, self._secret)
        if _NEW_SECRET.search(question):
            raise LoginRefused(f"{self._address} requires a new password for {self._user}: "
                               f"it prompts with {quoted}",
                               remedy="log in by hand and set a new one")
        if not _SECRET.search(question):
            raise LoginRefused(f"{self._address} asks {self._user} for more than a password: "
                               f"{quoted}", remedy="use an account without a second factor")
        # Some iDRACs accept the password and then request it again with another method, which ssh
        # logs as a partial success. Any other second prompt means that the password was wrong,
        # and a second wrong attempt may lock the account.
        if secrets_sent and (secrets_sent > 2 or "partial success" not in self._text()):
            raise ssh.login_refused(self._settings)
        self._received = b""
        self._send(self._secret.encode("utf-8", "surrogateescape") + b"\n")

    def _is_same_question(self) -> bool:
        """Return True if the current prompt has already been answered.

        A banner can look like a prompt. If it is the last line after ssh has turned off the echo,
        the secret is sent before the real prompt appears, and must not be sent again. ssh prints a
        newline when it has read the secret, so a prompt is new only if a newline came before it.
        """
        return b"\n" not in self._received

    def _raise_if_ended(self) -> None:
        """Raise an error with the cause if the session has ended."""
        if self._has_ended:
            raise ssh.session_error(self._text(), self._settings)

    def _turn_page(self, text: str) -> bool:
        """Send a key if a pager is waiting for one; return True if so."""
        # Search only the end, because the search would take minutes on a very long line.
        match = _PAGER.search(ssh.last_line(text)[-_MAX_PAGER_LINE:])
        if not match or self._pages_turned > 50:
            return False
        self._pages_turned += 1
        self._received += b"\n"         # so that this pager prompt does not match again
        self._send(b"\r" if re.search("enter|return", match[0], re.IGNORECASE) else b" ")
        return True

    def _mode(self) -> str:
        """Return the terminal mode: "asking" (for a secret), "raw" (shell) or "talk" (other)."""
        try:
            flags = termios.tcgetattr(self._child.child_fd)[3]
        except termios.error:
            return "talk"
        if not flags & termios.ICANON:
            return "raw"
        return "talk" if flags & termios.ECHO else "asking"

    def _text(self) -> str:
        """Return the output since the last input."""
        return ssh.terminal_text(self._received)

    def _receive(self, seconds: float) -> bool:
        """Wait up to the given number of seconds for output; return True if any arrived.

        Raises FenceTimedOut.
        """
        if self._has_ended:
            return False
        try:
            data: bytes = self._child.read_nonblocking(
                65536, min(seconds, self._deadline.time_left()))
        except pexpect.TIMEOUT:
            return False
        except (pexpect.ExceptionPexpect, OSError):
            self._has_ended = True
            return False
        self._received += data
        if len(self._received) > _MAX_OUTPUT:
            raise BadResponse(f"{self._address} sends too much output: "
                              f"{ssh.quoted(self._text(), self._secret, end=80)}",
                              remedy="restart the BMC")
        return True

    def _send(self, data: bytes) -> None:
        """Send input to the terminal. Raises SessionLost."""
        try:
            self._child.send(data)
        except OSError as error:
            self._has_ended = True
            raise SessionLost(f"{self._address} closed the session: {error.strerror}") from None


def _start(command: list[str]) -> Any:
    """Start ssh in a new pseudo terminal. Raises FencingFailed."""
    try:
        # A large terminal keeps the BMC's shell from wrapping lines or paging.
        child = pexpect.spawn(command[0], command[1:], timeout=None, env=ssh.ENVIRONMENT,
                              cwd="/", dimensions=(500, 250))
    except pexpect.ExceptionPexpect:
        raise ssh.missing_client_error(command[0]) from None
    except OSError as error:
        raise FencingFailed(
            f"cannot start {command[0]}: {error.strerror}",
            remedy="check the limits on processes and pseudo terminals on this node") from None
    # pexpect's delay before sending is not needed: the terminal mode shows when ssh is ready.
    child.delaybeforesend = child.delayafterread = None
    child.ptyproc.delayafterclose = 0.01
    return child


def _without_echo(text: str, line: str) -> str:
    """Return the output without the final prompt and without any echo of the command.

    iDRAC 9 echoes the whole racadm command a second time, after the terminal's echo.
    """
    lines = [part.strip() for part in text.split("\n")[:-1]]
    return "\n".join(part for part in lines if part and not part.endswith(line))
