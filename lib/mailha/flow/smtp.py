# SPDX-License-Identifier: GPL-2.0-or-later
"""An SMTP session at the floating address, and what its replies mean."""

from __future__ import annotations

import re
import ssl

from mailha.common import errors
from mailha.flow.clients import SMTP_PORT, SmtpClient, SmtpRefused, own_name, reply_of
from mailha.flow.queue import NO_OUTAGE
from mailha.flow.result import CRITICAL, OK, SMTP, UNKNOWN, WARNING, Outcome

TIMEOUT = 20.0
"""Timeout for each reply, in seconds. The server may have to wait for a DNS resolver first."""

SEE_LOG_REMEDY = "'journalctl -e' or the mail log shows the cause"

_GREYLISTED = re.compile(
    r"451 4\.7\.1 Try again later$|4.*(?i:gr[ae]y-?list)|"
    r"45[01] 4\.[27]\.[01] \S+ Recipient address rejected|451 4\.7\.\d+ \S+ [\w -]+ rejected: "
)
"""Matches Rspamd's greylisting, and a deferral by a policy service in any words."""

_POLICY = re.compile(r"[45]\d\d [45]\.7\.\d+ ")
_NO_POLICY = re.compile(r"^4.*(Service unavailable -|Server .*error)|Relay access denied")
"""Postfix uses the codes of a policy for a dead milter, and for a domain that it does not know."""

_RATE_LIMIT = re.compile(r"(\b|rate)limit(s|ed)?\b|too many|too much|throttl", re.IGNORECASE)

_PROBE_REJECTED = re.compile(
    r"(450|5\d\d) .*(Helo command rejected|Sender address rejected|"
    r"Client host rejected: cannot find)"
)
"""Matches a rejection of the probe's host name, or of its null sender."""


def is_greylisting(reply: str) -> bool:
    """Return True if a reply asks an unknown sender to try again."""
    return _GREYLISTED.match(reply) is not None


def is_policy(reply: str) -> bool:
    """Return True if a refusal is a decision about one client or message."""
    return is_greylisting(reply) or bool(_POLICY.match(reply) and not _NO_POLICY.search(reply))


def is_limit(reply: str) -> bool:
    """Return True for greylisting, a quota or a rate limit."""
    return is_greylisting(reply) or bool(NO_OUTAGE.search(reply) or _RATE_LIMIT.search(reply))


def is_outage(reply: str) -> bool:
    """Return True if a reply means that the server accepts no mail from any client."""
    return (
        re.match(r"421|451|452 (4\.3\.1|\D)", reply) is not None
        and not is_greylisting(reply)
        and not NO_OUTAGE.search(reply)
    )


class SmtpSession:
    """An SMTP session. It uses the null sender, which gets no bounces or vacation replies.

    server_name: if set, connect from the floating address with this name. The two have the DNS
        records that a spam filter demands of a client that it does not trust.
    policy_reply: the last refusal by a policy, or "".
    """

    def __init__(self, address: str, server_name: str = "") -> None:
        self._address = address
        self._client = SmtpClient(server_name or own_name(address), TIMEOUT)
        self._source = address if server_name else ""
        self.policy_reply = ""
        self._tls_refusal = ""
        self.recipient = ""
        self.takes_message = False
        self.is_recipient_unknown = False
        self.is_probe_rejected = False
        self.is_greylisted = False

    def offer(self, recipient: str) -> Outcome:
        """Send the commands up to RCPT. A second call repeats only RCPT.

        Raises ConnectionRefusedError if nothing is listening.
        """
        endpoint = f"{self._address}:{SMTP_PORT}"
        self.recipient = recipient
        try:
            command, reply = ("", "") if self._client.is_connected else self._begin()
            if not command:
                command, reply = "RCPT", self._client.rcpt(recipient)
        except ConnectionRefusedError:
            raise
        except ssl.SSLError as error:
            return Outcome(
                SMTP,
                endpoint,
                WARNING,
                f"STARTTLS fails at {endpoint} ({error.reason})",
                SEE_LOG_REMEDY,
            )
        except OSError as error:
            return Outcome(
                SMTP,
                endpoint,
                CRITICAL,
                f"{endpoint} does not answer ({reply_of(error)})",
                SEE_LOG_REMEDY,
            )
        self._note(reply)
        self.takes_message = command == "RCPT" and reply.startswith("2")
        self.is_recipient_unknown = (
            command == "RCPT" and reply.startswith("5") and not NO_OUTAGE.search(reply)
        )
        self.is_greylisted = command == "RCPT" and is_greylisting(reply)
        self.is_probe_rejected = (
            command == "RCPT"
            and not self.is_greylisted
            and _PROBE_REJECTED.match(reply) is not None
        )
        if is_outage(reply):
            return Outcome(
                SMTP, endpoint, CRITICAL, f"{endpoint} answers '{reply}'", SEE_LOG_REMEDY
            )
        if self._tls_refusal:
            return Outcome(
                SMTP,
                endpoint,
                WARNING,
                f"{endpoint} answers STARTTLS with '{self._tls_refusal}'",
                SEE_LOG_REMEDY,
            )
        if self.takes_message:
            return Outcome(SMTP, endpoint, OK, f"{endpoint} accepts mail for {recipient}")
        return Outcome(
            SMTP, endpoint, UNKNOWN, f"{endpoint} answers the probe's {command} with '{reply}'"
        )

    def send(self, message: str) -> str:
        """Send the message after an accepted RCPT, and return the reply. Raises OSError."""
        reply = self._client.send_text(message)
        self._note(reply)
        return reply

    def close(self) -> None:
        """End the session."""
        self._client.close()

    def _note(self, reply: str) -> None:
        if is_policy(reply):
            self.policy_reply = errors.one_line(reply)

    def _begin(self) -> tuple[str, str]:
        """Send the commands up to MAIL. Return a refused command and its reply, or ("", "")."""
        client = self._client
        reply = client.connect(self._address, SMTP_PORT, self._source)
        if not reply.startswith("2"):
            return "connection", reply
        reply = client.ehlo()
        if reply.startswith("2") and client.offers_tls:
            try:
                reply = client.start_tls()
            except SmtpRefused as error:
                self._tls_refusal = reply_of(error)
        if not reply.startswith("2"):
            return "EHLO", reply
        reply = client.mail("")
        return ("", "") if reply.startswith("2") else ("MAIL", reply)
