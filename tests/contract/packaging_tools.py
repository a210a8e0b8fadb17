# SPDX-License-Identifier: GPL-2.0-or-later
"""A machine with the tools that build and check packages, and without mailha.

The Debian package is not built here. The tests use the package that the lab builds for its nodes.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

from twonode import image, layer, package
from twonode.bare import BareSandbox

SUITE = os.environ.get("LAB_SUITE", "bookworm")

LIBRARY = f"/{package.LIBRARY}"
AGENTS = "/usr/lib/ocf/resource.d/mailha"

LIMIT = package.LIMIT

TOOLS = layer.Recipe("packaging", ("lintian", "rpm", "cpio", "make", "dpkg-dev"))

RPMLINT = layer.Recipe("rpmlint", ("rpmlint", "rpm", "cpio", "make"))


def machine_with_tools(recipe: layer.Recipe = TOOLS) -> BareSandbox:
    """Return a sandbox, not started yet, with the packaging tools for Debian and RPM."""
    tools = layer.ensure(SUITE, recipe, lambda line: print(line, file=sys.stderr))
    return BareSandbox(image.ensure(SUITE), layers=[tools])


def shell(
    machine: BareSandbox, script: str, *, check: bool = True, timeout: float = LIMIT
) -> subprocess.CompletedProcess[str]:
    """Run a script on the machine."""
    result = machine.run(["/bin/sh", "-euc", script], timeout=timeout)
    assert not check or result.returncode == 0, result.stdout[-3000:] + result.stderr[-3000:]
    return result


def copy_in(machine: BareSandbox, deb: Path) -> list[str]:
    """Copy the parts of a result of package.ensure() to the machine. Return their paths."""
    for file in package.parts(deb):
        shutil.copy(file, machine.path("/usr/src"))
    return [f"/usr/src/{file.name}" for file in package.parts(deb)]
