# SPDX-License-Identifier: GPL-2.0-or-later
"""The records that allow a step to destroy data. docs/destructive.md lists their uses.

A record is an empty file on the node that acts. Its name identifies the data itself, because a
label, a device name or a mount point may later stand for other data.
"""

from __future__ import annotations

import shlex

from mailha.pair.node import Node
from mailha.pair.paths import DIRECTORY, KEY
from mailha.steps import blocks

PROOFS = f"{DIRECTORY}/proofs"

READ_TIMEOUT = 300.0
"""In seconds. It allows for a slow disk that DRBD is copying."""


def record(node: Node, subject: str) -> None:
    """Record that the data may be destroyed. subject: the result of one of the functions below."""
    node.run(f"umask 077; mkdir -p {PROOFS}; touch {_path(subject)}; sync {PROOFS}")


def has(node: Node, subject: str) -> bool:
    """Return True if the data may be destroyed."""
    return bool(node.query(f"ls {_path(subject)}"))


def forget_all(node: Node) -> None:
    """Withdraw all records, because the copies become the valid data."""
    node.run(f"[ ! -e {PROOFS} ] || {{ rm -r {PROOFS}; sync {DIRECTORY}; }}")


def _path(subject: str) -> str:
    return shlex.quote(f"{PROOFS}/{subject}")


def disk_contents(node: Node, device: str) -> str:
    """Identify what a disk holds now. Mounting its file system for writing changes the result."""
    return f"disk-{node.call(blocks.fingerprint, path=device, timeout=READ_TIMEOUT)}"


def file_system(node: Node, device: str) -> str:
    """Identify the file system on a disk, by its UUID."""
    return "uuid-" + node.query(f"blkid -p -s UUID -o value {shlex.quote(device)}")


def directory(node: Node, path: str) -> str:
    """Identify a directory, by its inode and the time of its creation."""
    return "directory-" + node.run(f"stat -c %i-%.9W -- {shlex.quote(path)}")


def owns_file_system(node: Node, device: str) -> bool:
    """Return True if the unfinished setup has created a file system, or has found it empty."""
    # An earlier release kept no record. It formatted between creating its key and its first copy.
    return has(node, file_system(node, device)) or bool(
        node.query(f"""\
created=$(TZ=UTC dumpe2fs -h {shlex.quote(device)} | sed -n 's/^Filesystem created: *//p')
created=$(date -u -d "${{created:?}}" +%s)
[ "$(stat -c %Y {KEY})" -le "$created" ]
[ "$created" -le "$(stat -c %Y {DIRECTORY}/move.log)" ]
[ ! -e {PROOFS} ]
echo yes""")
    )
