# SPDX-License-Identifier: GPL-2.0-or-later
"""The control socket of the sender, config-sync's process on the active node. Only for root.

A request is one line of JSON with the key "do". The reply is one line of JSON that contains either
"done", or "error" and "remedy". The exception is "monitor", whose reply is a code and a reason in
plain text. An update does not restart the sender, so a client may talk to one of another release.
"""

from __future__ import annotations

import json
import os
import socket
import threading
from contextlib import suppress
from typing import Any, Callable, Iterator, Mapping, Union

from mailha.common import errors
from mailha.node import files, sockets
from mailha.node.machine import Machine
from mailha.sync.settings import SyncPlaces

MAX_REQUEST = 1 << 20
REQUEST_TIMEOUT = 10.0
"""Time allowed for a client to send its request, in seconds."""

Handler = Callable[[Mapping[str, Any]], Union[Mapping[str, Any], str]]


class NoSender(errors.Failed):
    """No sender is running for this resource on this node."""


class SenderUnresponsive(errors.Failed):
    """The sender accepted the request but did not reply in time."""


class ControlServer:
    """The sender's end of the socket. It serves each connection in a separate thread.

    handlers: the handler for each request name. A handler takes the request, and either returns the
        reply or raises errors.MailhaError.
    Raises errors.Failed if the socket cannot be created.
    """

    def __init__(self, path: str, handlers: Mapping[str, Handler]) -> None:
        self._handlers = handlers
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_CLOEXEC)
        try:
            if os.path.lexists(path):
                os.unlink(path)
            # Only root can enter the directory, so the socket is safe before the chmod.
            sockets.bind(self._listener, path)
            os.chmod(path, 0o600)
            self._listener.listen()
        except OSError as error:
            self._listener.close()
            raise errors.Failed(f"cannot create the socket {path}: {error.strerror}") from None
        threading.Thread(target=self._serve, daemon=True).start()

    def close(self) -> None:
        """Stop accepting connections."""
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)       # wakes the thread in accept()
        self._listener.close()

    def _serve(self) -> None:
        while True:
            try:
                connection = self._listener.accept()[0]
            except OSError:
                return
            try:
                threading.Thread(target=self._handle, args=(connection,), daemon=True).start()
            except RuntimeError:        # no new thread can be started at the moment
                self._handle(connection)

    def _handle(self, connection: socket.socket) -> None:
        """Answer one request."""
        try:
            with connection, connection.makefile("rb") as lines:
                connection.settimeout(REQUEST_TIMEOUT)
                answer = self._answer(lines.readline(MAX_REQUEST))
                connection.sendall(answer.encode() if isinstance(answer, str) else _encode(answer))
        except OSError:
            pass            # the client has disconnected

    def _answer(self, line: bytes) -> Mapping[str, Any] | str:
        try:
            request = json.loads(line)
            answer = self._handlers[request["do"]](request)
            return answer if isinstance(answer, str) else {**answer, "done": True}
        except errors.MailhaError as error:
            return {"error": error.reason, "remedy": error.remedy}
        except (ValueError, TypeError, KeyError) as error:
            return {"error": f"the sender does not understand the request: {error}",
                    "remedy": "restart the resource after an upgrade"}


def query(machine: Machine, resource: str, request: Mapping[str, Any], timeout: float
          ) -> dict[str, Any]:
    """Send a request to the local sender of a resource, and return its reply.

    Raises NoSender, SenderUnresponsive, or errors.Failed with the sender's error.
    """
    for line in _request_reply_lines(machine, resource, request, timeout):
        answer: dict[str, Any] = json.loads(line)
        if "error" in answer:
            raise errors.Failed(str(answer["error"]), remedy=str(answer.get("remedy", "")))
        return answer
    raise NoSender(f"the sender of {resource} has just exited")


def query_monitor(machine: Machine, resource: str, timeout: float) -> tuple[int, str]:
    """Return the monitor's exit code and reason. Raises NoSender or SenderUnresponsive."""
    for line in _request_reply_lines(machine, resource,
                                     {"do": "monitor", "timeout": timeout * 0.8}, timeout):
        code, _, reason = os.fsdecode(line).strip().partition(" ")
        if not code.isdigit():
            raise SenderUnresponsive("the sender's reply is invalid")
        return int(code), reason
    raise NoSender("the sender has just exited")


def _request_reply_lines(machine: Machine, resource: str, request: Mapping[str, Any], timeout: float
                         ) -> Iterator[bytes]:
    """Yield the lines of the sender's reply. Raises NoSender or SenderUnresponsive."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_CLOEXEC) as connection:
        connection.settimeout(timeout)
        try:
            sockets.connect_unix(connection, machine.root + SyncPlaces(resource).control)
            connection.sendall(_encode(request))
        except OSError as error:
            raise NoSender(f"no sender is running for {resource} on this node: {error.strerror}",
                           remedy="run the command on the node where the resource is started"
                           ) from None
        try:
            with connection.makefile("rb") as lines:
                yield from lines
        except socket.timeout:
            raise SenderUnresponsive(
                f"the sender of {resource} did not respond within {timeout:g} s") from None
        except OSError:
            return              # the sender has exited; the caller reports that


def sender_pid(machine: Machine, resource: str) -> int:
    """Return the pid of a resource's sender, or 0 if none is running.

    The kernel reports which process holds the sender's lock.
    Raises errors.Failed if that query fails.
    """
    path = SyncPlaces(resource).sender_lock
    try:
        return files.lock_holder(machine.root + path) or 0
    except OSError as error:
        raise errors.Failed(f"cannot query the lock {path}: {error.strerror}") from None


def _encode(message: Mapping[str, Any]) -> bytes:
    return json.dumps(message).encode("ascii") + b"\n"
