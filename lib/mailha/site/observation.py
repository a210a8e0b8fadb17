# SPDX-License-Identifier: GPL-2.0-or-later
"""Probe a running site from outside: its listeners, banners and certificates.

Only the standard mail and web ports are probed. Any other port is only read from the socket table,
because an unknown program may store whatever it receives.
"""

from __future__ import annotations

import hashlib
import re
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from io import BufferedIOBase
from typing import Sequence

from mailha.node.machine import Machine
from mailha.site import units
from mailha.site.node import remote

SMTP, IMAP, POP3, SIEVE = "smtp", "imap", "pop3", "sieve"
PROTOCOLS = {25: SMTP, 465: SMTP, 587: SMTP, 143: IMAP, 993: IMAP, 110: POP3, 995: POP3,
             4190: SIEVE, 443: ""}
TLS_FIRST = (465, 993, 995, 443)
STANDARD_PORTS = (*PROTOCOLS, 80)

_LAST_LINE = {SMTP: r"\d{3}(?!-)", IMAP: r"\* (OK|BYE|PREAUTH)|a ", POP3: r"[+-]",
              SIEVE: r"OK|NO|BYE"}
_START_TLS = {SMTP: ("EHLO localhost.localdomain", "STARTTLS"), IMAP: ("a STARTTLS",),
              POP3: ("STLS",), SIEVE: ("STARTTLS",)}
_VARIABLE_PARTS = re.compile(r"<[^<>]*>|\w{3}, +\d+ \w{3} \d{4} [\d:]+( [-+]\d+)?")
"""Matches the APOP challenge and the date."""

CONNECT_TIMEOUT = 3.0
"""Timeout for testing whether a port is open, in seconds."""

REPLY_TIMEOUT = 30.0
"""Timeout for a reply, in seconds. It allows for postscreen, which sends its banner after 6 s."""


@remote
def listeners(machine: Machine) -> dict[str, list[str]]:
    """Return the listening sockets of each unit."""
    return units.listeners(machine)


@remote
def reachable(machine: Machine, address: str, ports: Sequence[int]) -> list[int]:
    """Return the ports at an address that accept a connection from this node."""
    def accepts(port: int) -> bool:
        try:
            socket.create_connection((address, port), CONNECT_TIMEOUT).close()
        except OSError:
            return False
        return True

    with ThreadPoolExecutor(len(STANDARD_PORTS)) as pool:
        return [port for port, is_open in zip(ports, pool.map(accepts, ports)) if is_open]


@remote
def banners(machine: Machine, address: str, ports: Sequence[int], nodes: Sequence[str]
            ) -> dict[str, str]:
    """Return the banner and the certificate of each port, keyed by a description.

    nodes: the names of both nodes.
    """
    probed = [port for port in ports if port in PROTOCOLS]
    with ThreadPoolExecutor(len(PROTOCOLS)) as pool:
        answers = list(pool.map(lambda port: _probe(address, port, nodes), probed))
    return {f"the {item} on port {port}": text for port, answer in zip(probed, answers)
            for item, text in zip(("banner", "certificate"), answer)}


def _probe(address: str, port: int, nodes: Sequence[str]) -> tuple[str, str]:
    """Return the banner and the fingerprint of the certificate; "none" for what is missing."""
    protocol, banner, certificate = PROTOCOLS[port], "none", "none"
    # The certificate is compared, not trusted.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    try:
        with socket.create_connection((address, port), REPLY_TIMEOUT) as plain:
            if port not in TLS_FIRST:
                with plain.makefile("rb") as stream:
                    banner = reply = _reply(stream, protocol)
                    for command in _START_TLS[protocol]:
                        plain.sendall(f"{command}\r\n".encode())
                        reply = _reply(stream, protocol)
                if not re.match(r"220|a OK|\+OK|OK", reply):
                    return _normalize(banner, protocol, nodes), certificate
            with context.wrap_socket(plain) as secure:
                certificate = hashlib.sha256(secure.getpeercert(True) or b"").hexdigest()[:16]
                if protocol and port in TLS_FIRST:
                    with secure.makefile("rb") as stream:
                        banner = _reply(stream, protocol)
    except OSError:
        pass        # return the results so far
    return _normalize(banner, protocol, nodes), certificate


def _reply(stream: BufferedIOBase, protocol: str) -> str:
    """Return the last line of a reply. Raises OSError."""
    while line := stream.readline(4096).decode("utf-8", "replace"):
        if re.match(_LAST_LINE[protocol], line):
            return line.strip()
    raise ConnectionResetError


def _normalize(banner: str, protocol: str, nodes: Sequence[str]) -> str:
    """Return a banner without its variable parts.

    The host name of an MTA stays, because it determines the local domains.
    """
    if protocol != SMTP:
        # A server may show its own node's name or that of the original node, so mask both.
        names = "|".join(re.escape(node.partition(".")[0]) for node in nodes)
        banner = re.sub(rf"\b({names})\b[\w.-]*", "NODE", banner)
    # Sort the capabilities: SASL lists its mechanisms in the directory order of their plugins.
    banner = re.sub(r"(?<=\[CAPABILITY )[^]]*", lambda match: " ".join(sorted(match[0].split())),
                    banner)
    return " ".join(_VARIABLE_PARTS.sub("", banner).split())
