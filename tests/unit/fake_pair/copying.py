# SPDX-License-Identifier: GPL-2.0-or-later
"""A stand-in for rsync from one node to the other. It only adds and overwrites files."""

from __future__ import annotations

import os
import shutil

from fake_pair.registry import failure, program


@program("rsync", "--rsh")
def rsync(machine, command):
    source, target = (_real_path(machine, word) for word in command.arguments[-2:])
    names = [""]
    if command.has("--files-from=-"):
        names = [name.lstrip("/") for name in command.stdin.split("\0") if name]
    ignore = _directories if command.has("--exclude=/*/") else None
    for name in names:
        if not (source / name).exists():
            return failure(23, "rsync: link_stat failed: No such file or directory")
        (target / name).parent.mkdir(parents=True, exist_ok=True)
        if (source / name).is_dir():
            shutil.copytree(source / name, target / name, ignore=ignore, dirs_exist_ok=True)
        else:
            (target / name).unlink(missing_ok=True)
            shutil.copy(source / name, target / name)
    return 0


def _real_path(machine, word):
    host, _, path = word.rpartition(":")
    return (machine.pair.reach(host) if host else machine).path(path)


def _directories(parent, names):
    return [name for name in names if os.path.isdir(os.path.join(parent, name))]
