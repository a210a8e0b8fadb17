# SPDX-License-Identifier: GPL-2.0-or-later
"""The SMTP and IMAP clients of the probe, the drill and the rehearsal."""

from __future__ import annotations

import base64
import contextlib
import imaplib
import re
import smtplib
import socket

from mailha.site.handshake import tls_context

SMTP_PORT, IMAP_PORT, IMAPS_PORT = 25, 143, 993
SUBMISSION_PORTS = (587, 465)

REFUSED = (imaplib.IMAP4.error, OSError)
"""The exceptions raised when a server is down or refuses a command. smtplib raises OSErrors."""

SmtpRefused = smtplib.SMTPResponseException
"""An OSError with the server's reply in smtp_code and smtp_error."""

ImapRefused = imaplib.IMAP4.error
"""The server has refused a command."""

ImapAborted = imaplib.IMAP4.abort
"""The kind of ImapRefused with which the server ends the session."""


class SmtpClient:
    """One SMTP session. A method that returns text returns the last reply, as one line.

    name: the name for EHLO; None looks up this machine's full name.
    timeout: for each reply, in seconds.
    is_tls_first: use TLS before the banner, as on port 465.

    Each method except close() raises OSError if the server does not reply.
    """

    def __init__(self, name: str | None, timeout: float, *, is_tls_first: bool = False) -> None:
        self._smtp: smtplib.SMTP
        if is_tls_first:
            self._smtp = smtplib.SMTP_SSL(
                local_hostname=name, timeout=timeout, context=tls_context()
            )
        else:
            self._smtp = smtplib.SMTP(local_hostname=name, timeout=timeout)

    @property
    def is_connected(self) -> bool:
        """True while the connection is open."""
        return self._smtp.sock is not None

    @property
    def offers_tls(self) -> bool:
        """True if the reply to EHLO lists STARTTLS."""
        return self._smtp.has_extn("starttls")

    def connect(self, address: str, port: int, source: str = "") -> str:
        """Connect, and return the banner. source: the address to connect from."""
        self._smtp.source_address = (source, 0) if source else None
        return _line(*self._connect(address, port))

    def attach(self, connection: socket.socket) -> str:
        """Use an open connection, and return the banner."""
        connection.settimeout(self._smtp.timeout)
        self._smtp.sock = connection
        return _line(*self._smtp.getreply())

    def begin(self, address: str, port: int, dead_after: float = 0.0) -> None:
        """Connect, and send EHLO or else HELO. Raises SmtpRefused.

        dead_after: a shorter timeout for a machine that does not even acknowledge packets.
        """
        if dead_after:
            self._smtp._host = address  # type: ignore[attr-defined]  # TLS needs it
            self._smtp.sock = _connect_with_keepalive(address, port, dead_after)
            self._smtp.sock.settimeout(self._smtp.timeout)
            code, banner = self._smtp.getreply()
        else:
            code, banner = self._connect(address, port)
        if code != 220:
            self.disconnect()
            raise SmtpRefused(code, banner)
        self._smtp.ehlo_or_helo_if_needed()

    def ehlo(self) -> str:
        """Send EHLO."""
        return _line(*self._smtp.ehlo())

    def start_tls(self) -> str:
        """Start TLS, and repeat EHLO. Raises SmtpRefused if STARTTLS is refused."""
        self._smtp.starttls(context=tls_context())
        return self.ehlo()

    def log_in(self, user: str, password: str) -> str:
        """Log in. Return "" if no login is offered.

        smtplib's login() allows only ASCII, and repeats a refused password with each mechanism.
        """
        mechanisms = self._smtp.esmtp_features.get("auth", "").upper().split()
        if "PLAIN" in mechanisms:
            mechanism, responses = "PLAIN", [f"\0{user}\0{password}"]
        elif "LOGIN" in mechanisms:
            mechanism, responses = "LOGIN", [user, password]
        else:
            return ""
        reply = self.command(f"AUTH {mechanism}")
        for response in responses:
            if reply.startswith("334"):
                encoded = base64.b64encode(response.encode("utf-8", "surrogateescape"))
                reply = self.command(encoded.decode())
        return reply

    def command(self, line: str) -> str:
        """Send one line."""
        return _line(*self._smtp.docmd(line))

    def mail(self, sender: str) -> str:
        """Send MAIL."""
        return self.command(f"MAIL FROM:<{sender}>")

    def rcpt(self, recipient: str) -> str:
        """Send RCPT."""
        return self.command(f"RCPT TO:<{recipient}>")

    def send_envelope(self, sender: str, recipient: str) -> str:
        """Send MAIL, and RCPT if MAIL is accepted."""
        reply = self.mail(sender)
        return self.rcpt(recipient) if reply.startswith("2") else reply

    def send_text(self, message: str) -> str:
        """Send DATA and the message."""
        try:
            return _line(*self._smtp.data(message))
        except smtplib.SMTPDataError as error:
            return reply_of(error)

    def deliver(self, recipient: str, message: str) -> None:
        """Send a message, and return once the server acknowledges it. Raises SmtpRefused.

        Like a bounce, the message has the null sender, which gets no bounce and no vacation reply.
        """
        try:
            self._smtp.sendmail("", [recipient], message.encode())
        except smtplib.SMTPRecipientsRefused as error:
            raise SmtpRefused(*error.recipients[recipient]) from None

    def close(self) -> None:
        """End with QUIT, so that the server does not log a lost connection."""
        with contextlib.suppress(OSError):
            self._smtp.quit()
        self.disconnect()

    def disconnect(self) -> None:
        """End without QUIT."""
        self._smtp.close()

    def _connect(self, address: str, port: int) -> tuple[int, bytes]:
        self._smtp._host = address  # type: ignore[attr-defined]  # TLS needs it
        return self._smtp.connect(address, port)


def _connect_with_keepalive(address: str, port: int, timeout: float) -> socket.socket:
    connection = socket.create_connection((address, port), timeout)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)
    user_timeout = vars(socket)["TCP_USER_TIMEOUT"]  # the stubs of an older mypy lack it
    connection.setsockopt(socket.IPPROTO_TCP, user_timeout, int(timeout * 1000))
    return connection


def _line(code: int, text: bytes) -> str:
    return f"{code} {text_of(text)}"


def own_name(address: str) -> str:
    """Return the EHLO name: the host name if it is qualified, else the address in brackets.

    Servers refuse unqualified names. DNS is not asked for the full name, because it may be down.
    """
    name = socket.gethostname()
    return name if "." in name else address_literal(address)


def address_literal(address: str) -> str:
    """Return an IP address in the form that SMTP allows in place of a domain."""
    return f"[IPv6:{address}]" if ":" in address else f"[{address}]"


class ImapClient:
    """One IMAP session, encrypted if the server offers it.

    timeout: for each reply, in seconds.

    The constructor connects. It raises one of REFUSED, as does each method except close().
    Messages are identified by their numbers in the selected folder.
    """

    def __init__(self, server: str, port: int, timeout: float) -> None:
        self._imap: imaplib.IMAP4
        if port == IMAPS_PORT:
            self._imap = imaplib.IMAP4_SSL(server, port, ssl_context=tls_context(), timeout=timeout)
        else:
            self._imap = imaplib.IMAP4(server, port, timeout=timeout)
            if "STARTTLS" in self._imap.capabilities:
                self._imap.starttls(tls_context())

    def log_in(self, name: str, password: str) -> None:
        """Log in as mail clients do."""
        if "AUTH=PLAIN" in self._imap.capabilities:
            # LOGIN allows only ASCII.
            secret = f"\0{name}\0{password}".encode("utf-8", "surrogateescape")
            self._imap.authenticate("PLAIN", lambda _: secret)
        elif (name + password).isascii():
            self._imap.login(name, password)
        else:
            raise ImapRefused(
                "the server does not offer AUTH=PLAIN, so the account name and "
                "the password must be ASCII"
            )

    def append(self, message: str) -> None:
        """Store a message in the inbox, and return once the server acknowledges it."""
        reply = self._imap.append("INBOX", "", "", message.encode())
        if reply[0] != "OK":
            raise ImapRefused(reply[1][-1])

    def folders(self) -> list[str]:
        """Return the names of all folders, as the server quotes them."""
        names = []
        for line in self._imap.list()[1]:
            if isinstance(line, bytes) and (match := re.search(rb'\) (?:"[^"]*"|NIL) (.+)$', line)):
                names.append(match[1].decode("ascii", "replace"))
        return names

    def select(self, folder: str, *, is_required: bool = False) -> int:
        """Open a folder, and return its number of messages.

        A folder that cannot be opened counts as empty, unless it is required.
        """
        status, reply = self._imap.select(folder)
        if status == "OK":
            return int(reply[-1] or 0)
        if is_required:
            raise ImapRefused(reply[-1])
        return 0

    def search(self, *criteria: str) -> list[int]:
        """Return the messages that SEARCH finds."""
        status, reply = self._imap.search(None, *criteria)
        if status != "OK":
            raise ImapRefused(reply[-1])
        return [int(number) for number in (reply[0] or b"").split()]

    def subject_headers(self, numbers: str) -> dict[int, bytes]:
        """Return the Subject header of each message in a set, such as "7" or "1:100"."""
        items = self._imap.fetch(numbers, "(BODY.PEEK[HEADER.FIELDS (SUBJECT)])")[1]
        return {int(item[0].split()[0]): item[1] for item in items if isinstance(item, tuple)}

    def marked_as_deleted(self) -> set[int]:
        """Return the messages that expunge() would remove, without using SEARCH."""
        numbers = set()
        for item in self._imap.fetch("1:*", "(FLAGS)")[1]:
            if isinstance(item, bytes) and b"\\deleted" in item.lower():
                numbers.add(int(item.split()[0]))
        return numbers

    def mark_as_deleted(self, number: int) -> None:
        """Mark a message for expunge()."""
        self._imap.store(str(number), "+FLAGS", "\\Deleted")

    def expunge(self) -> None:
        """Remove all marked messages, including those that a user has marked."""
        self._imap.expunge()

    def close(self) -> None:
        """Log out."""
        with contextlib.suppress(*REFUSED):
            self._imap.logout()


def reply_of(error: Exception) -> str:
    """Return the server's reply, or the reason why there was none."""
    if isinstance(error, smtplib.SMTPResponseException):
        return f"{error.smtp_code} {text_of(error.smtp_error)}"
    if isinstance(error, OSError) and error.strerror:
        return error.strerror
    return text_of(error.args[0] if error.args else type(error).__name__)


def text_of(reply: object) -> str:
    """Return a reply as a single-line string. imaplib and smtplib return replies as bytes."""
    text = reply.decode("utf-8", "replace") if isinstance(reply, bytes) else str(reply)
    return " ".join(text.split())
