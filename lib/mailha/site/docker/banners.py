# SPDX-License-Identifier: GPL-2.0-or-later
"""Ask a container for its banner, at its own address.

An open port of the machine proves nothing, because it is Docker's proxy. A container that publishes
no port is asked too: in Mailu, Postfix and Dovecot are behind nginx.
"""

from __future__ import annotations

import contextlib
import itertools

from mailha.node.machine import Machine
from mailha.node.sockets import ConnectionFailed
from mailha.site.docker import engine
from mailha.site.docker.engine import Container

PORTS = {"SMTP": (25,), "IMAP/POP3": (143, 110, 993, 995)}
"""The first open port speaks for its protocol, so the administrator can close any other."""

TIMEOUT = 8.0
"""In seconds. It allows for postscreen, which sends its banner after 6 s."""


def ask(machine: Machine, container: Container, protocol: str) -> str:
    """Return the cause of ConnectionFailed, or "" for a banner. Even "too busy" is an answer."""
    inside = {port.number: port.inside for port in container.mail_ports}
    for address, number in itertools.product(container.addresses[:1], PORTS[protocol]):
        cause = _ask_port(machine, address, inside.get(number, number), number)
        if cause != "refused":
            return cause
    return "refused"


def is_awaited(container: Container, protocol: str, cause: str) -> bool:
    """Return True if nothing listens behind a published port. cause: the result of ask()."""
    return cause == "refused" and any(
        port.number in PORTS[protocol] for port in container.mail_ports
    )


def is_cut_off(machine: Machine, container: Container, protocol: str, address: str) -> bool:
    """Return True if a port answers inside, but is refused at the floating address."""
    for port in container.mail_ports:
        if port.number == PORTS[protocol][0] and port.address in ("0.0.0.0", address):
            if _ask_port(machine, address, port.number, port.number) == "refused":
                return not _ask_port(machine, container.addresses[0], port.inside, port.number)
    return False


def wait(machine: Machine, seconds: float) -> list[str]:
    """Wait until the published mail ports are served. Return the containers that are late."""
    deadline = machine.clock.monotonic() + seconds
    while True:
        late = set()
        for container, protocol in itertools.product(engine.containers(machine), PORTS):
            cause = ask(machine, container, protocol) if container.mail_ports else ""
            if is_awaited(container, protocol, cause):
                late.add(container.name)
        if not late or machine.clock.monotonic() >= deadline:
            return sorted(late)
        machine.clock.sleep(0.5)


def _ask_port(machine: Machine, address: str, port: int, standard_port: int) -> str:
    try:
        with machine.sockets.connect((address, port), TIMEOUT) as connection:
            if standard_port in (993, 995):
                return _ask_with_tls(address, port, standard_port)
            while connection.receive_line(TIMEOUT).startswith(b"220-"):
                pass  # postscreen punishes a client that speaks before the last line
            with contextlib.suppress(ConnectionFailed):
                connection.send(b"a LOGOUT\r\n" if standard_port == 143 else b"QUIT\r\n")
                connection.receive(4096, 1.0)
    except ConnectionFailed as error:
        return error.cause
    return ""


def _ask_with_tls(address: str, port: int, standard_port: int) -> str:
    # Few containers have no plain port, and importing ssl would slow the monitor of every site.
    from mailha.site import handshake

    protocol = handshake.PROTOCOLS[standard_port]
    answer = handshake.run(address, port, protocol, timeout=TIMEOUT, is_tls_first=True)
    return "" if answer.banner else "timeout"
