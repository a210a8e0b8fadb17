# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha spare --receive`: the forced command of the pair's key on the spare.

A request is one word, and its reply a SpareState in JSON. Between BEGIN and FINISH, the pair may
also start rsync's daemon, which can only write, and only inside the mirror.
"""

from __future__ import annotations

import contextlib
import os
from dataclasses import dataclass, replace
from typing import NoReturn

import mailha
from mailha.common import errors
from mailha.node import documents, stalls
from mailha.node.commands import ENVIRONMENT
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.node import local
from mailha.peering import peers
from mailha.services.contents import RESTORED
from mailha.site.records.spare import RUN_DIRECTORY, STATE_DIRECTORY, SpareState
from mailha.steps import units
from mailha.tasks import arguments, unit
from mailha.tasks.spare import copies, proof

STATE = "state"
BEGIN = "begin"
FINISH = "finish"
LEAVE = "leave"

MODULE = "mirror"

STORE_UNIT = "mailha-spare-store.service"
RECEIVER = "mailha-spare-receiver"

PAIR = f"{STATE_DIRECTORY}/pair.json"
SERVING = f"{STATE_DIRECTORY}/serving"
RSYNCD_FILE = f"{STATE_DIRECTORY}/rsyncd.conf"

FULL = f"{RUN_DIRECTORY}/full"
"""Exists since a copy could not be stored. The pair then waits for that step, and learns why."""

COMMENT = "mailha-spare"

SILENCE_TIMEOUT = 600
"""Seconds after which either rsync gives up a silent peer."""

_KEY_OPTIONS = 'restrict,command="/usr/sbin/mailha spare --receive"'

_RSYNCD_TEXT = f"""\
# Made by 'mailha spare'.
reverse lookup = no
[{MODULE}]
path = {copies.MIRROR}
use chroot = yes
read only = no
write only = yes
uid = 0
gid = 0
numeric ids = yes
munge symlinks = no
transfer logging = no
timeout = {SILENCE_TIMEOUT}
"""


@dataclass
class PairRecord:
    """The pair that this spare belongs to.

    addresses: its floating addresses.
    caller, called: the address from which it last began a copy, and when.
    is_released: True if it has sent LEAVE, and has begun no copy since.
    """

    addresses: list[str]
    caller: str = ""
    called: float | None = None
    is_released: bool = False


def read_pair(machine: Machine) -> PairRecord | None:
    """Return the record; None if this machine is no spare."""
    return documents.read(machine, PAIR, PairRecord)


def is_serving(machine: Machine) -> bool:
    """Return True if the administrator has said that the pair is gone."""
    return machine.files.exists(SERVING) or machine.files.exists(RESTORED)


@remote
def admit(machine: Machine, key: str, addresses: list[str]) -> None:
    """Make this machine the spare of the pair that has a key. Raises errors.Failed."""
    for directory in (copies.DIRECTORY, STATE_DIRECTORY):
        local(machine).make_directory(directory, 0o700)
        os.chmod(machine.root + directory, 0o700)  # it may be the top of a disk
    machine.files.write_atomic(RSYNCD_FILE, _RSYNCD_TEXT.encode(), 0o600)
    documents.write(machine, PAIR, PairRecord(addresses))
    machine.files.remove(SERVING)
    documents.write(machine, proof.RECORD, replace(proof.read(machine), begun=0.0))  # now due
    authorize(machine, [f"{_KEY_OPTIONS} {peers.checked_key(key)} {COMMENT}"])


def authorize(machine: Machine, lines: list[str]) -> None:
    """Replace the pair's line in root's authorized_keys."""
    peers.authorize(machine, lambda line: line.startswith(f"{_KEY_OPTIONS} "), lines)


def is_authorized(machine: Machine, key: str = "") -> bool:
    """Return True if root's authorized_keys has the line of a pair, or that of a certain key."""
    text = machine.files.text(peers.AUTHORIZED_KEYS, ignored=FileNotFoundError)
    return f"{_KEY_OPTIONS} {key}" in text


def answer(machine: Machine, request: str, caller: str) -> SpareState:
    """Serve one request. caller: its IP address. Raises errors.Failed."""
    pair = read_pair(machine)
    if pair is None:
        raise errors.Failed("this machine is no spare", remedy="run 'mailha spare HOST' again")
    if request == LEAVE:
        authorize(machine, [])
        documents.write(machine, PAIR, replace(pair, is_released=True))
        return state(machine)
    if request == STATE:
        return state(machine)
    if is_serving(machine):  # no copy may change from now on; the reply says why
        return state(machine)
    if request == BEGIN:
        _begin(machine, PairRecord(pair.addresses, caller, machine.clock.wall()))
    elif request == FINISH:
        _finish(machine)
    elif request.startswith("rsync --server --daemon"):
        _become_rsync()
    else:
        raise errors.Failed("this key can only send copies")
    return state(machine)


def _begin(machine: Machine, pair: PairRecord) -> None:
    stop_receivers(machine)  # that of a node that has died may still be waiting
    with copies.locked(machine):
        try:
            _store(machine)
        except errors.Failed:
            # Only a new transfer can tell a full spare that the pair has made room.
            machine.files.make_directory(RUN_DIRECTORY, 0o700)
            machine.files.write_atomic(FULL, b"")
            copies.give_up_arrived(machine)
        copies.open_mirror(machine)
    with contextlib.suppress(errors.Failed):  # that disk may be the full one
        documents.write(machine, PAIR, pair)


def _finish(machine: Machine) -> None:
    stop_receivers(machine)
    with copies.locked(machine):
        copies.close_mirror(machine)
        has_last_store_failed = machine.files.exists(FULL)
        if has_last_store_failed:
            _store(machine)
            machine.files.remove(FULL)
    start_unit(machine, STORE_UNIT, "--store")


def state(machine: Machine) -> SpareState:
    """Return what the pair is told."""
    is_busy = bool(units.running(local(machine), [STORE_UNIT, proof.UNIT]))
    record = proof.read(machine)
    workers = [process.pid for process in machine.processes.find_named(["rsync", "rm"])]
    reply = SpareState(record.proved, record.failure, is_busy, is_serving(machine))
    reply.release = mailha.__version__
    reply.work = stalls.work_of(machine, workers)
    if machine.files.is_locked(proof.LOCK):
        with contextlib.suppress(errors.Failed):
            reply.activity = machine.files.text(unit.LOG).strip().rpartition("\n")[2]
    return reply


def store_and_prove(machine: Machine) -> None:
    """Finish the copy that has arrived, and start its restore test if one is due."""
    with copies.locked(machine):
        _store(machine)
    record = proof.read(machine)
    is_due = record.is_due(machine.clock.wall())
    if not is_due or is_serving(machine):  # a test would overwrite the site that serves
        return
    is_restore_running = machine.files.is_locked(proof.LOCK)
    if not is_restore_running:
        start_unit(machine, proof.UNIT, "--prove", *arguments.ignore_options(record.ignored))


def start_unit(machine: Machine, name: str, *options: str) -> None:
    """Run `mailha spare` in the background, unless it is running. Raises errors.Failed."""
    node = local(machine)
    if not units.running(node, [name]):
        command = ["systemd-run", "--quiet", "--collect", f"--unit={name}", "--nice=10"]
        command += ["--property=IOSchedulingPriority=7", "--description=mailha spare"]
        node.run([*command, "/usr/sbin/mailha", "spare", *options])


def stop_receivers(machine: Machine) -> None:
    """End each rsync that writes to the mirror."""
    local(machine).run(["systemctl", "stop", f"{RECEIVER}-*.scope"], timeout=units.STOP_TIMEOUT)


def _store(machine: Machine) -> None:
    record = proof.read(machine)
    tested_copies = [record.copy, record.proved_copy]
    copies.store(machine, tested_copies)


def _become_rsync() -> NoReturn:
    """Run the daemon with fixed arguments. The client can choose only what the module allows."""
    scope = ["systemd-run", "--scope", "--quiet", "--collect", f"--unit={RECEIVER}-{os.getpid()}"]
    daemon = ["rsync", "--server", "--daemon", f"--config={RSYNCD_FILE}", "."]
    os.execvpe(scope[0], [*scope, "--property=TimeoutStopSec=3", *daemon], ENVIRONMENT)
