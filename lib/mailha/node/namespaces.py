# SPDX-License-Identifier: GPL-2.0-or-later
"""Connect from the network namespace of another process."""

from __future__ import annotations

import contextlib
import os
from typing import Iterator

_CLONE_NEWNET = 0x40000000


@contextlib.contextmanager
def network_of(pid: int) -> Iterator[None]:
    """Move this thread to the network of a process for one block. Raises OSError."""
    with open("/proc/thread-self/ns/net", "rb") as own, open(f"/proc/{pid}/ns/net", "rb") as other:
        try:
            _enter(other.fileno())
            yield
        finally:
            _enter(own.fileno())


def _enter(descriptor: int) -> None:
    # Only a fault leads here, and the import would slow each monitor. os.setns needs Python 3.12.
    import ctypes

    if ctypes.CDLL(None, use_errno=True).setns(descriptor, _CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
