# SPDX-License-Identifier: GPL-2.0-or-later
"""Install the packages of a backup on a fresh machine.

Repositories drop old versions, so any version of the same distribution release will do. Only a
package that was held gets its old version.
"""

from __future__ import annotations

import re
from typing import Any, Iterator

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.site.docker import engine
from mailha.site.packages import SITE, is_docker
from mailha.site.places import read_text
from mailha.steps import apt, packages, repositories, rpm, rpm_repositories
from mailha.steps.packages import NodeSoftware
from mailha.tasks.restore.extracted import ExtractedBackup
from mailha.tasks.restore.record import RestoreRecord


def plan(machine: Machine, saved: ExtractedBackup, record: RestoreRecord) -> Iterator[str]:
    """Put the requests into the record, and yield what they do. Raises errors.Failed."""
    present = NodeSoftware(**packages.list_software(machine, []))
    needed = {name.partition(":")[0] for name in saved.facts.needed or saved.site.packages}
    _require_same_system(machine, saved, present)
    requests = _requests(saved, present, needed)
    requests["iputils-ping" if present.manager == "apt" else "iputils"] = ""
    if engine.is_mail_server(saved.site) or saved.closed_ports:
        requests["nftables"] = ""
    record.packages = {name: requests[name] for name in requests if name not in saved.ignored}
    files = _repositories(saved, present.manager)
    if present.manager != "apt":
        rpm.simulate(machine, record.packages, files)
        yield f"{len(record.packages)} packages will be installed, with their dependencies."
        return
    outcome = apt.simulate(machine, record.packages, files)
    if unavailable := [*outcome["unknown"], *outcome["outdated"]]:
        for name in unavailable:
            version = record.packages.pop(name)
            if name not in present.packages:
                problem = f"no repository offers {name} {version}".strip()
                remedy = f"fix 'apt update' ({outcome['update_error']})"
                if name in needed:
                    remedy = remedy if outcome["update_error"] else "install its .deb"
                    saved.refuse(name, problem, remedy, "do without it")
                yield f"warning: {problem}, so it is left out"
        outcome = apt.simulate(machine, record.packages, files)
    if outcome["error"]:
        raise errors.Failed(
            f"apt cannot install the site's packages: {outcome['error']}",
            remedy="run 'apt update && apt upgrade'; or leave a package out with --ignore PACKAGE",
        )
    record.removed = outcome["remove"]
    replaced = f" They replace {' '.join(record.removed)}." if record.removed else ""
    yield f"{len(outcome['install'])} packages will be installed.{replaced}"


def _require_same_system(machine: Machine, saved: ExtractedBackup, present: NodeSoftware) -> None:
    old, new = saved.facts.software.get("system", ""), present.system
    if not old:
        old, new = _release_in_etc(saved.files), _release_in_etc(machine)
    if old != new:
        raise errors.Failed(
            f"the backup is of {old}, but this machine runs {new}",
            remedy="install the same release of the distribution; upgrade after the restore",
        )


def _release_in_etc(machine: Machine) -> str:
    """Return the distribution's release without /etc/os-release, which is a link out of /etc."""
    for path, name in (("/etc/debian_version", "Debian "), ("/etc/redhat-release", "")):
        if text := read_text(machine, path):
            return name + re.split(r"[.\n]", text)[0]
    return "another distribution"


def _requests(saved: ExtractedBackup, present: NodeSoftware, needed: set[str]) -> dict[str, str]:
    if not saved.facts.software:
        return dict.fromkeys(sorted(needed), "")
    model = NodeSoftware(**saved.facts.software)
    for name in filter(is_docker, needed.intersection(model.packages)):
        model.packages[name].kind = SITE
    requests = {}
    for name in packages.select(model, present, needed):
        package = model.packages.get(name)
        requests[name] = package.version if package and package.held else ""
    return requests


def _repositories(saved: ExtractedBackup, manager: str) -> dict[str, Any]:
    if manager == "apt":
        return saved.facts.repositories or repositories.read_apt(saved.files)
    return saved.facts.repositories or rpm_repositories.read(saved.files)


def install(machine: Machine, saved: ExtractedBackup, record: RestoreRecord) -> str:
    """Install the planned packages without starting the site. Return a remark."""
    present, requests = NodeSoftware(**packages.list_software(machine, [])), record.packages
    files = _repositories(saved, present.manager)
    if present.manager != "apt":
        rpm.install(machine, requests, files)
        return ""
    model = saved.facts.software.get("packages", {})
    new = {name: model.get(name, {}) for name in requests if name not in present.packages}
    # The database comes from the backup, so no package may create one, least of all on a server
    # that the pair still uses.
    answers = [line for line in saved.facts.debconf.splitlines() if line.split()[0] in new]
    for file in saved.files.files.names("/etc/dbconfig-common"):
        if (owner := file.removesuffix(".conf")) != file:
            answers.append(f"{owner} {owner}/dbconfig-install boolean false")
    automatic = [name for name in new if new[name].get("automatic")]
    selections = "\n".join([*answers, ""])
    start = [unit for unit, package in saved.facts.base_units.items() if package in new]
    apt.install(machine, requests, record.removed, files, selections, automatic, start)
    if held := [name for name, version in requests.items() if version]:
        apt.hold(machine, held)
    return apt.finish(machine)
