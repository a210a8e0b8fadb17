# SPDX-License-Identifier: GPL-2.0-or-later
"""A machine with the tools that build and check packages, and without mailha.

The Debian package is not built here. The tests use the package that the lab builds for its nodes.
"""

from __future__ import annotations

import os
import sys

from twonode import image, layer
from twonode.bare import BareSandbox

SUITE = os.environ.get("LAB_SUITE", "bookworm")

TOOLS = layer.Recipe("packaging", ("lintian", "rpm", "cpio", "make", "dpkg-dev"))

RPMLINT = layer.Recipe("rpmlint", ("rpmlint", "rpm", "cpio", "make"))


def machine_with_tools(recipe: layer.Recipe = TOOLS) -> BareSandbox:
    """Return a sandbox, not started yet, with the packaging tools for Debian and RPM."""
    tools = layer.ensure(SUITE, recipe, lambda line: print(line, file=sys.stderr))
    return BareSandbox(image.ensure(SUITE), layers=[tools])
