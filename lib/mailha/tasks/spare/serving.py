# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha spare --pair-is-gone`: the spare becomes the single mail server."""

from __future__ import annotations

import contextlib
import itertools
import socket
from concurrent.futures import ThreadPoolExecutor
from typing import Iterator, Sequence

from mailha.common import errors
from mailha.node import routes
from mailha.node.machine import Machine
from mailha.pair.node import local
from mailha.products.postfix import settings as postfix
from mailha.site import senders
from mailha.site.docker.engine import MAIL_PORTS
from mailha.steps import units
from mailha.tasks import unit
from mailha.tasks.spare import copies, proof, receiving
from mailha.tasks.spare.receiving import PairRecord

PAIR_SERVES = "pair-serves"
"""The name for --ignore if another server answers at an address of the pair."""

CONNECT_TIMEOUT = 3.0


def own_address(machine: Machine) -> str:
    """Return the IPv4 address of this machine. Raises errors.Failed."""
    for address in routes.own_sources(machine, []):
        if ":" not in address:
            return address
    raise errors.Failed("this machine has no IPv4 address", remedy="name one with --address")


def require_pair_gone(machine: Machine, pair: PairRecord) -> None:
    """Raise errors.Failed if a mail port answers. Behind NAT, only the caller's address can."""
    addresses = {*pair.addresses, pair.caller} - {"", *machine.sockets.local_addresses()}
    targets = sorted(itertools.product(addresses, MAIL_PORTS))
    with ThreadPoolExecutor(len(targets) or 1) as pool:
        answers = list(pool.map(_accepts, targets))
    for (address, port), does_accept in zip(targets, answers):
        if does_accept:
            raise errors.Failed(
                f"the pair still serves: port {port} of {address} accepts connections",
                remedy="use the pair, or power off both nodes; if that is another server, add "
                f"--ignore {PAIR_SERVES}",
            )


def _accepts(target: tuple[str, int]) -> bool:
    with contextlib.suppress(OSError), socket.create_connection(target, CONNECT_TIMEOUT):
        return True
    return False


def take_over(machine: Machine, name: str, address: str, ignored: Sequence[str]) -> None:
    """Refuse all further copies, and restore one. This can be repeated. Raises errors.Failed."""
    node = local(machine)
    receiving.stop_receivers(machine)
    units.stop(node, [receiving.STORE_UNIT, proof.UNIT])
    with proof.exclusive(machine):
        with copies.locked(machine):
            copies.finish_for_good(machine)
            # The restore of a proof runs on without its caller. That of an earlier call may too.
            if not machine.files.exists(receiving.SERVING):
                units.stop(node, [unit.UNIT])
            machine.files.write_atomic(receiving.SERVING, b"")
        proof.restore(name, ignored, "--pair-is-gone", f"--address={address}")


def dns_changes(machine: Machine, pair: PairRecord, address: str) -> Iterator[tuple[str, str]]:
    """Yield the type of each DNS record that must change, and the change."""
    name = "".join(senders.read_mta(machine).domains[:1]) or "the mail server's name"
    domains = [domain for domain in postfix.local_domains(machine) if "." in domain]
    domains = [domain for domain in domains if not domain.startswith("localhost.")]
    listed = errors.join_names([domain for domain in domains if domain != name] or ["each domain"])
    old = errors.join_names([ip for ip in pair.addresses if ":" not in ip])
    yield "A", f"{name}, and each other name that has {old}, gets {address}."
    if old6 := [ip for ip in pair.addresses if ":" in ip]:
        yield "AAAA", f"Delete each record that has {errors.join_names(old6)}."
    yield "MX", f"That of {listed} must name a host that now has {address}."
    yield "TXT", f"The SPF record of {listed} must permit {address}."
    yield "PTR", f"Have your provider set that of {address} to the MTA's HELO name, {name}."
