# SPDX-License-Identifier: GPL-2.0-or-later
"""Where Docker and its containers keep their data, and their mail queues."""

from __future__ import annotations

import glob
import os
import re
from typing import Any, Iterator, Mapping

from mailha.node import mounts
from mailha.node.machine import Machine
from mailha.node.mounts import MountTable, is_within
from mailha.pair.calls import remote
from mailha.site.docker import engine
from mailha.site.inventory.packages import SITE, PackageDatabase
from mailha.site.inventory.places import ALWAYS_MOVING, matches, may_move, read_text

COPIED = ("/etc",)
VOLATILE = ("/run", "/tmp", "/var/tmp", "/dev/shm")
_OF_MACHINE = ("/dev", "/proc", "/sys", "/boot", "/var/log", "/usr/lib", "/root/.ssh")
"""A container may mount something from these three kinds of places. None of it moves."""

_CONTAINER_MOUNT = re.compile(
    r"/(overlay2/[0-9a-f]{64}/merged|rootfs/\w+/[0-9a-f]{64}|containers/[0-9a-f]{64}/mounts/\w+)$"
)

_QUEUES = {
    "master": ("maildrop", "incoming", "active", "deferred", "hold"),
    "exim": ("input",),
    "exim4": ("input",),
}
"""The queue directories in the working directory of an MTA's main process."""


class ContainerPaths:
    """The paths that the containers need on the other node. Raises errors.Failed.

    directories, files: see SitePaths.
    """

    def __init__(self, machine: Machine, database: PackageDatabase) -> None:
        self._machine = machine
        self._database = database
        self.directories: list[str] = []
        self.files: list[str] = []
        paths = [*roots(machine), *bound_volumes(machine).values(), "/root/.docker/cli-plugins"]
        for container in engine.containers(machine):
            paths += [mount["Source"] for mount in container.mounts if mount["Type"] == "bind"]
            if project := container.compose("project.working_dir"):
                # The files count if the directory cannot move, as with /root.
                paths += [project, *matches(machine, f"{glob.escape(project)}/*.env")]
                for name in (*container.compose("project.config_files").split(","), ".env"):
                    paths.append(os.path.join(project, name))
        for path in dict.fromkeys(paths):
            self._add(os.path.normpath(path))

    def _add(self, named: str) -> None:
        root = self._machine.root
        path = real(self._machine, named)
        if is_within(path, [*COPIED, *VOLATILE, *_OF_MACHINE]):
            return
        if path not in ALWAYS_MOVING and not self._database.kinds(path) <= {SITE}:
            return
        if os.path.isfile(root + path):
            self.files.append(path)
        elif os.path.isdir(root + path) and may_move(path):
            self.directories.append(_whole(path))
        while named.strip("/"):
            if os.path.islink(root + named) and not is_within(named, COPIED):
                self.files.append(named)
            named = os.path.dirname(named)


def _whole(directory: str) -> str:
    """Return what moves for the sake of a directory."""
    if os.path.dirname(directory) == "/home":
        return "/home"  # only then does an administrator keep a home on the standby
    entry = re.match("/root/[^./][^/]*", directory)
    return entry[0] if entry else directory


def roots(machine: Machine) -> list[str]:
    """Return the directories of Docker and of containerd, which has the images since Docker 29."""
    settings = read_text(machine, "/etc/containerd/config.toml")
    runtime = re.search(r"""(?m)^root *= *["'](/.*?)["']""", settings)
    own = engine.request(machine, "GET /info")["DockerRootDir"]
    return [own, runtime[1] if runtime else "/var/lib/containerd"]


def volumes(machine: Machine) -> list[dict[str, Any]]:
    """Return the named volumes, as the API describes them. Raises errors.Failed."""
    return engine.request(machine, "GET /volumes")["Volumes"] or []


def bound_volumes(machine: Machine) -> dict[str, str]:
    """Return the directory of each volume that is a bind mount, by its mount point."""
    bound = {}
    for volume in volumes(machine):
        options = volume["Options"] or {}
        if {"bind", "rbind"}.intersection(options.get("o", "").split(",")):
            bound[volume["Mountpoint"]] = options["device"]
    return bound


@remote
def container_mounts(machine: Machine) -> list[str]:
    """Return the mount points that Docker has made. They show files that are stored elsewhere."""
    points = mounts.mounts(machine).points()
    own = [point for point in points if _CONTAINER_MOUNT.search(point)]
    if any(point.endswith("/_data") for point in points) and engine.is_running(machine):
        own += [volume["Mountpoint"] for volume in volumes(machine) if volume["Options"]]
    return sorted(own)


def machine_mounts(machine: Machine) -> MountTable:
    """Return the mount table without container_mounts()."""
    return mounts.mounts(machine).without(container_mounts(machine))


def source_of(machine: Machine, mount: Mapping[str, Any]) -> str:
    """Return this machine's path for one of a container's mounts."""
    source: str = mount["Source"]
    if mount["Type"] == "volume":
        source = engine.request(machine, f"GET /volumes/{mount['Name']}").get("Mountpoint", source)
        source = bound_volumes(machine).get(source, source)
    return source and real(machine, source)


def real(machine: Machine, path: str) -> str:
    """Return a path without symbolic links."""
    return os.path.realpath(machine.root + path).removeprefix(machine.root) or "/"


def queues(machine: Machine) -> Iterator[tuple[str, str]]:
    """Yield a container's name and a queue directory of its Postfix or Exim.

    The directory is "" if the queue is in memory. Raises errors.Failed.
    """
    containers = {container.id: container for container in engine.containers(machine)}
    for identifier, process in engine.processes(machine):
        for part in _QUEUES.get(process.command, ()) if identifier in containers else ():
            if machine.files.exists(f"/proc/{process.pid}/cwd/{part}"):
                inside = f"{machine.processes.directory_of(process.pid)}/{part}"
                container = containers[identifier]
                yield container.name, _outside(machine, container, process.pid, inside)


def _outside(machine: Machine, container: engine.Container, pid: int, path: str) -> str:
    """Return this machine's path for a path in a container."""
    holder = mounts.mounts(machine, str(pid)).find(path)
    if upper := re.search("upperdir=([^,]+)", holder.super_options):
        if holder.mount_point == "/" == holder.root:
            return upper[1] + path
    if holder.mount_point == "/":
        return f"{roots(machine)[0]}/vfs/dir/{os.path.basename(holder.root)}{path}"
    for mount in container.mounts:
        source = source_of(machine, mount)
        # The destination may be a link in the image, so the directories are compared.
        if source and os.path.exists(source) and holder.fstype != "tmpfs":
            if os.path.samefile(source, f"/proc/{pid}/root{holder.mount_point}"):
                return source + path.removeprefix(holder.mount_point)
    return ""
