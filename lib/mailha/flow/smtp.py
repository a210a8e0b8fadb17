# SPDX-License-Identifier: GPL-2.0-or-later
"""An SMTP session at the floating address, and what its replies mean."""

from __future__ import annotations

import contextlib
import re
import smtplib
import socket
import ssl

from mailha.flow.clients import SMTP_PORT, reply_of, text_of, tls_context
from mailha.flow.queue import NO_OUTAGE
from mailha.flow.result import CRITICAL, OK, SMTP, UNKNOWN, WARNING, Outcome

TIMEOUT = 20.0
"""Timeout for each reply, in seconds. The server may have to wait for a DNS resolver first."""

SEE_LOG_REMEDY = "'journalctl -e' or the mail log shows the cause"

_GREYLISTED = "451 4.7.1 Try again later"
"""Rspamd's greylisting reply, which is no outage. Postfix uses the same codes for an unreachable
milter, but with the text "Service unavailable".
"""


def is_outage(reply: str) -> bool:
    """Return True if a reply means that the server accepts no mail from any client."""
    return re.match(r"421|451|452 (4\.3\.1|\D)", reply) is not None \
        and reply != _GREYLISTED and not NO_OUTAGE.search(reply)


class SmtpSession:
    """An SMTP session. It uses the null sender, which gets no bounces or vacation replies."""

    def __init__(self, address: str) -> None:
        self._address = address
        self._client = smtplib.SMTP(local_hostname=_own_name(address), timeout=TIMEOUT)
        self._tls_refusal = ""
        self.takes_message = False
        self.is_recipient_unknown = False

    def offer(self, recipient: str) -> Outcome:
        """Send the commands up to RCPT. A second call repeats only RCPT.

        Raises ConnectionRefusedError if nothing is listening.
        """
        endpoint = f"{self._address}:{SMTP_PORT}"
        try:
            command, reply = ("", "") if self._client.sock else self._begin()
            if not command:
                command, reply = "RCPT", _line(*self._client.rcpt(recipient))
        except ConnectionRefusedError:
            raise
        except ssl.SSLError as error:
            return Outcome(SMTP, endpoint, WARNING,
                           f"STARTTLS fails at {endpoint} ({error.reason})", SEE_LOG_REMEDY)
        except OSError as error:
            return Outcome(SMTP, endpoint, CRITICAL,
                           f"{endpoint} does not answer ({reply_of(error)})", SEE_LOG_REMEDY)
        self.takes_message = command == "RCPT" and reply.startswith("2")
        self.is_recipient_unknown = command == "RCPT" and reply.startswith("5") \
            and not NO_OUTAGE.search(reply)
        if is_outage(reply):
            return Outcome(SMTP, endpoint, CRITICAL, f"{endpoint} answers "
                                                     f"'{reply}'", SEE_LOG_REMEDY)
        if self._tls_refusal:
            return Outcome(SMTP, endpoint, WARNING,
                           f"{endpoint} answers STARTTLS with "
                           f"'{self._tls_refusal}'", SEE_LOG_REMEDY)
        if self.takes_message:
            return Outcome(SMTP, endpoint, OK, f"{endpoint} accepts mail for {recipient}")
        return Outcome(SMTP, endpoint, UNKNOWN, f"{endpoint} answers the probe's {command} with "
                       f"'{reply}'")

    def send(self, message: str) -> str:
        """Send the message after an accepted RCPT, and return the reply. Raises OSError."""
        try:
            return _line(*self._client.data(message))
        except smtplib.SMTPDataError as error:
            return reply_of(error)

    def close(self) -> None:
        """End with QUIT, so that the server does not log a lost connection."""
        with contextlib.suppress(OSError):
            self._client.quit()
        self._client.close()

    def _begin(self) -> tuple[str, str]:
        """Send the commands up to MAIL. Return a refused command and its reply, or ("", "")."""
        client = self._client
        client._host = self._address        # type: ignore[attr-defined]  # starttls() needs it
        reply = _line(*client.connect(self._address, SMTP_PORT))
        if not reply.startswith("2"):
            return "connection", reply
        reply = _line(*client.ehlo())
        if reply.startswith("2") and client.has_extn("starttls"):
            try:
                client.starttls(context=tls_context())
                reply = _line(*client.ehlo())
            except smtplib.SMTPResponseException as error:
                self._tls_refusal = reply_of(error)
        if not reply.startswith("2"):
            return "EHLO", reply
        reply = _line(*client.mail(""))
        return ("", "") if reply.startswith("2") else ("MAIL", reply)


def _line(code: int, text: bytes) -> str:
    return f"{code} {text_of(text)}"


def _own_name(address: str) -> str:
    """Return the EHLO name: the host name if it is qualified, else the address in brackets.

    Servers refuse unqualified names. DNS is not asked for the full name, because it may be down.
    """
    name = socket.gethostname()
    return name if "." in name else f"[{'IPv6:' * (':' in address)}{address}]"
