# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about the certificates of the mail server and the MTA: expiry and differences."""

from __future__ import annotations

import re
import ssl
import time
from typing import Iterable, Iterator

from mailha.check.cluster import Situation
from mailha.common.errors import join_names
from mailha.findings import catalog
from mailha.findings.finding import CRITICAL, NOTE, WARNING, Finding
from mailha.flow.result import WARN_BEFORE_EXPIRY, PresentedCertificate
from mailha.node.machine import Machine
from mailha.products.catalog import PRODUCTS
from mailha.products.postfix.settings import MAIN_CF

OPENSSL_TIMEOUT = 2.0
"""Timeout for openssl, in seconds. It normally needs a few milliseconds."""

_OPTIONS = "|".join(option for product in PRODUCTS for option in product.certificate_options)
_CERTIFICATE_LINE = re.compile(rf"^\s*(?:{_OPTIONS})\s*[:=]\s*<?(/.*)$", re.MULTILINE)
"""Matches a configuration line that specifies a certificate file."""


def collect(machine: Machine, files: Iterable[str]) -> dict[str, float]:
    """Return the expiry time of each certificate referenced in the configuration files, by path.

    Times are in seconds since 1970. Files that contain no certificate are skipped.
    Raises ChildFailed.
    """
    expiries = {}
    for path in sorted({*files, MAIN_CF}):
        text = machine.files.edited_text(path)
        for certificate in re.findall(r"/[^\s,]+", " ".join(_CERTIFICATE_LINE.findall(text))):
            if certificate in expiries or not machine.files.exists(certificate):
                continue
            output = machine.children.run(
                ["openssl", "x509", "-noout", "-enddate", "-in", certificate],
                timeout=OPENSSL_TIMEOUT,
                accept=range(256)).stdout.decode("ascii", "replace")
            if output.startswith("notAfter="):
                expiries[certificate] = float(ssl.cert_time_to_seconds(
                    output.partition("=")[2].strip()))
    return expiries


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield the certificates that have expired, expire soon, or differ between the nodes."""
    certificates = {node: facts.certificates for node, facts in situation.facts.items()}
    now = max(facts.time for facts in situation.facts.values())
    differing = [path for path in sorted({path for expiries in certificates.values()
                                          for path in expiries})
                 if len({expiries[path]
                         for expiries in certificates.values() if path in expiries}) > 1]
    if differing:
        # config-sync does not copy a certificate that a package has generated for one machine.
        # The remedy is therefore a certificate of the administrator's own.
        yield Finding(catalog.CERTIFICATE_DIFFERS, NOTE,
                      f"the nodes have different certificates in {join_names(differing)}",
                      "After a failover, mail clients ask their users to trust the certificate.",
                      "configure your own certificate on the active node; config-sync copies it "
                      "if the file itself is in /etc")
    reported = set()
    for node, expiries in certificates.items():
        for path, expiry in expiries.items():
            if expiry > now + WARN_BEFORE_EXPIRY or (path, expiry) in reported:
                continue
            reported.add((path, expiry))
            yield _expiry_finding(path, expiry, now, node,
                                  "renew it on the active node; see 'A certificate' in the manual "
                                  "of your mail server, such as 'man mailha-cyrus'")


def find_presented_problems(certificates: Iterable[PresentedCertificate], now: float,
                            node: str) -> Iterator[Finding]:
    """Yield a finding for each service that presents an old certificate, whatever its file says."""
    endpoints: dict[tuple[float, str], list[str]] = {}
    for certificate in certificates:
        if certificate.expires_soon(now):
            endpoints.setdefault((certificate.expiry, certificate.unit),
                                 []).append(certificate.endpoint)
    for (expiry, unit), names in sorted(endpoints.items()):
        yield _expiry_finding(
            f"the certificate that clients get at {join_names(names)}", expiry, now, node,
            f"{_reload_command(unit)}; if the date stays, renew the certificate first")


def _reload_command(unit: str) -> str:
    """Return what makes a service read its certificate again."""
    if not unit:
        return "reload the server on that port"
    if "cyrus" in unit:
        # Cyrus's units have no reload. On SIGHUP, the master replaces its idle processes.
        return f"systemctl kill --kill-who=main --signal=HUP {unit}"
    verb = "restart" if unit.startswith("kopano-") else "reload"
    return f"systemctl {verb} {unit.removesuffix('.service')}"


def _expiry_finding(name: str, expiry: float, now: float, node: str, remedy: str) -> Finding:
    day = time.strftime("%Y-%m-%d", time.gmtime(expiry))
    if expiry <= now:
        return Finding(catalog.CERTIFICATE, CRITICAL, f"{name} expired on {day}",
                       "Mail clients refuse to connect.", remedy, node)
    return Finding(catalog.CERTIFICATE, WARNING, f"{name} expires on {day}",
                   "Mail clients will then refuse to connect.", remedy, node)
