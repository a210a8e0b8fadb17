# SPDX-License-Identifier: GPL-2.0-or-later
"""Compare the DNS records of the addresses from which mail leaves with those of the old address.

Other servers reject mail from an address without a confirmed reverse name, or one that SPF does not
permit. Only a loss is reported: not a record that the old address lacks, too.
"""

from __future__ import annotations

import ipaddress
import os
import re
from typing import Iterator, NamedTuple, Sequence

from mailha.common import errors
from mailha.node import routes
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.products import programs
from mailha.products.postfix import settings as postfix
from mailha.services.contents import Contents
from mailha.site.addresses import address_files, dns_records
from mailha.site.addresses.dns_records import AddressRecords
from mailha.site.docker import engine

MAX_DOMAINS = 12
TIMEOUT = 10.0

LOSS_PREFIX = "warning: "
"""Begins each of setup's remarks that names a record which must be set before setup."""

_NO_FORWARD_RECORD = "is not in the forward record (A or AAAA) of its PTR name"

_BEHIND_NAT = [ipaddress.ip_network(network) for network in (
    "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7")]


class SendingMta(NamedTuple):
    """An MTA that delivers to other servers itself.

    domains: its HELO name, and then the domains of its senders.
    versions: the IP versions that it uses.
    """

    domains: Sequence[str] = ()
    versions: Sequence[int] = ()


class DnsComparison(NamedTuple):
    """The result of compare().

    losses: one sentence for each address that other servers trust less than the old one.
    unknown: why something was not compared.
    may_be_public: False if the addresses are private, or none of them has a reverse name.
    only_forward: the losses that a change of A or AAAA ends. Clients follow those records, so they
        cannot be changed before the address serves.
    """

    losses: list[str]
    unknown: list[str]
    may_be_public: bool = False
    only_forward: Sequence[str] = ()


def read_mta(machine: Machine) -> SendingMta:
    """Return the settings of Postfix or Exim. With a relay host or another MTA they are empty."""
    def query(*argv: str) -> list[str]:
        try:
            return os.fsdecode(machine.children.run(argv, timeout=TIMEOUT).stdout).splitlines()
        except errors.MailhaError:
            return []

    values = query("postconf", "-xh", "relayhost", "inet_protocols", "smtp_helo_name", "myorigin",
                   "mydomain")
    if values[2:]:
        relay, protocols, *names = values
        if relay and not re.match(r"\[?(127\.|localhost\b|::1)", relay):
            return SendingMta()
        versions = [version for version in (4, 6) if re.search(f"all|ipv{version}", protocols)]
        # In Debian, myorigin may be the name of a file.
        if names[1].startswith("/"):
            names[1:2] = query("head", "-n", "1", names[1])
        names += postfix.local_domains(machine)
    elif any("dnslookup" in line for line in query("exim", "-bP", "routers")):
        versions = [4] if query("exim", "-bP", "disable_ipv6") == ["disable_ipv6"] else [4, 6]
        names = query("exim", "-n", "-bP", "primary_hostname", "qualify_domain")
    else:
        return SendingMta()
    domains = [name for name in dict.fromkeys(names)
               if re.fullmatch(r"(?!localhost\.)[\w-]+(\.[\w-]+)+", name)]
    return SendingMta(domains[:MAX_DOMAINS], versions)


def is_bound_by_setup(site: Contents) -> bool:
    """Return True if setup can make the site send from the floating address."""
    return engine.is_mail_server(site) or any(row.bind for row in programs.rows_for_site(site))


def effective_sources(bound: Sequence[str], own: Sequence[str]) -> list[str]:
    """Return the bound addresses, and the nodes' own ones in each family that has none."""
    versions = set(map(_version, bound))
    return [*bound, *(address for address in own if _version(address) not in versions)]


def compare(machine: Machine, sources: Sequence[str], old: Sequence[str]) -> DnsComparison:
    """Compare each source address with the old addresses of its family."""
    mta, unknown, references = read_mta(machine), [], {}
    for source in sources:
        # If the server had no IPv6 address, a new one must be as good as its IPv4 address.
        family = [address for address in old if _version(address) == _version(source)] or old
        others = [address for address in family if address != source and not _is_private(address)]
        if _version(source) not in mta.versions:
            continue
        if _is_private(source):
            unknown.append(f"{source} is a private address, and its public address is unknown")
        elif others:
            references[source] = others
    if not references:
        return DnsComparison([], unknown)
    records = dns_records.look_up(machine, sorted(set(references).union(*references.values())),
                                  mta.domains)
    losses = []
    only_forward = []
    for source, others in references.items():
        for other in others:
            if lacks := list(_losses(records[source], records[other], mta)):
                losses.append(f"unlike {other}, the source address {source} {' and '.join(lacks)}")
                if all(lack.startswith(_NO_FORWARD_RECORD) for lack in lacks):
                    only_forward.append(losses[-1])
                break
    unknown += sorted({record.unknown for record in records.values() if record.unknown})
    may_be_public = any(record.names != [] for record in records.values())
    return DnsComparison(losses, unknown, may_be_public, only_forward)


def _losses(new: AddressRecords, old: AddressRecords, mta: SendingMta) -> Iterator[str]:
    helo = "".join(mta.domains[:1]).lower()
    if old.names and new.names == []:
        yield "has no PTR record"
    elif old.names and new.names and helo in old.names and helo not in new.names:
        yield f"has the PTR record {new.names[0]} in place of {helo}"
    elif new.names and old.is_confirmed and new.is_confirmed is False:
        yield f"{_NO_FORWARD_RECORD} {new.names[0]}"
    refusing = [domain for domain in mta.domains
                if old.spf.get(domain) == "pass" and new.spf.get(domain, "pass") != "pass"]
    if refusing:
        yield f"is not permitted by the SPF record of {errors.join_names(refusing)}"


def _version(address: str) -> int:
    return ipaddress.ip_address(address).version


def _is_private(address: str) -> bool:
    return any(ipaddress.ip_address(address) in network for network in _BEHIND_NAT)


@remote
def own_sources(machine: Machine, floating: Sequence[str]) -> list[str]:
    """Return the addresses from which this node sends, unless the MTA binds another one."""
    return routes.own_sources(machine, floating)


@remote
def remarks_before_binding(machine: Machine, sources: Sequence[str]) -> list[str]:
    """Return setup's warnings and notes about future source addresses."""
    try:
        today = effective_sources(address_files.bound_sources(machine),
                                  routes.own_sources(machine, sources))
        result = compare(machine, sources, today)
    except errors.MailhaError as error:
        result = DnsComparison([], [error.reason])
    remarks = []
    for loss in result.losses:
        if loss in result.only_forward:
            remarks.append(f"note: {loss}. Change that record right after setup")
        else:
            remarks.append(f"{LOSS_PREFIX}{loss}. Other servers may reject mail from it")
    if result.unknown:
        remarks.append("note: the DNS records for outgoing mail were not fully checked: "
                       + "; ".join(result.unknown))
        if dns_records.NO_LIBRARIES in result.unknown:
            remarks[-1] += f"; {dns_records.library_remedy()}"
    return remarks
