# SPDX-License-Identifier: GPL-2.0-or-later
"""Decide during setup which names in /etc/hosts follow the mail; see mailha.sync.hosts."""

from __future__ import annotations

import os

from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.services import contents
from mailha.site.model.model import Pair
from mailha.sync import hosts


def describe(pair: Pair) -> list[str]:
    """Return sentences that say where the active node's further names lead on the standby."""
    site = pair.site.contents
    addresses = pair.active.call(_own_names, listed=site.to_json(),
                                 of_peer=pair.standby.call(_read))
    redirected = [name for name, address in addresses.items() if address in site.floating]
    fixed = [name for name in addresses if name not in redirected]
    sentences = []
    if redirected:
        sentences.append(f"In /etc/hosts on {pair.standby.name}, these names get the floating "
                         f"address: {', '.join(redirected)}.")
    if fixed:
        sentences.append(f"These names in /etc/hosts keep the address of {pair.active.name}: "
                         f"{', '.join(fixed)}. If one of them means the mail service, give it the "
                         "floating address after setup.")
    return sentences


def record(pair: Pair) -> None:
    """Give the active node the standby's names, before the first copy changes them."""
    pair.active.call(_record, of_peer=pair.standby.call(_read))


@remote
def _read(machine: Machine) -> str:
    return hosts.read(machine)


@remote
def _own_names(machine: Machine, listed: str, of_peer: str) -> dict[str, str]:
    return hosts.own_names(machine, contents.parse(listed), of_peer)


@remote
def _record(machine: Machine, of_peer: str) -> None:
    directory = os.path.dirname(hosts.OF_PEER)
    machine.files.make_directory(os.path.dirname(directory))
    machine.files.make_directory(directory, 0o700)
    machine.files.write_atomic(hosts.OF_PEER, os.fsencode(of_peer))
