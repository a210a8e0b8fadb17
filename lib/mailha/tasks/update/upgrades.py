# SPDX-License-Identifier: GPL-2.0-or-later
"""List the packages of a node, and the upgrades that apt offers to it.

This module does not use Node.call(), which needs the same release of mailha on both nodes: mailha
itself may be among the upgrades.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Mapping, NamedTuple

from mailha.common import errors
from mailha.node import networkd
from mailha.pair.node import Node
from mailha.steps import apt, units

REBOOT_FLAG = "/run/reboot-required"

QUERY_TIMEOUT = 600.0

# Phased updates are excluded, because Ubuntu might offer one to only one of the two nodes.
_APT = [
    "apt-get",
    *apt.OPTIONS,
    "--fix-broken",
    "-o",
    "APT::Get::Never-Include-Phased-Updates=true",
]
FULL_UPGRADE = [*_APT, "dist-upgrade"]
_FORMAT = "${db:Status-Status} ${binary:Package} ${source:Package} ${Version}\\n"


class InstalledVersion(NamedTuple):
    """A package on a node.

    is_complete: False if its installation failed or was interrupted.
    is_unpacked: False if some of its files may be missing.
    """

    source: str
    version: str
    is_complete: bool = True
    is_unpacked: bool = True


@dataclass
class UpgradeOffer:
    """The packages of one node, and what `apt upgrade` would do there.

    pending: the version of each package to upgrade, add or finish installing.
    kept_back: upgrades that apt leaves out.
    removed: the packages that a full upgrade removes.
    system: the newest version of base-files, which identifies the distribution.
    """

    installed: dict[str, InstalledVersion]
    pending: dict[str, str]
    kept_back: list[str] = field(default_factory=list)
    system: str = ""
    requires_reboot: bool = False
    runs_networkd: bool = False
    removed: list[str] = field(default_factory=list)

    def source(self, name: str) -> str:
        """Return the source package of a package, or its name if it is new."""
        return self.installed[name].source if name in self.installed else name

    def final(self, name: str) -> str:
        """Return the version of a package after the update, "" if the node will not have it."""
        return self.pending.get(name) or (
            self.installed[name].version if name in self.installed else ""
        )


def refresh(node: Node) -> None:
    """Fetch the package lists. Raises errors.Failed, even if only one repository fails."""
    _apt(node, "read its repositories", ["apt-get", "-o", "APT::Update::Error-Mode=any", "update"])


def installed(node: Node) -> dict[str, InstalledVersion]:
    """Return the packages of a node by the names that apt uses."""
    architecture = node.run(["dpkg", "--print-architecture"])
    packages = {}
    for line in node.run(["dpkg-query", "--show", "--showformat", _FORMAT]).splitlines():
        if line.startswith(("not-installed ", "config-files ")):
            continue
        state, name, source, version = line.split(" ")
        packages[name.removesuffix(f":{architecture}")] = InstalledVersion(
            source, version, is_complete=state == "installed", is_unpacked=state != "half-installed"
        )
    return packages


def offer(node: Node, *, is_full: bool = False) -> UpgradeOffer:
    """Return what apt offers to a node. Changes nothing. Raises errors.Failed."""
    packages = installed(node)
    simulation = [*_APT, "--simulate", "--no-remove", "--with-new-pkgs", "upgrade"]
    output = _apt(node, "plan the update", [*FULL_UPGRADE, "--simulate"] if is_full else simulation)
    unfinished = {
        name: package.version for name, package in packages.items() if not package.is_complete
    }
    kept_back = re.search(r"(?m)kept back:\n((?: .*\n)+)", output)
    policy = node.run(["apt-cache", "policy", "base-files"], timeout=QUERY_TIMEOUT)
    system = re.search(r"Candidate: (\d\S*)", policy)
    return UpgradeOffer(
        packages,
        {**unfinished, **_parse_simulation(output)},
        kept_back[1].split() if kept_back else [],
        system[1] if system else "",
        node.exists(REBOOT_FLAG),
        units.is_active(node, networkd.UNIT),
        re.findall(r"(?m)^Remv (\S+)", output),
    )


def with_dependencies(node: Node, versions: Mapping[str, str]) -> dict[str, str]:
    """Return these upgrades together with their dependencies. Raises errors.Failed."""
    if not versions:
        return {}
    output = _apt(node, "plan the update", [*install_command(versions), "--simulate"])
    return {**versions, **_parse_simulation(output)}


def download(node: Node, install: list[str]) -> None:
    """Download without dpkg's lock, which would fail after an interrupted installation."""
    command = [*install, "--download-only", "-o", "Debug::NoLocking=true"]
    _apt(node, "download the packages", command, apt.TIMEOUT)


def _parse_simulation(simulation: str) -> dict[str, str]:
    return dict(re.findall(r"(?m)^Inst (\S+) (?:\[\S+\] )?\((\S+)", simulation))


def install_command(versions: Mapping[str, str]) -> list[str]:
    """Return the apt command. It adds new packages only as dependencies, marked as automatic."""
    packages = [f"{name}={version}" for name, version in sorted(versions.items())]
    return [*_APT, "--no-remove", "--only-upgrade", "install", *packages]


def _apt(node: Node, action: str, command: list[str], timeout: float = QUERY_TIMEOUT) -> str:
    result = node.attempt(command, timeout=timeout)
    if result.code != 0:
        cause = apt.cause(f"{result.stdout}\n{result.stderr}")
        raise errors.Failed(f"apt on {node.name} cannot {action}: {cause}")
    return result.stdout
