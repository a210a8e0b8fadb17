# SPDX-License-Identifier: GPL-2.0-or-later
"""The generation: a counter that rises with each start of config-sync's sender.

It is stored where only the active node can write: on the shared disk or, if there is none, in a
cluster property. The sender with the higher generation was started later. A receiver refuses any
generation older than the newest that it has seen, so a formerly active node cannot overwrite files
when it comes back. The receiver also numbers a sender's connections (sessions) and accepts only the
newest, so a delayed request from before a reconnection cannot undo later changes.

A node also records whether it was the last sender. If it was, and it now receives, then any local
differences are changes that it could not send before the failover.
"""

from __future__ import annotations

import errno
import json
import os
import re
import time
from contextlib import contextmanager
from typing import Iterator

from mailha.cluster.cib import Cib, Resource, only_value, property_values
from mailha.common import errors
from mailha.node import files
from mailha.node.commands import ChildFailed
from mailha.node.files import write_atomic
from mailha.node.machine import Machine, wait_for_lock
from mailha.peering.protocol import Refused
from mailha.sync.settings import SyncPlaces

NAME = ".mailha-sync-generation"
PROPERTY = "mailha-sync-generation"
LARGEST = 65536

_CONTENT = re.compile(rb"format 1\ngeneration ([0-9]{1,15})\nnode .*\nend\n")

FORMAT = 1
_COUNTER_LIMIT = 2 ** 62

LOCK_TIMEOUT = 15.0
"""How long to wait while another process installs files for the same resource, in seconds."""


def increment_in_file(machine: Machine, directory: str, resource: str, node: str, minimum: int,
                      timeout: float) -> int:
    """Increment the generation on the shared disk, to at least `minimum`, and return it.

    The new value is synced to disk. Symbolic links are not followed, because the mail software may
    own the directory. A child process does the I/O, because the disk may hang. Raises
    errors.Failed.
    """
    path = _path(directory, resource)
    full_path = machine.root + path

    def increment() -> bytes:
        """Return the new generation, or b"" if the file is damaged."""
        number, size = 1, 0
        if os.path.lexists(full_path):
            content = _read(full_path)
            match = _CONTENT.fullmatch(content)
            if match is None:
                return b""
            number, size = int(match[1]) + 1, len(content)
        number = max(number, minimum)
        prefix, suffix = b"format 1\ngeneration %d\nnode " % number, b"\nend\n"
        try:
            write_atomic(full_path, prefix + os.fsencode(node) + suffix, 0o600)
        except OSError as error:
            name_length = size - len(prefix + suffix)
            if error.errno not in (errno.ENOSPC, errno.EDQUOT) or name_length < 0:
                raise
            # The disk is full, so overwrite the file in place. It fits within one sector, which a
            # disk writes atomically. The node name is only informational, so truncate or pad it.
            with open(os.open(full_path, os.O_WRONLY | os.O_NOFOLLOW), "wb", buffering=0) as file:
                file.write(prefix + os.fsencode(node)[:name_length].ljust(name_length) + suffix)
                os.fsync(file.fileno())
        return b"%d" % number

    try:
        answer = machine.children.bounded(increment, timeout=timeout)
    except ChildFailed as error:
        raise errors.Failed(f"cannot increment the generation in {path}: {error.reason}",
                            remedy="check that the shared disk is mounted") from None
    if not answer:
        raise errors.Failed(
            f"the generation in {path} is damaged",
            remedy="remove the file; the next start continues above the newest generation that "
                   "this node has seen")
    return int(answer)


def increment_in_cluster(machine: Machine, resource: str, minimum: int, timeout: float) -> int:
    """Increment the generation in a cluster property, which Pacemaker stores on all nodes.

    timeout: the timeout for each of the two crm_attribute calls, in seconds.
    """
    name = f"{PROPERTY}-{resource}"
    argv = ["crm_attribute", "--type", "crm_config", "--name", name]
    output = machine.children.run([*argv, "--query", "--quiet", "--default", "0"],
                                  timeout=timeout).stdout.strip()
    if not output.isdigit():
        raise errors.Failed(
            f"the cluster property {name} is not a number",
            remedy="set it higher than any earlier generation: "
                   f"'crm_attribute --name {name} --update NUMBER'")
    number = max(int(output) + 1, minimum)
    machine.children.run([*argv, "--update", str(number)], timeout=timeout)
    return number


def newest(machine: Machine, cib: Cib, resource: Resource, timeout: float) -> int:
    """Return the generation of a resource's last start on any node; 0 if it cannot be read."""
    directory = resource.value("generation_dir")
    if not directory:
        value = only_value(property_values(cib, f"{PROPERTY}-{resource.identifier}"))
        return int(value) if value.isdecimal() else 0
    content = read_from_disk(machine, _path(directory, resource.identifier), timeout)
    match = _CONTENT.fullmatch(content)
    return int(match[1]) if match else 0


def read_from_disk(machine: Machine, path: str, timeout: float) -> bytes:
    """Return a small file of the shared disk, which may hang; b"" if it cannot be read."""
    try:
        return machine.children.bounded(lambda: _read(machine.root + path), timeout=timeout)
    except ChildFailed:
        return b""


def _path(directory: str, resource: str) -> str:
    return f"{directory.rstrip('/')}/{NAME}-{resource}"


def _read(full_path: str) -> bytes:
    with open(os.open(full_path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
        return file.read(LARGEST)


class StateDamaged(errors.Failed):
    """The state file is damaged, so the newest generation is unknown."""


@contextmanager
def locked(machine: Machine, places: SyncPlaces) -> Iterator[None]:
    """Lock a resource's state file, manifest and kept copies, and create their directory.

    The lock is held only while files are installed, and the kernel releases it when the process
    exits. Raises errors.Failed after LOCK_TIMEOUT.
    """
    places.make(machine)
    with wait_for_lock(machine, places.lock, LOCK_TIMEOUT, lambda: errors.Failed(
            f"process {files.lock_holder(machine.root + places.lock)} held {places.lock} for "
            f"{LOCK_TIMEOUT:g} s",
            remedy="find out why the process is hanging, or kill it (this is safe)")):
        yield


class SyncState:
    """The state file of a resource on this node. A missing file means generation 0.

    To change the state, take the lock before reading it.

    generation: the newest generation seen.
    node: the node that sent with that generation.
    session: the number of the newest connection.
    was_sender: True if this node was the last sender, or has changes that the sender lacks.
    complete: True if this node, as the sender, has sent all files at least once. In that case, a
        file that is not in the manifest is an unsent change.
    Raises StateDamaged if the file is damaged, or errors.Failed if it cannot be read.
    """

    def __init__(self, machine: Machine, places: SyncPlaces) -> None:
        self._machine = machine
        self._path = places.state
        try:
            record = json.loads(machine.files.read(self._path, LARGEST))
            if record["format"] != FORMAT or not isinstance(record["node"], str) or not all(
                    isinstance(record[name], int) and 0 <= record[name] < _COUNTER_LIMIT
                    for name in ("generation", "session")):
                raise ValueError
        except FileNotFoundError:
            record = {"generation": 0, "node": "", "session": 0}
        except OSError as error:
            raise errors.Failed(f"cannot read {self._path}: {error.strerror}") from None
        except (ValueError, KeyError, TypeError):
            raise StateDamaged(f"the state file {self._path} is damaged",
                               remedy="this node refuses all senders until you run "
                                      "'mailha sync accept-generation'") from None
        self.generation: int = record["generation"]
        self.node: str = record["node"]
        self.session: int = record["session"]
        self.was_sender = record.get("was_sender") is True
        self.complete = record.get("complete") is True

    def admit(self, generation: int, node: str) -> None:
        """Accept a sender in a new session.

        Raises Refused if the sender's generation is older than the newest seen, or if another node
        has already used the same generation.
        """
        if generation < self.generation:
            raise Refused(
                f"generation {generation} of {node} is older than generation {self.generation} of "
                f"{self.node or 'the last sender'}", code="generation",
                remedy="if the shared disk was restored, run 'mailha sync accept-generation'")
        if generation == self.generation and self.node not in ("", node):
            raise Refused(
                f"both {self.node} and {node} use generation {generation}",
                code="generation",
                remedy="check that both nodes use the same shared disk, then restart the resource")
        self.generation, self.node = generation, node
        self.session += 1
        self._write()

    def check(self, generation: int, session: int) -> None:
        """Raise Refused unless a session is still the newest."""
        if self.generation != generation:
            raise Refused(f"generation {self.generation} of {self.node} has replaced this sender",
                          code="generation")
        if self.session != session:
            raise Refused("a newer connection of the same sender has replaced this connection",
                          code="superseded")

    def become_sender(self, generation: int, node: str) -> None:
        """Record that this node is now the sender, which locks out the previous sender.

        Raises Refused in the same cases as admit().
        """
        # If this node was also the previous sender, its manifest is still complete.
        self.complete = self.complete and self.was_sender
        self.was_sender = True
        self.admit(generation, node)

    def sent_everything(self) -> None:
        """Record that this node, if it is the sender, has sent all files at least once."""
        if self.was_sender and not self.complete:
            self.complete = True
            self._write()

    def mark_unsent(self) -> None:
        """Record that this node has changes that the sender lacks."""
        self.was_sender = True
        self._write()

    def reconciled(self) -> None:
        """Record that this node is in sync with the sender."""
        if self.was_sender or self.complete:
            self.was_sender = self.complete = False
            self._write()

    def _write(self) -> None:
        """Write the state file and sync it to disk. Raises errors.Failed."""
        record = {"format": FORMAT, "generation": self.generation, "node": self.node,
                  "session": self.session, "was_sender": self.was_sender,
                  "complete": self.complete}
        self._machine.files.write_atomic(self._path, (json.dumps(record) + "\n").encode(), 0o600)


def accept_generation(machine: Machine, places: SyncPlaces, generation: int) -> None:
    """Record a generation as the newest seen, even if it is older. Raises errors.Failed.

    The administrator needs this after restoring the shared disk from a backup.
    """
    with locked(machine, places):
        try:
            state = SyncState(machine, places)
        except StateDamaged:
            machine.files.remove(places.state)
            state = SyncState(machine, places)
        state.generation, state.node = 0, ""
        state.session = max(state.session, int(time.time()))    # higher than any earlier session
        state.admit(generation, "")
