# SPDX-License-Identifier: GPL-2.0-or-later
"""A mail relay and a webhook on loopback, with certificates of a test CA."""

from __future__ import annotations

import base64
import contextlib
import email.policy
import http.client
import json
import socket
import ssl
import subprocess
import threading

import this_host


def make_certificates(directory):
    """Write ca.pem, and return a server's TLS context whose certificate is for 127.0.0.1."""
    this_host.require("openssl")
    request = ["openssl", "req", "-x509", "-nodes", "-days", "2", "-newkey", "ec", "-pkeyopt",
               "ec_paramgen_curve:prime256v1"]
    for options in ("-subj /CN=ca -keyout ca.key -out ca.pem -addext keyUsage=keyCertSign",
                    "-subj /CN=server -keyout server.key -out server.pem -CA ca.pem -CAkey ca.key "
                    "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"):
        subprocess.run(request + options.split(), cwd=directory, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "server.pem", directory / "server.key")
    return context


class Server:
    """A server that calls talk() for one connection at a time, until the context ends."""

    def __init__(self, context, host="127.0.0.1"):
        self._context = context
        self._listener = socket.create_server(
            (host, 0), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
        self.port = self._listener.getsockname()[1]
        self.address = f"[{host}]:{self.port}" if ":" in host else f"{host}:{self.port}"
        self._thread = threading.Thread(target=self._accept, daemon=True)

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *exception):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._thread.join()
        self._listener.close()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                self._use(self._listener.accept()[0])
                with contextlib.suppress(OSError):
                    self.talk()
                self.file.close()
                self.connection.close()

    def _use(self, connection):
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.connection, self.file = connection, connection.makefile("rb")

    def start_tls(self):
        self.file.close()
        self._use(self._context.wrap_socket(self.connection, server_side=True))

    def send_line(self, text):
        self.connection.sendall(f"{text}\r\n".encode())


class Trickler(Server):
    """A server that repeats the first banner line forever, so that no single read times out."""

    def talk(self):
        while True:
            self.send_line("220-wait")


class Relay(Server):
    """An SMTP relay that records commands, logins and messages.

    tls: "starttls", "implicit", "broken" or "". replies: fixed replies, by command prefix.
    commands: pairs of the line and True if it came over TLS. logins: pairs of user and password.
    """

    def __init__(self, context, tls="starttls", auth="PLAIN LOGIN", replies=(), **options):
        super().__init__(context, **options)
        self._tls, self._auth, self._replies = tls, auth, dict(replies)
        self.commands, self.logins, self.messages = [], [], []

    def talk(self):
        if self._tls == "implicit":
            self.start_tls()
        self.send_line(self._replies.get("banner", "220 relay.example ESMTP"))
        while line := self.file.readline().decode().strip():
            self.commands.append((line, isinstance(self.connection, ssl.SSLSocket)))
            verb = line.split()[0].upper()
            reply = next((reply for start, reply in self._replies.items()
                          if line.upper().startswith(start.upper())), None)
            if reply:
                self.send_line(reply)
            elif verb == "EHLO":
                self.send_line("250-relay.example\r\n" + "250-STARTTLS\r\n" * bool(self._tls)
                               + f"250 AUTH {self._auth}")
            elif verb == "STARTTLS":
                self.send_line("220 go on")
                if self._tls == "broken":
                    return
                self.start_tls()
            elif verb == "AUTH":
                self._log_in(line.split())
            elif verb == "DATA":
                self._receive()
            elif verb != "QUIT":        # a client must not wait for that reply
                self.send_line("250 ok")

    def _log_in(self, words):
        if words[1] == "PLAIN":
            login = base64.b64decode(words[2]).decode().split("\0")[1:]
        else:
            login = []
            for _ in range(2):
                self.send_line("334 ")
                login.append(base64.b64decode(self.file.readline()).decode())
        self.logins.append(login)
        self.send_line("235 ok")

    def _receive(self):
        self.send_line("354 go on")
        lines = [line.removeprefix(b".") for line in iter(self.file.readline, b".\r\n")]
        self.messages.append(email.message_from_bytes(b"".join(lines).replace(b"\r\n", b"\n"),
                                                      policy=email.policy.default))
        self.send_line(self._replies.get("end", "250 queued"))


class Webhook(Server):
    """A webhook that records the request line, the headers and the JSON body of each request.

    head: the status and the headers of its response.
    """

    def __init__(self, context, head="200 OK", body="ok"):
        super().__init__(context)
        self._response = f"HTTP/1.1 {head}\r\nContent-Length: {len(body)}\r\n\r\n{body}"
        self.url = f"https://{self.address}/hooks/s3cret-path?key=s3cret-key"
        self.requests = []

    def talk(self):
        self.start_tls()
        if line := self.file.readline().decode().strip():
            headers = http.client.parse_headers(self.file)
            self.requests.append((line, headers,
                                  json.loads(self.file.read(int(headers["Content-Length"])))))
            self.send_line(self._response)
