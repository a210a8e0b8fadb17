# SPDX-License-Identifier: GPL-2.0-or-later
"""Install the packages of a backup on a fresh machine.

Repositories drop old versions, so any version of the same distribution release will do. A version
is requested only for a package that was held, or if apt would choose an older one than the backup
has, as it does for a package from the backports.
"""

from __future__ import annotations

import contextlib
import re
from typing import Iterator

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.site.docker import engine
from mailha.site.inventory.packages import MACHINE, SITE, is_docker
from mailha.steps import apt, packages, rpm
from mailha.steps.packages import NodeSoftware
from mailha.tasks.restore import older_backups
from mailha.tasks.restore.extracted import ExtractedBackup
from mailha.tasks.restore.record import RestoreRecord


def plan(machine: Machine, backup: ExtractedBackup, record: RestoreRecord) -> Iterator[str]:
    """Put the requests into the record, and yield what they do. Raises errors.Failed."""
    present = NodeSoftware(**packages.list_software(machine, []))
    needed = {name.partition(":")[0] for name in backup.facts.needed}
    _require_same_system(machine, backup, present)
    requests = _requests(backup, present, needed)
    ping_package = "iputils-ping" if present.manager == "apt" else "iputils"
    requests[ping_package] = ""
    requests["nftables"] = ""  # also for a site that must serve at another address
    needs_nftables = engine.is_mail_server(backup.site) or backup.closed_ports != ""
    optional = [] if needs_nftables else ["nftables"]
    if backup.sudo_rules and packages.SUDO not in present.packages:
        requests[packages.SUDO] = ""
    record.packages = {name: requests[name] for name in requests if name not in backup.ignored}
    files = backup.repositories(present.manager)
    if present.manager != "apt":
        rpm.simulate(machine, record.packages, files)
        yield f"{len(record.packages)} packages will be installed, with their dependencies."
        return
    minimum = _saved_versions(backup, present, record.packages)
    outcome = apt.simulate(machine, record.packages, files, minimum)
    behind = outcome["behind"]
    if unavailable := [*outcome["unknown"], *outcome["outdated"]]:
        for name in unavailable:
            version = record.packages.pop(name)
            if name not in present.packages and name not in optional:
                problem = f"no repository offers {name} {version}".strip()
                remedy = f"fix 'apt update' ({outcome['update_error']})"
                if name in needed:
                    remedy = remedy if outcome["update_error"] else "install its .deb"
                    backup.refuse(name, problem, remedy, "do without it")
                yield f"warning: {problem}, so it is left out"
        outcome = apt.simulate(machine, record.packages, files)
    if newer := _same_sources(behind, minimum):
        with_newer = apt.simulate(machine, {**record.packages, **newer}, files)
        if with_newer["error"]:
            newer = {}
        else:
            outcome = with_newer
            record.packages.update(newer)
    if older := sorted(needed.intersection(behind).difference(newer)):
        yield f"warning: apt installs {errors.join_names(older)} in an older version than before"
    if outcome["error"]:
        raise errors.Failed(
            f"apt cannot install the site's packages: {outcome['error']}",
            remedy="run 'apt update && apt upgrade'; or leave a package out with --ignore PACKAGE",
        )
    record.removed = outcome["remove"]
    replaced = f" They replace {' '.join(record.removed)}." if record.removed else ""
    yield f"{len(outcome['install'])} packages will be installed.{replaced}"


def _require_same_system(machine: Machine, backup: ExtractedBackup, present: NodeSoftware) -> None:
    old, new = older_backups.comparable_systems(backup.files, backup.facts, machine, present.system)
    if old != new:
        raise errors.Failed(
            f"the backup is of {old}, but this machine runs {new}",
            remedy="install the same release of the distribution; upgrade after the restore",
        )


def _requests(backup: ExtractedBackup, present: NodeSoftware, needed: set[str]) -> dict[str, str]:
    if not backup.facts.software:
        return dict.fromkeys(sorted(needed), "")
    model = NodeSoftware(**backup.facts.software)
    for name in filter(is_docker, needed.intersection(model.packages)):
        model.packages[name].kind = SITE
    requests = {}
    for name in packages.select(model, present, needed):
        package = model.packages.get(name)
        requests[name] = package.version if package and package.held else ""
    return requests


def _saved_versions(
    backup: ExtractedBackup, present: NodeSoftware, requests: dict[str, str]
) -> dict[str, str]:
    """Return the backup's versions of the packages that will be here and are not held."""
    versions = {}
    for name, package in backup.facts.software.get("packages", {}).items():
        if name in requests:
            is_wanted = requests[name] == ""  # a held package is requested with its version
        else:
            is_wanted = name in present.packages and package["kind"] != MACHINE
        if is_wanted and name not in backup.ignored:
            versions[name] = package["version"]
    return versions


def _same_sources(offers: dict[str, list[str]], backup_versions: dict[str, str]) -> dict[str, str]:
    """Choose each package's saved version, or else its successor in the same repository."""
    chosen: dict[str, str] = {}
    for name, versions in offers.items():
        for version in versions:
            if _is_same_source(version, backup_versions[name]):
                chosen.setdefault(name, version)
    return chosen


def _is_same_source(offer: str, backup_version: str) -> bool:
    """A backup does not name the repository, and the sources may include the next Debian."""
    if backports := re.search(r"~bpo\d+", backup_version):
        return backports[0] in offer
    with contextlib.suppress(errors.Failed):
        return Version(offer).release == Version(backup_version).release
    return offer == backup_version


def install(machine: Machine, backup: ExtractedBackup, record: RestoreRecord) -> str:
    """Install the planned packages without starting the site. Return a remark."""
    present = NodeSoftware(**packages.list_software(machine, []))
    requests = record.packages
    files = backup.repositories(present.manager)
    if present.manager != "apt":
        rpm.install(machine, requests, files)
        return ""
    model = backup.facts.software.get("packages", {})
    new = {name: model.get(name, {}) for name in requests if name not in present.packages}
    # The database comes from the backup, so no package may create one, least of all on a server
    # that the pair still uses.
    answers = [line for line in backup.facts.debconf.splitlines() if line.split()[0] in new]
    for file in backup.files.files.names("/etc/dbconfig-common"):
        if file.endswith(".conf"):
            owner = file.removesuffix(".conf")
            answers.append(f"{owner} {owner}/dbconfig-install boolean false")
    automatic = [name for name in new if new[name].get("automatic")]
    selections = "\n".join([*answers, ""])
    start = [unit for unit, package in backup.facts.base_units.items() if package in new]
    apt.install(machine, requests, record.removed, files, selections, automatic, start)
    if held := [name for name in requests if model.get(name, {}).get("held")]:
        apt.hold(machine, held)
    return apt.finish(machine)
