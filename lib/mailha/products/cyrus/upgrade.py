# SPDX-License-Identifier: GPL-2.0-or-later
"""The upgrade to Cyrus 3.6, which drops mailboxes from their list and ends well.

Since 3.6 each mailbox needs an identifier in the list. At the first start `ctl_cyrusdb -r` takes a
missing one from the mailbox itself, and drops a mailbox that it cannot open. LMTP then says "User
unknown", and letters bounce at once (seen from 3.2.6 to 3.6.1).

Such a mailbox is found before, while the release from before can still start. And the names are
written down with the data: after the start the mending of mailboxes looks whether all of them are
there. Those that are not stay written down, so that every node reports them.
"""

from __future__ import annotations

import contextlib
import glob
import os
import pickle
import re
from typing import Callable, Iterator, Sequence

from mailha.common import errors
from mailha.node import paths
from mailha.node.commands import ENVIRONMENT, ChildFailed
from mailha.node.files import pack, unpack, write_atomic
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.products.cyrus import files, index
from mailha.products.cyrus.imapd import DATA, METADATA, Imapd

RELEASE = (3, 6)
"""The first one with such a list."""

FIT = (Version("3.2.10"), Version("3.4.4"))
"""The oldest ones that put all in order for it when they run. Who comes from an older one is to run
one of them before, says Cyrus's own guide."""

DEBIAN = "3.2.6-2+deb11u"
"""Debian 11 has that in the second update of its 3.2.6."""

NAME = ".mailha-before-upgrade"
"""In configdirectory: the names of the mailboxes that have to be there after the upgrade."""

DROPPED = "the upgrade has dropped it from the list, so its letters bounce"

HEADER = "cyrus.header"
MOST_NAMES = 3

DISK_TIMEOUT = 10.0
"""Seconds for the file with the names."""

_MAGIC = b"\xa1\x02\x8b\rCyrus mailbox header\n"
_HEADER_LINES = 6
"""Three lines that are always the same, then identifier, flags and rights. Since 3.6 these are one
line that begins with "%("."""

_MISSING = "is missing"

_ENTRY = re.compile(r"(?:(\d+) (\S+) |%\((?!.*\bT ).*\bP (\S+))")
"""What a list from before 3.6 says of a mailbox: its kind and its partition."""

_NOT_HERE = 1 | 2 | 16 | 256
"""Kinds without letters here: remote, reserved, deleted, and mere names above others."""


def concerns(before: Version, installed: Version) -> bool:
    """Tell whether the list is upgraded when this release starts after that one."""
    return before.release < RELEASE <= installed.release


def caution(before: Version | None, installed: Version) -> str:
    """Return which release must have run before, "" if the step is as Cyrus wants it.

    before: what ran last, None if that is not known.
    """
    if before is None:
        if installed.release < RELEASE:
            return ""
        told = "if an older release than 3.6 ran last"
    elif not concerns(before, installed) or _is_fit(before):
        return ""
    else:
        told = f"and {before} is older"
    return (f"before {installed}, Cyrus 3.2.10, 3.4.4 or Debian's {DEBIAN}2 must have run on the "
            f"data, {told}: else mailboxes can vanish from the list, and their letters bounce")


def _is_fit(release: Version) -> bool:
    """Tell whether a release before 3.6 puts the list in order."""
    update = re.search(rf"{re.escape(DEBIAN)}(\d+)", release.text)
    if update:
        return int(update[1]) >= 2
    return any(each.release == release.release and not release.older(each) for each in FIT)


class MailboxRecord:
    """A mailbox in a list from before 3.6. identified: whether its identifier is there."""

    def __init__(self, name: str, partition: str, *, identified: bool) -> None:
        self.name = name
        self.partition = partition
        self.identified = identified


def parse(shown: str) -> Iterator[MailboxRecord]:
    """Yield the mailboxes in what `cyr_dbtool show` prints of a list from before 3.6."""
    for line in shown.splitlines():
        name, _, value = line.partition("\t")
        entry = _ENTRY.match(value)
        if entry and not name.startswith("$") and not int(entry[1] or 0) & _NOT_HERE:
            yield MailboxRecord(name, entry[2] or entry[3],
                                identified=re.search(r"\bI \S", value) is not None)


def examine(machine: Machine, imapd: Imapd, command: Sequence[str], user: str, timeout: float
            ) -> None:
    """Write down which mailboxes there are, and refuse an upgrade that would drop one.

    command: cyr_dbtool for this instance. user: of Cyrus. timeout: seconds. Raises
    errors.NotAllowedHere with the names, and errors.Failed where the list cannot be read. A mailbox
    whose place is not certain counts as good. One that was deleted does not count: it waits for
    cyr_expire, and gets no letters.
    """
    path = next((use.path for use in imapd.uses if use.key == "mboxlist_db_path"),
                f"{imapd.directory}/mailboxes.db")

    def kind() -> bytes:
        with open(machine.root + path, "rb") as file:
            return b"skiplist" if b"skiplist" in file.read(32) else b"twoskip"

    def look_at_mailboxes() -> bytes:
        return pickle.dumps(_lost(machine.root, imapd, found, user))

    deleted = imapd.value("deletedprefix", "DELETED") + "."
    try:
        form = paths.touch(machine, path, kind, timeout / 4).decode()
        shown = machine.children.run(
            [*command, path, form, "show"], environment={**ENVIRONMENT, "CYRUS_USER": user},
            timeout=timeout / 2).stdout.decode("utf-8", "replace")
        found = [each for each in parse(shown)
                 if not each.name.rpartition("!")[2].startswith(deleted)]
        # First, so that the names are compared also where the time is too short for the rest.
        expect(machine, imapd, [each.name for each in found])
        lost: dict[str, str] = pickle.loads(paths.touch(machine, path, look_at_mailboxes, timeout))
    except ChildFailed as error:
        raise errors.Failed(f"cannot read {path}: {error.reason}") from None
    if lost:
        with contextlib.suppress(errors.Failed):        # the refusal must not become a warning
            expect(machine, imapd, [])
        names = list(lost)
        more = f" and {len(lost) - MOST_NAMES} more" if len(lost) > MOST_NAMES else ""
        raise errors.NotAllowedHere(
            f"the upgrade would drop the mailbox {', '.join(names[:MOST_NAMES])}{more}: Cyrus "
            f"cannot open it ({lost[names[0]]})", remedy="start the release from before, on the "
            "other node or after a downgrade of this one; there correct the owner, run "
            "'reconstruct' for it or delete it, and try again")


# The names from before

def expect(machine: Machine, imapd: Imapd, names: Sequence[str]) -> None:
    """Write down which mailboxes have to be in the list, or that none has. Raises errors.Failed."""
    path = f"{imapd.directory}/{NAME}"

    def write() -> bytes:
        if names:
            write_atomic(machine.root + path, pack(names), 0o600)
        elif os.path.lexists(machine.root + path):
            os.unlink(machine.root + path)
        return b""

    try:
        paths.touch(machine, path, write, DISK_TIMEOUT)
    except ChildFailed as error:
        raise errors.Failed(f"cannot write {path}: {error.reason}",
                            remedy="see whether its disk is full or read-only") from None


def dropped(machine: Machine, imapd: Imapd, names: Sequence[str]) -> list[str]:
    """Return the mailboxes that are expected and not among these names, which are now's.

    Raises errors.Failed.
    """
    path = f"{imapd.directory}/{NAME}"

    def read() -> bytes:
        try:
            with open(machine.root + path, "rb") as file:
                return pickle.dumps(unpack(file.read()))
        except (FileNotFoundError, ValueError):
            return pickle.dumps([])

    before: list[str] = pickle.loads(paths.touch(machine, path, read, DISK_TIMEOUT))
    return sorted(set(before) - set(names))


# What Cyrus cannot open

def _lost(root: str, imapd: Imapd, mailboxes: Sequence[MailboxRecord], user: str) -> dict[str, str]:
    """Return the mailboxes that the upgrade would drop, each with the reason.

    To be called in a child, which becomes the user of Cyrus. A directory counts as missing only
    where that of a similar mailbox was found: else they may all lie in a way that is unknown here.
    """
    places = {each: _places(root, imapd, each) for each in mailboxes}
    known = {(each.partition, "!" in each.name) for each, found in places.items() if found}
    files.become(user)
    reasons = {each.name: _complaint(found) for each, found in places.items()
               if not each.identified and (each.partition, "!" in each.name) in known}
    return {name: reason for name, reason in reasons.items() if reason}


def _places(root: str, imapd: Imapd, mailbox: MailboxRecord) -> list[str]:
    """Return the directories of a mailbox that are there.

    Between partition and name there may be one letter, by which Cyrus spreads them (hashimapspool).
    """
    domain, at, local = mailbox.name.rpartition("!")
    way = glob.escape(local.replace(".", "/"))
    ways = [f"domain/{glob.escape(domain)}/{way}", f"domain/?/{glob.escape(domain)}/?/{way}"] \
        if at else [way, f"?/{way}"]
    return [place for use in imapd.uses
            if use.purpose in (DATA, METADATA) and use.partition == mailbox.partition
            for each in ways for place in glob.glob(f"{glob.escape(root + use.path)}/{each}")]


def _complaint(places: Sequence[str]) -> str:
    """Return why Cyrus cannot open the mailbox with these directories, "" if it can.

    Header and index may each lie in the partition or in its metapartition.
    """
    if not places:
        return "it has no directory"
    for name, flags, is_whole in ((HEADER, os.O_RDONLY, _is_header),
                                  (index.NAME, os.O_RDWR, index.opens)):
        found = [_file_complaint(f"{place}/{name}", flags, is_whole) for place in places]
        if all(found):
            return next((f"{place}/{name} {each}" for place, each in zip(places, found)
                         if each != _MISSING), f"its {name} {_MISSING}")
    return ""


def _file_complaint(path: str, flags: int, is_whole: Callable[[int], bool]) -> str:
    """Return what is wrong with a file that is opened as Cyrus does it, "" if nothing."""
    try:
        descriptor = os.open(path, flags | os.O_NONBLOCK | os.O_CLOEXEC)
    except FileNotFoundError:
        return _MISSING
    except PermissionError:
        return "has the wrong owner or mode"
    try:
        return "" if is_whole(descriptor) else "is damaged"
    finally:
        os.close(descriptor)


def _is_header(descriptor: int) -> bool:
    """Tell whether a cyrus.header has all its lines."""
    content = os.pread(descriptor, os.fstat(descriptor).st_size, 0)
    return content.startswith(_MAGIC) and (content.count(b"\n") >= _HEADER_LINES
                                           or b"\n%(" in content)
