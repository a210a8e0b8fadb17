# SPDX-License-Identifier: GPL-2.0-or-later
"""Copy files between the nodes."""

from __future__ import annotations

import os
from typing import Sequence

from mailha.common import errors
from mailha.node import login_text
from mailha.pair.node import TIMEOUT, CommandFailed, Node
from mailha.pair.ssh import login

FILES_VANISHED = 24
"""rsync's exit code if files were deleted during the copy."""

COPY_TIMEOUT = 7 * 24 * 3600.0
"""Timeout for copying the mail, in seconds. It is practically unlimited."""

EXACT_COPY = ("-aHAXS", "--numeric-ids", "--no-inc-recursive")
"""The options of rsync that preserve everything. Use -H only with the last one.

Otherwise rsync can wait without end, also despite --timeout, if the first name of a hard link
vanishes. Cyrus causes that with each delivery. The price is memory for the whole list of files.
"""


def rsync(
    source: Node,
    target: Node,
    options: Sequence[str],
    path: str,
    destination: str,
    *,
    stdin: str = "",
    timeout: float = TIMEOUT,
) -> None:
    """Copy a path from one node to the other one, with its SELinux labels, and flush it there."""
    local_node, remote_node = (target, source) if source.address else (source, target)
    host = f"[{remote_node.address}]:" if ":" in remote_node.address else f"{remote_node.address}:"
    paths = [host + path, destination] if source is remote_node else [path, host + destination]
    command = [
        "rsync",
        "--rsh",
        login_text.rsync_shell(login(remote_node.address)[:-2]),
        "--rsync-path",
        login_text.RSYNC_PATH,
        "--xattrs",
        *options,
        "--",
        *paths,
    ]
    reply = local_node.attempt(command, stdin=stdin, timeout=timeout)
    if reply.code not in (0, FILES_VANISHED):
        # rsync's first error line gives the cause.
        cause = os.fsdecode(login_text.unframe(os.fsencode(reply.stderr))).partition("\n")[0]
        raise CommandFailed(f"on {local_node.name}: {errors.one_line(cause) or 'rsync failed'}")
    target.run(["sync"], timeout=timeout)
