# SPDX-License-Identifier: GPL-2.0-or-later
"""What a backup says about its site: the facts that `mailha restore` cannot read from its files.

The accounts with their ids, and the site list with the units, are in the backup's /etc.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import json
import os
import re
import stat
from dataclasses import asdict, dataclass, field
from typing import Any, Callable, Iterator

from mailha.check import safety
from mailha.check.ports import site_ports
from mailha.common import errors
from mailha.node import documents, firewall
from mailha.node.machine import Machine
from mailha.pair.node import local
from mailha.services.contents import Contents
from mailha.site.backup import layout
from mailha.site.docker import engine
from mailha.site.inventory import docker_storage, survey, units
from mailha.site.inventory.packages import BASE
from mailha.site.inventory.places import topmost
from mailha.status.gather import View
from mailha.steps import apt, docker, packages, private_ports, rpm, skeleton, sudo_rules

FILE, CIB = f"{layout.DIRECTORY}/description.json", f"{layout.DIRECTORY}/cib.xml"
SITE = f"{layout.DIRECTORY}/site.json"
"""The site list of a single server, which has none in /etc."""

FORMAT = 1
MAX_SIZE = 256 << 20

POLL_BYTES = 256 << 20

SAMPLE_SIZE = 200
"""The number of directories of each path whose owners are recorded."""


@dataclass
class OmittedFiles:
    """The entries of a data directory that a backup lacks, because a dump replaces them.

    size: the bytes that they took.
    """

    directory: str
    names: list[str]
    size: int

    @property
    def paths(self) -> list[str]:
        """The entries with their directory."""
        return [f"{self.directory}/{name}" for name in self.names]


@dataclass
class Description:
    """A backup, and the machine that made it. A fact that is empty is unknown.

    time: in seconds since 1970.
    is_stopped: True if the services were stopped, so the databases' files are newer than the dumps.
    paths: the arguments of the backup program.
    points: the result of layout.mount_points().
    sample: the uid, gid and mode of some directories.
    dumps: the SHA-256 of each database's dump; "" for one that was left out.
    omitted: for each database whose dump is its only copy, the files that were left out.
    sqlite: the SHA-256 of layout.SQLITE_COPIES; "" if the backup has no such file.

    software: the arguments of packages.NodeSoftware.
    needed: the packages without which the site cannot run.
    repositories, debconf: the files and the answers that install the packages.
    base_units: the running units of the operating system, such as rsyslog, with their packages.
    units: all installed units that do not belong to the machine.
    new_units: those that run or start at boot, although the site list lacks them.
    daemons: the site's units that had a process, each with its listening sockets.
    skeleton: the logs and directories outside the paths; see mailha.steps.skeleton.
    parents: in the same form, the closed directories above the paths. An archive lacks them.
    sudo: see sudo_rules.Rules; None if they are not recorded.

    firewalls: the rules of each node, as text.
    closed: the site's ports that strangers could not reach, each with the networks that could.
    queues, networks: the queue directories and the subnets of the containers.

    Only a spare's copy has these:
    changed: each directory whose entries or files changed during the copy; None if that is unknown.
    unsettled: those that kept changing, so that the copy cannot vouch for them.
    failed_dumps: why the dump failed, for each database that the mail does not need.
    """

    node: str
    time: float
    paths: list[str]
    points: dict[str, str]
    is_stopped: bool = False
    sample: dict[str, list[int]] = field(default_factory=dict)
    dumps: dict[str, str] = field(default_factory=dict)
    sqlite: str = ""
    software: dict[str, Any] = field(default_factory=dict)
    needed: list[str] = field(default_factory=list)
    repositories: dict[str, Any] = field(default_factory=dict)
    debconf: str = ""
    base_units: dict[str, str] = field(default_factory=dict)
    units: list[str] = field(default_factory=list)
    new_units: list[str] = field(default_factory=list)
    daemons: dict[str, list[str]] = field(default_factory=dict)
    skeleton: list[Any] = field(default_factory=list)
    parents: list[Any] = field(default_factory=list)
    firewalls: dict[str, str] = field(default_factory=dict)
    closed: dict[str, list[str]] = field(default_factory=dict)
    queues: list[str] = field(default_factory=list)
    networks: list[str] = field(default_factory=list)
    sudo: dict[str, Any] | None = None
    changed: list[str] | None = None
    unsettled: list[str] = field(default_factory=list)
    failed_dumps: dict[str, str] = field(default_factory=dict)
    omitted: dict[str, OmittedFiles] = field(default_factory=dict)

    @property
    def omitted_paths(self) -> list[str]:
        """The paths of all entries in `omitted`."""
        paths = []
        for files in self.omitted.values():
            paths += files.paths
        return paths


OF_MACHINE = """software needed repositories debconf base_units skeleton parents firewalls closed
    queues networks sudo units new_units daemons""".split()
"""The fields that add_machine() fills."""


def add_machine(
    machine: Machine,
    view: View | None,
    site: Contents,
    result: Description,
    warn: Callable[[str], None],
) -> None:
    """Add what a fresh machine needs. A fact that cannot be read must not prevent the backup.

    view: None on a single server.
    """
    if not site.group:
        return  # only the same cluster can restore this backup
    for subject, add in (
        ("parent directories", _add_parents),
        ("packages", _add_software),
        ("sudo rules", _add_sudo),
        ("firewalls", _add_firewalls),
        ("containers", _add_containers),
    ):
        try:
            add(machine, view, site, result)
        except errors.MailhaError as error:
            warn(f"the backup does not describe the {subject} completely: {error}")


def _add_parents(machine: Machine, view: View | None, site: Contents, result: Description) -> None:
    paths = topmost({*result.points, *result.paths} - {layout.DIRECTORY})
    result.parents = local(machine).call(skeleton.closed_parents, paths=paths, shared=True)


def _add_software(machine: Machine, view: View | None, site: Contents, result: Description) -> None:
    node, timeout = local(machine), survey.INVENTORY_TIMEOUT
    decisions = survey.existing_decisions(site, view.situation.cib, node.name) if view else {}
    inventory = survey.survey_node(node, **decisions).inventory
    result.needed = sorted({*site.packages, *inventory.packages, *inventory.plugins})
    result.units = sorted({*units.of_site(machine, inventory.staying), *inventory.related})
    for unit in inventory.units:
        is_wanted = unit.enabled or (unit.active and not unit.triggered)
        template = re.sub(r"@.*\.", "@.", unit.name)
        if is_wanted and site.guarded.keys().isdisjoint([unit.name, template]):
            result.new_units.append(unit.name)
        if unit.daemon and not unit.oneshot:
            result.daemons[unit.name] = unit.listens
    result.software = node.call(
        packages.list_software, timeout=timeout, machine_sources=inventory.reassigned
    )
    names, is_apt = list(result.software["packages"]), result.software["manager"] == "apt"
    result.repositories = node.call(apt.repositories if is_apt else rpm.repositories)
    if is_apt:
        result.debconf = node.call(apt.debconf_selections, new=names, changed=names)
        installed = result.software["packages"]
        base = [name for name in names if installed[name]["kind"] == BASE]
        result.base_units = {
            unit.name: unit.package
            for unit in inventory.staying
            if unit.active and unit.package in base
        }
    result.skeleton += node.call(skeleton.collect, timeout=timeout)
    result.skeleton += node.call(skeleton.link_targets, timeout=timeout)


def _add_sudo(machine: Machine, view: View | None, site: Contents, result: Description) -> None:
    result.sudo = sudo_rules.read(machine, site.to_json())


def _add_firewalls(
    machine: Machine, view: View | None, site: Contents, result: Description
) -> None:
    for name in set(view.situation.status.online if view else ()) - {result.node}:
        facts = safety.facts_of(machine, name)
        if not isinstance(facts, str):
            result.firewalls[name] = facts.ports.rules
    rules = firewall.read(machine)
    result.firewalls[result.node] = firewall.as_text(rules)
    addresses = [ip for ip in (site.address, site.address6) if ip]
    with contextlib.suppress(errors.Failed):  # some rules cannot be tested; the text has them
        ports = sorted(site_ports(machine, site))
        result.closed = private_ports.find(machine, rules, addresses, ports)


def _add_containers(
    machine: Machine, view: View | None, site: Contents, result: Description
) -> None:
    if engine.is_mail_server(site):
        result.networks = docker.subnets(machine)
        result.queues = sorted({queue for _, queue in docker_storage.queues(machine) if queue})


def _directories(top: str) -> Iterator[tuple[str, os.stat_result]]:
    """Yield a directory and those below it on the same file system, the upper ones first."""
    pending, device = [top], None
    for path in pending:
        with contextlib.suppress(OSError):
            status = os.lstat(path)
            device = device or status.st_dev
            if stat.S_ISDIR(status.st_mode) and status.st_dev == device:
                yield path, status
                with os.scandir(path) as entries:
                    for entry in itertools.islice(entries, SAMPLE_SIZE):
                        if entry.is_dir(follow_symlinks=False):
                            pending.append(entry.path)


def digest(file: str, poll: Callable[[int], object] = lambda count: None) -> str:
    """Return the SHA-256 of a dump. Raises errors.Failed.

    poll: called after each POLL_BYTES, with the number of bytes read.
    """
    result = hashlib.sha256()
    try:
        with open(file, "rb") as dump:
            while block := dump.read(1 << 20):
                result.update(block)
                if not dump.tell() % POLL_BYTES:
                    poll(dump.tell())
    except OSError as error:
        raise errors.Failed(f"cannot read {file}: {error.strerror}") from None
    return result.hexdigest()


def take_sample(machine: Machine, described: Description) -> dict[str, list[int]]:
    """Return a value for Description.sample."""
    sample = {}
    for top in {*described.points, *described.paths}:
        count = SAMPLE_SIZE if top in described.paths else 1
        for path, status in itertools.islice(_directories(machine.root + top), count):
            owner = [status.st_uid, status.st_gid, stat.S_IMODE(status.st_mode)]
            sample[path.removeprefix(machine.root)] = owner
    return sample


def write(machine: Machine, described: Description, directory: str = layout.DIRECTORY) -> None:
    """Write FILE into the directory of the dumps, with a sample. Raises errors.Failed."""
    described.sample = described.sample or take_sample(machine, described)
    text = json.dumps({"format": FORMAT, **asdict(described)})
    machine.files.write_atomic(f"{directory}/{os.path.basename(FILE)}", text.encode(), 0o600)


def read(saved: Machine) -> Description:
    """Return the description in an extracted backup. Raises errors.Failed."""
    try:
        members = json.loads(saved.files.read(FILE, MAX_SIZE))
        if members["format"] != FORMAT:
            raise errors.Failed(
                f"{saved.root}{FILE} has format {members['format']}, but this release of mailha "
                f"reads format {FORMAT}",
                remedy="install the release that made the backup, or a later one",
            )
        return documents.load(Description, members)
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise errors.Failed(
            f"{saved.root}{FILE} is damaged: {error}",
            remedy="extract the backup again; or delete that file, and restore without it",
        ) from None
