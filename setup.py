# SPDX-License-Identifier: GPL-2.0-or-later
"""For pip: lays the files below its prefix as `make install` lays them below /usr."""

import os
import subprocess
import sys
from glob import glob

from setuptools import setup

PAGES = "build/man"


def tree(pattern, place=""):
    """Return the files below a folder with the folders to which they belong."""
    files = [path for path in glob(pattern, recursive=True) if os.path.isfile(path)]
    return [(os.path.join(place, folder), [each for each in files
                                           if os.path.dirname(each) == folder])
            for folder in sorted(set(map(os.path.dirname, files)))]


subprocess.run([sys.executable, "man/generate", PAGES], check=True)

setup(
    packages=[],
    scripts=glob("bin/*") + glob("fence/*"),
    # Executables and agents look for the library there, also where a link leads to them.
    data_files=[("lib/ocf/resource.d/mailha", glob("agents/*")),
                ("lib/systemd/system", glob("units/*")),
                *tree("completions/*", "share/bash-completion"),
                *tree("lib/mailha/**/*.py", "lib/ocf"), *tree("lib/mailha/**/*.xml", "lib/ocf"),
                *tree("examples/**", "share/doc/mailha"), *tree("docs/**", "share/doc/mailha"),
                ("share/doc/mailha", glob("*.md")),
                *((f"share/man/man{section}", glob(f"{PAGES}/*.{section}")) for section in "78")])
