# SPDX-License-Identifier: GPL-2.0-or-later
"""Copy an installation by pip to /usr, where Pacemaker, systemd and man search.

The result is that of `make install`. The files are copied and not linked: pip deletes a package
before it installs the next version, and a monitor that runs meanwhile would fail. Only the programs
in /usr/sbin use pip's environment, for the libraries of other projects.
"""

from __future__ import annotations

import compileall
import importlib.metadata
import os
import shutil
import sys
from pathlib import Path

from mailha.agent.loading import LIBRARY
from mailha.common import errors
from mailha.node.commands import ChildMissing
from mailha.node.machine import Machine

USR = Path("/usr")
MODULES = USR / "lib/ocf/lib/mailha"
AGENTS = USR / "lib/ocf/resource.d/mailha"
DOCUMENTS = USR / "share/doc/mailha"
PROGRAMS = USR / "sbin"
UNITS = USR / "lib/systemd/system"

NEEDRESTART = Path("/etc/needrestart/conf.d/mailha.conf")

SYSTEM_PYTHON = b"#!/usr/bin/python3"

ALERT_AGENT = "mailha-alert"
"""Pacemaker runs it as hacluster, who may be unable to read pip's environment or its Python."""

TIMEOUT = 60.0
"""Seconds for one call of dpkg, rpm or systemctl."""


def files() -> dict[Path, Path]:
    """Return the source of each file to install, by its destination.

    Raises errors.Failed unless pip has installed the running mailha.
    """
    try:
        sources = [Path(os.path.normpath(file.locate()))
                   for file in importlib.metadata.files("mailha") or ()]
    except importlib.metadata.PackageNotFoundError:
        sources = []
    library = Path(LIBRARY)
    prefixes = [path.parents[2] for path in sources if path.match("libexec/mailha/mailha")]
    if not prefixes or library / "__init__.py" not in sources:
        raise errors.Failed(
            f"this mailha ({LIBRARY}) was not installed by pip",
            remedy="call the program that pip has installed, for example '/opt/mailha/bin/mailha "
                   "install'; a package or 'make install' does not need this command")
    prefix = prefixes[0]
    directories = [(library, MODULES), (prefix / "libexec/mailha", PROGRAMS),
                   *((prefix / name, USR / name) for name in ("lib/ocf", "lib/systemd", "share"))]
    return {destination / source.relative_to(directory): source
            for directory, destination in directories for source in sources
            if source.is_relative_to(directory) and source.suffix != ".pyc"}


def require_no_package(machine: Machine) -> None:
    """Raise errors.Failed if the files in /usr belong to a Debian package or an RPM."""
    for query in (["dpkg", "--search"], ["rpm", "--query", "--file"]):
        try:
            result = machine.children.run([*query, str(MODULES)], timeout=TIMEOUT, accept=(0, 1))
        except ChildMissing:
            continue
        if result.code == 0:
            raise errors.Failed(f"{MODULES} belongs to a package of the system",
                                remedy="keep using that package, or remove it first")


def install(machine: Machine, sources: dict[Path, Path]) -> None:
    """Copy the files, and delete those of an earlier version. Raises errors.Failed."""
    try:
        # A monitor may run at any moment, and a new agent needs the new modules.
        _copy(machine, sources, MODULES)
        # An interrupted upgrade of the packages would keep the previous library in use.
        Path(f"{MODULES}.previous/in-use").unlink(missing_ok=True)
        _copy(machine, sources, USR)
        if not NEEDRESTART.exists():
            _copy_file(machine, DOCUMENTS / "examples/nodes/needrestart.conf", NEEDRESTART)
        for directory in (MODULES, AGENTS, DOCUMENTS):
            _delete_others(directory, sources)
        compileall.compile_dir(MODULES, quiet=1, force=True)
    except OSError as error:
        raise errors.Failed(f"cannot install {error.filename}: {error.strerror}",
                            remedy="correct this, and repeat the command") from None
    _reload_systemd(machine)


def uninstall(machine: Machine, sources: dict[Path, Path]) -> None:
    """Delete the files. Configuration and state stay. Raises errors.Failed."""
    try:
        for directory in (AGENTS, MODULES, DOCUMENTS, Path("/run/mailha")):
            if directory.exists():
                shutil.rmtree(directory)
        for destination in sources:
            destination.unlink(missing_ok=True)
    except OSError as error:
        raise errors.Failed(f"cannot delete {error.filename}: {error.strerror}",
                            remedy="correct this, and repeat the command") from None
    _reload_systemd(machine)


def _copy(machine: Machine, sources: dict[Path, Path], directory: Path) -> None:
    """Copy the files that belong in a directory."""
    for destination, source in sources.items():
        if destination.is_relative_to(directory):
            _copy_file(machine, source, destination)


def _copy_file(machine: Machine, source: Path, destination: Path) -> None:
    """Replace a file atomically, unless it has this content already."""
    content = source.read_bytes()
    uses_environment = destination.parent == PROGRAMS and destination.name != ALERT_AGENT
    if uses_environment and content.startswith(SYSTEM_PYTHON):
        content = b"#!" + os.fsencode(sys.executable) + content[len(SYSTEM_PYTHON):]
    mode = 0o755 if source.stat().st_mode & 0o100 else 0o644
    if destination.is_file() and not destination.is_symlink() \
            and destination.read_bytes() == content:
        return
    machine.files.make_directory(str(destination.parent))
    machine.files.write_atomic(str(destination), content, mode)


def _delete_others(directory: Path, sources: dict[Path, Path]) -> None:
    """Delete the files that this version does not have, and the directories that become empty."""
    for path in sorted(directory.rglob("*"), reverse=True):
        if not path.is_dir():
            if path not in sources:
                path.unlink()
        elif not any(path.iterdir()):
            path.rmdir()


def _reload_systemd(machine: Machine) -> None:
    if machine.systemd.running():
        machine.systemd.reload(timeout=TIMEOUT)
