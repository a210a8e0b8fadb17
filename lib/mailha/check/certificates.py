# SPDX-License-Identifier: GPL-2.0-or-later
"""Certificates of the mail server and of Postfix that expire, read from their files."""

from __future__ import annotations

import re
import ssl
import time
from typing import Iterable, Iterator, Mapping

from mailha.check.finding import CRITICAL, NOTE, WARNING, Finding
from mailha.common.errors import listed
from mailha.node.machine import Machine
from mailha.products.catalog import PRODUCTS
from mailha.products.postfix.settings import MAIN_CF

WARN = 14 * 24 * 3600.0
"""Seconds before the end. Certbot renews 30 days before it, so its renewal has failed by then."""

TIMEOUT = 2.0
"""Seconds for openssl, which needs a few thousandths of one."""

_OPTIONS = "|".join(["ssl_certificate_file", "server_ssl_key_file",       # Kopano
                     *(option for product in PRODUCTS for option in product.certificate_options)])
_NAMED = re.compile(rf"^\s*(?:{_OPTIONS})\s*[:=]\s*<?(/.*)$", re.MULTILINE)
"""A line that names a certificate file."""


def collect(machine: Machine, files: Iterable[str]) -> dict[str, float]:
    """Return when the certificates end that configuration files name, by path.

    In seconds since 1970. Files without a certificate are left out. Raises ChildFailed.
    """
    found = {}
    for path in sorted({*files, MAIN_CF}):
        try:
            text = machine.files.read(path).decode("utf-8", "replace")
        except OSError:
            continue
        for certificate in re.findall(r"/[^\s,]+", " ".join(_NAMED.findall(text))):
            if certificate in found or not machine.files.exists(certificate):
                continue
            said = machine.children.run(
                ["openssl", "x509", "-noout", "-enddate", "-in", certificate], timeout=TIMEOUT,
                accept=range(256)).stdout.decode("ascii", "replace")
            if said.startswith("notAfter="):
                found[certificate] = float(ssl.cert_time_to_seconds(
                    said.partition("=")[2].strip()))
    return found


def examine(certificates: Mapping[str, Mapping[str, float]], now: float) -> Iterator[Finding]:
    """Yield certificates that have expired or soon will, and those that are not the same.

    certificates: by node, from collect().
    """
    differing = [path for path in sorted({path for found in certificates.values()
                                          for path in found})
                 if len({found[path] for found in certificates.values() if path in found}) > 1]
    if differing:
        # Those that packages make are of the machine, and config-sync leaves them alone.
        yield Finding("certificate-differs", NOTE,
                      f"each node has another certificate in {listed(differing)}",
                      "After a failover mail programs ask their users whether they trust it.",
                      "name a certificate of your own in the configuration, on the node with the "
                      "mail: config-sync copies it")
    said = set()
    for node, found in certificates.items():
        for path, end in found.items():
            if end > now + WARN or (path, end) in said:
                continue
            said.add((path, end))
            day = time.strftime("%Y-%m-%d", time.gmtime(end))
            remedy = "renew it on the node with the mail; the page of your mail server, such as " \
                     "'man mailha-cyrus', has more, under A certificate"
            if end <= now:
                yield Finding("certificate", CRITICAL, f"{path} has expired on {day}",
                              "Mail programs refuse to connect.", remedy, node)
            else:
                yield Finding("certificate", WARNING, f"{path} expires on {day}",
                              "Mail programs refuse to connect after that.", remedy, node)
