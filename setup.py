# SPDX-License-Identifier: GPL-2.0-or-later
"""Add the agents, units and manuals to the wheel. pyproject.toml describes the package.

pip installs them below its prefix, in the layout of /usr. `mailha install` copies them to /usr.
"""

import os
import subprocess
import sys
from glob import glob

from setuptools import setup

PAGES = "build/man"


def tree(pattern: str, destination: str) -> list[tuple[str, list[str]]]:
    """Return the files that match a pattern, grouped by their directory below the destination."""
    files = [path for path in sorted(glob(pattern, recursive=True)) if os.path.isfile(path)]
    return [
        (
            os.path.join(destination, directory),
            [path for path in files if os.path.dirname(path) == directory],
        )
        for directory in sorted(set(map(os.path.dirname, files)))
    ]


subprocess.run([sys.executable, "man/generate", PAGES], check=True)

setup(
    # Not in pyproject.toml: old and new versions of setuptools accept no common form there.
    license="GPL-2.0-or-later",
    data_files=[
        ("lib/ocf/resource.d/mailha", glob("agents/*")),
        ("lib/systemd/system", glob("units/mailha-*")),
        ("lib/systemd/system/resource-agents-deps.target.d",
         glob("units/resource-agents-deps.target.d/*")),
        ("lib/systemd/system/multi-user.target.d", glob("units/multi-user.target.d/*")),
        ("lib/systemd/system/sbd.service.d", glob("units/sbd.service.d/*")),
        *tree("completions/*", "share/bash-completion"),
        *tree("examples/**", "share/doc/mailha"),
        *tree("docs/**", "share/doc/mailha"),
        ("share/doc/mailha", glob("*.md")),
        *((f"share/man/man{section}", glob(f"{PAGES}/*.{section}")) for section in "78"),
        # The programs for /usr/sbin. Unlike the entry points, they use the library in /usr.
        ("libexec/mailha", glob("bin/*") + glob("fence/*")),
    ],
)
