# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the processes in control groups.

systemd puts every process of a unit into the unit's control group, and only root can move it out.
So the control group shows what the unit state hides: a unit that is "active (exited)" although all
its daemons are dead, or an "inactive" unit with a leftover child (KillMode=process).
"""

from __future__ import annotations

import errno
import os

from mailha.common import errors

# After these errors a group counts as empty. ENODEV: the group is being removed. EOPNOTSUPP: it is
# a threaded group, whose processes its parent lists (Documentation/admin-guide/cgroup-v2.rst).
_EMPTY_GROUP_ERRORS = (errno.ENOENT, errno.ENODEV, errno.EOPNOTSUPP)


class Cgroups:
    """systemd's cgroup hierarchy: unified, hybrid or legacy.

    A path is a unit's ControlGroup property ("/system.slice/x.service"). systemd reports an empty
    path for a unit without a control group; that path is treated as an empty group.
    """

    def __init__(self, root: str = "") -> None:
        self._mount = root + "/sys/fs/cgroup"
        self._base: str | None = None
        self._unified = True

    def populated(self, path: str) -> bool:
        """Return True if the group or a subgroup contains a running process. Zombies do not count.

        Returns False if the group does not exist. Raises errors.Failed if it cannot be read.
        """
        base = self._base or self._find_base()
        if not path.strip("/"):
            return False
        if not self._unified:
            return bool(self.processes(path))
        data = self._read(f"{base}/{path.strip('/')}/cgroup.events")
        return b"populated 1" in data

    def processes(self, path: str) -> list[int]:
        """Return the sorted pids in the group and its subgroups; [] if it does not exist."""
        base = self._base or self._find_base()
        if not path.strip("/"):
            return []
        pids: set[int] = set()
        pending = [f"{base}/{path.strip('/')}"]
        while pending:
            directory = pending.pop()
            data = self._read(directory + "/cgroup.procs")
            # 0 stands for a process in another pid namespace, which has no pid in ours.
            pids.update(int(line) for line in data.split() if line != b"0")
            try:
                # Like find(1), skip a directory with 2 links: it has no subdirectories.
                if os.stat(directory).st_nlink != 2:
                    with os.scandir(directory) as entries:
                        pending += [entry.path for entry in entries
                                    if entry.is_dir(follow_symlinks=False)]
            except OSError as error:
                if error.errno not in _EMPTY_GROUP_ERRORS:
                    raise self._failure(directory, error) from None
        return sorted(pids)

    def cgroup_id(self, path: str) -> int:
        """Return the cgroup id, as the kernel reports it for sockets; 0 if there is none."""
        base = self._base or self._find_base()
        if not self._unified or not path.strip("/"):
            return 0
        try:
            return os.stat(f"{base}/{path.strip('/')}").st_ino
        except OSError:
            return 0

    def attribute(self, path: str, name: str) -> str:
        """Return a file of the group, such as "cpu.pressure"; "" if it cannot be read."""
        try:
            base = self._base or self._find_base()
            return self._read(f"{base}/{path.strip('/')}/{name}").decode("ascii").strip()
        except errors.Failed:
            return ""

    def _find_base(self) -> str:
        """Find where systemd's hierarchy is mounted, as systemd.io/CGROUP_DELEGATION describes."""
        for directory, marker, unified in (("", "cgroup.controllers", True),
                                           ("/unified", "cgroup.controllers", True),
                                           ("/systemd", "cgroup.procs", False)):
            if os.access(f"{self._mount}{directory}/{marker}", os.F_OK):
                self._base, self._unified = self._mount + directory, unified
                return self._base
        raise errors.Failed(f"cannot find systemd's control groups under {self._mount}",
                            remedy="mount cgroup2 there, or boot with systemd")

    def _read(self, path: str) -> bytes:
        """Read a file in the hierarchy; return b"" if its group does not exist."""
        try:
            with open(path, "rb") as file:
                return file.read()
        except OSError as error:
            if error.errno in _EMPTY_GROUP_ERRORS:
                return b""
            raise self._failure(path, error) from None

    @staticmethod
    def _failure(path: str, error: OSError) -> errors.Failed:
        return errors.Failed(f"cannot list the processes in {path}: {error.strerror}")


def default_path(unit: str) -> str:
    """Return the default control group of a service, which applies if it does not set Slice=.

    If this group contains processes, they belong to the unit. If it is empty, the unit may use
    another group, so the caller must query the unit's ControlGroup property.

    The instances of a template share a slice (systemd.unit(5)); special characters in the name of
    that slice are escaped.
    """
    prefix, is_instance, _ = unit.partition("@")
    if not is_instance:
        return "/system.slice/" + unit
    name = "".join(char if char.isalnum() and char.isascii() or char in ":_." else
                   "".join(f"\\x{byte:02x}" for byte in char.encode()) for char in prefix)
    return f"/system.slice/system-{name}.slice/{unit}"
