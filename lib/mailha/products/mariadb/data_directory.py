# SPDX-License-Identifier: GPL-2.0-or-later
"""Is MariaDB's data directory on a disk of the cluster?

On a local disk, each node has a database of its own, and a failover loses the mail. That happens
when a new package has another default. But a database may also be local on purpose, and a refused
start would then stop healthy mail. So a start is refused only if the cluster mounts a disk that is
evidently meant for the database. Without such a disk, `mailha check` warns.
"""

from __future__ import annotations

import os
import re
from fnmatch import fnmatch
from typing import Collection, Mapping, Sequence

from mailha.cluster.cib import Cib, Resource, all_resources
from mailha.common import errors
from mailha.node import mounts, paths
from mailha.node.machine import Machine
from mailha.products import database_servers
from mailha.products.mariadb import durability
from mailha.products.mariadb.durability import TIMEOUT, Danger
from mailha.services.data import MARKER, NotMounted

USUAL = ("/var/lib/mysql", "/var/lib/mariadb")
"""The defaults that packages have had. They only show what a disk is meant for."""

WRONG_DIRECTORY = "the database on the cluster's disk is not used, and a failover loses mail"
"""The damage for which the agent refuses a start."""

SETTING_FILE = "/etc/mysql/conf.d/mailha-datadir.cnf"
"""Debian reads this directory before mariadb.conf.d, so the administrator's setting wins."""

_SERVER = re.compile(r"(mariadb|mysqld?|galera)(@.*|\.service)?")
"""Matches the type of a resource that runs a server."""


def find_danger(machine: Machine, cib: Cib, settings: Mapping[str, str]) -> Danger | None:
    """Judge the directory in the settings of the cluster's only server. Raises errors.Failed."""
    directory, shared = settings["datadir"], durability.cluster_directories(machine, cib)
    if not shared or not os.path.isabs(directory) or _only_server(cib) is None:
        return None
    locations = paths.locate_each(machine, [directory, *shared], TIMEOUT)
    path, mount = locations[directory]
    if any(mounts.is_at_or_below(path, locations[disk].path) for disk in shared):
        return None
    if not mounts.is_local(mount) or mounts.kind_of(mount.fstype) is mounts.CLUSTER:
        return None
    if _is_local_on_purpose(machine, path, settings):
        return None
    setting = f"the data directory {path}, which is not on a disk of the cluster"
    accept = f"if it is local on purpose: touch {path}/{MARKER}"
    if intended := _intended_directory(machine, shared):
        remedy = (
            f"see which of {path} and {intended} has the newer data, and keep those in "
            f"{intended}; write 'datadir = {intended}' in the [mysqld] section; {accept}"
        )
        return Danger(setting, WRONG_DIRECTORY, remedy)
    remedy = f"stop the database, move the data to such a disk, and set datadir; {accept}"
    return Danger(setting, durability.FAILOVER_DAMAGE, remedy)


def find_at_start(machine: Machine, cib: Cib, settings: Mapping[str, str]) -> Danger | None:
    """Like find_danger(), for the settings in the files. Raises errors.Failed."""
    directory = _directory_at_start(machine, cib, settings)
    return find_danger(machine, cib, {**settings, "datadir": directory})


def find_refusal(
    machine: Machine, cib: Cib, settings: Mapping[str, str]
) -> errors.MailhaError | None:
    """Return the reason not to start the server. Raises errors.Failed if that is unknown."""
    directory = _directory_at_start(machine, cib, settings)
    if not os.path.isabs(directory):
        return None
    danger = find_danger(machine, cib, {**settings, "datadir": directory})
    if danger and danger.damage == WRONG_DIRECTORY:
        return errors.NotAllowedHere(f"MariaDB has {danger.setting}", remedy=danger.remedy)
    shared = durability.cluster_directories(machine, cib)
    locations = paths.locate_each(machine, [directory, *shared], TIMEOUT)
    path, mount = locations[directory]
    for disk in shared:
        is_mounted = mounts.is_at_or_below(mount.mount_point, locations[disk].path)
        if mounts.is_at_or_below(path, locations[disk].path) and not is_mounted:
            return NotMounted(
                f"MariaDB's data directory is {path}, but nothing is mounted at {disk}",
                remedy="let the cluster mount the disk first, earlier in the same group",
            )
    return None


def _directory_at_start(machine: Machine, cib: Cib, settings: Mapping[str, str]) -> str:
    """Return the directory, or "" if it is unknown. The unit's options override the files."""
    server = _only_server(cib)
    if server is None or server.standard == "ocf" and server.provider != "mailha":
        return ""  # another agent has parameters for the directory and the files
    name = (server.value("unit") or "mariadb") if server.provider == "mailha" else server.type
    unit = f"{name.removesuffix('.service')}.service"
    command = database_servers.configured_command(machine, unit)
    if options := re.findall(r"\s(?:--datadir[= ]|-h ?)(\S+)", command):
        return str(options[-1])
    reads_other_settings = "@" in name or "--defaults-" in command
    return "" if reads_other_settings else settings["datadir"]


def _only_server(cib: Cib) -> Resource | None:
    """Return the server that needs a shared disk. None also if the disks are uncertain."""
    resources = all_resources(cib)
    if any(resource.type == "ZFS" or resource.type.endswith(".mount") for resource in resources):
        return None  # the configuration does not show what these mount
    servers = [resource for resource in resources if _SERVER.fullmatch(resource.type)]
    return servers[0] if len(servers) == 1 and not servers[0].is_cloned else None


def _is_local_on_purpose(machine: Machine, directory: str, settings: Mapping[str, str]) -> bool:
    """Return True for a member of Galera, for a replica, and for a directory with the MARKER."""

    def is_marked() -> bytes:
        names = machine.files.names(directory)
        is_replica = any(fnmatch(name, "master*.info") for name in names)
        return b"yes" if is_replica or MARKER in names else b"no"

    if settings.get("wsrep_on", "off").lower() not in ("off", "0", "false"):
        return True
    return paths.access_in_child(machine, directory, is_marked, TIMEOUT) == b"yes"


def _intended_directory(machine: Machine, shared: Sequence[str]) -> str:
    """Return the directory on the cluster's disks that is meant for the database, or ""."""

    def search() -> bytes:
        for disk in shared:
            for directory in (disk, f"{disk}/mysql", f"{disk}/mariadb"):
                files = (f"{directory}/{name}" for name in database_servers.MYSQL_FILES)
                if any(map(machine.files.exists, files)):
                    return os.fsencode(directory)
        return b""

    for disk in shared:
        if os.path.normpath(disk) in USUAL:
            return os.path.normpath(disk)
    return os.fsdecode(paths.access_in_child(machine, shared[0], search, TIMEOUT))


def pin(machine: Machine, directories: Collection[str]) -> None:
    """Name the site's usual directory in SETTING_FILE, unless a file sets datadir.

    Debian's package keeps /var/lib/mysql only if it finds the data there. A standby and a fresh
    machine have none. directories: those that hold the site's data. Raises errors.Failed.
    """
    usual = [directory for directory in USUAL if directory in directories]
    if len(usual) != 1 or not machine.files.exists(os.path.dirname(SETTING_FILE)):
        return
    if not durability.read_configured_settings(machine, default_directory="")["datadir"]:
        text = "# Made by mailha, because the default of datadir can change.\n[mysqld]\n"
        machine.files.write_atomic(SETTING_FILE, f"{text}datadir = {usual[0]}\n".encode())
