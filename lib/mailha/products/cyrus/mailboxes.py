# SPDX-License-Identifier: GPL-2.0-or-later
"""Use Cyrus's own commands to get the names and directories of a running server's mailboxes."""

from __future__ import annotations

import json
import os
import pwd
import re
import shlex
from typing import NamedTuple, Sequence

from mailha.common import errors
from mailha.node.commands import ENVIRONMENT, ChildFailed
from mailha.node.machine import Machine
from mailha.products.cyrus import config_reader, master, profile
from mailha.products.cyrus.group import NAME
from mailha.products.cyrus.imapd import ARCHIVE, DATA, METADATA, Imapd, means_on, split_domain
from mailha.services import records
from mailha.services.service import Service

DISK_TIMEOUT = 10.0
"""Timeout for reading the configuration, in seconds."""

PAUSE = 1.0
"""Pause between checks while Cyrus is still starting, in seconds."""

BATCH_SIZE = 2000
"""Maximum number of mailboxes in one command. A name is at most 490 bytes long, and Linux allows a
command line of 2 MB.
"""

_TOMBSTONE = re.compile(r'(?m)^(?:"(.+?)": .*?"mbtype": "\w+d\w*", "acl|(.+?)\t16 )')
"""The line of a mailbox that no longer exists, in either format of 'ctl_mboxlist -d'."""


class Mailbox(NamedTuple):
    """A mailbox.

    name: its name in the form that Cyrus's commands expect, such as "user/anna/Sent".
    directory: the directory that contains its index.
    """

    name: str
    directory: str


class MailboxList:
    """The mailbox list of the Cyrus instance that a resource is running on this node.

    service: the instance, as recorded when the resource was started.
    seconds: the total time allowed for all queries.

    Raises errors.Failed if the configuration cannot be read, and the same errors as
    require_started().
    """

    def __init__(self, machine: Machine, service: Service, seconds: float) -> None:
        require_started(machine, service)
        self._machine = machine
        self._master_directory = service.program.rpartition("/")[0]
        self.configuration = service.configuration
        self.imapd: Imapd = config_reader.read_imapd(machine, self.configuration, DISK_TIMEOUT)
        self._deadline = machine.clock.monotonic() + seconds
        self._separator = ""
        self.has_unique_ids = False
        """After by_directory(): True if the list has the format of Cyrus 3.6 or later."""
        self.unlocated: set[str] = set()
        """After by_directory(): the mailboxes that commands cannot name, such as some with "@"."""

    def partitions(self) -> list[str]:
        """Return every directory that holds messages, indexes or archived messages."""
        return [use.path for use in self.imapd.uses if use.purpose in (DATA, METADATA, ARCHIVE)]

    def listed(self) -> list[str]:
        """Return the internal names of all mailboxes. Raises errors.Failed."""
        return names(self.run("ctl_mboxlist", "-d"))

    def names(self) -> list[str]:
        """Return the names of all mailboxes as commands expect them. Raises errors.Failed."""
        return [self.external(name) for name in self.listed()]

    def directories(self, mailboxes: Sequence[str], kind: str = "-m") -> list[str]:
        """Return the directories of these mailboxes. Mailboxes that no longer exist are skipped.

        kind: "-m" for the indexes, "-D" for the messages, "-A" for the archived messages.

        Raises errors.Failed.
        """
        # The message directory needs no option, and before 3.2 mbpath prints nothing for -D.
        options = [] if kind == "-D" else [kind]
        directories: list[str] = []
        for first in range(0, len(mailboxes), BATCH_SIZE):
            batch = mailboxes[first:first + BATCH_SIZE]
            # Since 3.6, mbpath expects UTF-8 names. With -7 it accepts the list's own encoding.
            output = self.run("mbpath", "-7", *options, "--", *batch, may_refuse=True) \
                or self.run("mbpath", *options, "--", *batch, may_refuse=True)
            directories += output.splitlines()
        return directories

    def by_directory(self) -> dict[str, str]:
        """Return internal names by the real path of their index directory. Raises errors.Failed."""
        output = self.run("ctl_mboxlist", "-d")
        self.has_unique_ids = output.startswith("{")
        deleted = {match[1] or match[2] for match in _TOMBSTONE.finditer(output)}
        listed = [name for name in names(output) if name not in deleted]
        located = self._locate(listed)
        if listed and not located:
            raise errors.Failed("Cyrus does not report the directories of its mailboxes",
                                remedy="check the output of mbpath")
        self.unlocated = set(listed).difference(located.values())
        return located

    def _locate(self, listed: Sequence[str]) -> dict[str, str]:
        directories = self.directories([self.external(name) for name in listed])
        if len(directories) in (0, len(listed)):
            return {os.path.realpath(path): name for path, name in zip(directories, listed)}
        half = len(listed) // 2     # the output does not show which names were skipped
        return {**self._locate(listed[:half]), **self._locate(listed[half:])}

    def indexes(self, mailboxes: Sequence[str]) -> list[str]:
        """Return the index directories of the mailboxes.

        Raises errors.Failed if the query fails or finds no directory at all. With an empty result,
        the caller would wrongly conclude that no mailbox is damaged.
        """
        directories = self.directories(mailboxes)
        if mailboxes and not directories:
            raise errors.Failed(
                f"Cyrus does not report the directories of its {len(mailboxes)} mailboxes",
                remedy=f"check the output of 'mbpath -m {shlex.quote(mailboxes[0])}'")
        return directories

    def mailbox(self, directory: str, among: Sequence[str]) -> Mailbox | None:
        """Return the mailbox whose index is in a directory; None if it is not among the names.

        Not every Cyrus release has a command that maps a directory to a name, so this does a
        binary search over the names.

        Raises errors.Failed.
        """
        candidates = list(among)
        while candidates and directory in self.directories(candidates):
            if len(candidates) == 1:
                return Mailbox(candidates[0], directory)
            half = candidates[:len(candidates) // 2]
            candidates = half if directory in self.directories(half) else candidates[len(half):]
        return None

    def external(self, name: str) -> str:
        """Convert an internal name to the form that commands expect. Raises errors.Failed.

        "example.com!user.ben^b" becomes "user/ben.b@example.com".
        """
        domain, local = split_domain(name)
        if self._uses_slash():
            local = local.translate({ord("."): "/", ord("^"): "."})
        return f"{local}@{domain}" if domain else local

    def _uses_slash(self) -> bool:
        """Return True if "/" is the hierarchy separator. The default depends on the release."""
        if not self._separator:
            # Try imapd.conf first, because Cyrus 2.4 has no cyr_info.
            value = self.imapd.value("unixhierarchysep").lower()
            is_set = means_on(value) if value \
                else "unixhierarchysep: yes" in self.run("cyr_info", "conf-all")
            self._separator = "/" if is_set else "."
        return self._separator == "/"

    def run(self, name: str, *arguments: str, may_refuse: bool = False, stdin: str = "") -> str:
        """Run a Cyrus command as the owner of the data, and return its output.

        may_refuse: if True, return the output even if the command exits with an error.

        Raises errors.Failed if the command fails.
        """
        environment = {**ENVIRONMENT, "CYRUS_USER": _owner(self._machine, self.imapd.directory)}
        try:
            return self._machine.children.run(
                [self._program(name), "-C", self.configuration, *arguments],
                stdin=os.fsencode(stdin),
                timeout=max(0.1, self._deadline - self._machine.clock.monotonic()),
                environment=environment, accept=range(256) if may_refuse else (0,)
                ).stdout.decode("utf-8", "surrogateescape")
        except ChildFailed as error:
            raise errors.Failed(error.reason, remedy=error.remedy or "see Cyrus's log") from None

    def _program(self, name: str) -> str:
        """Return the path of a command: next to the master, or where the packages install it."""
        prefix = self._master_directory.rpartition("/")[0]
        search_path = [self._master_directory, *profile.PROGRAM_DIRECTORIES, f"{prefix}/sbin",
                       "/usr/sbin"]
        # Red Hat renames quota to cyr_quota, because another package has that name.
        for program in (f"cyr_{name}", name):
            for directory in search_path:
                if self._machine.files.exists(f"{directory}/{program}"):
                    return f"{directory}/{program}"
        return name


def _owner(machine: Machine, directory: str) -> str:
    """Return the owner of a directory, for CYRUS_USER.

    A Cyrus command that is run by root switches to the user in that variable.
    """
    try:
        return pwd.getpwuid(os.stat(machine.root + directory).st_uid).pw_name
    except (OSError, KeyError):
        return profile.USER


def names(output: str) -> list[str]:
    """Return the names in the output of 'ctl_mboxlist -d'.

    Since 3.6 the output is JSON. Earlier versions print one line per mailbox.
    """
    if output.startswith("{"):
        return list(json.loads(output))
    return [line.partition("\t")[0] for line in output.splitlines() if "\t" in line]


def running(machine: Machine, resource: str) -> Service | None:
    """Return the Cyrus instance that a resource is running on this node; None if there is none.

    Raises errors.Failed.
    """
    record = records.read(machine, resource)
    services = record.services if record is not None else ()
    service = next((recorded for recorded in services if recorded.name == NAME), None)
    if service is None or service.program:
        return service
    # For BlueMind's Cyrus, the start has recorded only the unit, so look up the running master.
    return with_usual_master(machine, service)


def with_usual_master(machine: Machine, service: Service) -> Service:
    """Return a service with the program of the master that uses the usual imapd.conf."""
    process = master.find(machine, profile.CONFIGURATION, DISK_TIMEOUT)
    return service._replace(configuration=profile.CONFIGURATION,
                            program=process.executable if process is not None else "")


def require_running(machine: Machine, resource: str) -> Service:
    """Return the Cyrus instance that a resource is running here, or raise errors.Failed."""
    service = running(machine, resource)
    if service is None:
        candidates = [name for name, candidate in records.services_of_others(machine, resource)
                      if candidate.name == NAME]
        raise errors.Failed(f"'{resource}' is not running Cyrus on this node",
                            remedy=f"specify {' or '.join(candidates)}" if candidates else
                            "run this on the active node, where 'mailha here' exits with 0")
    return service


class StillStarting(errors.Failed):
    """Cyrus is still running the START section of cyrus.conf."""


def require_started(machine: Machine, service: Service) -> None:
    """Raise StillStarting while Cyrus is recovering or upgrading its list of mailboxes.

    During that time the list is not reliable, and mailboxes must not be changed.

    Raises errors.Failed if Cyrus is not running.
    """
    process = master.find(machine, service.configuration, DISK_TIMEOUT)
    if process is None:
        raise errors.Failed(f"the Cyrus instance that uses {service.configuration} is not running",
                            remedy="run this again when the cluster has started it")
    if not master.listens(machine, process):
        raise StillStarting("Cyrus is still starting", remedy="run this again when it has started")


def wait_until_started(machine: Machine, service: Service) -> None:
    """Wait until Cyrus has finished its START section. Raises errors.Failed if it is down."""
    while True:
        try:
            return require_started(machine, service)
        except StillStarting:
            machine.clock.sleep(PAUSE)
