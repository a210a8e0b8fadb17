# SPDX-License-Identifier: GPL-2.0-or-later
"""The ports that are open at the floating addresses, and their banners."""

from __future__ import annotations

import re
from typing import NamedTuple, Sequence

from mailha.common import errors
from mailha.flow.clients import IMAP_PORT, IMAPS_PORT, SMTP_PORT, SUBMISSION_PORTS
from mailha.flow.result import ADDRESS, OK, UNKNOWN, WARNING, Outcome
from mailha.flow.smtp import SEE_LOG_REMEDY
from mailha.node import sockets
from mailha.node.machine import Machine
from mailha.products.dovecot import doveconf
from mailha.products.postfix import smtpd
from mailha.products.postfix.instances import TIMEOUT, PostfixInstance
from mailha.products.postfix.smtpd import SmtpdService
from mailha.site import handshake
from mailha.site.handshake import PROTOCOLS, TLS_FIRST, Handshake

BANNER_PORTS = (SMTP_PORT, *SUBMISSION_PORTS, IMAP_PORT, IMAPS_PORT)
"""The ports that are tested at each further floating address."""


class OpenPort(NamedTuple):
    """A port on which a server listens.

    smtpd: None if the server is not Postfix.
    is_restricted: True if a client needs a proxy or a certificate. The probe does not connect to
        such a port, because the server would log an error.
    may_be_forwarded: True if it may lead to a container, which cannot answer the loopback address.
    """

    address: str
    number: int
    smtpd: SmtpdService | None = None
    is_restricted: bool = False
    may_be_forwarded: bool = False

    def __str__(self) -> str:
        return sockets.describe((self.address, self.number))

    @property
    def is_tls_first(self) -> bool:
        """True if TLS starts before the banner."""
        return self.smtpd.is_enabled("smtpd_tls_wrappermode") if self.smtpd \
            else self.number in TLS_FIRST

    def shake_hands(self, *, start_tls: bool, server_name: str = "") -> Handshake:
        """Read the banner, and the certificate if the session uses TLS."""
        # fail2ban can count sessions without a login, but ignores the loopback address.
        loopback = "::1" if ":" in self.address else "127.0.0.1"
        return handshake.run(
            self.address, self.number, handshake.SMTP if self.smtpd else PROTOCOLS[self.number],
            timeout=TIMEOUT, is_tls_first=self.is_tls_first, start_tls=start_tls,
            server_name=server_name, source="" if self.may_be_forwarded else loopback)


def find(machine: Machine, addresses: Sequence[str],
         instances: Sequence[PostfixInstance], *, has_containers: bool = False) -> list[OpenPort]:
    """Return the standard ports and Postfix's ports that are open. Raises errors.Failed."""
    listeners, local = machine.sockets.listeners(), machine.sockets.local_addresses()
    try:
        proxied = doveconf.read(machine, TIMEOUT).proxied_ports()
    except errors.MailhaError:
        proxied = set()
    ports = []
    for address in addresses:
        if not sockets.is_local(address, local):
            continue
        services = smtpd.at_address(instances, address)
        for number in sorted({*PROTOCOLS, *services}):
            if not any(sockets.listens(listener, address, number) for listener in listeners):
                continue
            service = services.get(number)
            is_restricted = number in proxied if service is None \
                else service.expects_proxy or service.is_enabled("smtpd_tls_req_ccert")
            ports.append(OpenPort(address, number, service, is_restricted,
                                  has_containers and service is None))
    return ports


def distinct(ports: Sequence[OpenPort], numbers: Sequence[int]) -> list[OpenPort]:
    """Return the ports with these numbers, and each service only at its first address."""
    first: dict[tuple[int, str], OpenPort] = {}
    for port in ports:
        if port.number in numbers:
            service = f"{port.smtpd.instance.directory} {port.smtpd.name}" if port.smtpd else ""
            first.setdefault((port.number, service), port)
    return list(first.values())


def test_listener(address: str, number: int, ports: Sequence[OpenPort]) -> Outcome:
    """Test that a port, which is open at one floating address, is open at this address too."""
    endpoint = sockets.describe((address, number))
    if any((port.address, port.number) == (address, number) for port in ports):
        return Outcome(ADDRESS, endpoint, OK, f"{endpoint} is open")
    return Outcome(ADDRESS, endpoint, WARNING, f"nothing is listening on {endpoint}",
                   "check the server's listen addresses; 'ss -ltn' shows the open ports")


def test_banner(port: OpenPort) -> Outcome:
    """Read a banner. A failure is only a warning, because clients can use the other address."""
    answer = port.shake_hands(start_tls=False)
    if not answer.banner:
        return Outcome(ADDRESS, str(port), WARNING, f"{port} does not answer ({answer.error})",
                       f"check the firewall; otherwise {SEE_LOG_REMEDY}")
    if re.match(r"220|\* OK", answer.banner):
        return Outcome(ADDRESS, str(port), OK, f"{port} answers")
    text = f"{port} answers '{answer.banner}'"
    if re.match(r"421|451|\* BYE", answer.banner):
        return Outcome(ADDRESS, str(port), WARNING, text, SEE_LOG_REMEDY)
    return Outcome(ADDRESS, str(port), UNKNOWN, text)
