# SPDX-License-Identifier: GPL-2.0-or-later
"""Save each message that a rehearsal has accepted, before the copy is discarded.

The lockout admits the nodes and a few servers, so a message can still arrive. The search compares
the files of the stopped copy with the original, and so works after any error or a power cut.
"""

from __future__ import annotations

import contextlib
import fnmatch
import hashlib
import json
import mmap
import os
import re
import stat
from typing import Iterator, Mapping, Sequence

from mailha.common import errors
from mailha.node import editor
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.copying import COPY_TIMEOUT
from mailha.pair.node import Node
from mailha.pair.paths import DIRECTORY
from mailha.site.inventory import messages
from mailha.site.model.model import Pair
from mailha.steps.state import Uncommitted
from mailha.tasks.setup.steps import data

RECORD = f"{DIRECTORY}/rehearsed.json"
"""The arguments of save(). The file exists from the start of a rehearsal until the search."""

SAVED = "/var/lib/mailha/rehearsal-mail"

HEAD_SIZE = 1 << 16

_MBOX_START, _MDBOX_START = re.compile(rb"\n(?=From )"), re.compile(rb"\n(?=\x01\x02N )")
_HEADER = re.compile(rb"(?im)^(?:Received|Message-ID|Date|Subject):.*(?:\n[ \t].*)*")
"""The headers that identify a message. A server adds others when it opens an mbox."""


def record(pair: Pair, queues: Sequence[str], since: int, tests: Sequence[tuple[int, int]]) -> None:
    """Record that the copy must be searched. See save() for the arguments."""
    pair.active.write(
        RECORD,
        json.dumps(
            {"mounts": pair.site.contents.mounts, "queues": queues, "since": since, "tests": tests}
        ),
    )


def forget(original: Node) -> None:
    """Record that the copy needs no search."""
    original.remove(RECORD)
    original.run(["sync", DIRECTORY])


class SaveAcceptedMail(Uncommitted):
    """Search the copy, which no node may be using."""

    title = "check that the rehearsal has accepted no message"

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.active, pair)

    def apply(self) -> str | None:
        """Save the messages on the original node, and say where they are."""
        with data.mounted(self.pair):
            arguments = json.loads(self.node.run(["cat", RECORD]))
            places = self.node.call(save, timeout=COPY_TIMEOUT, **arguments)
        forget(self.node)
        if not places:
            return None
        return (
            f"warning: a message reached {errors.one_line(errors.join_names(places))} during "
            f"the rehearsal. It is saved in {SAVED} on {self.node.name}; read it, and deliver "
            "it again if it matters"
        )


@remote
def save(
    machine: Machine,
    mounts: Mapping[str, str],
    queues: Sequence[str],
    since: int,
    tests: Sequence[tuple[int, int]],
) -> list[str]:
    """Save the messages that only the copy has, and return their directories.

    mounts: for each directory, its copy.
    queues: the patterns of the queue directories, which were empty in the copy.
    since: when the first rehearsal began.
    tests: the periods in which the mail server has counted no new message but setup's own.
    """
    places = set()
    for top, copy in mounts.items():
        if not os.path.isdir(machine.root + copy):
            continue
        for path, _, names, parent in os.fwalk(machine.root + copy):
            directory = top + path[len(machine.root + copy) :]
            if any(fnmatch.fnmatch(f"{directory}/", f"{queue}/*") for queue in queues):
                new = _queued(parent, names)
            else:
                new = _delivered(machine, directory, parent, names, since, tests)
            for name, text in new:
                # The digest keeps the messages of one mbox, or of several rehearsals, apart.
                target = f"{SAVED}{directory}/{hashlib.sha256(text).hexdigest()[:12]}"
                machine.files.make_directory(SAVED, 0o700)
                machine.files.make_directory(target, 0o700)
                machine.files.write_atomic(f"{target}/{name[:50]}", text, 0o600)
                places.add(directory)
    if places:
        machine.children.run(["sync", "-f", machine.root + SAVED], timeout=COPY_TIMEOUT)
    return sorted(places)


def _queued(parent: int, names: Sequence[str]) -> Iterator[tuple[str, bytes]]:
    """Yield the name and the contents of each queue file, except those of a test message."""
    texts = {name: b"".join(_read_messages(name, parent)) for name in names}
    tests = {messages.queue_id(name) for name, text in texts.items() if _is_test(text)}
    for name, text in texts.items():
        if text and messages.queue_id(name) not in tests:
            yield name, text


def _delivered(
    machine: Machine,
    directory: str,
    parent: int,
    names: Sequence[str],
    since: int,
    tests: Sequence[tuple[int, int]],
) -> Iterator[tuple[str, bytes]]:
    """Yield each new message in one directory, with the name of its file."""
    is_maildir = directory.endswith(("/cur", "/new"))
    if is_maildir and os.stat(parent).st_ctime < since:
        return
    old_names = _maildir_names(machine, os.path.dirname(directory)) if is_maildir else set()
    for name in messages.message_files(directory, names):
        if name.partition(":")[0] in old_names:
            continue
        changed = int(os.lstat(name, dir_fd=parent).st_ctime)
        if changed < since:
            continue
        known = set()
        with (
            contextlib.suppress(OSError),
            editor.locate(machine.root, f"{directory}/{name}") as (old_parent, old_name),
        ):
            known = set(map(_identity, _read_messages(old_name, old_parent)))
        is_counted = any(begin <= changed <= end for begin, end in tests)
        for text in _read_messages(name, parent):
            # Only its time identifies a test message that is stored compressed or encrypted.
            is_test = _is_test(text) or is_counted and not _HEADER.search(text, 0, HEAD_SIZE)
            if not is_test and _identity(text) not in known:
                yield name, text


def _maildir_names(machine: Machine, folder: str) -> set[str]:
    """Return the names of a folder's messages without their flags."""
    names: set[str] = set()
    for part in ("new", "cur"):
        with (
            contextlib.suppress(OSError),
            editor.locate(machine.root, f"{folder}/{part}/.") as (directory, _),
        ):
            names.update(
                name.partition(":")[0] for name in os.listdir(f"/proc/self/fd/{directory}")
            )
    return names


def _read_messages(name: str, parent: int) -> Iterator[bytes]:
    """Yield the messages in a regular file; an mbox or mdbox has several."""
    status = os.lstat(name, dir_fd=parent)
    if not stat.S_ISREG(status.st_mode) or not status.st_size:
        return
    with (
        open(
            os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent), "rb"
        ) as file,
        mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as text,
    ):
        if text[:5] == b"From ":
            starts = [0, *(match.end() for match in _MBOX_START.finditer(text))]
        else:
            starts = [0, *[match.end() for match in _MDBOX_START.finditer(text)][1:]]
        for start, end in zip(starts, [*starts[1:], len(text)]):
            yield text[start:end]


def _identity(text: bytes) -> bytes:
    header = text[:HEAD_SIZE].partition(b"\n\n")[0]
    return hashlib.sha256(b"".join(_HEADER.findall(header)) or text).digest()


def _is_test(text: bytes) -> bool:
    return messages.SUBJECT.encode() in text[:HEAD_SIZE]
