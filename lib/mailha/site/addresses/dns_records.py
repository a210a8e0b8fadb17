# SPDX-License-Identifier: GPL-2.0-or-later
"""What other mail servers look up about an address from which they receive mail.

Only the DNS is asked, because /etc/hosts means nothing to them. A lookup that fails has no result.
"""

from __future__ import annotations

import importlib
import os
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from itertools import product
from typing import Sequence

from mailha.common import errors
from mailha.node import libraries
from mailha.node.machine import Machine
from mailha.node.sockets import canonical

TIMEOUT = 2.5
"""Timeout for one lookup, in seconds. All addresses and domains are looked up in parallel."""

NO_LIBRARIES = "the Python libraries dnspython and pyspf are not both installed"

_STUB, _UPSTREAM = "127.0.0.53", "/run/systemd/resolve/resolv.conf"
"""The stub of systemd-resolved answers from /etc/hosts, so its name servers are asked directly."""


@dataclass
class AddressRecords:
    """The records of one address. None means unknown.

    names: its reverse names.
    is_confirmed: True if one of these names resolves to the address.
    spf: for each domain, the result of SPF, such as "pass".
    unknown: why something is unknown.
    """

    names: list[str] | None = None
    is_confirmed: bool | None = None
    spf: dict[str, str] = field(default_factory=dict)
    unknown: str = ""


def look_up(machine: Machine, addresses: Sequence[str], domains: Sequence[str]
            ) -> dict[str, AddressRecords]:
    """Return the records of each address. domains: those of the senders, the HELO name first."""
    records = {address: AddressRecords() for address in addresses}
    with ThreadPoolExecutor(len(addresses) * (len(domains) + 1)) as pool:
        try:
            resolver = _Resolver()
        except ImportError:
            return dict(zip(addresses, pool.map(lambda ip: _ask_libc(machine, ip), addresses)))
        jobs = [pool.submit(resolver.add_names, ip, records[ip]) for ip in addresses]
        jobs += [pool.submit(resolver.add_spf, ip, domain, domains[0], records[ip])
                 for ip, domain in product(addresses, domains)]
    for job in jobs:
        job.result()
    return records


def library_remedy() -> str:
    """Return the remedy for NO_LIBRARIES."""
    return libraries.remedy("dnspython", "pyspf")


def _ask_libc(machine: Machine, address: str) -> AddressRecords:
    """Return only the reverse name. Its absence alone makes large providers reject mail."""
    try:
        output = machine.children.run(["getent", "--service=dns", "hosts", address],
                                      timeout=TIMEOUT, accept=(0, 2)).stdout
    except errors.MailhaError:
        return AddressRecords(unknown=NO_LIBRARIES)
    return AddressRecords(os.fsdecode(output).lower().split()[1:2], unknown=NO_LIBRARIES)


class _Resolver:
    """The lookups by dnspython and pyspf. Raises ImportError: the two are only recommended."""

    def __init__(self) -> None:
        self._dns = importlib.import_module("dns.resolver")
        self._spf = importlib.import_module("spf")
        self._reverse = importlib.import_module("dns.reversename").from_address
        self._failure = importlib.import_module("dns.exception").DNSException
        try:
            resolver = self._dns.Resolver()
            if _STUB in resolver.nameservers:
                resolver = self._dns.Resolver(_UPSTREAM)
        except (self._failure, ValueError):
            resolver = self._dns.Resolver(configure=False)
            resolver.nameservers = ["127.0.0.1"]        # the default of the C library
        resolver.timeout, resolver.lifetime, resolver.search = TIMEOUT / 2, TIMEOUT, []
        setattr(self._dns, "default_resolver", resolver)        # pyspf uses it, too

    def _query(self, name: object, kind: str) -> list[str]:
        try:
            return sorted(str(record).rstrip(".").lower()
                          for record in self._dns.resolve(name, kind))
        except (self._dns.NXDOMAIN, self._dns.NoAnswer):
            return []

    def add_names(self, address: str, records: AddressRecords) -> None:
        """Look up the reverse names, and their forward records."""
        kind = "AAAA" if ":" in address else "A"
        try:
            records.names = self._query(self._reverse(address), "PTR")
            records.is_confirmed = any(address in map(canonical, self._query(f"{name}.", kind))
                                       for name in records.names)
        except (self._failure, OSError):
            records.unknown = "the name server gives no answer"

    def add_spf(self, address: str, domain: str, helo: str, records: AddressRecords) -> None:
        """Evaluate the SPF record of a domain."""
        try:
            result = self._spf.check2(address, f"postmaster@{domain}", helo, timeout=TIMEOUT,
                                      querytime=TIMEOUT)[0]
        except (self._failure, OSError, ValueError):
            result = "temperror"
        if result == "temperror":
            records.unknown = records.unknown or f"the SPF record of {domain} cannot be looked up"
        else:
            records.spf[domain] = result
