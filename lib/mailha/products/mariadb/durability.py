# SPDX-License-Identifier: GPL-2.0-or-later
"""Settings of MariaDB and MySQL with which a failover or a power cut loses acknowledged mail.

What the database writes outside of the disk that moves is not there on the other node. It starts
with an older state then, or does not start: measured with MariaDB 10.11 and 11.8, whose binary log
was on the node's own disk, as Debian's 50-server.cnf proposes.

Only `mailha setup` refuses such settings. In a cluster that exists they are reported.
"""

from __future__ import annotations

import os
import re
from typing import Iterable, Iterator, Mapping, NamedTuple, Sequence

from mailha.cluster.cib import Cib, every
from mailha.common import errors
from mailha.node import mounts, paths
from mailha.node.machine import Machine
from mailha.services import contents

DATA = "/var/lib/mysql"
"""Where the data are unless datadir says something else."""

PLACES = {"log_bin": "the binary log", "innodb_log_group_home_dir": "the redo log",
          "innodb_undo_directory": "the undo log", "innodb_data_home_dir": "a part of the data"}
"""Settings that name a directory, and what lies there. All of it has to move with the data."""

VALUES = {
    # 0 and 2 write the log once a second; 3 syncs it even more often than 1.
    "innodb_flush_log_at_trx_commit": ("0|2", "1"),
    # With a binary log, only that is synced at a commit.
    "sync_binlog": ("(?!1$).*", "1"),
    "innodb_doublewrite": ("0|off|false", "1"),
    "innodb_flush_method": ("nosync", "fsync"),
}
"""Settings with the values that are dangerous, as a pattern, and one that is not."""

LOST = "a power cut loses acknowledged mail"
BEHIND = "after a failover acknowledged mail is missing, or the database does not start"

MARIADB = "/usr/bin/mariadb"
"""Its client. That of MySQL has another name, and some packages of MariaDB lack that one."""

ZFS = "/sys/module/zfs"
"""There where this file system is in use. It writes a page as a whole by itself."""

FILESYSTEM = "ocf:heartbeat:Filesystem"

FILES = ("/etc/my.cnf", "/etc/mysql/my.cnf")
"""The configuration files, in the order in which they are read. They include others."""

QUERY = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ({})".format(", ".join(
    f"'{name}'" for name in ("datadir", "log_bin_basename", *PLACES, *VALUES)))

TIMEOUT = 10.0
"""Seconds for a program that prints settings, which takes a few hundredths of one."""


class Danger(NamedTuple):
    """A dangerous setting: what was found and where, the damage, and what to do."""

    found: str
    why: str
    remedy: str


# Settings, by name; log_bin is the path of the binary log, or OFF

def configured(machine: Machine) -> dict[str, str]:
    """Return what the configuration files say to the server. Raises errors.Failed."""
    said = machine.children.run(["my_print_defaults", "--mysqld"], timeout=TIMEOUT).stdout
    return dict(_option(line[2:]) for line in said.decode("utf-8", "replace").splitlines()
                if line.startswith("--"))


def running(machine: Machine, socket: str, timeout: float) -> dict[str, str]:
    """Return what the server on this socket uses, asked as root. Raises errors.Failed."""
    client = "mariadb" if machine.files.exists(MARIADB) else "mysql"
    said = machine.children.run(
        [client, "--no-defaults", "--batch", "--skip-column-names", "--user=root",
         f"--socket={socket}", f"--execute={QUERY}"], timeout=timeout).stdout
    found = dict(line.split("\t", 1) for line in said.decode("utf-8", "replace").splitlines()
                 if "\t" in line)
    if found.get("log_bin") == "ON":
        found["log_bin"] = found.get("log_bin_basename", "")
    return found


def _option(text: str) -> tuple[str, str]:
    """Return name and value of an option, which may be written with "-" or "_"."""
    name, _, value = text.partition("=")
    name = name.strip().replace("-", "_").removeprefix("loose_")
    if name.startswith("skip_"):
        return name[len("skip_"):], "OFF"
    return name, value.strip().strip("\"'")


# What is dangerous

def examine(machine: Machine, settings: Mapping[str, str], shared: Sequence[str]) -> list[Danger]:
    """Return the dangerous ones among the settings.

    shared: directories that move with the data, which need not be mounted here.
    """
    data = settings.get("datadir", DATA).rstrip("/")
    found = []
    for name, what in PLACES.items():
        place = settings.get(name, "")
        if place.startswith("/") and not _is_in(machine, place, [data, *shared]):
            found.append(Danger(
                _shown(machine, name, place), f"{what} does not move with the data, so {BEHIND}",
                "write 'log_bin = mysql-bin', which is in the data directory, and restart the "
                "database" if name == "log_bin" else "stop the database, move these files to "
                f"{data}, take the line out, and start it"))
    for name, (dangerous, right) in VALUES.items():
        # Unlike MySQL, MariaDB does not sync the binary log unless it is told to.
        unset = "0" if name == "sync_binlog" and machine.files.exists(MARIADB) else right
        value = settings.get(name, unset)
        if re.fullmatch(dangerous, value, re.IGNORECASE) and not (
                name == "sync_binlog" and settings.get("log_bin", "OFF") == "OFF"
                or name == "innodb_doublewrite" and machine.files.exists(ZFS)):
            found.append(Danger(_shown(machine, name, value), LOST,
                                f"write '{name} = {right}' into the section [mysqld], and restart "
                                "the database"))
    return found


def moving(machine: Machine, cib: Cib) -> list[str]:
    """Return the directories that the cluster mounts, on whatever node."""
    return [*(place for each in every(cib) if each.agent == FILESYSTEM
              for place in each.values("directory") if place), *contents.directories(machine)]


def elsewhere(machine: Machine, settings: Mapping[str, str]) -> list[str]:
    """Return the directories of PLACES that are not in the data directory."""
    named = [os.path.dirname(settings[name]) if name == "log_bin" else settings[name].rstrip("/")
             for name in PLACES if settings.get(name, "").startswith("/")]
    return [each for each in dict.fromkeys(named)
            if not _is_in(machine, each, [settings.get("datadir", DATA)])]


def tables_elsewhere(machine: Machine, data: str) -> list[str]:
    """Return the tables with a DATA DIRECTORY: a file in the data directory leads to each."""
    return [f"{database}.{name[:-len('.isl')]}" for database in machine.files.names(data)
            for name in machine.files.names(f"{data}/{database}") if name.endswith(".isl")]


def _is_in(machine: Machine, place: str, directories: Sequence[str]) -> bool:
    """Tell whether a place lies in one of these directories, maybe by a symbolic link."""
    def inside(path: str) -> bool:
        return any(mounts.is_at_or_below(path, each) for each in directories)

    if inside(place):
        return True
    try:
        return inside(paths.resolve(machine, place, timeout=TIMEOUT))
    except errors.MailhaError:
        return False


# Where it is written

def _shown(machine: Machine, name: str, value: str) -> str:
    """Return a setting with the file and line that make it, where one does."""
    where = ""
    for path, number, line in _lines(machine, FILES, set()):
        option, given = _option(line.partition("#")[0])
        if option == name:
            where = f" ({path}:{number})" if _plain(given) == _plain(value) else ""
    return f"{name} = {value}{where}"


def _plain(value: str) -> str:
    """Return a value of a file as the server shows it, as far as that is needed to compare."""
    if value.startswith("/"):
        return os.path.splitext(value.rstrip("/"))[0]
    return {"0": "off", "false": "off"}.get(value.lower(), value.lower())


def _lines(machine: Machine, files: Iterable[str], seen: set[str]
           ) -> Iterator[tuple[str, int, str]]:
    """Yield path, number and text of each line of configuration files and what they include."""
    for path in files:
        try:
            text = "" if path in seen else machine.files.read(path).decode("utf-8", "replace")
        except (OSError, errors.MailhaError):
            continue
        seen.add(path)
        for number, line in enumerate(text.splitlines(), 1):
            command, _, place = line.strip().partition(" ")
            place = place.strip().rstrip("/")
            if command == "!include":
                yield from _lines(machine, [place], seen)
            elif command == "!includedir":
                names = machine.files.names(place)
                yield from _lines(machine, [f"{place}/{name}" for name in names
                                            if name.endswith(".cnf")], seen)
            else:
                yield path, number, line
