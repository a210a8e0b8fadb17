# SPDX-License-Identifier: GPL-2.0-or-later
"""The deep check of kopano-server: log on, open a store, log off, over its unix socket.

The logon alone proves little: it succeeds from the cache when the database is down. Opening the
store queries the database (measured: 0x80000007 without it). The third call asks for the groups of
SYSTEM: the server knows them itself, but first loads the plugin that knows all other users
(ECUserManagement.cpp); no directory server is queried. None of it needs a client library or a
password: the server gets the user of the client from the kernel, and root is a local administrator
unless server.cfg says otherwise.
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

# Of ECUserManagement.h.
_SYSTEM = "2"
# KOPANO_CAP_UNICODE: from 9.0.1 on a client without it is refused.
_UNICODE = "512"
# The version that this client claims. 8.0 to 11.0 refuse only clients before 6 (logon in cmd.cpp).
_CLIENT_VERSION = "8,7,25,0"

_LOGOFF_TIMEOUT = 2.0

_ENVELOPE = (
    '<?xml version="1.0" encoding="UTF-8"?>\n'
    '<SOAP-ENV:Envelope xmlns:SOAP-ENV="http://schemas.xmlsoap.org/soap/envelope/"'
    ' xmlns:SOAP-ENC="http://schemas.xmlsoap.org/soap/encoding/" xmlns:ns="urn:zarafa">'
    '<SOAP-ENV:Body SOAP-ENV:encodingStyle="http://schemas.xmlsoap.org/soap/encoding/">'
    "<ns:{call}>{elements}</ns:{call}></SOAP-ENV:Body></SOAP-ENV:Envelope>")


class ServerDead(errors.Failed):
    """No process listens on the server's socket."""


class ServerMute(errors.Failed):
    """The server accepts connections and does not answer: it hangs, waits, or upgrades."""


class LogonRefused(errors.Failed):
    """The server does not accept root as an administrator."""


class DatabaseUnusable(errors.Failed):
    """The server answers and says that it cannot use its database."""


class ErrorAnswered(errors.Failed):
    """The server answers with an error number that has no meaning for this check."""


class UsersUnknown(errors.Failed):
    """The server cannot use the plugin that knows its users, so that it has none."""


def log_on(machine: Machine, pipe_path: str, timeout: float) -> None:
    """Return if the server can use its database and its users.

    pipe_path: server_pipe_name. timeout: seconds for all calls. Raises ServerDead, ServerMute,
    LogonRefused, DatabaseUnusable, UsersUnknown, ErrorAnswered, and errors.Failed for what is not
    an answer of Kopano.
    """
    with _session(machine, pipe_path, timeout) as (server, session):
        _check(pipe_path, "getStore", server.call("getStore", (("ulSessionId", session),)))
        _require_users(server, session)


def sample_threads(machine: Machine, pipe_path: str, timeout: float, count: int) -> None:
    """Open a store count times, and raise as log_on() at the first call that fails.

    Each server thread has its own database connection, and idle threads take calls in turn
    (ECThreadPool.cpp). So the calls share one session and follow each other directly: with the
    four calls of log_on() in a loop, the same two of eight threads would open every store.
    """
    with _session(machine, pipe_path, timeout) as (server, session):
        for _ in range(count):
            _check(pipe_path, "getStore", server.call("getStore", (("ulSessionId", session),)))


@contextmanager
def _session(machine: Machine, pipe_path: str, timeout: float) -> Iterator[tuple[_Server, str]]:
    """Log on as SYSTEM, yield the server and the session's number, and log off."""
    server = _Server(machine, pipe_path, machine.clock.monotonic() + timeout, timeout)
    # All of them must be there and in this order (measured: without szImpersonateUser the answer
    # is 0x80000009).
    body = server.call("logon", (
        ("szUsername", "SYSTEM"), ("szPassword", ""), ("szImpersonateUser", ""),
        ("szVersion", _CLIENT_VERSION), ("ulCapabilities", _UNICODE), ("ulFlags", "0"),
        ("sLicenseReq", ""), ("ullSessionGroup", "0"), ("szClientApp", "mailha"),
        ("szClientAppVersion", "1"), ("szClientAppMisc", "")))
    _check(pipe_path, "logon", body)
    session = element(body, "ulSessionId")
    if not session.isdigit():
        raise errors.Failed(f"kopano-server at {pipe_path} gave no session at logon")
    try:
        yield server, session
    finally:
        _log_off(server, machine, session)


def element(body: bytes, name: str) -> str:
    """Return the text of the first element of that name, "" if there is none.

    Only three plain values of the document are needed, so no XML parser is exposed to it.
    """
    match = re.search(rb"<(?:[\w.-]+:)?" + name.encode() + rb"(?:\s[^<>]*)?>([^<>]{0,4096})</",
                      body)
    return match.group(1).decode("utf-8", "replace").strip() if match else ""


def _check(pipe_path: str, call: str, body: bytes) -> None:
    """Raise the error that the answer to a call reports, if any."""
    number = _error_number(body)
    if number == NO_ERROR:
        return
    if number == DATABASE_ERROR:
        raise DatabaseUnusable("kopano-server answers, but cannot use its database")
    if number == LOGON_FAILED:
        raise LogonRefused(f"kopano-server at {pipe_path} refuses root (0x{number:08x} at {call})",
                           remedy="add root to local_admin_users in server.cfg")
    if number is not None:
        raise ErrorAnswered(f"kopano-server at {pipe_path} answers {call} with error "
                            f"0x{number:08x}", remedy="see its log")
    fault = element(body, "faultstring") or "something that is not understood"
    raise errors.Failed(f"kopano-server at {pipe_path} answers {call} with "
                        f"'{errors.plain(fault[:200])}'", remedy="see its log")


def _require_users(server: _Server, session: str) -> None:
    """Raise UsersUnknown unless the server has its user plugin."""
    try:
        body = server.call("getGroupListOfUser", (("ulSessionId", session), ("ulUserId", _SYSTEM)))
    except ServerMute:
        # It has just opened the store, and loads the plugin now: that may ask a directory server.
        body = b""
    except errors.Failed:
        return
    if not body or _error_number(body) == NOT_FOUND:
        raise UsersUnknown(
            "kopano-server cannot use its user plugin: nobody can log in, and mail for everybody "
            "bounces", remedy="see its log for 'plugin', and whether the directory server answers")


def _error_number(body: bytes) -> int | None:
    """Return the error number of an answer, 0 for success, None if it has none."""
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
    """The server's unix socket. Each call is a connection of its own, which is cheap there."""

    def __init__(self, machine: Machine, path: str, deadline: float, timeout: float) -> None:
        self._machine = machine
        self._path = path
        self._timeout = timeout
        self.deadline = deadline

    def call(self, name: str, elements: Sequence[tuple[str, str]]) -> bytes:
        """Make a call and return the body of the answer."""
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
            raise errors.Failed(f"what listens at {self._path} is not kopano-server: "
                                f"{error.reason}") from None
        except ConnectionFailed as error:
            raise self._failure(name, error) from None

    def _failure(self, call: str, error: ConnectionFailed) -> errors.Failed:
        if error.cause in ("refused", "missing"):
            return ServerDead(f"kopano-server does not listen at {self._path}: {error.reason}")
        if error.cause == "timeout":
            return ServerMute(f"kopano-server does not answer {call} at {self._path} within "
                              f"{self._timeout:.3g} s: it hangs, waits for its database, or "
                              "upgrades it")
        return errors.Failed(f"kopano-server breaks off at {call}: {error.reason}",
                             remedy="see its log")
