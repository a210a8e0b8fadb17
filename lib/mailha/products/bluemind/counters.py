# SPDX-License-Identifier: GPL-2.0-or-later
"""The counters in the database of BlueMind 5, which a restore must not turn back.

Each folder has its last UID in t_mailbox_replica (MailboxReplicaStore.java). A new folder gets the
id of its container as its UIDVALIDITY (DbReplicatedMailboxesService.java).
"""

from __future__ import annotations

import contextlib
from typing import Mapping

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products import counters
from mailha.products.bluemind import configuration

_PACKAGE_QUERY_TIMEOUT = 30.0

_CONTAINERS = "t_container_id_seq"

QUERY = f"""\
SELECT uid_validity, max(last_uid) FROM t_mailbox_replica GROUP BY uid_validity;
SELECT '{_CONTAINERS}', last_value FROM {_CONTAINERS};
"""
"""Prints the last UID for each UIDVALIDITY, and the last id of a container."""


class BluemindCounters(counters.DatabaseCounters):
    """The counters of BlueMind 5. Earlier releases count in the files of Cyrus."""

    product = "BlueMind"
    kind = "postgresql"
    database = "bj-data"
    own_server = "bm-postgresql"
    missing_text = "does not exist"
    has_folder_files = True
    step = "bluemind"
    title = "with BlueMind 5, raise the counters in its database"

    def read(self, machine: Machine, run: counters.SqlRunner) -> dict[str, int]:
        """Return the result of QUERY."""
        return counters.parse(run(QUERY))

    def raise_all(
        self, machine: Machine, run: counters.SqlRunner, seen: Mapping[str, int], age: float
    ) -> None:
        """Raise the counters, unless the table only mirrors Cyrus."""
        with contextlib.suppress(errors.NotInstalled):
            if configuration.installed_version(machine, _PACKAGE_QUERY_TIMEOUT).release < (5, 0):
                return
        run(raising(seen, age))


def raising(seen: Mapping[str, int], age: float) -> str:
    """Return the statements that leave a gap after each counter.

    seen: the result of QUERY before the restore, if it is known. age: that of the backup.
    """
    statements, gap = "", counters.uid_gap(age)
    if rows := ",".join(f"({name},{uid})" for name, uid in seen.items() if name.isdecimal()):
        statements = f"""\
UPDATE t_mailbox_replica SET last_uid = seen.uid FROM (VALUES {rows}) seen (validity, uid)
    WHERE uid_validity = seen.validity AND last_uid < seen.uid;
"""
    return f"""{statements}\
UPDATE t_mailbox_replica SET highest_mod_seq = highest_mod_seq + {counters.gap(age)},
    last_uid = last_uid + {gap} + least(last_uid, {counters.BUSY_GAP});
SELECT setval(oid, greatest(nextval(oid), {seen.get(_CONTAINERS, 0)}) + {gap + counters.BUSY_GAP})
    FROM pg_class WHERE relname = '{_CONTAINERS}';
"""
