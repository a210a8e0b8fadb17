#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0-or-later
"""A small IPMI 2.0 over LAN server that simulates a BMC with configurable faults.

ipmi_sim simulates only a working BMC, and lacks cipher suite 17. A fence agent must also handle
faulty BMCs and that suite. Run this program in a sandbox:

    bmc_responder.py '{"port": 6231, "ignore_commands": true}'

It prints "ready" and serves until it is killed. It writes one JSON object per event to the file
`log`: power changes, readings, power commands, logins and logouts. Each object has the monotonic
time and the number of datagrams received and sent. Needs python3-cryptography, for AES only.
"""

from __future__ import annotations

import hashlib
import hmac
import heapq
import json
import os
import random
import select
import signal
import socket
import struct
import sys
import time
from typing import Any, Callable, Dict, List, Optional, Tuple

from cryptography.hazmat.backends import default_backend
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

DEFAULTS: Dict[str, Any] = {
    "address": "127.0.0.1", "port": 623, "log": "/tmp/bmc.log",
    "power": True,
    "users": {"admin": ["secret", 4]},     # name: password, highest privilege
    "kg": "",                   # hexadecimal
    "suites": [17, 3],
    "ipmi15": False,            # does not support IPMI 2.0
    "only_ipmi20": False,       # offers no login by IPMI 1.5
    "silent": False,            # never replies
    "echo": False,              # sends each datagram back
    "garbage": False,           # replies with random bytes
    "stop_after": "",           # event after which it stops itself with SIGSTOP
    "forget_after": "",         # event after which it drops its sessions, once
    "reset_after": "",          # event after which it drops them and stops responding, once
    "reset_takes": 1.5,         # seconds for which it does not respond after the reset
    "forget_always": False,     # drops its sessions after every forget_after event
    "ignore_commands": False,   # acknowledges a power command and does nothing
    "off_takes": 0.0,           # seconds from the command until the power is off
    "false_readings": [],       # results of the first readings, whatever the power state is
    "refuse_off_when_off": False,
    "command_code": 0, "command_code_times": 1000000,
    "reading_code": 0, "reading_code_times": 1000000,
    "reading_length": 4,
    "privilege_code": 0, "privilege_code_times": 1000000,
    "slow": 0.0,                # delay of every reply in seconds
    "loss": 0.0, "seed": 1,     # fraction of the datagrams that is lost, in each direction
    "no_room": 0,               # number of logins that find no free session
    "slots": 0,                 # maximum of sessions, including half-open ones; 0: no limit
    "slow_steps": {},           # payload type of a login step -> seconds for which it blocks
    "open_status": {},          # cipher suite -> status with which it refuses the suite
    "ignore_unknown_users": False,
    "capabilities_code": 0, "capabilities_code_times": 1000000,
    "password_bytes": 20,       # length to which it truncates a password
    "last_step_once": False,    # its reply to RAKP 3 is lost, and it ignores a repeated RAKP 3
    "twice": False,             # sends every reply twice
    "ignore_close": False,
}

HASHES: Dict[int, Tuple[Callable[..., Any], int]] = {17: (hashlib.sha256, 16),
                                                     3: (hashlib.sha1, 12)}
"""Cipher suite -> hash function, and the number of digest bytes that are sent."""

ALGORITHMS = {(3, 4, 1): 17, (1, 1, 1): 3}
HEADER = b"\x06\x00\xff\x07"
GUID = bytes(range(16))


class Session:
    """An IPMI session, from the "open session" request on."""

    def __init__(self, number: int, console: int, suite: int, sender: Any) -> None:
        self.number = number
        self.console = console
        self.suite = suite
        self.sender = sender
        self.established = False
        self.sequence = 0
        self.level = 2
        self.k1 = self.k2 = self.sik = b""
        self.proof = b""

    def digest(self, key: bytes, data: bytes) -> bytes:
        """Return the keyed hash of the session's cipher suite."""
        return hmac.new(key, data, HASHES[self.suite][0]).digest()


class Responder:
    """The simulated BMC."""

    def __init__(self, overrides: Dict[str, Any]) -> None:
        unknown = set(overrides) - set(DEFAULTS)
        if unknown:
            raise SystemExit(f"unknown settings: {unknown}")
        self.settings = {**DEFAULTS, **overrides}
        self.power = self.settings["power"]
        self.sessions: Dict[int, Session] = {}
        self.random = random.Random(self.settings["seed"])
        self.timers: List[Tuple[float, int, Callable[[], None]]] = []
        self.timer_count = 0
        self.reset_ends = 0.0
        self.received = self.sent = 0
        self.log = open(self.settings["log"], "a", buffering=1)
        # Load the library now: on a busy machine that takes longer than an agent waits.
        Cipher(algorithms.AES(bytes(16)), modes.CBC(bytes(16)), default_backend()).encryptor()
        family = socket.AF_INET6 if ":" in self.settings["address"] else socket.AF_INET
        self.socket = socket.socket(family, socket.SOCK_DGRAM)
        self.socket.bind((self.settings["address"], self.settings["port"]))

    def serve(self) -> None:
        """Serve until the process is killed."""
        print("ready", flush=True)
        while True:
            wait = max(0.0, self.timers[0][0] - time.monotonic()) if self.timers else None
            if select.select([self.socket], [], [], wait)[0]:
                datagram, sender = self.socket.recvfrom(4096)
                self.received += 1
                self.receive(datagram, sender)
            while self.timers and self.timers[0][0] <= time.monotonic():
                heapq.heappop(self.timers)[2]()

    def after(self, seconds: float, action: Callable[[], None]) -> None:
        """Schedule an action."""
        self.timer_count += 1
        heapq.heappush(self.timers, (time.monotonic() + seconds, self.timer_count, action))

    def log_event(self, event: str, **details: Any) -> None:
        """Log an event, and trigger the faults that are configured for it."""
        self.log.write(json.dumps({
            "time": time.monotonic(), "event": event, "received": self.received, "sent": self.sent,
            "power": self.power, **details}) + "\n")
        settings = self.settings
        if settings["stop_after"] == event:
            self.after(0, lambda: os.kill(os.getpid(), signal.SIGSTOP))
        if settings["forget_after"] == event:
            self.after(0, self.sessions.clear)
            if not settings["forget_always"]:
                settings["forget_after"] = ""
        if settings["reset_after"] == event:
            settings["reset_after"] = ""
            self.after(0, self._reset)

    def _reset(self) -> None:
        self.sessions.clear()
        self.reset_ends = time.monotonic() + self.settings["reset_takes"]

    # Incoming datagrams

    def receive(self, datagram: bytes, sender: Any) -> None:
        """Handle a datagram."""
        settings = self.settings
        if settings["silent"] or self.random.random() < settings["loss"] \
                or time.monotonic() < self.reset_ends:
            return
        if settings["echo"]:
            self.send(datagram, sender)
        elif settings["garbage"]:
            self.send(self.random.randbytes(self.random.randrange(4, 200)), sender)
        elif datagram[:4] == HEADER and len(datagram) >= 16:
            if datagram[4] == 0:
                self._sessionless(datagram, sender)
            elif datagram[4] == 6:
                self._session_packet(datagram, sender)

    def _sessionless(self, datagram: bytes, sender: Any) -> None:
        """Answer "get channel authentication capabilities", outside of a session."""
        message = datagram[14:14 + datagram[13]]
        if len(message) < 7 or (message[1] >> 2, message[5]) != (6, 0x38):
            return
        support = 0x16 if self.settings["ipmi15"] else 0x96
        kg = 0x20 if self.settings["kg"] else 0
        data = bytes([1, support, 0x04 | kg, 0x01 if self.settings["ipmi15"] else 0x03, 0, 0, 0, 0])
        if self.settings["only_ipmi20"]:
            data = bytes([1, 0x80, 0x04 | kg, 0x02, 0, 0, 0, 0])
        code = self._code("capabilities_code")
        answer = self._message(message, code, b"" if code else data)
        self.send(HEADER + bytes(9) + bytes([len(answer)]) + answer, sender)

    def _session_packet(self, datagram: bytes, sender: Any) -> None:
        kind = datagram[5]
        number, = struct.unpack_from("<I", datagram, 6)
        length, = struct.unpack_from("<H", datagram, 14)
        body = datagram[16:16 + length]
        time.sleep(self.settings["slow_steps"].get(str(kind), 0))
        if kind == 0 and body[5:6] == b"\x54":
            self._list_suites(body, sender)
        elif kind == 0x10:
            self._open(body, sender)
        elif kind == 0x12:
            self._rakp1(body)
        elif kind == 0x14:
            self._rakp3(body)
        elif kind == 0xc0 and number in self.sessions:
            self._request(self.sessions[number], datagram, body)

    # The login

    def _list_suites(self, message: bytes, sender: Any) -> None:
        """Answer "get channel cipher suites", which ipmitool asks before its login."""
        data = bytes([1])
        for (authentication, integrity, encryption), suite in ALGORITHMS.items():
            if suite in self.settings["suites"]:
                data += bytes([0xc0, suite, authentication, 0x40 | integrity, 0x80 | encryption])
        self._plain(0, self._message(message, 0, data), sender)

    def _open(self, body: bytes, sender: Any) -> None:
        console, = struct.unpack_from("<I", body, 4)
        suite = ALGORITHMS.get((body[12], body[20], body[28]))
        if self.settings["no_room"] > 0:
            self.settings["no_room"] -= 1
            self.log_event("no room")
            self._plain(0x11, bytes([body[0], 0x01, 0, 0]) + body[4:8], sender)
            return
        status = self.settings["open_status"].get(str(suite), 0
                                                  if suite in self.settings["suites"] else 0x11)
        if self.settings["slots"] and len(self.sessions) >= self.settings["slots"]:
            status = 0x01
        if status:
            self.log_event("refused", status=status)
            self._plain(0x11, bytes([body[0], status, 0, 0]) + body[4:8], sender)
            return
        assert suite is not None
        number = self.random.randrange(1, 2 ** 32)
        self.sessions[number] = Session(number, console, suite, sender)
        self.log_event("open", suite=suite)
        self._plain(0x11, bytes([body[0], 0, 4, 0]) + body[4:8] + struct.pack("<I", number)
                    + body[8:32], sender)

    def _rakp1(self, body: bytes) -> None:
        session = self.sessions.get(struct.unpack_from("<I", body, 4)[0])
        if session is None:
            return
        role, length = body[24], body[27]
        name = body[28:28 + length]
        password, highest = self.settings["users"].get(name.decode("utf-8", "replace"), (None, 0))
        if password is None and self.settings["ignore_unknown_users"]:
            return
        console = struct.pack("<I", session.console)
        status = 0x0d if password is None else 0x09 if role & 0x0f > highest else 0
        if status:
            self.log_event("refused", status=status)
            del self.sessions[session.number]
            self._plain(0x13, bytes([body[0], status, 0, 0]) + console, session.sender)
            return
        key = password.encode()[:self.settings["password_bytes"]]
        theirs, ours = body[8:24], self.random.randbytes(16)
        user = bytes([role, length]) + name
        sik = session.digest(bytes.fromhex(self.settings["kg"]) or key, theirs + ours + user)
        session.sik = sik
        session.k1 = session.digest(sik, b"\x01" * 20)
        session.k2 = session.digest(sik, b"\x02" * 20)
        session.proof = session.digest(key, ours + console + user)
        session.level = 0
        session_id = struct.pack("<I", session.number)
        answer = session.digest(key, console + session_id + theirs + ours + GUID + user)
        self.icv = session.digest(sik, theirs + session_id + GUID)[:HASHES[session.suite][1]]
        self._plain(0x13, bytes([body[0], 0, 0, 0]) + console + ours + GUID + answer,
                    session.sender)

    def _rakp3(self, body: bytes) -> None:
        session = self.sessions.get(struct.unpack_from("<I", body, 4)[0])
        if session is None:
            return
        if self.settings["last_step_once"]:
            if not session.established:
                session.established = True
                self.log_event("login", session=session.number)
            return
        console = struct.pack("<I", session.console)
        status = 0 if body[8:] == session.proof else 0x0f
        if status:
            del self.sessions[session.number]
            self._plain(0x15, bytes([body[0], status, 0, 0]) + console, session.sender)
            return
        session.established = True
        self.log_event("login", session=session.number)
        self._plain(0x15, bytes([body[0], 0, 0, 0]) + console + self.icv, session.sender)

    # Requests in a session

    def _request(self, session: Session, datagram: bytes, body: bytes) -> None:
        size = HASHES[session.suite][1]
        if not session.established or not hmac.compare_digest(
                session.digest(session.k1, datagram[4:-size])[:size], datagram[-size:]):
            return
        clear = self._cipher(session, body[:16]).decryptor().update(body[16:])
        message = clear[:len(clear) - clear[-1] - 1]
        function, command, data = message[1] >> 2, message[5], message[6:-1]
        code, answer = 0xc1, b""
        after: Optional[Callable[[], None]] = None
        if (function, command) == (0, 1):
            code, answer = self._reading(session)
        elif (function, command) == (0, 2):
            code = self._power_command(session, data[0])
        elif (function, command) == (6, 0x3b):
            code, answer = self._code("privilege_code"), data
            self.log_event("privilege", session=session.number, level=data[0])
        elif (function, command) == (6, 0x3c):
            self.log_event("close", session=session.number)
            if self.settings["ignore_close"]:
                return
            code, after = 0, lambda: self.sessions.pop(session.number, None) and None
        elif (function, command) == (6, 1):
            code, answer = 0, bytes([0x20, 1, 1, 0, 2, 0xbf, 0, 0, 0, 0, 0])
        self._encrypted(session, self._message(message, code, answer))
        if after:
            after()

    def _code(self, name: str) -> int:
        """Return the configured completion code, or 0 once its count is used up."""
        if self.settings[f"{name}_times"] <= 0:
            return 0
        self.settings[f"{name}_times"] -= 1
        return int(self.settings[name])

    def _reading(self, session: Session) -> Tuple[int, bytes]:
        if self.settings["reading_code"] and self.settings["reading_code_times"] > 0:
            self.settings["reading_code_times"] -= 1
            self.log_event("refused reading", session=session.number)
            return self.settings["reading_code"], b""
        false_readings = self.settings["false_readings"]
        reported = false_readings.pop(0) if false_readings else self.power
        self.log_event("read", session=session.number, reported=reported)
        return 0, bytes([0x60 | int(reported), 0, 0x40, 0])[:self.settings["reading_length"]]

    def _power_command(self, session: Session, control: int) -> int:
        if self.settings["command_code"] and self.settings["command_code_times"] > 0:
            self.settings["command_code_times"] -= 1
            self.log_event("refused command", session=session.number, control=control)
            return int(self.settings["command_code"])
        if control == 0 and not self.power and self.settings["refuse_off_when_off"]:
            self.log_event("refused command", session=session.number, control=control)
            return 0xd5
        self.log_event("command", session=session.number, control=control)
        if control in (0, 1) and not self.settings["ignore_commands"]:
            if control == 0 and self.settings["off_takes"]:
                self.after(self.settings["off_takes"], lambda: self.switch(False))
            else:
                self.switch(bool(control))
        return 0

    def switch(self, on: bool) -> None:
        """Switch the power."""
        if on == self.power:
            return
        self.power = on
        self.log_event("on" if on else "off")

    # Outgoing datagrams

    def _message(self, request: bytes, code: int, data: bytes) -> bytes:
        head = bytes([request[3], request[1] + 4])
        body = bytes([request[0], request[4], request[5], code]) + data
        return head + bytes([-sum(head) & 0xff]) + body + bytes([-sum(body) & 0xff])

    def _plain(self, kind: int, body: bytes, sender: Any) -> None:
        self.send(HEADER + bytes([6, kind]) + bytes(8) + struct.pack("<H", len(body)) + body,
                  sender)

    def _cipher(self, session: Session, vector: bytes) -> Any:
        return Cipher(algorithms.AES(session.k2[:16]), modes.CBC(vector), default_backend())

    def _encrypted(self, session: Session, message: bytes) -> None:
        vector = self.random.randbytes(16)
        pad = -(len(message) + 1) % 16
        body = vector + self._cipher(session, vector).encryptor().update(
            message + bytes(range(1, pad + 1)) + bytes([pad]))
        session.sequence += 1
        packet = bytes([6, 0xc0]) + struct.pack("<IIH", session.console, session.sequence,
                                                len(body)) + body
        fill = -(len(packet) + 2) % 4
        packet += b"\xff" * fill + bytes([fill, 7])
        self.send(HEADER + packet + session.digest(session.k1, packet)[:HASHES[session.suite][1]],
                  session.sender)

    def send(self, datagram: bytes, sender: Any) -> None:
        """Send a datagram with the configured delay, duplication and loss."""
        def send() -> None:
            for _ in range(2 if self.settings["twice"] else 1):
                self.sent += 1
                self.socket.sendto(datagram, sender)
        if self.random.random() < self.settings["loss"]:
            return
        if self.settings["slow"]:
            self.after(self.settings["slow"], send)
        else:
            send()


if __name__ == "__main__":
    Responder(json.loads(sys.argv[1])).serve()
