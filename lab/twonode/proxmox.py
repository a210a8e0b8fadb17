#!/usr/bin/python3 -IS
# SPDX-License-Identifier: GPL-2.0-or-later
"""A simulation of the Proxmox VE API that fence_pve uses. The virtual machines are lab nodes.

It behaves like Proxmox. A host that does not have the virtual machine replies 500. A stop is a task
that takes a while. A virtual machine on a dead host is neither "stopped" nor "running". The program
needs only the standard library, and no other file of the lab:

    proxmox.py --address A --port P --certificate FILE --manners F

FILE contains the certificate and its key. F is a JSON object, which is read at each request:

========= ==========================================================================================
user      such as "fencing@pve"; password
guests    number -> [name, host, 'PROGRAM WORD...']. The program is called like the chassis program
          of ipmi_sim, with ``get power`` or ``set power 0|1``
dead      hosts that do not respond
saved     the numbers of hibernated machines. They are "stopped", and "start" would resume them
orders    a file, to which each order is added as a line: "start 101"
========= ==========================================================================================
"""

from __future__ import annotations

import json
import shlex
import ssl
import subprocess
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qs

BASE = "/api2/json/"
TICKET = "PVE:lab"
ORDERS = {"start": "1", "stop": "0"}


def chassis(program: str, *words: str) -> str:
    """Query or set the power of a node."""
    return subprocess.run([*shlex.split(program), *words], check=True, encoding="utf-8",
                          stdout=subprocess.PIPE).stdout


class Handler(BaseHTTPRequestHandler):
    """Handles the requests of one connection."""

    protocol_version = "HTTP/1.1"
    manners = ""

    def log_message(self, format: str, *words: Any) -> None:
        """Log nothing."""

    def do_GET(self) -> None:
        """Answer any request."""
        given = self.rfile.read(int(self.headers.get("Content-Length") or 0)).decode()
        with open(self.manners) as file:
            manners = json.load(file)
        status, data = self._answer(manners, self.path[len(BASE):].split("/"), parse_qs(given))
        body = json.dumps({"data": data}).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET

    def _answer(self, manners: dict[str, Any], path: list[str], given: dict[str, list[str]]
                ) -> tuple[int, Any]:
        guests, dead = manners["guests"], manners.get("dead", [])
        saved = manners.get("saved", [])
        if path == ["access", "ticket"]:
            if given != {"username": [manners["user"]], "password": [manners["password"]]}:
                return 401, None
            return 200, {"ticket": TICKET, "CSRFPreventionToken": "lab"}
        if f"PVEAuthCookie={TICKET}" not in self.headers.get("Cookie", ""):
            return 401, None
        hosts = sorted({host for _, host, _ in guests.values()})
        if path == ["nodes"]:
            return 200, [{"node": host, "status": "offline" if host in dead else "online"}
                         for host in hosts]
        host = path[1]
        if host in dead:
            return 595, None        # "No route to host"
        here = {number: guest for number, guest in guests.items() if guest[1] == host}
        if path[2:] == ["qemu"]:
            return 200, [{"vmid": int(number), "name": name,
                          "status": self._status(program, number in saved)}
                         for number, (name, _, program) in here.items()]
        number, order = path[3], path[5]
        if number not in here:
            return 500, None        # "Configuration file ... does not exist"
        program = here[number][2]
        if order == "current":
            return 200, {"vmid": int(number), "status": self._status(program, number in saved)}
        if "orders" in manners:
            with open(manners["orders"], "a") as file:
                print(order, number, file=file)
        if number not in saved:
            chassis(program, "set", "power", ORDERS[order])
        return 200, f"UPID:{host}:{order}:{number}"

    @staticmethod
    def _status(program: str, is_saved: bool) -> str:
        if is_saved:
            return "stopped"
        return "running" if "power:1" in chassis(program, "get", "power") else "stopped"


def main(arguments: list[str]) -> int:
    """Serve until killed."""
    given = dict(zip(arguments[::2], arguments[1::2]))
    Handler.manners = given["--manners"]
    service = ThreadingHTTPServer((given["--address"], int(given["--port"])), Handler)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(given["--certificate"])
    service.socket = context.wrap_socket(service.socket, server_side=True)
    print("ready", flush=True)
    service.serve_forever()
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
