# SPDX-License-Identifier: GPL-2.0-or-later
"""An IPMI 2.0 over LAN client: one session, with cipher suite 17 or 3.

Only two power requests are used: Get Chassis Status, and Chassis Control with 0 (power down) or 1
(power up). Power cycle and hard reset are not used, because they cannot be verified, and a
duplicated datagram would execute them twice. Soft shutdown is not used, because a hung node
ignores it.

Within a session, a request is retransmitted quickly, because the response to any copy is valid. A
login step is retransmitted slowly: OpenBMC needs 0.6 s for a step, and each Open Session request
uses up one of the BMC's few sessions.

Section and table numbers refer to the IPMI 2.0 specification. RAKP is its login handshake, which
has four messages. The "console" is the client, that is, this agent.
"""

from __future__ import annotations

import errno
import hashlib
import hmac
import os
import socket
import struct
import time
from dataclasses import dataclass
from typing import Any, Callable, Iterator

from mailha.fencing import failures, values
from mailha.fencing.deadline import Deadline
from mailha.fencing.declaration import FenceSettings
from mailha.fencing.failures import (BadResponse, BmcUnreachable, FencingFailed, LoginRefused,
                                     NoCommonCipher, NoResponse, PowerCommandRefused,
                                     PrivilegeTooLow, SessionLost, SessionsExhausted, WrongKey)

try:
    from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
    MISSING = None
except ImportError as error:        # the metadata action must work without it
    MISSING = failures.missing_library("cryptography", error)

PORT = 623
LEVELS = {"callback": 1, "user": 2, "operator": 3, "administrator": 4}
"""Privilege levels (13.9)."""

APPLICATION, CHASSIS = 0x06, 0x00
"""Network functions, which are IPMI's groups of commands."""

CAPABILITIES, SET_PRIVILEGE, CLOSE_SESSION = 0x38, 0x3b, 0x3c
"""Commands of the APPLICATION function."""

GET_STATUS, CONTROL = 0x01, 0x02
"""Commands of the CHASSIS function."""

OPEN, RAKP1, RAKP3 = 0x10, 0x12, 0x14
"""The payload types of the login steps. The type of a response is that of its request plus 1."""

BUSY = (0xc0, 0xc3, 0xc4, 0xce, 0xcf, 0xd0, 0xd1, 0xd2)
"""The completion codes for temporary conditions (table 5-2); see COMPLETION_CODES."""

MAYBE_DONE = (0xcc, 0xd5, 0xff)
"""The completion codes that may mean that the power is already in the requested state. Dell BMCs
reply 0xd5 to "off" if the node is off. Other firmware uses the generic codes 0xcc and 0xff."""

INSUFFICIENT_PRIVILEGE = 0xd4

COMPLETION_CODES = {
    0xc0: "node busy", 0xc1: "invalid command", 0xc3: "timeout while processing command",
    0xc4: "out of space", 0xcc: "invalid data field in request",
    0xce: "command response could not be provided", 0xcf: "cannot execute duplicated request",
    0xd0: "SDR repository in update mode", 0xd1: "device in firmware update mode",
    0xd2: "BMC initialization in progress", 0xd4: "insufficient privilege level",
    0xd5: "command not supported in present state", 0xd6: "command sub-function disabled",
    0xff: "unspecified error"}
"""The descriptions of completion codes (table 5-2)."""

BUSY_RETRY_TIME = 3.0
"""Seconds to keep retrying a request to a busy BMC."""

BUSY_PAUSE = 0.2
"""Seconds between two attempts while the BMC is busy."""

FIRST_INTERVAL = 0.15
"""Seconds before the first retransmission of a request."""

INTERVAL_GROWTH = 1.5
"""The factor by which the interval grows with each retransmission."""

MAX_INTERVAL = 0.75
"""The longest interval between two retransmissions, in seconds."""

POLL_TIMEOUT = 0.1
"""Timeout in seconds for the reading before the first power-off command. It is short because the
reading is only for the log and must not delay the command."""

MAX_ATTEMPTS = 8
"""After this many unanswered transmissions (4 s), the session counts as lost. With 20 % packet loss
in each direction, that happens by chance to one request in 3,000."""

STEP_INTERVAL = 0.75
"""Seconds before a login step is retransmitted. A slower BMC gets more time."""

STEP_ATTEMPTS = 4
"""After this many unanswered transmissions of a step, the login is restarted once, because some
BMCs ignore a retransmitted step."""

MAX_LOGINS = 10
"""Maximum number of login attempts, in case the BMC keeps dropping the session."""

NO_RESOURCES, INVALID_SESSION = (0x01, 0x0b), (0x02, 0x08)
LEVEL_REFUSED, WRONG_PROOF = (0x09, 0x0a), 0x0f
"""RMCP+ status codes of a refused login (table 13-15)."""

STATUS_CODES = {
    0x01: "insufficient resources to create a session", 0x02: "invalid session ID",
    0x03: "invalid payload type", 0x04: "invalid authentication algorithm",
    0x05: "invalid integrity algorithm", 0x06: "no matching authentication payload",
    0x07: "no matching integrity payload", 0x08: "inactive session ID",
    0x0b: "insufficient resources to create a session at the requested role",
    0x0c: "invalid name length", 0x0d: "unauthorized name", 0x0e: "unauthorized GUID",
    0x10: "invalid confidentiality algorithm", 0x11: "no cipher suite match",
    0x12: "illegal or unrecognized parameter"}
"""The descriptions of the status codes that messages quote (table 13-15)."""

SESSION_OPEN = bytes(8)
"""Stands in for a RAKP 4 message that was lost although the session is open; see _login_step()."""

KEEP_PRIVILEGE = bytes(1)
"""Request data that makes Set Session Privilege Level only query the current level (22.18)."""

RMCP = b"\x06\x00\xff\x07"


@dataclass(frozen=True)
class Suite:
    """A cipher suite (table 22-20): its algorithms, and the length of the truncated hash."""

    authentication: int
    integrity: int
    hash: Callable[..., Any]
    length: int


SUITES = {17: Suite(3, 4, hashlib.sha256, 16), 3: Suite(1, 1, hashlib.sha1, 12)}
"""The supported suites, best first. The other IPMI 2.0 suites lack encryption or use MD5 or RC4."""


@dataclass(frozen=True)
class IpmiLogin:
    """The address and the credentials for a login.

    user, password: encoded as they are used in the protocol.
    key: the BMC key (Kg); empty if the BMC has none.
    level: the requested privilege level.
    suites: the cipher suites to offer, in this order.
    """

    host: str
    port: int
    user: bytes
    password: bytes
    key: bytes = b""
    level: int = LEVELS["administrator"]
    suites: tuple[int, ...] = tuple(SUITES)

    @property
    def name(self) -> str:
        """The BMC's address for messages, with the port unless it is the default."""
        return self.host if self.port == PORT else f"{self.host} port {self.port}"

    @property
    def user_label(self) -> str:
        """The user, for messages."""
        return f"user {self.user.decode('utf-8', 'backslashreplace')!r}" if self.user \
            else "the null user"

    @property
    def level_name(self) -> str:
        """The requested privilege level, as a value of privlvl."""
        return list(LEVELS)[self.level - 1]

    def refused(self, status: int) -> FencingFailed:
        """Return the error for the status code of a refused login (table 13-15)."""
        cause = f"{STATUS_CODES.get(status, 'status')} ({status:#04x})"
        if status in NO_RESOURCES:
            return SessionsExhausted(
                f"{self.name} has no free session: {cause}",
                remedy="close the sessions of other tools; idle sessions expire after a while")
        if status in LEVEL_REFUSED:
            remedy = f"give the user the {self.level_name} privilege"
            if self.level > LEVELS["operator"]:
                remedy = ("set privlvl=operator, which is enough for power control, or give the "
                          "user that privilege")
            return PrivilegeTooLow(f"{self.name} refused the privilege level {self.level_name} "
                                   f"for {self.user_label}", remedy=remedy)
        if status in (0x0c, 0x0d, 0x12):
            return LoginRefused(f"{self.name} rejected {self.user_label}: {cause}",
                                remedy="check username, and that the user may use IPMI over LAN; "
                                       "if the user is not an administrator, set privlvl=operator")
        if status == WRONG_PROOF:
            # Keep the words "has another password for": steps/bmc.py searches for them.
            return LoginRefused(f"wrong password: {self.name} has another password for "
                                f"{self.user_label}", remedy="check password")
        return BadResponse(f"{self.name} refused the login: {cause}")

    def no_common_suite(self) -> NoCommonCipher:
        """Return the error for a BMC that accepts none of the offered cipher suites."""
        return NoCommonCipher(
            f"{self.name} does not accept cipher suite {' or '.join(map(str, self.suites))}",
            remedy="unset cipher, so that the agent tries 17 and then 3" if len(self.suites) == 1
            else "enable suite 17 or 3 on the BMC")

    def wrong_key(self) -> WrongKey:
        """Return the error for a Kg that does not match."""
        problem = "does not match hexadecimal_kg" if self.key else \
            "is required, but hexadecimal_kg is not set"
        return WrongKey(f"the BMC key (Kg) of {self.name} {problem}",
                        remedy="set hexadecimal_kg to the BMC's Kg")


class IpmiSession:
    """An IPMI session with a BMC; see mailha.fencing.declaration.PowerSession."""

    def __init__(self, login: IpmiLogin, deadline: Deadline) -> None:
        """Log in. Raises FencingFailed."""
        self._login = login
        self._deadline = deadline
        self._round_trip = 0.0      # of the last request, in seconds
        self._console_id = self._bmc_id = b""
        self._sequence = self._tag = self._packets_sent = self._socket_errors = 0
        self._is_established = self._is_lost = False
        self._unanswered_steps: set[int] = set()      # login steps that got no response at all
        self._connect()
        try:
            self._log_in()
            self._set_privilege()
        except BaseException:
            self.close()
            raise

    def request(self, function: int, command: int, data: bytes = b"") -> tuple[int, bytes]:
        """Send a request and return the completion code and the data of the response.

        The request is retried for a while if the BMC is busy.

        Raises SessionLost, BmcUnreachable or FenceTimedOut.
        """
        # Stop before the deadline, because "busy" is a more useful reason than "timed out".
        until = min(time.monotonic() + BUSY_RETRY_TIME, self._deadline.end - 2 * BUSY_PAUSE)
        while True:
            response = None if self._is_lost else self._request(function, command, data,
                                                                MAX_ATTEMPTS)
            if response is None:
                self._is_lost = True
                raise SessionLost(f"{self._login.name} stopped responding during the session "
                                  f"({MAX_ATTEMPTS} requests without a response)")
            if response[0] not in BUSY or time.monotonic() >= until:
                return response
            self._deadline.pause(BUSY_PAUSE)

    def is_on(self) -> bool:
        """Read the power state from the device; return True if it is on."""
        code, data = self.request(CHASSIS, GET_STATUS)
        if code == INSUFFICIENT_PRIVILEGE:
            raise PrivilegeTooLow(f"{self._login.name} does not allow {self._login.user_label} to "
                                  "read the power state",
                                  remedy="give the user the operator privilege")
        if code or len(data) < 3:
            problem = describe_code(code) if code else \
                f"the response has {len(data)} bytes, expected at least 3"
            raise BadResponse(f"{self._login.name} does not report the power state: {problem}")
        return bool(data[0] & 1)

    def poll_power(self) -> bool | None:
        """Like is_on(), but return None if the BMC does not respond immediately."""
        self._send(self._encrypt(self._message(CHASSIS, GET_STATUS, b"")))
        for datagram in self._receive(POLL_TIMEOUT):
            response = _parse_response(self._decrypt(datagram), CHASSIS, GET_STATUS, self._sequence)
            if response is not None:
                code, data = response
                return None if code or len(data) < 3 else bool(data[0] & 1)
        return None

    def set_power(self, on: bool) -> None:
        """Send one power-on or power-off command."""
        code, _ = self.request(CHASSIS, CONTROL, bytes([on]))
        if not code:
            return
        problem = f"{self._login.name} refused to power {'on' if on else 'off'}"
        if code == INSUFFICIENT_PRIVILEGE:
            raise PrivilegeTooLow(
                f"{problem}: {self._login.user_label} has an insufficient privilege level",
                remedy="set privlvl=operator or higher, and give the user that privilege")
        if code in BUSY:
            raise FencingFailed(f"{problem}: {describe_code(code)}", transient=True)
        raise PowerCommandRefused(f"{problem}: {describe_code(code)}",
                                  maybe_done=code in MAYBE_DONE)

    def close(self) -> None:
        """Close the session, because a BMC allows only a few. Never raises."""
        try:
            if self._is_established:
                self._is_established = False
                self._request(APPLICATION, CLOSE_SESSION, self._bmc_id, 1 if self._is_lost else 2)
        except (FencingFailed, OSError):
            pass            # the action already has its result, and the session will expire
        self._socket.close()

    # The login

    def _connect(self) -> None:
        """Find the address at which the BMC responds, and query its capabilities."""
        addresses = values.resolve(self._login.host, self._login.port,
                                   max(1.0, self._deadline.contact_time_left()))
        for addresses_left in range(len(addresses), 0, -1):
            family, address = addresses[-addresses_left]
            self._socket_errors = 0
            try:
                self._socket = socket.socket(family, socket.SOCK_DGRAM)
                self._socket.connect(address)
                self._get_capabilities(max(1.0,
                                           self._deadline.contact_time_left()) / addresses_left)
                return
            except OSError as error:    # no IPv6 on this node, no route
                failure: FencingFailed = self._unreachable(error)
            except (BmcUnreachable, NoResponse, BadResponse) as error:
                failure = error
        raise failure

    def _get_capabilities(self, seconds: float) -> None:
        """Repeat Get Channel Authentication Capabilities until the BMC is ready."""
        start = time.monotonic()
        wait, busy_code, invalid_responses = FIRST_INTERVAL, 0, 0
        send_times: dict[int, float] = {}
        while time.monotonic() < start + seconds:
            request = self._message(APPLICATION, CAPABILITIES, bytes([0x8e, self._login.level]))
            send_times[self._sequence] = time.monotonic()
            self._send(bytes(9) + bytes([len(request)]) + request)
            for datagram in self._receive(min(wait, start + seconds - time.monotonic())):
                response = _parse_response(datagram[14:], APPLICATION, CAPABILITIES)
                if response is None or not response[0] and len(response[1]) < 4:
                    invalid_responses += 1
                elif response[0] in BUSY:
                    busy_code = response[0]
                elif response[0] or not (response[1][1] & 0x80 and response[1][3] & 0x02):
                    raise NoCommonCipher(f"{self._login.name} supports only IPMI 1.5, which is "
                                         "insecure", remedy="enable IPMI 2.0 (RMCP+) on the BMC")
                else:
                    self._round_trip = time.monotonic() - send_times.get(datagram[18] >> 2, start)
                    return
            wait = min(wait * INTERVAL_GROWTH, MAX_INTERVAL)
        if busy_code:
            raise BadResponse(
                f"{self._login.name} does not accept logins: {describe_code(busy_code)}")
        if invalid_responses:
            raise BadResponse(f"{self._login.name} responds, but not with IPMI 2.0",
                              remedy="check that ip and ipport point to the BMC")
        raise NoResponse(f"{self._login.name} did not respond within {seconds:.1f} s",
                         remedy="check the address, the firewalls, and that IPMI over LAN is "
                                "enabled")

    def _log_in(self) -> None:
        """Open a session, with mutual authentication by RAKP (13.15 to 13.24)."""
        login, suites = self._login, list(self._login.suites)
        role_and_user = bytes([0x10 | login.level, len(login.user)]) + login.user
        for _ in range(MAX_LOGINS):
            self._suite = suite = SUITES[suites[0]]
            offer = (suite.authentication, suite.integrity, 1)
            console_id = self._console_id = os.urandom(4)
            self._was_retransmitted = False
            open_response = self._login_step(OPEN, console_id + b"".join(
                struct.pack("BxxBB3x", kind, 8, number) for kind, number in enumerate(offer)), 36)
            if open_response is None:
                continue
            if open_response[1] in NO_RESOURCES:
                raise login.refused(open_response[1])
            if open_response[1] or tuple(open_response[16:33:8]) != offer:
                # Try the next suite whatever the status says, because Supermicro BMCs report
                # "invalid role" for a disabled suite.
                if len(suites) > 1:
                    del suites[0]
                    continue
                raise login.refused(open_response[1]) if open_response[1] in LEVEL_REFUSED else \
                    login.no_common_suite()
            bmc_id, console_random = open_response[8:12], os.urandom(16)
            rakp2 = self._login_step(
                RAKP1, bmc_id + console_random + role_and_user[:1] + bytes(2) + role_and_user[1:],
                40 + suite.hash().digest_size)
            if rakp2 is None or rakp2[1] in INVALID_SESSION:
                continue
            if rakp2[1]:
                raise login.refused(rakp2[1])
            bmc_random, guid, proof = rakp2[8:24], rakp2[24:40], rakp2[40:]
            # Some BMCs store only the first 16 bytes of a password.
            for password in (login.password, login.password[:16]):
                if hmac.compare_digest(proof, self._digest(
                        password, console_id + bmc_id + console_random + bmc_random + guid
                        + role_and_user)):
                    break
            else:
                raise login.refused(WRONG_PROOF)
            key = self._digest(login.key or password, console_random + bmc_random + role_and_user)
            self._bmc_id = bmc_id
            self._integrity_key, self._encryption_key = (self._digest(key, bytes([number]) * 20)
                                                         for number in (1, 2))
            rakp4 = self._login_step(
                RAKP3, bmc_id + self._digest(password, bmc_random + console_id + role_and_user),
                8 + suite.length)
            # After a retransmission, the BMC may have answered one copy of the request but kept the
            # state that belongs to the other. A refusal then proves nothing, so start again.
            if rakp4 is None or rakp4[1] in INVALID_SESSION or rakp4[1] and self._was_retransmitted:
                continue
            if rakp4[1]:
                raise login.refused(rakp4[1])
            if rakp4 != SESSION_OPEN and rakp4[8:] != self._digest(
                    key, console_random + bmc_id + guid)[:suite.length]:
                raise login.wrong_key()
            self._is_established = True
            return
        raise SessionLost(f"{login.name} dropped the session during each of {MAX_LOGINS} logins")

    def _login_step(self, kind: int, body: bytes, min_length: int) -> bytes | None:
        """Send one login message. Return the response, or None if the login must be restarted.

        For RAKP 1, only the response to the last transmission is valid, because the BMC may choose
        a new random number each time.

        A BMC accepts RAKP 3 only once, so a retransmission does not help if the response (RAKP 4)
        was lost. But the session is then open, so a request is tried in it. An answer authenticates
        the BMC just as well as RAKP 4, and SESSION_OPEN is returned.
        """
        send_times: dict[int, float] = {}
        last_response = None
        for _ in range(STEP_ATTEMPTS):
            self._tag = (self._tag + 1) & 0xff
            send_times[self._tag] = time.monotonic()
            message = bytes([self._tag, 0, 0, 0]) + body
            self._send(struct.pack("<BB8xH", 6, kind, len(message)) + message)
            for datagram in self._receive(max(STEP_INTERVAL, 2 * self._round_trip)):
                response = datagram[16:]
                if datagram[5] == kind + 1 and response[0] in send_times \
                        and (response[1] or len(response) >= min_length):
                    last_response = response
                    self._round_trip = time.monotonic() - send_times[response[0]]
                    if kind != RAKP1 or response[0] == self._tag:
                        break
            if last_response is not None:
                self._unanswered_steps.discard(kind)
                self._was_retransmitted = self._was_retransmitted or len(send_times) > 1
                return last_response
            if kind == RAKP3 and self._request(APPLICATION, SET_PRIVILEGE, KEEP_PRIVILEGE, 1):
                return SESSION_OPEN
        if kind not in self._unanswered_steps:
            self._unanswered_steps.add(kind)
            return None
        if kind == RAKP1:
            raise LoginRefused(f"{self._login.name} ignores the login of {self._login.user_label}",
                               remedy="check username")
        raise NoResponse(f"{self._login.name} stopped responding during the login")

    def _set_privilege(self) -> None:
        """Raise the privilege level, because a new session starts at a lower one."""
        code, _ = self.request(APPLICATION, SET_PRIVILEGE, bytes([self._login.level]))
        if code in (0x80, 0x81) and self._login.level == LEVELS["administrator"]:
            # Some BMCs accept a level during the login and refuse it here. Operator is enough.
            code, _ = self.request(APPLICATION, SET_PRIVILEGE, bytes([LEVELS["operator"]]))
        if code in BUSY:
            raise BadResponse(f"{self._login.name} does not accept logins: {describe_code(code)}")
        if code:
            raise self._login.refused(LEVEL_REFUSED[0])

    # Requests and datagrams

    def _request(self, function: int, command: int, data: bytes, attempts: int,
                 ) -> tuple[int, bytes] | None:
        """Send a request in the session. Return the response, or None if all attempts fail."""
        request = self._message(function, command, data)
        wait = min(max(FIRST_INTERVAL, 2 * self._round_trip), MAX_INTERVAL)
        start = time.monotonic()
        for attempt in range(attempts):
            self._send(self._encrypt(request))
            for datagram in self._receive(wait):
                response = _parse_response(self._decrypt(datagram), function, command,
                                           self._sequence)
                if response is not None:
                    if attempt == 0:
                        self._round_trip = time.monotonic() - start
                    return response
            wait = min(wait * INTERVAL_GROWTH, MAX_INTERVAL)
        return None

    def _message(self, function: int, command: int, data: bytes) -> bytes:
        """Encode a request as an IPMI LAN message (13.8)."""
        self._sequence = (self._sequence + 1) & 0x3f
        head = bytes([0x20, function << 2])
        body = bytes([0x81, self._sequence << 2, command]) + data
        return head + _checksum(head) + body + _checksum(body)

    def _encrypt(self, message: bytes) -> bytes:
        """Return the encrypted and signed session packet for a message (13.28, 13.29)."""
        self._packets_sent += 1
        padding = -(len(message) + 1) % 16
        iv = os.urandom(16)
        message += bytes(range(1, padding + 1)) + bytes([padding])
        body: bytes = iv + self._cipher(iv).encryptor().update(message)
        packet = struct.pack("<BB4sIH", 6, 0xc0, self._bmc_id, self._packets_sent, len(body)) + body
        padding = -(len(packet) + 2) % 4
        packet += b"\xff" * padding + bytes([padding, 7])
        return packet + self._digest(self._integrity_key, packet)[:self._suite.length]

    def _decrypt(self, datagram: bytes) -> bytes:
        """Return the message in a datagram; b"" if the datagram is not from this session."""
        size = self._suite.length
        packet, signature = datagram[4:-size], datagram[-size:]
        body = packet[12:12 + int.from_bytes(packet[10:12], "little")]
        if packet[:6] != b"\x06\xc0" + self._console_id or len(body) < 32 or len(body) % 16 \
                or not hmac.compare_digest(signature,
                                           self._digest(self._integrity_key, packet)[:size]):
            return b""
        plaintext: bytes = self._cipher(body[:16]).decryptor().update(body[16:])
        return plaintext[:-plaintext[-1] - 1]

    def _cipher(self, iv: bytes) -> Any:
        return Cipher(algorithms.AES(self._encryption_key[:16]), modes.CBC(iv))

    def _digest(self, key: bytes, data: bytes) -> bytes:
        digest: bytes = hmac.new(key, data, self._suite.hash).digest()
        return digest

    def _send(self, packet: bytes) -> None:
        try:
            self._socket.send(RMCP + packet)
        except OSError as error:
            self._count_error(error)

    def _receive(self, seconds: float) -> Iterator[bytes]:
        """Yield the datagrams that arrive within the given number of seconds.

        Raises BmcUnreachable or FenceTimedOut.
        """
        until = time.monotonic() + seconds
        while True:
            remaining = min(until - time.monotonic(), self._deadline.time_left())
            if remaining <= 0:
                return
            self._socket.settimeout(remaining)
            try:
                datagram = self._socket.recv(3000)
            except socket.timeout:
                continue
            except OSError as error:
                self._count_error(error)
                continue
            self._socket_errors = 0
            # Replace a non-RMCP datagram with zeros, so that the caller can still count it.
            yield datagram if datagram[:4] == RMCP and len(datagram) >= 18 else bytes(18)

    def _count_error(self, error: OSError) -> None:
        """Raise BmcUnreachable on the second error in a row; a single one may be a BMC restart."""
        self._socket_errors += 1
        if self._socket_errors > 1:
            raise self._unreachable(error)

    def _unreachable(self, error: OSError) -> BmcUnreachable:
        reasons = {errno.ECONNREFUSED: "connection refused (the port is closed)",
                   errno.EHOSTUNREACH: "no host responds at that address",
                   errno.ENETUNREACH: "this node has no route to it",
                   errno.EPERM: "this node's firewall blocks it"}
        return BmcUnreachable(
            f"cannot connect to {self._login.name}: "
            f"{reasons.get(error.errno or 0) or error.strerror}",
            remedy="check ip, ipport, and that IPMI over LAN is enabled on the BMC")


def connect(settings: FenceSettings) -> IpmiSession:
    """Log in to the BMC. Raises FencingFailed."""
    key = bytes.fromhex(settings.secret("hexadecimal_kg"))
    login = IpmiLogin(settings["ip"], settings["ipport"], _encode(settings["username"] or ""),
                      _encode(settings.secret("password")),
                      # A key of all zeros means that the BMC has no key (13.32).
                      key if key.strip(b"\0") else b"", LEVELS[settings["privlvl"]],
                      (settings["cipher"],) if settings["cipher"] in SUITES else tuple(SUITES))
    return IpmiSession(login, settings.deadline)


def describe_code(code: int) -> str:
    """Describe a completion code for a message."""
    return f"{COMPLETION_CODES.get(code, 'completion code')} ({code:#04x})"


def _parse_response(message: bytes, function: int, command: int, sequence: int | None = None,
                    ) -> tuple[int, bytes] | None:
    """Return the completion code and the data; None if the message is not for this request."""
    if len(message) < 8 or (message[1] >> 2, message[5]) != (function + 1, command) \
            or sequence not in (None, message[4] >> 2):
        return None
    return message[6], message[7:-1]


def _checksum(data: bytes) -> bytes:
    return bytes([-sum(data) & 0xff])


def _encode(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")
