# SPDX-License-Identifier: GPL-2.0-or-later
"""What cannot be made safe in containers. Setup refuses it, and `mailha check` reports it later.

Each problem is a pair: what was found, and what to do.
"""

from __future__ import annotations

import contextlib
import re
from typing import Iterator, Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.pair.calls import remote
from mailha.services import contents
from mailha.services.contents import MAILSERVER, Contents
from mailha.site.docker import engine
from mailha.site.docker.engine import Container
from mailha.site.inventory import docker_storage, messages, units
from mailha.site.inventory.places import read_text

SETTINGS = "/etc/docker/daemon.json"

_STORAGE_DRIVERS = ("overlay2", "overlayfs", "vfs")
"""The drivers whose images still work after a copy to ext4."""

_USE_DOCKER = "run the containers with Docker as root, from the package docker.io or docker-ce"

_OTHER_WAYS = {
    r"^rootlesskit|/user\.slice/.*/docker": ("rootless Docker", _USE_DOCKER),
    r"^(conmon|rootlessport|pasta|slirp4netns)|/libpod-": ("Podman", _USE_DOCKER),
    r"/snap\.docker\.": ("Docker's snap", _USE_DOCKER),
    r"/docker[-/][0-9a-f]{64}": (
        "a container with 'network_mode: host'",
        "put the container into a bridge network, and publish its ports",
    ),
}
"""Patterns for the name and the control group of a process that listens on a mail port."""

Problems = Iterator[tuple[str, str]]


@remote
def foreign_listeners(machine: Machine) -> list[tuple[str, str]]:
    """Return a problem for each mail port that leads to a container, but not through Docker."""
    ports = {
        listener.inode: listener.port
        for listener in machine.sockets.listeners()
        if listener.port in engine.MAIL_PORTS
    }
    problems = []
    for pid, _ in units.processes(machine):
        name = read_text(machine, f"/proc/{pid}/comm") + machine.processes.cgroup_of(pid)
        for pattern, (way, remedy) in _OTHER_WAYS.items():
            if re.search(pattern, name):
                with contextlib.suppress(errors.Failed):  # the process hides its descriptors
                    for inode in ports.keys() & machine.sockets.owned_inodes(pid):
                        problem = f"port {ports[inode]} belongs to {way}, which mailha cannot move"
                        problems.append((problem, remedy))
    return problems


@remote
def problems(machine: Machine, listed: str) -> list[tuple[str, str]]:
    """Return the problems of a running Docker. listed: the site list. Raises errors.Failed."""
    site = contents.parse(listed)
    running = [container for container in engine.containers(machine) if container.is_running]
    return [
        *_daemon_problems(machine),
        *_network_problems(machine, site, running),
        *_storage_problems(machine, site, running),
        *_restart_problems(machine, site, running),
    ]


def _daemon_problems(machine: Machine) -> Problems:
    info, edit = engine.request(machine, "GET /info"), f"from {SETTINGS}, and restart Docker"
    if info["LiveRestoreEnabled"]:
        yield "Docker has live-restore, so containers outlive it", f"remove 'live-restore' {edit}"
    if info["Swarm"]["LocalNodeState"] != "inactive":
        yield (
            "Docker is in a Swarm, which is tied to this machine's address",
            "run the mail server with Compose, and then 'docker swarm leave'",
        )
    if info["CgroupDriver"] != "systemd":
        yield (
            f"Docker has the cgroup driver {info['CgroupDriver']}, so clients cannot be locked out",
            f"boot with cgroup v2, remove 'native.cgroupdriver' {edit}",
        )
    if info["Driver"] not in _STORAGE_DRIVERS:
        yield (
            f"Docker has the storage driver {info['Driver']}, whose images cannot be copied",
            "change it to overlay2, and create the containers again",
        )
    if re.search(r'"iptables"\s*:\s*false', read_text(machine, SETTINGS)):
        yield (
            "Docker has no firewall rules, so each client gets the trusted address of its proxy",
            f"remove 'iptables' {edit}",
        )


def _network_problems(machine: Machine, site: Contents, running: Sequence[Container]) -> Problems:
    drivers = {row["Id"]: row["Driver"] for row in engine.request(machine, "GET /networks")}
    for container in running:
        for port in container.public_ports:
            if port.address not in ("0.0.0.0", "::", *site.floating):
                yield (
                    f"{container.name} publishes port {port.number} at {port.address}, which is "
                    "not a floating address",
                    "remove the address from all 'ports:', and create the container again",
                )
        for network in container.networks:
            if (driver := drivers.get(network["NetworkID"], "")) in ("macvlan", "ipvlan"):
                yield (
                    f"{container.name} is in a {driver} network, which is tied to one machine",
                    "put it into a bridge network, and publish its ports",
                )
        has_ipv6 = any(network.get("GlobalIPv6Address") for network in container.networks)
        if container.mail_ports and not has_ipv6 and any(":" in ip for ip in site.floating):
            yield (
                f"{container.name} has no IPv6 address, so IPv6 clients would get the trusted "
                "address of Docker's proxy",
                "enable IPv6 in its network and 'ip6tables' in Docker, or use only IPv4",
            )


def _storage_problems(machine: Machine, site: Contents, running: Sequence[Container]) -> Problems:
    def moves(path: str) -> bool:
        return is_within(path, site.mounts) and not is_within(path, site.machine)

    remedy = "put it into a named volume or below /srv, and do not assign it to the machine"
    for root in docker_storage.roots(machine):
        if machine.files.exists(root) and not moves(docker_storage.real(machine, root)):
            yield f"Docker's directory {root} does not move", "do not assign it to the machine"
    for volume in docker_storage.volumes(machine):
        kind = (volume["Options"] or {}).get("type", "none")
        if volume["Driver"] != "local" or kind not in ("none", "bind", "tmpfs"):
            yield (
                f"the volume {volume['Name']} is on other storage, which cannot be rehearsed",
                "copy its data into an ordinary volume, and remove it",
            )
    for name, queue in docker_storage.queues(machine):
        if not moves(queue):
            yield f"the mail queue of {name} is in {queue or 'memory'}, which does not move", remedy
    for container in running:
        for mount in container.mounts:
            source = docker_storage.source_of(machine, mount) if mount["RW"] else ""
            if _has_lasting_data(machine, container, source) and not moves(source):
                yield f"{container.name} has its data in {source}, which does not move", remedy


def _has_lasting_data(machine: Machine, container: Container, path: str) -> bool:
    """Return True for mail or a project's data in a place such as /etc or /tmp."""
    if not is_within(path, [*docker_storage.COPIED, *docker_storage.VOLATILE]):
        return False
    project = container.compose("project.working_dir")
    for directory, names in messages.walk(machine, [path]):
        if project and is_within(path, [project]) or messages.message_files(directory, names):
            return True
    return False


def _restart_problems(machine: Machine, site: Contents, running: Sequence[Container]) -> Problems:
    if any(unit.name not in engine.OWN_UNITS for unit in site.of_part(MAILSERVER)):
        return  # the administrator's unit may start them
    projects = {container.compose("project") for container in running if container.mail_ports}
    for container in running:
        is_member = (
            container.compose("oneoff") == "False" and container.compose("project") in projects
        )
        if is_member or container.mail_ports:
            if engine.restart_policy(machine, container) not in ("always", "unless-stopped"):
                yield (
                    f"nothing would start {container.name} after a failover",
                    "give it 'restart: always', and create the container again",
                )
