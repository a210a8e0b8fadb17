# SPDX-License-Identifier: GPL-2.0-or-later
"""The records that allow a step to destroy data. docs/destructive.md lists their uses.

A record is an empty file on the node that acts. Its name identifies the data itself, because a
label, a device name or a mount point may later stand for other data.
"""

from __future__ import annotations


from mailha.pair.node import Node
from mailha.pair.paths import DIRECTORY
from mailha.site.hardware.disks import probe_tag
from mailha.steps import blocks

PROOFS = f"{DIRECTORY}/proofs"

READ_TIMEOUT = 300.0
"""In seconds. It allows for a slow disk that DRBD is copying."""


def record(node: Node, subject: str) -> None:
    """Record that the data may be destroyed. subject: the result of one of the functions below."""
    node.make_directory(DIRECTORY, 0o700)
    node.make_directory(PROOFS, 0o700)
    node.write(f"{PROOFS}/{subject}", "", 0o600)


def has(node: Node, subject: str) -> bool:
    """Return True if the data may be destroyed."""
    return node.exists(f"{PROOFS}/{subject}")


def forget_all(node: Node) -> None:
    """Withdraw all records, because the copies become the valid data."""
    if node.exists(PROOFS):
        node.run(["rm", "-r", PROOFS])
        node.run(["sync", DIRECTORY])


def disk_contents(node: Node, device: str) -> str:
    """Identify what a disk holds now. Mounting its file system for writing changes the result."""
    return f"disk-{node.call(blocks.fingerprint, path=device, timeout=READ_TIMEOUT)}"


def file_system(node: Node, device: str) -> str:
    """Identify the file system on a disk, by its UUID."""
    return "uuid-" + probe_tag(node, device, "UUID")


def directory(node: Node, path: str) -> str:
    """Identify a directory, by its inode and the time of its creation."""
    return "directory-" + node.run(["stat", "-c", "%i-%.9W", "--", path])


def owns_file_system(node: Node, device: str) -> bool:
    """Return True if the unfinished setup has created a file system, or has found it empty."""
    return has(node, file_system(node, device))
