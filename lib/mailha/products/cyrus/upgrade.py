# SPDX-License-Identifier: GPL-2.0-or-later
"""Detect mailboxes that the upgrade to Cyrus 3.6 silently drops from the list of mailboxes.

Since 3.6 each mailbox needs a unique id in the list. At the first start, `ctl_cyrusdb -r` reads a
missing id from the mailbox, and drops any mailbox that it cannot open. LMTP then replies "User
unknown", and mail bounces at once (seen from 3.2.6 to 3.6.1).

Such mailboxes are detected before the upgrade, while the old release can still start. As a second
safeguard, the names of all mailboxes are saved in a file in configdirectory. After the start, the
mailbox repair (index_repair.py) checks that they all still exist. The names of any missing
mailboxes stay in that file, so that they are still reported after a failover.
"""

from __future__ import annotations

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
from mailha.products.cyrus.imapd import DATA, METADATA, Imapd, split_domain

FIRST_RELEASE_WITH_IDS = (3, 6)
"""The first release that needs the ids."""

PREPARING_RELEASES = (Version("3.2.10"), Version("3.4.4"))
"""The oldest releases that prepare the list for 3.6. Cyrus's upgrade guide requires one of them to
run before an upgrade from an older release."""

DEBIAN_11_VERSION_PREFIX = "3.2.6-2+deb11u"
"""Debian 11's 3.2.6 package prepares the list from its second update onwards."""

EXPECTED_NAMES_FILE = ".mailha-before-upgrade"
"""The file in configdirectory that names the mailboxes that must exist after the upgrade."""

DROPPED = "the upgrade has dropped it from the list, so its mail bounces"

HEADER = "cyrus.header"
MAX_NAMES = 3

DISK_TIMEOUT = 10.0
"""Timeout for reading or writing the file of mailbox names, in seconds."""

_MAGIC = b"\xa1\x02\x8b\rCyrus mailbox header\n"
_HEADER_LINES = 6
"""The number of lines in cyrus.header: three constant lines, then the id, flags and ACL. Since 3.6,
the last three are combined into one line that begins with "%(".
"""

_MISSING = "is missing"

_ENTRY = re.compile(r"(?:(\d+) (\S+) |%\((?!.*\bT ).*\bP (\S+))")
"""Matches the type and the partition of a mailbox in a pre-3.6 list."""

_TYPES_WITHOUT_MESSAGES = 1 | 2 | 16 | 256
"""The mailbox types without local messages: remote, reserved, deleted and intermediate."""


def upgrades_list(before: Version, installed: Version) -> bool:
    """Return True if running `installed` on data last used by `before` upgrades the list."""
    return before.release < FIRST_RELEASE_WITH_IDS <= installed.release


def caution(before: Version | None, installed: Version) -> str:
    """Return a warning that an intermediate release must run first; "" if none is needed.

    before: the release that ran last, None if it is unknown.
    """
    if before is None:
        if installed.release < FIRST_RELEASE_WITH_IDS:
            return ""
        condition = "if a release older than 3.6 ran last"
    elif not upgrades_list(before, installed) or _prepares_list(before):
        return ""
    else:
        condition = f"and {before} is older"
    return (f"Cyrus 3.2.10, 3.4.4 or Debian's {DEBIAN_11_VERSION_PREFIX}2 must have run on the "
            f"data before {installed}, {condition}: otherwise mailboxes can vanish from the list, "
            "and their mail bounces")


def _prepares_list(release: Version) -> bool:
    """Return True if a release before 3.6 prepares the list for the upgrade."""
    update = re.search(rf"{re.escape(DEBIAN_11_VERSION_PREFIX)}(\d+)", release.text)
    if update:
        return int(update[1]) >= 2
    return any(minimum.release == release.release and not release.older(minimum)
               for minimum in PREPARING_RELEASES)


class MailboxRecord:
    """A mailbox in a pre-3.6 list.

    identified: True if the list contains its unique id.
    """

    def __init__(self, name: str, partition: str, *, identified: bool) -> None:
        self.name = name
        self.partition = partition
        self.identified = identified


def parse(output: str) -> Iterator[MailboxRecord]:
    """Yield the mailboxes in the output of `cyr_dbtool show` for a pre-3.6 list."""
    for line in output.splitlines():
        name, _, value = line.partition("\t")
        entry = _ENTRY.match(value)
        if entry and not name.startswith("$") and not int(entry[1] or 0) & _TYPES_WITHOUT_MESSAGES:
            yield MailboxRecord(name, entry[2] or entry[3],
                                identified=re.search(r"\bI \S", value) is not None)


def check_upgrade(machine: Machine, imapd: Imapd, command: Sequence[str], user: str, timeout: float
                  ) -> None:
    """Save the names of all mailboxes, and refuse an upgrade that would drop one.

    A mailbox passes the check if its directory cannot be located with certainty. A deleted mailbox
    is ignored, because it receives no mail and is only waiting for cyr_expire.

    command: the cyr_dbtool command for this instance.
    user: Cyrus's user.
    timeout: in seconds.

    Raises errors.NotAllowedHere if a mailbox would be dropped, or if that cannot be checked.
    Raises errors.Failed if the names cannot be saved.
    """
    path = next((use.path for use in imapd.uses if use.key == "mboxlist_db_path"),
                f"{imapd.directory}/mailboxes.db")

    def database_type() -> bytes:
        try:
            with open(machine.root + path, "rb") as file:
                header = file.read(32)
        except FileNotFoundError:
            return b""
        for name in (b"skiplist", b"twoskip"):
            if name in header:
                return name
        return imapd.value("mboxlist_db", "twoskip").encode()

    def check_mailboxes() -> bytes:
        return pickle.dumps(_predict_dropped(machine.root, imapd, mailboxes, user))

    deleted_prefix = imapd.value("deletedprefix", "DELETED") + "."
    try:
        backend = paths.access_in_child(machine, path, database_type, timeout / 4).decode()
        if not backend:
            return      # without a list, no mailbox can be dropped from it
        output = machine.children.run(
            [*command, path, backend, "show"], environment={**ENVIRONMENT, "CYRUS_USER": user},
            timeout=timeout / 2).stdout.decode("utf-8", "replace")
        mailboxes = [mailbox for mailbox in parse(output)
                     if not split_domain(mailbox.name)[1].startswith(deleted_prefix)]
        lost: dict[str, str] = pickle.loads(
            paths.access_in_child(machine, path, check_mailboxes, timeout))
    except errors.Failed as error:
        raise errors.NotAllowedHere(
            f"cannot check whether the upgrade drops mailboxes: cannot read {path} or its "
            f"mailboxes: {error.reason}",
            remedy="correct the cause, or raise the start timeout for a slow disk; the previous "
                   "release can still start") from None
    if lost:
        names = list(lost)
        more = f" and {len(lost) - MAX_NAMES} more" if len(lost) > MAX_NAMES else ""
        raise errors.NotAllowedHere(
            f"the upgrade would drop the mailbox {', '.join(names[:MAX_NAMES])}{more}: Cyrus "
            f"cannot open it ({lost[names[0]]})",
            remedy="start the previous release, on the other node or after downgrading this one; "
                   "then correct the mailbox's owner, run 'reconstruct' on it, or delete it, and "
                   "try again")
    save_expected_mailboxes(machine, imapd, [mailbox.name for mailbox in mailboxes])


# The names from before the upgrade

def save_expected_mailboxes(machine: Machine, imapd: Imapd, names: Sequence[str]) -> None:
    """Save which mailboxes must be in the list; [] removes the file. Raises errors.Failed."""
    path = f"{imapd.directory}/{EXPECTED_NAMES_FILE}"

    def write() -> bytes:
        if names:
            write_atomic(machine.root + path, pack(names), 0o600)
        elif os.path.lexists(machine.root + path):
            os.unlink(machine.root + path)
        return b""

    try:
        paths.access_in_child(machine, path, write, DISK_TIMEOUT)
    except ChildFailed as error:
        raise errors.Failed(f"cannot write {path}: {error.reason}",
                            remedy="check whether its disk is full or read-only") from None


def find_dropped(machine: Machine, imapd: Imapd, names: Sequence[str]) -> list[str]:
    """Return the expected mailboxes that are missing from the current names.

    Raises errors.Failed.
    """
    path = f"{imapd.directory}/{EXPECTED_NAMES_FILE}"

    def read() -> bytes:
        try:
            with open(machine.root + path, "rb") as file:
                return pickle.dumps(unpack(file.read()))
        except (FileNotFoundError, ValueError):
            return pickle.dumps([])

    before: list[str] = pickle.loads(paths.access_in_child(machine, path, read, DISK_TIMEOUT))
    return sorted(set(before) - set(names))


# Mailboxes that Cyrus cannot open

def _predict_dropped(root: str, imapd: Imapd, mailboxes: Sequence[MailboxRecord],
                     user: str) -> dict[str, str]:
    """Return the mailboxes that the upgrade would drop, each with the reason.

    Call this in a child process, because it switches to Cyrus's user.

    The spool may use a layout that this module does not recognise. So a mailbox is checked only if
    the directory of at least one similar mailbox was found: one in the same partition that also
    has, or also lacks, a domain.
    """
    directories_by_mailbox = {mailbox: _directories(root, imapd, mailbox) for mailbox in mailboxes}
    known_layouts = {(mailbox.partition, "!" in mailbox.name)
                     for mailbox, directories in directories_by_mailbox.items() if directories}
    files.switch_user(user)
    reasons = {mailbox.name: _mailbox_problem(directories)
               for mailbox, directories in directories_by_mailbox.items()
               if not mailbox.identified
               and (mailbox.partition, "!" in mailbox.name) in known_layouts}
    return {name: reason for name, reason in reasons.items() if reason}


def _directories(root: str, imapd: Imapd, mailbox: MailboxRecord) -> list[str]:
    """Return the existing directories of a mailbox.

    With hashimapspool, there is a one-character directory between the partition and the name.
    """
    domain, local = split_domain(mailbox.name)
    relative = glob.escape(local.replace(".", "/"))
    patterns = [f"domain/{glob.escape(domain)}/{relative}",
                f"domain/?/{glob.escape(domain)}/?/{relative}"] \
        if domain else [relative, f"?/{relative}"]
    return [place for use in imapd.uses
            if use.purpose in (DATA, METADATA) and use.partition == mailbox.partition
            for pattern in patterns
            for place in glob.glob(f"{glob.escape(root + use.path)}/{pattern}")]


def _mailbox_problem(places: Sequence[str]) -> str:
    """Return why Cyrus cannot open the mailbox with these directories, "" if it can.

    The header and the index may each be in the partition or in its metapartition.
    """
    if not places:
        return "it has no directory"
    for name, flags, is_valid in ((HEADER, os.O_RDONLY, _is_header),
                                  (index.NAME, os.O_RDWR, index.can_open)):
        problems = [_file_problem(f"{place}/{name}", flags, is_valid) for place in places]
        if all(problems):
            return next((f"{place}/{name} {problem}" for place, problem in zip(places, problems)
                         if problem != _MISSING), f"its {name} {_MISSING}")
    return ""


def _file_problem(path: str, flags: int, is_valid: Callable[[int], bool]) -> str:
    """Open a file as Cyrus does. Return what is wrong with it, "" if nothing is."""
    try:
        descriptor = os.open(path, flags | os.O_NONBLOCK | os.O_CLOEXEC)
    except FileNotFoundError:
        return _MISSING
    except PermissionError:
        return "has the wrong owner or mode"
    try:
        return "" if is_valid(descriptor) else "is damaged"
    finally:
        os.close(descriptor)


def _is_header(descriptor: int) -> bool:
    """Return True if a cyrus.header has all its lines."""
    content = os.pread(descriptor, os.fstat(descriptor).st_size, 0)
    return content.startswith(_MAGIC) and (content.count(b"\n") >= _HEADER_LINES
                                           or b"\n%(" in content)
