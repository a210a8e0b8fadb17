# SPDX-License-Identifier: GPL-2.0-or-later
"""Keep the SSH logins of accounts that only the standby has, when the mail disk covers /home."""

from __future__ import annotations

import contextlib
import os
import stat
from typing import Sequence

from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.site.model import Pair
from mailha.sync import safe_paths

MAX_SIZE = 1 << 20


def add_standby_homes(pair: Pair) -> None:
    """Copy their SSH keys to /home on the mail disk. An existing home is not changed."""
    source = pair.site.contents.mounts.get("/home")
    if source and (homes := pair.standby.call(_read_homes)):
        pair.active.call(_create_homes, directory=source, homes=homes)


@remote("homes.read_homes")
def _read_homes(machine: Machine) -> list[tuple[str, int, int, str]]:
    """Return the name, uid, gid and keys of each home directory that has keys."""
    homes = []
    for name in machine.files.names("/home"):
        with contextlib.suppress(OSError), \
                safe_paths.parent("/home", f"{name}/.ssh/authorized_keys") as (parent, keys), \
                open(os.open(keys, os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent), "rb") as file:
            home, status = os.lstat(f"/home/{name}"), os.fstat(file.fileno())
            # A hard link could lead to a file that the user may not read.
            if stat.S_ISREG(status.st_mode) \
                    and (status.st_uid == home.st_uid or status.st_mode & stat.S_IROTH):
                homes.append((name, home.st_uid, home.st_gid, os.fsdecode(file.read(MAX_SIZE))))
    return homes


@remote("homes.create_homes")
def _create_homes(machine: Machine, directory: str, homes: Sequence[tuple[str, int, int, str]]
                  ) -> None:
    for name, uid, gid, keys in homes:
        home = f"{directory}/{name}"
        if not os.path.lexists(home):
            os.mkdir(home, 0o700)
            os.mkdir(f"{home}/.ssh", 0o700)
            machine.files.write_atomic(f"{home}/.ssh/authorized_keys", os.fsencode(keys), 0o600)
            # The home comes last: until then its user cannot replace anything in it.
            for path in (f"{home}/.ssh/authorized_keys", f"{home}/.ssh", home):
                os.chown(path, uid, gid)
