# SPDX-License-Identifier: GPL-2.0-or-later
"""Open the mailboxes that a power cut has closed (see index), while Cyrus serves all others.

The head of the index is corrected under Cyrus's own lock. Then reconstruct, for this one mailbox,
corrects its counters: flags, UIDs and UIDVALIDITY stay. Without the first step reconstruct makes a
new index: every letter is unread, and every client downloads everything again.

reconstruct forgets each letter whose file it does not find, and a disk with old letters that is not
mounted is enough for that. So a mailbox is only touched where all disks are mounted and each of its
letters has its file. And a copy is kept before: hard links to the letters, copies of the rest.
"""

from __future__ import annotations

import calendar
import os
import re
import shutil
import time
from typing import Callable, Iterator, NamedTuple, Sequence
from urllib.parse import quote, unquote

from mailha.cluster import cib, disks
from mailha.common import errors
from mailha.node import mounts
from mailha.node.machine import Machine
from mailha.products.cyrus import damaged_mailboxes, index, mailboxes, upgrade
from mailha.products.cyrus.imapd import ARCHIVE
from mailha.products.cyrus.index import LockedIndex
from mailha.products.cyrus.mailboxes import Mailbox, MailboxList
from mailha.products.product import MailboxState
from mailha.services import contents, managers
from mailha.services.service import Service

COPIES = ".mailha-mended"
"""In each partition: the copies. A hard link cannot leave its file system."""

KEPT_FOR = 14 * 86400.0
"""Promise: seconds for which the copy of a mailbox is kept."""

CIB_TIMEOUT = 3.0
"""Seconds for the configuration of the cluster."""

CHECK_TIMEOUT = 8.0
"""Seconds that 'mailha check' has. 20,000 mailboxes take 1.5 s of a core, and longer from disk."""

REPORTS = 5.0
RECENT = 300.0
"""Seconds between two looks at the log for a mailbox that somebody needs, and how far back."""

_FORM = "%Y-%m-%dT%H:%M:%SZ"
_BEGUN = ".begun"
_LETTER = re.compile(r"([0-9]+)\.$")
_REPORTED = re.compile(r"refreshing index (?:failed: .*?mailbox=<(.+?)>|for (.+?):)")


class NotMended(errors.Failed):
    """A closed mailbox that may not be mended as things are."""


class MendedCopy(NamedTuple):
    """The copy of a mailbox from before it was mended. when: seconds since 1970.

    begun: whether the mending was stopped before its end.
    """

    name: str
    when: float
    path: str
    begun: bool


class Mending:
    """One look at all mailboxes of a Cyrus that runs on this node.

    resource, service: it, as its start has recorded it. known: its list of mailboxes. tell: prints
    a line for the administrator.
    """

    def __init__(self, machine: Machine, resource: str, service: Service, known: MailboxList,
                 tell: Callable[[str], None]) -> None:
        self._machine = machine
        self._resource = resource
        self._unit = service.unit
        self._list = known
        self._tell = tell
        self._begin = machine.clock.wall()
        self._last_report = -REPORTS
        self._mount_points: list[str] | None = None

    def run(self) -> dict[str, str]:
        """Mend what is closed; return why the others stay so, by directory.

        A mailbox that an upgrade has dropped is among them, by its name: it has no directory.
        Raises errors.Failed if the list of mailboxes cannot be read.
        """
        listed = self._list.listed()
        refused = self._dropped(listed)
        names = [self._list.external(each) for each in listed]
        for copy in copies(self._machine, self._list.partitions()):
            if copy.begun:
                for directory in self._list.directories([copy.name]):
                    self._try(Mailbox(copy.name, directory), refused, copy)
        for directory in self._in_order(self._list.indexes(names)):
            if directory not in refused and index.is_closed(f"{directory}/{index.NAME}"):
                found = self._list.mailbox(directory, names)
                if found is not None:       # else it was deleted or renamed meanwhile
                    self._try(found, refused)
        damaged_mailboxes.remember(self._machine, self._resource, refused)
        return refused

    def _dropped(self, listed: Sequence[str]) -> dict[str, str]:
        """Return a sentence for each mailbox that an upgrade has dropped, by its name."""
        gone = upgrade.dropped(self._machine, self._list.imapd, listed)
        found = {each: f"{self._list.external(each)}: {upgrade.DROPPED}" for each in gone}
        for why in found.values():
            self._tell(why)
        try:
            # Only these are looked for the next time: users may delete the others.
            upgrade.expect(self._machine, self._list.imapd, gone)
        except errors.Failed as error:
            self._tell(str(error))
        return found

    def _in_order(self, directories: Sequence[str]) -> Iterator[str]:
        """Yield all directories: first what Cyrus has refused somebody, then what changed last."""
        changed = []
        for each in directories:
            yield from self._reported()
            changed.append((_changed(each), each))
        for _, each in sorted(changed, reverse=True):
            yield from self._reported()
            yield each

    def _reported(self) -> list[str]:
        """Return the mailboxes that Cyrus says it cannot open, if its log was not read just now."""
        now = self._machine.clock.monotonic()
        if now < self._last_report + REPORTS:
            return []
        self._last_report = now
        said = managers.lines(self._machine, self._unit, self._begin - RECENT, "err")
        found = [match[1] or match[2] for match in map(_REPORTED.search, said) if match]
        names = [self._list.external(name) for name in dict.fromkeys(found)]
        return self._list.directories(names) if names else []

    def _try(self, mailbox: Mailbox, refused: dict[str, str], copy: MendedCopy | None = None
             ) -> None:
        """Mend one mailbox, or add to the refused why not."""
        try:
            self._mend(mailbox, copy)
        except (errors.MailhaError, OSError) as error:
            refused[mailbox.directory] = f"{mailbox.name}: {error}"
            self._tell(f"{mailbox.name} is closed, and cannot be mended: {error}")

    def _mend(self, mailbox: Mailbox, copy: MendedCopy | None) -> None:
        """Mend a mailbox that is closed, or whose mending was stopped.

        Raises errors.MailhaError and OSError; it stays as it is then.
        """
        if set(mailbox.name) & set("*%"):
            raise NotMended("for reconstruct its name means other mailboxes, too",
                            remedy="rename it, or restore it from a backup")
        with LockedIndex(f"{mailbox.directory}/{index.NAME}") as locked:
            is_closed = locked.closed()
            if not is_closed and copy is None:
                return
            self._require_disks()
            places = self._places(mailbox)
            _require_letters(locked.letters(), places)
            if is_closed:
                if copy is not None:
                    shutil.rmtree(copy.path)
                copy = self._keep(mailbox, places)
                locked.correct()
        assert copy is not None
        for line in self._list.run("reconstruct", "--", mailbox.name).splitlines():
            if line != mailbox.name:
                self._tell(f"reconstruct: {line}")
        kept = copy.path[:-len(_BEGUN)]
        os.rename(copy.path, kept)
        self._tell(f"{mailbox.name} was closed by a power cut, and is open again; a copy from "
                   f"before is kept for 14 days in {kept}")

    def _require_disks(self) -> None:
        """Raise NotMended unless everything is mounted that belongs to a partition."""
        if self._mount_points is None:
            self._mount_points = _mount_points(self._machine)
        table = mounts.mounts(self._machine)
        partitions = self._list.partitions()
        for place in self._mount_points:
            if any(mounts.overlap(place, each) for each in partitions) \
                    and table.find(place).mount_point != place:
                raise NotMended(f"{place} is not mounted, and letters may be there",
                                remedy="mount it")

    def _places(self, mailbox: Mailbox) -> list[str]:
        """Return the directories with the letters of a mailbox. Raises errors.Failed.

        One for old letters is only there when a letter has become old.
        """
        kinds = ["-D"]
        if any(use.purpose == ARCHIVE for use in self._list.imapd.uses):
            kinds.append("-A")
        found = [self._list.directories([mailbox.name], kind) for kind in kinds]
        if not all(found):
            raise NotMended("Cyrus does not say where its letters are", remedy="mend it by hand")
        return [directory for each in found for directory in each if os.path.isdir(directory)]

    def _keep(self, mailbox: Mailbox, places: Sequence[str]) -> MendedCopy:
        """Copy a mailbox: its letters as hard links, what Cyrus changes as it is now."""
        now = self._machine.clock.wall()
        name = f"{time.strftime(_FORM, time.gmtime(now))} {quote(mailbox.name, safe=' @')[:200]}"
        first = ""
        for directory in dict.fromkeys([mailbox.directory, *places]):
            partition = max((each for each in self._list.partitions()
                             if mounts.is_at_or_below(directory, each)), key=len)
            copy = f"{partition}/{COPIES}/{name}{_BEGUN if not first else ''}"
            first = first or copy
            os.makedirs(copy, 0o700, exist_ok=True)
            with os.scandir(directory) as entries:
                for entry in entries:
                    if _LETTER.match(entry.name):
                        os.link(entry.path, f"{copy}/{entry.name}")
                    elif entry.is_file(follow_symlinks=False):
                        shutil.copy2(entry.path, f"{copy}/{entry.name}")
                        found = entry.stat()
                        os.chown(f"{copy}/{entry.name}", found.st_uid, found.st_gid)
        return MendedCopy(mailbox.name, now, first, True)


def _require_letters(letters: Sequence[int], places: Sequence[str]) -> None:
    """Raise NotMended unless each letter has its file in one of the directories."""
    there = set()
    for directory in places:
        there |= {int(match[1]) for match in map(_LETTER.match, os.listdir(directory)) if match}
    missing = [uid for uid in letters if uid not in there]
    if missing:
        raise NotMended(f"{len(missing)} of its {len(letters)} letters have no file in "
                        f"{' and '.join(places)}, and reconstruct would forget them",
                        remedy="see whether all disks are mounted, or restore it from a backup")


def _mount_points(machine: Machine) -> list[str]:
    """Return where the cluster, or this node by its fstab, mounts a disk."""
    found = contents.directories(machine)
    try:
        known = cib.read(machine, CIB_TIMEOUT)
        found += [each.value("directory") for each in disks.filesystems(known)]
    except errors.MailhaError:
        pass                # without a cluster there is the fstab
    try:
        lines = machine.files.read("/etc/fstab").decode("utf-8", "replace").splitlines()
        found += [fields[1] for fields in (line.partition("#")[0].split() for line in lines)
                  if len(fields) > 2]
    except OSError:
        pass
    return [each.rstrip("/") for each in found if each.startswith("/") and each != "/"]


def _changed(directory: str) -> float:
    """Return when the index in a directory was changed last, 0 if there is none."""
    try:
        return os.stat(f"{directory}/{index.NAME}").st_mtime
    except OSError:
        return 0.0


def report_unusable(machine: Machine, mailbox_list: MailboxList, report: Callable[[str], None],
                    timeout: float) -> list[str]:
    """Report each mailbox that cannot be opened, and change nothing.

    Return the names of the dropped mailboxes and the directories of the damaged ones.
    """
    listed = mailbox_list.listed()
    names = [mailbox_list.external(name) for name in listed]
    dropped = upgrade.dropped(machine, mailbox_list.imapd, listed)
    for name in dropped:
        report(f"{mailbox_list.external(name)}: {upgrade.DROPPED}")
    damaged, _ = damaged_mailboxes.look(machine, mailbox_list.indexes(names), timeout)
    for directory in damaged:
        mailbox = mailbox_list.mailbox(directory, names)
        report(mailbox.name if mailbox else directory)
    return dropped + damaged


def states(machine: Machine, known: cib.Cib, agent: str, unknown: list[str]
           ) -> dict[str, MailboxState]:
    """Return the state of the mailboxes of each resource of an agent that runs a Cyrus here.

    unknown: gets what could not be found out.
    """
    found: dict[str, MailboxState] = {}
    for name in (each.identifier for each in cib.every(known) if each.agent == agent):
        try:
            its = _state(machine, name)
        except errors.MailhaError as error:
            unknown.append(f"whether mailboxes of '{name}' are closed: {error}")
            continue
        if its is not None:
            found[name] = its
    return found


def _state(machine: Machine, resource: str) -> MailboxState | None:
    """Return which mailboxes are closed, mended and dropped; None if none of them are here.

    Where there are too many to look at now, those of the last mending count for the rest. Raises
    errors.Failed, also if there was none.
    """
    service = mailboxes.running(machine, resource)
    if service is None:
        return None
    end = machine.clock.monotonic() + CHECK_TIMEOUT
    known = MailboxList(machine, service, CHECK_TIMEOUT)
    left = damaged_mailboxes.remembered(machine, resource)
    listed = known.listed()
    names = [known.external(each) for each in listed]
    directories = known.indexes(names)
    found, number = damaged_mailboxes.look(machine,
                                           [*filter(os.path.isabs, left or ()), *directories],
                                           max(1.0, end - machine.clock.monotonic()))
    if number < len(directories) and left is None:
        raise errors.Failed(f"there was time for {number} of {len(directories)}",
                            remedy=f"mailha mailboxes {resource}")
    kept = copies(machine, known.partitions())
    return MailboxState(
        [getattr(known.mailbox(each, names), "name", each) for each in dict.fromkeys(found)],
        list(dict.fromkeys(each.name for each in kept if not each.begun)),
        [known.external(each) for each in upgrade.dropped(machine, known.imapd, listed)])


def forget_dropped(machine: Machine, resource: str, known: MailboxList) -> list[str]:
    """End the report of mailboxes that an upgrade has dropped, and return their names.

    Raises errors.Failed.
    """
    gone = upgrade.dropped(machine, known.imapd, known.listed())
    upgrade.expect(machine, known.imapd, [])
    left = damaged_mailboxes.remembered(machine, resource)
    if left:
        damaged_mailboxes.remember(machine, resource, {place: why for place, why in left.items()
                                                       if os.path.isabs(place)})
    return [known.external(each) for each in gone]


# The copies

def copies(machine: Machine, partitions: Sequence[str]) -> list[MendedCopy]:
    """Return the copies that are kept, the newest first. One of several partitions counts once."""
    found: dict[str, MendedCopy] = {}
    for partition in partitions:
        directory = f"{partition}/{COPIES}"
        for entry in machine.files.names(directory):
            moment, _, name = entry.partition(" ")
            begun = name.endswith(_BEGUN)
            name = name[:-len(_BEGUN)] if begun else name
            try:
                when = float(calendar.timegm(time.strptime(moment, _FORM)))
            except ValueError:
                continue
            if f"{moment} {name}" not in found or begun:
                found[f"{moment} {name}"] = MendedCopy(unquote(name), when,
                                                       f"{directory}/{entry}", begun)
    return sorted(found.values(), key=lambda each: each.when, reverse=True)


def remove_old(machine: Machine, partitions: Sequence[str]) -> float:
    """Remove the copies whose time is over; return seconds until that of the next one, or 0."""
    left = []
    for partition in partitions:
        for copy in copies(machine, [partition]):
            end = copy.when + KEPT_FOR - machine.clock.wall()
            if end <= 0:
                shutil.rmtree(copy.path, ignore_errors=True)
            else:
                left.append(end)
    return min(left, default=0.0)


def expire_copies(machine: Machine, partitions: Sequence[str]) -> None:
    """Remove each copy when it expires. Return when no copy is left."""
    while True:
        seconds = remove_old(machine, partitions)
        if not seconds:
            return
        machine.clock.sleep(seconds + 1)
