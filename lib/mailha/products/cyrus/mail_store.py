# SPDX-License-Identifier: GPL-2.0-or-later
"""Repair and open the mailboxes of a Cyrus that was copied while it ran."""

from __future__ import annotations

import contextlib
import os
import re
import uuid
from pathlib import PurePath
from typing import Collection, Iterator, Sequence

from mailha.cluster.cib import Resource
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.mounts import is_at_or_below, is_within
from mailha.products.counters import opened
from mailha.products.cyrus import index, mailboxes
from mailha.products.cyrus.group import NAME
from mailha.products.cyrus.imapd import means_on, split_domain
from mailha.products.mail_store import MailStore, OpenedFolders
from mailha.services.service import Service

TIMEOUT = 4 * 3600.0
"""The seconds that Cyrus's tools may take for the mailboxes of all users."""

LOCK_TIMEOUT = 60.0

HEADER = "cyrus.header"

_WORD = re.compile(r'"((?:[^"\\]|\\.)*)"|([^ ()]+|\))')

_BY_NAME = 1 << 9
"""Since 3.6, the type of a mailbox whose directory is not named after its unique id."""


class CyrusStore:
    """One running instance; see MailStore. restored: the directories that the backup has."""

    def __init__(self, machine: Machine, service: Service, restored: Collection[str]) -> None:
        self._machine, self._restored = machine, restored
        self._list = mailboxes.MailboxList(machine, service, TIMEOUT)
        self._partitions = [os.path.realpath(path) for path in self._list.partitions()]
        self._names = self._list.by_directory()

    def repair(self, directories: Collection[str]) -> list[str]:
        """Add the mailboxes that mailboxes.db lacks, and reconstruct the changed ones."""
        own = {path for path in directories if is_within(path, self._partitions)}
        if not own:
            return []
        for directory in own:
            if index.is_damaged(f"{directory}/{index.NAME}"):
                self._correct_index(directory)
        problems = self._adopt(own - self._names.keys())
        chosen = self._chosen(own)
        names = list(map(self.name, chosen))
        # reconstruct drops each message whose file it cannot find.
        if absent := list(filter(self._is_absent, self._partitions)):
            for name in self._examine(names).damaged:
                names.remove(name)
                problems.append(f"{name} is damaged; mount {absent[0]}, and run reconstruct")
        for batch in _batches(names):
            self._reconstruct(batch)
        with errors.recorded_in(problems):
            self._recount(chosen)
        for name in self._examine(names).damaged:
            problems.append(f"reconstruct could not repair {name}; see Cyrus's log")
        return problems

    def open(self, directories: Collection[str]) -> OpenedFolders:
        """Open the mailboxes, and compare the file of each message with its index."""
        return self._examine(list(map(self.name, self._chosen(directories))))

    def name(self, directory: str) -> str:
        """Return the name of the mailbox whose index is in a directory."""
        return self._list.external(self._names[directory]) if directory in self._names else ""

    def _chosen(self, directories: Collection[str]) -> list[str]:
        """Return those directories that are mailboxes, and each mailbox that has no index."""
        lost = [path for path in self._names if not os.path.exists(f"{path}/{index.NAME}")]
        return sorted(self._names.keys() & {*directories, *lost})

    def _is_absent(self, partition: str) -> bool:
        is_empty = not self._machine.files.names(partition)
        return is_empty and not is_within(partition, self._restored)

    def _correct_index(self, directory: str) -> None:
        """Without this, reconstruct would make a new index, and lose the flags."""

        def correct() -> bytes:
            with index.LockedIndex(f"{directory}/{index.NAME}") as locked:
                if locked.is_damaged():
                    locked.correct()
            return b""

        with contextlib.suppress(errors.Failed):
            self._machine.children.bounded(correct, timeout=LOCK_TIMEOUT)

    def _adopt(self, directories: Collection[str]) -> list[str]:
        """Add the mailboxes that were made or renamed after mailboxes.db was copied.

        reconstruct's -f, -p and -P each miss some layout, or take the name of another mailbox.
        """
        unknown, taken = [], set(self._names.values())
        for directory in sorted(directories):
            is_in_use = "/DELETED/" not in directory and "/." not in directory
            if is_in_use and os.path.isfile(f"{directory}/{HEADER}"):
                unknown.append(directory)
                with contextlib.suppress(errors.Failed, OSError, ValueError, LookupError):
                    self._add(directory, taken)
        if unknown:
            self._names = self._list.by_directory()
        return [
            f"Cyrus's tools do not find the folder in {directory}; if a user misses messages, copy "
            "them from there as in 'One mailbox' in /usr/share/doc/mailha/docs/restore.md"
            for directory in unknown
            if directory not in self._names
        ]

    def _add(self, directory: str, taken: set[str]) -> None:
        name, identifier, acl = _read_header(directory)
        parents = [str(path) for path in PurePath(directory).parents if str(path) in self._names]
        if identifier == os.path.basename(directory):
            kind = 0
            if name in taken:
                name += f"-{identifier[:8]}"
        else:  # a renamed mailbox has the header, and so the id, of the old one
            name = self._names[parents[0]] + directory.removeprefix(parents[0]).replace("/", ".")
            kind, identifier = _BY_NAME, str(uuid.uuid4())
        if name in taken or name in self._list.unlocated:
            return
        taken.add(name)
        paths = {os.path.realpath(use.path): use for use in self._list.imapd.uses if use.partition}
        partition = paths[max(path for path in paths if is_at_or_below(directory, path))].partition
        if self._list.has_unique_ids:
            entry = f"{name}\t{kind} {partition} {acl}>{identifier} 0 0 0 0\n"
            self._list.run("ctl_mboxlist", "-u", "-L", stdin=entry)
        else:
            self._list.run("ctl_mboxlist", "-u", stdin=f"{name}\t0 {partition} {acl}\n")

    def _reconstruct(self, names: Sequence[str]) -> None:
        """-R keeps a file that differs from its record. One failure does not stop the others."""
        options = ["-R"] if self._list.has_unique_ids else ["-R", "-I"]
        try:
            self._list.run("reconstruct", *options, "--", *names)
        except errors.Failed:
            for name in names if len(names) > 1 else ():
                self._reconstruct([name])

    def _recount(self, directories: Sequence[str]) -> None:
        """Correct the sums that Cyrus keeps outside the mailboxes."""
        users = set()
        for domain, local in map(split_domain, map(self._names.__getitem__, directories)):
            if local.startswith("user."):
                users.add(local.split(".")[1].replace("^", ".") + (domain and f"@{domain}"))
        if means_on(self._list.imapd.value("conversations")):
            for user in sorted(users):
                self._list.run("ctl_conversationsdb", "-R", "--", user)
        self._list.run("quota", "-f")

    def _examine(self, names: Sequence[str]) -> OpenedFolders:
        verdicts = {}
        for batch in _batches(names):
            output = self._list.run("mbexamine", "-q", "--", *batch)
            # The line of a mailbox that does not open has no end.
            for report in re.split(r"(?:^|\n|(?<=\.\.\.))Examining ", output)[1:]:
                name, _, verdict = report.rpartition("...")
                if name in batch:  # a "*" in a name also matches what is no mailbox
                    verdicts[name] = " CORRECT " in verdict
        damaged = [name for name, is_correct in verdicts.items() if not is_correct]
        return OpenedFolders(len(verdicts) - len(damaged), damaged)


def _read_header(directory: str) -> tuple[str, str, str]:
    """Return the name, the unique id and the ACL of a mailbox. Before 3.6, only the last."""
    with opened(f"{directory}/{HEADER}") as file:
        lines = os.fsdecode(file.read(1 << 20)).split("\n")[3:]
    if not lines[0].startswith("%"):
        return "", "", lines[2]
    # %(T type N name I id Q quotaroot A %(user rights ...) ...)
    words = [atom or re.sub(r"\\(.)", r"\1", quoted) for quoted, atom in _WORD.findall(lines[0])]
    start = words.index("%", 1) + 1
    if not words[2].startswith("e"):
        raise ValueError("not for mail")
    return words[4], words[6], "\t".join([*words[start : words.index(")", start)], ""])


def _batches(names: Sequence[str]) -> Iterator[Sequence[str]]:
    for first in range(0, len(names), mailboxes.BATCH_SIZE):
        yield names[first : first + mailboxes.BATCH_SIZE]


def stores(
    machine: Machine, resources: Sequence[Resource], restored: Collection[str]
) -> list[MailStore]:
    """Return the instances that these resources run here; without a cluster, the usual one."""
    running = [mailboxes.running(machine, resource.identifier) for resource in resources]
    services = list(filter(None, running))
    services = services or [mailboxes.with_usual_master(machine, Service(NAME, ""))]
    return [CyrusStore(machine, service, restored) for service in services]
