# SPDX-License-Identifier: GPL-2.0-or-later
"""The list of units, directories, files and packages that move with the mail.

These things together are called the site. The list is kept in a file on each node rather than in a
resource parameter, because a parameter change makes Pacemaker restart the resource and every
resource after it. `mailha setup` writes the file. The agents and config-sync read it.
"""

from __future__ import annotations

import json
from typing import Any, Container, Mapping, NamedTuple, Sequence

from mailha.common import errors
from mailha.node.files import known_members
from mailha.node.machine import Machine

FILE = "/etc/mailha/site.json"
FORMAT = 1
MAX_FILE_SIZE = 16 << 20

MOUNTS_AGENT, SERVICES_AGENT = "ocf:mailha:site-mounts", "ocf:mailha:site-services"

SINGLE_UNIT = "mail-site.service"
SINGLE_FILE = f"/etc/systemd/system/{SINGLE_UNIT}"
"""The unit that starts the site without a cluster. This file exists only on the machine that keeps
the site after `mailha setup --undo`.
"""

RESTORED, ISOLATED = "/var/lib/mailha/restore/opened", "/var/lib/mailha/restore/isolated"
"""One of these files exists on a single server that `mailha restore` has made."""

UNREPAIRED = "/var/lib/mailha/restore/unrepaired"
"""Exists on that server while its jobs wait for the repair of the folders."""

RESTORED_SITE = "/var/lib/mailha/restore/site.json"
"""The site list of that server, with its new address. A restore writes it when the site serves."""

REHEARSAL = "/run/mailha/rehearsal"
"""Exists on a node while `mailha setup` is running the site there from a throwaway copy."""

SERVICES, MAILSERVER, MTA, JOBS = PARTS = ("services", "mailserver", "mta", "jobs")
"""The parts of a site in start order. Each part is one ocf:mailha:site-services resource."""


class Damaged(errors.Failed):
    """FILE cannot be parsed."""

    is_lasting = True


class SiteUnit(NamedTuple):
    """A systemd unit that runs on the active node only.

    part: one of PARTS, or "" if another agent starts the unit.
    daemon: True if it must always have a process.
    listens: its sockets, each "ADDRESS:PORT" or the path of a unix socket.
    oneshot: True if it has Type=oneshot, which systemd cannot restart.
    """

    name: str
    part: str
    daemon: bool = False
    listens: Sequence[str] = ()
    oneshot: bool = False

    def listens_on_any(self, ports_and_paths: Container[str]) -> bool:
        """Return True if one of its sockets has one of these port numbers or paths."""
        return any((socket if socket.startswith("/") else socket.rpartition(":")[2])
                   in ports_and_paths for socket in self.listens)


class Contents(NamedTuple):
    """The units, directories, files and packages that move with the mail.

    group: the prefix of the resource names.
    server: the agent for the mail server, or "" if mailha has none for it.
    address: the floating address.
    address6: the floating IPv6 address, or "".
    more_addresses: all other floating addresses, of both families.
    nodes: the names of both nodes.

    units: the units that the site starts.
    guarded: every unit that must not start on the standby, including templates and services that
        timers trigger. Each maps to the resource that must be active for the unit to start; a
        systemd drop-in enforces that (mailha.services.guards).
    mounts: for each directory, its source on the mail disk.
    mount_options: for some directories, options such as "nosuid,nodev".

    files: the paths that config-sync copies in addition to /etc and /usr/local. A directory ends
        with "/".
    excluded: patterns for paths that config-sync does not copy.
    owned: the directories in /etc that belong only to the site's packages.
    packages: the packages that must have the same version on both nodes before config-sync copies
        anything.

    machine: the units, packages and paths that belong to a machine and stay on it.
    both: the units that run on both nodes with the same configuration.
    local: for each node, the units and paths outside the site that existed only on that node when
        it joined.
    """

    group: str = ""
    server: str = ""
    address: str = ""
    nodes: Sequence[str] = ()
    units: Sequence[SiteUnit] = ()
    guarded: Mapping[str, str] = {}
    mounts: Mapping[str, str] = {}
    files: Sequence[str] = ()
    excluded: Sequence[str] = ()
    owned: Sequence[str] = ()
    packages: Sequence[str] = ()
    machine: Sequence[str] = ()
    both: Sequence[str] = ()
    local: Mapping[str, Sequence[str]] = {}
    address6: str = ""
    mount_options: Mapping[str, str] = {}
    more_addresses: Sequence[str] = ()

    @property
    def floating(self) -> list[str]:
        """The floating addresses."""
        return list(filter(None, (self.address, self.address6, *self.more_addresses)))

    def listen_addresses(self, resource: str = "") -> set[str]:
        """Return the addresses on which the units listen: all units, or those of one resource."""
        sockets: list[str] = []
        for unit in self.units:
            if resource in ("", self.guarded.get(unit.name)):
                sockets += unit.listens
        return {socket.rpartition(":")[0].strip("[]") for socket in sockets} - {""}

    def of_part(self, part: str) -> list[SiteUnit]:
        """Return the units that the resource of one part starts."""
        return [unit for unit in self.units if unit.part == part]

    def resource(self, part: str) -> str:
        """Return the name of the resource that runs one part."""
        return f"{self.group}_site_{part}"

    def to_json(self) -> str:
        """Return the text of FILE."""
        members = {**self._asdict(), "units": [unit._asdict() for unit in self.units]}
        for key in ("address6", "mount_options", "more_addresses"):
            # `mailha check` compares this text between the nodes, and a node with an earlier
            # release does not write the key.
            if not members[key]:
                del members[key]
        return json.dumps({"format": FORMAT, **members}, indent=1) + "\n"


def parse(text: str) -> Contents:
    """Parse the text of FILE. Raises errors.Failed."""
    try:
        members: dict[str, Any] = json.loads(text)
        if members["format"] != FORMAT:
            raise errors.Failed(f"{FILE} has format {members['format']}, but this release of "
                                f"mailha reads format {FORMAT}",
                                remedy="install the same release on both nodes")
        members["units"] = [SiteUnit(**known_members(SiteUnit._fields, unit))
                            for unit in members["units"]]
        return Contents(**known_members(Contents._fields, members))
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise Damaged(f"{FILE} is damaged: {error}", remedy="copy it from the other node") from None


def read(machine: Machine) -> Contents:
    """Read FILE on this node. Raises errors.NotInstalled or errors.Failed."""
    try:
        return parse(machine.files.read(FILE, MAX_FILE_SIZE).decode("utf-8", "surrogateescape"))
    except FileNotFoundError:
        raise errors.NotInstalled(
            f"{FILE} does not exist on this node",
            remedy="copy it from the other node; 'mailha setup' writes it") from None
    except OSError as error:
        raise errors.Failed(f"cannot read {FILE}: {error.strerror}") from None


def directories(machine: Machine) -> list[str]:
    """Return the directories that move with the mail, or [] if FILE cannot be read."""
    try:
        return list(read(machine).mounts)
    except errors.MailhaError:
        return []


def more_addresses(machine: Machine) -> list[str]:
    """Return Contents.more_addresses, or [] if FILE cannot be read."""
    try:
        return list(read(machine).more_addresses)
    except errors.MailhaError:
        return []
