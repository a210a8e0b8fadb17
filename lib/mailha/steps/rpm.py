# SPDX-License-Identifier: GPL-2.0-or-later
"""Minimal dnf and zypper support for steps/packages.py. Both are tested only on Debian.

Unlike with apt, no precautions are needed: rpm packages do not start their services, and neither
tool removes a package unless asked to.
"""

from __future__ import annotations

import os
import shutil
from typing import Any

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.paths import DIRECTORY
from mailha.steps import rpm_repositories
from mailha.steps import repositories as repository_files

SCRATCH = f"{DIRECTORY}/rpm"
LOG = f"{DIRECTORY}/packages.log"
TIMEOUT = 3 * 3600.0
_REPOSITORIES = {"dnf": "/etc/yum.repos.d", "zypper": "/etc/zypp/repos.d"}


def manager(machine: Machine) -> str:
    """Return "dnf" or "zypper"."""
    return "zypper" if machine.files.exists("/usr/bin/zypper") else "dnf"


@remote
def repositories(machine: Machine) -> dict[str, Any]:
    """Return this machine's repository files and keys."""
    return rpm_repositories.read(machine)


def _command(tool: str, requests: dict[str, str], *options: str) -> list[str]:
    separator = "-" if tool == "dnf" else "="
    names = [f"{name}{separator}{version.removeprefix('0:')}" if version else name
             for name, version in requests.items()]
    if tool == "dnf":
        return ["dnf", *options, "--setopt=install_weak_deps=False", "install", *names]
    return ["zypper", "--non-interactive", "--gpg-auto-import-keys", *options, "install",
            "--oldpackage", "--no-recommends", *names]


def _cause(output: bytes) -> str:
    return errors.one_line(" ".join(os.fsdecode(output).strip().splitlines()[-3:]))


def _make_directory(machine: Machine) -> None:
    machine.files.make_directory(os.path.dirname(DIRECTORY))
    machine.files.make_directory(DIRECTORY, 0o700)


@remote
def simulate(machine: Machine, requests: dict[str, str], files: dict[str, Any]) -> None:
    """Raise errors.Failed unless the packages can be installed."""
    tool = manager(machine)
    directory, cache = SCRATCH + _REPOSITORIES[tool], f"{SCRATCH}/cache"
    planned = {**rpm_repositories.read(machine, files), **rpm_repositories.missing(machine, files)}
    if tool == "dnf":
        # dnf reads the module streams only from /etc, so the simulation sees those of all streams.
        options = [f"--setopt=reposdir={directory}", f"--setopt=cachedir={cache}",
                   "--setopt=*.module_hotfixes=1",
                   f"--setopt=varsdir={SCRATCH}/etc/yum/vars,{SCRATCH}/etc/dnf/vars"]
        command = _command(tool, requests, "--assumeno", *options)
    else:
        command = _command(tool, requests, "--reposd-dir", directory, "--cache-dir", cache)
        command.insert(command.index("install") + 1, "--dry-run")
    _make_directory(machine)
    try:
        repository_files.write(machine, rpm_repositories.with_keys_below(SCRATCH, planned), SCRATCH)
        if tool == "dnf":
            # The cache needs the key of each signed repository, whose import --assumeno declines.
            # The simulation reports any error.
            machine.children.run(["dnf", "--assumeyes", *options, "makecache"], timeout=TIMEOUT,
                                 accept=range(256))
        result = machine.children.run(command, timeout=TIMEOUT, accept=range(256))
    finally:
        shutil.rmtree(machine.root + SCRATCH, ignore_errors=True)
    # With --assumeno, dnf exits with an error even after a successful simulation.
    if result.code and b"Operation aborted" not in result.stdout + result.stderr:
        raise errors.Failed(
            f"{tool} cannot install the packages: {_cause(result.stdout + result.stderr)}",
            remedy=f"update the first machine with '{tool} update', or install the same .rpm here")


@remote
def install(machine: Machine, requests: dict[str, str], files: dict[str, Any]) -> None:
    """Add the missing repositories and install the packages."""
    tool = manager(machine)
    _make_directory(machine)
    repository_files.write(machine, rpm_repositories.missing(machine, files))
    result = machine.children.run(
        _command(tool, requests, *(["--assumeyes"] if tool == "dnf" else [])),
        timeout=TIMEOUT, accept=range(256))
    machine.files.write_atomic(LOG, result.stdout + result.stderr, 0o600)
    # zypper: 102 and 103 ask for a reboot or a restart after a successful installation.
    if result.code not in (0, 102, 103):
        raise errors.Failed(f"cannot install the packages: {_cause(result.stderr)}",
                            remedy=f"see {LOG}, fix the cause and repeat the command")
