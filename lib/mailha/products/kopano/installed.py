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

# 8.x to 11.x print "kopano-server 8.7.25". Some earlier builds print "Product version: 8,0,0,1".
_VERSION_PATTERNS = (r"[Pp]roduct version:\s*v?([0-9][0-9A-Za-z.,+~^_-]*)",
                     r"kopano-[a-z]+\s+v?([0-9][0-9A-Za-z.,+~^_-]*)")


def installed_version(machine: Machine, timeout: float, path: str = SERVER) -> Version:
    """Return the version of Kopano on this node.

    The package database is queried first, because it also has the build number. If there is no
    package, the program is run with -V.

    timeout: the total time for both queries, in seconds.
    path: one of Kopano's programs.

    Raises errors.NotInstalled, or errors.Failed if the program does not print a version.
    """
    deadline = machine.clock.monotonic() + timeout
    package = path.rpartition("/")[2]
    version = None
    if path == f"{PROGRAM_DIRECTORY}/{package}":
        try:
            version = packages.version(machine, package,
                                       _share_of_time_left(machine, deadline, 3) * 2)
        except packages.PackageQueryFailed:
            pass
    if version is not None:
        return version
    if not machine.files.exists(path):
        raise errors.NotInstalled(
            f"Kopano is not installed here: neither the {package} package nor {path} exists",
            remedy="install the version that the other node has, or set binary_dir")
    try:
        # Some builds exit with a non-zero code after -V, so only the output counts.
        output = machine.children.run([path, "-V"],
                                      timeout=_share_of_time_left(machine, deadline, 1),
                                      accept=range(256)).stdout
    except ChildFailed as error:
        raise errors.Failed(f"cannot get the version from '{path} -V': {error.reason}",
                            remedy="run it by hand; libraries may be missing") from None
    return _parse(output.decode("utf-8", "replace"), path)


def _parse(text: str, path: str) -> Version:
    """Return the version in the output of a program."""
    for pattern in _VERSION_PATTERNS:
        match = re.search(pattern, text)
        if match:
            try:
                return Version(match.group(1).rstrip(".,").replace(",", "."))
            except errors.MailhaError:
                break
    raise errors.Failed(f"'{path} -V' prints '{errors.one_line(text[:80])}' instead of a version",
                        remedy="check that this program is really Kopano")


def _share_of_time_left(machine: Machine, deadline: float, queries: int) -> float:
    """Return the timeout for the next of several queries that share one deadline."""
    return max(0.1, (deadline - machine.clock.monotonic()) / queries)
