# SPDX-License-Identifier: GPL-2.0-or-later
"""Each node shows that it can create a file where a start writes.

Nobody looks at a standby, so a full or read-only file system there would show only in a failover.
The file has no name, and vanishes with the process. Other errors are ignored: they say nothing
about the file system.
"""

from __future__ import annotations

import errno
import json
import os
import stat
import tempfile
from typing import Iterable, Iterator

from mailha.check.cluster import Situation
from mailha.check.own_disks import OwnDisks
from mailha.cluster.cib import Cib
from mailha.common.errors import join_names, printable
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.node.machine import Machine
from mailha.products.catalog import mail_servers

DIRECTORIES = (
    "/var/lib",
    "/var/log",
    "/var/lib/pacemaker",
    "/var/spool/postfix",
    "/run",
    "/tmp",
    "/var/tmp",
)
"""Every start writes there. mailha.check.used_files observes where else the site writes."""

SIZE = 1 << 20
"""A full disk may still take a few blocks."""

TIMEOUT = 10.0

NOBODY = 65534
"""The uid that writes to a directory such as /tmp. Only root may use a disk's reserved blocks."""

_ERRORS = (errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EIO)


def collect(machine: Machine, cib: Cib) -> dict[str, str]:
    """Return the result of find_unwritable() for DIRECTORIES. Raises errors.Failed."""
    return find_unwritable(machine, cib, DIRECTORIES) if mail_servers(cib) else {}


def find_unwritable(machine: Machine, cib: Cib, directories: Iterable[str]) -> dict[str, str]:
    """Return the directories in which no file can be created, each with the reason.

    A directory that does not exist yet is tested by its parent. Raises errors.Failed.
    """

    def create_test_files() -> bytes:
        own = OwnDisks(machine, cib)
        reasons = {}
        tested = set()
        for directory in directories:
            path = own.resolve(directory)
            if not path or not own.is_workspace(path):
                continue
            while not os.path.isdir(machine.root + path):
                path = os.path.dirname(path)
            status = os.stat(machine.root + path)
            uid = NOBODY if status.st_mode & stat.S_IWOTH else status.st_uid
            if (own.mount_point(path), uid) not in tested:
                try:
                    _create_file(machine.root + path, uid)
                except OSError as error:
                    if error.errno not in _ERRORS:
                        continue
                    reasons[path] = os.strerror(error.errno)
                tested.add((own.mount_point(path), uid))
        return json.dumps(reasons).encode()

    return dict(json.loads(machine.children.bounded(create_test_files, timeout=TIMEOUT)))


def _create_file(directory: str, uid: int) -> None:
    """Write a file as a user, or as the caller if that is not root. Raises OSError."""
    caller = os.getuid()
    try:
        if caller == 0:
            os.seteuid(uid)
        with tempfile.TemporaryFile(dir=directory, prefix=".mailha-") as file:
            file.write(os.urandom(SIZE))  # zeros would take no room on a disk that compresses
    finally:
        os.seteuid(caller)


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield a finding for each node and reason."""
    for node, facts in situation.facts.items():
        unwritable = dict(facts.unwritable)
        for reply in situation.replies:
            if reply.node == node:
                unwritable.update(reply.unwritable)
        for reason in dict.fromkeys(unwritable.values()):
            paths = [path for path in unwritable if unwritable[path] == reason]
            yield Finding(
                catalog.CANNOT_WRITE,
                WARNING,
                printable(f"{node} cannot create a file in {join_names(paths)}: {reason}"),
                f"A start writes there, so the mail may not start on {node}.",
                "make room there, or repair the file system; 'df -h' and 'df -i' show what is full",
                node,
            )
