# SPDX-License-Identifier: GPL-2.0-or-later
"""Docker's API, and the processes of its containers.

The API is used directly, because the docker command alone would exceed a monitor's CPU budget.
"""

from __future__ import annotations

import json
import re
from typing import Any, Iterator, NamedTuple, Sequence

from mailha.common import errors
from mailha.node.cgroups import default_path
from mailha.node.machine import Machine
from mailha.node.processes import Process
from mailha.services import http_request
from mailha.services.contents import MAILSERVER, Contents

TITLE = "Docker"
UNIT, RUNTIME_UNIT = "docker.service", "containerd.service"
OWN_UNITS = (UNIT, "docker.socket", RUNTIME_UNIT)
SOCKET, PID_FILE = "/run/docker.sock", "/run/docker.pid"
COMMAND = ("docker", f"--host=unix://{SOCKET}")

MAIL_PORTS = frozenset((25, 110, 143, 465, 587, 993, 995))

TIMEOUT = 10.0
MAX_RESPONSE_SIZE = 16 << 20

_LOOPBACK = ("127.", "::1", "[::1]")


class PublishedPort(NamedTuple):
    """A TCP port of this machine that leads to a container's port `inside`."""

    address: str
    number: int
    inside: int


class Container(NamedTuple):
    """A container. Only one that is running has addresses and ports.

    state: "running", "paused", "restarting", "exited" and so on.
    status: the text in `docker ps`, which ends with the result of the image's health check.
    networks, mounts: as the API describes them.
    """

    id: str
    name: str
    state: str
    status: str
    ports: list[PublishedPort]
    labels: dict[str, str]
    networks: list[dict[str, Any]]
    mounts: list[dict[str, Any]]

    @property
    def is_running(self) -> bool:
        """True if it has processes that are not paused."""
        return self.state == "running"

    @property
    def addresses(self) -> list[str]:
        """Its IPv4 addresses."""
        return [network["IPAddress"] for network in self.networks if network.get("IPAddress")]

    @property
    def gateway(self) -> str:
        """The address from which this node connects to the first of its addresses."""
        connected = [network for network in self.networks if network.get("IPAddress")]
        return str(connected[0].get("Gateway", "")) if connected else ""

    @property
    def public_ports(self) -> list[PublishedPort]:
        """The ports that other machines can reach."""
        return [port for port in self.ports if not port.address.startswith(_LOOPBACK)]

    @property
    def mail_ports(self) -> list[PublishedPort]:
        """The public ports for SMTP, IMAP and POP3."""
        return [port for port in self.public_ports if port.number in MAIL_PORTS]

    def compose(self, label: str) -> str:
        """Return one of Compose's labels, or ""."""
        return self.labels.get(f"com.docker.compose.{label}", "")


def is_mail_server(site: Contents) -> bool:
    """Return True if Docker is the mail server of a site."""
    return any(unit.name == UNIT for unit in site.of_part(MAILSERVER))


def public_ports(site: Contents) -> set[int]:
    """Return the public ports that Docker had when `mailha setup` last ran."""
    ports = set()
    for unit in site.of_part(MAILSERVER):
        for socket in unit.listens if unit.name == UNIT else ():
            if not socket.startswith(("/", *_LOOPBACK)):
                ports.add(int(socket.rpartition(":")[2]))
    return ports


def mail_ports(site: Contents) -> set[int]:
    """Return the public_ports() for SMTP, IMAP and POP3."""
    return public_ports(site) & MAIL_PORTS


def stop_order(names: Sequence[str]) -> tuple[list[str], list[str], list[str]]:
    """Split units into those that may use Docker, Docker, and containerd.

    One systemctl command would ignore this order, and Docker could then only kill its containers.
    """
    return (
        [name for name in names if name not in OWN_UNITS],
        [name for name in names if name in OWN_UNITS and name != RUNTIME_UNIT],
        [name for name in names if name == RUNTIME_UNIT],
    )


def is_running(machine: Machine) -> bool:
    """Return True if Docker has a process."""
    return machine.cgroups.populated(default_path(UNIT))


def request(machine: Machine, line: str, timeout: float = TIMEOUT) -> Any:
    """Send a request such as "GET /info", and return the decoded reply. Raises errors.Failed."""
    if not is_running(machine):  # a connection would start it
        raise errors.Failed("Docker is not running", remedy="see 'journalctl -u docker'")
    try:
        status, body = http_request.send(machine, SOCKET, line, timeout, limit=MAX_RESPONSE_SIZE)
        reply = json.loads(body or "{}")
    except (errors.Failed, ValueError) as error:
        raise errors.Failed(
            f"Docker does not answer: {error}", remedy="see 'journalctl -u docker'"
        ) from None
    if status == 404:
        return {}  # a container can be removed at any moment
    if status >= 400:
        raise errors.Failed(f"Docker reports: {errors.one_line(reply.get('message', ''))}")
    return reply


def containers(machine: Machine) -> list[Container]:
    """Return all containers, by name. Raises errors.Failed."""
    rows = request(machine, "GET /containers/json?all=1")
    return sorted(map(_container, rows), key=lambda container: container.name)


def _container(row: dict[str, Any]) -> Container:
    ports = [
        PublishedPort(port["IP"], port["PublicPort"], port["PrivatePort"])
        for port in row["Ports"] or ()
        if port["Type"] == "tcp" and "PublicPort" in port
    ]
    return Container(
        id=row["Id"],
        # A container with links has further names, such as /web/database.
        name=min(row["Names"] or [row["Id"][:12]], key=lambda name: name.count("/")).lstrip("/"),
        state=row["State"],
        status=row["Status"],
        ports=ports,
        labels=row["Labels"] or {},
        networks=list((row["NetworkSettings"]["Networks"] or {}).values()),
        mounts=row["Mounts"] or [],
    )


def inspect(machine: Machine, container: Container, section: str) -> dict[str, Any]:
    """Return one section of `docker inspect`; {} if the container is gone. Raises errors.Failed."""
    return request(machine, f"GET /containers/{container.id}/json").get(section) or {}


def first_pid(machine: Machine, container: Container) -> int:
    """Return the pid of a container's first process, or 0. Raises errors.Failed."""
    return inspect(machine, container, "State").get("Pid") or 0


def restart_policy(machine: Machine, container: Container) -> str:
    """Return "always", "unless-stopped", "on-failure" or "no". Raises errors.Failed."""
    return inspect(machine, container, "HostConfig").get("RestartPolicy", {}).get("Name") or "no"


def processes(machine: Machine) -> Iterator[tuple[str, Process]]:
    """Yield each process of a container, with the container's id. Docker need not be running.

    A container is not a part of docker.service. Those of a user's own Docker are left out.
    """
    for name in filter(str.isdigit, machine.files.names("/proc")):
        group = machine.processes.cgroup_of(int(name))
        match = re.match(r"(?!/user\.slice)(?:/[^/]+\.slice)*/docker[-/]([0-9a-f]{64})", group)
        process = machine.processes.read(int(name)) if match else None
        if match and process and process.alive:
            yield match[1], process


def postfix_masters(machine: Machine) -> Iterator[tuple[str, int]]:
    """Yield the container's id and the pid of each Postfix. Cyrus has a master, too."""
    for identifier, process in processes(machine):
        if process.command == "master" and machine.files.exists(f"/proc/{process.pid}/cwd/active"):
            yield identifier, process.pid
