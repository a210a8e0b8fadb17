# SPDX-License-Identifier: GPL-2.0-or-later
"""The part of ``mailha setup`` about a floating address outside the nodes' network."""

from __future__ import annotations

import ipaddress
import os
import stat
from typing import Mapping, Sequence

from mailha.agent.values import Invalid, Path, Type
from mailha.common import errors
from mailha.console.questions import YES, Questions, validate_yes_no
from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.pair.calls import remote
from mailha.pair.node import Node
from mailha.products.product import Primitive, operations
from mailha.site.addresses import address_move
from mailha.site.agents.address_agent import AGENT, MOVE_TIMEOUT, OUTSIDE_TEST
from mailha.site.model.model import Pair, Site
from mailha.site.observe import routed
from mailha.steps import corosync
from mailha.steps.corosync import CommonNetwork

COMMAND, TEST, TIMEOUT = "address-command", "address-test", "address-timeout"


def validate_outside(
    questions: Questions, nodes: Sequence[Node], ip: str, link: CommonNetwork
) -> str:
    """Return the problem with an address outside the common network, "" if a command moves it."""
    address, problem = ipaddress.IPv4Address(ip), f"that is not in {link}"
    if link.network is None:
        problem = "that is in no network that both machines are in"
    if address.is_loopback or address.is_multicast or address.is_reserved or address.is_unspecified:
        return problem
    if questions.is_unattended and not questions.proposed(COMMAND):
        return f"{problem}; if your provider moves it, add '{COMMAND}: PATH'"
    if not all(map(corosync.default_interface, nodes)):
        return f"{problem}, and a provider's address needs a default route on both machines"
    if address in (card.interface.ip for card in link.cards):
        return "the machines need that address to reach each other; use an additional one"
    for node in nodes:
        if corosync.default_source(node) == ip:
            return f"{node.name} needs that address to reach the provider; use an additional one"
    if questions.proposed(COMMAND):
        return ""
    return "" if questions.agree("", f"{problem}; does your provider move it") else problem


def interface(nodes: Sequence[Node]) -> str:
    """Return the interface for an address outside the common network. Raises errors.Failed."""
    first, second = map(corosync.default_interface, nodes)
    if first != second:
        raise errors.Failed(
            f"the default route uses {first} on {nodes[0].name}, but {second} on {nodes[1].name}",
            remedy="give both interfaces the same name; see systemd.link(5)",
        )
    return first


def ask(questions: Questions, pair: Pair, link: CommonNetwork, *, reuse: bool) -> Primitive | None:
    """Return the resource that moves the main address; None if the network needs none."""
    site = pair.site
    if link.has(site.ip) and not questions.given("").get(COMMAND):
        return None

    def validate(path: str) -> str:
        if len(path.split()) > 1:  # the other messages quote the answer, which may have a token
            return "give a path without arguments"
        if is_within(path, list(site.contents.mounts)):
            return "that directory moves to the mail disk; use /usr/local/sbin"
        return _validate(Path(), path) or pair.active.call(_validate_command, path=path)

    text = f"program that makes the provider route {site.ip} to a machine (PATH ADDRESS NODE)"
    command = questions.ask(COMMAND, text, check=validate, reuse=reuse)
    # These two are asked again in each run, because a failed rehearsal may call for other answers.
    text = "longest time that the provider needs for that"
    timeout = questions.ask(TIMEOUT, text, MOVE_TIMEOUT.default, validate_timeout)
    text = f"can one machine connect to {site.ip} while the other one has it"
    is_tested = questions.ask(TEST, text, "yes", validate_yes_no).lower() in YES
    parameters = {
        "ip": site.ip,
        "command": command,
        MOVE_TIMEOUT.name: timeout,
        OUTSIDE_TEST.name: str(is_tested).lower(),
    }
    actions = [
        f"{words} on-fail=ignore" if words.startswith("stop") else words
        for words in operations(AGENT)
    ]
    return Primitive(f"{site.contents.group}_route", address_move.AGENT, actions, parameters)


def validate_timeout(text: str) -> str:
    """Return the problem with the answer TIMEOUT, "" if there is none."""
    return _validate(MOVE_TIMEOUT.type, text)


def _validate(kind: Type, text: str) -> str:
    try:
        kind.parse(text)
    except Invalid as error:
        return str(error)
    return ""


@remote
def _validate_command(machine: Machine, path: str) -> str:
    file = machine.root + path
    if not os.path.isfile(file) or not os.access(file, os.X_OK):
        return "that is not an executable file on the mail server"
    status = os.stat(file)
    if status.st_uid != os.geteuid() or status.st_mode & (stat.S_IWGRP | stat.S_IWOTH):
        return "root runs that file, but other users can change it; use 'chown root', 'chmod go-w'"
    return ""


def require_unchanged(site: Site, answers: Mapping[str, str]) -> None:
    """Raise errors.Failed if the answers for a running pair change how its address moves."""
    mover, reason = site.address_command, "only the rehearsal of a new pair proves the command"
    remedy = "run 'mailha setup --undo', and set the pair up again"
    if mover is None:
        if answers.get(COMMAND):
            raise errors.Failed(f"setup cannot add an address command: {reason}", remedy=remedy)
        return
    if answers.get("address", "") not in ("", site.ip):
        raise errors.Failed(
            f"setup cannot change {site.ip}, which a command moves: {reason}", remedy=remedy
        )
    names = {"command": COMMAND, MOVE_TIMEOUT.name: TIMEOUT, OUTSIDE_TEST.name: TEST}
    for parameter in AGENT.parameters:
        name = parameter.name
        if answer := answers.get(names.get(name, "")):
            wanted = routed.setting({name: answer}, parameter)
            if wanted != routed.setting(mover.parameters, parameter):
                raise errors.Failed(
                    f"setup cannot change '{names[name]}' in a running pair",
                    remedy=f"run 'crm_resource -r {mover.name} -p {name} -v VALUE', and test the "
                    "result with 'mailha switchover'",
                )
