# SPDX-License-Identifier: GPL-2.0-or-later
"""Read the certificates that the servers present. A renewed file has no effect until a reload."""

from __future__ import annotations

import re
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from typing import Collection, Sequence

from mailha.common import errors
from mailha.flow.attempts import HOUR
from mailha.flow.ports import OpenPort
from mailha.flow.result import PresentedCertificate, ProbeResult
from mailha.node.machine import Machine
from mailha.products.postfix.instances import TIMEOUT
from mailha.site.inventory import units

HTTPS_PORT = 443

_GENERATED = "Exim Developers"
"""Without a configured certificate, Exim generates one with this subject, valid for an hour."""


def is_due(result: ProbeResult) -> bool:
    """Return True each hour, and at each probe while a certificate needs attention."""
    return result.certificates_time < result.since \
        or abs(result.time - result.certificates_time) >= HOUR \
        or any(certificate.expires_soon(result.time) for certificate in result.certificates)


def read(machine: Machine, ports: Sequence[OpenPort], own_ports: Collection[int]
         ) -> list[PresentedCertificate]:
    """Return the certificate of each port that presents one.

    own_ports: the ports of the mail server, which may include a web server.
    """
    ports = [port for port in ports if not port.is_restricted]
    name = _server_name(ports)
    with ThreadPoolExecutor(len(ports) + 1) as executor:
        futures = [executor.submit(port.shake_hands, start_tls=True, server_name=name)
                   for port in ports]
    presented = [future.result().certificate for future in futures]
    decoded = {data: _decode(machine, data) for data in set(presented)}
    # Another web server may serve other sites. Its certificate counts if a mail port has its name.
    mail_subjects = {decoded[data][0] for port, data in zip(ports, presented)
                     if port.number != HTTPS_PORT or port.number in own_ports}
    certificates = []
    owners: dict[int, str] = {}
    for port, data in zip(ports, presented):
        subject, expiry = decoded[data]
        if expiry is None or subject not in mail_subjects or _GENERATED in subject:
            continue
        certificate = PresentedCertificate(str(port), expiry)
        if certificate.expires_soon(machine.clock.wall()):
            owners = owners or _owners(machine)
            certificate.unit = owners.get(port.number, "")
        certificates.append(certificate)
    return certificates


def _server_name(ports: Sequence[OpenPort]) -> str:
    """Return the name that clients probably request by SNI, or ""."""
    name = next((port.smtpd.value("myhostname") for port in ports if port.smtpd),
                socket.gethostname())
    return name if re.fullmatch(r"([\w-]{1,63}\.)+[\w-]{1,63}", name, re.ASCII) else ""


def _decode(machine: Machine, certificate: bytes) -> tuple[str, float | None]:
    """Return the subject and the expiry time; ("", None) if they cannot be read."""
    try:
        output = machine.children.run(
            ["openssl", "x509", "-inform", "DER", "-noout", "-subject", "-enddate"],
            stdin=certificate, timeout=TIMEOUT).stdout.decode("ascii", "replace")
        subject, _, date = output.rpartition("notAfter=")
        return subject, float(ssl.cert_time_to_seconds(date.strip()))
    except (errors.Failed, ValueError):
        return "", None


def _owners(machine: Machine) -> dict[int, str]:
    """Return the service that listens on each port. A proxy's backend on loopback is left out."""
    owners = {}
    for unit, endpoints in units.listeners(machine).items():
        for endpoint in endpoints:
            if unit.endswith(".service") and not endpoint.startswith(("/", "127.", "[::1]")):
                owners[int(endpoint.rpartition(":")[2])] = unit
    return owners
