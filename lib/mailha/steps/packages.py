# SPDX-License-Identifier: GPL-2.0-or-later
"""Install the site's packages on the standby, in the same versions as on the source node.

The source node is the one that already runs the site. A "source package" is something else: the
package from which binary packages are built.

This module decides what to install. steps/apt.py and steps/rpm.py run the package manager.
"""

from __future__ import annotations

import os
import re
import shlex
from dataclasses import dataclass, field
from typing import Any, Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.node import CommandFailed, Node
from mailha.site.inventory.packages import (BASE, DPKG, MACHINE, SITE, PackageDatabase, is_docker,
                                            kind_of, matcher)
from mailha.site.inventory.places import matches
from mailha.steps import apt, progress, repositories, rpm, rpm_repositories
from mailha.steps.step import Step

MTA = "mail-transport-agent"
FIREWALLS = ("nftables", "iptables")
"""Packages that fail2ban needs for banning, although it only recommends them.

They belong to the machine and not to the site, so they would otherwise not be installed.
"""
SUDO = "sudo"
"""It belongs to the machine too, but the standby needs it for the rules of the site's accounts."""
TIMEOUT = 4 * 3600.0

_is_kernel = matcher(["linux-image*", "linux-modules*", "linux-generic*", "linux-virtual*",
                      "kernel", "kernel-*", "pve-kernel*", "proxmox-kernel*"])


@dataclass
class InstalledPackage:
    """A package on one node.

    depends, recommends: lists of alternatives.
    strict: the dependencies that require an exact version.
    configured: False if its installation was interrupted.
    held: True if apt must not upgrade it.
    """

    version: str
    source: str
    kind: str
    automatic: bool = False
    configured: bool = True
    held: bool = False
    depends: list[list[str]] = field(default_factory=list)
    recommends: list[list[str]] = field(default_factory=list)
    strict: list[str] = field(default_factory=list)
    provides: list[str] = field(default_factory=list)


class NodeSoftware:
    """The packages on one node.

    system: the node's distribution, release and architecture.
    snaps: the snaps that have a service, and do not belong to the machine.
    """

    def __init__(self, system: str, manager: str, packages: dict[str, dict[str, Any]],
                 snaps: Sequence[str] = ()) -> None:
        self.snaps = snaps
        self.system = system
        self.manager = manager
        self.packages = {name: InstalledPackage(**fields) for name, fields in packages.items()}
        self._providers: dict[str, list[str]] = {}
        for name, package in self.packages.items():
            for provided in (name, *package.provides):
                self._providers.setdefault(provided, []).append(name)

    def providers(self, alternatives: Sequence[str]) -> list[str]:
        """Return the installed packages that satisfy a dependency."""
        return [name for alternative in alternatives
                for name in self._providers.get(alternative, ())]


@remote
def list_software(machine: Machine, machine_sources: list[str]) -> dict[str, Any]:
    """Return the arguments of NodeSoftware for this machine."""
    database = PackageDatabase(machine)
    database.reassign(machine_sources)
    text = os.fsdecode(machine.files.read("/etc/os-release"))
    release: dict[str, str] = dict(re.findall(r"(?m)^(\w+)=\"?([^\"\n]*)", text))
    version = release.get("VERSION_ID", release.get("VERSION_CODENAME", ""))
    if machine.files.exists(f"{DPKG}/status"):
        manager, architecture = "apt", apt.architecture(machine)
        details = apt.details(machine)
    else:
        manager, architecture = rpm.manager(machine), os.uname().machine
        version = version.partition(".")[0] if manager == "dnf" else version
        # rpm has no record of manual installations. So treat the site's packages as manual, and
        # all others as automatic.
        details = {name: {"automatic": package.kind != SITE}
                   for name, package in database.packages.items()}
    snaps = {path.split(".")[1] for path in matches(machine, "/etc/systemd/system/snap.*.service")}
    return {"system": f"{release.get('ID', 'linux')} {version} ({architecture})",
            "manager": manager,
            "snaps": [name for name in sorted(snaps)
                      if kind_of(name, name) == SITE and name not in machine_sources],
            "packages": {name.removesuffix(f":{architecture}"): {
                "version": package.version, "source": package.source, "kind": package.kind,
                **details.get(name, {})} for name, package in database.packages.items()}}


def _missing_repositories(machine: Machine, files: dict[str, Any]) -> dict[str, Any]:
    return repositories.missing_apt(machine, files) if machine.files.exists(f"{DPKG}/status") \
        else rpm_repositories.missing(machine, files)


@remote
def _lacks_repositories(machine: Machine, files: dict[str, Any]) -> bool:
    return bool(_missing_repositories(machine, files))


@remote
def _add_repositories(machine: Machine, files: dict[str, Any]) -> None:
    repositories.write(machine, _missing_repositories(machine, files))


@remote
def _in_directory(machine: Machine, directory: str) -> list[str]:
    return repositories.package_files(machine, directory)


def _required_packages(source: NodeSoftware, standby: NodeSoftware, needed: set[str]) -> set[str]:
    """Return the source node's packages that the standby must have."""
    pending = [name for name, package in source.packages.items()
               if package.kind != MACHINE and (name in needed or not package.automatic)]
    if SUDO in needed and SUDO in source.packages:
        pending.append(SUDO)
    required: set[str] = set()
    while pending:
        name = pending.pop()
        if name in required or _is_kernel(name):
            continue
        required.add(name)
        package = source.packages[name]
        if package.kind == MACHINE and name in standby.packages:
            continue
        for alternatives in package.depends:
            providers = source.providers(alternatives)
            portable = [provider
                        for provider in providers if source.packages[provider].kind != MACHINE]
            pending += portable or ([] if standby.providers(alternatives) else providers[:1])
        for alternatives in package.recommends if package.kind != MACHINE else ():
            pending += [provider for provider in source.providers(alternatives)
                        if source.packages[provider].kind != MACHINE or provider in FIREWALLS]
    return required


def select(source: NodeSoftware, standby: NodeSoftware, needed: set[str],
           plugins: Sequence[str] = ()) -> dict[str, str]:
    """Return the packages to install, each with its version, or with "" if any version will do."""
    requests = {}
    aligned = set()     # source packages whose binary packages must all match the source node
    for name in _required_packages(source, standby, needed.union(plugins)):
        package, present = source.packages[name], standby.packages.get(name)
        is_needed = name in needed and package.kind != MACHINE
        if present and present.configured and (present.version == package.version or not is_needed):
            continue
        requests[name] = package.version if is_needed or package.kind == SITE else ""
        if is_needed:
            aligned.add(package.source)
        if requests[name]:
            aligned.update(source.packages[dependency].source for dependency in package.strict
                           if dependency in source.packages
                           and source.packages[dependency].kind != MACHINE)
    # Packages that only the standby has must follow the others from the same source package.
    # "changes" maps a source package and its old version to the new version.
    changes = {}
    for name, present in standby.packages.items():
        sibling = source.packages.get(name)
        if sibling and sibling.source in aligned and sibling.version != present.version:
            requests[name] = changes[present.source, present.version] = sibling.version
    for name, present in standby.packages.items():
        if name not in source.packages and (present.source, present.version) in changes:
            requests[name] = changes[present.source, present.version]
    return dict(sorted(requests.items()))


@dataclass
class PackagePlan:
    """The changes on the standby, as package names for the confirmation screen."""

    install: list[str] = field(default_factory=list)
    remove: list[str] = field(default_factory=list)


class _Comparison:
    """The packages of both nodes, and the requests for the standby's package manager.

    model: the software of the source node.
    present: the software of the standby.
    """

    def __init__(self, source: Node, standby: Node, needed: Sequence[str],
                 machine_sources: Sequence[str], plugins: Sequence[str]) -> None:
        self._source, self._standby = source, standby
        self.model, self.present = (
            NodeSoftware(**node.call(list_software, timeout=300,
                                     machine_sources=list(machine_sources)))
            for node in (source, standby))
        # dpkg adds the architecture to the names of some packages.
        self._needed = {name if name in self.model.packages else name.partition(":")[0]
                        for name in needed}
        for name in filter(is_docker, self._needed.intersection(self.model.packages)):
            self.model.packages[name].kind = SITE
        self.requests = select(self.model, self.present, self._needed, plugins)
        self.snaps = [name for name in self.model.snaps if name not in self.present.snaps]
        self.repositories: dict[str, Any] = {}
        if self.model.system == self.present.system:
            self.repositories = source.call(apt.repositories if self.model.manager == "apt"
                                            else rpm.repositories)

    def holds(self) -> list[str]:
        """Return the packages that only the source node holds, except for the machine's own."""
        present = self.present.packages
        return [name for name, package in self.model.packages.items()
                if package.held and package.kind != MACHINE
                and (name in self.requests or name in present and not present[name].held)]

    def simulate(self) -> PackagePlan:
        """Return what the package manager would do. Raises errors.Failed if that is not safe."""
        source, standby = self._source, self._standby
        if self.snaps:
            name = self.snaps[0]
            raise errors.Failed(
                f"{source.name} runs the snap {name}, but {standby.name} does not have it",
                remedy=f"run 'snap install {name}' on {standby.name}, with the channel and the "
                       "plugins that 'snap list' shows, or assign its service to the machine")
        if not self.requests:
            return PackagePlan()
        if self.model.system != self.present.system:
            raise errors.Failed(
                f"{source.name} runs {self.model.system}, but {standby.name} runs "
                f"{self.present.system}", remedy=f"install {self.model.system} on {standby.name}")
        if self.model.manager != "apt":
            try:
                standby.call(rpm.simulate, timeout=TIMEOUT, requests=self.requests,
                             files=self.repositories)
            except CommandFailed:
                self._check_local_repositories()
                raise
            return PackagePlan(list(self.requests))
        outcome = standby.call(apt.simulate, timeout=TIMEOUT, requests=self.requests,
                               files=self.repositories)
        self._check_available(outcome)
        self._check_changes(outcome["install"], outcome["remove"])
        return PackagePlan(sorted({*self.requests, *outcome["install"]}), outcome["remove"])

    def _check_local_repositories(self) -> None:
        """Raise errors.Failed if the standby lacks packages of a local repository."""
        source, standby = self._source, self._standby
        for _, text in self.repositories.values():
            for directory in repositories.local_directories(text):
                offered, present = (node.call(_in_directory, timeout=300, directory=directory)
                                    for node in (source, standby))
                if set(offered) - set(present):
                    command = shlex.join(["rsync", "-aLR", f"{directory}/", f"{standby.name}:/"])
                    raise errors.Failed(
                        f"{source.name} installs packages from its directory {directory}, and "
                        f"{standby.name} lacks them", remedy="copy the directory to the same path "
                        f"on {standby.name}, for example on {source.name}: {command}")

    def _check_available(self, outcome: dict[str, Any]) -> None:
        source, standby = self._source.name, self._standby.name
        update = f"update the first machine: apt update && apt upgrade on {source}"
        for key, remedy in (("outdated", update),
                            ("unknown", f"install the same .deb on {standby}")):
            names = [f"{name} {self.requests[name]}".strip() for name in outcome[key]]
            if names:
                self._check_local_repositories()
                if outcome["update_error"]:
                    remedy = f"fix 'apt update' on {standby} ({outcome['update_error']}), " \
                             f"or {remedy}"
                raise errors.Failed(f"no repository offers {errors.join_names(names)} to {standby}",
                                    remedy=remedy)
        if outcome["error"]:
            raise errors.Failed(f"apt cannot install the packages on {standby}: {outcome['error']}",
                                remedy="update both machines: apt update && apt upgrade on "
                                       f"{source} and {standby}")

    def _check_changes(self, install: dict[str, str], remove: list[str]) -> None:
        source, standby = self._source.name, self._standby.name
        present = self.present.packages
        replaced = {present[name].source for name in self.present.providers([MTA])} \
            if set(self.model.providers([MTA])) & set(self.requests) else set()
        lost = [name for name in remove
                if name not in present or present[name].source not in replaced]
        if lost:
            raise errors.Failed(
                f"the packages from {source} would remove {errors.join_names(lost)} from {standby}",
                remedy=f"if {standby} does not need them: apt remove {' '.join(lost)}")
        mismatched = [name for name, version in install.items() if name in self._needed
                      and name in self.model.packages and self.model.packages[name].kind != MACHINE
                      and self.model.packages[name].version != version]
        if mismatched:
            raise errors.Failed(
                f"apt would give {standby} a different version of {errors.join_names(mismatched)}",
                remedy=f"update the first machine: apt update && apt upgrade on {source}")
        kernels = [name for name in install if _is_kernel(name)]
        if kernels:
            raise errors.Failed(
                f"the packages from {source} would install {errors.join_names(kernels)} "
                f"on {standby}", remedy=f"install the kernel on {standby} yourself")


def plan(source: Node, standby: Node, needed: Sequence[str],
         machine_sources: Sequence[str], plugins: Sequence[str] = ()) -> PackagePlan:
    """Return what InstallPackages will do. Only scratch files are written.

    needed: the packages that must have the same version on both nodes.
    machine_sources: the source packages that the administrator has assigned to the machine.
    plugins: the packages that the standby must have in any version.

    Raises errors.Failed if the installation cannot work.
    """
    return _Comparison(source, standby, needed, machine_sources, plugins).simulate()


@remote
def install_named(machine: Machine, names: list[str]) -> None:
    """Install packages from this machine's own repositories, and start none of their services."""
    if machine.files.exists(f"{DPKG}/status"):
        apt.install(machine, dict.fromkeys(names, ""), [], {}, "", [], [])
        apt.finish(machine)
    else:
        rpm.install(machine, dict.fromkeys(names, ""), {})


class InstallPackages(Step):
    """Install the missing packages on the standby without starting the site's services."""

    title = "install the same package versions"
    interruptible = False

    def __init__(self, standby: Node, source: Node, needed: Sequence[str],
                 machine_sources: Sequence[str], plugins: Sequence[str] = ()) -> None:
        super().__init__(standby)
        self._plugins = plugins
        self._source = source
        self._needed = needed
        self._machine_sources = machine_sources

    def _compare(self) -> _Comparison:
        return _Comparison(self._source, self.node, self._needed, self._machine_sources,
                           self._plugins)

    def done(self) -> bool:
        """Return True if nothing is missing and no installation is unfinished."""
        if self.node.exists(apt.UNFINISHED):
            return False
        comparison = self._compare()
        if comparison.requests or comparison.snaps or comparison.holds():
            return False
        return not self.node.call(_lacks_repositories, files=comparison.repositories)

    def progress(self) -> str:
        """Return how many packages apt has installed."""
        return progress.of_apt(self.node, apt.LOG) if self.node.exists(apt.UNFINISHED) else ""

    def apply(self) -> str | None:
        """Repair an interrupted installation, simulate, and install."""
        source, standby = self._source, self.node
        if standby.exists(apt.UNFINISHED):
            standby.call(apt.repair, timeout=TIMEOUT)
        comparison = self._compare()
        changes = comparison.simulate()
        originals = comparison.model.packages
        new = [name for name in changes.install
               if name in originals and name not in comparison.present.packages]
        if changes.install and comparison.model.manager != "apt":
            standby.call(rpm.install, timeout=TIMEOUT, requests=comparison.requests,
                         files=comparison.repositories)
        elif changes.install:
            present = comparison.present.packages
            standby.call(
                apt.install, timeout=TIMEOUT, requests=comparison.requests, remove=changes.remove,
                files=comparison.repositories,
                selections=source.call(apt.debconf_selections, new=new, changed=changes.install),
                automatic=[name for name in changes.install
                           if name in present and present[name].automatic
                           or name in new and originals[name].automatic],
                start=source.call(apt.running_units,
                                  packages=[name for name in new if originals[name].kind == BASE]))
        else:
            standby.call(_add_repositories, files=comparison.repositories)
        if holds := comparison.holds():
            standby.call(apt.hold, timeout=TIMEOUT, names=holds)
        if standby.exists(apt.UNFINISHED):
            return standby.call(apt.finish, timeout=TIMEOUT) or None
        return None
