# SPDX-License-Identifier: GPL-2.0-or-later
"""Talk to a running sender, over a socket that only root can use.

A request is one line of JSON with "do", and so is the answer, with "done" or with "error" (and
"remedy"). "monitor" alone is answered by a code and a reason in plain text, as release 0.1.0 does:
an update restarts no sender. That release also sends lines before the last, with its progress.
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
from mailha.sync.settings import Places

LONGEST_REQUEST = 1 << 20
REQUEST_TIMEOUT = 10.0
"""Seconds in which a client has to send its request."""

Handler = Callable[[Mapping[str, Any]], Union[Mapping[str, Any], str]]


class NoSender(errors.Failed):
    """No sender of this resource runs on this node."""


class SilentSender(errors.Failed):
    """The sender took the question and did not answer in time."""


class Server:
    """The sender's end, which answers each connection in a thread of its own.

    handlers: what can be asked for; each gets the request, returns the answer, and raises
    errors.MailhaError. Raises errors.Failed if the socket cannot be made.
    """

    def __init__(self, path: str, handlers: Mapping[str, Handler]) -> None:
        self._handlers = handlers
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_CLOEXEC)
        try:
            if os.path.lexists(path):
                os.unlink(path)
            # The directory is root's alone, so nobody is quicker than the mode.
            sockets.bind(self._listener, path)
            os.chmod(path, 0o600)
            self._listener.listen()
        except OSError as error:
            self._listener.close()
            raise errors.Failed(f"cannot make the socket {path}: {error.strerror}") from None
        threading.Thread(target=self._serve, daemon=True).start()

    def close(self) -> None:
        """Take no more connections."""
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)       # wakes the thread that waits for one
        self._listener.close()

    def _serve(self) -> None:
        while True:
            try:
                connection = self._listener.accept()[0]
            except OSError:
                return
            try:
                threading.Thread(target=self._talk, args=(connection,), daemon=True).start()
            except RuntimeError:        # the node can start no more processes at the moment
                self._talk(connection)

    def _talk(self, connection: socket.socket) -> None:
        """Answer one request."""
        try:
            with connection, connection.makefile("rb") as lines:
                connection.settimeout(REQUEST_TIMEOUT)
                answer = self._answer(lines.readline(LONGEST_REQUEST))
                connection.sendall(answer.encode() if isinstance(answer, str) else _encode(answer))
        except OSError:
            pass            # the client has gone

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


def ask(machine: Machine, resource: str, request: Mapping[str, Any], timeout: float
        ) -> dict[str, Any]:
    """Ask the sender of a resource on this node, and return its answer.

    Raises NoSender, SilentSender, and errors.Failed with what the sender says.
    """
    for line in _lines(machine, resource, request, timeout):
        answer: dict[str, Any] = json.loads(line)
        if "error" in answer:
            raise errors.Failed(str(answer["error"]), remedy=str(answer.get("remedy", "")))
        if answer.get("done") is True:
            return answer
    raise NoSender(f"the sender of {resource} has just ended")


def verdict(machine: Machine, resource: str, timeout: float) -> tuple[int, str]:
    """Return a monitor's exit code, and the reason for it. Raises NoSender and SilentSender."""
    for line in _lines(machine, resource, {"do": "monitor", "timeout": timeout * 0.8}, timeout):
        code, _, reason = os.fsdecode(line).strip().partition(" ")
        if not code.isdigit():
            raise SilentSender("the sender gives an answer that cannot be understood")
        return int(code), reason
    raise NoSender("the sender has just ended")


def _lines(machine: Machine, resource: str, request: Mapping[str, Any], timeout: float
           ) -> Iterator[bytes]:
    """Yield what the sender answers, line by line. Raises NoSender and SilentSender."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_CLOEXEC) as connection:
        connection.settimeout(timeout)
        try:
            sockets.connect_unix(connection, machine.root + Places(resource).control)
            connection.sendall(_encode(request))
        except OSError as error:
            raise NoSender(f"no sender of {resource} runs on this node: {error.strerror}",
                           remedy="ask on the node where the resource is started") from None
        try:
            with connection.makefile("rb") as lines:
                yield from lines
        except socket.timeout:
            raise SilentSender(
                f"the sender of {resource} did not answer within {timeout:g} s") from None
        except OSError:
            return              # it ended, and the caller says so


def holder(machine: Machine, resource: str) -> int:
    """Return the pid of the sender of a resource, 0 if none lives.

    The kernel tells who holds the sender's lock, which ends with it. Raises errors.Failed if that
    cannot be found out.
    """
    path = Places(resource).sender_lock
    try:
        return files.holder(machine.root + path) or 0
    except OSError as error:
        raise errors.Failed(f"cannot ask who holds {path}: {error.strerror}") from None


def _encode(message: Mapping[str, Any]) -> bytes:
    return json.dumps(message).encode("ascii") + b"\n"
