# SPDX-License-Identifier: GPL-2.0-or-later
"""The part of ``mailha setup`` that asks for the floating addresses of a new pair."""

from __future__ import annotations

import contextlib
import ipaddress
import os
from typing import Collection, Sequence

from mailha.common import errors
from mailha.console.questions import Question, Questions
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.node.sockets import canonical
from mailha.pair.calls import remote
from mailha.pair.node import TIMEOUT, Node
from mailha.site.addresses.addresses import FloatingAddress, new_ipv4
from mailha.site.inventory.survey import SiteSurvey
from mailha.site.model.model import Pair
from mailha.steps.corosync import CommonNetwork, default_interface
from mailha.tasks.setup import routed_questions
from mailha.tasks.setup.change_questions import NONE, validate_address
from mailha.tasks.setup.steps import addresses, kept

ADDRESS6 = "address6"

_MAIL_NAME_QUERIES = (["postconf", "-xh", "myhostname"], ["exim", "-n", "-bP", "primary_hostname"])


def ask(
    terminal: Terminal,
    questions: Questions,
    nodes: Sequence[Node],
    link: CommonNetwork,
    group: str,
    site_survey: SiteSurvey,
) -> FloatingAddress:
    """Return the IPv4 address. address6() then returns the IPv6 address.

    nodes: both machines, with the mail server first.
    """
    ip, parts = site_survey.address, []
    # An answers file must name the present address, because keeping it needs the administrator.
    present = "" if questions.is_unattended else _present_in(nodes[0], [str(link)])
    question = "floating address for the mail clients, "
    unused = f"an unused one in {link}"
    if link.network is None:
        question += "one that your provider moves"
    elif default_interface(nodes[0]) not in ("", *(card.name for card in link.cards)):
        question += f"one that your provider moves or {unused}"
    elif present:
        question += f"the present one of {nodes[0].name} (DNS needs no change) or {unused}"
    else:
        question += unused
    if not ip:
        parts.append(
            Question(
                "address",
                question,
                present,
                check=lambda text: (
                    _validate(questions, nodes, link, text) or validate_unused(nodes, text)
                ),
            )
        )
    elif problem := _validate(questions, nodes, link, ip) or _validate_owner(nodes, ip):
        raise errors.Failed(
            f"{site_survey.title} is configured for {ip}, but {problem}",
            remedy="configure it for an address that can move between the machines",
        )
    else:
        terminal.say(
            f"{site_survey.title} is configured for {ip}, so that becomes the floating "
            "address for the mail clients."
        )
    first, second = map(_ipv6_networks, nodes)
    common = " or ".join(sorted(first & second))
    if common and not questions.is_unattended:
        parts.append(
            Question(
                ADDRESS6,
                f"floating IPv6 address, a present or unused one in {common}; or '{NONE}'",
                _present_in(nodes[0], first & second) or NONE,
                check=lambda text: validate_ipv6(nodes, text),
            )
        )
    else:
        questions.forget(ADDRESS6)
    answers = questions.ask_together(
        f"{question}; then a space, and an IPv6 address in {common} or '{NONE}'",
        parts,
    )
    if (first or second) and not questions.proposed(ADDRESS6):
        remedy = (
            f"write '{ADDRESS6}: ADDRESS' (in {common}) or '{ADDRESS6}: {NONE}' in the answers file"
            if common
            else "to add one, give both machines an address in one IPv6 network"
        )
        terminal.warn(
            f"{nodes[0 if first else 1].name} has a global IPv6 address, but the mail "
            "gets no floating IPv6 address, so an AAAA record will not follow a "
            f"failover; {remedy}"
        )
    if link.network is None or not link.has(ip or answers[0]):
        return new_ipv4(group, ip or answers[0], 32, routed_questions.interface(nodes))
    names = {card.name for card in link.cards}
    return new_ipv4(
        group, ip or answers[0], link.network.prefixlen, names.pop() if len(names) == 1 else ""
    )


def address6(questions: Questions) -> str:
    """Return the chosen floating IPv6 address, "" if there is none."""
    answer = questions.proposed(ADDRESS6)
    return "" if answer == NONE else answer


def validate_ipv6(nodes: Sequence[Node], text: str) -> str:
    """Return the problem with a floating IPv6 address, or raise it as errors.Failed."""
    if text in ("", NONE):
        return ""
    if problem := validate_address(text, 6):
        return problem
    require_available(nodes, canonical(text))
    return ""


def require_available(nodes: Sequence[Node], ip: str) -> None:
    """Raise errors.Failed unless an address is free, or the first node can give it up."""
    if ip not in kept.present(nodes[0]):
        addresses.require_free(nodes, ip)
    elif problem := _validate_owner(nodes, ip):
        raise errors.Failed(f"{ip}: {problem}")
    network_for(nodes, ip)


def network_for(nodes: Sequence[Node], ip: str) -> addresses.AddressNetwork:
    """Like find_network(), but the first node may have no other address in that network yet."""
    for card, interface in addresses.all_addresses(nodes[0]):
        if str(interface.ip) == ip:
            network = addresses.find_network(nodes[1:], ip)
            return network if network.card == card else network._replace(card="")
    return addresses.find_network(nodes, ip)


def _present_in(node: Node, networks: Collection[str]) -> str:
    """Return a node's first static address in these networks, "" if it has none.

    Clients do not use a private link between the nodes, so it must be on the default route's card.
    """
    outward = default_interface(node)
    for card, interface in addresses.all_addresses(node, only_static=True):
        if str(interface.network) in networks and outward in ("", card):
            return str(interface.ip)
    return ""


def advice(pair: Pair, ip6: str, kept_ips: Collection[str]) -> list[tuple[str, str]]:
    """Return what else the administrator must know before the DNS is changed, with headings."""
    items = []
    if ip6 and canonical(ip6) not in kept_ips:
        items.append(("IPv6:", f"point the AAAA records of the mail server to {ip6}."))
    elif not ip6 and any(map(_ipv6_networks, pair.nodes)):
        items.append(
            (
                "IPv6:",
                "remove the AAAA records of the mail server, because they would not "
                "follow a failover. Or add a floating IPv6 address: 'mailha setup "
                "--change'.",
            )
        )
    if name := pair.active.call(_host_name_of_the_mail):
        items.append(
            (
                "SSH:",
                f"{name} is both a host name and the name of the mail server. Once "
                f"it points to {pair.site.ip}, SSH, backups and monitoring reach whichever "
                "node is active, and SSH reports a changed host key after a failover. Use "
                "the fixed address of each machine, or a second name.",
            )
        )
    return items


@remote
def _host_name_of_the_mail(machine: Machine) -> str:
    """Return the name of the MTA if it is also the name of this machine, else ""."""
    for query in _MAIL_NAME_QUERIES:
        with contextlib.suppress(errors.Failed):
            name = os.fsdecode(machine.children.run(query, timeout=TIMEOUT).stdout).strip()
            if f"{name}.".lower().startswith(f"{os.uname().nodename.lower()}."):
                return name
    return ""


def _ipv6_networks(node: Node) -> set[str]:
    return {str(interface.network) for _, interface in addresses.global_addresses(node, 6)}


def validate_unused(nodes: Sequence[Node], ip: str) -> str:
    """Return the problem if another machine than the first node has an address, else ""."""
    if problem := _validate_owner(nodes, ip):
        return problem
    if ip not in kept.present(nodes[0]) and addresses.answers_ping(nodes[0], ip):
        return "that address is in use: it responds to ping"
    return ""


def _validate_owner(nodes: Sequence[Node], ip: str) -> str:
    """Return why an address that one of the machines has cannot float, "" if it can."""
    server, other = nodes
    if ip in kept.present(other):
        return f"that is an address of {other.name}, which does not hold the mail"
    static = addresses.all_addresses(server, only_static=True)
    for card, interface in addresses.all_addresses(server):
        if str(interface.ip) == ip and (card, interface) not in static:
            return (
                f"{server.name} gets that address from DHCP or a router, which could assign it "
                "again; reserve it there, and configure it statically first"
            )
    return ""


def _validate(questions: Questions, nodes: Sequence[Node], link: CommonNetwork, text: str) -> str:
    """Return the problem with a floating address, "" if there is none."""
    try:
        address = ipaddress.IPv4Address(text)
    except ValueError:
        return "that is not an IPv4 address"
    if link.network is None or address not in link.network:
        return routed_questions.validate_outside(questions, nodes, text, link)
    if address in (link.network.network_address, link.network.broadcast_address):
        return f"that is not a host address in {link.network}"
    return ""
