# SPDX-License-Identifier: GPL-2.0-or-later
"""Create the active node's system users and groups on the standby; see mailha.sync.accounts.

A copied file may name an account that was added after setup, and its service does not start without
that account. The mail disk stores ids, so an account is created only if its name and its id are
both free. An existing account is never changed or deleted, and no membership is copied.
`mailha check` reports a needed account that is still missing.
"""

from __future__ import annotations

import re
from fnmatch import fnmatchcase
from typing import Any, Collection, Dict, Iterable, List, Mapping, NamedTuple

from mailha.common import errors
from mailha.node.machine import Machine

HUMAN_IDS = range(1000, 60000)
RESERVED_IDS = (0, 65534)
"""The ids of "root" and "nobody"."""

ADMIN_GROUPS = ("sudo", "wheel", "admin")
PRIVILEGED_GROUPS = (*ADMIN_GROUPS, "root", "adm", "disk", "kmem", "shadow", "staff", "docker",
                     "lxd", "incus-admin", "libvirt", "haclient", "systemd-journal")

_OS_ACCOUNTS = """
    root nobody nogroup nfsnobody systemd-* messagebus dbus sshd _ssh ssh ssh_keys hacluster
    haclient coroqnetd _apt polkitd chrony _chrony ntp ntpsec _rpc rpc rpcuser statd tss uuidd
    syslog input kvm render sgx clock netdev tcpdump dhcpcd avahi* usbmux fwupd-refresh landscape
    pollinate lxd docker rdma plocate mlocate sssd cockpit-* setroubleshoot libstoragemgmt
""".split()

USERS, GROUPS = "passwd", "group"
"""The names of the tables, in /etc and for getent."""

NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_.-]*")

GETENT_TIMEOUT = 2.0
"""A directory server may be down, or run only on the active node."""

Rows = Mapping[str, Dict[str, List[str]]]
"""The fields of each entry in the account files, by table and name."""


class SystemAccount(NamedTuple):
    """A user or a group. Only a user has a primary group, a home and a shell."""

    table: str
    name: str
    number: int
    group: str = ""
    home: str = ""
    shell: str = ""

    @property
    def key(self) -> str:
        """The table and the name."""
        return f"{self.table}:{self.name}"

    @property
    def is_copied(self) -> bool:
        """True unless the account is a person's or belongs to the operating system."""
        return self.number not in HUMAN_IDS and self.number not in RESERVED_IDS \
            and bool(NAME.fullmatch(self.name)) and not is_os_account(self.name)


def is_os_account(name: str) -> bool:
    """Return True if a user or group belongs to the operating system, so its id may differ."""
    return any(fnmatchcase(name, pattern) for pattern in _OS_ACCOUNTS)


def collect(rows: Rows) -> list[SystemAccount]:
    """Return the accounts for an export. The groups come first."""
    accounts = [SystemAccount(GROUPS, name, int(row[2])) for name, row in rows[GROUPS].items()]
    groups = {group.number: group.name for group in reversed(accounts)}
    for name, row in rows[USERS].items():
        accounts.append(SystemAccount(USERS, name, int(row[2]), groups.get(int(row[3]), ""),
                                      row[5], row[6]))
    return [account for account in accounts if account.is_copied]


def parse(entries: Iterable[Any]) -> list[SystemAccount]:
    """Return the accounts in an export. Raises ValueError or TypeError."""
    accounts = [SystemAccount(*entry[:len(SystemAccount._fields)]) for entry in entries]
    for account in accounts:
        if account.table not in (USERS, GROUPS) or type(account.number) is not int \
                or not 0 <= account.number < 2 ** 32 - 1 \
                or re.search(r"[:\n]", account.group + account.home + account.shell):
            raise ValueError(f"invalid system account {account.name!r}")
    return [account for account in accounts if account.is_copied]


def look_up(machine: Machine, table: str, keys: Collection[str]) -> list[list[str]]:
    """Return the entries for these names or ids from all sources. Raises errors.Failed."""
    if not keys:
        return []
    output = machine.children.run(["getent", table, "--", *keys], timeout=GETENT_TIMEOUT,
                                  accept=(0, 2)).stdout
    return [line.split(":") for line in output.decode("utf-8", "replace").splitlines()]


def create(machine: Machine, rows: Rows, accounts: Iterable[SystemAccount],
           sudoers: Collection[str]) -> bool:
    """Add the accounts whose name and id are free to `rows`, locked. Return True if there were any.

    sudoers: the users and %groups that this node's sudoers files name.
    """
    is_changed = False
    for account in accounts:
        table, name, number = account.table, account.name, str(account.number)
        if name in rows[table] or any(row[2] == number for row in rows[table].values()):
            continue
        if table == USERS and account.group not in rows[GROUPS] or _is_privileged(account, sudoers):
            continue
        try:
            if look_up(machine, table, [name, number]):
                continue
        except errors.Failed:
            break               # it is unknown which accounts are free
        if table == USERS:
            rows[USERS][name] = [name, "x", number, rows[GROUPS][account.group][2], "",
                                 account.home, account.shell]
            rows["shadow"][name] = f"{name}:!:::::::".split(":")
        else:
            rows[GROUPS][name] = [name, "x", number, ""]
            rows["gshadow"][name] = [name, "!", "", ""]
        is_changed = True
    return is_changed


def _is_privileged(account: SystemAccount, sudoers: Collection[str]) -> bool:
    """Return True if the account, or the members that a group would get, had special rights."""
    if account.table == USERS and account.name in sudoers:
        return True
    group = account.group if account.table == USERS else account.name
    return group in PRIVILEGED_GROUPS or f"%{group}" in sudoers
