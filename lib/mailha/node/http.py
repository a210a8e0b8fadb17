# SPDX-License-Identifier: GPL-2.0-or-later
"""Ask a mail service over HTTP on this node. http.client would cost each monitor 15 ms to load."""

from __future__ import annotations

from typing import Callable, NamedTuple

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.sockets import ClientSocket, ConnectionFailed, Endpoint

LARGEST = 1 << 18
"""Bytes of an answer; the longest that is asked for has some 1,200."""

MOST_HEADERS = 100

# Returns how many seconds are left.
Left = Callable[[], float]


class NotUnderstood(errors.Failed):
    """What answers does not speak HTTP, or says more than any of our services would."""


class Answer(NamedTuple):
    """The status of an answer, such as 200, and its body."""

    status: int
    body: bytes


def ask(machine: Machine, endpoint: Endpoint, request: str, timeout: float, *, headers: str = "",
        content: bytes = b"") -> Answer:
    """Make a request, such as "GET /state", and return the answer whatever its status.

    headers: further ones, each with its line end. timeout: seconds for all of it. Raises
    ConnectionFailed and NotUnderstood.
    """
    deadline = machine.clock.monotonic() + timeout

    def left() -> float:
        return max(0.05, deadline - machine.clock.monotonic())

    head = (f"{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}"
            f"Content-Length: {len(content)}\r\n\r\n")
    with machine.sockets.connect(endpoint, left()) as connection:
        connection.send(head.encode("ascii") + content, left())
        status, fields = _head(connection, left)
        while status == 100:
            status, fields = _head(connection, left)
        if fields.get(b"transfer-encoding", b"").lower() == b"chunked":
            return Answer(status, _chunks(connection, left))
        length = fields.get(b"content-length", b"")
        return Answer(status, _bytes(connection, left, int(length[:9]) if length.isdigit()
                                     else None))


def _head(connection: ClientSocket, left: Left) -> tuple[int, dict[bytes, bytes]]:
    """Return the status of an answer, and its headers by their names in lower case."""
    line = connection.receive_line(left())
    status = line.split(b" ")[1:2]
    if not line.startswith(b"HTTP/1.") or not status or not status[0].isdigit():
        raise NotUnderstood(f"it says '{errors.plain(line[:60].decode('utf-8', 'replace'))}'")
    headers: dict[bytes, bytes] = {}
    for _ in range(MOST_HEADERS):
        line = connection.receive_line(left())
        if not line:
            return int(status[0]), headers
        name, _, value = line.partition(b":")
        headers[name.strip().lower()] = value.strip()
    raise _damaged()


def _chunks(connection: ClientSocket, left: Left) -> bytes:
    """Return a body that comes in chunks (RFC 9112, 7.1), without what may follow the last one."""
    body = b""
    while True:
        try:
            count = int(connection.receive_line(left()).partition(b";")[0], 16)
        except ValueError:
            raise _damaged() from None
        if count == 0:
            return body
        if not 0 < count <= LARGEST - len(body):
            raise _damaged()
        body += _bytes(connection, left, count)
        connection.receive_line(left())


def _bytes(connection: ClientSocket, left: Left, count: int | None) -> bytes:
    """Return count bytes, or all up to the end if count is None."""
    body = b""
    while count is None or len(body) < count:
        if max(len(body), count or 0) > LARGEST:
            raise _damaged()
        piece = connection.receive(16384 if count is None else count - len(body), left())
        if not piece:
            if count is None:
                break
            raise ConnectionFailed("the answer ended before it was complete", "closed")
        body += piece
    return body


def _damaged() -> NotUnderstood:
    return NotUnderstood("its answer is too long or damaged")
