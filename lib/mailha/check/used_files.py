# SPDX-License-Identifier: GPL-2.0-or-later
"""Observe which files on the node's own disks the running site uses.

The timer looks at the site's processes every minute. Processes come and go, so a record keeps each
file until it is gone, until its service is restarted, or for a week. Jobs are left out, because a
backup may write to a local disk on purpose. mailha.check.standby_files compares the result.
"""

from __future__ import annotations

import json
import os
import random
import stat
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from typing import Iterator

from mailha.check.own_disks import OwnDisks
from mailha.cluster.cib import Cib, Resource, all_resources
from mailha.cluster.constraints import on_same_node
from mailha.common import errors
from mailha.node import documents, mounts, open_files
from mailha.node.machine import Machine
from mailha.node.open_files import OpenFile
from mailha.node.processes import Process
from mailha.products.catalog import in_cluster, mail_servers, of_resource
from mailha.services import contents, records
from mailha.site.inventory import places, units
from mailha.site.inventory.packages import matcher
from mailha.site.records.watch_settings import RUN_DIRECTORY
from mailha.sync.selection import is_valid_path

RECORD = f"{RUN_DIRECTORY}/used-files.json"

TIMEOUT = 10.0

MEMORY = 7 * 86400.0
"""The record forgets a file that was not seen for this many seconds."""

MAX_FILES, MAX_WORKSPACES = 2000, 100

SAMPLE = 20
"""Of the many processes of one program, such as imap, each look takes this many at random."""

PACEMAKER = "pacemaker.service"
"""An OCF agent such as pgsql leaves its daemon in this unit."""

DAEMON_AGE = 60.0
"""A younger process in that unit may be an agent that is running a monitor."""

_is_disposable = matcher(
    """
    */log/* */logs/* *.log *.log.* *_log *.out *.err /var/backups/*
    */tmp/* */temp/* *.tmp /run/* *.pid *.lock *.lck *.LCK */lock/* */.lock* */__db.*
    */cache/* */.cache/* */org.eclipse.*/*
    """.split()
)
"""Matches logs, temporary files and caches, which each node has for itself."""

_NO_DIRECTORY = ("/", "/dev")
"""The kernel names anonymous memory as if it were a deleted file there."""


@dataclass
class Sighting:
    """The use of a file or directory.

    time: when it was last seen, on the monotonic clock.
    package: the package that has installed it, or ""; None if that is not looked up yet.
    is_of_system: it belongs to the operating system. It is known together with the package.
    """

    unit: str
    is_written: bool
    time: float
    package: str | None = None
    is_of_system: bool = False


@dataclass
class Observation:
    """What the site has used on this node.

    workspaces: the directories in which it keeps logs and temporary files, each with the last time.
    unit_files: the file of each running unit. systemd forgets a deleted one at its next reload.
    deleted: what a running unit needs at a start, and is gone; each with that unit.
    """

    files: dict[str, Sighting] = field(default_factory=dict)
    workspaces: dict[str, float] = field(default_factory=dict)
    unit_files: dict[str, str] = field(default_factory=dict)
    deleted: dict[str, str] = field(default_factory=dict)


def observe(machine: Machine, cib: Cib) -> Observation:
    """Look at the site's processes, and update the record. Raises errors.Failed."""
    observation = documents.read(machine, RECORD, Observation) or Observation()
    patterns = unit_patterns(machine, cib)
    if not patterns:
        return Observation()

    def look_at_open_files() -> bytes:
        _update(machine, OwnDisks(machine, cib), patterns, observation)
        return json.dumps(asdict(observation)).encode()

    reply = machine.children.bounded(look_at_open_files, timeout=TIMEOUT)
    updated = documents.load(Observation, json.loads(reply))
    save(machine, updated)
    return updated


def save(machine: Machine, observation: Observation) -> None:
    """Write the record, if that is possible. mailha.check.writing reports a full /run."""
    with suppress(errors.Failed):
        documents.write(machine, RECORD, observation)


def is_disposable(path: str) -> bool:
    """Return True for a log, a temporary file or a cache."""
    return bool(_is_disposable(path)) or places.is_generated(path)


def members(cib: Cib) -> list[Resource]:
    """Return the resources that move with a mail server, or with its database or MTA."""
    if not mail_servers(cib):
        return []
    names: set[str] = set()
    for name in in_cluster(cib):
        names.update(on_same_node(cib, name))
    movable = [resource for resource in all_resources(cib) if not resource.is_cloned]
    return [resource for resource in movable if resource.identifier in names]


def unit_patterns(machine: Machine, cib: Cib) -> list[str]:
    """Return patterns for the units that the cluster runs here for the mail."""
    names = []
    recorded = records.services_of_others(machine, "")
    for resource in members(cib):
        product = of_resource(resource)
        if resource.unit:
            names.append(resource.unit)
        elif resource.agent == contents.SERVICES_AGENT:
            names += _site_units(machine, resource)
        elif product and records.is_active(machine, resource.identifier):
            names += [item.unit for owner, item in recorded if owner == resource.identifier]
            names += [*product.units, *product.other_units]
        elif resource.standard == "ocf" and resource.provider != "mailha":
            names.append(PACEMAKER)
    # A unit such as postfix.service only starts its instances.
    instances = [name.replace("@.", ".").replace(".service", "@*.service") for name in names]
    return [*names, *instances]


def _site_units(machine: Machine, resource: Resource) -> list[str]:
    """Return the units of one part of a site, with those that its sockets start."""
    part = resource.value("part") or contents.SERVICES
    if part == contents.JOBS or not machine.files.exists(contents.FILE):
        return []
    site = contents.read(machine)
    return [name for name, owner in site.guarded.items() if owner == site.resource(part)]


def _update(machine: Machine, own: OwnDisks, patterns: list[str], observation: Observation) -> None:
    """Add what the processes use now, and forget what they no longer can use."""
    now = machine.clock.monotonic()
    processes = _processes(machine, own, patterns)
    if not processes:  # the site has left this node
        observation.files.clear()
        observation.workspaces.clear()
    for path, sighting in list(observation.files.items()):
        ages = map(machine.processes.age, processes.get(sighting.unit, ()))
        is_restarted = max(ages, default=MEMORY) < now - sighting.time
        if is_restarted or now - sighting.time > MEMORY or not _is_kept_here(machine, own, path):
            del observation.files[path]
    for path, time in list(observation.workspaces.items()):
        if now - time > MEMORY or not os.path.isdir(machine.root + path):
            del observation.workspaces[path]
    observation.deleted.clear()
    for unit, of_unit in processes.items():
        for file in _files_of_unit(machine, of_unit):
            if _has_lost_its_directory(machine, own, file):
                observation.deleted[os.path.dirname(file.path)] = unit
            elif file.is_deleted or is_disposable(file.path):
                _add_workspace(machine, own, file, now, observation.workspaces)
            elif _is_kept_here(machine, own, file.path):
                _add_file(file, unit, now, observation.files)
    names = processes.keys() - {PACEMAKER}
    observation.unit_files = _unit_files(machine, own, names, observation.unit_files)
    for unit, path in observation.unit_files.items():
        if not os.path.lexists(machine.root + path):
            observation.deleted[path] = unit
        elif _is_kept_here(machine, own, path):
            unit_file = OpenFile(path, is_written=False, is_deleted=False)
            _add_file(unit_file, unit, now, observation.files)


def _has_lost_its_directory(machine: Machine, own: OwnDisks, file: OpenFile) -> bool:
    """Return True for an open log that the next start could not create again."""
    if not (file.is_deleted and file.is_written and mounts.is_below(file.path, "/var/log")):
        return False
    directory = os.path.dirname(file.path)
    return own.is_on_disk(directory) and not os.path.lexists(machine.root + directory)


def _unit_files(
    machine: Machine, own: OwnDisks, names: set[str], earlier: dict[str, str]
) -> dict[str, str]:
    """Return the file of each unit. systemd reads it for the service, and does not keep it open."""
    paths = {name: path for name, path in earlier.items() if name in names}
    with suppress(errors.Failed):  # the next look asks again
        for unit in units.show(machine, sorted(names), "Id,FragmentPath"):
            if unit.get("FragmentPath"):
                paths[unit["Id"]] = own.resolve(unit["FragmentPath"])
    return {name: path for name, path in paths.items() if _is_lasting(own, path)}


def _is_lasting(own: OwnDisks, path: str) -> bool:
    return bool(path) and own.is_on_disk(path) and not is_disposable(path)


def _add_workspace(
    machine: Machine, own: OwnDisks, file: OpenFile, now: float, workspaces: dict[str, float]
) -> None:
    directory = os.path.dirname(file.path)
    has_room = directory in workspaces or len(workspaces) < MAX_WORKSPACES
    if file.is_written and has_room and directory not in _NO_DIRECTORY:
        if own.is_workspace(directory) and os.path.isdir(machine.root + directory):
            workspaces[directory] = now


def _add_file(file: OpenFile, unit: str, now: float, files: dict[str, Sighting]) -> None:
    if file.path in files:
        files[file.path].time = now
        files[file.path].is_written |= file.is_written
    elif len(files) < MAX_FILES:
        files[file.path] = Sighting(unit, file.is_written, now)


def _is_kept_here(machine: Machine, own: OwnDisks, path: str) -> bool:
    """Return True if a file or a directory exists on one of this node's own disks."""
    if not own.is_on_disk(path) or own.resolve(path) != path:
        return False
    try:
        mode = os.lstat(machine.root + path).st_mode
    except OSError:
        return False
    return stat.S_ISREG(mode) or stat.S_ISDIR(mode)


def _processes(machine: Machine, own: OwnDisks, patterns: list[str]) -> dict[str, list[Process]]:
    """Return the processes of each unit that matches."""
    is_of_site = matcher(patterns)
    by_unit: dict[str, list[Process]] = {}
    for pid, unit in units.processes(machine):
        process = machine.processes.read(pid) if is_of_site(unit) else None
        if process and process.alive and (unit != PACEMAKER or _is_daemon(machine, own, process)):
            by_unit.setdefault(unit, []).append(process)
    return by_unit


def _files_of_unit(machine: Machine, processes: list[Process]) -> set[OpenFile]:
    """Return the files of a sample of each program's processes, which includes the oldest one."""
    by_program: dict[str, list[Process]] = {}
    for process in sorted(processes, key=lambda process: process.start_time):
        by_program.setdefault(process.executable, []).append(process)
    files: set[OpenFile] = set()
    for oldest, *others in by_program.values():
        for process in (oldest, *random.sample(others, min(len(others), SAMPLE))):
            files.update(_files_of(machine, process.pid))
    return {file for file in files if is_valid_path(file.path)}


def _is_daemon(machine: Machine, own: OwnDisks, process: Process) -> bool:
    """Return True if a process in Pacemaker's unit serves data on the mail disk."""
    if machine.processes.age(process) < DAEMON_AGE:
        return False
    paths = filter(is_valid_path, machine.processes.paths_of(process.pid))
    return any(map(own.is_on_mail_disk, paths))


def _files_of(machine: Machine, pid: int) -> Iterator[OpenFile]:
    yield from open_files.of_descriptors(machine, pid)
    yield from open_files.of_memory(machine, pid)
    yield OpenFile(machine.processes.directory_of(pid), is_written=False, is_deleted=False)
