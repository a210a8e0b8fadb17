# SPDX-License-Identifier: GPL-2.0-or-later
"""A check that Kopano's database can be reached from this node.

It is made when Kopano itself cannot use its database, and decides between waiting and a restart of
Kopano. It proves that MySQL or MariaDB accepts connections, not that Kopano can log in, which would
take Kopano's password.
"""

from __future__ import annotations

import struct
from typing import NamedTuple

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.sockets import ClientSocket, ConnectionFailed, Endpoint, addresses_of, canonical

USER = b"mailha-probe"
"""The user name of the check: no such user exists, and in MySQL's log it explains the login.

Measured on MariaDB 10.11 with max_connect_errors = 3, name resolution on, from a remote address:

    left how                                           after five times
    close without reading the greeting                 host blocked, Kopano on it too
    close after the greeting                           host blocked
    COM_QUIT instead of an answer                      host blocked
    request for TLS, then close                        host blocked
    answer naming an unknown plugin                    host blocked
    answer as Kopano's user without password           no connect error, 5 authentication errors
    answer as an unknown user without password         no connect error, no authentication error

Kopano's own user would do, but failed logins may lock an account (MariaDB's max_password_errors,
MySQL's FAILED_LOGIN_ATTEMPTS), and a check must never harm.
"""

SOCKETS = ("/run/mysqld/mysqld.sock", "/var/run/mysqld/mysqld.sock", "/var/lib/mysql/mysql.sock",
           "/run/mysql/mysql.sock", "/tmp/mysql.sock")
"""Where the client libraries of Debian, RHEL, SUSE and Oracle look for "localhost"."""

# Names and values as in MySQL's protocol.
_PROTOCOL_10 = 10
_OK, _MORE_DATA, _SWITCH, _ERROR = 0x00, 0x01, 0xfe, 0xff
_COM_QUIT = b"\x01"
_CLIENT_LONG_PASSWORD = 0x1
_CLIENT_PROTOCOL_41 = 0x200
_CLIENT_SECURE_CONNECTION = 0x8000
_CLIENT_PLUGIN_AUTH = 0x80000
_UTF8 = 33
_LONGEST = 1 << 16
_MAX_ROUNDS = 5

_REMEDIES = {
    1040: "raise max_connections, or find who takes them all",
    1129: "unblock this node with 'mariadb-admin flush-hosts', and find who breaks off connections",
    1130: "grant Kopano's user the access from this node's addresses",
}


class Database(NamedTuple):
    """Where the server finds its database; the password stays in the file."""

    host: str
    port: int
    socket: str
    user: str
    name: str


class DatabaseUnreachable(errors.Failed):
    """Kopano's database does not answer. Kopano reconnects by itself when it is back.

    cause: that of ConnectionFailed, such as "timeout"; "" where something did answer.
    """

    cause = ""


def reach(machine: Machine, database: Database, timeout: float, *, user: bytes = USER) -> None:
    """Raise DatabaseUnreachable unless MySQL sends its greeting at the database's address.

    user: the user name for the login, which has no password.
    timeout: seconds for all of it, name resolution included. Less than 5 s can do harm: a MySQL
    that looks up the names of its clients greets late when the name servers are dead, and a
    connection broken off before that counts against this node.
    """
    deadline = machine.clock.monotonic() + timeout
    last: DatabaseUnreachable | None = None
    endpoints = _endpoints(machine, database, timeout)
    for number, endpoint in enumerate(endpoints):
        # Each gets its part of the time left, so that a silent one leaves some for the next.
        share = (deadline - machine.clock.monotonic()) / (len(endpoints) - number)
        try:
            _greet(machine, database, endpoint, machine.clock.monotonic() + share, user)
            return
        except DatabaseUnreachable as error:
            last = error
    assert last is not None, "there is always something to ask"
    raise last


def name_of(database: Database) -> str:
    """Return name and address of the database for a message."""
    host = f"[{database.host}]" if ":" in database.host else database.host
    where = database.socket if host == "localhost" and database.socket else \
        host if host == "localhost" else f"{host}:{database.port}"
    return f"database '{database.name}' at {where}"


def _endpoints(machine: Machine, database: Database, timeout: float) -> list[Endpoint]:
    """Return the addresses of the database, the best first.

    To MySQL's client library "localhost" means the unix socket, and only then the path of the
    socket matters.
    """
    if database.host == "localhost":
        if database.socket:
            return [database.socket]
        found: list[Endpoint] = [path for path in SOCKETS if machine.files.exists(path)]
        if not found:
            raise _unreachable(database, "there is no socket of MySQL at any usual place",
                               "start it, or set mysql_host or mysql_socket in server.cfg")
        return found
    if canonical(database.host):
        return [(database.host, database.port)]
    try:
        return [(address, database.port) for address in addresses_of(
            machine.children, database.host, max(0.1, timeout / 2))]
    except errors.Failed as error:
        raise _unreachable(database, f"its host name cannot be resolved ({error.reason})",
                           "write its address as mysql_host in server.cfg") from None


def _greet(machine: Machine, database: Database, endpoint: Endpoint, deadline: float,
           user: bytes, *, first: bool = True) -> None:
    """Read the greeting, and end the connection so that it is not counted as an error.

    When all max_connections are in use there is one more for an administrator, and MySQL knows only
    after the login who that is. So a second connection is made while the first one is open: it is
    refused then (measured on MariaDB 10.11).
    """
    try:
        with machine.sockets.connect(endpoint, _left(machine, deadline)) as connection:
            packets = _Packets(machine, connection, deadline)
            greeting = packets.receive()
            if greeting[:1] == bytes([_ERROR]):
                number, text = _error(greeting)
                raise _unreachable(database, f"it says '{text}'", _REMEDIES.get(number, ""))
            if greeting[:1] != bytes([_PROTOCOL_10]):
                raise _unreachable(database, "what answers there is not MySQL",
                                   "correct mysql_host and mysql_port in server.cfg")
            if first:
                _greet(machine, database, endpoint, deadline, user, first=False)
            _log_in_and_quit(packets, greeting, user)
    except ConnectionFailed as error:
        what, remedy = (f"no answer in time ({error.reason})",
                        "see whether its node and its disk are well") \
            if error.cause == "timeout" else (error.reason, "see whether it runs")
        unreachable = _unreachable(database, what, remedy)
        unreachable.cause = error.cause
        raise unreachable from None


def _log_in_and_quit(packets: _Packets, greeting: bytes, user: bytes) -> None:
    """End the handshake with a login that fails; see USER.

    The greeting was right, so errors from here on are ignored.
    """
    try:
        packets.send(_login(greeting, user))
        for _ in range(_MAX_ROUNDS):
            answer = packets.receive()
            if answer[:1] == bytes([_OK]):
                # The login may succeed without a password; then the connection ends like this.
                packets.send(_COM_QUIT, new_command=True)
                return
            if answer[:1] not in (bytes([_SWITCH]), bytes([_MORE_DATA])):
                return
            packets.send(b"")
    except ConnectionFailed:
        pass


def _login(greeting: bytes, user: bytes) -> bytes:
    """Return the login packet: the user, no password, the server's default plugin."""
    # version\0, thread 4, salt 8, 0, capabilities 2, character set 1, status 2, capabilities 2,
    # length of salt 1, reserved 10, rest of salt (at least 13), plugin\0
    _, _, rest = greeting[1:].partition(b"\0")
    capabilities = _CLIENT_LONG_PASSWORD | _CLIENT_PROTOCOL_41 | _CLIENT_SECURE_CONNECTION
    plugin = b""
    if len(rest) >= 31:
        low, high, length = struct.unpack_from("<13xH3xHB", rest)
        if (low | high << 16) & _CLIENT_PLUGIN_AUTH:
            capabilities |= _CLIENT_PLUGIN_AUTH
            plugin = rest[31 + max(13, length - 8):].partition(b"\0")[0] + b"\0"
    return struct.pack("<IIB23x", capabilities, 1 << 24, _UTF8) + user + b"\0\0" + plugin


def _error(packet: bytes) -> tuple[int, str]:
    """Return number and text of an error packet."""
    number = int.from_bytes(packet[1:3], "little")
    text = packet[9:] if packet[3:4] == b"#" else packet[3:]
    return number, errors.plain(text[:300].decode("utf-8", "replace"))


class _Packets:
    """A connection with MySQL's packets: three bytes of length, one of sequence, the content."""

    def __init__(self, machine: Machine, connection: ClientSocket, deadline: float) -> None:
        self._machine = machine
        self._connection = connection
        self._deadline = deadline
        self._buffer = b""
        self._sequence = 0

    def receive(self) -> bytes:
        """Return the next packet's content. Raises ConnectionFailed."""
        head = self._receive_exactly(4)
        length = int.from_bytes(head[:3], "little")
        if length > _LONGEST:
            # Not MySQL, which greets with some 100 bytes.
            return b""
        self._sequence = head[3]
        return self._receive_exactly(length)

    def send(self, content: bytes, *, new_command: bool = False) -> None:
        """Send a packet, as the answer to the last one or, new_command, as a new command."""
        self._sequence = 0 if new_command else (self._sequence + 1) & 0xff
        packet = len(content).to_bytes(3, "little") + bytes([self._sequence]) + content
        self._connection.send(packet, _left(self._machine, self._deadline))

    def _receive_exactly(self, count: int) -> bytes:
        while len(self._buffer) < count:
            piece = self._connection.receive(4096, _left(self._machine, self._deadline))
            if not piece:
                raise ConnectionFailed("it closed the connection without a greeting", "closed")
            self._buffer += piece
        found, self._buffer = self._buffer[:count], self._buffer[count:]
        return found


def _left(machine: Machine, deadline: float) -> float:
    """Return the seconds left, always more than 0: the connection itself reports the timeout."""
    return max(0.05, deadline - machine.clock.monotonic())


def _unreachable(database: Database, what: str, remedy: str) -> DatabaseUnreachable:
    return DatabaseUnreachable(f"{name_of(database)} cannot be reached: {what}", remedy=remedy)
