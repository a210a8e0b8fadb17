# SPDX-License-Identifier: GPL-2.0-or-later
"""The files of MariaDB or PostgreSQL that a dump replaces.

A dump can lack a database or a table, for example because of an option in /root/.my.cnf. So its
headings are compared with the data directory, and after any difference no file counts as replaced.
Neither does a file that is unknown here, such as a key, a binary log or the administrator's notes.
"""

from __future__ import annotations

import os
import re
from typing import Sequence

HEADINGS = (
    "^-- (Current Database: |Dumping data for table |Temporary (table|view) structure for view "
    '|WHERE: |Database ".*" dump$)'
)
"""For grep -E: the lines of a dump that replaced() needs."""

KEPT = ("performance_schema", "PG_VERSION")
"""One of these remains in a data directory, and belongs to the server's user."""

ALWAYS_REPLACED = ("ibdata1", "base")
"""If a dump replaces anything, it replaces one of these."""

_MARIADB_SHARED = re.compile(
    r"ibdata\d+|ib_logfile\d+|ibtmp\d+|undo_?\d+|ib_buffer_pool|aria_log(\.\d+|_control)|tc\.log"
    r"|ddl_recovery.*\.log|.*\.(pid|sock)"
)

_MARIADB_TABLE_FILE = re.compile(r"db\.opt|.*\.(frm|ibd|par|sdi|M[AY][DI]|CS[MV]|TR[GN])")

_MARIADB_BUILT_IN = ("performance_schema", "sys")
"""The databases that no dump has, and that each new server gets."""

_MARIADB_INTERNAL = ("#sql", "FTS_", "fts_")
"""The beginnings of temporary tables and of the files of a full-text index."""

_POSTGRESQL = re.compile(r"base|global|pg_[a-z_]+|postmaster\.(pid|opts)")


def replaced(kind: str, directory: str, headings: Sequence[str]) -> list[str]:
    """Return the names in a data directory that a dump replaces. Raises OSError."""
    find = _of_mariadb if kind == "mariadb" else _of_postgresql
    names = sorted(find(directory, headings))
    has_link = any(os.path.islink(f"{directory}/{name}") for name in names)
    return [] if has_link else names


def _of_mariadb(directory: str, headings: Sequence[str]) -> list[str]:
    dumped = _dumped_tables(headings)
    # Only an account that may read everything gets the system's own database.
    if "mysql" not in dumped or any(line.startswith("-- WHERE:") for line in headings):
        return []
    names = []
    for name in os.listdir(directory):
        if _MARIADB_SHARED.fullmatch(name):
            names.append(name)
        elif name not in _MARIADB_BUILT_IN and os.path.isdir(f"{directory}/{name}"):
            files = os.listdir(f"{directory}/{name}")
            tables = dumped.get(_decode(name))
            # A dump leaves out the logs and the statistics in the database mysql.
            if name != "mysql" and not _stored_tables(files).issubset(tables or ()):
                return []
            # MariaDB treats each directory as a database, also one of the administrator.
            if tables is not None and files and all(map(_MARIADB_TABLE_FILE.fullmatch, files)):
                names.append(name)
    return names


def _dumped_tables(headings: Sequence[str]) -> dict[str, set[str]]:
    """Return the tables and views of each database in a dump."""
    databases: dict[str, set[str]] = {}
    tables: set[str] = set()
    for line in headings:
        name = line.partition("`")[2].removesuffix("`")
        if line.startswith("-- Current Database:"):
            tables = databases.setdefault(name, set())
        else:
            tables.add(name)
    return databases


def _stored_tables(files: Sequence[str]) -> set[str]:
    """Return the tables and views that have files. A partition is TABLE#P#NAME."""
    tables = set()
    for file in files:
        if file.endswith((".frm", ".ibd", ".MYD")) and not file.startswith(_MARIADB_INTERNAL):
            tables.add(_decode(re.split(r"[#.]", file)[0]))
    return tables


def _decode(file: str) -> str:
    """Return the name that a file stands for. Letters such as "ä" stay encoded, and so differ."""
    return re.sub(r"@([0-9a-f]{4})", lambda match: chr(int(match[1], 16)), file)


def _of_postgresql(directory: str, headings: Sequence[str]) -> list[str]:
    """pg_dumpall skips each database that allows no connection, as template0 does."""
    stored = [name for name in os.listdir(f"{directory}/base") if name.isdigit()]
    dumped = [line for line in headings if line.startswith('-- Database "')]
    has_tablespace = bool(os.listdir(f"{directory}/pg_tblspc"))
    if len(dumped) != len(stored) - 1 or has_tablespace:
        return []
    return list(filter(_POSTGRESQL.fullmatch, os.listdir(directory)))
