# SPDX-License-Identifier: GPL-2.0-or-later
"""The SMTP client of the probe, the drill and the rehearsal."""

from __future__ import annotations

import base64
import contextlib
import smtplib
import socket

from mailha.flow.clients import reply_of, text_of
from mailha.site.handshake import tls_context

SmtpRefused = smtplib.SMTPResponseException
"""An OSError with the server's reply in smtp_code and smtp_error."""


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

    def connect(self, address: str, port: int) -> str:
        """Connect, and return the banner."""
        return _line(*self._connect(address, port))

    def attach(self, connection: socket.socket) -> str:
        """Use an open connection, and return the banner."""
        connection.settimeout(self._smtp.timeout)
        self._smtp.sock = connection
        return _line(*self._smtp.getreply())

    def begin(self, address: str, port: int) -> None:
        """Connect, and send EHLO or else HELO. Raises SmtpRefused."""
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
