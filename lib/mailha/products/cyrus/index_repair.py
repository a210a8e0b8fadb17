# SPDX-License-Identifier: GPL-2.0-or-later
"""Repair the mailboxes damaged by a power cut (see index.py), while Cyrus serves the others.

First the index header is corrected under Cyrus's lock. Then reconstruct is run on that mailbox to
correct its counters. Flags, UIDs and UIDVALIDITY are kept. Without the first step, reconstruct
would create a new index: every message would become unread, and every client would download
everything again.

reconstruct drops any message whose file it cannot find, for example one on an unmounted archive
disk. A mailbox is therefore repaired only if all disks are mounted and every message file exists.
Before the repair, the mailbox is copied as a precaution. The copy consists of hard links to the
messages and real copies of the other files.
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
from mailha.node import labels, mounts
from mailha.node.machine import Machine
from mailha.products.cyrus import damaged_mailboxes, index, mailboxes, upgrade
from mailha.products.cyrus.imapd import ARCHIVE
from mailha.products.cyrus.index import LockedIndex
from mailha.products.cyrus.mailboxes import Mailbox, MailboxList
from mailha.products.product import MailboxState
from mailha.services import contents, managers
from mailha.services.service import Service

COPIES = ".mailha-mended"
"""The directory for the copies. Each partition needs its own, because hard links are used."""

COPY_LIFETIME = 14 * 86400.0
"""Guarantee: the copy of a mailbox is kept for this many seconds."""

CIB_TIMEOUT = 3.0
"""Timeout for reading the cluster configuration, in seconds."""

CHECK_TIMEOUT = 8.0
"""Time limit for 'mailha check', in seconds. Checking 20,000 mailboxes takes 1.5 s of CPU time,
and longer if they are not cached.
"""

LOG_SEARCH_INTERVAL = 5.0
"""Seconds between searches of Cyrus's log for mailboxes that users cannot open."""

LOG_LOOKBACK = 300.0
"""The search of the log starts this many seconds before the repair began."""

_TIME_FORMAT = "%Y-%m-%dT%H:%M:%SZ"
_UNFINISHED_SUFFIX = ".begun"
_MESSAGE_FILE = re.compile(r"([0-9]+)\.$")
_LOGGED_MAILBOX = re.compile(r"refreshing index (?:failed: .*?mailbox=<(.+?)>|for (.+?):)")


class NotRepairable(errors.Failed):
    """A damaged mailbox cannot be repaired safely in its current state."""


class RepairCopy(NamedTuple):
    """A copy of a mailbox, made before it was repaired.

    when: the time of the copy, in seconds since 1970.
    begun: True if the repair has begun but not finished. In a copy from an earlier run, this means
        that the repair was interrupted.
    """

    name: str
    when: float
    path: str
    begun: bool


class MailboxRepair:
    """One repair run over all mailboxes of a Cyrus instance running on this node.

    service: that instance, as recorded when the resource was started.
    report: a function that prints a line for the administrator.
    """

    def __init__(self, machine: Machine, resource: str, service: Service, mailbox_list: MailboxList,
                 report: Callable[[str], None]) -> None:
        self._machine = machine
        self._resource = resource
        self._unit = service.unit
        self._list = mailbox_list
        self._report = report
        self._begin = machine.clock.wall()
        self._last_log_search = -LOG_SEARCH_INTERVAL
        self._mount_points: list[str] | None = None

    def run(self) -> dict[str, str]:
        """Repair the damaged mailboxes. Return the reason for each one that remains unusable.

        The key is the directory, or the name if an upgrade has dropped the mailbox.

        Raises errors.Failed if the list of mailboxes cannot be read.
        """
        listed = self._list.listed()
        unrepaired = self._dropped(listed)
        names = [self._list.external(name) for name in listed]
        for copy in copies(self._machine, self._list.partitions()):
            if copy.begun:
                for directory in self._list.directories([copy.name]):
                    self._try_repair(Mailbox(copy.name, directory), unrepaired, copy)
        for directory in self._by_urgency(self._list.indexes(names)):
            if directory not in unrepaired and index.is_damaged(f"{directory}/{index.NAME}"):
                mailbox = self._list.mailbox(directory, names)
                if mailbox is not None:       # otherwise it has since been deleted or renamed
                    self._try_repair(mailbox, unrepaired)
        damaged_mailboxes.save_unrepaired(self._machine, self._resource, unrepaired)
        return unrepaired

    def _dropped(self, listed: Sequence[str]) -> dict[str, str]:
        """Return a message for each mailbox that an upgrade has dropped, by its name."""
        dropped = upgrade.find_dropped(self._machine, self._list.imapd, listed)
        reasons = {name: f"{self._list.external(name)}: {upgrade.DROPPED}" for name in dropped}
        for reason in reasons.values():
            self._report(reason)
        try:
            # From now on, watch only for the dropped mailboxes. Otherwise a mailbox that a user
            # deletes later would also be reported as dropped.
            upgrade.save_expected_mailboxes(self._machine, self._list.imapd, dropped)
        except errors.Failed as error:
            self._report(str(error))
        return reasons

    def _by_urgency(self, directories: Sequence[str]) -> Iterator[str]:
        """Yield all directories, the most urgent first. A directory may be yielded more than once.

        Mailboxes in Cyrus's error log come first, because a user is waiting for them. The others
        follow, starting with the most recently changed.
        """
        changed = []
        for directory in directories:
            yield from self._logged_directories()
            changed.append((_index_change_time(directory), directory))
        for _, directory in sorted(changed, reverse=True):
            yield from self._logged_directories()
            yield directory

    def _logged_directories(self) -> list[str]:
        """Return the directories of the mailboxes in Cyrus's error log.

        Return [] if the last search was less than LOG_SEARCH_INTERVAL seconds ago.
        """
        now = self._machine.clock.monotonic()
        if now < self._last_log_search + LOG_SEARCH_INTERVAL:
            return []
        self._last_log_search = now
        lines = managers.journal_lines(self._machine, self._unit, self._begin - LOG_LOOKBACK, "err")
        reported = [match[1] or match[2] for match in map(_LOGGED_MAILBOX.search, lines) if match]
        names = [self._list.external(name) for name in dict.fromkeys(reported)]
        return self._list.directories(names) if names else []

    def _try_repair(self, mailbox: Mailbox, unrepaired: dict[str, str],
                    copy: RepairCopy | None = None
                    ) -> None:
        """Repair one mailbox. If that fails, add the reason to `unrepaired`."""
        try:
            self._repair(mailbox, copy)
        except (errors.MailhaError, OSError) as error:
            unrepaired[mailbox.directory] = f"{mailbox.name}: {error}"
            self._report(f"{mailbox.name} is damaged, and cannot be repaired: {error}")

    def _repair(self, mailbox: Mailbox, copy: RepairCopy | None) -> None:
        """Repair a mailbox that is damaged, or whose repair was interrupted.

        Raises errors.MailhaError or OSError, in which case the mailbox is left as it is.
        """
        if set(mailbox.name) & set("*%"):
            raise NotRepairable(
                "its name contains a wildcard, so reconstruct would also match other mailboxes",
                remedy="rename it, or restore it from a backup")
        with LockedIndex(f"{mailbox.directory}/{index.NAME}") as locked:
            is_damaged = locked.is_damaged()
            if not is_damaged and copy is None:
                return
            self._require_disks()
            message_directories = self._message_directories(mailbox)
            _require_messages(locked.message_uids(), message_directories)
            if is_damaged:
                if copy is not None:
                    shutil.rmtree(copy.path)
                copy = self._make_copy(mailbox, message_directories)
                locked.correct()
        assert copy is not None
        for line in self._list.run("reconstruct", "--", mailbox.name).splitlines():
            if line != mailbox.name:
                self._report(f"reconstruct: {line}")
        final_path = copy.path[:-len(_UNFINISHED_SUFFIX)]
        os.rename(copy.path, final_path)
        self._report(f"{mailbox.name} was damaged by a power cut, and has been repaired; a copy "
                     f"from before the repair is kept for 14 days in {final_path}")

    def _require_disks(self) -> None:
        """Raise NotRepairable unless every disk that holds a partition is mounted."""
        if self._mount_points is None:
            self._mount_points = _mount_points(self._machine)
        table = mounts.mounts(self._machine)
        partitions = self._list.partitions()
        for mount_point in self._mount_points:
            if any(mounts.overlap(mount_point, partition) for partition in partitions) \
                    and table.find(mount_point).mount_point != mount_point:
                raise NotRepairable(f"{mount_point} is not mounted, and may hold messages",
                                    remedy="mount it")

    def _message_directories(self, mailbox: Mailbox) -> list[str]:
        """Return the directories that hold a mailbox's messages. Raises errors.Failed.

        The archive directory exists only after a message has been archived.
        """
        kinds = ["-D"]
        if any(use.purpose == ARCHIVE for use in self._list.imapd.uses):
            kinds.append("-A")
        by_kind = [self._list.directories([mailbox.name], kind) for kind in kinds]
        if not all(by_kind):
            raise NotRepairable("Cyrus does not report where its messages are",
                                remedy="repair it by hand")
        return [directory for directories in by_kind
                for directory in directories if os.path.isdir(directory)]

    def _make_copy(self, mailbox: Mailbox, message_directories: Sequence[str]) -> RepairCopy:
        """Copy a mailbox: hard links to the messages, and real copies of the other files."""
        now = self._machine.clock.wall()
        timestamp = time.strftime(_TIME_FORMAT, time.gmtime(now))
        name = f"{timestamp} {quote(mailbox.name, safe=' @')[:200]}"
        first_copy = ""
        for directory in dict.fromkeys([mailbox.directory, *message_directories]):
            partition = max((path for path in self._list.partitions()
                             if mounts.is_at_or_below(directory, path)), key=len)
            copy = f"{partition}/{COPIES}/{name}{_UNFINISHED_SUFFIX if not first_copy else ''}"
            first_copy = first_copy or copy
            os.makedirs(copy, 0o700, exist_ok=True)
            labels.copy(directory, copy)
            with os.scandir(directory) as entries:
                for entry in entries:
                    if _MESSAGE_FILE.match(entry.name):
                        os.link(entry.path, f"{copy}/{entry.name}")
                    elif entry.is_file(follow_symlinks=False):
                        shutil.copy2(entry.path, f"{copy}/{entry.name}")
                        status = entry.stat()
                        os.chown(f"{copy}/{entry.name}", status.st_uid, status.st_gid)
        return RepairCopy(mailbox.name, now, first_copy, True)


def _require_messages(uids: Sequence[int], message_directories: Sequence[str]) -> None:
    """Raise NotRepairable unless every message has a file in one of the directories."""
    present = set()
    for directory in message_directories:
        present |= {int(match[1])
                    for match in map(_MESSAGE_FILE.match, os.listdir(directory)) if match}
    missing = [uid for uid in uids if uid not in present]
    if missing:
        raise NotRepairable(f"{len(missing)} of its {len(uids)} messages have no file in "
                            f"{' and '.join(message_directories)}, and reconstruct would drop them",
                            remedy="check that all disks are mounted, or restore it from a backup")


def _mount_points(machine: Machine) -> list[str]:
    """Return the mount points in the cluster configuration and in this node's fstab."""
    directories = contents.directories(machine)
    try:
        configuration = cib.read(machine, CIB_TIMEOUT)
        for resource in disks.filesystems(configuration):
            directories += resource.possible("directory")
    except errors.MailhaError:
        pass                # without a cluster, only the fstab counts
    try:
        lines = machine.files.read("/etc/fstab").decode("utf-8", "replace").splitlines()
        directories += [fields[1] for fields in (line.partition("#")[0].split() for line in lines)
                        if len(fields) > 2]
    except OSError:
        pass
    return [directory.rstrip("/")
            for directory in directories if directory.startswith("/") and directory != "/"]


def _index_change_time(directory: str) -> float:
    """Return when the index in a directory was last changed; 0 if there is no index."""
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
    dropped = upgrade.find_dropped(machine, mailbox_list.imapd, listed)
    for name in dropped:
        report(f"{mailbox_list.external(name)}: {upgrade.DROPPED}")
    damaged, _ = damaged_mailboxes.find_damaged(machine, mailbox_list.indexes(names), timeout)
    for directory in damaged:
        mailbox = mailbox_list.mailbox(directory, names)
        report(mailbox.name if mailbox else directory)
    return dropped + damaged


def states(machine: Machine, configuration: cib.Cib, agent: str, unknown: list[str]
           ) -> dict[str, MailboxState]:
    """Return the mailbox state for each resource of the given agent that is running Cyrus here.

    unknown: an output list. A message is appended for each check that could not be made.
    """
    by_resource: dict[str, MailboxState] = {}
    for name in (resource.identifier
                 for resource in cib.all_resources(configuration) if resource.agent == agent):
        try:
            state = _state(machine, name)
        except errors.MailhaError as error:
            unknown.append(f"whether mailboxes of '{name}' are damaged: {error}")
            continue
        if state is not None:
            by_resource[name] = state
    return by_resource


def _state(machine: Machine, resource: str) -> MailboxState | None:
    """Return the damaged, repaired and dropped mailboxes; None if Cyrus is not running here.

    If there is not enough time to check all mailboxes, the result of the last repair run is used
    for the rest.

    Raises errors.Failed if a query fails, or if time runs out before any repair run has finished.
    """
    service = mailboxes.running(machine, resource)
    if service is None:
        return None
    deadline = machine.clock.monotonic() + CHECK_TIMEOUT
    mailbox_list = MailboxList(machine, service, CHECK_TIMEOUT)
    unrepaired = damaged_mailboxes.read_unrepaired(machine, resource)
    listed = mailbox_list.listed()
    names = [mailbox_list.external(name) for name in listed]
    directories = mailbox_list.indexes(names)
    damaged, checked = damaged_mailboxes.find_damaged(
        machine, [*filter(os.path.isabs, unrepaired or ()), *directories],
        max(1.0, deadline - machine.clock.monotonic()))
    if checked < len(directories) and unrepaired is None:
        raise errors.Failed(f"timed out after {checked} of {len(directories)} mailboxes",
                            remedy=f"mailha mailboxes {resource}")
    saved_copies = copies(machine, mailbox_list.partitions())
    return MailboxState(
        [getattr(mailbox_list.mailbox(directory, names), "name", directory)
         for directory in dict.fromkeys(damaged)],
        list(dict.fromkeys(copy.name for copy in saved_copies if not copy.begun)),
        [mailbox_list.external(name)
         for name in upgrade.find_dropped(machine, mailbox_list.imapd, listed)])


def forget_dropped(machine: Machine, resource: str, mailbox_list: MailboxList) -> list[str]:
    """Stop reporting the mailboxes that an upgrade has dropped, and return their names.

    Raises errors.Failed.
    """
    dropped = upgrade.find_dropped(machine, mailbox_list.imapd, mailbox_list.listed())
    upgrade.save_expected_mailboxes(machine, mailbox_list.imapd, [])
    unrepaired = damaged_mailboxes.read_unrepaired(machine, resource)
    if unrepaired:
        damaged_mailboxes.save_unrepaired(machine, resource, {
            key: reason for key, reason in unrepaired.items() if os.path.isabs(key)})
    return [mailbox_list.external(name) for name in dropped]


# The copies

def copies(machine: Machine, partitions: Sequence[str]) -> list[RepairCopy]:
    """Return the saved copies, newest first. A copy that spans several partitions counts once."""
    by_name: dict[str, RepairCopy] = {}
    for partition in partitions:
        directory = f"{partition}/{COPIES}"
        for entry in machine.files.names(directory):
            moment, _, name = entry.partition(" ")
            begun = name.endswith(_UNFINISHED_SUFFIX)
            name = name[:-len(_UNFINISHED_SUFFIX)] if begun else name
            try:
                when = float(calendar.timegm(time.strptime(moment, _TIME_FORMAT)))
            except ValueError:
                continue
            if f"{moment} {name}" not in by_name or begun:
                by_name[f"{moment} {name}"] = RepairCopy(unquote(name), when,
                                                         f"{directory}/{entry}", begun)
    return sorted(by_name.values(), key=lambda copy: copy.when, reverse=True)


def remove_old(machine: Machine, partitions: Sequence[str]) -> float:
    """Remove the expired copies. Return the seconds until the next expiry, or 0."""
    remaining = []
    for partition in partitions:
        for copy in copies(machine, [partition]):
            time_left = copy.when + COPY_LIFETIME - machine.clock.wall()
            if time_left <= 0:
                shutil.rmtree(copy.path, ignore_errors=True)
            else:
                remaining.append(time_left)
    return min(remaining, default=0.0)


def expire_copies(machine: Machine, partitions: Sequence[str]) -> None:
    """Remove each copy when it expires. Return when no copy is left."""
    while True:
        seconds = remove_old(machine, partitions)
        if not seconds:
            return
        machine.clock.sleep(seconds + 1)
