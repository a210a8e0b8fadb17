# SPDX-License-Identifier: GPL-2.0-or-later
"""Whether everybody can log in on each node: saslauthd, the system's users, and sasldb2."""

from __future__ import annotations

import hashlib
import shlex
from dataclasses import dataclass, field
from typing import Iterable, Iterator, Mapping

from mailha.check.finding import NOTE, WARNING, Finding
from mailha.common.errors import listed
from mailha.node.machine import Machine
from mailha.products.cyrus import saslauthd
from mailha.products.cyrus import users as cyrus
from mailha.products.product import Accounts

TIMEOUT = 2.0
"""Seconds for a list of passwords."""


@dataclass
class Logins:
    """What a node says of its logins.

    saslauthd: the socket where Cyrus expects that daemon, "" where it does not. silent: whether
    nobody listens there. on_demand: whether the cluster starts it here when the mail comes. users:
    the system's users with a password, by name: a digest of it, and the day of its last change;
    None where the mail server asks something else. numbers: theirs, where the mail on the disk
    belongs to them. sasldb, realm: where Cyrus has passwords of its own, and under which name.
    unread: a newer file of passwords that nobody reads. strange: users whose passwords are valid
    under the name of this node alone, for which Cyrus does not ask.
    """

    saslauthd: str = ""
    silent: bool = False
    on_demand: bool = False
    users: dict[str, list[str]] | None = None
    numbers: dict[str, str] = field(default_factory=dict)
    sasldb: str = ""
    realm: str = ""
    unread: str = ""
    strange: list[str] = field(default_factory=list)


def collect(machine: Machine, accounts: Iterable[Accounts]) -> Logins:
    """Return what this node says. accounts: of its mail servers. Raises errors.MailhaError."""
    where = next((each for each in accounts if each != Accounts()), Accounts())
    found = Logins(where.saslauthd, sasldb=where.sasldb, realm=where.realm)
    if where.system:
        found.users = _system_users(machine)
        found.numbers = {name: number for name, _, number, *_ in
                         (line.split(":") for line in
                          _text(machine, "/etc/passwd").splitlines() if line.count(":") > 2)
                         if name in found.users}
    if where.saslauthd:
        found.silent = not saslauthd.listens(machine, where.saslauthd)
        if cyrus.saslauthd_uses_system_users(machine):
            found.users = _system_users(machine)
    used = machine.files.modified(where.sasldb) if where.sasldb else None
    if used is not None:
        if where.unread and (machine.files.modified(where.unread) or 0) > used:
            found.unread = where.unread
        if where.realm:
            found.strange = cyrus.only_in_host_realm(machine, where.sasldb, where.realm, TIMEOUT)
    return found


def examine(logins: Mapping[str, Logins]) -> Iterator[Finding]:
    """Yield what keeps people from logging in on a node. logins: by node, from collect()."""
    for node, each in logins.items():
        if each.silent and not each.on_demand:
            yield Finding(
                "no-logins", WARNING,
                f"saslauthd does not listen at {each.saslauthd} on {node}",
                "Cyrus asks it for every password: without it nobody can log in there.",
                "systemctl enable saslauthd; systemctl restart saslauthd (Debian 12 wants "
                f"START=yes in {saslauthd.SETTINGS[0]} before)", node)
        if each.unread:
            yield Finding(
                "passwords-unread", WARNING,
                f"passwords were changed in {each.unread} of {node}, and Cyrus reads {each.sasldb}",
                "New users cannot log in, and deleted ones still can.",
                f"ln -sf {shlex.join([each.sasldb, each.unread])}; then make those changes again: "
                "saslpasswd2 " + (f"-u {shlex.quote(each.realm)} " if each.realm else "")
                + "-c NAME", node)
        if each.strange:
            yield Finding(
                "passwords-unread", WARNING,
                f"{listed(each.strange)} can log in under the name {node} alone, and Cyrus asks "
                f"for {each.realm}", "Their passwords are refused.",
                shlex.join(["saslpasswd2", "-u", each.realm, "-c", each.strange[0]]), node)
    yield from _numbers(logins)
    asking = {node: each.users for node, each in logins.items() if each.users is not None}
    for node, users in asking.items():
        others = {name for other, known in asking.items() if other != node for name in known}
        missing = sorted(others - set(users))
        if missing:
            first = shlex.quote(missing[0])
            yield Finding(
                "user-missing", WARNING, f"{listed(missing)} can log in on the other node, and "
                f"not on {node}", "After a failover they get no mail.", "make them there, too: "
                f"useradd -M -s /usr/sbin/nologin {first}; passwd {first}", node)
    everybody = sorted({name for each in asking.values() for name in each})
    differing = [name for name in everybody
                 if _differ([each[name] for each in asking.values() if name in each])]
    if differing:
        yield Finding(
            "user-password", NOTE, f"the password of {listed(differing)} was changed on one node "
            "alone", "The new one is refused after a failover.",
            "change it there, too: passwd " + shlex.quote(differing[0]))


def _numbers(logins: Mapping[str, Logins]) -> Iterator[Finding]:
    """Yield users to whom their mail would not belong on another node."""
    known = [each.numbers for each in logins.values()]
    differing = [name for name in sorted({name for each in known for name in each})
                 if len({each[name] for each in known if name in each}) > 1]
    if differing:
        first = shlex.quote(differing[0])
        yield Finding("user-number", WARNING,
                      f"{listed(differing)} {'has' if len(differing) == 1 else 'have'} another "
                      "number on each node", "After a failover they cannot open their mail.",
                      f"on the node without the mail: usermod --uid N {first}, with the "
                      f"number that 'id -u {first}' shows on the other one")


def _differ(passwords: list[list[str]]) -> bool:
    """Tell whether one user's passwords were changed on one node alone.

    Typed on both, the same password has another hash on each, and the same day.
    """
    return len({digest for digest, _ in passwords}) > 1 and len({day for _, day in passwords}) > 1


def _text(machine: Machine, path: str) -> str:
    try:
        return machine.files.read(path).decode("utf-8", "replace")
    except OSError:
        return ""


def _system_users(machine: Machine) -> dict[str, list[str]]:
    """Return who has a password on this node, with a digest of its hash and the day of its change.

    Nobody can find a password by that, because the hash has a salt. Root's is left out: each node
    may have its own. Services have none, but the user cyrus, by which mailboxes are made.
    """
    return {fields[0]: [hashlib.sha256(fields[1].encode()).hexdigest()[:16], fields[2]]
            for fields in (line.split(":") for line in
                           _text(machine, "/etc/shadow").splitlines())
            if fields[0] != "root" and len(fields) > 2 and fields[1][:1] not in ("", "!", "*")}
