# SPDX-License-Identifier: GPL-2.0-or-later
"""Causes of a bad banner that a restart does not remove, and that any service can have.

A product adds its own limits in MailServer.find_cause(). Each reason begins with the cause, because
Pacemaker keeps only 128 characters.
"""

from __future__ import annotations

import re
from typing import Callable, Collection, Optional

from mailha.common import errors
from mailha.node.cgroups import default_path
from mailha.node.machine import Machine
from mailha.node.sockets import ConnectionFailed, describe, listens
from mailha.services import silence
from mailha.services.banners import BadBanner, reachable_address
from mailha.services.service import Listening, Service

CauseFinder = Callable[[Service, BadBanner], Optional[errors.Degraded]]

CROWD = 10
"""A service that has this many clients, and disconnects new ones, counts as full."""

CONNECT_TIMEOUT = 1.0
"""Seconds for a local connection. The kernel completes it without the help of the service."""

_TCP_TABLES = ("/proc/net/tcp", "/proc/net/tcp6")
_MAX_TABLE_SIZE = 1 << 26
# The states ESTABLISHED and CLOSE_WAIT (tcp_states.h).
_OPEN_STATES = ("01", "08")
# The inode shown for every connection that is still waiting in the kernel's accept queue.
_QUEUED_INODE = "0"


class Obstacle(errors.Degraded):
    """The service works, but does not serve the agent now. A start does not wait for its banner."""


class NotServing(errors.Degraded):
    """A part of the service does not start. No restart helps, but another node may."""


def find(machine: Machine, service: Service, error: BadBanner) -> errors.Degraded | None:
    """Return why a restart would not help, or None if it might. Raises errors.Failed."""
    cgroup = default_path(service.unit)
    if error.cause == "slow":
        return Obstacle(
            f"{silence.describe_load(machine, cgroup) or 'slow service'}: {error.reason}",
            remedy="check the load of this node, its resolver, and the service's log",
        )
    if error.cause in ("answer", "flood"):
        return _judge_reply(error)
    if not error.is_connected and (ban := find_ban(machine, service.name, error.address)):
        return ban
    if max_tasks := silence.reached_task_limit(machine, cgroup):
        return Obstacle(
            f"{service.name} is full: {service.unit} has reached TasksMax ({max_tasks})",
            remedy="raise it with 'systemctl set-property'",
        )
    if max_files := _reached_file_limit(machine, cgroup, error.address):
        return Obstacle(
            f"{service.name} is full: it has reached its limit of open files ({max_files})",
            remedy=f"see who is connected ('ss -tp'), or raise LimitNOFILE of {service.unit}",
        )
    if error.cause in ("closed", "reset"):
        return _judge_disconnection(machine, service, error.address)
    return None


def _reached_file_limit(machine: Machine, cgroup: str, address: Listening) -> int:
    """Return the limit of a process that listens at the address and can accept no more, or 0."""
    if not machine.systemd.running():
        return 0
    for pid in machine.cgroups.processes(cgroup):
        if limit := machine.processes.reached_file_limit(pid):
            inodes = set(machine.sockets.unix_listeners().get(address.host, ()))
            for listener in machine.sockets.listeners():
                if listener.port == address.port:
                    inodes.add(listener.inode)
            if inodes & machine.sockets.owned_inodes(pid, inodes):
                return limit
    return 0


def _judge_reply(error: BadBanner) -> errors.Degraded | None:
    """A service that replies is not hung. Return None only if it reports a fault of its own."""
    remedy = "check its limits and access rules, and see its log"
    if re.search(r"(?i)too many|busy|limit|denied|blocked|banned|rejected", error.reason):
        return Obstacle(error.reason, remedy=remedy)
    if re.search(r"(?i)(fatal|internal|internal server) error", error.reason):
        return None
    return errors.Degraded(error.reason, remedy=remedy)


def _judge_disconnection(machine: Machine, service: Service, address: Listening) -> errors.Degraded:
    """A hung service closes no connection. nginx does when it is full, and libwrap for a ban."""
    clients = len(sessions(machine, [address.port]))
    if clients >= CROWD:
        return Obstacle(
            f"{service.name} seems full: it has {clients} clients at {address}, and disconnects "
            "new ones",
            remedy="its log names the limit, such as worker_connections",
        )
    return errors.Degraded(
        f"{service.name} disconnects new clients at {address}",
        remedy="check its limits and /etc/hosts.deny, and see its log",
    )


def find_ban(machine: Machine, name: str, address: Listening) -> Obstacle | None:
    """Return a finding if a port is open, and yet this node cannot connect to it."""
    endpoint = (reachable_address(machine, address.host, address.port), address.port)
    before = {listener.inode for listener in machine.sockets.listeners()}
    try:
        with machine.sockets.connect(endpoint if address.port else address.host, CONNECT_TIMEOUT):
            return None
    except ConnectionFailed as error:
        is_timeout = error.cause == "timeout"
    listeners = [
        listener
        for listener in machine.sockets.listeners()
        if listener.inode in before and listens(listener, *endpoint)
    ]
    # The kernel itself drops connections when a hung service has let its queue fill up.
    if not listeners or is_timeout and any(listener.waiting for listener in listeners):
        return None
    return Obstacle(
        f"a firewall blocks the monitor: {name} is listening on {describe(endpoint)}",
        remedy="see 'fail2ban-client banned' and 'nft list ruleset'",
    )


def sessions(machine: Machine, ports: Collection[int]) -> set[str]:
    """Return the inodes of the accepted connections to local ports. Raises errors.Failed."""
    wanted = {f"{port:04X}" for port in ports}
    inodes = set()
    for table in _TCP_TABLES:
        if machine.files.exists(table):
            for line in machine.files.read(table, _MAX_TABLE_SIZE).decode("ascii").splitlines()[1:]:
                fields = line.split()
                if fields[1].rpartition(":")[2] in wanted and fields[3] in _OPEN_STATES:
                    inodes.add(fields[9])
    return inodes - {_QUEUED_INODE}


def describe_stopped_process(machine: Machine, service: Service) -> str:
    """Name a process of the service that a signal has stopped. Return "" if there is none."""
    if not machine.systemd.running():
        return ""
    for pid in machine.cgroups.processes(default_path(service.unit)):
        process = machine.processes.read(pid)
        if process is not None and process.stopped:
            return f"{process.command} ({pid}) is stopped by a signal (state T)"
    return ""
