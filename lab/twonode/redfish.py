#!/usr/bin/python3 -IS
# SPDX-License-Identifier: GPL-2.0-or-later
"""A simulation of the Redfish service of a BMC, with the power functions only.

The tests have no real BMC. This service follows the DMTF standard. It can also simulate faults that
administrators have reported of real BMCs. It needs only the standard library, and no other file of
the lab:

    redfish.py --address A --port P --certificate FILE [--chassis 'PROGRAM WORD...'] [--manners F]

PROGRAM is called like the chassis program of ipmi_sim, with the further arguments ``get power`` (it
prints ``power:1`` or ``power:0``) or ``set power 0|1``. Without it, the power state is a variable.

FILE contains the certificate and its key. F is a JSON object that sets the behaviour; every key is
optional:

========= ==========================================================================================
user      "admin"; password: "password"
basic     Basic authentication: "enabled" and advertised; "unadvertised"; "disabled" (sessions only)
sessions  the maximum number of sessions (8)
systems   names of the systems (["1"]); only the first has a power state
allowed   the accepted reset types; info: true lists them in @Redfish.ActionInfo
delay     seconds before each reply
off_takes seconds from the command until the power is off
ignore_on seconds after a power-off in which an "on" is acknowledged and ignored
obeys     false: reports success for a command, and does nothing
conflict  409 or 400: the status if the node already has the requested power state
slash     true: redirects to the same address with a slash at its end
closes    "said" or "silent": closes the connection after each reply, with or without a header
vices     kind of request -> the behaviour at its first, second, ... use; the last one repeats.
          Kinds: "read" (the system), "order", "any". null: normal; a text: that PowerState;
          a number: that status; or a list with one of "cut", "hang", "empty", "garbage", "endless"
========= ==========================================================================================
"""

from __future__ import annotations

import base64
import json
import shlex
import ssl
import subprocess
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from socketserver import TCPServer
from typing import Any, NamedTuple

ROOT = "/redfish/v1"
SESSIONS = f"{ROOT}/SessionService/Sessions"
ORDERS = {"On": True, "ForceOn": True, "ForceOff": False}

MANNERS: dict[str, Any] = {
    "user": "admin", "password": "password", "basic": "enabled", "sessions": 8, "systems": ["1"],
    "allowed": ["On", "ForceOff", "GracefulShutdown", "ForceRestart"], "info": False, "delay": 0.0,
    "off_takes": 0.0, "ignore_on": 0.0, "obeys": True, "conflict": 0, "slash": False, "closes": "",
    "vices": {}}


class Request(NamedTuple):
    """A handled request, with its connection and status."""

    connection: int
    method: str
    path: str
    status: int


class Cut(Exception):
    """The connection must be closed without a reply."""


class Service(ThreadingHTTPServer):
    """The service. Tests may read its attributes, and change `manners`, while it runs."""

    daemon_threads = True

    def __init__(self, address: str, port: int, certificate: str, manners: dict[str, Any],
                 chassis: str = "") -> None:
        """Listen. Port 0 selects a free port (`server_port`). manners: see the module."""
        self.manners = {**MANNERS, **manners}
        self.requests: list[Request] = []
        self.orders: list[str] = []
        self.tokens: set[str] = set()
        self.hangs = threading.Event()          # set when a request hangs
        self.released = threading.Event()       # set it to release all hanging requests
        self._asked: dict[str, int] = {}
        self._chassis = shlex.split(chassis)
        self._on = True
        self._due: tuple[float, bool] | None = None
        self._off_since = 0.0
        self._lock = threading.Lock()
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._context.load_cert_chain(certificate)
        super().__init__((address, port), Handler)

    def server_bind(self) -> None:
        """Bind the socket without a DNS lookup of the host name."""
        TCPServer.server_bind(self)
        self.server_name = str(self.server_address[0])
        self.server_port = int(self.server_address[1])

    def get_request(self) -> tuple[Any, Any]:
        """Return the next connection. Its thread does the TLS handshake."""
        plain, address = super().get_request()
        return self._context.wrap_socket(plain, server_side=True,
                                         do_handshake_on_connect=False), address

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Ignore clients that disconnect or reject the certificate."""

    @property
    def is_on(self) -> bool:
        """Return True if the power is on."""
        if self._chassis:
            result = subprocess.run([*self._chassis, "get", "power"], check=True, encoding="utf-8",
                                    stdout=subprocess.PIPE)
            return "power:1" in result.stdout
        with self._lock:
            if self._due is not None and time.monotonic() >= self._due[0]:
                self._on, self._due = self._due[1], None
                self._off_since = 0.0 if self._on else time.monotonic()
            return self._on

    def switch(self, on: bool) -> None:
        """Switch the power as this service does."""
        self.orders.append("on" if on else "off")
        if not self.manners["obeys"] \
                or on and time.monotonic() < self._off_since + self.manners["ignore_on"]:
            return
        if self._chassis:
            subprocess.run([*self._chassis, "set", "power", str(int(on))], check=True,
                           stdout=subprocess.DEVNULL)
            return
        with self._lock:
            self._due = (time.monotonic() + (0 if on else self.manners["off_takes"]), on)

    def vice(self, kind: str) -> Any:
        """Return the configured replacement for a reply, or None."""
        planned = self.manners["vices"].get(kind, [])
        with self._lock:
            number = self._asked.get(kind, 0)
            self._asked[kind] = number + 1
        return planned[min(number, len(planned) - 1)] if planned else None


class Handler(BaseHTTPRequestHandler):
    """Handles the requests of one connection."""

    server: Service
    protocol_version = "HTTP/1.1"
    timeout = 60

    def log_message(self, format: str, *words: Any) -> None:
        """Log nothing; see `Service.requests`."""

    def do_GET(self) -> None:
        """Answer any request."""
        manners = self.server.manners
        content = self.rfile.read(int(self.headers.get("Content-Length") or 0))
        self.server.released.wait(manners["delay"])
        try:
            if not self._fall(self.server.vice("any")):
                self._answer_to(json.loads(content or b"{}"))
        except Cut:
            self.close_connection = True

    do_POST = do_DELETE = do_GET

    def _answer_to(self, content: dict[str, Any]) -> None:
        manners = self.server.manners
        path = self.path.rstrip("/")
        if manners["slash"] and path == self.path:
            self._say(308, headers={"Location": f"{path}/"})
        elif path == ROOT:
            self._say(200, {"Systems": {"@odata.id": f"{ROOT}/Systems"},
                            "Links": {"Sessions": {"@odata.id": SESSIONS}}})
        elif path == SESSIONS and self.command == "POST":
            self._begin_session(content)
        elif not self._is_let_in():
            advertised = {"WWW-Authenticate": 'Basic realm="RedfishService"'}
            self._refuse(401, "The authentication credentials included with this request are "
                         "missing or invalid.", advertised if manners["basic"] == "enabled" else {})
        elif self.command == "DELETE":
            self.server.tokens.discard(path.rpartition("/")[2])
            self._say(204)
        elif path == f"{ROOT}/Systems":
            self._say(200, {"Members": [{"@odata.id": f"{path}/{name}"}
                                        for name in manners["systems"]]})
        else:
            self._answer_about_system(path, content)

    def _answer_about_system(self, path: str, content: dict[str, Any]) -> None:
        manners = self.server.manners
        name = (path.split("/") + [""] * 5)[4]
        system = f"{ROOT}/Systems/{name}"
        if name not in manners["systems"] or not path.startswith(system):
            self._refuse(404, f"The resource at the URI {path} was not found.")
        elif path.endswith("/ResetActionInfo"):
            self._say(200, {"Parameters": [{"Name": "ResetType",
                                            "AllowableValues": manners["allowed"]}]})
        elif path.endswith("/ComputerSystem.Reset"):
            vice = self.server.vice("order")
            if not self._fall(vice):
                self._order(name, str(content.get("ResetType")))
        else:
            vice = self.server.vice("read")
            if self._fall(vice):
                return
            action = {"target": f"{system}/Actions/ComputerSystem.Reset"}
            action.update({"@Redfish.ActionInfo": f"{system}/ResetActionInfo"} if manners["info"]
                          else {"ResetType@Redfish.AllowableValues": manners["allowed"]})
            is_on = name != manners["systems"][0] or self.server.is_on
            self._say(200, {
                "@odata.type": "#ComputerSystem.v1_13_0.ComputerSystem", "Id": name,
                "PowerState": vice if isinstance(vice, str) else "On" if is_on else "Off",
                "Actions": {"#ComputerSystem.Reset": action}})

    def _order(self, system: str, kind: str) -> None:
        manners = self.server.manners
        if kind not in manners["allowed"] or kind not in ORDERS:
            self._refuse(400, f"The value {kind} for the parameter ResetType is not in the list of "
                         "acceptable values.")
        elif system != manners["systems"][0]:
            self.server.orders.append(f"{kind} to {system}")
            self._say(204)
        elif manners["conflict"] and self.server.is_on == ORDERS[kind]:
            self._refuse(manners["conflict"], "Server is already powered "
                         f"{'ON' if ORDERS[kind] else 'OFF'}.")
        else:
            self.server.switch(ORDERS[kind])
            self._say(204)

    def _begin_session(self, content: dict[str, Any]) -> None:
        manners = self.server.manners
        if [content.get(name) for name in ("UserName", "Password")] != [
                manners["user"], manners["password"]]:
            self._refuse(401, "The authentication credentials are invalid.")
        elif len(self.server.tokens) >= manners["sessions"]:
            self._refuse(503, "The maximum number of user sessions is reached.")
        else:
            token = f"token-{len(self.server.requests)}"
            self.server.tokens.add(token)
            self._say(201, {}, {"X-Auth-Token": token, "Location": f"{SESSIONS}/{token}"})

    def _is_let_in(self) -> bool:
        manners = self.server.manners
        wanted = base64.b64encode(f"{manners['user']}:{manners['password']}".encode()).decode()
        return self.headers.get("X-Auth-Token") in self.server.tokens or (
            manners["basic"] != "disabled"
            and self.headers.get("Authorization") == f"Basic {wanted}")

    def _fall(self, vice: Any) -> bool:
        """Simulate a fault of the BMC. Return True if that replaces the reply."""
        if isinstance(vice, int):
            self._refuse(vice, "The service is temporarily unavailable.")
        elif vice == ["empty"]:
            self._say(200)
        elif vice == ["garbage"]:
            self.wfile.write(b"\x15\x03\x01 is no HTTP\r\n\r\n")
            raise Cut
        elif vice == ["endless"]:
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
            while not self.server.released.is_set():
                self.wfile.write(b" " * 65536)
        elif vice == ["hang"]:
            self.server.hangs.set()
            self.server.released.wait()
            raise Cut
        elif vice == ["cut"]:
            raise Cut
        else:
            return False
        return True

    def _refuse(self, status: int, message: str, headers: dict[str, str] = {}) -> None:
        self._say(status, {"error": {"message": "See @Message.ExtendedInfo.",
                                     "@Message.ExtendedInfo": [{"Message": message}]}}, headers)

    def _say(self, status: int, content: dict[str, Any] | None = None,
             headers: dict[str, str] = {}) -> None:
        data = b"" if content is None else json.dumps(content).encode()
        self.server.requests.append(
            Request(self.client_address[1], self.command, self.path, status))
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(data)))
        if self.server.manners["closes"] == "said":
            self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(data)
        if self.server.manners["closes"]:
            self.close_connection = True


def main(arguments: list[str]) -> int:
    """Serve until killed."""
    given = dict(zip(arguments[::2], arguments[1::2]))
    manners = {}
    if "--manners" in given:
        with open(given["--manners"]) as file:
            manners = json.load(file)
    service = Service(given["--address"], int(given["--port"]), given["--certificate"], manners,
                      given.get("--chassis", ""))
    print("ready", flush=True)
    service.serve_forever()
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
