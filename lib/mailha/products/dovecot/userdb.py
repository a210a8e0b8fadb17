# SPDX-License-Identifier: GPL-2.0-or-later
"""Questions to Dovecot's user database, asked as its LMTP server asks them.

For a user whom it does not find LMTP says 550, and Postfix returns the letter to its sender. All
other signs of life are right meanwhile: "active", the greetings, and the answers of doveadm.
"""

from __future__ import annotations

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.sockets import ConnectionFailed

SOCKET = "auth-userdb"
"""In Dovecot's base_dir."""

SERVICE = "service=lmtp"
"""Settings may differ by protocol, such as auth_username_format in Debian 13."""

NOBODY = "no-such-user"

OF_THE_SYSTEM = "system_groups_user"
"""What the database says only of the system's users."""

FIRST = 20
"""Lines of a list that are read: most users are alike."""


class Unavailable(errors.Failed):
    """The user database does not answer, or not with an answer: its own server may be down."""


def find(machine: Machine, path: str, name: str, timeout: float) -> dict[str, str] | None:
    """Return what the database knows of a user, None if it knows none of this name.

    path: of the socket. timeout: seconds. Raises Unavailable.
    """
    answer = _ask(machine, path, f"USER\t1\t{name}\t{SERVICE}", timeout)[-1]
    if answer[0] == "NOTFOUND":
        return None
    return dict(field.partition("=")[::2] for field in answer[3:])


def names(machine: Machine, path: str, timeout: float) -> list[str]:
    """Return some of the users, none where the database cannot list them. Raises Unavailable."""
    # Without "user=*" Dovecot 2.4 lists nobody.
    answers = _ask(machine, path, f"LIST\t1\t{SERVICE}\tuser=*", timeout)
    return [answer[2] for answer in answers if answer[0] == "LIST"]


def _ask(machine: Machine, path: str, question: str, timeout: float) -> list[list[str]]:
    """Return the lines of an answer, each as its fields, and of a list the first ones.

    Raises Unavailable.
    """
    deadline = machine.clock.monotonic() + timeout

    def left() -> float:
        return max(0.1, deadline - machine.clock.monotonic())

    answers: list[list[str]] = []
    try:
        with machine.sockets.connect(path, timeout) as connection:
            connection.send(f"VERSION\t1\t0\n{question}\n".encode(), left())
            while not answers or answers[-1][0] not in ("USER", "NOTFOUND", "DONE"):
                line = connection.receive_line(left()).decode("utf-8", "replace")
                answers.append(line.split("\t"))
                if answers[-1][0] == "FAIL":
                    raise Unavailable("Dovecot's user database gives no answer")
                if len(answers) > FIRST:
                    break
    except ConnectionFailed as error:
        raise Unavailable(f"Dovecot's user database gives no answer: {error.reason}") from None
    return answers
