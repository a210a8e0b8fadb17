# SPDX-License-Identifier: GPL-2.0-or-later
"""The Postfix part of the mail servers' config-sync profiles: files, reloads and tables.

A map is a source file such as /etc/postfix/virtual; its table is the file that postmap builds from
it. The config-sync agent loads this module on every call, so it must stay quick to import.
"""

from __future__ import annotations

import os
import re
from typing import Callable, Container

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.sync.profile import ReloadedService, TableBuilder

DIRECTORY = "/etc/postfix/"

MAIN_FILES = (DIRECTORY + "main.cf", DIRECTORY + "master.cf")
"""The files that refer to maps, certificates and other files."""

SERVICE = ReloadedService(("postfix.service",), (DIRECTORY,))

NEWALIASES, POSTMAP = "newaliases", "postmap "
"""The names of the hooks. POSTMAP is a prefix, to which the path of the map is appended."""

SUFFIXES = {"hash": (".db",), "btree": (".db",), "lmdb": (".lmdb",), "cdb": (".cdb",),
            "dbm": (".dir", ".pag"), "sdbm": (".dir", ".pag")}
"""Each type of table that postmap builds, with the suffixes of its files."""

_USUAL_SUFFIXES = (".db", ".lmdb", ".cdb")
"""Those of the types that distributions have as default_database_type."""

_ALIASES = ("/etc/aliases", "/etc/mail/aliases", "/etc/postfix/aliases")
_NOT_MAPS = ("main.cf", "master.cf", "dynamicmaps.cf", "makedefs.out", "postfix-files")


class PostfixTables(TableBuilder):
    """Runs postmap or newaliases for a changed file whose table is not replicated."""

    suffixes = tuple(sorted(set().union(*SUFFIXES.values())))

    def hook_for(self, path: str) -> str:
        """Return the name of the hook for a changed file, or ""."""
        if path in _ALIASES:
            return NEWALIASES
        if path.startswith(DIRECTORY) and not path.endswith(self.suffixes) \
                and os.path.basename(path) not in _NOT_MAPS:
            return POSTMAP + path
        return ""

    def command(self, machine: Machine, hook: str, why_not: Callable[[str], str],
                replicated: Container[str]) -> tuple[str, ...]:
        """Return the command line for a hook, or () if no table needs to be built."""
        if hook == NEWALIASES:
            if any(self._must_build_table(machine, path, why_not, replicated) for path in _ALIASES):
                return ("newaliases",)
        elif hook.startswith(POSTMAP):
            path = hook[len(POSTMAP):]
            if self._must_build_table(machine, path, why_not, replicated) \
                    and os.path.isfile(machine.root + path):
                table_type = _table_type(machine, path)
                return "postmap", f"{table_type}:{path}" if table_type else path
        return ()

    def activation_commands(self, machine: Machine, path: str) -> list[tuple[str, ...]]:
        """Return the commands that make the running Postfix use a changed file."""
        if not path.startswith((DIRECTORY, *_ALIASES)):
            return []
        build = self.command(machine, self.hook_for(path), lambda _: "it is not restored", ())
        return [command for command in (build, ("postfix", "reload")) if command]

    def _must_build_table(self, machine: Machine, path: str,
                          why_not_replicated: Callable[[str], str],
                          replicated: Container[str]) -> bool:
        """Return True if this node must build the table of a map, because it is not replicated."""
        table_type = _table_type(machine, path)
        tables = [path + suffix for suffix in SUFFIXES.get(table_type or "", _USUAL_SUFFIXES)]
        unreplicated = [table for table in tables if why_not_replicated(table)]
        if any(table in replicated for table in tables):
            return False
        return any(os.path.exists(machine.root + table) for table in unreplicated) or (
            unreplicated == tables and os.path.exists(machine.root + path)
            # A README or a key needs no table.
            and (path in _ALIASES or table_type is not None))


TABLES = PostfixTables()

ALIAS_FILES = ("/etc/aliases", *(f"/etc/aliases{suffix}" for suffix in TABLES.suffixes))
"""Postfix uses these even if main.cf does not name them."""


def _table_type(machine: Machine, path: str) -> str | None:
    """Return the type of a map, such as "hash"; "" for the default type.

    Return None if Postfix's configuration does not use the path as a map.
    """
    expression = re.compile(rf"(?:\b({'|'.join(SUFFIXES)})|default_database_type\}}?):"
                            + re.escape(path) + r"(?=[\s,}]|$)")
    for file in MAIN_FILES:
        try:
            text = os.fsdecode(machine.files.read(file))
        except (OSError, errors.Failed):
            continue
        text = re.sub(r"\$[{(]?config_directory[})]?/", DIRECTORY, text)
        for line in text.splitlines():
            if not line.lstrip().startswith("#"):
                match = expression.search(line)
                if match:
                    return match.group(1) or ""
    return None
