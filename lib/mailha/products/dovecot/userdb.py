# SPDX-License-Identifier: GPL-2.0-or-later
"""Query Dovecot's user database as its LMTP server does.

If LMTP cannot find a user, it replies 550, and Postfix bounces the message. All other checks still
pass: the unit is active, the banners are correct, and doveadm answers.
"""

from __future__ import annotations

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.sockets import ConnectionFailed

SOCKET = "auth-userdb"
"""The name of the socket in Dovecot's base_dir."""

SERVICE = "service=lmtp"
"""The service that each query names, so that Dovecot applies the same settings as for LMTP.

Settings can differ by protocol, as auth_username_format does in Debian 13.
"""

UNKNOWN_USER = "no-such-user"

SYSTEM_USER_FIELD = "system_groups_user"
"""A field that only system users have."""

RELOAD_PAUSE = 1.0
"""Seconds before a second attempt. A reload replaces the socket, and ends the auth process."""

MAX_LINES = 20
"""Maximum number of lines to read from a user list.

A sample is enough, because most users have the same settings.
"""


class UserdbUnavailable(errors.Failed):
    """The user database does not answer, or reports a failure. Its server may be down.

    is_silent: True if Dovecot's auth process has not even sent its version.
    """

    def __init__(self, reason: str, *, is_silent: bool = False) -> None:
        super().__init__(reason)
        self.is_silent = is_silent


def find(machine: Machine, path: str, name: str, timeout: float) -> dict[str, str] | None:
    """Return the fields of a user; None if the user does not exist.

    path: the path of the socket.
    timeout: in seconds.

    Raises UserdbUnavailable.
    """
    answer = _query(machine, path, f"USER\t1\t{name}\t{SERVICE}", timeout)[-1]
    if answer[0] == "NOTFOUND":
        return None
    return dict(field.partition("=")[::2] for field in answer[3:])


def names(machine: Machine, path: str, timeout: float) -> list[str]:
    """Return a sample of user names; [] if the database cannot list users.

    Raises UserdbUnavailable.
    """
    # Without "user=*" Dovecot 2.4 lists no users.
    answers = _query(machine, path, f"LIST\t1\t{SERVICE}\tuser=*", timeout)
    return [answer[2] for answer in answers if answer[0] == "LIST"]


def _query(
    machine: Machine, path: str, request: str, timeout: float, *, may_retry: bool = True
) -> list[list[str]]:
    """Send a request, and return the reply as lines of fields. A long list is truncated.

    Raises UserdbUnavailable.
    """
    deadline = machine.clock.monotonic() + timeout

    def time_left() -> float:
        return max(0.1, deadline - machine.clock.monotonic())

    answers: list[list[str]] = []
    try:
        with machine.sockets.connect(path, timeout) as connection:
            connection.send(f"VERSION\t1\t0\n{request}\n".encode(), time_left())
            while not answers or answers[-1][0] not in ("USER", "NOTFOUND", "DONE"):
                line = connection.receive_line(time_left()).decode("utf-8", "replace")
                answers.append(line.split("\t"))
                if answers[-1][0] == "FAIL":
                    raise UserdbUnavailable("Dovecot's user database does not answer")
                if len(answers) > MAX_LINES:
                    break
    except ConnectionFailed as error:
        if may_retry and error.cause in ("missing", "refused", "reset", "closed"):
            machine.clock.sleep(min(RELOAD_PAUSE, time_left() / 2))
            return _query(machine, path, request, time_left(), may_retry=False)
        raise UserdbUnavailable(
            f"Dovecot's user database does not answer: {error.reason}", is_silent=not answers
        ) from None
    return answers
