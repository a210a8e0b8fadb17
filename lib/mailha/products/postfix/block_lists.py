# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the DNS block lists that report every sender as listed, because of this node's resolver.

Many lists answer "listed" to every query from a public resolver. If only the standby uses such a
resolver, Postfix rejects all mail after a failover.
"""

from __future__ import annotations

import json
import re
import socket
from concurrent.futures import ThreadPoolExecutor, wait
from typing import Mapping, NamedTuple, Sequence

from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine
from mailha.products.postfix.settings import MAIN_CF

READ_SETTINGS = ("postconf", "-n", "-x")

TIMEOUT = 2.0
"""Timeout for postconf, in seconds."""

RESOLVER_TIMEOUT = 0.8
"""Timeout for the resolver, in seconds. All lists are queried in parallel."""

# A list must never contain these two entries (RFC 5782, section 5). A list that reports one of
# them therefore reports every sender.
_UNLISTED_ADDRESS, _UNLISTED_DOMAIN = "1.0.0.127", "invalid"

_RESTRICTION = re.compile(r"\breject_(rbl|rhsbl)_\w+[\s,]+([^\s,=]+)(?:=([^\s,]+))?")
_POSTSCREEN_SITE = re.compile(r"([^\s,=*]+)(?:=([^\s,*]+))?(?:\*(-?\d+))?")
_CUSTOMER_KEY = re.compile(r"^\w{20,}\.")
"""Matches a customer key that precedes the name of a list. Keys must not appear in any message."""


class BlockList(NamedTuple):
    """A block list, as Postfix queries it.

    reply_filter: the replies that count as a match; "" if any reply does.
    """

    name: str
    query: str
    reply_filter: str = ""
    weight: int = 0


def find_lists_rejecting_all(machine: Machine) -> list[str]:
    """Return the lists that would make Postfix on this node reject all mail.

    Raises ChildFailed if Postfix cannot read its own configuration.
    """
    if not machine.files.exists(MAIN_CF):
        return []
    output = machine.children.run(READ_SETTINGS, timeout=TIMEOUT).stdout.decode("utf-8", "replace")
    settings = {name.strip(): value.strip()
                for name, _, value in (line.partition("=") for line in output.splitlines())}
    lists = [BlockList(name, _UNLISTED_ADDRESS if kind == "rbl" else _UNLISTED_DOMAIN, reply_filter)
             for value in settings.values()
             for kind, name, reply_filter in _RESTRICTION.findall(value)]
    sites = [BlockList(name, _UNLISTED_ADDRESS, reply_filter, int(weight or 1))
             for name, reply_filter, weight
             in _POSTSCREEN_SITE.findall(settings.get("postscreen_dnsbl_sites", ""))] \
        if settings.get("postscreen_dnsbl_action", "ignore") != "ignore" else []
    if not lists and not sites:
        return []
    answers = _resolve(machine, sorted({f"{entry.query}.{entry.name}." for entry in lists + sites}))
    rejecting = [entry for entry in lists if _is_listed(entry, answers)]
    listing_sites = [site for site in sites if _is_listed(site, answers)]
    if listing_sites and sum(site.weight for site in listing_sites) \
            >= int(settings.get("postscreen_dnsbl_threshold", "1")):
        rejecting += [site for site in listing_sites if site.weight > 0]
    return sorted({_CUSTOMER_KEY.sub("", entry.name) for entry in rejecting})


def addresses(name: str) -> list[str]:
    """Return the IPv4 addresses of a name, or an empty list if the name does not exist."""
    try:
        return socket.gethostbyname_ex(name)[2]
    except OSError:
        return []


def _resolve(machine: Machine, names: Sequence[str]) -> dict[str, list[str]]:
    """Resolve the names. A name that is not resolved in time has no addresses.

    The lookups run in a forked child that can be killed, because the resolver has long timeouts.
    No external command is used: a name may contain a customer key, which must not appear in the
    process list.
    """
    def resolve_all() -> bytes:
        executor = ThreadPoolExecutor(len(names))
        futures = {executor.submit(addresses, name): name for name in names}
        done = wait(futures, timeout=RESOLVER_TIMEOUT).done
        return json.dumps({futures[future]: future.result() for future in done}).encode()

    try:
        answers: dict[str, list[str]] = json.loads(
            machine.children.bounded(resolve_all, timeout=RESOLVER_TIMEOUT + TIMEOUT))
    except ChildFailed:
        return {}
    return answers


def _is_listed(block_list: BlockList, answers: Mapping[str, Sequence[str]]) -> bool:
    """Return True if Postfix would treat one of the list's answers as a match."""
    return any(not block_list.reply_filter or _matches(block_list.reply_filter, address)
               for address in answers.get(f"{block_list.query}.{block_list.name}.", ()))


def _matches(pattern: str, address: str) -> bool:
    """Return True if an address matches a pattern such as 127.0.0.[2..11;20]."""
    parts = re.findall(r"\[([^]]*)\]|(\d+)", pattern)
    return all(any(int(first) <= int(number) <= int(last or first) for first, last
                   in re.findall(r"(\d+)(?:\.\.(\d+))?", ranges or single))
               for (ranges, single), number in zip(parts, address.split(".")))
