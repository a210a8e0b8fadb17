# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the paths that belong to this node's packages. profile=site never deletes them."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Collection, Iterator

from mailha.node.machine import Machine
from mailha.sync.pause import LARGEST, RPM_DATABASES, RPM_TIMEOUT

DPKG_INFO = "/var/lib/dpkg/info"
UCF_REGISTRY = "/var/lib/ucf/registry"


def system_paths(machine: Machine, site_packages: Collection[str]) -> set[str]:
    """Return the paths owned by all installed packages except `site_packages`.

    site_packages: the packages that move with the mail. Raises errors.Failed.
    """
    ignored_packages = frozenset(site_packages)
    return {path for package, path in _package_paths(machine) if package not in ignored_packages}


def _package_paths(machine: Machine) -> Iterator[tuple[str, str]]:
    lists = [name for name in machine.files.names(DPKG_INFO) if name.endswith(".list")]
    for name in lists:
        package = name.removesuffix(".list").partition(":")[0]
        yield from ((package, path) for path in _lines(machine, f"{DPKG_INFO}/{name}"))
    pairs = _lines(machine, UCF_REGISTRY)
    if not lists and any(os.path.isdir(machine.root + path) for path in RPM_DATABASES):
        pairs = os.fsdecode(machine.children.run(
            ["rpm", "-qa", "--queryformat", "[%{=NAME} %{FILENAMES}\\n]"],
            timeout=RPM_TIMEOUT).stdout).splitlines()
    for fields in (line.split(None, 1) for line in pairs):
        if len(fields) == 2:
            yield fields[0], fields[1]


def _lines(machine: Machine, path: str) -> list[str]:
    with suppress(FileNotFoundError):
        return os.fsdecode(machine.files.read(path, LARGEST)).splitlines()
    return []
