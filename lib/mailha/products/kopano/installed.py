# SPDX-License-Identifier: GPL-2.0-or-later
"""The version of Kopano that is installed on this node."""

from __future__ import annotations

import re

from mailha.common import errors
from mailha.node import packages
from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.products.kopano.profile import PROGRAM_DIRECTORY

SERVER = f"{PROGRAM_DIRECTORY}/kopano-server"

# "kopano-server 8.7.25" is what 8.x to 11.x print; "Product version: 8,0,0,1" some before.
_PRINTED = (r"[Pp]roduct version:\s*v?([0-9][0-9A-Za-z.,+~^_-]*)",
            r"kopano-[a-z]+\s+v?([0-9][0-9A-Za-z.,+~^_-]*)")


def installed_version(machine: Machine, timeout: float, path: str = SERVER) -> Version:
    """Return the version of Kopano on this node.

    The package database comes first, because it also has the build; a Kopano that is not a package
    is run with -V. timeout: seconds for all of it. path: one of Kopano's programs. Raises
    errors.NotInstalled, and errors.Failed if the program does not print a version.
    """
    deadline = machine.clock.monotonic() + timeout
    package = path.rpartition("/")[2]
    found = None
    if path == f"{PROGRAM_DIRECTORY}/{package}":
        try:
            found = packages.version(machine, package, _timeout(machine, deadline, 3) * 2)
        except packages.PackagesSilent:
            pass
    if found is not None:
        return found
    if not machine.files.exists(path):
        raise errors.NotInstalled(
            f"Kopano is not installed here: neither a package {package} nor {path}",
            remedy="install the version that the other node has, or set binary_dir")
    try:
        # Some builds end with a code other than 0 after -V; what counts is what they print.
        printed = machine.children.run([path, "-V"], timeout=_timeout(machine, deadline, 1),
                                       accept=range(256)).stdout
    except ChildFailed as error:
        raise errors.Failed(f"'{path} -V' does not tell its version: {error.reason}",
                            remedy="run it by hand; libraries may be missing") from None
    return _parse(printed.decode("utf-8", "replace"), path)


def _parse(text: str, path: str) -> Version:
    """Return the version in the output of a program."""
    for pattern in _PRINTED:
        match = re.search(pattern, text)
        if match:
            try:
                return Version(match.group(1).rstrip(".,").replace(",", "."))
            except errors.MailhaError:
                break
    raise errors.Failed(f"'{path} -V' does not tell its version but '{errors.plain(text[:80])}'",
                        remedy="look whether that is really Kopano")


def _timeout(machine: Machine, deadline: float, queries: int) -> float:
    """Return the timeout of the next of several queries that have to end by the deadline."""
    return max(0.1, (deadline - machine.clock.monotonic()) / queries)
