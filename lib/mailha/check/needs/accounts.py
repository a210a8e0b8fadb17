# SPDX-License-Identifier: GPL-2.0-or-later
"""The users and groups that the mail service uses.

A service does not start if its unit or its configuration names an unknown account. An account is
needed if a unit names it, a process of a unit runs with it, it owns a configuration file, or a
setting such as "group = NAME" has it. The rules are silent about other accounts, about
DynamicUser=, and about accounts from a directory server, which may move with the mail.
"""

from __future__ import annotations

import re
import shlex
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Collection, Iterator

from mailha.check.needs import lost_accounts
from mailha.check.needs.lost_accounts import RunningAccount
from mailha.check.needs.sources import CRON, ConfigurationFile, ServiceSources
from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import NOTE, WARNING, Finding
from mailha.node.machine import Machine
from mailha.node.mounts import is_below
from mailha.sync import accounts, system_accounts
from mailha.sync.account_files import read_rows
from mailha.sync.system_accounts import (GROUPS, HUMAN_IDS, NAME, PRIVILEGED_GROUPS, USERS, Rows,
                                         is_os_account)

_WORDS = {USERS: ("user", "uid"), GROUPS: ("group", "gid")}

_UNIT_SETTINGS = {"User": USERS, "SocketUser": USERS, "Group": GROUPS, "SocketGroup": GROUPS,
                  "SupplementaryGroups": GROUPS}

_USER_SETTING = re.compile(r"""(?i)(?:user(?:id)?|owner|uid|privs)[\s=:"']+([\w.-]+):?([\w.-]*)""")
_GROUP_SETTING = re.compile(r"""(?i)(?:groups?|gid)[\s=:"']+([\w., -]+)""")
_CRON_USER = re.compile(r"(?:@\w+|[\d*]\S*(?:\s+\S+){4})\s+(\S+)")


@dataclass
class NeededAccount:
    """A user or group, with the unit or file that uses it.

    group, groups: a user's primary group and other groups.
    """

    table: str
    name: str
    used_by: str
    group: str = ""
    groups: list[str] = field(default_factory=list)
    home: str = ""
    shell: str = ""
    is_only_for_jobs: bool = False


@dataclass
class AccountFacts:
    """The accounts of one node.

    ids: the id of each account, by table and name.
    members: the members of each group in /etc/group.
    needed: the local accounts that the mail service uses, groups first.
    owners: see ServiceSources.
    lost: see mailha.check.needs.lost_accounts.
    """

    ids: dict[str, dict[str, int]] = field(default_factory=lambda: {USERS: {}, GROUPS: {}})
    members: dict[str, list[str]] = field(default_factory=dict)
    needed: list[NeededAccount] = field(default_factory=list)
    owners: dict[str, int] = field(default_factory=dict)
    lost: list[RunningAccount] = field(default_factory=list)


def collect(machine: Machine, service: ServiceSources) -> AccountFacts:
    """Return the facts of this node. Raises errors.Failed."""
    rows, facts = read_rows(machine, (USERS, GROUPS)), AccountFacts(owners=service.owners)
    names_by_id = {}
    for table in (USERS, GROUPS):
        facts.ids[table] = {name: int(row[2]) for name, row in rows[table].items()}
        names_by_id[table] = {row[2]: name for name, row in reversed(rows[table].items())}
    facts.members = {name: row[3].split(",") for name, row in rows[GROUPS].items() if row[3]}

    uses: dict[str, dict[str, str]] = {USERS: {}, GROUPS: {}}

    def use(table: str, name: str, user: str) -> None:
        if name not in uses[table] or service.is_job(uses[table][name]):
            uses[table][name] = user

    for table, name, unit in _named_by_units(service):
        use(table, name, unit)
    _add_directory_accounts(machine, facts, rows, uses)
    running = list(_used_by_processes(machine, service))
    facts.lost = lost_accounts.collect(machine, running, names_by_id)
    for table, word, user in (*_used_by_files(service), *running):
        name = names_by_id[table].get(word, word)
        if not is_os_account(name):
            use(table, name, user)

    users = []
    for name in sorted(uses[USERS].keys() & rows[USERS].keys()):
        _, _, _, gid, _, home, shell = rows[USERS][name]
        primary = names_by_id[GROUPS].get(gid, gid)
        use(GROUPS, primary, uses[USERS][name])
        others = [group for group, members in facts.members.items() if name in members]
        users.append(NeededAccount(USERS, name, uses[USERS][name], primary, others, home, shell))
    facts.needed = [NeededAccount(GROUPS, name, uses[GROUPS][name])
                    for name in sorted(uses[GROUPS].keys() & rows[GROUPS].keys())] + users
    for account in facts.needed:
        account.is_only_for_jobs = service.is_job(account.used_by)
    return facts


def _add_directory_accounts(machine: Machine, facts: AccountFacts, rows: Rows,
                            uses: dict[str, dict[str, str]]) -> None:
    """Add the accounts that may be local on the other node, and have another source here."""
    with suppress(errors.Failed):
        exported = accounts.received_system_accounts(machine)
        for table in (USERS, GROUPS):
            names = {*uses[table], *(entry.name for entry in exported if entry.table == table)}
            for row in system_accounts.look_up(machine, table, names - rows[table].keys()):
                facts.ids[table][row[0]] = int(row[2])


def _named_by_units(service: ServiceSources) -> Iterator[tuple[str, str, str]]:
    for unit in service.units:
        for setting, table in _UNIT_SETTINGS.items():
            if unit.get("DynamicUser") != "yes" or setting == "SupplementaryGroups":
                yield from ((table, name, unit["Id"]) for name in unit.get(setting, "").split())


def _used_by_processes(machine: Machine, service: ServiceSources) -> Iterator[tuple[str, str, str]]:
    """Yield the ids of the units' processes, except those of persons, such as an IMAP session."""
    for unit in service.units:
        if not unit.get("ControlGroup") or unit.get("DynamicUser") == "yes":
            continue
        for pid in machine.cgroups.processes(unit["ControlGroup"]):
            with suppress(OSError):         # the process has ended
                status = machine.files.read(f"/proc/{pid}/status").decode("utf-8", "replace")
                for kind, number in re.findall(r"^([UG])id:\t\d+\t(\d+)", status, re.MULTILINE):
                    if int(number) not in HUMAN_IDS:
                        yield USERS if kind == "U" else GROUPS, number, unit["Id"]


def _used_by_files(service: ServiceSources) -> Iterator[tuple[str, str, str]]:
    for file in service.files:
        path = errors.printable(file.path)
        for table, number in (USERS, file.uid), (GROUPS, file.gid):
            if number not in HUMAN_IDS:         # a person has merely edited the file
                yield table, str(number), path
        yield from ((table, word, path) for table, word in settings(file) if NAME.fullmatch(word))


def settings(file: ConfigurationFile) -> Iterator[tuple[str, str]]:
    """Yield the words that stand where a file would name a user or a group."""
    for line in file.lines:
        if is_below(file.path, CRON) and (job := _CRON_USER.match(line)):
            yield USERS, job[1]
        for user, group in _USER_SETTING.findall(line):
            yield USERS, user
            yield GROUPS, group
        for groups in _GROUP_SETTING.findall(line):
            yield from ((GROUPS, group) for group in re.split(r"[, ]+", groups))


def find_problems(used: AccountFacts, present: AccountFacts, standby: str,
                  compared_users: Collection[str]) -> Iterator[Finding]:
    """Yield the needed accounts that the standby lacks, or has with another id or fewer groups."""
    needed_groups = {account.name for account in used.needed if account.table == GROUPS}
    for account in used.needed:
        if account.name not in present.ids[account.table]:
            yield _missing(account, used.ids[account.table][account.name], present, standby)
            continue
        if account.name in compared_users:
            continue
        yield from _different_id(account, used, present, standby)
        for group in account.groups:
            if group in needed_groups and group in present.ids[GROUPS] \
                    and group not in (account.group, *PRIVILEGED_GROUPS) \
                    and account.name not in present.members.get(group, ()):
                yield Finding(
                    catalog.GROUPS_DIFFER, WARNING,
                    f"{account.name} is in the group {group} on the other node, but not on "
                    f"{standby}", "After a failover, a service may be unable to open the socket or "
                    "files of another service.",
                    shlex.join(["usermod", "-aG", group, account.name]), standby)


def _different_id(account: NeededAccount, used: AccountFacts, present: AccountFacts, standby: str
                  ) -> Iterator[Finding]:
    """Yield an id that differs in a site. It is harmless unless the mail disk stores it."""
    number, other = (facts.ids[account.table][account.name] for facts in (used, present))
    if number == other or not used.owners or is_os_account(account.name):
        return
    kind, id_name = _WORDS[account.table]
    text = f"{account.name} has {id_name} {other} on {standby}, and {number} on the other node"
    remedy = shlex.join([f"{kind}mod", f"--{id_name}", str(number), account.name])
    owner = _name_of(present, account.table, number)
    if owner:
        remedy = f"give {owner} and its files a different {id_name}; then: {remedy}"
    remedy += f"     # and change its local files: find / -xdev -{id_name} {other}"
    directories = [path for path, uid in used.owners.items() if uid == number]
    if account.table == USERS and directories:
        yield Finding(catalog.USER_DIFFERS, WARNING, text,
                      f"After a failover, {directories[0]} belongs to a different user.", remedy,
                      standby)
    else:
        yield Finding(catalog.ACCOUNT_ID, NOTE, text,
                      f"If the {kind} has files on the mail disk, a failover changes their owner.",
                      remedy, standby)


def _name_of(facts: AccountFacts, table: str, number: int) -> str:
    return next((name for name, value in facts.ids[table].items() if value == number), "")


def _missing(account: NeededAccount, number: int, present: AccountFacts, standby: str) -> Finding:
    kind, id_name = _WORDS[account.table]
    why = "After a failover, the service that uses it does not start."
    command = [f"{kind}add"]
    if number not in HUMAN_IDS:
        command.append("--system")
    owner = _name_of(present, account.table, number)
    if owner:
        why += (f" Its {id_name} {number} belongs to {owner} on {standby}, so the command chooses "
                f"another one. If {account.name} owns files on the mail disk, give {owner} a "
                f"different {id_name} instead.")
    else:
        command += [f"--{id_name}", str(number)]
    if account.table == USERS:
        command += ["--gid", account.group, "--no-create-home", "--home-dir", account.home or "/",
                    "--shell", account.shell]
    row, level = catalog.ACCOUNT_MISSING, WARNING
    if account.is_only_for_jobs:
        row, level = catalog.JOB_ACCOUNT_MISSING, NOTE
    return Finding(row, level,
                   f"{standby} lacks the {kind} {account.name}, which {account.used_by} uses", why,
                   shlex.join([*command, account.name]), standby)
