# SPDX-License-Identifier: GPL-2.0-or-later
"""What setup and the tasks check and prepare for a mail server in Docker."""

from __future__ import annotations

import glob
import ipaddress
from typing import Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.node import Node
from mailha.services import contents
from mailha.services.contents import Contents
from mailha.site.docker import banners, engine, service, traffic
from mailha.site.inventory import docker_limits, docker_storage
from mailha.steps import configuration, packages
from mailha.steps.step import Step

EVERY_SCOPE = "docker-.scope"
"""systemd applies the drop-ins of this name to each container."""

TIMEOUT = 2 * service.READY_TIMEOUT

NOTE = (
    "Docker moves as a whole, with its images and all its containers: {}. No container can run on "
    "the standby. Update the images on the active node, through 'mailha run': see "
    "/usr/share/doc/mailha/docs/docker.md."
)


def require_movable(node: Node, site: Contents) -> None:
    """Raise errors.Failed if Docker is the mail server, and could not fail over as this site."""
    if engine.is_mail_server(site):
        _refuse(node, node.call(docker_limits.problems, listed=site.to_json(), timeout=TIMEOUT))


def require_no_other_runtime(node: Node) -> None:
    """Raise errors.Failed if the mail server is in a container that mailha cannot move."""
    _refuse(node, node.call(docker_limits.foreign_listeners))


def _refuse(node: Node, problems: Sequence[tuple[str, str]]) -> None:
    for problem, remedy in problems:
        raise errors.Failed(f"on {node.name}, {problem}", remedy=remedy)


def require_unused(standby: Node, site: Contents) -> None:
    """Raise errors.Failed if the standby has containers of its own, which could never run again."""
    if engine.is_mail_server(site) and (names := standby.call(_running_names)):
        raise errors.Failed(
            f"{standby.name} runs the containers {errors.join_names(names)}, but Docker cannot run "
            "on the standby",
            remedy="move them to the mail server, or stop them",
        )


@remote
def _running_names(machine: Machine) -> list[str]:
    containers = engine.containers(machine) if engine.is_running(machine) else []
    return [container.name for container in containers if container.is_running]


@remote
def notes(machine: Machine) -> list[str]:
    """Return what the administrator should know before the setup."""
    remarks = [NOTE.format(" ".join(_running_names(machine)))]
    names = {container.id: container.name for container in engine.containers(machine)}
    for identifier, process in engine.processes(machine):
        if process.command in ("redis-server", "valkey-server") and identifier in names:
            if not glob.glob(f"{machine.root}/proc/{process.pid}/cwd/appendonly*"):
                remarks.append(
                    f"warning: Redis in {names[identifier]} has no append-only file, so a power "
                    "cut can lose up to an hour of its changes."
                )
    return remarks


@remote
def for_rehearsal(machine: Machine) -> dict[str, list[str]]:
    """Wait until the containers have started, and return what a rehearsal must know.

    networks: the subnets of the containers.
    servers: the remote databases and directories to which they are connected.
    resolvers: the scopes of the containers that are the name servers of others. mailcow and Mailu
        do not start until these can reach the Internet.
    queues: the patterns of the queue directories.
    """
    banners.wait(machine, service.READY_TIMEOUT)
    running = [container for container in engine.containers(machine) if container.is_running]
    name_servers: set[str] = set()
    servers: set[str] = set()
    for container in running:
        name_servers.update(engine.inspect(machine, container, "HostConfig").get("Dns") or ())
        if pid := engine.first_pid(machine, container):
            servers |= configuration.connected_servers(machine, ["nsenter", f"-t{pid}", "--net"])
    resolvers = [
        f"docker-{container.id}.scope"
        for container in running
        if name_servers.intersection(container.addresses) and not container.mail_ports
    ]
    return {
        "networks": subnets(machine),
        "servers": sorted(servers - machine.sockets.local_addresses()),
        "resolvers": resolvers,
        "queues": sorted(
            {glob.escape(queue) for _, queue in docker_storage.queues(machine) if queue}
        ),
    }


def subnets(machine: Machine) -> list[str]:
    """Return the subnets of the containers. Raises errors.Failed."""
    networks = []
    for network in engine.request(machine, "GET /networks"):
        if network["Driver"] == "bridge":
            networks += [block["Subnet"] for block in network["IPAM"]["Config"] or ()]
    return networks


def is_container(address: str, networks: Sequence[str]) -> bool:
    """Return True if an address is in one of the containers' subnets."""
    ip = ipaddress.ip_address(address)
    return any(ip in ipaddress.ip_network(network, strict=False) for network in networks)


@remote
def source_commands(machine: Machine, listed: str) -> tuple[list[str], list[str]]:
    """Return the commands with which a single server sets and clears the containers' source."""
    return ["nft", traffic.source_table(machine, contents.parse(listed))], ["nft", traffic.DELETE]


class InstallNft(Step):
    """Install the program that loads the table of mailha.site.docker.traffic."""

    title = "install nft, which sets the source address of the containers"

    def done(self) -> bool:
        """Return True if the node has the program."""
        return self.node.has_program("nft")

    def apply(self) -> None:
        """Install the package. Its service is not started: it would flush Docker's rules."""
        self.node.call(packages.install_named, names=["nftables"], timeout=packages.TIMEOUT)
