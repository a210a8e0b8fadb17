# SPDX-License-Identifier: GPL-2.0-or-later
"""The mailboxes of a Cyrus that runs here, by its own commands: their names, and where they lie."""

from __future__ import annotations

import json
import os
import pwd
import shlex
from typing import NamedTuple, Sequence

from mailha.common import errors
from mailha.node.commands import ENVIRONMENT, ChildFailed
from mailha.node.machine import Machine
from mailha.products.cyrus import config_reader, master, profile
from mailha.products.cyrus.group import NAME
from mailha.products.cyrus.imapd import ARCHIVE, DATA, METADATA, Imapd, means_on
from mailha.services import records
from mailha.services.service import Service

DISK_TIMEOUT = 10.0
"""Seconds for the configuration."""

PAUSE = 1.0
"""Seconds between two looks at a Cyrus that prepares its start."""

AT_ONCE = 2000
"""Mailboxes that one command is asked for. Their names have 490 bytes at most, and Linux takes a
command line of 2 MB."""


class Mailbox(NamedTuple):
    """name: as Cyrus's commands take it, "user/anna/Sent". directory: of its index."""

    name: str
    directory: str


class MailboxList:
    """The list of mailboxes of the Cyrus that a resource runs on this node.

    service: as the start of the resource has recorded it. seconds: for all questions together.
    Raises errors.Failed where the configuration cannot be read, and as require_started().
    """

    def __init__(self, machine: Machine, service: Service, seconds: float) -> None:
        require_started(machine, service)
        self._machine = machine
        self._home = service.program.rpartition("/")[0]
        self.configuration = service.configuration
        self.imapd: Imapd = config_reader.read_imapd(machine, self.configuration, DISK_TIMEOUT)
        self._deadline = machine.clock.monotonic() + seconds
        self._separator = ""

    def partitions(self) -> list[str]:
        """Return every directory in which letters, indexes or old letters lie."""
        return [use.path for use in self.imapd.uses if use.purpose in (DATA, METADATA, ARCHIVE)]

    def listed(self) -> list[str]:
        """Return the names of all mailboxes as they are in the list. Raises errors.Failed."""
        return names(self.run("ctl_mboxlist", "-d"))

    def names(self) -> list[str]:
        """Return the names of all mailboxes as commands take them. Raises errors.Failed."""
        return [self.external(name) for name in self.listed()]

    def directories(self, mailboxes: Sequence[str], kind: str = "-m") -> list[str]:
        """Return where these mailboxes lie; one that is no longer there is left out.

        kind: "-m" for their indexes, "-D" for their letters, "-A" for their old letters. Raises
        errors.Failed.
        """
        # Before 3.2 the letters need no option, and an unknown one prints nothing.
        options = [] if kind == "-D" else [kind]
        found: list[str] = []
        for first in range(0, len(mailboxes), AT_ONCE):
            some = mailboxes[first:first + AT_ONCE]
            # Since 3.6 names are UTF-8 unless -7 says that they are as in the list.
            said = self.run("mbpath", "-7", *options, "--", *some, may_refuse=True) \
                or self.run("mbpath", *options, "--", *some, may_refuse=True)
            found += said.splitlines()
        return found

    def indexes(self, mailboxes: Sequence[str]) -> list[str]:
        """Return the directories with the indexes of all mailboxes.

        Raises errors.Failed, also if there is none: "nothing is closed" would be a false answer.
        """
        found = self.directories(mailboxes)
        if mailboxes and not found:
            raise errors.Failed(f"Cyrus does not say where its {len(mailboxes)} mailboxes lie",
                                remedy=f"see what 'mbpath -m {shlex.quote(mailboxes[0])}' prints")
        return found

    def mailbox(self, directory: str, among: Sequence[str]) -> Mailbox | None:
        """Return the mailbox with its index in a directory, None if none of these names has it.

        No command of Cyrus gives the name of a directory in every release, so the names are halved
        until one is left. Raises errors.Failed.
        """
        left = list(among)
        while left and directory in self.directories(left):
            if len(left) == 1:
                return Mailbox(left[0], directory)
            half = left[:len(left) // 2]
            left = half if directory in self.directories(half) else left[len(half):]
        return None

    def external(self, name: str) -> str:
        """Return a name as commands take it: "example.com!user.ben^b" is "user/ben.b@example.com".

        Raises errors.Failed.
        """
        domain, at, local = name.rpartition("!")
        if self._is_like_unix():
            local = local.translate({ord("."): "/", ord("^"): "."})
        return f"{local}@{domain}" if at else local

    def _is_like_unix(self) -> bool:
        """Tell whether "/" separates the parts of a name. What is usual depends on the release."""
        if not self._separator:
            # The file first: Cyrus 2.4 has no cyr_info.
            value = self.imapd.value("unixhierarchysep").lower()
            is_set = means_on(value) if value \
                else "unixhierarchysep: yes" in self.run("cyr_info", "conf-all")
            self._separator = "/" if is_set else "."
        return self._separator == "/"

    def run(self, name: str, *arguments: str, may_refuse: bool = False) -> str:
        """Return what a command of Cyrus prints, called for the user who owns the data.

        Raises errors.Failed if it fails.

        may_refuse: whether one that ends with an error has an answer all the same.
        """
        environment = {**ENVIRONMENT, "CYRUS_USER": _owner(self._machine, self.imapd.directory)}
        try:
            return self._machine.children.run(
                [self._program(name), "-C", self.configuration, *arguments],
                timeout=max(0.1, self._deadline - self._machine.clock.monotonic()),
                environment=environment, accept=range(256) if may_refuse else (0,)
                ).stdout.decode("utf-8", "surrogateescape")
        except ChildFailed as error:
            raise errors.Failed(error.reason, remedy=error.remedy or "see Cyrus's log") from None

    def _program(self, name: str) -> str:
        """Return the path of a command: beside the master, or where packages have it."""
        above = self._home.rpartition("/")[0]
        homes = [self._home, *profile.PROGRAM_DIRECTORIES, f"{above}/sbin", "/usr/sbin"]
        return next((path for path in (f"{home}/{name}" for home in homes)
                     if self._machine.files.exists(path)), name)


def _owner(machine: Machine, directory: str) -> str:
    """Return who owns a directory; a command that root calls becomes that user."""
    try:
        return pwd.getpwuid(os.stat(machine.root + directory).st_uid).pw_name
    except (OSError, KeyError):
        return profile.USER


def names(said: str) -> list[str]:
    """Return the names in what 'ctl_mboxlist -d' prints.

    Since 3.6 it is JSON, before that a line for each mailbox.
    """
    if said.startswith("{"):
        return list(json.loads(said))
    return [line.partition("\t")[0] for line in said.splitlines() if "\t" in line]


def running(machine: Machine, resource: str) -> Service | None:
    """Return the Cyrus that a resource runs on this node, None if it runs none here.

    Raises errors.Failed.
    """
    record = records.read(machine, resource)
    services = record.services if record is not None else ()
    service = next((each for each in services if each.name == NAME), None)
    if service is None or service.program:
        return service
    # BlueMind's is known by its unit alone.
    process = master.find(machine, profile.CONFIGURATION, DISK_TIMEOUT)
    return service._replace(configuration=profile.CONFIGURATION,
                            program=process.executable if process is not None else "")


def require_running(machine: Machine, resource: str) -> Service:
    """Return the Cyrus that a resource runs on this node. Raises errors.Failed if there is none."""
    service = running(machine, resource)
    if service is None:
        candidates = [name for name, candidate in records.services_of_others(machine, resource)
                      if candidate.name == NAME]
        raise errors.Failed(f"'{resource}' does not run Cyrus on this node",
                            remedy=f"specify {' or '.join(candidates)}" if candidates else
                            "run this on the active node, where 'mailha here' exits with 0")
    return service


class Preparing(errors.Failed):
    """Cyrus has not come to the end of START in cyrus.conf."""


def require_started(machine: Machine, service: Service) -> None:
    """Raise Preparing while Cyrus recovers or upgrades its list, errors.Failed if it does not run.

    A list that is read meanwhile says nothing, and no mailbox may be changed.
    """
    process = master.find(machine, service.configuration, DISK_TIMEOUT)
    if process is None:
        raise errors.Failed(f"the Cyrus of {service.configuration} does not run",
                            remedy="call this again when the cluster has started it")
    if not master.listens(machine, process):
        raise Preparing("Cyrus still prepares its start", remedy="call this again when it serves")


def wait_until_started(machine: Machine, service: Service) -> None:
    """Return when Cyrus has come to the end of START. Raises errors.Failed if it does not run."""
    while True:
        try:
            return require_started(machine, service)
        except Preparing:
            machine.clock.sleep(PAUSE)
