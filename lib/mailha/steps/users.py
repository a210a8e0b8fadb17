# SPDX-License-Identifier: GPL-2.0-or-later
"""Give the standby the users and groups of the source node, with the same uids and gids.

The ids must match, because the mail disk stores uids and gids, not names. The source node, which
already runs the site, is never changed.
"""

from __future__ import annotations

import itertools
import re
from dataclasses import dataclass, field
from typing import NamedTuple, Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.node import Node
from mailha.steps import renumbering
from mailha.steps.step import Step
from mailha.sync.system_accounts import RESERVED_IDS, is_os_account

FIRST_REGULAR_UID = 1000
FIRST_SPARE_SYSTEM_ID, FIRST_SPARE_REGULAR_ID = 500, 50000
"""Where the search for a free id starts: far from the ids that the source node will assign next."""
TIMEOUT = 3600.0

MAX_NEW_USERS = 5000
"""The limit for a new pair. useradd rewrites the account files for each user."""


class PasswdEntry(NamedTuple):
    """A line of /etc/passwd."""

    uid: int
    gid: int
    comment: str
    home: str
    shell: str

    @property
    def is_system(self) -> bool:
        """True for a service account."""
        return self.uid < FIRST_REGULAR_UID or self.shell.endswith(("/nologin", "/false"))


class AccountFiles:
    """The local users and groups of a node, by name."""

    def __init__(self, passwd: str, group: str) -> None:
        self.users = {
            row[0]: PasswdEntry(int(row[2]), int(row[3]), *row[4:])
            for row in _rows(passwd, 7)
            if row[3].isdigit()
        }
        self.uids = {name: user.uid for name, user in self.users.items()}
        self.gids = {row[0]: int(row[2]) for row in _rows(group, 4)}
        self.members = {row[0]: row[3].split(",") for row in _rows(group, 4)}


def _rows(text: str, width: int) -> list[list[str]]:
    rows = [line.split(":") for line in text.split("\n") if not line.startswith(("#", "+", "-"))]
    return [row for row in rows if len(row) == width and row[2].isdigit()]


def read(node: Node, backup: str = "") -> AccountFiles:
    """Return the accounts of a node, or those of a backup on it. Raises errors.Failed."""
    return AccountFiles(
        *(node.run(["cat", f"{backup}/etc/{name}"]) for name in ("passwd", "group"))
    )


@dataclass
class UserPlan:
    """The changes on the standby.

    create, renumber: the changes as shown on the confirmation screen.
    uids, gids: the new ids of existing accounts.
    commands: the commands that create users, groups and memberships after the renumbering.
    """

    create: list[str] = field(default_factory=list)
    renumber: list[str] = field(default_factory=list)
    uids: dict[str, int] = field(default_factory=dict)
    gids: dict[str, int] = field(default_factory=dict)
    commands: list[list[str]] = field(default_factory=list)


def _new_ids(source: dict[str, int], standby: dict[str, int]) -> dict[str, int]:
    """Return the new id of each user, or of each group, that must change on the standby."""
    source_ids = {name: number for name, number in source.items() if not is_os_account(name)}
    claimed = set(source_ids.values()).difference(RESERVED_IDS)
    used = {*source.values(), *standby.values()}
    changes = {}
    for name, number in standby.items():
        if name in source_ids:
            if source_ids[name] != number:
                changes[name] = source_ids[name]
        elif number in claimed and source.get(name) != number:
            start = FIRST_SPARE_SYSTEM_ID if number < FIRST_REGULAR_UID else FIRST_SPARE_REGULAR_ID
            changes[name] = next(spare for spare in itertools.count(start) if spare not in used)
            used.add(changes[name])
    return changes


def _omit_taken_ids(source: AccountFiles, standby: AccountFiles) -> None:
    """Drop the source's accounts that the standby could get only by renumbering."""
    taken_uids, taken_gids = set(standby.uids.values()), set(standby.gids.values())
    dropped_gids = set()
    for name in source.gids.keys() - standby.gids.keys():
        if source.gids[name] in taken_gids:
            dropped_gids.add(source.gids.pop(name))
    for name in source.users.keys() - standby.users.keys():
        if source.uids[name] in taken_uids or source.users[name].gid in dropped_gids:
            del source.users[name]


def compare(source: AccountFiles, standby: AccountFiles, *, may_renumber: bool = True) -> UserPlan:
    """Return the changes that make the standby's accounts match those of the source."""
    changes = UserPlan()
    if may_renumber:
        changes.uids = _new_ids(source.uids, standby.uids)
        changes.gids = _new_ids(source.gids, standby.gids)
    else:
        _omit_taken_ids(source, standby)
    changes.renumber = [
        *(f"{name} {standby.uids[name]} -> {uid}" for name, uid in changes.uids.items()),
        *(f"group {name} {standby.gids[name]} -> {gid}" for name, gid in changes.gids.items()),
    ]
    groups = set(standby.gids)
    for name, gid in source.gids.items():
        if name not in groups and not is_os_account(name):
            changes.commands.append(["groupadd", "--non-unique", "--gid", str(gid), name])
            groups.add(name)
    group_names = {gid: name for name, gid in reversed(source.gids.items()) if name in groups}
    users = {name: user for name, user in source.users.items() if not is_os_account(name)}
    for name, user in users.items():
        if name not in standby.users:
            changes.create.append(name)
            changes.commands.append(_useradd(name, user, group_names.get(user.gid, "65534")))
    system_users = {name for name, user in users.items() if user.is_system}
    for group, members in source.members.items():
        present = set(standby.members.get(group, ()))
        for name in members:
            if group in groups and name in system_users and name not in present:
                changes.commands.append(["usermod", "--append", "--groups", group, name])
    return changes


def _useradd(name: str, user: PasswdEntry, group: str) -> list[str]:
    """Return the command that creates an account. Without --password the account is locked."""
    command = ["useradd"]
    if user.uid < FIRST_REGULAR_UID:
        command.append("--system")
    command += ["--non-unique", "--no-create-home", "--no-user-group", "--no-log-init"]
    command += ["--uid", str(user.uid), "--gid", group, "--comment", user.comment]
    return [*command, "--home-dir", user.home or "/", "--shell", user.shell, name]


def plan(source: Node, standby: Node, *, may_renumber: bool = True, backup: str = "") -> UserPlan:
    """Return what CreateUsers will do. Changes nothing; raises errors.Failed if it cannot work."""
    changes = compare(read(source, backup), read(standby), may_renumber=may_renumber)
    if changes.renumber:
        blockers = standby.call(renumbering.blockers, uids=changes.uids, gids=changes.gids)
        if blockers:
            raise errors.Failed(
                f"accounts on {standby.name} need a different uid or gid, but have processes "
                f"outside any service: {errors.join_names(blockers)}",
                remedy=f"on {standby.name}: end these processes and their login sessions, and log "
                "in directly as root if you need a shell there",
            )
    return changes


def require_within_limit(source: Node, standby: Node) -> None:
    """Raise errors.Failed if the standby lacks more than MAX_NEW_USERS users."""
    count = len(compare(read(source), read(standby)).create)
    if count > MAX_NEW_USERS:
        raise errors.Failed(
            f"{standby.name} lacks {count} users of /etc/passwd on {source.name}, and setup "
            f"creates at most {MAX_NEW_USERS}",
            remedy=f"create the mail users on {standby.name} first, with the same uids and groups",
        )


class CreateUsers(Step):
    """Create the source's users and groups on the standby, and renumber those that differ.

    backup: the directory on the source from which the accounts come. Its files keep their owners.
    spared: a directory above that one, if all its files keep their owners.
    """

    title = "create the users and groups with the same ids"
    interruptible = False

    def __init__(
        self,
        standby: Node,
        source: Node,
        *,
        may_renumber: bool = True,
        backup: str = "",
        spared: str = "",
    ) -> None:
        super().__init__(standby)
        self._source = source
        self._backup = backup
        self._spared = spared or backup
        self._may_renumber = may_renumber

    def done(self) -> bool:
        """Return True if all accounts match and no renumbering is unfinished."""
        changes = compare(
            read(self._source, self._backup), read(self.node), may_renumber=self._may_renumber
        )
        return not (changes.renumber or changes.commands or self.node.exists(renumbering.JOURNAL))

    def apply(self) -> str | None:
        """Finish an interrupted renumbering, renumber, and create the missing accounts."""
        remarks = []
        if self.node.exists(renumbering.JOURNAL):
            remarks += self.node.call(renumbering.resume, timeout=TIMEOUT)
        changes = plan(
            self._source, self.node, may_renumber=self._may_renumber, backup=self._backup
        )
        if changes.renumber:
            remarks += self.node.call(
                renumbering.renumber,
                timeout=TIMEOUT,
                uids=changes.uids,
                gids=changes.gids,
                spared=self._spared,
            )
        if changes.commands:
            # Some releases of useradd refuse a name such as anna@example.org without this option.
            options = re.findall(r"--badnames?", self.node.run(["useradd", "--help"]))[:1]
            for argv in changes.commands:
                if argv[0] == "useradd" and not re.fullmatch(r"[a-z_][a-z0-9_-]*", argv[-1]):
                    argv[1:1] = options
            self.node.call(_create, commands=changes.commands, timeout=TIMEOUT)
        return "; ".join(remarks) or None


@remote
def _create(machine: Machine, commands: Sequence[Sequence[str]]) -> None:
    """Run the commands of a UserPlan in one request, because there may be thousands."""
    for argv in commands:
        machine.children.run(argv, timeout=TIMEOUT)
    machine.children.run(["sync"], timeout=TIMEOUT)
