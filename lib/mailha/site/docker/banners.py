# SPDX-License-Identifier: GPL-2.0-or-later
"""Ask a container for its banner, at its own address.

An open port of the machine proves nothing, because it is Docker's proxy. A container that publishes
no port is asked too: in Mailu, Postfix and Dovecot are behind nginx.
"""

from __future__ import annotations

import contextlib
import itertools

from mailha.common import errors
from mailha.node import namespaces
from mailha.node.machine import Machine
from mailha.node.sockets import ConnectionFailed
from mailha.site.docker import engine
from mailha.site.docker.engine import Container

PORTS = {"SMTP": (25,), "IMAP/POP3": (143, 110, 993, 995)}
"""The first open port speaks for its protocol, so the administrator can close any other."""

TIMEOUT = 8.0
"""In seconds. It allows for postscreen, which sends its banner after 6 s."""

INSIDE_TIMEOUT = 15.0
"""Seconds for the second question, which a slow server should be able to answer."""

CONNECT_TIMEOUT = 2.0
"""In seconds. The kernel completes a connection without the help of the server."""

NOT_CONNECTED = ("refused", "unreachable")
"""The results of ask() for a closed port, and also for a ban."""


def ask(machine: Machine, container: Container, protocol: str) -> str:
    """Return the cause of ConnectionFailed, or "" for a banner. Even "too busy" is an answer."""
    return _ask_at(machine, container, protocol, container.addresses[:1], TIMEOUT)


def ask_inside(machine: Machine, container: Container, protocol: str) -> str:
    """Like ask(), but through the container's loopback, which fail2ban never bans."""
    addresses = ["127.0.0.1", *container.addresses[:1]]
    try:
        with namespaces.network_of(engine.first_pid(machine, container)):
            return _ask_at(machine, container, protocol, addresses, INSIDE_TIMEOUT)
    except (OSError, errors.Failed):  # the container has just stopped
        return "unreachable"


def is_awaited(container: Container, protocol: str, cause: str) -> bool:
    """Return True if a published port accepts no connection. cause: the result of ask()."""
    return cause in NOT_CONNECTED and any(
        port.number in PORTS[protocol] for port in container.mail_ports
    )


def wait(machine: Machine, seconds: float) -> list[str]:
    """Wait until the published mail ports are served. Return the containers that are late."""
    deadline = machine.clock.monotonic() + seconds
    while True:
        late = set()
        for container, protocol in itertools.product(engine.containers(machine), PORTS):
            cause = ask(machine, container, protocol) if container.mail_ports else ""
            if is_awaited(container, protocol, cause):
                cause = ask_inside(machine, container, protocol)  # a ban outlives a restart
            if is_awaited(container, protocol, cause):
                late.add(container.name)
        if not late or machine.clock.monotonic() >= deadline:
            return sorted(late)
        machine.clock.sleep(0.5)


def _ask_at(
    machine: Machine, container: Container, protocol: str, addresses: list[str], timeout: float
) -> str:
    inside = {port.number: port.inside for port in container.mail_ports}
    for number, address in itertools.product(PORTS[protocol], addresses):
        cause = _ask_port(machine, address, inside.get(number, number), number, timeout)
        if cause != "refused":
            return cause
    return "refused"


def _ask_port(machine: Machine, address: str, port: int, standard_port: int, timeout: float) -> str:
    deadline = machine.clock.monotonic() + timeout
    try:
        connection = machine.sockets.connect((address, port), CONNECT_TIMEOUT)
    except ConnectionFailed as error:
        return "refused" if error.cause == "refused" else "unreachable"
    try:
        with connection:
            if standard_port in (993, 995):
                return _ask_with_tls(address, port, standard_port, timeout)
            while connection.receive_line(deadline - machine.clock.monotonic()).startswith(b"220-"):
                pass  # postscreen punishes a client that speaks before the last line
            with contextlib.suppress(ConnectionFailed):
                connection.send(b"a LOGOUT\r\n" if standard_port == 143 else b"QUIT\r\n")
                connection.receive(4096, 1.0)
    except ConnectionFailed as error:
        return error.cause
    return ""


def _ask_with_tls(address: str, port: int, standard_port: int, timeout: float) -> str:
    # Few containers have no plain port, and importing ssl would slow the monitor of every site.
    from mailha.site import handshake

    protocol = handshake.PROTOCOLS[standard_port]
    answer = handshake.run(address, port, protocol, timeout=timeout, is_tls_first=True)
    if answer.banner:
        return ""
    return "timeout" if "timed out" in answer.error else "closed"
