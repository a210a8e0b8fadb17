# SPDX-License-Identifier: GPL-2.0-or-later
"""Find MariaDB and MySQL settings that can lose acknowledged mail in a failover or a power cut.

Files that the database writes outside the cluster's disks are missing on the other node. The
database then starts with an older state, or does not start. This was measured with MariaDB 10.11
and 11.8, with the binary log on the node's local disk, as Debian's 50-server.cnf suggests.

Only `mailha setup` refuses such settings. In an existing cluster they are merely reported.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
from typing import Any, Iterable, Iterator, Mapping, NamedTuple, Sequence

from mailha.cluster.cib import Cib, all_resources
from mailha.common import errors
from mailha.node import mounts, paths
from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine
from mailha.services import contents

SERVER_PROGRAMS = ("mariadbd", "mysqld", "/usr/libexec/mysqld")

AS_NOBODY = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups")
"""Even for --help, the server creates a test file in its data directory, if it may."""

DIRECTORY_SETTINGS = {"log_bin": "the binary log", "innodb_log_group_home_dir": "the redo log",
                      "innodb_undo_directory": "the undo log",
                      "innodb_data_home_dir": "a part of the data",
                      "log_bin_index": "the index of the binary log",
                      "innodb_doublewrite_dir": "the doublewrite buffer",
                      # MySQL allows a table's DATA DIRECTORY only in these.
                      "innodb_directories": "a part of the data"}
"""The settings that specify a directory, and what it holds. All must fail over with the data."""

BINARY_LOG_FILES = ("log_bin", "log_bin_index")
"""These of the DIRECTORY_SETTINGS name a file in the directory."""

DANGEROUS_VALUES = {
    # 0 and 2 sync the log only once a second. 1 syncs it at every commit, and 3 even more often.
    "innodb_flush_log_at_trx_commit": ("0|2", "1"),
    # With a binary log, a commit depends on that log alone, so it must be synced every time.
    "sync_binlog": ("(?!1$).*", "1"),
    "innodb_doublewrite": ("0|off|false|detect_only", "1"),
    "innodb_flush_method": ("nosync|littlesync", "fsync"),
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

PERSISTED = "mysqld-auto.cnf"
"""MySQL's SET PERSIST writes this file in the data directory. It overrides all other files."""

LOGIN_FILES = ("/root/.my.cnf", "/etc/mysql/debian.cnf")
"""These files may have a login for a server on which root needs a password."""

QUERY = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ({})".format(", ".join(
    f"'{name}'"
    for name in ("datadir", "log_bin_basename", *DIRECTORY_SETTINGS, *DANGEROUS_VALUES)))

TIMEOUT = 10.0
"""Timeout for a program that prints settings, in seconds. It normally takes less than 0.1 s."""


class NoDefault(errors.Failed):
    """The server is missing, or has not printed its data directory."""


class Danger(NamedTuple):
    """A dangerous setting: its text with file and line, the damage it can do, and the remedy."""

    setting: str
    damage: str
    remedy: str


# Reading the settings. They are keyed by name; log_bin is the path of the binary log, or OFF.

def default_datadir(machine: Machine, timeout: float = TIMEOUT) -> str:
    """Return the directory that is compiled into the installed server. Raises errors.Failed."""
    prefix = AS_NOBODY if os.geteuid() == 0 else ("env",)
    for program in SERVER_PROGRAMS:
        output = machine.children.run([*prefix, program, "--no-defaults", "--verbose", "--help"],
                                      timeout=timeout, accept=range(256)).stdout
        if match := re.search(rb"(?m)^datadir +(/.*)", output):
            return os.path.normpath(os.fsdecode(match[1]))
    raise NoDefault("no file sets datadir, and 'mariadbd --verbose --help' shows no default",
                    remedy="write 'datadir = DIRECTORY' in the [mysqld] section")


def read_configured_settings(machine: Machine, timeout: float = TIMEOUT, *,
                             default_directory: str | None = None) -> dict[str, str]:
    """Return the settings with which the server would start. Raises errors.Failed.

    default_directory: the datadir if no file sets one; None for default_datadir().
    """
    def with_datadir(settings: dict[str, str]) -> dict[str, str]:
        if "datadir" in settings:
            return settings
        if default_directory is not None:
            return {**settings, "datadir": default_directory}
        return {**settings, "datadir": default_datadir(machine, timeout)}

    try:
        # Unlike MySQL, MariaDB does not sync the binary log by default.
        return with_datadir({"sync_binlog": "0", **_print_defaults(machine, ["--mysqld"], timeout)})
    except ChildFailed as error:
        if b"unknown option" not in error.stderr:
            raise
    # This is MySQL. Since 8.0, the program has the server's version, and the binary log is on.
    version = machine.children.run(["my_print_defaults", "--version"], timeout=timeout).stdout
    groups, settings = ["mysqld", "server"], {}
    release = re.search(r"Ver (\d+\.\d+)\.\d", os.fsdecode(version))
    if release:
        groups.append(f"mysqld-{release[1]}")
        settings["log_bin"] = "binlog"
    settings = with_datadir({**settings, **_print_defaults(machine, groups, timeout)})
    if _normalize(settings.get("persisted_globals_load", "ON")) != "off":
        settings.update(_read_persisted(machine, settings, timeout))
    return settings


def unreadable_error(cause: errors.Failed) -> errors.Failed:
    """Return the error to report if read_configured_settings() has failed."""
    return errors.Failed(
        f"cannot read the database's settings: {cause.reason}",
        remedy=cause.remedy or "correct the file; 'my_print_defaults mysqld' must show no error")


def _print_defaults(machine: Machine, arguments: Sequence[str], timeout: float) -> dict[str, str]:
    output = machine.children.run(["my_print_defaults", *arguments], timeout=timeout).stdout
    return dict(_parse_option(line[2:]) for line in output.decode("utf-8", "replace").splitlines()
                if line.startswith("--"))


def _read_persisted(machine: Machine, settings: Mapping[str, str],
                    timeout: float) -> dict[str, str]:
    """Return the settings of SET PERSIST. The standby has none. Raises errors.Failed."""
    path, persisted = os.path.join(settings["datadir"], PERSISTED), {}

    def read() -> bytes:
        return machine.files.read(path) if machine.files.exists(path) else b""

    def collect(section: dict[str, Any]) -> dict[str, Any]:
        # The names and the depth of the sections differ between releases.
        for name, entry in section.items():
            if isinstance(entry, dict) and "Value" in entry:
                persisted[name] = str(entry["Value"])
        return section

    try:
        json.loads(paths.access_in_child(machine, path, read, timeout) or "{}", object_hook=collect)
    except ValueError:
        raise errors.Failed(f"{path} is not valid JSON") from None
    return persisted


def query_running_settings(machine: Machine, socket: str, timeout: float) -> dict[str, str]:
    """Query the settings of the running server on this socket. Raises errors.Failed."""
    client = "mariadb" if machine.files.exists(MARIADB_CLIENT) else "mysql"
    logins = [["--no-defaults", "--user=root"]]
    logins += [[f"--defaults-file={path}"] for path in LOGIN_FILES if machine.files.exists(path)]
    for login in logins:
        result = machine.children.run(
            [client, *login, "--batch", "--skip-column-names", "--host=localhost",
             "--protocol=socket", f"--socket={socket}", f"--execute={QUERY}"],
            timeout=timeout / len(logins), accept=range(256))
        lines = result.stdout.decode("utf-8", "replace").splitlines()
        settings = dict(line.split("\t", 1) for line in lines if "\t" in line)
        if result.code == 0 and "datadir" in settings:
            if settings.get("log_bin") == "ON":
                settings["log_bin"] = settings.get("log_bin_basename", "")
            return settings
    raise errors.Failed(f"the server at {socket} has not reported its settings")


def _parse_option(text: str) -> tuple[str, str]:
    """Return the name and value of an option. The name may be written with "-" or "_"."""
    name, _, value = text.partition("=")
    name = name.strip().replace("-", "_").removeprefix("loose_")
    if name.startswith(("skip_", "disable_")):
        return name.partition("_")[2], "OFF"
    return name.removeprefix("enable_"), value.strip().strip("\"'")


# Dangerous settings

def find_dangers(machine: Machine, settings: Mapping[str, str],
                 shared: Sequence[str]) -> list[Danger]:
    """Return the dangerous settings.

    shared: the directories that fail over with the data. They need not be mounted here.
    """
    data_directory = settings["datadir"].rstrip("/")
    dangers = []
    for name, path in _paths(settings):
        if not _is_in(machine, path, [data_directory, *shared]):
            dangers.append(Danger(
                _format_setting(machine, name, path),
                f"{DIRECTORY_SETTINGS[name]} does not move with the data, so {FAILOVER_DAMAGE}",
                "write 'log_bin = mysql-bin', which is in the data directory, and restart the "
                "database" if name == "log_bin" else "stop the database, move these files to "
                f"{data_directory}, remove the line, and start the database"))
    for name, (dangerous, safe) in DANGEROUS_VALUES.items():
        if re.fullmatch(dangerous, settings.get(name, safe), re.IGNORECASE) and not (
                name == "sync_binlog" and settings.get("log_bin", "OFF") == "OFF"
                or name == "innodb_doublewrite" and machine.files.exists(ZFS)):
            dangers.append(_value_danger(machine, settings, name, safe))
    return dangers


def _value_danger(machine: Machine, settings: Mapping[str, str], name: str, safe: str) -> Danger:
    """Describe a dangerous value. The remedy depends on where it is set."""
    with contextlib.suppress(errors.Failed):
        if _read_persisted(machine, settings, TIMEOUT).get(name) == settings[name]:
            return Danger(f"{name} = {settings[name]} ({PERSISTED})", POWER_CUT_DAMAGE,
                          f"run 'RESET PERSIST {name}' in mysql, and restart the database")
    return Danger(_format_setting(machine, name, settings[name]), POWER_CUT_DAMAGE,
                  f"write '{name} = {safe}' in the [mysqld] section, and restart the database")


def _paths(settings: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield the absolute paths in the DIRECTORY_SETTINGS, each after the name of its setting."""
    for name in DIRECTORY_SETTINGS:
        if name in BINARY_LOG_FILES and settings.get("log_bin", "OFF") == "OFF":
            continue
        for path in settings.get(name, "").split(";"):
            if path.startswith("/"):
                yield name, path


def cluster_directories(machine: Machine, cib: Cib) -> list[str]:
    """Return the directories that the cluster mounts, on any node."""
    return [*(directory for resource in all_resources(cib) if resource.agent == FILESYSTEM_AGENT
              for directory in resource.values("directory") if directory),
            *contents.directories(machine)]


def outside_directories(machine: Machine, settings: Mapping[str, str]) -> list[str]:
    """Return the configured directories (DIRECTORY_SETTINGS) outside the data directory."""
    directories = [os.path.dirname(path) if name in BINARY_LOG_FILES else path.rstrip("/")
                   for name, path in _paths(settings)]
    return [directory for directory in dict.fromkeys(directories)
            if not _is_in(machine, directory, [settings["datadir"]])]


def tables_elsewhere(machine: Machine, data_directory: str) -> list[str]:
    """Return the tables with a DATA DIRECTORY. Each has an .isl file in the data directory."""
    return [f"{database}.{name[:-len('.isl')]}" for database in machine.files.names(data_directory)
            for name in machine.files.names(f"{data_directory}/{database}")
            if name.endswith(".isl")]


def _is_in(machine: Machine, path: str, directories: Sequence[str]) -> bool:
    """Return True if the path leads into one of the directories."""
    if "/" in directories:
        return True
    with contextlib.suppress(errors.Failed):        # a dead disk has its own finding
        locations = paths.locate_each(machine, [path, *directories], TIMEOUT)
        path = locations[path].path
        directories = [locations[directory].path for directory in directories]
    return any(mounts.is_at_or_below(path, directory) for directory in directories)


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
