# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about the certificates of the mail server and the MTA: expiry and differences."""

from __future__ import annotations

import re
import ssl
import time
from typing import Iterable, Iterator, Mapping

from mailha.check.finding import CRITICAL, NOTE, WARNING, Finding
from mailha.common.errors import join_names
from mailha.node.machine import Machine
from mailha.products.catalog import PRODUCTS
from mailha.products.postfix.settings import MAIN_CF

WARN = 14 * 24 * 3600.0
"""Seconds before the expiry. Certbot renews 30 days ahead, so by now its renewal has failed."""

TIMEOUT = 2.0
"""Seconds for openssl, which normally needs a few milliseconds."""

_OPTIONS = "|".join(option for product in PRODUCTS for option in product.certificate_options)
_NAMED = re.compile(rf"^\s*(?:{_OPTIONS})\s*[:=]\s*<?(/.*)$", re.MULTILINE)
"""A line that names a certificate file."""


def collect(machine: Machine, files: Iterable[str]) -> dict[str, float]:
    """Return the expiry time of each certificate that the configuration files name, by path.

    Times are seconds since 1970. Files without a certificate are skipped. Raises ChildFailed.
    """
    expiries = {}
    for path in sorted({*files, MAIN_CF}):
        try:
            text = machine.files.read(path).decode("utf-8", "replace")
        except OSError:
            continue
        for certificate in re.findall(r"/[^\s,]+", " ".join(_NAMED.findall(text))):
            if certificate in expiries or not machine.files.exists(certificate):
                continue
            output = machine.children.run(
                ["openssl", "x509", "-noout", "-enddate", "-in", certificate], timeout=TIMEOUT,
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
        # A certificate that a package generates belongs to its machine; config-sync skips it.
        yield Finding("certificate-differs", NOTE,
                      f"the nodes have different certificates in {join_names(differing)}",
                      "After a failover, mail clients ask their users to trust the certificate.",
                      "configure your own certificate on the active node; config-sync copies it")
    reported = set()
    for node, expiries in certificates.items():
        for path, expiry in expiries.items():
            if expiry > now + WARN or (path, expiry) in reported:
                continue
            reported.add((path, expiry))
            day = time.strftime("%Y-%m-%d", time.gmtime(expiry))
            remedy = "renew it on the active node; see 'A certificate' in the manual of your " \
                     "mail server, such as 'man mailha-cyrus'"
            if expiry <= now:
                yield Finding("certificate", CRITICAL, f"{path} expired on {day}",
                              "Mail clients refuse to connect.", remedy, node)
            else:
                yield Finding("certificate", WARNING, f"{path} expires on {day}",
                              "Mail clients refuse to connect after that.", remedy, node)
