# SPDX-License-Identifier: GPL-2.0-or-later
"""Read the banner and the certificate of a port, in a session for which no error is logged."""

from __future__ import annotations

import contextlib
import re
import socket
import ssl
from dataclasses import dataclass

SMTP, IMAP, POP3, SIEVE, HTTP = "smtp", "imap", "pop3", "sieve", "http"
PROTOCOLS = {25: SMTP, 465: SMTP, 587: SMTP, 143: IMAP, 993: IMAP, 110: POP3, 995: POP3,
             4190: SIEVE, 443: HTTP}
TLS_FIRST = (465, 993, 995, 443)

QUIT_TIMEOUT = 2.0
"""Timeout for the reply to the last command, in seconds."""

_LAST_LINE = {SMTP: r"\d{3}(?!-)", IMAP: r"\* (OK|BYE|PREAUTH)|a ", POP3: r"[+-]",
              SIEVE: r"OK|NO|BYE"}
_SUCCESS = re.compile(r"220|[a*] OK|\+OK|OK")
_CAPABILITIES = {SMTP: ("EHLO localhost.localdomain", _LAST_LINE[SMTP]),
                 IMAP: ("a CAPABILITY", "a "), POP3: ("CAPA", r"\.|-ERR"),
                 SIEVE: ("CAPABILITY", _LAST_LINE[SIEVE])}
"""The command that lists the capabilities, and the last line of its reply."""
_START_TLS = {SMTP: "STARTTLS", IMAP: "a STARTTLS", POP3: "STLS", SIEVE: "STARTTLS"}
_QUIT = {SMTP: "QUIT", IMAP: "a LOGOUT", POP3: "QUIT", SIEVE: "LOGOUT"}


@dataclass
class Handshake:
    """What a server has presented. A part that it has not presented is empty.

    certificate: in DER format.
    error: why the session ended early.
    """

    banner: str = ""
    certificate: bytes = b""
    error: str = ""


def run(address: str, port: int, protocol: str, *, timeout: float, is_tls_first: bool,
        start_tls: bool = True, server_name: str = "", source: str = "") -> Handshake:
    """Connect to a port, and disconnect before any login.

    timeout: for each reply, in seconds.
    start_tls: use STARTTLS if the server offers it.
    server_name: for SNI.
    source: the client's address.
    """
    result = Handshake()
    try:
        with contextlib.ExitStack() as stack:
            connection = stack.enter_context(socket.create_connection(
                (address, port), timeout, (source, 0) if source else None))
            if not is_tls_first:
                result.banner = _reply(connection, _LAST_LINE[protocol])[-1]
            if is_tls_first or start_tls and _start_tls(connection, protocol):
                connection = secure = stack.enter_context(
                    tls_context().wrap_socket(connection, server_hostname=server_name or None))
                result.certificate = secure.getpeercert(True) or b""
            if protocol != HTTP:
                result.banner = result.banner or _reply(connection, _LAST_LINE[protocol])[-1]
                _quit(connection, protocol)
    except OSError as error:
        result.error = error.strerror or str(error)
    return result


def tls_context() -> ssl.SSLContext:
    """Return a TLS context that accepts any certificate.

    The certificate is issued for the public host name, but the client connects to an address.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


def _start_tls(connection: socket.socket, protocol: str) -> bool:
    """Request TLS if the server offers it, and return True if it agrees. Raises OSError."""
    command, last_line = _CAPABILITIES[protocol]
    connection.sendall(f"{command}\r\n".encode())
    if not re.search(r"\b(STARTTLS|STLS)\b", " ".join(_reply(connection, last_line)).upper()):
        return False
    connection.sendall(f"{_START_TLS[protocol]}\r\n".encode())
    return _SUCCESS.match(_reply(connection, _LAST_LINE[protocol])[-1]) is not None


def _quit(connection: socket.socket, protocol: str) -> None:
    """End the session, and wait until the server closes it. Raises OSError."""
    connection.settimeout(QUIT_TIMEOUT)
    connection.sendall(f"{_QUIT[protocol]}\r\n".encode())
    with connection.makefile("rb") as stream:
        stream.read(1 << 16)


def _reply(connection: socket.socket, last_line: str) -> list[str]:
    """Return the lines of a reply. Raises OSError."""
    lines = []
    with connection.makefile("rb", buffering=0) as stream:
        while line := stream.readline(4096).decode("utf-8", "replace"):
            lines.append(line.strip())
            if re.match(last_line, line):
                return lines
    raise ConnectionResetError("the server closes the connection")
