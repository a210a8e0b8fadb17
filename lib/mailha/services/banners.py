# SPDX-License-Identifier: GPL-2.0-or-later
"""Whether a service answers with the greeting that is its own.

A port that is open proves little: Kopano's ports are open and mute while its server upgrades the
database or waits for it. So each protocol is asked for the first thing that only a working service
says, and nothing is asked that would leave a failed login in a log. Addresses that speak TLS from
the first byte are not connected to: a handshake that is broken off is an error in their log. ("tls"
and "tcp" name such, and those of which no greeting is known.)
"""

from __future__ import annotations

from typing import Callable, Collection

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.sockets import ANYWHERE, ClientSocket, ConnectionFailed, canonical, listens
from mailha.services.service import Group, Listening, Service

# What is sent first, and how the answer of a working service begins.
_DIALOGUES = {
    "http": (b"HEAD / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n", b"HTTP/1."),
    "caldav": (b"OPTIONS / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n", b"HTTP/1."),
    "lmtp": (b"", b"220"),
    "smtp": (b"", b"220"),
    "imap": (b"", b"* OK"),
    "pop3": (b"", b"+OK"),
    "sieve": (b"", b'"IMPLEMENTATION"'),
    # Of BlueMind's web server: 502 and 503 mean that its core is not there.
    "ping": (b"OPTIONS /ping HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n", b"HTTP/1."),
    # Nothing is known that it would answer: that it takes connections has to be enough.
    "connect": (b"", b""),
    "postgresql": (b"", b""),
    "milter": (b"", b""),
}
# Protocols whose answer has a status, and the first one that means that the service does not serve.
_FIRST_BAD_STATUS = {"ping": 500}
# Said before leaving, so that no service logs a connection that was lost.
_FAREWELLS = {"lmtp": b"QUIT\r\n", "smtp": b"QUIT\r\n", "imap": b"a LOGOUT\r\n",
              "pop3": b"QUIT\r\n", "sieve": b"LOGOUT\r\n"}

# PostgreSQL's protocol 3.0 (protocol-message-formats.html): the first message has no type.
_VERSION_3 = 196608
# This user exists wherever PostgreSQL does, so that no failed login gets into its log: when it asks
# for the password we hang up, which it takes for a user who thought better of it.
_USER = b"postgres"
_STARTING_UP = b"57P03"

# The milter protocol as Postfix speaks it (mfdef.h): version 6 with all actions and steps.
_NEGOTIATE, _QUIT = b"O", b"Q"
_OFFER = (6).to_bytes(4, "big") + (0x1ff).to_bytes(4, "big") + (0x1fffff).to_bytes(4, "big")

# Bytes of an answer of PostgreSQL or a milter, at most.
_LONGEST = 1 << 16

# Returns how many seconds are left.
Left = Callable[[], float]


class BadGreeting(errors.Failed):
    """A service does not greet as a working one does.

    cause: as of ConnectionFailed ("timeout", "refused"...), "answer" when it did answer, "starting"
    when it did and is about to serve (PostgreSQL in its recovery).
    """

    def __init__(self, reason: str, cause: str = "answer") -> None:
        super().__init__(reason)
        self.cause = cause


def greets(service: Service) -> bool:
    """Return whether the service has an address that can be asked for a greeting."""
    return any(each.protocol in _DIALOGUES for each in (*service.listens, *service.asked))


def check(machine: Machine, service: Service, timeout: float,
          without: Collection[str] = ()) -> None:
    """Raise BadGreeting unless the service greets as a working one does, at every address.

    The reason names service, address and what was said. timeout: seconds for all addresses
    together. without: protocols that are not asked.
    """
    deadline = machine.clock.monotonic() + timeout
    asked = set()
    for listening in (*service.listens, *service.asked):
        # "*:236 127.0.0.1:236" is asked once.
        host = reachable(machine, listening.host, listening.port)
        key = (listening.protocol, host, listening.port)
        if listening.protocol in _DIALOGUES and listening.protocol not in without \
                and key not in asked:
            asked.add(key)
            _check_address(machine, service, listening, host,
                           max(0.1, deadline - machine.clock.monotonic()))


def reachable(machine: Machine, host: str, port: int) -> str:
    """Return an address by which a listener can be reached from this node.

    Of one that may listen anywhere: loopback if it can be reached there, since a firewall may stand
    before every other address (bm-iptables), else the one address that it has chosen.
    """
    if host != ANYWHERE:
        return {"*": "127.0.0.1", "": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}.get(
            host, host)
    listeners = [each for each in machine.sockets.listeners() if each.port == port]
    for loopback in ("127.0.0.1", "::1"):
        if any(listens(each, loopback, port) for each in listeners):
            return loopback
    return (canonical(listeners[0].address) or "127.0.0.1") if listeners else "127.0.0.1"


def _check_address(machine: Machine, service: Service, listening: Listening, host: str,
                   timeout: float) -> None:
    """Raise BadGreeting unless the service greets as a working one does at one address."""
    name = f"{service.name} at " + (f"{host}:{listening.port}" if listening.host == ANYWHERE
                                    else str(listening))
    deadline = machine.clock.monotonic() + timeout

    def left() -> float:
        return max(0.1, deadline - machine.clock.monotonic())

    try:
        with machine.sockets.connect((host, listening.port) if listening.port else host, timeout
                                     ) as connection:
            if listening.protocol in ("postgresql", "milter"):
                complaint = postgresql(connection, left) \
                    if listening.protocol == "postgresql" else milter(connection, left)
                if complaint:
                    raise BadGreeting(f"{name} {complaint}", "starting"
                                      if complaint.startswith("says") else "answer")
            elif listening.protocol != "connect":
                _check_first_line(connection, listening.protocol, name, left)
    except ConnectionFailed as error:
        if error.cause == "timeout":
            raise BadGreeting(f"{name} takes connections and says nothing within {timeout:.3g} s",
                              error.cause) from None
        raise BadGreeting(f"{name} does not answer: {error.reason}", error.cause) from None


def _check_first_line(connection: ClientSocket, protocol: str, name: str, left: Left) -> None:
    """Raise BadGreeting unless the first line of the answer is a working service's.

    Raises ConnectionFailed, too.
    """
    question, expected = _DIALOGUES[protocol]
    if question:
        connection.send(question, left())
    line = connection.receive_line(left())
    said = _printable(line)
    if not line.startswith(expected):
        raise BadGreeting(
            f"{name} says '{said}' where a working one says '{expected.decode()}'")
    worst = _FIRST_BAD_STATUS.get(protocol)
    status = line.split(b" ")[1:2]
    if worst is not None and not (status and status[0].isdigit() and int(status[0]) < worst):
        raise BadGreeting(f"{name} says '{said}', which means that it does not serve")
    if protocol in _FAREWELLS:
        _say_goodbye(connection, _FAREWELLS[protocol], left)


def _say_goodbye(connection: ClientSocket, farewell: bytes, left: Left) -> None:
    """Say goodbye and read the answer until the other end closes, for a second at most.

    Kopano writes an error into its log when it finds nobody there any more (measured). The greeting
    was right, so whatever happens now is of no interest.
    """
    end = max(0.1, left() - 1.0)
    try:
        connection.send(farewell, 1.0)
        while left() > end and connection.receive(4096, left() - end):
            pass
    except ConnectionFailed:
        pass


def _printable(line: bytes) -> str:
    """Return the beginning of a line, fit for a message."""
    return errors.plain(line[:160].decode("utf-8", "replace"))[:160]


def postgresql(connection: ClientSocket, left: Left) -> str:
    """Return what is wrong with the answer of PostgreSQL to a new connection, "" if nothing.

    Its request for a password is as good as an open door, and so is its refusal of this user or
    address; only "the database system is starting up" (SQLSTATE 57P03: or shutting down, or
    recovering) means that nobody is let in. Raises ConnectionFailed.
    """
    names = b"user\0" + _USER + b"\0database\0" + _USER + b"\0application_name\0mailha\0\0"
    connection.send((8 + len(names)).to_bytes(4, "big") + _VERSION_3.to_bytes(4, "big") + names,
                    left())
    head = _exactly(connection, 5, left)
    kind, length = head[:1], int.from_bytes(head[1:], "big")
    if kind not in (b"R", b"E") or not 4 <= length <= _LONGEST:
        return f"answers {head!r}, which is not PostgreSQL's"
    body = _exactly(connection, length - 4, left)
    if kind == b"R":
        if body[:4] == bytes(4):
            # Let in without a password: then one says goodbye (Terminate).
            connection.send(b"X" + (4).to_bytes(4, "big"), left())
        return ""
    fields = {field[:1]: field[1:] for field in body.split(b"\0") if field}
    if fields.get(b"C") == _STARTING_UP:
        said = fields.get(b"M", b"the database system is starting up")
        return f"says '{errors.plain(said[:200].decode('utf-8', 'replace'))}'"
    return ""


def milter(connection: ClientSocket, left: Left) -> str:
    """Return what is wrong with the answer of a mail filter (milter), "" if nothing.

    The protocol is negotiated as Postfix does it. Raises ConnectionFailed.
    """
    connection.send(_packet(_NEGOTIATE + _OFFER), left())
    length = int.from_bytes(_exactly(connection, 4, left), "big")
    if not 1 <= length <= _LONGEST:
        return "answers with something that is not the milter protocol"
    answer = _exactly(connection, length, left)
    if answer[:1] != _NEGOTIATE:
        return f"answers {answer[:1]!r} to the opening of the milter protocol"
    connection.send(_packet(_QUIT), left())
    return ""


def _packet(content: bytes) -> bytes:
    """Return a packet of the milter protocol."""
    return len(content).to_bytes(4, "big") + content


def _exactly(connection: ClientSocket, count: int, left: Left) -> bytes:
    """Return so many bytes. Raises ConnectionFailed, also when the service hangs up before."""
    found = b""
    while len(found) < count:
        piece = connection.receive(count - len(found), left())
        if not piece:
            raise ConnectionFailed("it closed the connection without an answer", "closed")
        found += piece
    return found


# What a deep monitor makes of them

# Seconds for which a service is asked again after a bad greeting: Kopano's dagent says 421 for a
# moment after its server or the database came back, and on a node under load a Java machine is mute
# while it cleans up its memory. A restart would add to the load. Where nobody listens any more
# there is less to wait for, and the service is away.
GREETING_TIMEOUT = 20.0
LISTENER_TIMEOUT = 5.0
PAUSE = 0.5

# Services that do not greet, with what each did instead.
BadGreetings = list[tuple[Service, BadGreeting]]


def greet(call: Call, machine: Machine, services: list[Service],
          without: tuple[str, ...] = ()) -> BadGreetings:
    """Return the services that do not greet, and what each did instead.

    without: protocols that are not asked.
    """
    asked = [service for service in services if greets(service)]
    bad = []
    for number, service in enumerate(asked):
        # Each may take its part of what is left; half of that stays for asking again. The least of
        # it is little, because a dozen mute services must not use up more than is left.
        share = max(0.1, min(10.0, call.left() / 2 / (len(asked) - number)))
        try:
            check(machine, service, share, without)
        except BadGreeting as error:
            bad.append((service, error))
    return bad


def ask_again(call: Call, machine: Machine, bad: BadGreetings, without: tuple[str, ...] = ()
              ) -> BadGreetings:
    """Ask those again that did not greet, for a while; return the ones that still do not."""
    begin, most = machine.clock.monotonic(), call.left() / 2
    while bad and machine.clock.monotonic() < begin + min(most, _retry_timeout(bad)):
        machine.clock.sleep(PAUSE)
        bad = greet(call, machine, [service for service, _ in bad], without)
    return bad


def _retry_timeout(bad: BadGreetings) -> float:
    """Return for how many seconds the services are asked again."""
    gone = all(error.cause in ("refused", "missing") for _, error in bad)
    return LISTENER_TIMEOUT if gone else GREETING_TIMEOUT


def judge(group: Group, bad: BadGreetings, explain: Callable[[str], str] = str) -> None:
    """Raise errors.Degraded if only optional services do not greet, errors.Failed if others.

    explain: makes the reason of a failure out of the complaint.
    """
    if not bad:
        return
    text = "; ".join(error.reason for _, error in bad)
    if not any(group.required(service) for service, _ in bad):
        raise errors.Degraded(f"optional services do not answer: {text}")
    raise errors.Failed(explain(text))
