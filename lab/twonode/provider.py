# SPDX-License-Identifier: GPL-2.0-or-later
"""The provider of a rented lab: the outside machine routes an address on request.

It imitates no real provider, only the ways in which one can be late or fail.
"""

from __future__ import annotations

import contextlib
import threading
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Iterator

from twonode.lab import Lab
from twonode.plan import LAN, OUTSIDE_NUMBER

ENDPOINT = (LAN.address(OUTSIDE_NUMBER), 8080)
URL = f"http://{ENDPOINT[0]}:{ENDPOINT[1]}"
TOKEN = "lab-token-5f0c1e"


class Provider:
    """Answers "POST /addresses/ADDRESS" with the body "server=NODE". Each reply quotes the token.

    delay: seconds until a request is carried out and answered, even if its client has gone.
    errors: the HTTP codes with which the next requests are refused.
    is_dead: True if requests are never answered.
    node: where the address is routed, or "".
    requests: the node of each request so far.
    """

    def __init__(self, lab: Lab, address: str) -> None:
        self._lab = lab
        self._address = address
        self._has_ended = threading.Event()
        self.delay = 0.0
        self.errors: list[int] = []
        self.is_dead = False
        self.node = ""
        self.requests: list[str] = []

    def route(self, node: str) -> None:
        """Route the address to a node; for "", to none."""
        if node:
            route = [self._address, "via", self._lab.plan.address(node)]
        else:
            route = ["blackhole", self._address]
        self._lab.client("ip", "route", "replace", *route)
        self.node = node

    def answer(self, path: str, authorization: str, node: str) -> int:
        """Carry out a request, and return its HTTP code."""
        self.requests.append(node)
        if authorization != f"Bearer {TOKEN}":
            return HTTPStatus.UNAUTHORIZED
        if path != f"/addresses/{self._address}" or node not in self._lab.plan.nodes:
            return HTTPStatus.NOT_FOUND
        if self.errors:
            return self.errors.pop(0)
        if self._has_ended.wait(None if self.is_dead else self.delay):
            return HTTPStatus.SERVICE_UNAVAILABLE
        self.route(node)
        return HTTPStatus.OK

    @contextlib.contextmanager
    def serving(self) -> Iterator[Provider]:
        """Accept requests in the lab's network."""
        answer = self.answer

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"])).decode()
                authorization = self.headers.get("Authorization", "")
                code = answer(self.path, authorization, body.removeprefix("server="))
                with contextlib.suppress(OSError):  # the client was killed
                    self.send_response(code)
                    self.end_headers()
                    self.wfile.write(authorization.encode())

        self.route("")
        with self._lab.network():
            server = ThreadingHTTPServer(ENDPOINT, Handler)
        with server:
            threading.Thread(target=server.serve_forever, daemon=True).start()
            try:
                yield self
            finally:
                self._has_ended.set()
                server.shutdown()
