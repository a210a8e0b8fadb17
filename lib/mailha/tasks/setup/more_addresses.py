# SPDX-License-Identifier: GPL-2.0-or-later
"""The part of ``mailha setup`` that gives a new pair the addresses after its main one."""

from __future__ import annotations

from dataclasses import replace
from typing import Collection

from mailha.console.questions import Questions
from mailha.node.sockets import canonical
from mailha.site.addresses.addresses import additional_name, new_additional
from mailha.site.model.model import Pair
from mailha.tasks.setup import address_questions
from mailha.tasks.setup.change_questions import MORE, NONE, split_addresses, validate_addresses
from mailha.tasks.setup.steps import addresses, kept


def add(questions: Questions, pair: Pair) -> Pair:
    """Return the pair with its further addresses. Ask only if the mail server has any today."""
    site, present = pair.site, kept.present(pair.active)
    ip6 = canonical(address_questions.address6(questions))
    # The IPv6 counterpart is always a source address, but its failure must not move the mail.
    sources = set(pair.active.call(addresses.bound_sources)) - {ip6}
    bound = site.contents.listen_addresses() | sources
    more = _ask(questions, pair, [site.ip, ip6], bound)
    # An unused IPv6 counterpart is added to the running pair.
    listed = site.contents._replace(address6=ip6 if ip6 in present else "", more_addresses=more)
    floating = [site.address]
    for ip in listed.floating[1:]:
        name = additional_name(site.address, ip, is_counterpart=ip == ip6)
        address = new_additional(name, ip, *address_questions.network_for(pair.nodes, ip))
        floating.append(address._replace(is_required=ip in bound))
    return pair._replace(site=replace(site, addresses=tuple(floating), contents=listed))


def _ask(
    questions: Questions, pair: Pair, chosen: Collection[str], bound: Collection[str]
) -> list[str]:
    def validate(text: str) -> str:
        if problem := validate_addresses(text):
            return problem
        for ip in split_addresses(text):
            if ip in chosen:
                return f"{ip} is already a floating address"
            address_questions.require_available(pair.nodes, ip)
        return ""

    offered = [ip for ip in _candidates(pair, bound) if ip not in chosen]
    if not questions.proposed(MORE) and (questions.is_unattended or not offered):
        return []
    text = "further addresses that move with the mail"
    if offered:
        text += f" ({pair.active.name} also has {' '.join(offered)})"
    default = " ".join(ip for ip in offered if ip in bound) or NONE
    return split_addresses(questions.ask(MORE, f"{text}; or '{NONE}'", default, validate))


def _candidates(pair: Pair, bound: Collection[str]) -> list[str]:
    """Return the addresses that could float, except the first in a network if nothing binds it."""
    candidates = []
    own = addresses.all_addresses(pair.active, only_static=True)
    for _, of_standby in addresses.all_addresses(pair.standby):
        ips = [str(card.ip) for _, card in own if card.ip in of_standby.network]
        if str(of_standby.ip) not in ips:  # as on a bridge for containers
            candidates += [ip for ip in ips if ip != ips[0] or ip in bound]
    return list(dict.fromkeys(candidates))
