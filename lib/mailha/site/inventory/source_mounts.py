# SPDX-License-Identifier: GPL-2.0-or-later
"""What the mounts of the site's directories provide, and a plain copy of the files would lose.

"kept" means the paths that stay on the machine.
"""

from __future__ import annotations

import os
from typing import Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.mounts import Mount, MountTable, is_at_or_below, is_within
from mailha.pair.calls import remote
from mailha.site.inventory.docker_storage import machine_mounts

RESTRICTIONS = ("nosuid", "nodev", "noexec")
"""The mount options that each directory keeps. A bind mount can have them on its own."""

_QUOTA_OPTIONS = {"quota", "usrquota", "grpquota", "prjquota", "usrjquota", "grpjquota"}

_NOT_FOR_DATA = ("/dev/", "/proc/", "/run/", "/sys/", "/snap/", "/var/spool/postfix")
"""A bind mount in one of these places gives access to a socket, or is temporary."""


def location(table: MountTable, path: str) -> str:
    """Return the device of a path and its place on it, as in "/8:1/srv/vmail".

    The result is the same through every bind mount, and in every mount namespace.
    """
    mount = table.find(path)
    return os.path.normpath(f"/{mount.device}/{mount.root}/{path[len(mount.mount_point):]}")


def trees(table: MountTable, directories: Sequence[str], kept: Sequence[str]) -> list[str]:
    """Return the directories, and the mount points below them whose files move, too."""
    paths = list(directories)
    for directory in directories:
        paths += [mount.mount_point for mount in table.below(directory)
                  if not is_within(mount.mount_point, kept)]
    return paths


def paths_to(table: MountTable, place: str, tops: Sequence[str], kept: Sequence[str]) -> list[str]:
    """Return the paths in the trees `tops` that lead to a location."""
    paths = []
    for top in tops:
        start = location(table, top)
        path = top + place[len(start):]
        if is_at_or_below(place, start) and not is_within(path, kept) \
                and location(table, path) == place:
            paths.append(path)
    return paths


@remote
def aliases(machine: Machine, directories: Sequence[str], kept: Sequence[str]) -> dict[str, str]:
    """Return each second path to data that moves, with the first path.

    After the move the two paths would have different files. A mount outside the site does not count
    if it is read-only, or if it shows a whole disk of which only a part moves.
    """
    table = machine_mounts(machine)
    moving = trees(table, directories, kept)
    others = [mount.mount_point for mount in table.below("/")
              if not (mount.read_only or mount.deleted
                      or mount.mount_point.startswith(_NOT_FOR_DATA))]
    result: dict[str, str] = {}
    for alias in dict.fromkeys([*others, *moving]):
        for path in paths_to(table, location(table, alias), moving, kept):
            if path != alias and result.get(path) != alias:
                result[alias] = path
    return result


def require_no_alias(second_paths: dict[str, str]) -> None:
    """Raise errors.Failed unless the result of aliases() is empty.

    Mounting one copy at both paths is no remedy. A mount over the old bind mount propagates to its
    source, so the current mail would appear in *.before-mailha, which the administrator deletes.
    """
    for alias in second_paths:
        path = second_paths[alias]
        raise errors.Failed(
            f"{alias} and {path} are one directory, and the move would make two of them",
            remedy=f"replace the bind mount with a symbolic link, and remove it from /etc/fstab; "
                   f"or, if no service uses the path {path}, assign that path to the machine")


def options(machine: Machine, directories: Sequence[str], kept: Sequence[str]) -> dict[str, str]:
    """Return the options for mounting each directory from the mail disk, if it needs any."""
    table = machine_mounts(machine)
    return {directory: ",".join(names) for directory in directories
            if (names := _restrictions(table, directory, kept))}


def _restrictions(table: MountTable, directory: str, kept: Sequence[str]) -> list[str]:
    """Return the RESTRICTIONS that apply to all files of a directory."""
    used = [_options(table.find(path)) for path in trees(table, [directory], kept)]
    return [option for option in RESTRICTIONS if all(option in names for names in used)]


@remote
def describe(machine: Machine, directories: Sequence[str], kept: Sequence[str]
             ) -> list[tuple[str, str, bool, list[str]]]:
    """Return for each tree its path, its device, True for quotas, and the options that it loses."""
    table, rows = machine_mounts(machine), []
    for directory in directories:
        carried = _restrictions(table, directory, kept)
        for path in trees(table, [directory], kept):
            mount = table.find(path)
            lost = sorted(_options(mount).intersection(RESTRICTIONS).difference(carried))
            rows.append((path, mount.source, bool(_options(mount) & _QUOTA_OPTIONS), lost))
    return rows


def _options(mount: Mount) -> set[str]:
    return {option.partition("=")[0]
            for option in f"{mount.options},{mount.super_options}".split(",")}
