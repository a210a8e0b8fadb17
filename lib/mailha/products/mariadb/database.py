# SPDX-License-Identifier: GPL-2.0-or-later
"""Check that Kopano's database can be reached from this node.

The check runs when Kopano itself cannot use its database, and decides between waiting and
restarting Kopano. It proves that MySQL or MariaDB accepts connections. It does not prove that
Kopano can log in, because that would require Kopano's password.
"""

from __future__ import annotations

import struct
from typing import NamedTuple

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.sockets import ClientSocket, ConnectionFailed, Endpoint, canonical, resolve_host

USER = b"mailha-probe"
"""The user name for the check. No such user exists; the name identifies the check in MySQL's log.

Measured on MariaDB 10.11 with max_connect_errors = 3, name resolution on, from a remote address:

    how the client ends the connection                 result after five times
    close without reading the banner                   host blocked, including Kopano
    close after the banner                             host blocked
    COM_QUIT instead of a login                        host blocked
    request for TLS, then close                        host blocked
    login with an unknown plugin                       host blocked
    login as Kopano's user without password            no connect error, 5 authentication errors
    login as an unknown user without password          no connect error, no authentication error

Kopano's user would work too, but failed logins may lock an account (MariaDB's max_password_errors,
MySQL's FAILED_LOGIN_ATTEMPTS), and a check must never cause harm.
"""

SOCKETS = ("/run/mysqld/mysqld.sock", "/var/run/mysqld/mysqld.sock", "/var/lib/mysql/mysql.sock",
           "/run/mysql/mysql.sock", "/tmp/mysql.sock")
"""The sockets that the Debian, RHEL, SUSE and Oracle client libraries use for "localhost"."""

# Names and values as in MySQL's protocol.
_PROTOCOL_10 = 10
_OK, _MORE_DATA, _SWITCH, _ERROR = 0x00, 0x01, 0xfe, 0xff
_COM_QUIT = b"\x01"
_CLIENT_LONG_PASSWORD = 0x1
_CLIENT_PROTOCOL_41 = 0x200
_CLIENT_SECURE_CONNECTION = 0x8000
_CLIENT_PLUGIN_AUTH = 0x80000
_UTF8 = 33
_MAX_PACKET_SIZE = 1 << 16
_MAX_ROUNDS = 5

_REMEDIES = {
    1040: "raise max_connections, or find the client that uses them all",
    1129: "unblock this node with 'mariadb-admin flush-hosts', and find the client that aborts "
          "connections",
    1130: "grant Kopano's user access from this node's addresses",
}


class DatabaseAddress(NamedTuple):
    """The address, user and name of a database. The password is deliberately not included."""

    host: str
    port: int
    socket: str
    user: str
    name: str


class DatabaseUnreachable(errors.Failed):
    """Kopano's database does not respond. Kopano reconnects by itself when it is back.

    cause: the ConnectionFailed cause, such as "timeout", or "" if there was a reply.
    reply: the text with which the server has refused the connection, or "".
    """

    cause = ""
    reply = ""


def probe(machine: Machine, database: DatabaseAddress, timeout: float, *,
          user: bytes = USER) -> None:
    """Raise DatabaseUnreachable unless MySQL sends its banner at the database's address.

    user: the user name for the login, which has no password.
    timeout: the total time in seconds, including name resolution. Less than 5 s can do harm: a
        server that resolves client names sends its banner late when DNS is down, and if the
        connection is aborted before the banner, it counts a connect error against this node.
    """
    deadline = machine.clock.monotonic() + timeout
    last_error: DatabaseUnreachable | None = None
    endpoints = _endpoints(machine, database, timeout)
    for number, endpoint in enumerate(endpoints):
        # Each address gets a share of the remaining time, so that a timeout leaves some for the
        # next.
        share = (deadline - machine.clock.monotonic()) / (len(endpoints) - number)
        try:
            _handshake(machine, database, endpoint, machine.clock.monotonic() + share, user)
            return
        except DatabaseUnreachable as error:
            last_error = error
    assert last_error is not None, "there is always at least one endpoint"
    raise last_error


def default_socket(machine: Machine) -> str:
    """Return the first of the usual sockets that exists, or else Debian's."""
    return next(filter(machine.files.exists, SOCKETS), SOCKETS[0])


def name_of(database: DatabaseAddress) -> str:
    """Format the name and address of the database for a message."""
    host = f"[{database.host}]" if ":" in database.host else database.host
    where = database.socket if host == "localhost" and database.socket else \
        host if host == "localhost" else f"{host}:{database.port}"
    return f"database '{database.name}' at {where}"


def _endpoints(machine: Machine, database: DatabaseAddress, timeout: float) -> list[Endpoint]:
    """Return the addresses of the database, in order of preference.

    MySQL's client library treats "localhost" as the unix socket, and only then uses the socket
    path.
    """
    if database.host == "localhost":
        if database.socket:
            return [database.socket]
        sockets: list[Endpoint] = [path for path in SOCKETS if machine.files.exists(path)]
        if not sockets:
            raise _unreachable_error(database, "no MySQL socket exists at any of the usual paths",
                                     "start it, or set mysql_host or mysql_socket in server.cfg")
        return sockets
    if canonical(database.host):
        return [(database.host, database.port)]
    try:
        return [(address, database.port) for address in resolve_host(
            machine.children, database.host, max(0.1, timeout / 2))]
    except errors.Failed as error:
        raise _unreachable_error(database, f"its host name cannot be resolved ({error.reason})",
                                 "set mysql_host in server.cfg to its address") from None


def _handshake(machine: Machine, database: DatabaseAddress, endpoint: Endpoint, deadline: float,
               user: bytes, *, connect_twice: bool = True) -> None:
    """Read the banner, and close the connection in a way that MySQL does not count as an error.

    connect_twice: also open a second connection while this one is open. When all
        max_connections are in use, MySQL still accepts one more for an administrator, and checks
        the user only at the login. So a full server sends a banner on the first connection, and
        refuses only the second (measured on MariaDB 10.11).
    """
    try:
        with machine.sockets.connect(endpoint, _time_left(machine, deadline)) as connection:
            packets = _Packets(machine, connection, deadline)
            banner = packets.receive()
            if banner[:1] == bytes([_ERROR]):
                number, text = _parse_error(banner)
                refusal = _unreachable_error(database, f"it replies '{text}'",
                                             _REMEDIES.get(number, ""))
                refusal.reply = text
                raise refusal
            if banner[:1] != bytes([_PROTOCOL_10]):
                raise _unreachable_error(database, "the service at that address is not MySQL",
                                         "correct mysql_host and mysql_port in server.cfg")
            try:
                if connect_twice:
                    _handshake(machine, database, endpoint, deadline, user, connect_twice=False)
            finally:
                # Otherwise a full server would count connect errors, and block this node.
                _log_in_and_quit(packets, banner, user)
    except ConnectionFailed as error:
        problem, remedy = (f"timed out ({error.reason})", "check its node and its disk") \
            if error.cause == "timeout" else (error.reason, "check that it is running")
        unreachable = _unreachable_error(database, problem, remedy)
        unreachable.cause = error.cause
        raise unreachable from None


def _log_in_and_quit(packets: _Packets, banner: bytes, user: bytes) -> None:
    """End the handshake with a login without a password. USER explains why this is needed.

    The banner was valid, so errors are ignored from here on.
    """
    try:
        packets.send(_login_packet(banner, user))
        for _ in range(_MAX_ROUNDS):
            reply = packets.receive()
            if reply[:1] == bytes([_OK]):
                # The login may succeed without a password. In that case, quit properly.
                packets.send(_COM_QUIT, new_command=True)
                return
            if reply[:1] not in (bytes([_SWITCH]), bytes([_MORE_DATA])):
                return
            packets.send(b"")
    except ConnectionFailed:
        pass


def _login_packet(banner: bytes, user: bytes) -> bytes:
    """Return the login packet: the user, no password, the server's default plugin."""
    # The fields of the banner, with their sizes in bytes: version\0, thread 4, salt 8, filler 1,
    # capabilities 2, character set 1, status 2, capabilities 2, length of salt 1, reserved 10,
    # rest of salt (at least 13), plugin\0
    _, _, rest = banner[1:].partition(b"\0")
    capabilities = _CLIENT_LONG_PASSWORD | _CLIENT_PROTOCOL_41 | _CLIENT_SECURE_CONNECTION
    plugin = b""
    if len(rest) >= 31:
        low, high, length = struct.unpack_from("<13xH3xHB", rest)
        if (low | high << 16) & _CLIENT_PLUGIN_AUTH:
            capabilities |= _CLIENT_PLUGIN_AUTH
            plugin = rest[31 + max(13, length - 8):].partition(b"\0")[0] + b"\0"
    return struct.pack("<IIB23x", capabilities, 1 << 24, _UTF8) + user + b"\0\0" + plugin


def _parse_error(packet: bytes) -> tuple[int, str]:
    """Return the number and text of an error packet."""
    number = int.from_bytes(packet[1:3], "little")
    text = packet[9:] if packet[3:4] == b"#" else packet[3:]
    return number, errors.one_line(text[:300].decode("utf-8", "replace"))


class _Packets:
    """Sends and receives MySQL packets: a 3-byte length, a 1-byte sequence number, the content."""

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
        if length > _MAX_PACKET_SIZE:
            # This is not MySQL, whose banner is about 100 bytes long.
            return b""
        self._sequence = head[3]
        return self._receive_exactly(length)

    def send(self, content: bytes, *, new_command: bool = False) -> None:
        """Send a packet as the reply to the last one, or as a new command if new_command is set."""
        self._sequence = 0 if new_command else (self._sequence + 1) & 0xff
        packet = len(content).to_bytes(3, "little") + bytes([self._sequence]) + content
        self._connection.send(packet, _time_left(self._machine, self._deadline))

    def _receive_exactly(self, count: int) -> bytes:
        while len(self._buffer) < count:
            piece = self._connection.receive(4096, _time_left(self._machine, self._deadline))
            if not piece:
                raise ConnectionFailed("it closed the connection without a banner", "closed")
            self._buffer += piece
        received, self._buffer = self._buffer[:count], self._buffer[count:]
        return received


def _time_left(machine: Machine, deadline: float) -> float:
    """Return the remaining seconds. This is never 0, so that the connection reports the timeout."""
    return max(0.05, deadline - machine.clock.monotonic())


def _unreachable_error(database: DatabaseAddress, problem: str, remedy: str) -> DatabaseUnreachable:
    return DatabaseUnreachable(f"{name_of(database)} cannot be reached: {problem}", remedy=remedy)
