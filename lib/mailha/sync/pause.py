# SPDX-License-Identifier: GPL-2.0-or-later
"""Pause replication: at the administrator's request, or while packages change or differ.

While dpkg or rpm is running, the files in /etc may be half updated and must not be sent. While the
package versions differ, a configuration that is valid on one node may be invalid on the other. Both
conditions are detected from the package manager's files and locks, if possible without running it.
A pause requested by the administrator survives restarts and reboots, and only the administrator can
end it.
"""

from __future__ import annotations

import fnmatch
import json
import os
import time
from typing import Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.services.updating import LOCKS
from mailha.sync.settings import RUN_DIRECTORY, SyncPlaces

FORMAT = 1

DPKG_STATUS = "/var/lib/dpkg/status"
RPM_DATABASES = ("/usr/lib/sysimage/rpm", "/var/lib/rpm")
LARGEST = 256 << 20
VERSIONS_CACHE = f"{RUN_DIRECTORY}/.packages"
RPM_TIMEOUT = 20.0


class Pause:
    """The pause state of one resource on this node."""

    def __init__(self, machine: Machine, places: SyncPlaces) -> None:
        self._machine = machine
        self._places = places
        self._path = places.state_directory + "/paused"
        self._reason = self._read()

    def reason(self) -> str:
        """Return why replication is paused, or "" if it is not."""
        if self._reason:
            return self._reason
        message = running_package_manager(self._machine)
        return f"paused on this node: {message}" if message else ""

    def begin(self, reason: str) -> None:
        """Pause until end() is called. Raises errors.Failed."""
        text = f"paused by the administrator since {time.strftime('%Y-%m-%d %H:%M:%S')}"
        text += f": {reason}" if reason else ""
        self._places.make(self._machine)
        self._machine.files.write_atomic(self._path, json.dumps(
            {"format": FORMAT, "reason": text}).encode() + b"\n", 0o600)
        self._reason = text

    def end(self) -> None:
        """End the pause. Raises errors.Failed."""
        self._machine.files.remove(self._path)
        self._reason = ""

    def _read(self) -> str:
        try:
            return str(json.loads(self._machine.files.read(self._path, LARGEST))["reason"])
        except FileNotFoundError:
            return ""
        except (OSError, ValueError, KeyError, TypeError, errors.MailhaError):
            # A damaged file still means that the administrator requested a pause.
            return f"paused by the administrator ({self._path} cannot be read)"


def running_package_manager(machine: Machine) -> str:
    """Return a message such as "dpkg is running on this node", or "" if no package manager is.

    Never raises an error: a lock that cannot be queried counts as free.
    """
    for path in LOCKS:
        try:
            if machine.files.is_locked(path):
                return f"{'rpm' if 'rpm' in path else 'dpkg'} is running on this node"
        except errors.MailhaError:
            pass
    return ""


def versions(machine: Machine, patterns: Sequence[str]) -> dict[str, str]:
    """Return the version of each installed package that matches an fnmatch(3) pattern.

    The result is empty on a node that has neither dpkg nor rpm. The list is cached until the
    package database changes, because rpm takes up to a second. Raises errors.Failed if the packages
    cannot be listed.
    """
    signature = _signature(machine)
    try:
        cache = json.loads(machine.files.read(VERSIONS_CACHE, LARGEST))
    except (OSError, ValueError, errors.MailhaError):
        cache = {}
    if cache.get("of") != signature:
        cache = {"of": signature, "versions": _read_versions(machine)}
        try:
            machine.files.make_directory(RUN_DIRECTORY)
            machine.files.write_atomic(VERSIONS_CACHE, json.dumps(cache).encode(), 0o600)
        except errors.MailhaError:
            pass                # the next call reads the database again
    # profile=site passes hundreds of exact names, which are faster to look up in a set.
    wildcards = [pattern for pattern in patterns if not set(pattern).isdisjoint("*?[")]
    exact = set(patterns).difference(wildcards)
    return {name: version for name, version in cache["versions"].items()
            if name in exact or any(fnmatch.fnmatchcase(name, pattern) for pattern in wildcards)}


def _signature(machine: Machine) -> list[list[object]]:
    """Return a value that changes whenever the package database changes."""
    signature: list[list[object]] = []
    for path in (DPKG_STATUS, *(f"{directory}/{name}" for directory in RPM_DATABASES
                                for name in ("rpmdb.sqlite", "Packages.db", "Packages"))):
        try:
            status = os.stat(machine.root + path)
        except OSError:
            continue
        signature.append([path, status.st_ino, status.st_size, status.st_mtime_ns])
    return signature


def _read_versions(machine: Machine) -> dict[str, str]:
    try:
        return dpkg_versions(machine.files.read(DPKG_STATUS, LARGEST))
    except FileNotFoundError:
        pass
    except OSError as error:
        raise errors.Failed(f"cannot read {DPKG_STATUS}: {error.strerror}") from None
    if not any(os.path.isdir(machine.root + directory) for directory in RPM_DATABASES):
        return {}
    output = machine.children.run(
        ["rpm", "-qa", "--queryformat", "%{NAME} %{EPOCHNUM}:%{VERSION}-%{RELEASE}\\n"],
        timeout=RPM_TIMEOUT).stdout
    pairs = (line.partition(" ") for line in output.decode("utf-8", "replace").splitlines())
    return {name: version for name, _, version in pairs if name}


def dpkg_versions(status: bytes) -> dict[str, str]:
    """Parse dpkg's status file, and return the version of each installed package."""
    installed = {}
    for paragraph in status.split(b"\n\n"):
        name = version = state = b""
        for line in paragraph.split(b"\n"):
            if line.startswith(b"Package: "):
                name = line[9:]
            elif line.startswith(b"Version: "):
                version = line[9:]
            elif line.startswith(b"Status: "):
                state = line[8:]
        # "half-configured" and similar states count as installed: dpkg was interrupted.
        if name and version and not state.endswith((b" config-files", b" not-installed")):
            installed[os.fsdecode(name)] = os.fsdecode(version)
    return installed


def difference(local: dict[str, str], remote: dict[str, str]) -> list[str]:
    """Return a line for each package that differs, such as "postfix 3.7.6-1 and 3.7.11-1"."""
    return [f"{name} {local.get(name, 'missing')} and {remote.get(name, 'missing')}"
            for name in sorted({*local, *remote}) if local.get(name) != remote.get(name)]
