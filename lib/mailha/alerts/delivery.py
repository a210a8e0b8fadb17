# SPDX-License-Identifier: GPL-2.0-or-later
"""Deliver an alert over SMTP to a relay outside the cluster, and to a webhook.

Neither delivery path uses the local mail server, its queue, its disk or the floating address,
because an alert often reports that one of these has failed. Nothing is queued here, so the caller
must retry a failed alert.

Passwords and webhook URLs are sent only over TLS with a verified certificate, and never appear in
error messages.
"""

from __future__ import annotations

import base64
import contextlib
import email.policy
import email.utils
import http.client
import ipaddress
import json
import re
import smtplib
import socket
import ssl
import urllib.parse
from dataclasses import dataclass
from email.message import EmailMessage
from typing import Callable, NamedTuple

import mailha
from mailha.common import errors
from mailha.node.commands import ChildFailed, ChildTimedOut
from mailha.node.machine import Machine
from mailha.site.records.watch_settings import FILE, WatchSettings

TIMEOUT = 30.0
"""Timeout for one delivery path, from the DNS query to the last reply, in seconds."""

REPLY_TIMEOUT = 15.0
"""Timeout for one reply, and for connecting to each of the server's addresses, in seconds."""

SMTP_PORT = 25
"""The relay's default port if no login is configured."""

SUBMISSION_PORT = 587
"""The relay's default port if a login is configured."""

TLS_PORT = 465
"""The port on which TLS starts immediately, without STARTTLS."""

LONGEST_QUOTE = 300
"""The maximum number of characters of a server's reply that an error message quotes."""

_ADDRESS = re.compile(r"[\w!#$%&'*+/=^`{|}~-]+(\.[\w!#$%&'*+/=^`{|}~-]+)*@[\w-]+(\.[\w-]+)*",
                      re.ASCII)
_HOST_NAME = re.compile(r"([\w-]{1,63}\.)*[\w-]{1,63}\.?", re.ASCII)

_CA_REMEDY = ("use the host name in the certificate; install a private CA on both nodes as "
              "/usr/local/share/ca-certificates/NAME.crt and run 'update-ca-certificates' (RHEL: "
              "/etc/pki/ca-trust/source/anchors, 'update-ca-trust'; SUSE: /etc/pki/trust/anchors)")


@dataclass
class Alert:
    """One alert.

    state: ok, warning or critical.
    node: the node that sends it.
    """

    subject: str
    body: str
    state: str
    node: str


class DeliveryAttempt(NamedTuple):
    """The result of sending an alert over one delivery path.

    An alert can be accepted and still have an error, if the relay refused only some of the
    recipients.

    path: "email" or "webhook".
    error: "" if all went well.
    """

    path: str
    accepted: bool
    error: str


def send(machine: Machine, settings: WatchSettings, alert: Alert) -> list[errors.Failed]:
    """Send an alert over each configured path, and return an error for each path that failed.

    Raises errors.Failed if no path accepted the alert.
    """
    results = attempt(machine, settings, alert)
    if not any(result.accepted for result in results):
        raise errors.Failed("; also, ".join(result.error for result in results))
    return [errors.Failed(result.error) for result in results if result.error]


def attempt(machine: Machine, settings: WatchSettings, alert: Alert) -> list[DeliveryAttempt]:
    """Send an alert over each configured path. Raises errors.Failed if none is configured."""
    if not _paths(settings):
        raise errors.Failed("no path for alerts is configured", remedy=(
            f"run 'mailha setup', or set alert-to and alert-relay, or alert-webhook, in {FILE}"))
    return [_attempt(machine, settings, alert, path) for path in _paths(settings)]


def describe(settings: WatchSettings) -> str:
    """Return the destinations of alerts, without any secret; "" if no path can work."""
    return ", and ".join(filter(None, (describe_path(settings, path) for path in _paths(settings))))


def describe_path(settings: WatchSettings, path: str) -> str:
    """Return one path's destination, as in "by webhook to HOST", or "" for invalid settings."""
    try:
        return _PATHS[path](settings).describe()
    except errors.Failed:
        return ""


def problems(settings: WatchSettings) -> list[errors.Failed]:
    """Return an error for each path whose settings cannot work. Does not use the network."""
    failures = []
    for path in _paths(settings):
        try:
            _PATHS[path](settings)
        except errors.Failed as error:
            failures.append(error)
    return failures


def relay_host(settings: WatchSettings) -> str:
    """Return the name or address of the relay. Raises errors.Failed."""
    return _host_and_port(settings.alert_relay, SMTP_PORT)[0]


def _paths(settings: WatchSettings) -> list[str]:
    """Return the names of the paths for which at least one setting is present."""
    has_email = any((settings.alert_to, settings.alert_relay, settings.alert_user,
                     settings.alert_password))
    return [*(["email"] if has_email else []), *(["webhook"] if settings.alert_webhook else [])]


def _attempt(machine: Machine, settings: WatchSettings, alert: Alert, name: str) -> DeliveryAttempt:
    """Send an alert over one path, using a child process because DNS queries have no timeout."""
    try:
        path = _PATHS[name](settings)
    except errors.Failed as error:
        return DeliveryAttempt(name, False, str(error))
    try:
        refused = machine.children.bounded(lambda: path.send(machine, alert).encode(),
                                           timeout=TIMEOUT)
    except ChildTimedOut:
        return DeliveryAttempt(name, False,
                               f"{path.title} did not accept the alert within {TIMEOUT:g} s; "
                               "check the server, DNS and the firewall")
    except ChildFailed as error:
        return DeliveryAttempt(name, False, str(error))
    return DeliveryAttempt(name, True, refused.decode())


class _Relay:
    """Delivery by email. Raises errors.Failed for invalid settings."""

    def __init__(self, settings: WatchSettings) -> None:
        self._recipients = settings.alert_to.replace(",", " ").split()
        self._from = settings.alert_from
        self._user, self._password = settings.alert_user, settings.alert_password
        if not self._recipients:
            raise _invalid_setting("alert-to is not set", "set it to the recipients of alerts")
        if not settings.alert_relay:
            raise _invalid_setting("alert-to is set, but alert-relay is not",
                                   "set it to a mail server outside the cluster")
        for name, address in [*(("alert-to", recipient) for recipient in self._recipients),
                              ("alert-from", self._from)]:
            if address and not _ADDRESS.fullmatch(address):
                raise _invalid_setting(
                    f"{name} contains '{errors.one_line(address)}', which is not an email address",
                    "use the form user@example.com, in ASCII and without a display name")
        if bool(self._user) != bool(self._password):
            raise _invalid_setting("only one of alert-user and alert-password is set",
                                   "set both or neither")
        self._host, self._port = _host_and_port(settings.alert_relay,
                                                SUBMISSION_PORT if self._user else SMTP_PORT)
        self._name = settings.alert_relay
        self._login = _base64(f"\0{self._user}\0{self._password}")
        self.title = f"the relay {_endpoint(self._host, self._port)}"

    def describe(self) -> str:
        """Return the destination of this path."""
        return f"by email to {errors.join_names(self._recipients)} through {self._name}"

    def send(self, machine: Machine, alert: Alert) -> str:
        """Send an alert, and return which recipients were refused. Raises errors.Failed."""
        host_name = _qualified_name(machine, alert.node)
        # Most relays accept only the logged-in user's own address as the sender.
        sender = self._from or (self._user if _ADDRESS.fullmatch(self._user) else
                                f"mailha@{host_name}" if host_name else self._recipients[0])
        try:
            with contextlib.closing(self._connect(host_name)) as smtp:
                if self._user:
                    self._log_in(smtp)
                refused = self._transfer(smtp, sender, self._message(machine, alert, sender))
                with contextlib.suppress(OSError):
                    smtp.putcmd("QUIT")     # the alert is accepted, whatever the reply is
                return refused
        except smtplib.SMTPResponseException as error:
            raise self._refusal("the alert", (error.smtp_code, error.smtp_error),
                                "check alert-relay and the relay's log") from None
        except OSError as error:
            raise _network_error(self.title, "alert-relay", error) from None

    def _connect(self, host_name: str, use_starttls: bool = True) -> smtplib.SMTP:
        """Return a session after EHLO, using TLS if the relay supports it."""
        context = ssl.create_default_context()
        if not self._user:
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        # "-" is a placeholder for local_hostname, which is set below. Without it, smtplib would
        # query DNS for the name of this node.
        smtp = smtplib.SMTP_SSL(self._host, self._port, "-", timeout=REPLY_TIMEOUT,
                                context=context) \
            if self._port == TLS_PORT else smtplib.SMTP(self._host, self._port, "-", REPLY_TIMEOUT)
        assert smtp.sock is not None
        local_address = smtp.sock.getsockname()[0].partition("%")[0]
        smtp.local_hostname = host_name or (f"[IPv6:{local_address}]" if ":" in local_address
                                            else f"[{local_address}]")
        smtp.ehlo_or_helo_if_needed()
        if self._port == TLS_PORT:
            return smtp
        if use_starttls and smtp.has_extn("starttls"):
            try:
                smtp.starttls(context=context)
            except OSError:
                smtp.close()
                if self._user:
                    raise
                return self._connect(host_name, use_starttls=False)
            smtp.ehlo_or_helo_if_needed()
        elif self._user:
            raise errors.Failed(f"{self.title} does not offer STARTTLS, so the password was not "
                                "sent", remedy="use a port with TLS in alert-relay: 587 or 465")
        return smtp

    def _log_in(self, smtp: smtplib.SMTP) -> None:
        """Log in. SMTP.login() is not used because it accepts only ASCII."""
        mechanisms = smtp.esmtp_features.get("auth", "").upper().split()
        if "PLAIN" in mechanisms:
            lines = [f"AUTH PLAIN {self._login}"]
        elif "LOGIN" in mechanisms:
            lines = ["AUTH LOGIN", _base64(self._user), _base64(self._password)]
        else:
            raise errors.Failed(
                f"{self.title} offers neither AUTH PLAIN nor AUTH LOGIN",
                remedy="use its submission port in alert-relay, or remove alert-user and "
                       "alert-password")
        for line in lines:
            reply = smtp.docmd(line)
            if reply[0] != 334:
                break
        if reply[0] != 235:
            raise self._refusal(f"the login as {errors.one_line(self._user)}", reply,
                                "check alert-user and alert-password")

    def _transfer(self, smtp: smtplib.SMTP, sender: str, message: bytes) -> str:
        """Send a message, and return which recipients were refused."""
        reply = smtp.mail(sender)
        if reply[0] != 250:
            raise self._refusal(f"the sender {sender}", reply,
                                "set alert-from to an address that the relay accepts")
        refusals = [(recipient, reply) for recipient in self._recipients
                    if (reply := smtp.rcpt(recipient))[0] not in (250, 251)]
        refused = "" if not refusals else str(self._refusal(
            f"mail from {sender} to {errors.join_names([recipient for recipient, _ in refusals])}",
            refusals[0][1], "check alert-to and alert-from, and whether the relay needs a login"))
        if len(refusals) == len(self._recipients):
            raise errors.Failed(refused)
        reply = smtp.data(message)
        if reply[0] != 250:
            raise self._refusal("the message", reply, "check alert-from and the relay's log")
        return refused

    def _message(self, machine: Machine, alert: Alert, sender: str) -> bytes:
        """Return the alert as a 7-bit message, which every relay accepts."""
        message = EmailMessage(email.policy.SMTP)
        message["From"] = email.utils.formataddr((header(f"mailha on {alert.node}"), sender))
        message["To"] = ", ".join(self._recipients)
        message["Subject"] = header(alert.subject)
        message["Date"] = email.utils.formatdate(machine.clock.wall(), localtime=True)
        message["Message-ID"] = email.utils.make_msgid("mailha", sender.partition("@")[2])
        message["Auto-Submitted"] = "auto-generated"
        message.set_content(_printable_lines(alert.body), cte="quoted-printable")
        return bytes(message)

    def _refusal(self, refused_item: str, reply: tuple[int, bytes | str],
                 remedy: str) -> errors.Failed:
        code, text = reply
        quote = _quote(text, [self._login, _base64(self._password), self._password])
        if code < 0:
            return errors.Failed(f"{self.title} does not speak SMTP",
                                 remedy="check the port in alert-relay")
        return errors.Failed(f"{self.title} refused {refused_item}: '{code} {quote}'", remedy=(
            "the error is temporary: try again" if 400 <= code < 500 else remedy))


class _Webhook:
    """Delivery over HTTPS. Raises errors.Failed for an invalid URL."""

    def __init__(self, settings: WatchSettings) -> None:
        try:
            url = urllib.parse.urlsplit(settings.alert_webhook)
            self._host, self._port = url.hostname or "", 443 if url.port is None else url.port
            is_valid = url.scheme == "https" and _is_host(self._host) and self._port > 0 \
                and re.fullmatch(r"[!-~]+", settings.alert_webhook)
        except ValueError:
            is_valid = False
        if not is_valid:
            raise _invalid_setting("alert-webhook is not an https URL",
                                   "use the form https://HOST[:PORT]/PATH, in ASCII and without "
                                   "spaces")
        self._target = (url.path or "/") + (f"?{url.query}" if url.query else "")
        self._headers = {"Content-Type": "application/json",
                         "User-Agent": f"mailha/{mailha.__version__}"}
        # An error page may echo all or part of the URL, so collect the parts to mask in error
        # messages. Short parts, like "api", are not secret.
        secrets = [part for part in (self._target[1:], url.path[1:], url.query) if len(part) > 2]
        secrets += [part for part in re.split("[/?&=]", self._target) if len(part) > 5]
        if url.username is not None:
            login = _base64(urllib.parse.unquote(f"{url.username}:{url.password or ''}"))
            self._headers["Authorization"] = f"Basic {login}"
            secrets += [login, url.password or url.username]
        self._secrets = secrets + [urllib.parse.unquote(secret) for secret in secrets]
        self.title = f"the webhook at {_endpoint(self._host, self._port)}"

    def describe(self) -> str:
        """Return the destination of this path."""
        return f"by webhook to {self._host}"

    def send(self, machine: Machine, alert: Alert) -> str:
        """Post an alert, and return "". Raises errors.Failed."""
        connection = http.client.HTTPSConnection(self._host, self._port, timeout=REPLY_TIMEOUT,
                                                 context=ssl.create_default_context())
        try:
            with contextlib.closing(connection):
                connection.request("POST", self._target, _document(machine, alert), self._headers)
                response = connection.getresponse()
                if 200 <= response.status < 300:
                    return ""
                if 300 <= response.status < 400:
                    raise errors.Failed(
                        f"{self.title} answered with a redirect ({response.status}), which is not "
                        "followed", remedy="set alert-webhook to the final URL")
                quote = _quote(f"{response.reason} {response.read(8192).decode(errors='replace')}",
                               self._secrets)
        except OSError as error:
            raise _network_error(self.title, "alert-webhook", error) from None
        except http.client.HTTPException:
            raise errors.Failed(f"{self.title} does not speak HTTP",
                                remedy="check alert-webhook") from None
        raise errors.Failed(f"{self.title} refused the alert: '{response.status} {quote}'",
                            remedy="check alert-webhook and the receiver's log")


_PATHS: dict[str, Callable[[WatchSettings], _Relay | _Webhook]] = {
    "email": _Relay, "webhook": _Webhook}


def header(text: str) -> str:
    """Make a string safe for use in a header.

    RFC 2047 encoded words ("=?...") are broken up. Python would decode them, and a line break
    hidden in one could inject another header.
    """
    return errors.one_line(text).replace("=?", "= ?")


def _document(machine: Machine, alert: Alert) -> bytes:
    """Return the JSON for a webhook.

    Chat servers display "text" and treat "<...>" in it as markup, so that value is escaped.
    """
    subject, body = errors.one_line(alert.subject), _printable_lines(alert.body)
    text = f"{subject}\n\n{body}".replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")
    return json.dumps({"format": 1, "text": text, "subject": subject, "body": body,
                       "state": alert.state, "node": alert.node,
                       "time": int(machine.clock.wall())}).encode()


def _printable_lines(text: str) -> str:
    return "\n".join(errors.printable(line.expandtabs()) for line in text.splitlines())


def _host_and_port(text: str, default_port: int) -> tuple[str, int]:
    """Parse alert-relay. As in Postfix, any host may be in brackets. Raises errors.Failed."""
    match = re.fullmatch(r"(?:\[(?:IPv6:)?(.+)\]|([^:]+))(?::([0-9]{1,5}))?", text, re.IGNORECASE)
    host, port = (match[1] or match[2], int(match[3] or default_port)) if match \
        else (text, default_port)
    if not _is_host(host) or not 0 < port < 65536:
        # The value is not shown: it may be a URL with a password.
        raise _invalid_setting("alert-relay is not HOST or HOST:PORT",
                               "use a form such as smtp.example.net:587 or [2001:db8::25]:25")
    return host, port


def _is_host(text: str) -> bool:
    """Return True for a host name or an IP address."""
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return bool(_HOST_NAME.fullmatch(text))
    return True


def _endpoint(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _qualified_name(machine: Machine, node: str) -> str:
    """Return the fully qualified name of a node, or "". DNS is not used, since it may be down."""
    names = [node]
    with contextlib.suppress(OSError):
        hosts = re.sub("#.*", "", machine.files.read("/etc/hosts").decode(errors="replace"))
        names += [name for name in hosts.split() if name.startswith(f"{node}.")]
    return next((name.rstrip(".") for name in names
                 if "." in name.rstrip(".") and _HOST_NAME.fullmatch(name)), "")


def _base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def _quote(reply: bytes | str, secrets: list[str]) -> str:
    """Return a server's reply as one short line, with any secrets in it masked."""
    text = reply.decode(errors="replace") if isinstance(reply, bytes) else reply
    for secret in sorted(filter(None, secrets), key=len, reverse=True):
        text = text.replace(secret, "***")
    text = errors.one_line(text)
    return text if len(text) <= LONGEST_QUOTE else f"{text[:LONGEST_QUOTE]}..."


def _invalid_setting(reason: str, remedy: str) -> errors.Failed:
    return errors.Failed(f"{FILE}: {reason}", remedy=remedy)


def _network_error(title: str, setting: str, error: OSError) -> errors.Failed:
    """Return the error for a failed connection.

    setting: the name of the setting that specifies the server.
    """
    if isinstance(error, ssl.SSLCertVerificationError):
        return errors.Failed(f"the certificate of {title} is not trusted: "
                             f"{error.verify_message.rstrip('.')}", remedy=_CA_REMEDY)
    if isinstance(error, ssl.SSLError):
        return errors.Failed(f"TLS with {title} failed: {error.reason or error}",
                             remedy=f"check the port in {setting}")
    if isinstance(error, socket.gaierror):
        return errors.Failed(f"cannot resolve the name of {title}: {error.strerror}",
                             remedy=f"check {setting} and /etc/resolv.conf")
    # smtplib wraps a timeout in its own exception, so check the cause too.
    if isinstance(error, socket.timeout) or isinstance(error.__context__, socket.timeout):
        return errors.Failed(f"{title} did not respond within {REPLY_TIMEOUT:g} s",
                             remedy=f"check {setting} and the firewall")
    return errors.Failed(f"the connection to {title} failed: {error.strerror or error}",
                         remedy=f"check {setting} and the firewall")
