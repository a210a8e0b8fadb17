# SPDX-License-Identifier: GPL-2.0-or-later
"""Find MariaDB and MySQL settings that can lose acknowledged mail in a failover or a power cut.

Files that the database writes outside the cluster's disks are missing on the other node. The
database then starts with an older state, or does not start. This was measured with MariaDB 10.11
and 11.8, with the binary log on the node's local disk, as Debian's 50-server.cnf suggests.

Only `mailha setup` refuses such settings. In an existing cluster they are merely reported.
"""

from __future__ import annotations

import os
import re
from typing import Iterable, Iterator, Mapping, NamedTuple, Sequence

from mailha.cluster.cib import Cib, all_resources
from mailha.common import errors
from mailha.node import mounts, paths
from mailha.node.machine import Machine
from mailha.services import contents

DEFAULT_DATADIR = "/var/lib/mysql"
"""The default of datadir."""

DIRECTORY_SETTINGS = {"log_bin": "the binary log", "innodb_log_group_home_dir": "the redo log",
                      "innodb_undo_directory": "the undo log",
                      "innodb_data_home_dir": "a part of the data"}
"""The settings that specify a directory, and what it holds. All must fail over with the data."""

DANGEROUS_VALUES = {
    # 0 and 2 sync the log only once a second. 1 syncs it at every commit, and 3 even more often.
    "innodb_flush_log_at_trx_commit": ("0|2", "1"),
    # With a binary log, a commit depends on that log alone, so it must be synced every time.
    "sync_binlog": ("(?!1$).*", "1"),
    "innodb_doublewrite": ("0|off|false", "1"),
    "innodb_flush_method": ("nosync", "fsync"),
}
"""For each setting, a pattern that matches the dangerous values, and a safe value."""

POWER_CUT_DAMAGE = "a power cut loses acknowledged mail"
FAILOVER_DAMAGE = "after a failover acknowledged mail is missing, or the database does not start"

MARIADB_CLIENT = "/usr/bin/mariadb"
"""MariaDB's client; if it exists, the server is MariaDB. Otherwise MySQL's client, mysql, is
used. Some MariaDB packages do not provide that name.
"""

ZFS = "/sys/module/zfs"
"""Exists if ZFS is in use. ZFS writes each page atomically, so innodb_doublewrite may be off."""

FILESYSTEM_AGENT = "ocf:heartbeat:Filesystem"

FILES = ("/etc/my.cnf", "/etc/mysql/my.cnf")
"""The configuration files, in the order in which they are read. They include others."""

QUERY = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ({})".format(", ".join(
    f"'{name}'"
    for name in ("datadir", "log_bin_basename", *DIRECTORY_SETTINGS, *DANGEROUS_VALUES)))

TIMEOUT = 10.0
"""Timeout for a program that prints settings, in seconds. It normally takes less than 0.1 s."""


class Danger(NamedTuple):
    """A dangerous setting: its text with file and line, the damage it can do, and the remedy."""

    setting: str
    damage: str
    remedy: str


# Reading the settings. They are keyed by name; log_bin is the path of the binary log, or OFF.

def read_configured_settings(machine: Machine) -> dict[str, str]:
    """Return the server's settings from the configuration files. Raises errors.Failed."""
    output = machine.children.run(["my_print_defaults", "--mysqld"], timeout=TIMEOUT).stdout
    return dict(_parse_option(line[2:]) for line in output.decode("utf-8", "replace").splitlines()
                if line.startswith("--"))


def query_running_settings(machine: Machine, socket: str, timeout: float) -> dict[str, str]:
    """Query the settings of the running server on this socket, as root. Raises errors.Failed."""
    client = "mariadb" if machine.files.exists(MARIADB_CLIENT) else "mysql"
    output = machine.children.run(
        [client, "--no-defaults", "--batch", "--skip-column-names", "--user=root",
         f"--socket={socket}", f"--execute={QUERY}"], timeout=timeout).stdout
    settings = dict(line.split("\t", 1) for line in output.decode("utf-8", "replace").splitlines()
                    if "\t" in line)
    if settings.get("log_bin") == "ON":
        settings["log_bin"] = settings.get("log_bin_basename", "")
    return settings


def _parse_option(text: str) -> tuple[str, str]:
    """Return the name and value of an option. The name may be written with "-" or "_"."""
    name, _, value = text.partition("=")
    name = name.strip().replace("-", "_").removeprefix("loose_")
    if name.startswith("skip_"):
        return name[len("skip_"):], "OFF"
    return name, value.strip().strip("\"'")


# Dangerous settings

def find_dangers(machine: Machine, settings: Mapping[str, str],
                 shared: Sequence[str]) -> list[Danger]:
    """Return the dangerous settings.

    shared: the directories that fail over with the data. They need not be mounted here.
    """
    data_directory = settings.get("datadir", DEFAULT_DATADIR).rstrip("/")
    dangers = []
    for name, content in DIRECTORY_SETTINGS.items():
        path = settings.get(name, "")
        if path.startswith("/") and not _is_in(machine, path, [data_directory, *shared]):
            dangers.append(Danger(
                _format_setting(machine, name, path),
                f"{content} does not move with the data, so {FAILOVER_DAMAGE}",
                "write 'log_bin = mysql-bin', which is in the data directory, and restart the "
                "database" if name == "log_bin" else "stop the database, move these files to "
                f"{data_directory}, remove the line, and start the database"))
    for name, (dangerous, safe) in DANGEROUS_VALUES.items():
        # Unlike MySQL, MariaDB does not sync the binary log by default.
        default = "0" if name == "sync_binlog" and machine.files.exists(MARIADB_CLIENT) else safe
        value = settings.get(name, default)
        if re.fullmatch(dangerous, value, re.IGNORECASE) and not (
                name == "sync_binlog" and settings.get("log_bin", "OFF") == "OFF"
                or name == "innodb_doublewrite" and machine.files.exists(ZFS)):
            dangers.append(Danger(
                _format_setting(machine, name, value), POWER_CUT_DAMAGE,
                f"write '{name} = {safe}' in the [mysqld] section, and restart the database"))
    return dangers


def cluster_directories(machine: Machine, cib: Cib) -> list[str]:
    """Return the directories that the cluster mounts, on any node."""
    return [*(directory for resource in all_resources(cib) if resource.agent == FILESYSTEM_AGENT
              for directory in resource.values("directory") if directory),
            *contents.directories(machine)]


def outside_directories(machine: Machine, settings: Mapping[str, str]) -> list[str]:
    """Return the configured directories (DIRECTORY_SETTINGS) outside the data directory."""
    directories = [os.path.dirname(settings[name]) if name == "log_bin"
                   else settings[name].rstrip("/")
                   for name in DIRECTORY_SETTINGS if settings.get(name, "").startswith("/")]
    return [directory for directory in dict.fromkeys(directories)
            if not _is_in(machine, directory, [settings.get("datadir", DEFAULT_DATADIR)])]


def tables_elsewhere(machine: Machine, data_directory: str) -> list[str]:
    """Return the tables with a DATA DIRECTORY. Each has an .isl file in the data directory."""
    return [f"{database}.{name[:-len('.isl')]}" for database in machine.files.names(data_directory)
            for name in machine.files.names(f"{data_directory}/{database}")
            if name.endswith(".isl")]


def _is_in(machine: Machine, path: str, directories: Sequence[str]) -> bool:
    """Return True if the path is in one of the directories, possibly through a symbolic link."""
    def inside(candidate: str) -> bool:
        return any(mounts.is_at_or_below(candidate, directory) for directory in directories)

    if inside(path):
        return True
    try:
        return inside(paths.resolve(machine, path, timeout=TIMEOUT))
    except errors.MailhaError:
        return False


# The location of a setting

def _format_setting(machine: Machine, name: str, value: str) -> str:
    """Format a setting, with the file and line that set it if there is one."""
    where = ""
    for path, number, line in _lines(machine, FILES, set()):
        option, configured_value = _parse_option(line.partition("#")[0])
        if option == name:
            where = f" ({path}:{number})" if _normalize(configured_value) == _normalize(value) \
                else ""
    return f"{name} = {value}{where}"


def _normalize(value: str) -> str:
    """Normalize a value, so that the forms in a file and in the server can be compared."""
    if value.startswith("/"):
        return os.path.splitext(value.rstrip("/"))[0]
    return {"0": "off", "false": "off"}.get(value.lower(), value.lower())


def _lines(machine: Machine, files: Iterable[str], visited: set[str]
           ) -> Iterator[tuple[str, int, str]]:
    """Yield the path, number and text of each line of the files and the files they include."""
    for path in files:
        try:
            text = "" if path in visited else machine.files.read(path).decode("utf-8", "replace")
        except (OSError, errors.MailhaError):
            continue
        visited.add(path)
        for number, line in enumerate(text.splitlines(), 1):
            command, _, target = line.strip().partition(" ")
            target = target.strip().rstrip("/")
            if command == "!include":
                yield from _lines(machine, [target], visited)
            elif command == "!includedir":
                names = machine.files.names(target)
                yield from _lines(machine, [f"{target}/{name}" for name in names
                                            if name.endswith(".cnf")], visited)
            else:
                yield path, number, line
