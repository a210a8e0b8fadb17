# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about the certificates of the mail server and the MTA: expiry and differences."""

from __future__ import annotations

import re
import ssl
import time
from typing import Iterable, Iterator, Mapping

from mailha.common.errors import join_names
from mailha.findings import catalog
from mailha.findings.finding import CRITICAL, NOTE, WARNING, Finding
from mailha.node.machine import Machine
from mailha.products.catalog import PRODUCTS
from mailha.products.postfix.settings import MAIN_CF

WARN_BEFORE_EXPIRY = 14 * 24 * 3600.0
"""How long before expiry to warn, in seconds. Certbot renews 30 days before expiry, so by this time
the renewal has failed.
"""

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
        try:
            text = machine.files.read(path).decode("utf-8", "replace")
        except OSError:
            continue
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


def find_problems(certificates: Mapping[str, Mapping[str, float]], now: float) -> Iterator[Finding]:
    """Yield the certificates that have expired, expire soon, or differ between the nodes.

    certificates: the result of collect(), by node.
    """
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
                      "configure your own certificate on the active node; config-sync copies it")
    reported = set()
    for node, expiries in certificates.items():
        for path, expiry in expiries.items():
            if expiry > now + WARN_BEFORE_EXPIRY or (path, expiry) in reported:
                continue
            reported.add((path, expiry))
            day = time.strftime("%Y-%m-%d", time.gmtime(expiry))
            remedy = "renew it on the active node; see 'A certificate' in the manual of your " \
                     "mail server, such as 'man mailha-cyrus'"
            if expiry <= now:
                yield Finding(catalog.CERTIFICATE, CRITICAL, f"{path} expired on {day}",
                              "Mail clients refuse to connect.", remedy, node)
            else:
                yield Finding(catalog.CERTIFICATE, WARNING, f"{path} expires on {day}",
                              "Mail clients will then refuse to connect.", remedy, node)
