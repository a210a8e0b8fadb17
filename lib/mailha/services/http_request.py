# SPDX-License-Identifier: GPL-2.0-or-later
"""Send an HTTP request to a local service, with one deadline for the whole exchange.

This does not use http.client, which imports ssl and email. With that import, BlueMind's monitor
cost 2.4 times the CPU of a Filesystem monitor, and the limit is 2 (bench/monitor). http.client also
restarts its timeout with every byte received, and does not support unix sockets.
"""

from __future__ import annotations

import io
from typing import Any, Callable

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.sockets import ClientSocket, ConnectionFailed, Endpoint, describe

MAX_RESPONSE_SIZE = 1 << 18
"""The usual size limit in bytes. A mail server's longest response is about 1,200 bytes."""

MAX_HEADERS = 100


class InvalidHttpResponse(errors.Failed):
    """The response is not valid HTTP, or it is too long."""

    def __init__(self, reason: str = "the response is too long or malformed") -> None:
        super().__init__(reason)


def send(machine: Machine, endpoint: Endpoint, request: str, timeout: float, *, headers: str = "",
         content: bytes = b"", limit: int = MAX_RESPONSE_SIZE) -> tuple[int, bytes]:
    """Send a request such as "GET /state", and return the status and body of the response.

    headers: additional header lines, each ending with CRLF.
    timeout: the timeout for the whole exchange, in seconds.
    limit: the maximum size of the response, in bytes.

    Raises ConnectionFailed or InvalidHttpResponse.
    """
    deadline = machine.clock.monotonic() + max(0.05, timeout)

    def time_left() -> float:
        seconds = deadline - machine.clock.monotonic()
        if seconds <= 0:
            raise ConnectionFailed(f"{describe(endpoint)} timed out after {timeout:.3g} s",
                                   "timeout")
        return seconds

    head = (f"{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}"
            f"Content-Length: {len(content)}\r\n\r\n")
    with machine.sockets.connect(endpoint, time_left()) as connection:
        connection.send(head.encode("ascii") + content, time_left())
        try:
            return _parse(io.BufferedReader(_ResponseStream(connection, time_left, limit)), limit)
        except EOFError:
            raise ConnectionFailed(f"{describe(endpoint)} closed the connection before the "
                                   "response was complete", "closed") from None
        except ValueError:
            raise InvalidHttpResponse() from None


def _parse(stream: io.BufferedReader, limit: int) -> tuple[int, bytes]:
    """Return the status and the body. Raises EOFError, ValueError or InvalidHttpResponse."""
    status = 100
    while status == 100:        # "Continue" precedes the final response
        line = _read_line(stream)
        version, code, *_ = *line.split(), b"", b""
        if not version.startswith(b"HTTP/1.") or not code.isdigit():
            text = errors.one_line(line[:60].decode("utf-8", "replace"))
            raise InvalidHttpResponse(f"the response begins with '{text}'")
        status, headers = int(code), _read_headers(stream)
    if headers.get(b"transfer-encoding") == b"chunked":     # RFC 9112, section 7.1
        body = b""
        while size := int(_read_line(stream).partition(b";")[0], 16):
            body += _read_exactly(stream, size, limit)
            _read_line(stream)
        return status, body
    length = headers.get(b"content-length", b"")
    return status, _read_exactly(stream, int(length), limit) if length.isdigit() else stream.read()


def _read_headers(stream: io.BufferedReader) -> dict[bytes, bytes]:
    """Return the header fields, with names and values in lower case."""
    headers: dict[bytes, bytes] = {}
    for _ in range(MAX_HEADERS):
        line = _read_line(stream)
        if not line:
            return headers
        name, _colon, value = line.lower().partition(b":")
        headers[name.strip()] = value.strip()
    raise InvalidHttpResponse()


def _read_line(stream: io.BufferedReader) -> bytes:
    line = stream.readline()
    if not line.endswith(b"\n"):
        raise EOFError
    return line.rstrip(b"\r\n")


def _read_exactly(stream: io.BufferedReader, size: int, limit: int) -> bytes:
    if not 0 <= size <= limit:
        raise InvalidHttpResponse()
    data = stream.read(size)
    if len(data) < size:
        raise EOFError
    return data


class _ResponseStream(io.RawIOBase):
    """Reads from a connection, and enforces a deadline and a size limit."""

    def __init__(self, connection: ClientSocket, time_left: Callable[[], float], limit: int
                 ) -> None:
        self._limit = limit
        self._connection = connection
        self._time_left = time_left
        self._size = 0

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        received = self._connection.receive(len(buffer), self._time_left())
        self._size += len(received)
        if self._size > self._limit:
            raise InvalidHttpResponse()
        buffer[:len(received)] = received
        return len(received)
