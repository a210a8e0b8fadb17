# SPDX-License-Identifier: GPL-2.0-or-later
"""Read and write this node's passwd, shadow, group and gshadow."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from typing import Iterable

from mailha.common import errors
from mailha.node import editing
from mailha.node.files import failure
from mailha.node.machine import Machine
from mailha.sync.system_accounts import ADMIN_GROUPS, HUMAN_IDS, Rows

LARGEST = 64 << 20

SUDOERS = ("/etc/sudoers", "/etc/sudoers-rs")
"""The main files of sudo. sudo-rs prefers the second one, if it exists."""

FIELDS = {"group": 4, "gshadow": 4, "shadow": 9, "passwd": 7}
"""The account files, each with its number of fields, in the order in which they are written.

This order ensures that a power cut never leaves a new user without a group or a password.
"""


class AccountFile:
    """One account file. Lines that are not entries are preserved.

    rows: the fields of each entry, by name.
    """

    def __init__(self, machine: Machine, name: str) -> None:
        self.path = f"/etc/{name}"
        self._text = read_text(machine, self.path)
        if self._text is None and name in ("passwd", "group"):
            raise errors.Failed(f"{self.path} does not exist",
                                remedy=f"restore it from {self.path}-")
        self._lines = self._text.removesuffix("\n").split("\n") if self._text else []
        self.rows: dict[str, list[str]] = {}
        self._names: dict[int, str] = {}
        for index, line in enumerate(self._lines):
            row = line.split(":")
            if is_entry(name, row) and row[0] not in self.rows:
                self.rows[row[0]], self._names[index] = row, row[0]

    def save(self, machine: Machine) -> None:
        """Write the file if it exists and has changed."""
        old = set(self._names.values())
        new = [":".join(row) for name, row in self.rows.items() if name not in old]
        lines = []
        for index, line in enumerate(self._lines):
            if line.startswith(("+", "-")):         # local entries must precede NIS entries
                lines += new
                new = []
            if index not in self._names:
                lines.append(line)
            elif self._names[index] in self.rows:
                lines.append(":".join(self.rows[self._names[index]]))
        if self._text is not None and lines + new != self._lines:
            editing.rewrite(machine, self.path, "".join(f"{line}\n" for line in lines + new))


def read_rows(machine: Machine, tables: Iterable[str]) -> Rows:
    """Return the entries of these account files. Raises errors.Failed."""
    return {name: AccountFile(machine, name).rows for name in tables}


def read_lines(machine: Machine, table: str) -> list[str]:
    """Return the lines of an account file; none if it is missing. Raises errors.Failed."""
    text = read_text(machine, f"/etc/{table}") or ""
    return os.fsencode(text).decode("utf-8", "replace").splitlines()


def read_sudoers(machine: Machine) -> set[str]:
    """Return the users and %groups that are listed in sudoers."""
    sudoers: set[str] = set()
    included = [f"/etc/sudoers.d/{name}" for name in machine.files.names("/etc/sudoers.d")]
    for path in (*SUDOERS, *included):
        with suppress(errors.Failed):
            for line in (read_text(machine, path) or "").replace("\\\n", " ").splitlines():
                users, _, rest = line.partition("#")[0].strip().partition("=")
                if not users.startswith(("Defaults", "Cmnd_Alias", "Host_Alias", "Runas_Alias")):
                    sudoers.update(re.split(r"[\s,]+", rest) if users.startswith("User_Alias") else
                                   re.split(r"\s+", re.sub(r"\s*,\s*", ",", users))[0].split(","))
    return sudoers


def administrators(machine: Machine) -> list[str]:
    """Return the human users who are members of ADMIN_GROUPS or are listed in sudoers."""
    sudoers, gids = read_sudoers(machine), set()
    for name, row in AccountFile(machine, "group").rows.items():
        if name in ADMIN_GROUPS or f"%{name}" in sudoers:
            sudoers.update(members_of(row))
            gids.add(row[2])
    return sorted(name for name, row in AccountFile(machine, "passwd").rows.items()
                  if is_human(row) and (name in sudoers or row[3] in gids))


def is_entry(table: str, row: list[str]) -> bool:
    """Return False for comments, NIS lines and damaged lines."""
    numbers = {"passwd": row[2:4], "group": row[2:3]}.get(table, [])
    return len(row) == FIELDS[table] and row[0][:1] not in ("", "+", "-", "#") \
        and all(number.isdecimal() for number in numbers)


def is_human(row: list[str]) -> bool:
    """Return True for an account with an id in HUMAN_IDS."""
    return int(row[2]) in HUMAN_IDS


def is_system(row: list[str]) -> bool:
    """Return True for any other account except root."""
    return int(row[2]) != 0 and not is_human(row)


def members_of(row: list[str]) -> list[str]:
    """Return the members that the entry of a group lists."""
    return [name for name in row[3].split(",") if name]


def read_text(machine: Machine, path: str) -> str | None:
    """Return the contents of a file, or None if it does not exist. Raises errors.Failed."""
    try:
        return os.fsdecode(machine.files.read(path, LARGEST))
    except FileNotFoundError:
        return None
    except OSError as error:
        raise failure("read", path, error) from None
