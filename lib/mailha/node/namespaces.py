# SPDX-License-Identifier: GPL-2.0-or-later
"""Work in a namespace of another process: connect from its network, or unmount its mounts."""

from __future__ import annotations

import contextlib
import os
from typing import Iterator, Sequence

from mailha.node import libc

_CLONE_NEWNS, _CLONE_NEWNET = 0x20000, 0x40000000
_MS_REC, _MS_PRIVATE = 0x4000, 0x40000
_UMOUNT_NOFOLLOW = 8


@contextlib.contextmanager
def network_of(pid: int) -> Iterator[None]:
    """Move this thread to the network of a process for one block. Raises OSError."""
    with open("/proc/thread-self/ns/net", "rb") as own, open(f"/proc/{pid}/ns/net", "rb") as other:
        try:
            libc.call("setns", other.fileno(), _CLONE_NEWNET)
            yield
        finally:
            libc.call("setns", own.fileno(), _CLONE_NEWNET)


def unmount(process: str, point: str, below: Sequence[str]) -> bytes:
    """Unmount the mount points `below` in their order, and then `point`. Raises OSError.

    Call this only in a forked child, because it does not return to its own mount namespace.
    `umount --namespace` fails in a container, whose /proc does not show the caller.

    process: a pid, or "self".
    """
    if process != "self":
        with open(f"/proc/{process}/ns/mnt", "rb") as namespace:
            libc.call("setns", namespace.fileno(), _CLONE_NEWNS)
    if below:
        # Otherwise, unmounting a copy of /dev/pts would unmount the original too.
        libc.call("mount", None, os.fsencode(point), None, _MS_REC | _MS_PRIVATE, None)
    for path in [*below, point]:
        libc.call("umount2", os.fsencode(path), _UMOUNT_NOFOLLOW)
    return b""
