# SPDX-License-Identifier: GPL-2.0-or-later
"""An HTTP request to a local service ends within its timeout, and costs a monitor no import."""

from __future__ import annotations

import contextlib
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Iterator

import pytest

from mailha.node.machine import Machine
from mailha.node.sockets import ConnectionFailed
from mailha.services import http_request

OK = b"HTTP/1.1 200 OK\r\n"


@contextlib.contextmanager
def server(response: bytes, drip: bytes = b"") -> Iterator[tuple[str, int]]:
    """Yield the address of a server that sends the response, then repeats drip every 10 ms."""
    done = threading.Event()

    def serve() -> None:
        with contextlib.suppress(OSError), listener.accept()[0] as connection:
            connection.recv(4096)
            connection.sendall(response)
            while drip and not done.wait(0.01):
                connection.sendall(drip)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(30)
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield listener.getsockname()
        finally:
            done.set()
            thread.join()


def test_status_and_body_are_returned() -> None:
    with server(b"HTTP/1.1 503 Busy\r\nContent-Length: 5\r\n\r\nlater") as address:
        assert http_request.send(Machine(), address, "GET /", 30) == (503, b"later")


@pytest.mark.parametrize("response, drip", [
    (b"HTTP/1.1 200 ", b"x"), (OK + b"Server: ", b"x"), (b"", b"HTTP/1.1 100 Continue\r\n\r\n"),
    (OK + b"Content-Length: 100000\r\n\r\n", b"x"), (OK + b"\r\n", b"x"),
    (OK + b"Transfer-Encoding: chunked\r\n\r\n", b"1\r\nx\r\n")])
def test_server_that_drips_bytes_times_out(response: bytes, drip: bytes) -> None:
    with server(response, drip) as address:
        begin = time.monotonic()
        with pytest.raises(ConnectionFailed) as caught:
            http_request.send(Machine(), address, "GET /", 0.2)
        assert caught.value.cause == "timeout" and time.monotonic() - begin < 10


@pytest.mark.parametrize("response", [
    b"", OK + b"Server: x", OK + b"Content-Length: 5\r\n\r\nab",
    OK + b"Transfer-Encoding: chunked\r\n\r\n5\r\nab"])
def test_truncated_response_is_an_error(response: bytes) -> None:
    with server(response) as address, pytest.raises(ConnectionFailed) as caught:
        http_request.send(Machine(), address, "GET /", 30)
    assert caught.value.cause == "closed"


def test_request_does_not_import_http_client() -> None:
    script = (f"import sys; sys.path.insert(0, {str(Path(http_request.__file__).parents[2])!r})\n"
              "import mailha.products.bluemind.agent, mailha.products.kopano.agent\n"
              "from mailha.node.machine import Machine\n"
              "from mailha.services.http_request import send\n"
              "send(Machine(), ('127.0.0.1', int(sys.argv[1])), 'GET /', 30)\n"
              "sys.exit('http.client' in sys.modules)")
    with server(OK + b"\r\n") as (_, port):
        subprocess.run([sys.executable, "-IS", "-c", script, str(port)], check=True)
