# SPDX-License-Identifier: GPL-2.0-or-later
"""The deep check of kopano-server: log on, open a store and log off, over its unix socket.

The logon alone proves little, because it succeeds from the cache when the database is down. Opening
the store queries the database (measured: error 0x80000007 without it). A third call tests the user
plugin by requesting the groups of the SYSTEM user. The server loads the plugin for this call, but
does not query a directory server, because these groups are built in (ECUserManagement.cpp).

The check needs no client library and no password. The server gets the client's uid from the kernel,
and root is a local administrator unless server.cfg changes that.
"""

from __future__ import annotations

import re
from contextlib import contextmanager
from typing import Iterator, Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.sockets import ConnectionFailed
from mailha.services import http_request

# Kopano's error numbers (kcodes.h).
NO_ERROR = 0
NOT_FOUND = 0x80000002
DATABASE_ERROR = 0x80000007
LOGON_FAILED = 0x80000009

# The ID of the SYSTEM user (ECUserManagement.h).
_SYSTEM_USER_ID = "2"
# KOPANO_CAP_UNICODE. Since 9.0.1 the server refuses a client without it.
_CAPABILITY_UNICODE = "512"
# The version that this client claims to be. Servers from 8.0 to 11.0 refuse only clients older than
# version 6 (logon in cmd.cpp).
_CLIENT_VERSION = "8,7,25,0"

_LOGOFF_TIMEOUT = 2.0

_ENVELOPE = (
    '<?xml version="1.0" encoding="UTF-8"?>\n'
    '<SOAP-ENV:Envelope xmlns:SOAP-ENV="http://schemas.xmlsoap.org/soap/envelope/"'
    ' xmlns:SOAP-ENC="http://schemas.xmlsoap.org/soap/encoding/" xmlns:ns="urn:zarafa">'
    '<SOAP-ENV:Body SOAP-ENV:encodingStyle="http://schemas.xmlsoap.org/soap/encoding/">'
    "<ns:{call}>{elements}</ns:{call}></SOAP-ENV:Body></SOAP-ENV:Envelope>")


class ServerDead(errors.Failed):
    """No process is listening on the server's socket."""


class ServerUnresponsive(errors.Failed):
    """The server accepts connections but does not respond: it is hung, waiting or upgrading."""


class LogonRefused(errors.Failed):
    """The server does not accept root as an administrator."""


class DatabaseUnusable(errors.Failed):
    """The server reports that it cannot use its database."""


class UnexpectedSoapError(errors.Failed):
    """The server returns an error number that this check does not know."""


class UserPluginFailed(errors.Failed):
    """The server cannot use its user plugin, so it has no users."""


def log_on(machine: Machine, pipe_path: str, timeout: float) -> None:
    """Return normally if the server can use its database and its user plugin.

    pipe_path: the server's unix socket (server_pipe_name).
    timeout: the total time for all calls, in seconds.

    Raises ServerDead, ServerUnresponsive, LogonRefused, DatabaseUnusable, UserPluginFailed or
    UnexpectedSoapError. Raises errors.Failed for a reply that is not from Kopano.
    """
    with _session(machine, pipe_path, timeout) as (server, session):
        _raise_on_error(pipe_path, "getStore", server.call("getStore", (("ulSessionId", session),)))
        _require_users(server, session)


def sample_threads(machine: Machine, pipe_path: str, timeout: float, count: int) -> None:
    """Open a store `count` times. If a call fails, raise the same errors as log_on().

    Each server thread has its own database connection, and idle threads take calls in turn
    (ECThreadPool.cpp). Making the same call back to back in one session therefore reaches every
    thread. Repeating log_on() would not: with its four calls per round, the same two threads out
    of eight would open every store.
    """
    with _session(machine, pipe_path, timeout) as (server, session):
        for _ in range(count):
            _raise_on_error(pipe_path, "getStore",
                            server.call("getStore", (("ulSessionId", session),)))


@contextmanager
def _session(machine: Machine, pipe_path: str, timeout: float) -> Iterator[tuple[_Server, str]]:
    """Log on as SYSTEM, yield the server and the session ID, and log off."""
    server = _Server(machine, pipe_path, machine.clock.monotonic() + timeout, timeout)
    # All elements are required, in this order (measured: without szImpersonateUser the server
    # returns 0x80000009).
    body = server.call("logon", (
        ("szUsername", "SYSTEM"), ("szPassword", ""), ("szImpersonateUser", ""),
        ("szVersion", _CLIENT_VERSION), ("ulCapabilities", _CAPABILITY_UNICODE), ("ulFlags", "0"),
        ("sLicenseReq", ""), ("ullSessionGroup", "0"), ("szClientApp", "mailha"),
        ("szClientAppVersion", "1"), ("szClientAppMisc", "")))
    _raise_on_error(pipe_path, "logon", body)
    session = element(body, "ulSessionId")
    if not session.isdigit():
        raise errors.Failed(f"kopano-server at {pipe_path} returned no session at logon")
    try:
        yield server, session
    finally:
        _log_off(server, machine, session)


def element(body: bytes, name: str) -> str:
    """Return the text of the first element of that name, "" if there is none.

    Only three plain values are needed, so the reply is not passed to an XML parser.
    """
    match = re.search(rb"<(?:[\w.-]+:)?" + name.encode() + rb"(?:\s[^<>]*)?>([^<>]{0,4096})</",
                      body)
    return match.group(1).decode("utf-8", "replace").strip() if match else ""


def _raise_on_error(pipe_path: str, call: str, body: bytes) -> None:
    """Raise the error in the reply to a call, if there is one."""
    number = _error_number(body)
    if number == NO_ERROR:
        return
    if number == DATABASE_ERROR:
        raise DatabaseUnusable("kopano-server responds, but cannot use its database")
    if number == LOGON_FAILED:
        raise LogonRefused(f"kopano-server at {pipe_path} refuses root (0x{number:08x} at {call})",
                           remedy="add root to local_admin_users in server.cfg")
    if number is not None:
        raise UnexpectedSoapError(f"kopano-server at {pipe_path} replies to {call} with error "
                                  f"0x{number:08x}", remedy="see its log")
    fault = element(body, "faultstring") or "an unrecognised response"
    raise errors.Failed(f"kopano-server at {pipe_path} replies to {call} with "
                        f"'{errors.one_line(fault[:200])}'", remedy="see its log")


def _require_users(server: _Server, session: str) -> None:
    """Raise UserPluginFailed unless the server has loaded its user plugin."""
    try:
        body = server.call("getGroupListOfUser",
                           (("ulSessionId", session), ("ulUserId", _SYSTEM_USER_ID)))
    except ServerUnresponsive:
        # The server has just opened the store, so it must be stuck in the plugin, perhaps waiting
        # for a directory server.
        body = b""
    except errors.Failed:
        return
    if not body or _error_number(body) == NOT_FOUND:
        raise UserPluginFailed(
            "kopano-server cannot use its user plugin: no user can log in, and all mail bounces",
            remedy="search its log for 'plugin', and check that the directory server responds")


def _error_number(body: bytes) -> int | None:
    """Return the error number in a reply, 0 for success, or None if it has none."""
    text = element(body, "er")
    return int(text) if text.isascii() and text.isdigit() and len(text) < 11 else None


def _log_off(server: _Server, machine: Machine, session: str) -> None:
    """End the session. Errors are ignored, because the session also expires by itself."""
    server.deadline = min(server.deadline, machine.clock.monotonic() + _LOGOFF_TIMEOUT)
    try:
        server.call("logoff", (("ulSessionId", session),))
    except errors.MailhaError:
        pass


class _Server:
    """The server's unix socket. Each call opens a new connection, which is cheap."""

    def __init__(self, machine: Machine, path: str, deadline: float, timeout: float) -> None:
        self._machine = machine
        self._path = path
        self._timeout = timeout
        self.deadline = deadline

    def call(self, name: str, elements: Sequence[tuple[str, str]]) -> bytes:
        """Make a call and return the body of the reply."""
        content = _ENVELOPE.format(
            call=name, elements="".join(f"<{tag}>{text}</{tag}>" for tag, text in elements))
        try:
            left = self.deadline - self._machine.clock.monotonic()
            _, body = http_request.send(
                self._machine, self._path, "POST /", left,
                headers='Content-Type: text/xml; charset=utf-8\r\nSOAPAction: ""\r\n',
                content=content.encode("ascii"))
            return body
        except http_request.InvalidHttpResponse as error:
            raise errors.Failed(f"the process at {self._path} is not kopano-server: "
                                f"{error.reason}") from None
        except ConnectionFailed as error:
            raise self._failure(name, error) from None

    def _failure(self, call: str, error: ConnectionFailed) -> errors.Failed:
        if error.cause in ("refused", "missing"):
            return ServerDead(f"kopano-server is not listening at {self._path}: {error.reason}")
        if error.cause == "timeout":
            return ServerUnresponsive(f"kopano-server at {self._path} does not reply to {call} "
                                      f"within {self._timeout:.3g} s: it is hung, or is waiting "
                                      "for or upgrading its database")
        return errors.Failed(f"the connection to kopano-server failed at {call}: {error.reason}",
                             remedy="see its log")
