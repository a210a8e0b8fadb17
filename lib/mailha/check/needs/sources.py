# SPDX-License-Identifier: GPL-2.0-or-later
"""The units and the configuration files of the mail service, in which its needs are named."""

from __future__ import annotations

import json
import os
import re
import stat
from contextlib import suppress
from typing import Collection, Iterable, Iterator, Mapping, NamedTuple, Sequence

from mailha.cluster import disks
from mailha.cluster.cib import Cib, Resource
from mailha.node.machine import Machine
from mailha.services import contents
from mailha.services.contents import Contents
from mailha.site.addresses import address_move
from mailha.site.inventory import units as site_units
from mailha.site.inventory.packages import matcher
from mailha.site.model.model import has_site
from mailha.sync.node_identity import UNIT_DIRECTORY
from mailha.sync.selection import select_site

COMMANDS = ("ExecCondition", "ExecStartPre", "ExecStart", "ExecStartPost")
_PROPERTIES = ",".join([
    "Id", "LoadState", "FragmentPath", "Triggers", "ControlGroup", "RootDirectory", "RootImage",
    "DynamicUser", "User", "Group", "SupplementaryGroups", "SocketUser", "SocketGroup", *COMMANDS])

CRON = "/etc/cron.d"

DISK_TIMEOUT = 10.0

LARGEST = 128 << 10
"""A larger file is a table or a list of rules, and is not read."""

MAX_FILES = 2000
"""The limit for each directory tree. A site may have a key or a table for each domain."""

_is_leftover = matcher("*.bak *.orig *.old *.save *.dist *.sample *.example".split())


class ConfigurationFile(NamedTuple):
    """A file with its owner, and its lines without comments."""

    path: str
    uid: int
    gid: int
    lines: list[str]
    is_script: bool = False


class ServiceSources(NamedTuple):
    """The mail service on one node.

    units: the properties of each unit, as systemd reports them.
    site_units: the names of the units that no product's agent starts.
    moving: the directories that are mounted only on the active node.
    owners: the uid of each directory of the site; empty in a pair without a site.
    address_commands: the command of each resource that moves an address.
    jobs: the units that only run jobs.
    """

    units: list[dict[str, str]]
    site_units: list[str]
    files: list[ConfigurationFile]
    moving: list[str]
    owners: dict[str, int]
    address_commands: Mapping[str, str] = {}
    jobs: Collection[str] = ()

    def is_job(self, user: str) -> bool:
        """Return True for the unit or the file of a job."""
        return is_job_file(user, self.jobs)


def job_units(site: Contents) -> set[str]:
    """Return cron, the timers and the path units, with the services that only they start."""
    jobs = {unit.name for unit in site.of_part(contents.JOBS)}
    started = {f"{name.rpartition('.')[0]}.service" for name in jobs}
    return jobs | (started - {unit.name for unit in site.units})


def is_job_file(path: str, jobs: Collection[str]) -> bool:
    """Return True for a file that defines a job. jobs: see job_units()."""
    unit = path.removeprefix(UNIT_DIRECTORY).partition(".d/")[0]
    return unit in jobs or path.startswith(("/etc/cron", "/etc/logrotate"))


def read(machine: Machine, cib: Cib, resources: Sequence[Resource], product_units: Iterable[str],
         product_files: Iterable[str]) -> ServiceSources:
    """Query systemd and read the files. Raises errors.Failed."""
    site, paths = Contents(), list(product_files)
    if has_site(cib) and machine.files.exists(contents.FILE):
        site = contents.read(machine)
        paths += _copied_paths(machine, site)
    names = [unit.name for unit in site.units if unit.part]
    systemd_resources = [resource.type for resource in resources if resource.standard == "systemd"]
    units = _show(machine, {*names, *product_units, *systemd_resources})
    triggered = " ".join(unit.get("Triggers", "") for unit in units).split()
    units += _show(machine, set(triggered) - {unit["Id"] for unit in units})
    files = read_files(machine, paths)
    moving = [*site.mounts, *(disk.value("directory") for disk in disks.filesystems(cib))]
    commands = {resource.identifier: resource.value("command") for resource in resources
                if resource.agent == address_move.AGENT}
    return ServiceSources(units, names, files, [path.rstrip("/") for path in moving if path],
                          _owners(machine, site) if site.mounts else {}, commands, job_units(site))


def site_files(machine: Machine, site: Contents) -> list[ConfigurationFile]:
    """Return the configuration of the site's packages, and that of its unpackaged units."""
    tops = [*site.owned, "/usr/local/etc"]
    for unit in site.units:
        name = re.split(r"[.@]", unit.name)[0]
        tops += [f"/etc/{name}", f"/etc/default/{name}", f"{UNIT_DIRECTORY}{unit.name}",
                 f"{UNIT_DIRECTORY}{unit.name}.d"]
    paths = _copied_paths(machine, site._replace(owned=list(dict.fromkeys(tops))))
    return read_files(machine, (path for path in paths if not _is_leftover(path)))


def read_files(machine: Machine, paths: Iterable[str]) -> list[ConfigurationFile]:
    """Return the files that exist."""
    files = []
    for path in dict.fromkeys(paths):
        with suppress(OSError):         # a symbolic link, or just removed
            files.append(_read_file(machine, path))
    return files


def _owners(machine: Machine, site: Contents) -> dict[str, int]:
    def read_owners_on_mail_disk() -> bytes:
        return json.dumps({path: os.lstat(machine.root + path).st_uid for path in site.mounts
                           if os.path.lexists(machine.root + path)}).encode()

    return dict(json.loads(machine.children.bounded(read_owners_on_mail_disk,
                                                    timeout=DISK_TIMEOUT)))


def _show(machine: Machine, names: Iterable[str]) -> list[dict[str, str]]:
    if not machine.systemd.running():
        return []
    instances = [name for name in sorted(names) if "@." not in name]
    return [unit for unit in site_units.show(machine, instances, _PROPERTIES) if "Id" in unit]


def _copied_paths(machine: Machine, site: Contents) -> Iterator[str]:
    """Yield the site's configuration files. Other files in /etc may be the operating system's."""
    selection = select_site(machine, site)
    for top in (*site.owned, CRON):
        paths = [top.rstrip("/")]
        for path in paths:              # the list grows
            if selection.why_not(path) or os.path.islink(machine.root + path):
                continue
            yield path
            if os.path.isdir(machine.root + path):
                names = machine.files.names(path)[:MAX_FILES - len(paths)]
                paths += [f"{path}/{name}" for name in names]


def _read_file(machine: Machine, path: str) -> ConfigurationFile:
    descriptor = os.open(machine.root + path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    try:
        status = os.fstat(descriptor)
        is_small_file = stat.S_ISREG(status.st_mode) and status.st_size <= LARGEST
        data = os.read(descriptor, LARGEST) if is_small_file else b""
    finally:
        os.close(descriptor)
    text = "" if b"\0" in data else data.decode("utf-8", "replace")
    lines = [line.partition("#")[0].strip() for line in text.splitlines()]
    return ConfigurationFile(path, status.st_uid, status.st_gid,
                             [line for line in lines if line and not line.startswith((";", "//"))],
                             text.startswith("#!"))
