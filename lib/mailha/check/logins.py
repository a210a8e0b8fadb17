# SPDX-License-Identifier: GPL-2.0-or-later
"""Check that all users can log in on each node: saslauthd, system accounts and sasldb2."""

from __future__ import annotations

import hashlib
import shlex
from typing import Iterable, Iterator, Mapping

from mailha.check.cluster import Situation
from mailha.check.fact_types import Logins
from mailha.common.errors import join_names
from mailha.findings import catalog
from mailha.findings.finding import NOTE, WARNING, Finding
from mailha.node.machine import Machine
from mailha.products.cyrus import saslauthd
from mailha.products.cyrus import users as cyrus
from mailha.products.product import Accounts
from mailha.sync.account_files import read_lines

SASLDB_TIMEOUT = 2.0
"""Timeout for listing the entries in sasldb2, in seconds."""


def collect(machine: Machine, accounts: Iterable[Accounts]) -> Logins:
    """Return the facts about this node.

    accounts: the password sources of the node's mail servers.
    Raises errors.MailhaError.
    """
    source = next((candidate for candidate in accounts if candidate != Accounts()), Accounts())
    facts = Logins(source.saslauthd, sasldb=source.sasldb, realm=source.realm)
    if source.system:
        facts.users = _system_users(machine)
        rows = [line.split(":") for line in read_lines(machine, "passwd")]
        facts.numbers = {row[0]: row[2] for row in rows if len(row) > 3 and row[0] in facts.users}
    if source.saslauthd:
        facts.silent = not saslauthd.listens(machine, source.saslauthd)
        if cyrus.saslauthd_uses_system_users(machine):
            facts.users = _system_users(machine)
    modified = machine.files.modified(source.sasldb) if source.sasldb else None
    if modified is not None:
        if source.unread and (machine.files.modified(source.unread) or 0) > modified:
            facts.unread = source.unread
        if source.realm:
            facts.strange = cyrus.only_in_host_realm(machine, source.sasldb, source.realm,
                                                     SASLDB_TIMEOUT)
    return facts


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield the problems that prevent logins on a node."""
    logins = {node: facts.logins for node, facts in situation.facts.items()}
    for node, facts in logins.items():
        if facts.silent and not facts.on_demand:
            yield Finding(
                catalog.NO_LOGINS, WARNING,
                f"saslauthd is not listening on {facts.saslauthd} on {node}",
                "Cyrus needs it to verify every password, so no user can log in on that node.",
                "systemctl enable saslauthd; systemctl restart saslauthd (on Debian 12, first set "
                f"START=yes in {saslauthd.SETTINGS[0]})", node)
        if facts.unread:
            yield Finding(
                catalog.PASSWORDS_UNREAD, WARNING,
                f"passwords were changed in {facts.unread} on {node}, but Cyrus reads "
                f"{facts.sasldb}",
                "New users cannot log in, and deleted users still can.",
                f"ln -sf {shlex.join([facts.sasldb, facts.unread])}; then repeat the changes: "
                "saslpasswd2 " + (f"-u {shlex.quote(facts.realm)} " if facts.realm else "")
                + "-c NAME", node)
        if facts.strange:
            yield Finding(
                catalog.PASSWORDS_UNREAD, WARNING,
                f"the passwords of {join_names(facts.strange)} are for the realm {node}, but Cyrus "
                f"uses {facts.realm}", "Their passwords are refused.",
                shlex.join(["saslpasswd2", "-u", facts.realm, "-c", facts.strange[0]]), node)
    yield from _different_uids(logins)
    users_by_node = {node: facts.users for node, facts in logins.items() if facts.users is not None}
    for node, users in users_by_node.items():
        others = {name for peer, names in users_by_node.items() if peer != node for name in names}
        missing = sorted(others - set(users))
        if missing:
            first = shlex.quote(missing[0])
            yield Finding(
                catalog.USER_MISSING, WARNING,
                f"{join_names(missing)} can log in on the other node, but "
                f"not on {node}", "After a failover they get no mail.", "create them there too: "
                f"useradd -M -s /usr/sbin/nologin {first}; passwd {first}", node)
    all_users = sorted({name for names in users_by_node.values() for name in names})
    differing = [name for name in all_users
                 if _changed_on_one_node([names[name]
                                          for names in users_by_node.values() if name in names])]
    if differing:
        yield Finding(
            catalog.USER_PASSWORD, NOTE,
            f"the password of {join_names(differing)} was changed on one node "
            "only", "The new password is refused after a failover.",
            "change it on the other node too: passwd " + shlex.quote(differing[0]))


def _different_uids(logins: Mapping[str, Logins]) -> Iterator[Finding]:
    """Yield the users whose uid differs between the nodes."""
    uids = [facts.numbers for facts in logins.values()]
    differing = [name for name in sorted({name for by_user in uids for name in by_user})
                 if len({by_user[name] for by_user in uids if name in by_user}) > 1]
    if differing:
        first = shlex.quote(differing[0])
        yield Finding(catalog.USER_NUMBER, WARNING,
                      f"{join_names(differing)} {'has' if len(differing) == 1 else 'have'} a "
                      "different uid on each node", "After a failover they cannot open their mail.",
                      f"on the standby: usermod --uid N {first}, with the uid that 'id -u {first}' "
                      "shows on the active node")


def _changed_on_one_node(passwords: list[list[str]]) -> bool:
    """Return True if a user's password was changed on one node only.

    Setting the same password on both nodes gives different hashes, but normally the same change
    date. A password therefore counts as different only if both the hashes and the dates differ.
    """
    return len({digest for digest, _ in passwords}) > 1 and len({day for _, day in passwords}) > 1


def _system_users(machine: Machine) -> dict[str, list[str]]:
    """Return the users with a password, each with a digest of the hash and its change date.

    The digest does not reveal the password, because the hash is salted. root is skipped, because
    each node may have its own root password. Service accounts are left out because they have no
    password. The exception is 'cyrus', which logs in to create mailboxes and so is included.
    """
    return {fields[0]: [hashlib.sha256(fields[1].encode()).hexdigest()[:16], fields[2]]
            for fields in (line.split(":") for line in read_lines(machine, "shadow"))
            if fields[0] != "root" and len(fields) > 2 and fields[1][:1] not in ("", "!", "*")}
