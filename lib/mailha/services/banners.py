# SPDX-License-Identifier: GPL-2.0-or-later
"""Check that a service is working by reading its banner.

An open port proves little: Kopano's ports are open but unresponsive while its server is upgrading
the database or waiting for it. The check therefore reads up to the first reply that only a working
service would send. It sends nothing that would be logged as a failed login.

Addresses with the protocol "tls" (implicit TLS) are not checked, because an aborted handshake logs
an error. Addresses with the protocol "tcp" have no known banner, and are not checked either.
"""

from __future__ import annotations

from typing import Callable, Collection

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.sockets import ANY_ADDRESS, ClientSocket, ConnectionFailed, canonical, listens
from mailha.services.service import Listening, Service

# For each protocol: the request to send first, and the prefix of a working service's reply.
_DIALOGUES = {
    "http": (b"HEAD / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n", b"HTTP/1."),
    "caldav": (b"OPTIONS / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n", b"HTTP/1."),
    "lmtp": (b"", b"220"),
    "smtp": (b"", b"220"),
    "imap": (b"", b"* OK"),
    "pop3": (b"", b"+OK"),
    "sieve": (b"", b'"IMPLEMENTATION"'),
    # A web server with /ping, such as BlueMind's. 502 and 503 mean that its backend is down.
    "ping": (b"OPTIONS /ping HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n", b"HTTP/1."),
    # No request is known, so an accepted connection is enough.
    "connect": (b"", b""),
    "postgresql": (b"", b""),
    "milter": (b"", b""),
}
# For protocols whose reply has a status: the lowest status that counts as a failure.
_FIRST_BAD_STATUS = {"ping": 500}
# Sent before closing, so that the service does not log a lost connection.
_QUIT_COMMANDS = {"lmtp": b"QUIT\r\n", "smtp": b"QUIT\r\n", "imap": b"a LOGOUT\r\n",
                  "pop3": b"QUIT\r\n", "sieve": b"LOGOUT\r\n"}

# PostgreSQL's protocol 3.0 (protocol-message-formats.html): the first message has no type.
_VERSION_3 = 196608
# This user exists in every PostgreSQL installation, so no failed login is logged. We disconnect
# when the server asks for the password, and the server treats that as a cancelled login.
_USER = b"postgres"
# The SQLSTATE cannot_connect_now.
_STARTING_UP = b"57P03"

# The milter protocol as Postfix speaks it (mfdef.h): version 6 with all actions and steps.
_NEGOTIATE, _QUIT = b"O", b"Q"
_OFFER = (6).to_bytes(4, "big") + (0x1ff).to_bytes(4, "big") + (0x1fffff).to_bytes(4, "big")

# The maximum size of a reply from PostgreSQL or a milter, in bytes.
_MAX_REPLY_SIZE = 1 << 16

# Seconds for the banners of one service. A service that takes longer is slow.
TIMEOUT = 10.0

# A function that returns the remaining time in seconds.
TimeLeft = Callable[[], float]


class BadBanner(errors.Failed):
    """A service did not send a valid banner.

    cause: one of the ConnectionFailed causes ("timeout", "refused"...), "answer" for a wrong reply,
        "slow" for a late one, or "starting" if the service reports that it is not ready yet
        (PostgreSQL during recovery).
    is_connected: False if the connection itself has failed.
    """

    def __init__(self, reason: str, address: Listening, cause: str = "answer", *,
                 is_connected: bool = True) -> None:
        super().__init__(reason)
        self.address = address
        self.cause = cause
        self.is_connected = is_connected

    @property
    def is_down(self) -> bool:
        """True if nothing seems to be listening."""
        return self.cause in ("refused", "missing")


def has_banner(service: Service) -> bool:
    """Return True if the service has an address with a banner to check."""
    return any(address.protocol in _DIALOGUES
               for address in (*service.listens, *service.extra_banners))


def check(machine: Machine, service: Service, timeout: float,
          skipped_protocols: Collection[str] = ()) -> None:
    """Raise BadBanner unless the service sends a valid banner at every address.

    The error message includes the service, the address and the reply.

    timeout: the total time for all addresses, in seconds.
    skipped_protocols: the protocols whose banners are not checked.
    """
    begin = machine.clock.monotonic()
    checked = set()
    for listening in (*service.listens, *service.extra_banners):
        # A service that listens on both *:236 and 127.0.0.1:236 is checked only once.
        host = reachable_address(machine, listening.host, listening.port)
        key = (listening.protocol, host, listening.port)
        if listening.protocol in _DIALOGUES and listening.protocol not in skipped_protocols \
                and key not in checked:
            checked.add(key)
            _check_address(machine, service, listening, host,
                           max(0.1, begin + timeout - machine.clock.monotonic()))
            seconds = machine.clock.monotonic() - begin
            if timeout > TIMEOUT and seconds > TIMEOUT:
                raise BadBanner(f"{service.name} takes {seconds:.0f} s to send its banners",
                                listening, "slow")


def reachable_address(machine: Machine, host: str, port: int) -> str:
    """Return an address at which this node can reach a listener.

    If the host is ANY_ADDRESS, prefer loopback, because a firewall (such as bm-iptables) may block
    every other address. If nothing listens on loopback, use the address of the first listener.
    """
    if host != ANY_ADDRESS:
        return {"*": "127.0.0.1", "": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}.get(
            host, host)
    listeners = [listener for listener in machine.sockets.listeners() if listener.port == port]
    for loopback in ("127.0.0.1", "::1"):
        if any(listens(listener, loopback, port) for listener in listeners):
            return loopback
    return (canonical(listeners[0].address) or "127.0.0.1") if listeners else "127.0.0.1"


def _check_address(machine: Machine, service: Service, listening: Listening, host: str,
                   timeout: float) -> None:
    """Raise BadBanner unless the service sends a valid banner at this address."""
    name = f"{service.name} at " + (f"{host}:{listening.port}" if listening.host == ANY_ADDRESS
                                    else str(listening))
    deadline = machine.clock.monotonic() + timeout

    def time_left() -> float:
        return max(0.1, deadline - machine.clock.monotonic())

    is_connected = False
    try:
        endpoint: tuple[str, int] | str = (host, listening.port) if listening.port else host
        with machine.sockets.connect(endpoint, timeout) as connection:
            is_connected = True
            if listening.protocol in ("postgresql", "milter"):
                problem = probe_postgresql(connection, time_left) \
                    if listening.protocol == "postgresql" else probe_milter(connection, time_left)
                if problem:
                    raise BadBanner(f"{name} {problem}", listening,
                                    "starting" if problem.startswith("reports") else "answer")
            elif listening.protocol != "connect":
                _check_first_line(connection, listening, name, time_left)
    except ConnectionFailed as error:
        if error.cause == "timeout" and is_connected:
            raise BadBanner(f"{name} accepts connections but sends no banner within "
                            f"{timeout:.3g} s", listening, error.cause) from None
        raise BadBanner(f"{name} does not respond: {error.reason}", listening, error.cause,
                        is_connected=is_connected) from None


def _check_first_line(connection: ClientSocket, listening: Listening, name: str,
                      time_left: TimeLeft) -> None:
    """Raise BadBanner unless the first line of the reply is valid. Raises ConnectionFailed."""
    protocol = listening.protocol
    request, expected = _DIALOGUES[protocol]
    if request:
        connection.send(request, time_left())
    line = connection.receive_line(time_left())
    reply = _printable(line)
    if not line.startswith(expected):
        raise BadBanner(f"{name} replies '{reply}', expected '{expected.decode()}'", listening)
    first_bad_status = _FIRST_BAD_STATUS.get(protocol)
    status = line.split(b" ")[1:2]
    if first_bad_status is not None and not (status and status[0].isdigit()
                                             and int(status[0]) < first_bad_status):
        raise BadBanner(f"{name} replies '{reply}', so it is not available", listening)
    if protocol in _QUIT_COMMANDS:
        _quit(connection, _QUIT_COMMANDS[protocol], time_left)


def _quit(connection: ClientSocket, command: bytes, time_left: TimeLeft) -> None:
    """Send the quit command, then wait up to one second for the service to close the connection.

    Kopano logs an error if the client disconnects first (measured). Connection errors are ignored
    here, because the banner was already valid.
    """
    time_to_keep = max(0.1, time_left() - 1.0)
    try:
        connection.send(command, 1.0)
        while time_left() > time_to_keep and connection.receive(4096, time_left() - time_to_keep):
            pass
    except ConnectionFailed:
        pass


def _printable(line: bytes) -> str:
    """Return the beginning of a line as printable text."""
    return errors.one_line(line[:160].decode("utf-8", "replace"))[:160]


def probe_postgresql(connection: ClientSocket, time_left: TimeLeft) -> str:
    """Send a startup message to PostgreSQL. Return the problem with its reply, or "".

    A password request counts as success, and so does a refusal of this user or address. Only
    SQLSTATE 57P03 (starting up, shutting down or recovering) means that no client can connect.
    Raises ConnectionFailed.
    """
    parameters = b"user\0" + _USER + b"\0database\0" + _USER + b"\0application_name\0mailha\0\0"
    connection.send((8 + len(parameters)).to_bytes(4, "big") + _VERSION_3.to_bytes(4, "big")
                    + parameters,
                    time_left())
    head = _receive_exactly(connection, 5, time_left)
    kind, length = head[:1], int.from_bytes(head[1:], "big")
    if kind not in (b"R", b"E") or not 4 <= length <= _MAX_REPLY_SIZE:
        return f"replies {head!r}, which is not the PostgreSQL protocol"
    body = _receive_exactly(connection, length - 4, time_left)
    if kind == b"R":
        if body[:4] == bytes(4):
            # The login succeeded without a password, so send Terminate.
            connection.send(b"X" + (4).to_bytes(4, "big"), time_left())
        return ""
    fields = {field[:1]: field[1:] for field in body.split(b"\0") if field}
    if fields.get(b"C") == _STARTING_UP:
        message = fields.get(b"M", b"the database system is starting up")
        return f"reports '{errors.one_line(message[:200].decode('utf-8', 'replace'))}'"
    return ""


def probe_milter(connection: ClientSocket, time_left: TimeLeft) -> str:
    """Negotiate with a milter as Postfix does. Return the problem with its reply, or "".

    Raises ConnectionFailed.
    """
    connection.send(_packet(_NEGOTIATE + _OFFER), time_left())
    length = int.from_bytes(_receive_exactly(connection, 4, time_left), "big")
    if not 1 <= length <= _MAX_REPLY_SIZE:
        return "does not reply in the milter protocol"
    reply = _receive_exactly(connection, length, time_left)
    if reply[:1] != _NEGOTIATE:
        return f"replies {reply[:1]!r} to the milter negotiation"
    connection.send(_packet(_QUIT), time_left())
    return ""


def _packet(content: bytes) -> bytes:
    """Return a packet of the milter protocol."""
    return len(content).to_bytes(4, "big") + content


def _receive_exactly(connection: ClientSocket, count: int, time_left: TimeLeft) -> bytes:
    """Return exactly `count` bytes.

    Raises ConnectionFailed on any error, including a connection that is closed too early.
    """
    received = b""
    while len(received) < count:
        piece = connection.receive(count - len(received), time_left())
        if not piece:
            raise ConnectionFailed("it closed the connection without a reply", "closed")
        received += piece
    return received


# Banner checks in a monitor at depth 10 and above

# How long a failed banner check is retried, in seconds. Kopano's dagent briefly replies 421 after
# its server or the database comes back, and a JVM on a loaded node does not respond during garbage
# collection. Restarting such a service would only add to the load.
RETRY_TIMEOUT = 20.0
# Replaces RETRY_TIMEOUT for services that no longer listen: those are down, not merely slow.
RETRY_TIMEOUT_IF_DOWN = 5.0
# Seconds between two retries.
RETRY_PAUSE = 0.5

# The services that failed the banner check, each with its error.
BadBanners = list[tuple[Service, BadBanner]]


def check_all(call: Call, machine: Machine, services: list[Service],
              skipped_protocols: tuple[str, ...] = (), *, is_patient: bool = False) -> BadBanners:
    """Check the banners of the services. Return those that fail, each with its error.

    skipped_protocols: the protocols whose banners are not checked.
    is_patient: wait longer than TIMEOUT, to distinguish a slow service from a silent one.
    """
    checkable = [service for service in services if has_banner(service)]
    failures = []
    for number, service in enumerate(checkable):
        # The services share half of the remaining time; the other half is for retries. The minimum
        # share is small, so that a dozen unresponsive services cannot make the monitor time out.
        share = call.time_left() / (len(checkable) - number)
        share = max(0.1, share * 2 / 3 if is_patient else min(TIMEOUT, share / 2))
        try:
            check(machine, service, share, skipped_protocols)
        except BadBanner as error:
            failures.append((service, error))
    return failures


def retry(call: Call, machine: Machine, failures: BadBanners,
          skipped_protocols: tuple[str, ...] = ()
          ) -> BadBanners:
    """Retry the failed banner checks for a while. Return those that still fail."""
    begin, limit = machine.clock.monotonic(), call.time_left() / 2
    slow: BadBanners = []
    while failures and machine.clock.monotonic() < begin + min(limit, _retry_timeout(failures)):
        machine.clock.sleep(RETRY_PAUSE)
        failures = check_all(call, machine, [service for service, _ in failures], skipped_protocols,
                             is_patient=True)
        slow += [(service, error) for service, error in failures if error.cause == "slow"]
        failures = [failure for failure in failures if failure not in slow]
    return failures + slow


def _retry_timeout(failures: BadBanners) -> float:
    """Return how long to keep retrying, in seconds."""
    none_listening = all(error.is_down for _, error in failures)
    return RETRY_TIMEOUT_IF_DOWN if none_listening else RETRY_TIMEOUT
