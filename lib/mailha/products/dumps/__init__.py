# SPDX-License-Identifier: GPL-2.0-or-later
"""The databases that a backup must dump, because their files cannot be copied while they run.

SQLite has no server; see sqlite.py. raw_files.py says which files a dump replaces. Each other kind
of database has one script in this folder. Its first argument is one of these actions.

For a running server, as root; see client_command():
    dump    writes the dump to $file, and the server's directory to origin_file()
    query   runs the SQL on stdin, and prints the rows

For a stopped server; see load_variables():
    locate  prints its directories, the main one first
    load    replaces the files in these directories with the dump on stdin. Lines of its output
            that begin with "warning:" are for the administrator.
    change  runs the SQL on stdin; MariaDB prints the rows

`load` and `change` get the directories as further arguments, and run in the main one, as its owner.
They may start a server that no client can reach. Only MariaDB and PostgreSQL have `query` and
`change`; PostgreSQL then uses the database $database.
"""

from __future__ import annotations

import contextlib
import os
import re
from fnmatch import fnmatch
from pathlib import Path
from typing import Collection, NamedTuple, Sequence

from mailha.node.machine import Machine
from mailha.products import database_servers
from mailha.products.mariadb.durability import NoDefault, default_datadir


class Dump(NamedTuple):
    """How one kind of database is dumped, and loaded again.

    name: the kind of database.
    units: patterns for its services; each service gets its own dump.
    agents: the resource types that run it without a unit.
    programs: the names of the server's process.
    options: matches those arguments of the server that choose its configuration or its data.
        The script gets its groups as $options.
    suffix: the suffix of the dump file.
    script: the text of NAME.sh.
    ending: a text near the end of each complete dump.
    """

    name: str
    units: Sequence[str]
    agents: Sequence[str]
    programs: Sequence[str]
    options: str
    suffix: str
    script: str
    ending: str = ""

    def command(self, action: str, *directories: str) -> list[str]:
        """Return the command for an action of the script.

        It contains the text, because the database's user may have no access to this library.
        """
        return ["sh", "-c", self.script, f"{self.name}.sh", action, *directories]


def _read(name: str) -> str:
    return Path(__file__).with_name(name).read_text(encoding="utf-8")


REDIS = Dump(
    "redis",
    ("redis.service", "valkey.service", "redis-server*.service", "valkey-server*.service"),
    ("redis",),
    ("redis-server", "valkey-server"),
    r"(/\S+\.conf)(?!\S)",
    "rdb",
    _read("redis.sh"),
)
"""Its script has the further action `setting NAME`, which prints a configured value."""

DUMPS = (
    Dump(
        "mariadb",
        ("mariadb.service", "mariadb@*.service", "mysql.service", "mysqld.service"),
        ("mysql", "mariadb"),
        ("mariadbd", "mysqld"),
        r"(--(?:defaults-[\w-]+|datadir|innodb[\w-]+(?:home.dir|undo.directory))=\S+)",
        "sql",
        _read("mariadb.sh"),
        ending="-- Dump completed",
    ),
    Dump(
        "postgresql",
        ("postgresql.service", "postgresql[@-]*.service", "bm-postgresql.service"),
        ("pgsql",),
        ("postgres", "postmaster"),
        "",
        "sql",
        _read("postgresql.sh"),
        ending="-- PostgreSQL database cluster dump complete",
    ),
    Dump(
        "slapd",
        ("slapd.service",),
        ("slapd",),
        ("slapd",),
        r"(-[fF]) *(\S+)",
        "ldif",
        _read("slapd.sh"),
    ),
    REDIS,
)


def kind_of(name: str) -> Dump | None:
    """Return the row for a database, which has the name of its service."""
    for dump in DUMPS:
        if any(fnmatch(f"{name}.service", pattern) for pattern in dump.units):
            return dump
    return None


def client_command(
    machine: Machine, kind: Dump, action: str, name: str, others: Collection[str] = ()
) -> list[str]:
    """Return the command for `dump` or `query` at the server of a service. Raises errors.Failed.

    others: the units in which a resource agent may run that server instead.
    """
    unit = f"{name}.service"
    server = database_servers.running(machine, kind.programs, [unit, *others])
    # slapd can be dumped while it is stopped, and Redis overwrites its arguments.
    is_visible = server.command and kind.name != "redis"
    command = server.command if is_visible else database_servers.configured_command(machine, unit)
    return [
        "env",
        f"instance={name.partition('@')[2]}",
        f"options={_options(kind, command)}",
        f"directory={server.directory}",
        f"socket={server.socket}",
        f"host={server.host}",
        f"ports={' '.join(map(str, server.ports))}",
        *kind.command(action),
    ]


def load_variables(machine: Machine, kind: Dump, name: str, file: str) -> list[str]:
    """Return the environment for a stopped server, as NAME=VALUE. file: the path of the dump.

    $origin is the directory of the server that was dumped, or "" if the backup does not say.
    $default is the directory that MariaDB uses if no file names one, or "" if that is unknown.
    """
    command = database_servers.configured_command(machine, f"{name}.service")
    origin = Machine().files.text(origin_file(file)).rstrip("\n") if file else ""
    default = ""
    if kind.name == "mariadb":
        with contextlib.suppress(NoDefault):
            default = default_datadir(machine)
    return [
        f"default={default}",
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
