# SPDX-License-Identifier: GPL-2.0-or-later
"""kopano-server's mail store: users and messages in MariaDB, contents in files."""

from __future__ import annotations

import email.parser
import email.policy
import hmac
from pathlib import Path
from typing import Callable, List, Tuple

from .attachments import Attachments
from .database import Connections, DatabaseDown

# A real delivery makes many calls, and each may meet a dead thread: with 2 or 3 threads left none
# succeeded (measured). The number is invented.
_CALLS_BEFORE_DELIVERY = 3


class NoSuchThing(Exception):
    """There is no such user or message."""


class Mailboxes:
    """All mailboxes of the server.

    Every method may raise ``database.DatabaseDown``.
    plugin: the user backend. Only Kopano's db exists here. With another plugin the server runs, but
    finds no users (measured).
    complain: logs an error.
    """

    def __init__(self, connections: Connections, attachments: Attachments, plugin: str,
                 complain: Callable[[str], None]) -> None:
        self._plugin = plugin
        self._complain = complain
        self._connections = connections
        self._attachments = attachments

    def check(self) -> None:
        """Fail if the database is down, and otherwise do nothing."""
        with self._connections.transaction() as connection:
            connection.run("SELECT COUNT(*) FROM users")

    def answer_from_cache(self) -> None:
        """Use a thread for a call that needs no database."""
        self._connections.take_turn()

    def require_plugin(self) -> None:
        """Raise NoSuchThing if the configured user plugin is not available."""
        library = Path(f"/usr/lib/kopano/libkcserver-{self._plugin}.so")
        if self._plugin == "ldap" and library.exists():
            # The lab has no directory server.
            self._complain("Cannot instantiate user plugin: Failure connecting any of the LDAP "
                           "servers")
            raise NoSuchThing(self._plugin)
        if self._plugin != "db":
            self._complain(f'Failed to load "{library}": No such file or directory')
            self._complain("Unable to instantiate user plugin")
            raise NoSuchThing(self._plugin)

    def authenticate(self, login: str, password: str) -> bool:
        """Return whether ``password`` is that of ``login``."""
        self.require_plugin()
        with self._connections.transaction() as connection:
            rows = connection.run("SELECT password FROM users WHERE login = %s", (login,))
        return bool(rows) and hmac.compare_digest(str(rows[0][0]), password)

    def resolve(self, address: str) -> str:
        """Return the login for a mail address or login. Raises NoSuchThing if it is unknown."""
        self.require_plugin()
        with self._connections.transaction() as connection:
            rows = connection.run(
                "SELECT login FROM users WHERE email = %s OR login = %s", (address, address))
        if not rows:
            raise NoSuchThing(address)
        return str(rows[0][0])

    def features(self, login: str) -> str:
        """Return the features that ``login`` may use (imap, pop3), separated by blanks."""
        with self._connections.transaction() as connection:
            rows = connection.run("SELECT features FROM users WHERE login = %s", (login,))
        return str(rows[0][0]) if rows else ""

    def deliver(self, login: str, message: bytes) -> int:
        """Store ``message`` and return its number; its row in the database is durable then.

        OSError is raised when the file cannot be written; then there is no row either.
        """
        if not all(self._connections.take_turn() for _ in range(_CALLS_BEFORE_DELIVERY)):
            raise DatabaseDown("a thread has no connection")
        headers = email.parser.BytesHeaderParser(policy=email.policy.compat32).parsebytes(message)
        message_id = str(headers.get("Message-ID", "")).strip()[:255]
        with self._connections.transaction() as connection:
            rows = connection.run("SELECT id FROM users WHERE login = %s", (login,))
            if not rows:
                raise NoSuchThing(login)
            connection.run(
                "INSERT INTO messages (user_id, message_id, size) VALUES (%s, %s, %s)",
                (rows[0][0], message_id, len(message)))
            number = connection.last_id
            connection.run("INSERT INTO singleinstances (hierarchyid) VALUES (%s)", (number,))
            self._attachments.store(connection.last_id, message)
        return number

    def items(self, login: str) -> List[Tuple[int, int]]:
        """Return number and size of every message of ``login``, oldest first."""
        with self._connections.transaction() as connection:
            rows = connection.run(
                "SELECT messages.id, messages.size FROM messages JOIN users"
                " ON users.id = user_id WHERE login = %s ORDER BY messages.id", (login,))
        return [(int(row[0]), int(row[1])) for row in rows]

    def fetch(self, login: str, number: int) -> bytes:
        """Return one message; NoSuchThing if ``login`` has none of that number."""
        with self._connections.transaction() as connection:
            rows = connection.run(
                "SELECT instanceid FROM messages JOIN users ON users.id = user_id"
                " JOIN singleinstances ON hierarchyid = messages.id"
                " WHERE login = %s AND messages.id = %s", (login, number))
        if not rows:
            raise NoSuchThing(str(number))
        return self._attachments.fetch(int(rows[0][0]))
