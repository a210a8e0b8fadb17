# SPDX-License-Identifier: GPL-2.0-or-later
"""Who may send: the fencing token, a number that rises with each start of a sender.

It lies where only the active node can write: on the shared disk, or, where there is none, among the
cluster's properties. Who holds the higher number was started later. A receiver takes nothing from
an older one than the newest that it has seen, so a node that was active before cannot overwrite
anything when it comes back. Within a generation the newest connection counts.

Also remembered is whether this node itself was the sender last. Then what differs here is what it
had not sent.
"""

from __future__ import annotations

import errno
import json
import os
import re
import time
from contextlib import contextmanager
from typing import Iterator

from mailha.common import errors
from mailha.node import files
from mailha.node.commands import ChildFailed
from mailha.node.files import write_atomic
from mailha.node.machine import Machine
from mailha.sync.protocol import Refused
from mailha.sync.settings import Places

NAME = ".mailha-sync-generation"
PROPERTY = "mailha-sync-generation"
LARGEST = 65536

_CONTENT = re.compile(rb"format 1\ngeneration ([0-9]{1,15})\nnode .*\nend\n")

FORMAT = 1
_HIGHEST = 2 ** 62
_PAUSE = 0.01

LOCK_TIMEOUT = 15.0
"""Seconds to wait until another call of the same resource has put its files into place."""


def raise_in_file(machine: Machine, directory: str, resource: str, node: str, least: int,
                  timeout: float) -> int:
    """Raise the number on the shared disk by one, or to `least` if that is more, and return it.

    It survives a power cut then. The directory may belong to the mail software, so no link is
    followed in it; and the disk may be dead, so a child touches it. Raises errors.Failed.
    """
    path = f"{directory.rstrip('/')}/{NAME}-{resource}"
    place = machine.root + path

    def work() -> bytes:
        """Return the new number, nothing if the old one cannot be read."""
        number, size = 1, 0
        if os.path.lexists(place):
            with open(os.open(place, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
                content = file.read(LARGEST)
            found = _CONTENT.fullmatch(content)
            if found is None:
                return b""
            number, size = int(found[1]) + 1, len(content)
        number = max(number, least)
        before, after = b"format 1\ngeneration %d\nnode " % number, b"\nend\n"
        try:
            write_atomic(place, before + os.fsencode(node) + after, 0o600)
        except OSError as error:
            free = size - len(before + after)
            if error.errno not in (errno.ENOSPC, errno.EDQUOT) or free < 0:
                raise
            # In the space that it has: one sector, which a disk writes whole. The name is for
            # people, and gets shorter or longer as it must.
            with open(os.open(place, os.O_WRONLY | os.O_NOFOLLOW), "wb", buffering=0) as file:
                file.write(before + os.fsencode(node)[:free].ljust(free) + after)
                os.fsync(file.fileno())
        return b"%d" % number

    try:
        answer = machine.children.bounded(work, timeout=timeout)
    except ChildFailed as error:
        raise errors.Failed(f"cannot raise the generation in {path}: {error.reason}",
                            remedy="see whether the shared disk is mounted there") from None
    if not answer:
        raise errors.Failed(
            f"the generation in {path} is damaged",
            remedy="remove the file; the next start takes a number above what this node has seen")
    return int(answer)


def raise_in_cluster(machine: Machine, resource: str, least: int, timeout: float) -> int:
    """Do the same with a property of the cluster, which Pacemaker writes to the disks of all nodes.

    timeout: seconds for each of two calls.
    """
    name = f"{PROPERTY}-{resource}"
    call = ["crm_attribute", "--type", "crm_config", "--name", name]
    said = machine.children.run([*call, "--query", "--quiet", "--default", "0"],
                                timeout=timeout).stdout.strip()
    if not said.isdigit():
        raise errors.Failed(
            f"the cluster's property {name} is damaged", remedy="set it to a number above all that "
            f"were: 'crm_attribute --name {name} --update NUMBER'")
    number = max(int(said) + 1, least)
    machine.children.run([*call, "--update", str(number)], timeout=timeout)
    return number


class StateDamaged(errors.Failed):
    """It is not known which generation was seen last."""


@contextmanager
def locked(machine: Machine, places: Places) -> Iterator[None]:
    """Hold the lock of a resource's state, manifest and kept copies; their directory is made.

    It is held only while files are put into place, and the kernel's lock ends with its process.
    Raises errors.Failed if it is not free within LOCK_TIMEOUT.
    """
    places.make(machine)
    end = machine.clock.monotonic() + LOCK_TIMEOUT
    while True:
        lock = machine.files.lock(places.lock)
        if lock is not None:
            break
        if machine.clock.monotonic() > end:
            raise errors.Failed(
                f"process {files.holder(machine.root + places.lock)} held {places.lock} for "
                f"{LOCK_TIMEOUT:g} s",
                remedy="see what it waits for, or kill it: that does no harm")
        machine.clock.sleep(_PAUSE)
    try:
        yield
    finally:
        lock.release()


class SyncState:
    """The record of a resource on this node; that of one that has seen nothing if there is none.

    Hold the lock before you read it if you want to change it. Raises StateDamaged, and
    errors.Failed if it cannot be read.

    generation: the newest that was seen; 0 if none. node: whose it is. session: number of the
    newest connection. was_sender: whether this node was the last that sent. complete: whether,
    as the sender, it had once sent everything, so that what was never agreed on is its own.
    """

    def __init__(self, machine: Machine, places: Places) -> None:
        self._machine = machine
        self._path = places.state
        try:
            record = json.loads(machine.files.read(self._path, LARGEST))
            if record["format"] != FORMAT or not isinstance(record["node"], str) or not all(
                    isinstance(record[name], int) and 0 <= record[name] < _HIGHEST
                    for name in ("generation", "session")):
                raise ValueError
        except FileNotFoundError:
            record = {"generation": 0, "node": "", "session": 0}
        except OSError as error:
            raise errors.Failed(f"cannot read {self._path}: {error.strerror}") from None
        except (ValueError, KeyError, TypeError):
            raise StateDamaged(f"the record {self._path} is damaged",
                               remedy="nothing is accepted until 'mailha sync accept-generation' "
                                      "says which generation holds") from None
        self.generation: int = record["generation"]
        self.node: str = record["node"]
        self.session: int = record["session"]
        self.was_sender = record.get("was_sender") is True
        self.complete = record.get("complete") is True

    def admit(self, generation: int, node: str) -> None:
        """Let a sender in, in a new session.

        Raises Refused for a generation that is older, or that another node has had.
        """
        if generation < self.generation:
            raise Refused(
                f"generation {generation} of {node} is older than {self.generation} of "
                f"{self.node or 'the last sender'}, which was here before", code="generation",
                remedy="if the shared disk was restored: 'mailha sync accept-generation'")
        if generation == self.generation and self.node not in ("", node):
            raise Refused(
                f"generation {generation} is that of {self.node}, and {node} claims it too",
                code="generation",
                remedy="two nodes have raised the same counter: see whether both have the right "
                       "disk, then restart the resource")
        self.generation, self.node = generation, node
        self.session += 1
        self._write()

    def check(self, generation: int, session: int) -> None:
        """Raise Refused unless a session is still the newest."""
        if self.generation != generation:
            raise Refused(f"generation {self.generation} of {self.node} has come since",
                          code="generation")
        if self.session != session:
            raise Refused("a newer connection of the same sender has come since",
                          code="superseded")

    def become_sender(self, generation: int, node: str) -> None:
        """Record that this node sends from now on, and refuse the sender before it.

        Raises Refused as admit() does.
        """
        # Sender before as well: what it had once agreed on still holds.
        self.complete = self.complete and self.was_sender
        self.was_sender = True
        self.admit(generation, node)

    def sent_everything(self) -> None:
        """Record that this node, if it is the sender, has once sent everything."""
        if self.was_sender and not self.complete:
            self.complete = True
            self._write()

    def reconciled(self) -> None:
        """Record that this node is equal to the sender."""
        if self.was_sender or self.complete:
            self.was_sender = self.complete = False
            self._write()

    def _write(self) -> None:
        """Write the record, so that it survives a power cut from here on. Raises errors.Failed."""
        record = {"format": FORMAT, "generation": self.generation, "node": self.node,
                  "session": self.session, "was_sender": self.was_sender,
                  "complete": self.complete}
        self._machine.files.write_atomic(self._path, (json.dumps(record) + "\n").encode(), 0o600)


def accept_generation(machine: Machine, places: Places, generation: int) -> None:
    """Take a generation as the newest that was seen, even if it is older. Raises errors.Failed.

    For an administrator who has restored the shared disk from a backup.
    """
    with locked(machine, places):
        try:
            state = SyncState(machine, places)
        except StateDamaged:
            machine.files.remove(places.state)
            state = SyncState(machine, places)
        state.generation, state.node = 0, ""
        state.session = max(state.session, int(time.time()))    # newer than any that there was
        state.admit(generation, "")
