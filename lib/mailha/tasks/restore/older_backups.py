# SPDX-License-Identifier: GPL-2.0-or-later
"""Complete a backup that lacks its description, or a part of it.

A backup is read-only, and may be years old. Its extracted files show most of what it has not
recorded. ExtractedBackup asks this module, so the rest of the restore knows one format.

describe() completes what each restore needs. The other facts have a function each, because they
read further files: a fault there must not stop a restore that does not use them.

The parameter `files` is the backup as a machine.
"""

from __future__ import annotations

import os
import re
import stat
from dataclasses import asdict
from typing import Any, Callable

from mailha.check.needs import sudo
from mailha.cluster.cib import Cib
from mailha.common import errors
from mailha.node import parents
from mailha.node.machine import Machine
from mailha.products.catalog import mail_servers
from mailha.products.dumps import kind_of, origin_file, raw_files
from mailha.products.postfix.ownership import MAILDROP
from mailha.products.postfix.queue import HELD
from mailha.services.contents import Contents
from mailha.site.addresses import closed_ports
from mailha.site.backup import layout
from mailha.site.docker import engine
from mailha.site.inventory.places import read_text, topmost
from mailha.steps import repositories, rpm_repositories, skeleton, sudo_rules
from mailha.tasks import description
from mailha.tasks.description import Description, OmittedFiles

_NO_DESCRIPTION = (
    "warning: the backup has no description, so its owners and its completeness cannot be "
    "verified. Its dumps are loaded; if it was made with --stop, --ignore DATABASE uses the "
    "files, which are newer"
)

_NO_PACKAGE_LIST = (
    "warning: the backup does not list all packages, and lacks the log paths and the "
    "firewalls. Plugins such as dovecot-lmtpd or postfix-mysql may be missing. Install "
    "them, and test the isolated site, before you use --pair-is-gone"
)

_SIGNS_OF_QUEUE = {"incoming", "active", "deferred"}
"""A directory with these three in it is a queue of Postfix."""


def main_file(files: Machine) -> str:
    """Return the path of the file that distinguishes a backup from all others."""
    return description.FILE if files.files.exists(description.FILE) else description.CIB


def describe(
    files: Machine, cib: Cib, site: Contents, dump_file: Callable[[str], str]
) -> tuple[Description, list[str]]:
    """Return the description of a backup, and the warnings for each restore of it.

    dump_file: returns the path of a database's dump. Raises errors.Failed.
    """
    warnings = []
    if files.files.exists(description.FILE):
        facts = description.read(files)
    else:
        facts = _derive(files, cib, site)
        for name in facts.dumps:
            _derive_omitted(files, facts, name, dump_file(name))
        warnings.append(_NO_DESCRIPTION)
    if not facts.needed:
        facts.needed = list(site.packages)
    return facts, warnings


def _derive(files: Machine, cib: Cib, site: Contents) -> Description:
    """Describe a backup without a description."""
    resources = layout.resources(cib, mail_servers(cib)[-1].identifier)
    points = {**site.mounts, **layout.disk_points(files, resources.disks)}
    paths = [*layout.data(files, points), "/etc"]
    backup_time = os.stat(files.root + description.CIB).st_mtime
    names = [unit.name for unit in site.units if unit.daemon]
    names += files.files.names(layout.DIRECTORY)
    dumps = {}
    for name in names:
        database = name.rpartition(".")[0]
        if kind_of(database):
            dumps[database] = ""  # its digest is unknown
    return Description("", backup_time, paths, points, dumps=dumps)


def _derive_omitted(files: Machine, facts: Description, name: str, dump: str) -> None:
    """Note a database whose files were left out. The archive then lacks its directory too."""
    directory = Machine().files.text(origin_file(dump)).rstrip("\n")
    if directory not in facts.paths:
        return
    entries = files.files.names(directory)
    kept_entries = [entry for entry in entries if entry in raw_files.KEPT]
    has_data_files = not set(entries).isdisjoint(raw_files.ALWAYS_REPLACED)
    if has_data_files or not kept_entries:
        return
    status = os.lstat(f"{files.root}{directory}/{kept_entries[0]}")
    mode = stat.S_IMODE(os.lstat(files.root + directory).st_mode)
    if "PG_VERSION" in kept_entries:
        mode = 0o700  # PostgreSQL refuses a directory that others can enter
    facts.sample[directory] = [status.st_uid, status.st_gid, mode]
    facts.paths = [path for path in facts.paths if path != directory]
    facts.omitted[name] = OmittedFiles(directory, [], 0)


def warnings_for_fresh_machine(facts: Description, site: Contents) -> list[str]:
    """Return a warning for what a fresh machine needs, and the files cannot show."""
    if not facts.software:
        return [_NO_PACKAGE_LIST]
    nodes_without_firewall = sorted(set(site.nodes).difference(facts.firewalls))
    if nodes_without_firewall:
        names = errors.join_names(nodes_without_firewall)
        return [f"warning: the backup lacks the firewall of {names}"]
    return []


def closed_ports_text(files: Machine, facts: Description) -> str:
    """Return the text of closed_ports.FILE for a machine without a firewall, or ""."""
    if facts.closed:
        return closed_ports.file_text(facts.closed)
    return read_text(files, closed_ports.FILE)


def closed_parents(files: Machine, facts: Description) -> list[Any]:
    """Return Description.parents, or else the closed parents among the extracted files."""
    if facts.parents:
        return facts.parents
    # Where the backup lacks a parent, the umask has decided. That may have closed all of them.
    if parents.is_closed(f"{files.root}/var"):
        return []
    paths = topmost({*facts.points, *facts.paths} - {layout.DIRECTORY})
    return skeleton.closed_parents(files, paths, shared=True)


def sudo_accounts(files: Machine, facts: Description, site: Contents) -> dict[str, Any]:
    """Return Description.sudo. An account whose rights are unknown has an error in their place."""
    if facts.sudo is not None:
        return sudo_rules.from_backup(facts.sudo)
    rules = {}
    for name, account in sudo.named_accounts(files, site).items():
        account.error = "the backup does not record what sudo allowed"
        rules[name] = asdict(account)
    return rules


def container_queues(files: Machine, facts: Description, site: Contents) -> list[str]:
    """Return Description.queues, or else search the data of the containers for queues."""
    if facts.queues or not engine.is_mail_server(site):
        return list(facts.queues)
    queues = []
    for point in site.mounts:
        for path, names, _ in os.walk(files.root + point):
            if _SIGNS_OF_QUEUE.issubset(names):
                top = path.removeprefix(files.root)
                parts = {*_SIGNS_OF_QUEUE, HELD, MAILDROP}.intersection(names)
                queues += [f"{top}/{name}" for name in parts]
    return queues


def repository_files(files: Machine, facts: Description, manager: str) -> dict[str, Any]:
    """Return Description.repositories, or else those in the backup's /etc."""
    if facts.repositories:
        return facts.repositories
    if manager == "apt":
        return repositories.read_apt(files)
    return rpm_repositories.read(files)


def comparable_systems(
    files: Machine, facts: Description, machine: Machine, own_system: str
) -> tuple[str, str]:
    """Return the distribution of the backup and that of this machine, both in the same form."""
    recorded_system = facts.software.get("system", "")
    if recorded_system:
        return recorded_system, own_system
    return _release_in_etc(files), _release_in_etc(machine)


def _release_in_etc(machine: Machine) -> str:
    """Return the distribution's release without /etc/os-release, which is a link out of /etc."""
    for path, name in (("/etc/debian_version", "Debian "), ("/etc/redhat-release", "")):
        if text := read_text(machine, path):
            return name + re.split(r"[.\n]", text)[0]
    return "another distribution"
