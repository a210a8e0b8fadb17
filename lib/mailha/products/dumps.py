# SPDX-License-Identifier: GPL-2.0-or-later
"""The databases that a backup must dump, because their files cannot be copied while they run."""

from __future__ import annotations

from typing import NamedTuple, Sequence

from mailha.products.programs import REDIS_CLIENT


class Dump(NamedTuple):
    """How `mailha backup` dumps one kind of database.

    name: the kind of database.
    units: patterns for its services; each service gets its own dump.
    agents: the resource types that run it without a unit.
    suffix: the suffix of the dump file.
    script: writes the dump to $file. $instance is the part of the unit's name after the "@".
    """

    name: str
    units: Sequence[str]
    agents: Sequence[str]
    suffix: str
    script: str


DUMPS = (
    Dump(
        "mariadb",
        ("mariadb.service", "mariadb@*.service", "mysql.service", "mysqld.service"),
        ("mysql", "mariadb"),
        "sql",
        """\
"$(command -v mariadb-dump || echo mysqldump)" ${instance:+--defaults-group-suffix=.$instance} \\
    --all-databases --single-transaction --routines --events --hex-blob --max-allowed-packet=1G \\
    >"$file"
""",
    ),
    Dump(
        "postgresql",
        ("postgresql.service", "postgresql[@-]*.service", "bm-postgresql.service"),
        ("pgsql",),
        "sql",
        """\
# Debian's instance 15-main is the cluster 15/main.
[ -z "$instance" ] || export PGCLUSTER="${instance%%-*}/${instance#*-}"
runuser -u postgres -- pg_dumpall --no-password --clean --if-exists >"$file"
""",
    ),
    Dump(
        "slapd",
        ("slapd.service",),
        ("slapd",),
        "ldif",
        """\
settings=$(slapcat -n 0)
printf '%s\\n' "$settings" | sed -n 's/^olcSuffix: //p' | while read -r suffix; do
    slapcat -b "$suffix"
done >"$file"
""",
    ),
    Dump(
        "redis",
        ("redis.service", "valkey.service", "redis-server*.service", "valkey-server*.service"),
        ("redis",),
        "rdb",
        REDIS_CLIENT
        + """\
$client --rdb "$file"
""",
    ),
)
