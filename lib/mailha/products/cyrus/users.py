# SPDX-License-Identifier: GPL-2.0-or-later
"""Cyrus's users: the mailbox owners, the sasldb2 entries, and where saslauthd looks them up."""

from __future__ import annotations

import contextlib
import os
import re
from typing import Iterable

from mailha.node.commands import ChildMissing
from mailha.node.files import read_beginning
from mailha.node.machine import Machine
from mailha.products.cyrus import saslauthd

_OWNER = re.compile(r'([^\s("]+)"?[\t ]lrswip')
"""Matches a user with all rights in cyrus.header. The first match is the owner."""

_MECHANISM = re.compile(r"""^\s*(?:MECHANISMS|MECH|SASLAUTHD_AUTHMECH)=["']?([\w ]*)""",
                        re.MULTILINE)
"""The setting for saslauthd's mechanism on Debian, RHEL and SUSE."""

_SYSTEM_MECHANISMS = {"pam", "shadow", "getpwent"}


def mailbox_owners(directories: Iterable[tuple[str, list[str]]]) -> list[str]:
    """Return up to ten mailbox owners, as named in the cyrus.header files.

    Since Cyrus 3.6, the path of a mailbox no longer contains the user name.

    directories: each directory of the spool, with the names of its files.
    """
    owners: set[str] = set()
    for directory, names in directories:
        if "cyrus.header" in names:
            owners.update(_OWNER.findall(read_beginning(f"{directory}/cyrus.header"))[:1])
        if len(owners) == 10:
            break
    return sorted(owners)


def saslauthd_uses_system_users(machine: Machine) -> bool:
    """Return True if saslauthd checks passwords against the accounts of the operating system."""
    texts = []
    for path in saslauthd.SETTINGS:
        with contextlib.suppress(OSError):
            texts.append(machine.files.read(path).decode("utf-8", "replace"))
    return not _SYSTEM_MECHANISMS.isdisjoint(" ".join(_MECHANISM.findall(" ".join(texts))).split())


def list_sasldb(machine: Machine, path: str, timeout: float) -> list[str] | None:
    """Return the entries of a sasldb2 file, such as "anna@alice: userPassword".

    Return None if sasldblistusers2 fails, which it shows only on standard error. Return None too if
    it is not installed; saslpasswd2 is in the same package.
    """
    try:
        result = machine.children.run(["sasldblistusers2", "-f", path], timeout=timeout,
                                      accept=range(256))
    except ChildMissing:
        return None
    if result.stderr and not result.stdout:
        return None
    return result.stdout.decode("utf-8", "replace").splitlines()


def password_realms(entries: Iterable[str]) -> list[str]:
    """Return the realm of each password among the entries returned by list_sasldb()."""
    return [entry.rpartition(":")[0].rpartition("@")[2] for entry in entries
            if entry.endswith(": userPassword")]


def only_in_host_realm(machine: Machine, path: str, realm: str, timeout: float) -> list[str]:
    """Return the users who have a password for this node's host name, but none for the realm.

    Such passwords are created by mistake: without -u, saslpasswd2 uses the host name as the realm.
    """
    host = os.uname().nodename
    if realm == host:
        return []
    accounts = [entry.rpartition(":")[0].rpartition("@")
                for entry in list_sasldb(machine, path, timeout) or ()]
    valid = {user for user, _, domain in accounts if domain == realm}
    return sorted({user for user, _, domain in accounts if domain == host} - valid)
