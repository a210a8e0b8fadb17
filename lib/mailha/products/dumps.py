# SPDX-License-Identifier: GPL-2.0-or-later
"""The databases that a backup must dump, because their files cannot be copied while they run."""

from __future__ import annotations

import os
import re
import shlex
from fnmatch import fnmatch
from typing import Collection, NamedTuple, Sequence

from mailha.node.machine import Machine
from mailha.products import database_servers
from mailha.products.programs import REDIS_CLIENT


class Dump(NamedTuple):
    """How one kind of database is dumped, and loaded again.

    name: the kind of database.
    units: patterns for its services; each service gets its own dump.
    agents: the resource types that run it without a unit.
    programs: the names of the server's process.
    options: matches those arguments of the server that choose its configuration or its data.
        Each script gets its groups as $options.
    suffix: the suffix of the dump file.
    script: writes the dump to $file. $instance is the part of the unit's name after the "@". The
        other variables are the fields of RunningServer.
    locate: prints the directories of the stopped database $name, the main one first.
    load: replaces the files in these directories, "$@", with the dump on stdin. It runs in the
        main one, as its owner. It may start a server that no client can reach. $origin is the
        directory of the server that was dumped, or "" if the backup does not say. Lines of its
        output that begin with "warning:" are for the administrator.
    ending: a text near the end of each complete dump.
    """

    name: str
    units: Sequence[str]
    agents: Sequence[str]
    programs: Sequence[str]
    options: str
    suffix: str
    script: str
    locate: str
    load: str
    ending: str = ""


_RUNNING = """\
[ "$directory" ] || { echo 'its service runs no server, or several' >&2; exit 1; }
printf '%s\\n' "$directory" >"${file%.*}.origin"
"""

_SAME_ORIGIN = """\
if [ "$origin" ] && ! [ "$origin" -ef . ]; then
    echo "the dump is of the server in $origin, but the configuration names $PWD" >&2; exit 1
fi
"""

_EMPTY = """\
empty() {    # DIRECTORY [TEST]...; keeps what the database has not made
    directory=$1; shift
    find "$directory" -mindepth 1 -maxdepth 1 ! -name '.*' ! -name lost+found ! -name '*.pem' \\
        ! -name '*.crt' ! -name '*.key' ! -name '*.conf' "$@" -exec rm -r {} +
}
new=$PWD/.new; rm -rf "$new"; mkdir -m 700 "$new"
"""

_MARIADB = """\
PATH=$PATH:/usr/libexec defaults= places=
for option in $options; do
    case $option in --defaults-*) defaults="$defaults $option" ;; *) places="$places $option"; esac
done
: "${defaults:=${instance:+--defaults-group-suffix=.$instance}}"
server="$(command -v mariadbd || echo mysqld) $defaults"
"""

_SERVE_MARIADB = """\
serve() {    # [OPTION]...; runs the SQL on stdin in a server that no client can reach
    $server $places --datadir="$PWD" --skip-networking --socket="$new/socket" \\
        --pid-file="$new/pid" --log-error="$new/log.err" --skip-log-bin --event-scheduler=OFF \\
        --max-allowed-packet=1G --innodb-flush-log-at-trx-commit=0 --loose-mysqlx=OFF \\
        --loose-skip-slave-start "$@" &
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
"$(command -v mariadb || echo mysql)" ${instance:+--defaults-group-suffix=.$instance} \\
    --host=localhost --protocol=socket --socket="$socket" --skip-column-names
"""
"""The same for a database that is running. It is called as Dump.script is."""

_POSTGRESQL_PROGRAMS = """\
version=$(cat PG_VERSION)
PATH=/usr/lib/postgresql/$version/bin:/usr/pgsql-$version/bin:$PATH
"""

_POSTGRESQL_CLIENT = """\
# Debian's instance 15-main is the cluster 15/main, and needs the programs of that release.
[ -z "$instance" ] || export PGCLUSTER="${instance%%-*}/${instance#*-}"
export PGHOST="$host" PGPORT="${ports%% *}"
[ -z "$socket" ] || PGHOST=${socket%/*} PGPORT=${socket##*.}
"""

CHANGE_STOPPED_POSTGRESQL = _POSTGRESQL_PROGRAMS + (
    'postgres --single -j -D "$PWD" -c config_file=/dev/null -c exit_on_error=on '
    "-c log_checkpoints=off -c log_min_error_statement=panic -c log_error_verbosity=terse "
    '-c log_line_prefix= -c lc_messages=C "$database"'
)
QUERY_RUNNING_POSTGRESQL = _POSTGRESQL_CLIENT + (
    "runuser -u postgres -- psql --no-password -XAt -F '\t' -d \"$database\""
)
"""As for MariaDB, but in the database $database. Only the second prints rows."""

_SLAPD = """\
# slapd prefers -f to -F. Given both, its tools would write to that directory.
configuration=$(printf '%s\\n' "$options" | sed -nE 's/.*(-f [^ ]+).*/\\1/p;t;s/.*(-F )/\\1/p')
for top in /etc/ldap /etc/openldap; do    # the default of slapd itself
    [ -e $top/slapd.d/cn=config.ldif ] || [ ! -e $top/slapd.conf ] ||
        : "${configuration:=-f $top/slapd.conf}"
done
settings=$(
    # slapcat shows a slapd.conf only after a conversion, which needs an empty directory.
    scratch=$(mktemp -d /var/tmp/mailha.XXXXXX); trap 'rm -r "$scratch"' EXIT
    case $configuration in -f*) set -- -F "$scratch" ;; *) set --; esac
    slapcat $configuration "$@" -n 0 -o ldif-wrap=no
)
databases() {    # prints the directory and the suffix of each local database
    printf '%s\\n\\n' "$settings" | awk '
        sub(/^olcSuffix: /, "") && suffix == "" { suffix = $0; next }
        sub(/^olcDbDirectory: /, "") { directory = $0; next }
        $0 == "" { if (directory != "") print directory "\\t" suffix; directory = suffix = "" }'
}
tab=$(printf '\\t')
"""

_REDIS = "own_config=$options\n" + REDIS_CLIENT

DUMPS = (
    Dump(
        "mariadb",
        ("mariadb.service", "mariadb@*.service", "mysql.service", "mysqld.service"),
        ("mysql", "mariadb"),
        ("mariadbd", "mysqld"),
        r"(--(?:defaults-[\w-]+|datadir|innodb[\w-]+(?:home.dir|undo.directory))=\S+)",
        "sql",
        _RUNNING
        + """\
"$(command -v mariadb-dump || echo mysqldump)" ${instance:+--defaults-group-suffix=.$instance} \\
    --host=localhost --protocol=socket --socket="${socket:?the server has no unix socket}" \\
    --all-databases --single-transaction --routines --events --hex-blob --max-allowed-packet=1G \\
    >"$file"
""",
        locate=_MARIADB
        + """\
settings="$($server --print-defaults) $places"
setting() { printf '%s\\n' "$settings" | tr ' ' '\\n' | sed -nE "s,^--$1=/,/,p" | tail -n 1; }
setting datadir | grep . || echo /var/lib/mysql
for name in log.group.home.dir data.home.dir undo.directory; do setting innodb.$name; done
""",
        load=_MARIADB
        + _SAME_ORIGIN
        + _SERVE_MARIADB
        + _EMPTY
        + """\
databases() { ls -d -- */db.opt 2>/dev/null | grep -vE '^(mysql|sys|performance_schema|test)/'; }
saved=$(databases || :)
for directory; do empty "$directory" ! -name '*.flag' ! -name '*_upgrade_info'; done
if $server --version | grep -q MariaDB; then
    "$(command -v mariadb-install-db || echo mysql_install_db)" $defaults $places \\
        --datadir="$PWD" --skip-log-bin --skip-test-db --skip-name-resolve \\
        --auth-root-authentication-method=normal
else
    $server $places --initialize-insecure --datadir="$new" --skip-log-bin
    rm -f "$new"/*.pem; mv "$new"/* .
fi </dev/null
# A server that does not ignore lost+found dumps it as an empty database, with an invalid name.
sed -E '/^(CREATE DATABASE .*|USE )`#mysql50#lost\\+found`/d' | serve
if [ -z "$origin" ] && [ "$saved" ] && ! databases | grep -qxF -e "$saved"; then
    echo "the dump is of another server: it has none of the databases in $PWD" >&2; exit 1
fi
""",
        ending="-- Dump completed",
    ),
    Dump(
        "postgresql",
        ("postgresql.service", "postgresql[@-]*.service", "bm-postgresql.service"),
        ("pgsql",),
        ("postgres", "postmaster"),
        "",
        "sql",
        _RUNNING
        + _POSTGRESQL_CLIENT
        + """\
runuser -u postgres -- pg_dumpall --no-password --clean --if-exists >"$file"
""",
        locate="""\
if [ "$origin" ] && [ -f "$origin/PG_VERSION" ]; then
    printf '%s\\n' "$origin"
elif command -v pg_lsclusters >/dev/null; then
    pg_lsclusters -h | awk -v name="$instance" 'name ? $1 "-" $2 == name : $3 == 5432 {print $6}'
else
    systemctl show --value -p Environment "$name" | tr ' ' '\\n' | sed -n 's/^PGDATA=//p' |
        grep . || ls -d /var/lib/pgsql/data /var/lib/pgsql/*/data 2>/dev/null | head -n 1
fi
""",
        load=_SAME_ORIGIN
        + _EMPTY
        + _POSTGRESQL_PROGRAMS
        + """\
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
        ("slapd",),
        r"(-[fF]) *(\S+)",
        "ldif",
        _SLAPD
        + """\
databases | while IFS=$tab read -r directory suffix; do
    slapcat $configuration -b "$suffix"
done >"$file"
""",
        locate=_SLAPD + "databases | cut -f 1",
        load=_SLAPD
        + _EMPTY
        + """\
databases | cut -f 2 >.new/suffixes
# The part of each database begins with the entry of its suffix.
awk 'FILENAME != "-" { parts["dn: " tolower($0)] = FNR; next }
    tolower($0) in parts { part = parts[tolower($0)] }
    { print >(".new/" (part ? part : 1)) }' .new/suffixes -
# mailha 1.2 may have dumped an unused directory, even one with the same suffix.
has_most_entries() {    # PART FILES
    awk '/^dn:/ { dn = $0 } /^entryUUID:/ { uuid = $0 } $0 != "" || dn == "" { next }
        FILENAME == ARGV[1] { dumped[dn, uuid] }
        FILENAME == ARGV[2] { all++; found += (dn, uuid) in dumped }
        { dn = uuid = "" } END { exit all && found * 2 <= all }' "$1" "$2"
}
databases | cat -n | while IFS=$tab read -r number directory suffix; do
    part=.new/$((number)) is_readable=yes; touch $part
    slapcat $configuration -b "$suffix" >.new/files 2>/dev/null || is_readable=
    if ! has_most_entries $part .new/files; then
        [ "$is_readable" ] || { echo "$suffix has no dump, and damaged files" >&2; exit 1; }
        echo "warning: the dump lacks the entries of $suffix, so its files are used." \\
            "They were copied while slapd was running: check the users"
        continue
    fi
    [ "$is_readable" ] || echo "warning: the files of $suffix are damaged, so the dump cannot be" \\
        "compared with them. Entries in the dump: $(grep -c ^dn: $part)"
    empty "$directory" -type f ! -name DB_CONFIG
    slapadd $configuration -q -b "$suffix" -l $part
done
rm -r "$new"
""",
    ),
    Dump(
        "redis",
        ("redis.service", "valkey.service", "redis-server*.service", "valkey-server*.service"),
        ("redis",),
        ("redis-server", "valkey-server"),
        r"(/\S+\.conf)(?!\S)",
        "rdb",
        _RUNNING
        + "own_socket=$socket\n"
        + _REDIS
        + """\
case " $ports " in *" ${port:=6379} "*) ;; *) port=${ports%% *}; esac
if [ "$own_socket" ]; then set -- -s "$own_socket"; else set -- -h "$host" -p "$port"; fi
${client%% *} "$@" --rdb "$file"
""",
        locate=_REDIS + "setting dir",
        load=_SAME_ORIGIN
        + REDIS_CLIENT
        + "usual_config=$config\n"
        + _REDIS
        + """\
# mailha 1.2 dumped the server of the usual configuration.
if [ -z "$origin" ] && ! [ "$config" -ef "$usual_config" ]; then
    echo "warning: the dump of $name may be of another server, so its files are used"; exit
fi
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


def dump_script(machine: Machine, kind: Dump, unit: str, others: Collection[str] = ()) -> str:
    """Return the script that dumps the server of a unit. Raises errors.Failed.

    others: the units in which a resource agent may run that server instead.
    """
    server = database_servers.running(machine, kind.programs, [unit, *others])
    # slapd can be dumped while it is stopped, and Redis overwrites its arguments.
    is_visible = server.command and kind.name != "redis"
    command = server.command if is_visible else database_servers.configured_command(machine, unit)
    variables = {
        "options": _options(kind, command),
        "directory": server.directory,
        "socket": server.socket,
        "host": server.host,
        "ports": " ".join(map(str, server.ports)),
    }
    assignments = [f"{name}={shlex.quote(value)}" for name, value in variables.items()]
    return "\n".join([*assignments, kind.script])


def load_variables(machine: Machine, kind: Dump, name: str, file: str) -> list[str]:
    """Return the environment of `locate` and `load`, as NAME=VALUE. file: the path of the dump."""
    command = database_servers.configured_command(machine, f"{name}.service")
    origin = Machine().files.text(origin_file(file)).rstrip("\n")
    return [
        f"name={name}",
        f"instance={name.partition('@')[2]}",
        f"options={_options(kind, command)}",
        f"origin={origin}",
    ]


def origin_file(file: str) -> str:
    """Return the file next to a dump that names the directory of the server."""
    return f"{os.path.splitext(file)[0]}.origin"


def _options(kind: Dump, command: str) -> str:
    words: list[str] = []
    for match in re.finditer(rf"(?<!\S){kind.options}", command):
        words += match.groups()
    return " ".join(words)
