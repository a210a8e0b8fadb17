# SPDX-License-Identifier: GPL-2.0-or-later
"""What the tests need of the machine on which they run."""

import os
import shutil

import pytest

from mailha.node.commands import ENVIRONMENT


def require(*programs):
    """Skip the test if a system program is missing. Continuous integration must have them all."""
    __tracebackhide__ = True  # pytest then names the caller
    for program in programs:
        if not shutil.which(program, path=ENVIRONMENT["PATH"]):
            end = pytest.fail if os.environ.get("CI") else pytest.skip
            end(f"the program {program} is not installed")


def memory_directory():
    """Return a place for temporary files that is faster than a disk, or None.

    The /dev/shm of a container is small, and no file in it is executable.
    """
    place = "/dev/shm"
    if not os.access(place, os.W_OK) or os.statvfs(place).f_flag & os.ST_NOEXEC:
        return None
    return place if shutil.disk_usage(place).free >= 512 << 20 else None
