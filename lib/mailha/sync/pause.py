# SPDX-License-Identifier: GPL-2.0-or-later
"""Why nothing is sent or taken: an administrator has said so, or packages change or differ.

While dpkg or rpm works, files are there that the other node must not have; and while the versions
differ, what is right here may be wrong there. Both are read from the package manager's own files
and locks, without starting it where that can be. What an administrator has said outlives the sender
and the node: only he ends it.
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
from mailha.sync.settings import RUN_DIRECTORY, Places

FORMAT = 1

DPKG_STATUS = "/var/lib/dpkg/status"
RPM_DATABASES = ("/usr/lib/sysimage/rpm", "/var/lib/rpm")
LARGEST = 256 << 20
LIST = f"{RUN_DIRECTORY}/.packages"
RPM_TIMEOUT = 20.0


class Pause:
    """The pause of one resource on this node."""

    def __init__(self, machine: Machine, places: Places) -> None:
        self._machine = machine
        self._places = places
        self._path = places.state_directory + "/paused"
        self._reason = self._read()

    def reason(self) -> str:
        """Return why nothing is sent, "" if everything is."""
        if self._reason:
            return self._reason
        working = busy(self._machine)
        return f"paused on this node: {working}" if working else ""

    def begin(self, reason: str) -> None:
        """Pause until end() is called. Raises errors.Failed."""
        said = f"paused by the administrator since {time.strftime('%Y-%m-%d %H:%M:%S')}"
        said += f": {reason}" if reason else ""
        self._places.make(self._machine)
        self._machine.files.write_atomic(self._path, json.dumps(
            {"format": FORMAT, "reason": said}).encode() + b"\n", 0o600)
        self._reason = said

    def end(self) -> None:
        """Send again. Raises errors.Failed."""
        self._machine.files.remove(self._path)
        self._reason = ""

    def _read(self) -> str:
        try:
            return str(json.loads(self._machine.files.read(self._path, LARGEST))["reason"])
        except FileNotFoundError:
            return ""
        except (OSError, ValueError, KeyError, TypeError, errors.MailhaError):
            # Somebody wanted nothing to be sent; that his words are damaged does not change it.
            return f"paused by the administrator ({self._path} cannot be read)"


def busy(machine: Machine) -> str:
    """Return why packages are not to be trusted now ("dpkg is working"), "" if they are.

    Raises nothing: a lock that cannot be looked at is not held.
    """
    for path in LOCKS:
        try:
            if machine.files.is_locked(path):
                return f"{'rpm' if 'rpm' in path else 'dpkg'} is working on this node"
        except errors.MailhaError:
            pass
    return ""


def versions(machine: Machine, patterns: Sequence[str]) -> dict[str, str]:
    """Return the version of each installed package that a pattern of fnmatch(3) matches.

    On a node with neither dpkg nor rpm there are none. Raises errors.Failed if they cannot be
    listed. The list is kept until the database changes: rpm takes up to a second for it.
    """
    signature = _signature(machine)
    try:
        kept = json.loads(machine.files.read(LIST, LARGEST))
    except (OSError, ValueError, errors.MailhaError):
        kept = {}
    if kept.get("of") != signature:
        kept = {"of": signature, "versions": _read(machine)}
        try:
            machine.files.make_directory(RUN_DIRECTORY)
            machine.files.write_atomic(LIST, json.dumps(kept).encode(), 0o600)
        except errors.MailhaError:
            pass                # it is only read again then
    # profile=site has hundreds of exact names.
    wildcards = [pattern for pattern in patterns if not set(pattern).isdisjoint("*?[")]
    exact = set(patterns).difference(wildcards)
    return {name: version for name, version in kept["versions"].items()
            if name in exact or any(fnmatch.fnmatchcase(name, pattern) for pattern in wildcards)}


def _signature(machine: Machine) -> list[list[object]]:
    """Return what changes whenever the database does."""
    found: list[list[object]] = []
    for path in (DPKG_STATUS, *(f"{directory}/{name}" for directory in RPM_DATABASES
                                for name in ("rpmdb.sqlite", "Packages.db", "Packages"))):
        try:
            seen = os.stat(machine.root + path)
        except OSError:
            continue
        found.append([path, seen.st_ino, seen.st_size, seen.st_mtime_ns])
    return found


def _read(machine: Machine) -> dict[str, str]:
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
    """Return the version of each package that is installed, from the text of dpkg's status."""
    found = {}
    for paragraph in status.split(b"\n\n"):
        name = version = state = b""
        for line in paragraph.split(b"\n"):
            if line.startswith(b"Package: "):
                name = line[9:]
            elif line.startswith(b"Version: "):
                version = line[9:]
            elif line.startswith(b"Status: "):
                state = line[8:]
        # "half-configured" and the like are versions too: dpkg stopped in the middle.
        if name and version and not state.endswith((b" config-files", b" not-installed")):
            found[os.fsdecode(name)] = os.fsdecode(version)
    return found


def difference(ours: dict[str, str], theirs: dict[str, str]) -> list[str]:
    """Return what differs, a line for each package: "postfix 3.7.6-1 and 3.7.11-1"."""
    return [f"{name} {ours.get(name, 'missing')} and {theirs.get(name, 'missing')}"
            for name in sorted({*ours, *theirs}) if ours.get(name) != theirs.get(name)]
