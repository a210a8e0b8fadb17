# SPDX-License-Identifier: GPL-2.0-or-later
"""An HTTPS connection to a BMC, with certificate verification.

Most BMCs have a self-signed certificate, which is verified by its fingerprint. This ensures that no
other host receives the password or can report a node as off. An expired certificate is accepted,
because an expiry date must not prevent fencing, and the clock of a node that has just booted may be
wrong.
"""

from __future__ import annotations

import hashlib
import http.client
import json
import socket
import ssl
import time
from typing import Any, Mapping, NamedTuple

from mailha.fencing import values
from mailha.fencing.declaration import FenceSettings
from mailha.fencing.failures import (BadResponse, BmcUnreachable, InvalidOption, NoCommonCipher,
                                     NoResponse, SessionLost, WrongKey)

PORT = 443

RESPONSE_TIMEOUT = 10.0
"""Timeout in seconds for each response after the BMC's first. Many BMCs take one or two seconds."""

CLOSE_TIMEOUT = 0.9
"""Timeout in seconds for the whole logout."""

MAX_RESPONSE_BYTES = 1 << 20
"""Maximum size of a response in bytes. A ComputerSystem resource is a few tens of kilobytes."""

IGNORE_DATES = 0x200000     # OpenSSL's X509_V_FLAG_NO_CHECK_TIME


class RedfishResponse(NamedTuple):
    """A response from the BMC: the status, the headers, and the JSON object in the body.

    body is {} if the response does not contain a JSON object.
    """

    status: int
    headers: http.client.HTTPMessage
    body: dict[str, Any]


class RedfishConnection:
    """A persistent connection that reconnects if the BMC has closed it.

    BMCs can close a connection at any time, some after every response. Repeating the request is
    safe, because all requests that this agent sends are idempotent.
    """

    def __init__(self, settings: FenceSettings) -> None:
        """Prepare the connection; nothing is sent before the first request. Raises InvalidOption.

        Without certificate_sha256, the certificate must be signed by a CA in ca_file or, if that is
        not set, by a CA that this node trusts.
        """
        self._name = settings.address()
        self._host, self._port = settings["ip"], settings["ipport"]
        self._deadline = settings.deadline
        self._fingerprints = settings["certificate_sha256"]
        self._context = _context(settings["ca_file"], verify_with_ca=not self._fingerprints)
        self._http = http.client.HTTPConnection(self._host.partition("%")[0], self._port)
        self._http.default_port = PORT
        self._http.auto_open = 0
        self._has_responded = False
        self._close_deadline = 0.0

    def request(self, method: str, path: str, content: Mapping[str, str] | None = None,
                headers: Mapping[str, str] = {}) -> RedfishResponse:
        """Send a request and return the response, whatever its status.

        Raises NameUnknown, BmcUnreachable, WrongKey, NoCommonCipher, NoResponse, SessionLost,
        BadResponse or FenceTimedOut.
        """
        headers = {"Accept": "application/json", "OData-Version": "4.0", **headers}
        data = None
        if content is not None:
            headers["Content-Type"] = "application/json"
            data = json.dumps(content).encode()
        was_open = self._http.sock is not None
        try:
            try:
                return self._exchange(method, path, data, headers)
            except (ConnectionError, ssl.SSLEOFError, ssl.SSLZeroReturnError):
                self._http.close()
                if not was_open:
                    raise
                return self._exchange(method, path, data, headers)
        except BaseException as error:
            # Close even after a signal: an unanswered request would block the next one, the logout.
            self._http.close()
            raise self._failure(error, f"{method} {path}") from None

    def _failure(self, error: BaseException, request: str) -> BaseException:
        """Convert the exception from a failed request to a fencing error, if possible."""
        if isinstance(error, socket.timeout):
            self._timeout()         # raises if the deadline of the whole action has passed
            return NoResponse(f"{self._name} stopped responding during {request}",
                              remedy="if this persists, restart the BMC")
        if isinstance(error, OSError):
            return SessionLost(f"{self._name} closed the connection during {request}: "
                               f"{error.strerror or error}")
        if isinstance(error, (http.client.HTTPException, ValueError)):
            return BadResponse(f"{self._name} sent an invalid HTTP response to {request}: "
                               f"{type(error).__name__}")
        return error

    def close(self) -> None:
        """Close the connection."""
        self._http.close()

    def begin_closing(self) -> None:
        """Limit all further requests to CLOSE_TIMEOUT in total, regardless of the deadline."""
        self._close_deadline = time.monotonic() + CLOSE_TIMEOUT

    def _timeout(self) -> float:
        """Return the timeout for the next response. Raises FenceTimedOut."""
        if self._close_deadline:
            return max(0.01, self._close_deadline - time.monotonic())
        contact_timeout = 0.0 if self._has_responded else self._deadline.contact_time_left()
        return min(self._deadline.time_left(), contact_timeout or RESPONSE_TIMEOUT)

    def _exchange(self, method: str, path: str, data: bytes | None,
                  headers: Mapping[str, str]) -> RedfishResponse:
        if self._http.sock is None:
            self._http.sock = self._open()
        self._http.sock.settimeout(self._timeout())
        self._http.request(method, path, data, dict(headers))
        response = self._http.getresponse()
        text = response.read(MAX_RESPONSE_BYTES + 1)
        if not response.isclosed():     # truncated, or larger than any expected response
            self._http.close()
        self._has_responded = True
        try:
            body = json.loads(text)
        except (ValueError, RecursionError):
            body = None
        return RedfishResponse(response.status, response.headers,
                               body if isinstance(body, dict) else {})

    def _open(self) -> ssl.SSLSocket:
        """Connect to the BMC and verify its certificate."""
        tls_socket = self._connect_tls(self._context)
        fingerprint = _fingerprint(tls_socket)
        if self._fingerprints and fingerprint.replace(":", "").lower() not in self._fingerprints:
            tls_socket.close()
            raise WrongKey(
                f"the certificate of {self._name} does not match certificate_sha256: its "
                f"fingerprint is {fingerprint}",
                remedy="if the BMC itself shows this fingerprint, set certificate_sha256 to it")
        return tls_socket

    def _connect_tls(self, context: ssl.SSLContext) -> ssl.SSLSocket:
        """Return a TLS connection.

        Raises WrongKey, which shows the certificate's fingerprint, if verification fails.
        """
        tcp_socket = self._connect_tcp()
        try:
            return context.wrap_socket(tcp_socket, server_hostname=self._host.partition("%")[0])
        except ssl.SSLCertVerificationError as error:
            tcp_socket.close()
            with self._connect_tls(_context(None, verify_with_ca=False)) as tls_socket:
                fingerprint = _fingerprint(tls_socket)
            raise WrongKey(
                f"cannot verify the certificate of {self._name} ({error.verify_message}), which "
                f"has the SHA-256 fingerprint {fingerprint}",
                remedy="if the BMC itself shows this fingerprint, set certificate_sha256 to it"
                ) from None
        except ssl.SSLError as error:
            tcp_socket.close()
            reason = (error.reason or str(error)).lower().replace("_", " ")
            raise NoCommonCipher(f"the TLS handshake with {self._name} failed ({reason})",
                                 remedy="check ipport, and update the BMC's firmware: TLS 1.2 or "
                                        "newer is required") from None
        except BaseException:
            tcp_socket.close()
            raise

    def _connect_tcp(self) -> socket.socket:
        """Return a TCP connection to the first address that accepts one."""
        addresses = values.resolve(self._host, self._port, self._timeout())
        failure: OSError = OSError("no address")
        for index, (family, address) in enumerate(addresses):
            seconds = self._timeout() / (len(addresses) - index)
            tcp_socket = socket.socket(family, socket.SOCK_STREAM)
            tcp_socket.settimeout(seconds)
            try:
                tcp_socket.connect(address)
                tcp_socket.settimeout(self._timeout())
                tcp_socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                return tcp_socket
            except socket.timeout:
                failure = OSError(0, f"no response within {seconds:.1f} s")
            except OSError as error:
                failure = error
            tcp_socket.close()
        raise BmcUnreachable(f"cannot connect to {self._name}: {failure.strerror}",
                             remedy="check ip, ipport, and that Redfish is enabled on the BMC")


def _context(ca_file: str | None, *, verify_with_ca: bool) -> ssl.SSLContext:
    """Return the TLS context. Raises InvalidOption."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    # Python's default list omits ciphers such as AES256-SHA, and some current BMCs offer no others.
    context.set_ciphers("DEFAULT")
    if not verify_with_ca:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        return context
    context.verify_flags |= IGNORE_DATES
    if not ca_file:
        context.load_default_certs()
        return context
    try:
        context.load_verify_locations(ca_file)
    except OSError as error:
        raise InvalidOption(f"option ca_file: cannot read a certificate from {ca_file}: "
                            f"{error.strerror}") from None
    return context


def _fingerprint(connection: ssl.SSLSocket) -> str:
    """Return the SHA-256 fingerprint of the peer's certificate, formatted as browsers show it."""
    return hashlib.sha256(connection.getpeercert(True) or b"").digest().hex(":").upper()
