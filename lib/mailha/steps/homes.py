# SPDX-License-Identifier: GPL-2.0-or-later
"""Keep the SSH logins of accounts that only the standby has, when the mail disk covers /home."""

from __future__ import annotations

import contextlib
import os
import stat
from typing import Sequence

from mailha.node import labels
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.site.model.model import Pair
from mailha.sync import safe_paths

MAX_SIZE = 1 << 20

PARTS = ("/.ssh/authorized_keys", "/.ssh", "")
"""The paths in a home. The home comes last: until its user owns it, they can replace nothing."""

StandbyHome = tuple[str, int, int, str, list[str]]
"""The name, uid, gid and keys of a home directory, and the SELinux labels of its PARTS."""


def add_standby_homes(pair: Pair) -> None:
    """Copy their SSH keys to /home on the mail disk. An existing home is not changed."""
    source = pair.site.contents.mounts.get("/home")
    if source and (homes := pair.standby.call(_read_homes)):
        pair.active.call(_create_homes, directory=source, homes=homes)


@remote
def _read_homes(machine: Machine) -> list[StandbyHome]:
    """Return each home directory that has keys."""
    homes = []
    for name in machine.files.names("/home"):
        with contextlib.suppress(OSError), \
                safe_paths.parent("/home", f"{name}/.ssh/authorized_keys") as (parent, keys), \
                open(os.open(keys, os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent), "rb") as file:
            home, status = os.lstat(f"/home/{name}"), os.fstat(file.fileno())
            # A hard link could lead to a file that the user may not read.
            if stat.S_ISREG(status.st_mode) \
                    and (status.st_uid == home.st_uid or status.st_mode & stat.S_IROTH):
                homes.append((name, home.st_uid, home.st_gid, os.fsdecode(file.read(MAX_SIZE)),
                              [labels.read(f"/home/{name}{part}") for part in PARTS]))
    return homes


@remote
def _create_homes(machine: Machine, directory: str, homes: Sequence[StandbyHome]) -> None:
    for name, uid, gid, keys, part_labels in homes:
        home = f"{directory}/{name}"
        if not os.path.lexists(home):
            os.mkdir(home, 0o700)
            os.mkdir(f"{home}/.ssh", 0o700)
            machine.files.write_atomic(f"{home}/.ssh/authorized_keys", os.fsencode(keys), 0o600)
            for part, label in zip(PARTS, part_labels):
                labels.write(home + part, label)
                os.chown(home + part, uid, gid)
