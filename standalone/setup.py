# SPDX-License-Identifier: GPL-2.0-or-later
"""Install only pacemaker-prove and pacemaker-why with pip, in the same layout as `make`."""

import os
import shlex
import shutil
import subprocess
import sys

from setuptools import setup

os.chdir(os.path.dirname(os.path.abspath(__file__)))
sys.path.insert(0, "../lib")

import mailha  # noqa: E402

BUILD_DIRECTORY = "build/files"

shutil.rmtree(BUILD_DIRECTORY, ignore_errors=True)
subprocess.run(["make", "-s", "-C", "..", "install-prove", "PREFIX=",
                f"PYTHON={shlex.quote(sys.executable)}",
                f"DESTDIR={os.path.abspath(BUILD_DIRECTORY)}"], check=True)

setup(
    name="pacemaker-prove",
    version=mailha.__version__,
    description="Test a Pacemaker configuration, and learn why a cluster failed over",
    license="GPL-2.0-or-later",
    python_requires=">=3.9",
    packages=[],
    # The installer gives a script the Python of its environment, and pipx and uv put it in PATH.
    scripts=["pacemaker-prove", "pacemaker-why"],
    data_files=[(os.path.relpath(folder, BUILD_DIRECTORY),
                 [os.path.join(folder, name) for name in names])
                for folder, _, names in os.walk(f"{BUILD_DIRECTORY}/share") if names])
