# SPDX-License-Identifier: GPL-2.0-or-later
"""Choose the port on which the agent checks Postfix, from the output of postconf.

One port is enough, because master opens all of its ports or none. Checking more ports would cause
false failures: a port that needs the mail server for logins fails while that server restarts, and
the administrator may have removed a service with 'postfix reload'.
"""

from __future__ import annotations

import os
import re
import socket
from typing import Collection, Iterator, Mapping, NamedTuple

from mailha.node.machine import Machine
from mailha.node.sockets import ANY_ADDRESS
from mailha.services.service import Listening

SMTP_PORT = 25

_PARAMETERS = ("master_service_disable", "known_tcp_ports", "postscreen_greet_banner",
               "postscreen_upstream_proxy_protocol", "smtpd_upstream_proxy_protocol",
               "smtpd_tls_wrappermode", "smtpd_delay_reject", "smtpd_client_restrictions",
               "smtpd_sasl_auth_enable", "smtpd_sasl_type", "smtpd_sasl_path")

_LOOPBACK = ("127.0.0.1", "[127.0.0.1]", "localhost", "[::1]")


class InetService(NamedTuple):
    """A TCP service in master.cf.

    settings: the main.cf parameters, overridden by the service's -o options.
    """

    host: str
    port: int
    program: str
    settings: Mapping[str, str]

    def value(self, name: str) -> str:
        """Return a setting in lower case, "" if this release of Postfix does not have it."""
        return self.settings.get(name, "").lower()

    def sends_banner(self) -> bool:
        """Return True if every client gets a 220 as soon as it has connected."""
        if self.value(f"{self.program}_upstream_proxy_protocol"):
            return False
        if self.program == "postscreen":
            return bool(self.value("postscreen_greet_banner"))
        checks_client_first = self.value("smtpd_delay_reject") == "no" \
            and self.value("smtpd_client_restrictions")
        return self.program == "smtpd" and self.value("smtpd_tls_wrappermode") != "yes" \
            and not checks_client_first

    def lacks_dovecot(self, sockets: Collection[str]) -> bool:
        """Return True if smtpd exits before its banner, because it cannot offer logins.

        sockets: the ports and paths on which a process is listening.
        """
        if self.program != "smtpd" or self.value("smtpd_sasl_auth_enable") != "yes" \
                or self.value("smtpd_sasl_type") != "dovecot":
            return False
        endpoint = self.settings["smtpd_sasl_path"].rpartition(":")[2]      # a port or a path
        return not any(name.endswith(endpoint) for name in sockets)


def read(machine: Machine, timeout: float, sockets: Collection[str] | None = None
         ) -> list[Listening]:
    """Return the listener to check, or [] if Postfix has no TCP port. Raises errors.Failed.

    sockets: see choose().
    """
    def postconf(*arguments: str) -> str:
        return os.fsdecode(machine.children.run(["postconf", "-x", *arguments],
                                                timeout=timeout).stdout)

    return choose(postconf("-M"), postconf(*_PARAMETERS) + postconf("-P"), sockets)


def choose(master: str, settings: str, sockets: Collection[str] | None = None) -> list[Listening]:
    """Return port 25 if it is in use, otherwise the port that best reflects Postfix's own health.

    master: the output of 'postconf -M'.
    settings: lines of the form "NAME = VALUE" or "SERVICE/TYPE/NAME = VALUE".
    sockets: if given, expect no banner while Dovecot is down. Pacemaker begins no recovery of
        Dovecot while the start of Postfix is waiting for that banner.
    """
    services = list(_services(master, settings))
    if not services:
        return []
    port = min(services, key=lambda service: (
        service.port != SMTP_PORT, service.host in _LOOPBACK, not service.sends_banner(),
        service.value("smtpd_sasl_auth_enable") == "yes")).port
    # Several services may share the port. The agent connects to the loopback address if it can,
    # so the services on that address decide whether a banner is expected.
    on_port = [service for service in services if service.port == port]
    checked = [service for service in on_port if service.host in _LOOPBACK] or on_port
    for service in checked:
        if not service.sends_banner() or sockets is not None and service.lacks_dovecot(sockets):
            return [Listening("tcp", ANY_ADDRESS, port)]
    return [Listening("smtp", ANY_ADDRESS, port)]


def _services(master: str, settings: str) -> Iterator[InetService]:
    """Yield the TCP services that master starts."""
    values = {name: value.strip() for line in settings.splitlines()
              for name, _, value in [line.partition(" =")]}
    for row in map(str.split, master.splitlines()):
        if len(row) < 8 or row[1] != "inet" \
                or is_disabled(row[0], values.get("master_service_disable", "")):
            continue
        host, _, name = row[0].rpartition(":")
        port, prefix = port_number(name, values.get("known_tcp_ports", "")), f"{row[0]}/inet/"
        if port:
            yield InetService(host, port, row[7], {**values, **{
                key[len(prefix):]: value for key, value in values.items()
                if key.startswith(prefix)}})


def is_disabled(name: str, patterns: str) -> bool:
    """Return True if master_service_disable disables a TCP service. The first match decides."""
    for pattern in patterns.replace(",", " ").split():
        if pattern.lstrip("!") in ("inet", *(f"{service}{separator}{kind}"
                                             for service in (name, "*") for separator in "./"
                                             for kind in ("inet", "*"))):
            return not pattern.startswith("!")
    return False


def port_number(name: str, aliases: str) -> int:
    """Return a port number, or 0 if it is unknown.

    aliases: port names, in the form "smtp=25, smtps=submissions=465".
    """
    for entry in aliases.split(","):
        *names, number = re.split(r"\s*=\s*", entry.strip())
        if name in names:
            name = number
    try:
        return int(name) if name.isdigit() else socket.getservbyname(name, "tcp")
    except OSError:
        return 0
