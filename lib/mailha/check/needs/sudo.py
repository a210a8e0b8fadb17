# SPDX-License-Identifier: GPL-2.0-or-later
"""The sudo rules of the site's accounts, such as the one with which a web application runs doveadm.

Each machine keeps its own sudo configuration. So statements are compared, in whichever file they
stand. The rules are silent about administrators, the operating system and monitoring agents.
"""

from __future__ import annotations

import hashlib
import os
import re
from dataclasses import dataclass, field
from typing import Collection, Iterable, Iterator

from mailha.check.companions import BY_SETUP
from mailha.check.needs import accounts, sources
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.node.machine import Machine
from mailha.services.contents import Contents
from mailha.site.packages import SITE, kind_of
from mailha.site.places import is_within, read_text
from mailha.sync.account_files import is_system, members_of, read_rows
from mailha.sync.system_accounts import (
    ADMIN_GROUPS,
    GROUPS,
    PRIVILEGED_GROUPS,
    USERS,
    is_os_account,
)

PROGRAM, FILE, DIRECTORY = "/usr/bin/sudo", "/etc/sudoers", "/etc/sudoers.d"

_AGENTS = "nagios icinga sensu cmk-agent Debian-snmp prometheus xymon ansible".split()
"""Accounts of the machine whose name is not that of their package."""

_ALIAS = re.compile(r"(\w+)_Alias (\w+) ?=(.*)")
_USERS = re.compile(r"(?:Defaults:)?((?:[^ ,]+ ?, ?)*[^ ,]+)")


@dataclass
class SudoFacts:
    """The statements on one node, as digests: a command may have a password.

    needed: those for the site's accounts, by file.
    """

    needed: dict[str, list[str]] = field(default_factory=dict)
    present: list[str] = field(default_factory=list)


def collect(machine: Machine, site: Contents) -> SudoFacts:
    """Return the facts of this node. Raises errors.Failed."""
    facts = SudoFacts()
    if machine.files.exists(PROGRAM):
        for path, lines in site_rules(machine, site).items():
            facts.needed[path] = list(map(digest, lines))
        for lines in statements(machine).values():
            facts.present += map(digest, lines)
    return facts


def digest(statement: str) -> str:
    """Return a digest that does not depend on the spaces around punctuation."""
    return hashlib.sha256(os.fsencode(re.sub(r" ?([,=:()]) ?", r"\1", statement))).hexdigest()[:16]


def statements(machine: Machine, host: str = "") -> dict[str, list[str]]:
    """Return the statements of each file that sudo reads. A rule for this host is one for ALL."""
    names = [name for name in machine.files.names(DIRECTORY) if not re.search(r"\.|~$", name)]
    host = (host or os.uname().nodename).partition(".")[0]
    own_host = re.compile(rf"^([^=]* ){re.escape(host)}(\.[\w.-]+)?(?= ?=)")
    result = {}
    for path in (FILE, *(f"{DIRECTORY}/{name}" for name in sorted(names))):
        text = read_text(machine, path).replace("\\\n", " ")
        text = re.sub(r"(?m)^\s*(#|@include).*|[ \t]#(?!\d).*", "", text)
        lines = [" ".join(line.split()) for line in text.split("\n") if line.strip()]
        result[path] = [own_host.sub(r"\1ALL", line) for line in lines]
    return result


def site_rules(machine: Machine, site: Contents, host: str = "") -> dict[str, list[str]]:
    """Return the statements for the site's accounts, with their aliases, by file."""
    files = statements(machine, host)
    lines = []
    for path in files:
        if not is_within(path, site.machine):
            lines += files[path]
    if not lines:
        return {}
    chosen = for_accounts(lines, _site_accounts(machine, site))
    rules = {}
    for path in files:
        if found := [line for line in files[path] if line in chosen]:
            rules[path] = found
    return rules


def for_accounts(lines: Collection[str], names: Iterable[str]) -> set[str]:
    """Return the statements for these users and %groups, and the aliases that they use."""
    aliases = list(filter(None, map(_ALIAS.match, lines)))
    users = set(names)
    for alias in aliases:
        if alias[1] == "User" and users.intersection(re.split("[ ,]+", alias[3])):
            users.add(alias[2])
    chosen = [line for line in lines if users & users_of(line)]
    for line in chosen:  # the list grows
        words = re.findall(r"\w+", line)
        chosen += [alias[0] for alias in aliases if alias[2] in words and alias[0] not in chosen]
    return set(chosen)


def users_of(statement: str) -> set[str]:
    """Return the users, %groups and aliases for which a statement applies."""
    match = _USERS.match(statement)
    return set(re.split(" ?, ?", match[1])) if match and not _ALIAS.match(statement) else set()


def _site_accounts(machine: Machine, site: Contents) -> set[str]:
    """Return the site's users and %groups. An installer may give its account a person's uid."""
    rows, administrators = read_rows(machine, (USERS, GROUPS)), set()
    named: set[str] = set()
    for file in sources.site_files(machine, site):
        named.update(word for table, word in accounts.settings(file) if table == USERS)
    for group in rows[GROUPS].keys() & ADMIN_GROUPS:
        administrators.update(members_of(rows[GROUPS][group]))
    data = [path for path in site.mounts if path != "/home"]
    users = {}
    for name, row in rows[USERS].items():
        is_machine = is_os_account(name) or kind_of(name, name) != SITE or name in _AGENTS
        is_service = is_system(row) or name in named or is_within(row[5], data)
        if is_service and not is_machine and name not in (*administrators, *site.machine):
            users[name] = row[3]
    names = set(users)
    for group, row in rows[GROUPS].items():
        has_user = row[2] in users.values() or users.keys() & members_of(row)
        if has_user and not is_os_account(group) and group not in (*PRIVILEGED_GROUPS, "users"):
            names.add(f"%{group}")
    return names


def find_problems(used: SudoFacts, present: SudoFacts, standby: str) -> Iterator[Finding]:
    """Yield the files whose rules for the site the standby lacks."""
    for path, digests in used.needed.items():
        if not set(digests).issubset(present.present):
            text = f"{standby} lacks a sudo rule for an account of the site, from {path}"
            why = "After a failover, the program that relies on this rule fails."
            yield Finding(catalog.SUDO_RULE, WARNING, text, why, BY_SETUP, standby)
