# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha spare --pair-is-gone`: the spare becomes the single mail server."""

from __future__ import annotations

import contextlib
import itertools
import os
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Collection, Iterator, NamedTuple, Sequence

from mailha.cluster import cib
from mailha.common import errors
from mailha.node import documents, routes
from mailha.node.machine import Machine
from mailha.pair.node import local
from mailha.products.postfix import settings as postfix
from mailha.services.contents import RESTORED
from mailha.site.addresses import lost_addresses, senders
from mailha.site.docker.engine import MAIL_PORTS
from mailha.steps import address_unit, units
from mailha.tasks import description, unit
from mailha.tasks.spare import copies, proof, receiving
from mailha.tasks.spare.receiving import PairRecord

PAIR_SERVES = "pair-serves"
"""The name for --ignore if another server answers at an address of the pair."""

CONNECT_TIMEOUT = 3.0

RESTORE_RECORD = f"{os.path.dirname(RESTORED)}/record.json"


class Choice(NamedTuple):
    """The copy from which the site serves, and its address."""

    copy: str
    address: str


@dataclass
class BegunRestore:
    """The part of the restore's record that a second run of the takeover needs."""

    directory: str = ""
    address: str = ""
    is_opening: bool = False
    done: list[str] = field(default_factory=list)


def complete_copies(machine: Machine) -> list[str]:
    """Return the names of the copies that can serve, the oldest first."""
    return sorted({*copies.arrived(machine), *copies.finished(machine)})


def open_copy(machine: Machine, name: str) -> Machine:
    """Return the files of a complete copy."""
    is_finished = name in copies.finished(machine)
    path = f"{copies.DIRECTORY}/{name}" if is_finished else f"{copies.MIRROR}-{name}"
    return Machine(machine.root + path)


def served_copy(machine: Machine) -> str:
    """Return the copy from which this spare has taken over; "" if the file does not name it."""
    return machine.files.text(receiving.SERVING)


def own_address(machine: Machine, floating: Collection[str]) -> str:
    """Return the IPv4 address of this machine. Raises errors.Failed."""
    for address in routes.own_sources(machine, floating):
        if ":" not in address:
            return address
    raise errors.Failed(
        "this machine has no IPv4 address, which a spare needs to serve", remedy="give it one"
    )


def choose(machine: Machine, pair: PairRecord, name: str, address: str) -> Choice:
    """Check --from and --address, and fill in what is "". Raises errors.Failed.

    An unfinished takeover keeps its copy and its address, unless the options name others.
    """
    record = documents.read(machine, RESTORE_RECORD, BegunRestore)
    if record and record.is_opening and receiving.is_serving(machine):
        last = Choice(os.path.basename(record.directory), record.address or pair.addresses[0])
        name = name or last.copy
        address = address or last.address
        is_copy_fixed = machine.files.exists(RESTORED) or bool(unit.running_task(machine))
        is_address_fixed = is_copy_fixed or "address" in record.done
        changes_fixed_copy = is_copy_fixed and name != last.copy
        changes_fixed_address = is_address_fixed and address != last.address
        if changes_fixed_copy or changes_fixed_address:
            raise errors.Failed(
                f"the takeover from {last.copy} at {last.address} can no longer be changed",
                remedy="finish it without --from and --address",
            )
    names = complete_copies(machine)
    if names and not name:
        name = names[-1]
    if name not in names:
        raise errors.Failed(
            f"this spare has no complete copy {errors.printable(name)}".strip(),
            remedy="'mailha spare' lists the copies",
        )
    address = address or own_address(machine, pair.addresses)
    cib_text = open_copy(machine, name).files.read(description.CIB, description.MAX_SIZE)
    address_unit.main_address(machine, cib.parse(cib_text), address)
    is_local = address in machine.sockets.local_addresses()
    if not is_local and local(machine).succeeds(["ping", "-c", "1", "-W", "1", address]):
        raise errors.Failed(f"another machine has {address}", remedy="use another --address")
    return Choice(name, address)


def require_pair_gone(machine: Machine, pair: PairRecord) -> None:
    """Raise errors.Failed if a mail port answers. Behind NAT, only the caller's address can."""
    own = machine.sockets.local_addresses() - lost_addresses.listed(machine)
    addresses = {*pair.addresses, pair.caller} - {"", *own}
    targets = sorted(itertools.product(addresses, MAIL_PORTS))
    with ThreadPoolExecutor(len(targets) or 1) as pool:
        answers = list(pool.map(lambda target: _accepts(machine, target), targets))
    for (address, port), does_accept in zip(targets, answers):
        if does_accept:
            raise errors.Failed(
                f"the pair still serves: port {port} of {address} accepts connections",
                remedy="use the pair, or power off both nodes; if that is another server, add "
                f"--ignore {PAIR_SERVES}",
            )


def _accepts(machine: Machine, target: tuple[str, int]) -> bool:
    with contextlib.suppress(OSError), lost_addresses.connect(machine, target, CONNECT_TIMEOUT):
        return True
    return False


def take_over(machine: Machine, choice: Choice, ignored: Sequence[str]) -> None:
    """Refuse all further copies, and restore one. This can be repeated. Raises errors.Failed."""
    node = local(machine)
    receiving.stop_receivers(machine)
    units.stop(node, [receiving.STORE_UNIT, proof.UNIT])
    with proof.exclusive(machine):
        with copies.locked(machine):
            copies.finish_for_good(machine)
            # The restore of a test runs on without its caller. That of an earlier call may too.
            is_first_call = not machine.files.exists(receiving.SERVING)
            if is_first_call:
                units.stop(node, [unit.UNIT])
            machine.files.write_atomic(receiving.SERVING, choice.copy.encode())
        # With another list of names, the restore would begin again.
        ignored = [name for name in ignored if name != PAIR_SERVES]
        proof.restore(choice.copy, ignored, "--pair-is-gone", f"--address={choice.address}")


def dns_changes(machine: Machine, lost: list[str], address: str) -> Iterator[tuple[str, str]]:
    """Yield the type of each DNS record that must change, and the change."""
    mta = senders.read_mta(machine)
    name = mta.domains[0] if mta.domains else ""
    if not name:
        name = _name_of_mta(machine)
    domains = []
    for domain in postfix.local_domains(machine):
        is_public = "." in domain and not domain.startswith("localhost.")
        if is_public and domain != name:
            domains.append(domain)
    domain_list = errors.join_names(domains or ["each domain"])
    if old := errors.join_names([ip for ip in lost if ":" not in ip]):
        names = f"{name}, and each other name that has {old}," if name else f"Each name at {old}"
        yield "A", f"{names} gets {address}."
    if old6 := [ip for ip in lost if ":" in ip]:
        yield "AAAA", f"Delete each record that has {errors.join_names(old6)}."
    yield "MX", f"That of {domain_list} must name a host that now has {address}."
    yield "TXT", f"The SPF record of {domain_list} must permit {address}."
    yield "PTR", f"Have your provider set that of {address} to {name or 'the HELO name'}."
    if name and not mta.versions:
        yield "", f"The relay host must also accept mail from {address}."


def _name_of_mta(machine: Machine) -> str:
    """Return the name of Postfix or Exim, which read_mta() omits with a relay host."""
    for query in ("postconf -xh myhostname", "exim -n -bP primary_hostname"):
        result = local(machine).attempt(query.split())
        if result.code == 0 and result.stdout.strip():
            return result.stdout.strip()
    return ""
