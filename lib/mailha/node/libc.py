# SPDX-License-Identifier: GPL-2.0-or-later
"""System calls that the module os lacks in some releases or builds of Python.

os.setns needs Python 3.12. os.memfd_create exists only if the machine that compiled Python had it.
"""

from __future__ import annotations

import os
from typing import BinaryIO

_MFD_CLOEXEC = 1


def call(function: str, *arguments: object) -> int:
    """Call a function of the C library, and return its result. Raises OSError."""
    # Most monitors never get here, and the import would slow each of them.
    import ctypes

    result: int = getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments)
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def memory_file(name: str) -> BinaryIO:
    """Return a new, empty file in memory, for reading and writing. Raises OSError.

    Unlike a temporary file, it puts no secret on a disk, and needs no room in any file system.
    """
    return open(call("memfd_create", name.encode(), _MFD_CLOEXEC), "w+b")
