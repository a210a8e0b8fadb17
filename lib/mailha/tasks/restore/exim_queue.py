# SPDX-License-Identifier: GPL-2.0-or-later
"""Freeze Exim's queue during a restore, and thaw what would not bounce."""

from __future__ import annotations

import functools
import os
import re
from typing import Collection, Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.copying import COPY_TIMEOUT
from mailha.pair.node import Node, local

NO_SUCH_USER = "mailha-no-such-user"
"""An MTA that accepts this user has no list of the users."""

_UNDELIVERABLE = 2
"""The exit code of `exim -bt`. With 1, the MTA would defer the message."""

_MESSAGE = re.compile(r"(?m)^ *\w+ +\S+ +(\w+-\w+-\w+) <(.*)\n((?: {8}.*\n?)*)")


def is_among(queues: Sequence[str]) -> bool:
    """Return True if one of these directories is Exim's queue, and may have messages."""
    return any(os.path.basename(queue) == "input" and os.listdir(queue) for queue in queues)


def _program(node: Node) -> str:
    return "exim4" if node.has_program("exim4") else "exim"


def messages(node: Node, *, frozen: bool) -> dict[str, list[str]]:
    """Return the recipients who have not got each message yet, by its id."""
    listing = node.run([_program(node), "-bpru"], timeout=COPY_TIMEOUT)
    found = {}
    for identifier, rest, recipients in _MESSAGE.findall(listing):
        is_frozen = rest.endswith("*** frozen ***")
        if is_frozen == frozen:
            found[identifier] = [line.strip() for line in recipients.splitlines()]
    return found


def _change(node: Node, option: str, identifiers: Collection[str]) -> None:
    if identifiers:
        command = ["xargs", _program(node), option]
        node.run(command, stdin="\n".join(identifiers), timeout=COPY_TIMEOUT)


def freeze(node: Node, identifiers: Collection[str]) -> None:
    """Keep Exim from delivering some messages."""
    _change(node, "-Mf", identifiers)


def release(machine: Machine, identifiers: Collection[str]) -> str:
    """Thaw the messages whose recipients the site still has. Return a warning."""
    node = local(machine)
    program = _program(node)
    own = machine.sockets.local_addresses()

    @functools.cache
    def is_known(recipient: str) -> bool:
        routed = node.attempt([program, "-bt", "--", recipient])
        if routed.code != 0:
            return routed.code < _UNDELIVERABLE
        hosts = re.findall(r"(?m)^ +host \S+ +\[(.*?)\]", routed.stdout)
        leads_here = any(ip in own or ip.startswith(("127.", "::1")) for ip in hosts)
        if hosts and not leads_here:
            return True
        made_up = f"{NO_SUCH_USER}@{recipient.rpartition('@')[2]}"
        return node.attempt([program, "-bt", "--", made_up]).code == _UNDELIVERABLE

    released = []
    left = []
    unknown = set()
    for identifier, recipients in messages(node, frozen=True).items():
        if identifier not in identifiers:
            continue
        if doubtful := {recipient for recipient in recipients if not is_known(recipient)}:
            unknown.update(doubtful)
            left.append(identifier)
        else:
            released.append(identifier)
    _change(node, "-Mt", released)
    if not left:
        return ""
    names = errors.printable(errors.join_names(sorted(unknown)))
    return (
        f"warning: mail stays frozen, because Exim cannot confirm {names}. Add the users who are "
        f"missing before timeout_frozen_after ends, and run '{program} -Mt {' '.join(left)}'"
    )
