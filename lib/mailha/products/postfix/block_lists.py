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

SETTINGS = ("postconf", "-n", "-x")

TIMEOUT = 2.0
"""Seconds for Postfix to print its settings."""

ANSWER = 0.8
"""Seconds for the resolver; all lists are asked at once."""

# RFC 5782, 5: no list may have these two.
_ADDRESS, _DOMAIN = "1.0.0.127", "invalid"

_RESTRICTION = re.compile(r"\breject_(rbl|rhsbl)_\w+[\s,]+([^\s,=]+)(?:=([^\s,]+))?")
_SITE = re.compile(r"([^\s,=*]+)(?:=([^\s,*]+))?(?:\*(-?\d+))?")
_KEY = re.compile(r"^\w{20,}\.")
"""A customer's key before the name of a list, which belongs into no message."""


class BlockList(NamedTuple):
    """A list as Postfix asks it. wanted: the answers that count, "" for any."""

    name: str
    question: str
    wanted: str = ""
    weight: int = 0


def rejecting_all(machine: Machine) -> list[str]:
    """Return the lists by which Postfix on this node would reject every letter.

    Raises ChildFailed if Postfix cannot read its own configuration.
    """
    if not machine.files.exists(MAIN_CF):
        return []
    said = machine.children.run(SETTINGS, timeout=TIMEOUT).stdout.decode("utf-8", "replace")
    settings = {name.strip(): value.strip()
                for name, _, value in (line.partition("=") for line in said.splitlines())}
    lists = [BlockList(name, _ADDRESS if kind == "rbl" else _DOMAIN, wanted)
             for value in settings.values() for kind, name, wanted in _RESTRICTION.findall(value)]
    sites = [BlockList(name, _ADDRESS, wanted, int(weight or 1)) for name, wanted, weight
             in _SITE.findall(settings.get("postscreen_dnsbl_sites", ""))] \
        if settings.get("postscreen_dnsbl_action", "ignore") != "ignore" else []
    if not lists and not sites:
        return []
    answers = _ask(machine, sorted({f"{each.question}.{each.name}." for each in lists + sites}))
    found = [each for each in lists if _is_listed(each, answers)]
    scored = [each for each in sites if _is_listed(each, answers)]
    if scored and sum(each.weight for each in scored) \
            >= int(settings.get("postscreen_dnsbl_threshold", "1")):
        found += [each for each in scored if each.weight > 0]
    return sorted({_KEY.sub("", each.name) for each in found})


def addresses(name: str) -> list[str]:
    """Return the IPv4 addresses of a name, none if there is no such name."""
    try:
        return socket.gethostbyname_ex(name)[2]
    except OSError:
        return []


def _ask(machine: Machine, names: Sequence[str]) -> dict[str, list[str]]:
    """Return the addresses of names. One that is not answered in time has none.

    In a child, because the resolver has long timeouts of its own, and a name may have a key in it,
    which belongs into no list of processes.
    """
    def look() -> bytes:
        executor = ThreadPoolExecutor(len(names))
        asked = {executor.submit(addresses, name): name for name in names}
        done = wait(asked, timeout=ANSWER).done
        return json.dumps({asked[each]: each.result() for each in done}).encode()

    try:
        found: dict[str, list[str]] = json.loads(
            machine.children.bounded(look, timeout=ANSWER + TIMEOUT))
    except ChildFailed:
        return {}
    return found


def _is_listed(each: BlockList, answers: Mapping[str, Sequence[str]]) -> bool:
    """Tell whether an answer of a list counts for Postfix."""
    return any(not each.wanted or _matches(each.wanted, address)
               for address in answers.get(f"{each.question}.{each.name}.", ()))


def _matches(wanted: str, address: str) -> bool:
    """Tell whether an address is of a form such as 127.0.0.[2..11;20]."""
    parts = re.findall(r"\[([^]]*)\]|(\d+)", wanted)
    return all(any(int(first) <= int(number) <= int(last or first) for first, last
                   in re.findall(r"(\d+)(?:\.\.(\d+))?", several or one))
               for (several, one), number in zip(parts, address.split(".")))
