# SPDX-License-Identifier: GPL-2.0-or-later
"""Which files and sockets a database server uses, whatever the defaults of its tools are.

A backup looks at the running process. A restore has only the unit, and reads its files, because
systemd on a fresh machine has not yet seen the restored ones.
"""

from __future__ import annotations

import contextlib
import os
import re
import shlex
from typing import Collection, NamedTuple, Sequence

from mailha.node.machine import Machine
from mailha.node.processes import Process

PACEMAKER = "pacemaker.service"

_UNIT_DIRECTORIES = (
    "/etc/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
)

_SLAPD_DEBIAN, _SLAPD_SUSE = "/etc/default/slapd", "/etc/sysconfig/openldap"

MYSQL_FILES = ("mysql/user.frm", "mysql.ibd")
_DATABASE_FILES = (*MYSQL_FILES, "performance_schema", "PG_VERSION")
"""One of these is in the data directory of MariaDB, MySQL or PostgreSQL, also in a backup."""


def is_database(directory: str) -> bool:
    """Return True if a database treats all that is in this directory as its data."""
    return any(os.path.exists(f"{directory}/{name}") for name in _DATABASE_FILES)


class RunningServer(NamedTuple):
    """The main process of a database. All fields are empty if there is none.

    directory: its working directory, which all but slapd use for their data.
    socket: the path of a unix socket of its own.
    host, ports: an address, and the TCP ports at which it listens there.
    """

    command: str = ""
    directory: str = ""
    socket: str = ""
    host: str = ""
    ports: Sequence[int] = ()


def running(machine: Machine, programs: Collection[str], units: Collection[str]) -> RunningServer:
    """Return the only server that these units run. Raises errors.Failed."""
    servers = {}
    for process in machine.processes.all():
        if process.command in programs and process.alive and _may_belong_to(process, units):
            servers[process.pid] = process
    main = [process for process in servers.values() if process.parent not in servers]
    if len(main) != 1:
        return RunningServer()
    inodes = machine.sockets.owned_inodes(main[0].pid)
    sockets = []
    for path, listening in machine.sockets.unix_listeners().items():
        # MySQL's second socket speaks another protocol. A unit may have a /tmp of its own.
        is_usable = path.startswith("/") and "mysqlx" not in path and machine.files.exists(path)
        if is_usable and inodes.intersection(listening):
            sockets.append(path)
    tcp = [listener for listener in machine.sockets.listeners() if listener.inode in inodes]
    hosts = sorted(listener.address for listener in tcp)
    host = "127.0.0.1" if "127.0.0.1" in hosts else min(hosts, default="")
    return RunningServer(
        " ".join(main[0].arguments),
        main[0].directory(),
        min(sockets, key=lambda path: (path.startswith("/tmp/"), path), default=""),
        host,
        sorted(listener.port for listener in tcp if listener.address == host),
    )


def _may_belong_to(process: Process, units: Collection[str]) -> bool:
    """Return False if systemd has the process elsewhere: any user can start such a program."""
    groups = process.cgroup().strip("/").split("/")
    if not groups[0].endswith(".slice"):
        return True
    if PACEMAKER in units and re.match(r"user\.slice/user-\d{1,3}\.slice/", "/".join(groups)):
        return True  # an agent has used su, which opens a session for the system account
    services = [group for group in groups if not group.endswith(".slice")]
    return any(service in units for service in services[:1])


def configured_command(machine: Machine, unit: str) -> str:
    """Return the command with which a unit would start its server, as far as that is known."""
    command, variables, files = "", {}, []
    text = re.sub(
        r"%[iI]", lambda _: unit.partition("@")[2].rpartition(".")[0], _read(machine, unit)
    )
    for key, value in re.findall(r"(?m)^[ \t]*(\w+)[ \t]*=[ \t]*(.*)", text.replace("\\\n", " ")):
        if key == "ExecStart":
            command = value
        elif key == "Environment":
            variables.update(_assignments(value))
        elif key == "EnvironmentFile":
            files.append(value.strip().lstrip("-"))
    for file in files:
        variables.update(_assignments(machine.files.text(file)))
    if unit == "slapd.service" and not re.match(r"(\S*bin/)?slapd\b", command):
        command = f"{_options_of_slapd_script(machine, variables)} {command}"
    command = re.sub(r"\$\{(\w+)\}|\$(\w+)", lambda m: variables.get(m[1] or m[2], ""), command)
    return re.sub("[\"']", " ", re.sub("=[\"']", "=", command))


def _read(machine: Machine, unit: str) -> str:
    """Return the text of a unit file, followed by that of its drop-ins."""
    main = ""
    drop_ins: dict[str, str] = {}
    for name in (unit, re.sub(r"@.*\.", "@.", unit)):
        for directory in _UNIT_DIRECTORIES:
            main = main or machine.files.text(f"{directory}/{name}")
            for file in machine.files.names(f"{directory}/{name}.d"):
                if file.endswith(".conf"):
                    drop_ins.setdefault(file, f"{directory}/{name}.d/{file}")
    return "\n".join([main, *(machine.files.text(drop_ins[file]) for file in sorted(drop_ins))])


def _assignments(text: str) -> dict[str, str]:
    variables = {}
    for line in text.splitlines():
        with contextlib.suppress(ValueError):  # an open quote
            for word in shlex.split(line, comments=True):
                if "=" in word:
                    name, _, value = word.partition("=")
                    variables[name] = value
    return variables


def _options_of_slapd_script(machine: Machine, of_unit: dict[str, str]) -> str:
    """Return the options that the start script of Debian or SUSE gives slapd."""
    if suse := _assignments(machine.files.text(_SLAPD_SUSE)):
        is_directory = suse.get("OPENLDAP_CONFIG_BACKEND") == "ldap"
        option = "-F /etc/openldap/slapd.d" if is_directory else "-f /etc/openldap/slapd.conf"
        return f"{option} {suse.get('OPENLDAP_SLAPD_PARAMS', '')}"
    debian = {**of_unit, **_assignments(machine.files.text(_SLAPD_DEBIAN))}
    options = debian.get("SLAPD_OPTIONS", "")
    if path := debian.get("SLAPD_CONF"):
        return f"{'-F' if os.path.isdir(machine.root + path) else '-f'} {path} {options}"
    return options
