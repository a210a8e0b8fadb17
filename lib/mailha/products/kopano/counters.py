# SPDX-License-Identifier: GPL-2.0-or-later
"""The counters in Kopano's database, which a restore must not turn back.

The table singleinstances numbers the attachment files. Kopano writes a short message as N, but
reads N.gz first. So a number that is given out twice shows one user the message of another.

Clients remember other counters: the UIDs of IMAP (imapseq), the ids of the folders, which are their
UIDVALIDITY (hierarchy), and the state of ActiveSync (changes, syncs, source_key_auto_increment).
"""

from __future__ import annotations

import contextlib
import os
import re
from typing import Mapping, NamedTuple, Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products import counters
from mailha.products.kopano import cfg
from mailha.products.kopano.configuration import ATTACHMENT_PATH

FILE_NUMBERS = "singleinstances"

_UIDS, _SOURCE_KEYS = "imapseq", "source_key_auto_increment"
"""Rows of the table settings. The first is decimal; the second has 8 bytes, the lowest first."""

QUERY = f"""\
/*!80000 SET SESSION information_schema_stats_expiry = 0 */;
SELECT table_name, auto_increment FROM information_schema.tables
    WHERE table_schema = DATABASE() AND auto_increment IS NOT NULL AND table_name != 'names';
SELECT name, CONV(HEX(REVERSE(value)), 16, 10) FROM settings WHERE name = '{_SOURCE_KEYS}';
SELECT name, CAST(value AS UNSIGNED) FROM settings WHERE name = '{_UIDS}';
"""
"""Prints the counters. The ids in the table names have only 15 bits, so they allow no gap."""

_NUMBERED_FILE = re.compile(r"(?:/\d+/\d+/|/.+/s[0-9A-Fa-f]{32}i)(\d+)(?:\.gz)?(?:\.deleted)?")
"""A path with a file number, in the storages files and files_v2 (ECAttachmentStorage.cpp)."""


class Store(NamedTuple):
    """The name of Kopano's database, and the directory of its attachment files."""

    database: str
    attachments: str

    def sql(self, statements: str) -> str:
        """Return statements for the mariadb client that act on this database."""
        return f"USE {_quoted(self.database)};\n{statements}"


class KopanoCounters(counters.DatabaseCounters):
    """The counters of the server whose server.cfg is in one of some directories."""

    product = "Kopano"
    kind = "mariadb"
    missing_text = "Unknown database"
    has_folder_files = False
    step = "counters"
    title = "raise Kopano's counters, so that no file number or UID is used twice"
    harm = "users would get the messages of other users"

    def __init__(self, config_dirs: Sequence[str]) -> None:
        self._config_dirs = config_dirs

    def choose_servers(self, names: Sequence[str]) -> Sequence[str]:
        """Return the main instance of MariaDB, which is listed first."""
        return names[:1]

    def read(self, machine: Machine, run: counters.SqlRunner) -> dict[str, int]:
        """Return the result of QUERY."""
        return counters.parse(run(self._store(machine).sql(QUERY)))

    def raise_all(
        self, machine: Machine, run: counters.SqlRunner, seen: Mapping[str, int], age: float
    ) -> None:
        """Raise the counters, also above the files that are newer than the dump."""
        store, restored = self._store(machine), self.read(machine, run)
        next_file = max(highest_file_number(store.attachments) + 1, seen.get(FILE_NUMBERS, 0))
        run(store.sql(raising(restored, {**seen, FILE_NUMBERS: next_file}, age)))

    def _store(self, machine: Machine) -> Store:
        for directory in self._config_dirs:
            with contextlib.suppress(FileNotFoundError):
                settings = cfg.read(machine, f"{directory}/server.cfg").values()
                return Store(
                    settings.get("mysql_database") or "kopano",
                    os.path.normpath(settings.get("attachment_path") or ATTACHMENT_PATH),
                )
        raise errors.Failed("because Kopano has no server.cfg")


def highest_file_number(directory: str) -> int:
    """Return the highest number of an attachment file; 0 if there is none."""
    highest = 0
    for parent, directories, files in os.walk(directory):
        for name in (*directories, *files):
            if match := _NUMBERED_FILE.fullmatch(f"{parent.removeprefix(directory)}/{name}"):
                highest = max(highest, int(match[1]))
    return highest


def raising(restored: Mapping[str, int], seen: Mapping[str, int], age: float) -> str:
    """Return the statements that leave a gap after each counter.

    seen: higher values that some counters are known to have had. age: that of the backup.
    """
    statements, gap = [], counters.gap(age)
    for name, value in restored.items():
        highest = max(value, seen.get(name, 0))
        if name == _SOURCE_KEYS:
            key = (highest + gap).to_bytes(8, "little").hex()
            statement = f"UPDATE settings SET value = X'{key}' WHERE name = '{name}'"
        elif name == _UIDS:
            # All folders share this counter, so BUSY_GAP would be too little for a large site.
            uid = counters.skip(highest, counters.uid_gap(age) + min(highest, gap // 10))
            statement = f"UPDATE settings SET value = '{uid}' WHERE name = '{name}'"
        else:
            number = counters.skip(highest, gap)
            statement = f"ALTER TABLE {_quoted(name)} AUTO_INCREMENT = {number}"
        statements.append(f"{statement};\n")
    return "".join(statements)


def _quoted(name: str) -> str:
    return "`" + name.replace("`", "``") + "`"
