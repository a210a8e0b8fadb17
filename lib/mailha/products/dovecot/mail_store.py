# SPDX-License-Identifier: GPL-2.0-or-later
"""Repair and open the folders of a Dovecot that was copied while it ran.

Only sdbox and mdbox can lose mail without the repair. Dovecot compares a Maildir or an mbox with
its index by itself, but the first access may fail.
"""

from __future__ import annotations

import collections
import contextlib
import functools
import os
import re
from pathlib import PurePath
from typing import Collection, Iterable, Iterator

from mailha.common import errors
from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine
from mailha.products.counters import opened
from mailha.products.dovecot import doveadm, doveconf
from mailha.products.mail_store import OpenedFolders

LOG, MAP_LOG = "dovecot.index.log", "dovecot.map.index.log"

OWN = "inbox"
"""The kind of the namespace that has the INBOX."""

ATTEMPTS = 3
"""force-resync gives up when it finds an index that does not fit its log, but corrects that."""

_INBOX = re.compile(r"(/mailboxes/[^/]+(/dbox-Mails)?|/\.?INBOX)$")
"""What the path of an INBOX adds to the directory that has all folders of its user."""

_USER = re.compile(r"\w[\w.+@-]*")


class DovecotStore:
    """The running Dovecot; see MailStore."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._guessed: set[str] = set()

    def repair(self, directories: Collection[str]) -> list[str]:
        """Rebuild the indexes of the users who own these directories."""
        owners = {path: self._owner(path) for path in sorted(directories) if _is_folder(path)}
        ownerless = [path for path, user in owners.items() if not user and _dbox_format(path)]
        before = {path: _last_change(path) for path in ownerless}
        # With mdbox, each folder of a force-resync rebuilds all folders of its user.
        has_mdbox = {user for path, user in owners.items() if _dbox_format(path) == "mdbox"}
        problems = []
        for user in sorted(set(owners.values()) - {""}):
            # Dovecot creates an INBOX at its first use, and silently skips one that is missing.
            is_inbox_enough = user in has_mdbox and self._count(user, "INBOX")
            if error := self._resync(user, ["INBOX"] if is_inbox_enough else self._masks[OWN]):
                problems.append(f"cannot repair the mailbox of {user}: {error}")
        # These are in a user's second namespace, or public, and then any user reaches them.
        untried = set(self._roots.values()) if ownerless else set()
        anyone = min(untried, default="")
        for path in ownerless:
            for user in (*_names_in(path), anyone):
                if user in untried and _last_change(path) == before[path]:
                    untried.remove(user)
                    self._resync(user, self._masks["private"] + self._masks["public"])
            if _last_change(path) == before[path]:
                problems.append(
                    f"the index in {path} was not rebuilt; if it has a user, run "
                    "'doveadm force-resync' for that folder"
                )
        return problems

    def open(self, directories: Collection[str]) -> OpenedFolders:
        """Open all folders of the users who own these directories, and read each last header."""
        owners = {self._owner(path) for path in directories if _is_folder(path)}
        masks = {user: self._masks[OWN] for user in owners - {""}}
        if "" in owners and (anyone := min(self._roots.values(), default="")):
            masks[anyone] = masks.get(anyone, []) + self._masks["public"]
        number, damaged = 0, []
        for user in sorted(masks):
            for mask in masks[user]:
                if error := self._fails("fetch", "-u", user, "hdr", "mailbox", mask, "*"):
                    damaged.append(f"a folder of {user} ({error})")
                number += self._count(user, mask)
        return OpenedFolders(number, damaged)

    def name(self, directory: str) -> str:
        """Return the user who owns a directory."""
        user = self._owner(directory)
        return user and f"the mailbox of {user}"

    @functools.cached_property
    def _masks(self) -> dict[str, list[str]]:
        """The patterns for the folders of each kind of namespace. "*" does not match a prefix."""
        masks: dict[str, list[str]] = collections.defaultdict(list, {OWN: ["*"]})
        for space in doveconf.read(self._machine, doveadm.TIMEOUT).all.below("namespace"):
            if space["inbox"] != "yes":
                masks[space["type"] or "private"].append(f"{space['prefix']}*")
            elif space["prefix"]:
                masks[OWN] = ["INBOX", f"{space['prefix']}*"]
        return masks

    def _count(self, user: str, mask: str) -> int:
        """Return the number of folders that match a pattern, and that exist."""
        status = ["-f", "tab", "mailbox", "status", "-u", user, "uidvalidity", mask]
        return len(doveadm.run(self._machine, *status).splitlines()[1:])

    def _resync(self, user: str, masks: Iterable[str]) -> str:
        """Return the first error that remains."""
        remaining = ""
        for mask in masks:
            for _ in range(ATTEMPTS):
                if not (error := self._fails("force-resync", "-u", user, mask)):
                    break
            remaining = remaining or error
        return remaining

    def _fails(self, *arguments: str) -> str:
        """Run doveadm. If it fails, return its last error, which names the folder."""
        try:
            self._machine.children.run(["doveadm", *arguments], timeout=doveadm.TIMEOUT)
        except ChildFailed as error:
            lines = re.findall(r"(?:Error|Fatal|Panic): (.*)", os.fsdecode(error.stderr))
            return str(lines[-1]) if lines else error.reason
        return ""

    @functools.cached_property
    def _roots(self) -> dict[str, str]:
        """The user of each directory with folders or indexes."""
        if error := self._fails("service", "status"):
            raise errors.Failed(f"Dovecot does not answer: {error}", remedy="see its journal")
        return self._ask_roots(doveadm.list_users(self._machine))

    def _ask_roots(self, users: Iterable[str]) -> dict[str, str]:
        roots = {}
        for kind in ("mailbox", "index"):
            request = ["-f", "tab", "mailbox", "path", "-F", "/dev/stdin", "-t", kind, "INBOX"]
            output = doveadm.run(self._machine, *request, stdin="".join(f"{u}\n" for u in users))
            for user, path in re.findall(r"(?m)^(.+)\t(/.*)$", output):
                roots[os.path.realpath(_INBOX.sub("", path))] = user
        return roots

    def _owner(self, directory: str) -> str:
        """Return the user of a directory, or "". Some user databases cannot list their users."""
        paths = [directory, *map(str, PurePath(directory).parents)]
        guesses = _names_in(directory)
        while not (owners := [self._roots[path] for path in paths if path in self._roots]):
            guess = next(guesses, "")
            if not guess:
                return ""
            if guess not in self._guessed and self._has_directory(guess):
                self._roots.update(self._ask_roots([guess]))
            self._guessed.add(guess)
        return owners[0]

    def _has_directory(self, user: str) -> bool:
        """A static user database accepts any name, and `mailbox path` would make its directory."""
        fields = doveadm.run(self._machine, "user", user)
        paths = re.findall(r"(?m)^(?:home\t|mail_path\t|mail\t\w+:)(/[^:\n]*)", fields)
        return bool(paths) and all(map(os.path.isdir, paths))


def _names_in(directory: str) -> Iterator[str]:
    """Yield the user names that a path such as /var/vmail/example.org/anna/mdbox suggests."""
    parts = list(filter(_USER.fullmatch, directory.split("/")))
    for number, part in enumerate(parts):
        yield from (f"{part}@{domain}" for domain in parts[:number] if "." in domain)
        yield part


def _is_folder(directory: str) -> bool:
    """Return True for an index, and for a Maildir that an MTA delivers to."""
    return bool(_last_change(directory)) or os.path.isdir(f"{directory}/../cur")


def _dbox_format(directory: str) -> str:
    """Return "mdbox", or "dbox" for sdbox, if a directory has such an index; otherwise ""."""
    if os.path.lexists(f"{directory}/{MAP_LOG}"):
        return "mdbox"
    for name in (LOG.removesuffix(".log"), LOG):
        with contextlib.suppress(OSError, ValueError), opened(f"{directory}/{name}") as file:
            if extension := re.search(rb"(m?dbox)-hdr", file.read(1 << 16)):
                return extension[1].decode()
    return ""


def _last_change(directory: str) -> int:
    for name in (LOG, MAP_LOG):
        with contextlib.suppress(OSError):
            return os.lstat(f"{directory}/{name}").st_mtime_ns
    return 0
