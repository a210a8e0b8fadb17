# SPDX-License-Identifier: GPL-2.0-or-later
"""Send an HTTP request to a local service, with one deadline for the whole exchange.

http.client parses the response. The connection comes from machine.sockets, because HTTPConnection
does not support unix sockets and restarts its timeout with every byte received.
"""

from __future__ import annotations

import io
from typing import Any, Callable

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.sockets import ClientSocket, ConnectionFailed, Endpoint, describe

MAX_RESPONSE_SIZE = 1 << 18
"""The size limit in bytes. The longest response that an agent expects is about 1,200 bytes."""


class InvalidHttpResponse(errors.Failed):
    """The response is not valid HTTP, or it is too long."""

    def __init__(self, reason: str = "the response is too long or malformed") -> None:
        super().__init__(reason)


def send(machine: Machine, endpoint: Endpoint, request: str, timeout: float, *, headers: str = "",
         content: bytes = b"") -> tuple[int, bytes]:
    """Send a request such as "GET /state", and return the status and body of the response.

    headers: additional header lines, each ending with CRLF.
    timeout: the timeout for the whole exchange, in seconds.

    Raises ConnectionFailed or InvalidHttpResponse.
    """
    # Imported here because it takes 15 ms or more, and most monitors send no HTTP request.
    import http.client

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
        stream = _ResponseStream(connection, time_left)
        try:
            with http.client.HTTPResponse(stream) as response:  # type: ignore[arg-type]
                response.begin()
                if (response.length or 0) > MAX_RESPONSE_SIZE:
                    raise InvalidHttpResponse()
                # http.client does not report a connection that is closed within the headers, or
                # before Content-Length is reached, so check both here. response.length is the
                # number of bytes still missing.
                if not stream.at_end:
                    body = response.read(MAX_RESPONSE_SIZE)
                    if not response.length:
                        return response.status, body
        except (http.client.HTTPException, ValueError) as error:
            if not stream.at_end:
                if isinstance(error, http.client.BadStatusLine):
                    line = errors.one_line(str(error).strip()[:60])
                    raise InvalidHttpResponse(f"the response begins with '{line}'") from None
                raise InvalidHttpResponse() from None
    raise ConnectionFailed(f"{describe(endpoint)} closed the connection before the response was "
                           "complete", "closed")


class _ResponseStream(io.RawIOBase):
    """Adapts a connection for HTTPResponse, and enforces a deadline and MAX_RESPONSE_SIZE.

    at_end: True after the server has closed the connection.
    """

    def __init__(self, connection: ClientSocket, time_left: Callable[[], float]) -> None:
        self._connection = connection
        self._time_left = time_left
        self._size = 0
        self.at_end = False

    def makefile(self, mode: str) -> io.BufferedReader:
        return io.BufferedReader(self)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        received = self._connection.receive(len(buffer), self._time_left())
        self.at_end = not received
        self._size += len(received)
        if self._size > MAX_RESPONSE_SIZE:
            raise InvalidHttpResponse()
        buffer[:len(received)] = received
        return len(received)
