# SPDX-License-Identifier: GPL-2.0-or-later
"""The databases that a backup must dump, because their files cannot be copied while they run."""

from __future__ import annotations

from fnmatch import fnmatch
from typing import NamedTuple, Sequence

from mailha.products.programs import REDIS_CLIENT


class Dump(NamedTuple):
    """How one kind of database is dumped, and loaded again.

    name: the kind of database.
    units: patterns for its services; each service gets its own dump.
    agents: the resource types that run it without a unit.
    suffix: the suffix of the dump file.
    script: writes the dump to $file. $instance is the part of the unit's name after the "@".
    locate: prints the directories of the stopped database $name, the main one first.
    load: replaces the files in these directories, "$@", with the dump on stdin. It runs in the
        main one, as its owner. It may start a server that no client can reach.
    ending: a text near the end of each complete dump.
    """

    name: str
    units: Sequence[str]
    agents: Sequence[str]
    suffix: str
    script: str
    locate: str
    load: str
    ending: str = ""


_EMPTY = """\
empty() {    # DIRECTORY [TEST]...; keeps what the database has not made
    directory=$1; shift
    find "$directory" -mindepth 1 -maxdepth 1 ! -name '.*' ! -name lost+found ! -name '*.pem' \\
        ! -name '*.crt' ! -name '*.key' ! -name '*.conf' "$@" -exec rm -r {} +
}
new=$PWD/.new; rm -rf "$new"; mkdir -m 700 "$new"
"""

_MARIADB = """\
PATH=$PATH:/usr/libexec group=${instance:+--defaults-group-suffix=.$instance}
server="$(command -v mariadbd || echo mysqld) $group"
"""

_SERVE_MARIADB = """\
serve() {    # [OPTION]...; runs the SQL on stdin in a server that no client can reach
    $server --datadir="$PWD" --skip-networking --socket="$new/socket" --pid-file="$new/pid" \\
        --log-error="$new/log.err" --skip-log-bin --event-scheduler=OFF --max-allowed-packet=1G \\
        --innodb-flush-log-at-trx-commit=0 --loose-mysqlx=OFF --loose-skip-slave-start "$@" &
    trap 'kill $! 2>/dev/null; wait' EXIT
    client="$(command -v mariadb || echo mysql) --no-defaults --user=root --socket=.new/socket"
    until $client --execute='DO 1' </dev/null 2>/dev/null; do
        kill -0 $! 2>/dev/null || { grep -m 1 ERROR "$new/log.err" >&2; exit 1; }
        sleep 0.2
    done
    $client --max-allowed-packet=1G --skip-column-names
    trap - EXIT; kill $!; wait $!; rm -r "$new"
}
"""

QUERY_STOPPED_MARIADB = _MARIADB + _SERVE_MARIADB + _EMPTY + "serve --skip-grant-tables\n"
"""Runs the SQL on stdin, and prints the rows. It is called as Dump.load is."""

QUERY_RUNNING_MARIADB = """\
"$(command -v mariadb || echo mysql)" ${instance:+--defaults-group-suffix=.$instance} -N
"""
"""The same for a database that is running. It is called as Dump.script is."""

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
        locate=_MARIADB
        + """\
setting() { $server --print-defaults | tr ' ' '\\n' | sed -nE "s,^--$1=/,/,p" | tail -n 1; }
setting datadir | grep . || echo /var/lib/mysql
for name in log.group.home.dir data.home.dir undo.directory; do setting innodb.$name; done
""",
        load=_MARIADB
        + _SERVE_MARIADB
        + _EMPTY
        + """\
for directory; do empty "$directory" ! -name '*.flag' ! -name '*_upgrade_info'; done
if $server --version | grep -q MariaDB; then
    "$(command -v mariadb-install-db || echo mysql_install_db)" $group --datadir="$PWD" \\
        --skip-log-bin --skip-test-db --skip-name-resolve --auth-root-authentication-method=normal
else
    $server --initialize-insecure --datadir="$new" --skip-log-bin; rm -f "$new"/*.pem; mv "$new"/* .
fi </dev/null
# A server that does not ignore lost+found dumps it as an empty database, with an invalid name.
sed -E '/^(CREATE DATABASE .*|USE )`#mysql50#lost\\+found`/d' | serve
""",
        ending="-- Dump completed",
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
        locate="""\
if command -v pg_lsclusters >/dev/null; then
    pg_lsclusters -h | awk -v name="$instance" 'name ? $1 "-" $2 == name : $3 == 5432 {print $6}'
else
    systemctl show --value -p Environment "$name" | tr ' ' '\\n' | sed -n 's/^PGDATA=//p' |
        grep . || ls -d /var/lib/pgsql/data /var/lib/pgsql/*/data 2>/dev/null | head -n 1
fi
""",
        load=_EMPTY
        + """\
version=$(cat PG_VERSION)
PATH=/usr/lib/postgresql/$version/bin:/usr/pgsql-$version/bin:$PATH
empty . ! -name PG_VERSION
export PGDATA="$new" PGHOST="$new"
initdb --no-sync --auth=trust --encoding=UTF8 --locale=C.UTF-8 </dev/null
pg_ctl start --log="$new/log.txt" -o "-c listen_addresses= -c fsync=off -k '$new'" </dev/null
trap 'pg_ctl stop --timeout=3600' EXIT
sed -E '1,/^CREATE ROLE postgres;$/{/^(DROP ROLE IF EXISTS|CREATE ROLE) postgres;$/d}' |
    psql -qX -v ON_ERROR_STOP=1 -v VERBOSITY=terse postgres >/dev/null
trap - EXIT; pg_ctl stop --timeout=3600
rm "$new"/*.conf "$new/log.txt"; mv "$new"/* .; rmdir "$new"
""",
        ending="-- PostgreSQL database cluster dump complete",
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
        locate="slapcat -n 0 -o ldif-wrap=no | sed -n 's/^olcDbDirectory: //p'",
        load=_EMPTY
        + """\
slapcat -n 0 -o ldif-wrap=no | sed -n 's/^olcSuffix: //p' >.new/suffixes
# The part of each database begins with the entry of its suffix.
awk 'FILENAME != "-" { parts["dn: " tolower($0)] = FNR; next }
    tolower($0) in parts { part = parts[tolower($0)] }
    { print >(".new/" (part ? part : 1)) }' .new/suffixes -
for directory; do empty "$directory" -type f ! -name DB_CONFIG; done
cat -n .new/suffixes | while read -r part suffix; do
    touch .new/$part; slapadd -q -b "$suffix" -l .new/$part
done
rm -r "$new"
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
        locate=REDIS_CLIENT + "setting dir",
        load=REDIS_CLIENT
        + """\
dump=$(setting dbfilename) journal=$(setting appendfilename) parts=$(setting appenddirname)
: "${dump:=dump.rdb}" "${journal:=appendonly.aof}" "${parts:=appendonlydir}"
rm -f "$journal" "$parts/$journal" "$parts/$journal".*
cat >"$dump"
# With this setting Redis ignores the dump. But a dump is also a valid start of the journal.
[ "$(setting appendonly)" != yes ] || cp "$dump" "$journal"
""",
    ),
)


def kind_of(name: str) -> Dump | None:
    """Return the row for a database, which has the name of its service."""
    for dump in DUMPS:
        if any(fnmatch(f"{name}.service", pattern) for pattern in dump.units):
            return dump
    return None
