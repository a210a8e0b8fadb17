# SPDX-License-Identifier: GPL-2.0-or-later
"""The sudo rules of the site's accounts, such as the one with which a web application runs doveadm.

Each machine keeps its own sudo configuration, and a line means nothing without the rest of it. So
only `sudo -l` says what an account may do. The files are searched just for the accounts to ask for.

That works only with the original sudo. The listing of sudo-rs has no defaults, and only the names
of aliases, so two listings can be equal although the rights differ.
"""

from __future__ import annotations

import hashlib
import os
import re
from dataclasses import dataclass, field
from typing import Collection, Iterator, Mapping, Sequence

from mailha.check.companions import BY_SETUP
from mailha.check.needs import accounts, sources
from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import NOTE, WARNING, Finding
from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.services.contents import Contents
from mailha.site.inventory.packages import SITE, kind_of
from mailha.site.inventory.places import matches, read_text
from mailha.sync.account_files import SUDOERS, is_system, members_of, read_rows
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

HEADER = "# mailha has copied these rules, and has verified them with sudo."
UNVERIFIED_HEADER = "# The rules for the accounts of the mail site. mailha has copied them."
"""A copy with this header has single lines, without those that limited them."""

TIMEOUT = 15.0
"""For all accounts together. sudo waits for DNS if /etc/hosts lacks the host name."""

MAX_MEMBERS = 20
"""A larger group consists of persons, and asking for each would take too long."""

VERSION = ["sudo", "-V"]

LIST = 'sudo -n -l -U "$1"; printf "\\0"; sudo -n -ll -U "$1"'


class OtherSudo(errors.Failed):
    """The machine's sudo is not the original one."""


@dataclass
class SudoRights:
    """What sudo lists for an account, in the syntax of sudoers.

    bound_defaults: those for a command or a target user. They apply to all accounts.
    digest: of all that, and of the long listing; "" if there is no rule.
    """

    rules: list[str] = field(default_factory=list)
    defaults: str = ""
    bound_defaults: str = ""
    digest: str = ""


@dataclass
class SudoAccount:
    """An account on one node.

    files: those of sudo that name it. copies, unverified: those of them with each of our headers.
    is_of_site: False if the account or one of the files belongs to the machine.
    error: why its rights are unknown. has_other_sudo: True if that error is OtherSudo.
    """

    files: list[str] = field(default_factory=list)
    copies: list[str] = field(default_factory=list)
    unverified: list[str] = field(default_factory=list)
    is_of_site: bool = False
    rights: SudoRights = field(default_factory=SudoRights)
    error: str = ""
    has_other_sudo: bool = False


def collect(machine: Machine, site: Contents) -> dict[str, SudoAccount]:
    """Return the result of read() with digests for texts, because a command may have a password."""
    result = read(machine, site)
    for account in result.values():
        rights = account.rights
        defaults = _digest(repr([sorted(rights.defaults.split(", ")), rights.bound_defaults]))
        rules = sorted(set(map(_digest, rights.rules)))
        account.rights = SudoRights(rules, defaults, digest=rights.digest)
    return result


def _digest(text: str) -> str:
    return hashlib.sha256(os.fsencode(text)).hexdigest()[:32]


def read(machine: Machine, site: Contents) -> dict[str, SudoAccount]:
    """Return the accounts that sudo's files name, with their rights. Raises errors.Failed."""
    result = named_accounts(machine, site) if machine.files.exists(PROGRAM) else {}
    deadline = machine.clock.monotonic() + TIMEOUT
    for name, account in result.items():
        try:
            account.rights = ask(machine, name, deadline)
        except errors.Failed as error:
            account.error, account.has_other_sudo = error.reason, isinstance(error, OtherSudo)
    return result


def require_original(machine: Machine, deadline: float) -> None:
    """Raise OtherSudo unless sudo is the original program. Raises errors.Failed."""
    version = _output(machine, VERSION, deadline).partition("\n")[0]
    if not version.startswith("Sudo version "):
        program = errors.printable(version) or "this program"
        raise OtherSudo(f"{program} is not the original sudo, and may not list all limits")


def _output(machine: Machine, command: Sequence[str], deadline: float, stdin: str = "") -> str:
    timeout = max(0.1, deadline - machine.clock.monotonic())
    try:
        result = machine.children.run(command, timeout=timeout, stdin=os.fsencode(stdin))
    except ChildFailed as error:
        said = os.fsdecode(error.stderr).strip().rpartition("\n")[2]
        raise errors.Failed(errors.printable(said) or error.reason) from None
    return os.fsdecode(result.stdout)


def ask(
    machine: Machine,
    name: str,
    deadline: float | None = None,
    wrapper: Sequence[str] = (),
    stdin: str = "",
) -> SudoRights:
    """Ask sudo for the rights of an account. Raises errors.Failed."""
    deadline = deadline or machine.clock.monotonic() + TIMEOUT
    require_original(machine, deadline)
    command = [*wrapper, "sh", "-ec", LIST, "sh", name]
    short, _, long = _output(machine, command, deadline, stdin).partition("\0")
    sections = dict(re.findall(r"(?m)^(\w+) .*:\n((?: .*\n)+)", short))
    if "User" not in sections:
        if "is not allowed to run sudo" not in short:
            raise errors.Failed(f"'sudo -l -U {name}' prints an unknown format")
        return SudoRights()
    rules = re.findall(r" +(.*)\n", sections["User"])
    # The headings name the host, and from sudo 1.9.15 on the file.
    entries = re.sub(r"(?m)^(Matching|User|Sudoers entry)\b.*", "", long)
    defaults, bound = (sections.get(word, "").strip() for word in ("Matching", "Runas"))
    return SudoRights(rules, defaults, bound, _digest(repr([rules, entries])))


def named_accounts(machine: Machine, site: Contents) -> dict[str, SudoAccount]:
    """Return the accounts whose name, id, group or alias is a word in sudo's files."""
    texts = _read_files(machine)
    if not texts:
        return {}
    words = {}
    for path, text in texts.items():
        without_targets = re.sub(r"#(?!\d).*|\(.*?\)", " ", text)
        words[path] = set(re.findall(r"[%#\w./@$-]+", without_targets))
    of_site, result = _site_accounts(machine, site), {}
    for name, names in _spellings(machine, of_site).items():
        for path in texts:
            if names & words[path]:
                names.update(re.findall(r"(?m)^\s*User_Alias\s+(\w+)", texts[path]))
        files = [path for path in texts if names & words[path]]
        if files and name != "root":
            result[name] = SudoAccount(
                files,
                [path for path in files if texts[path].startswith(HEADER)],
                [path for path in files if texts[path].startswith(UNVERIFIED_HEADER)],
                name in of_site and not any(is_within(path, site.machine) for path in files),
            )
    return result


def _read_files(machine: Machine) -> dict[str, str]:
    texts, patterns = {}, [*SUDOERS, f"{DIRECTORY}/*"]
    for pattern in patterns:  # the list grows
        for path in matches(machine, os.path.normpath(pattern)):
            if path in texts or (pattern.endswith("*") and re.search(r"(\.[^/]*|~)$", path)):
                continue
            texts[path] = read_text(machine, path)
            for is_directory, name in re.findall(r'[@#]include(dir)?\s+"?([^"\s]+)', texts[path]):
                included = os.path.join(os.path.dirname(path), name)
                patterns.append(f"{included}/*" if is_directory else included)
    return texts


def _spellings(machine: Machine, of_site: Collection[str]) -> dict[str, set[str]]:
    """Return the words that stand for each user."""
    rows = read_rows(machine, (USERS, GROUPS))
    result = {name: {name, f"#{row[2]}"} for name, row in rows[USERS].items()}
    by_gid: dict[str, list[str]] = {}
    for name, row in rows[USERS].items():
        by_gid.setdefault(row[3], []).append(name)
    for group, row in rows[GROUPS].items():
        members = result.keys() & {*members_of(row), *by_gid.get(row[2], ())}
        if f"%{group}" in of_site and len(members) <= MAX_MEMBERS:
            for name in members:
                result[name] |= {f"%{group}", f"%#{row[2]}"}
    return result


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


def find_problems(
    used: Mapping[str, SudoAccount], present: Mapping[str, SudoAccount], active: str, standby: str
) -> Iterator[Finding]:
    """Yield the accounts whose rights differ. Mail may not need a rule, so a lack is a note."""
    for name in sorted({*used, *present}):
        ours, theirs = used.get(name, SudoAccount()), present.get(name, SudoAccount())
        first, second = ours.rights, theirs.rights
        is_unknown = bool(ours.error or theirs.error)
        for node, account, other in (active, ours, theirs), (standby, theirs, ours):
            if account.unverified and (account.rights.rules or account.error):
                if first.digest != second.digest and not is_unknown:
                    yield _granted(node, name, account.unverified, WARNING)
                elif other.unverified or is_unknown:  # no original is left to compare with
                    yield _granted(node, name, account.unverified, NOTE)
            if account.copies and _may_grant_more(account, other, is_standby=node == standby):
                yield _granted(node, name, account.copies, WARNING)
        if not ours.is_of_site:
            continue
        why = "After a failover, a program that relies on sudo may fail."
        if is_unknown:
            text = f"sudo does not list the rights of {name}: {ours.error or theirs.error}"
            remedy = f"compare the rules and defaults for {name} in sudo's files on both nodes"
            node = active if ours.error else standby
            yield Finding(catalog.SUDO_RULE, NOTE, text, why, remedy, node)
        elif first.rules and (first.rules, first.defaults) != (second.rules, second.defaults):
            files = errors.join_names(ours.files)
            text = f"{standby} lacks the same sudo rules and defaults for {name}, from {files}"
            yield Finding(catalog.SUDO_RULE, NOTE, text, why, BY_SETUP, standby)


def _may_grant_more(copy: SudoAccount, other: SudoAccount, *, is_standby: bool) -> bool:
    """Return True if a copy with HEADER is in doubt. It may have been made with sudo-rs."""
    if copy.has_other_sudo or other.has_other_sudo:
        return True
    if copy.error or other.error or not copy.rights.rules:
        return False
    added = set(copy.rights.rules) - set(other.rights.rules)
    if added and is_standby:
        return True
    if other.copies or not other.rights.rules:  # no original is left to compare with
        return False
    # On the active node, a further rule is the administrator's own; a different one may not be.
    lacking = set(other.rights.rules) - set(copy.rights.rules)
    return bool(added and lacking) or copy.rights.defaults != other.rights.defaults


def _granted(node: str, name: str, files: list[str], level: str) -> Finding:
    return Finding(
        catalog.SUDO_GRANTED,
        level,
        f"on {node}, sudo may allow {name} more than the original of {errors.join_names(files)}",
        "mailha has written this copy, but sudo does not show that the original grants the same.",
        "compare it with sudo's files on the other node, including Defaults and aliases; then "
        "remove the copy, or correct it with 'visudo -f' and delete its first line",
        node,
    )
