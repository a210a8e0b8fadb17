# SPDX-License-Identifier: GPL-2.0-or-later
"""Find out why a container sends no banner, and whether a restart can help.

The questions take paths that clients cannot fill and that no ban covers: the container's loopback,
and the control sockets of Dovecot and Postfix.
"""

from __future__ import annotations

import contextlib
import os
from typing import NamedTuple, Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.processes import Process
from mailha.products.dovecot import limits
from mailha.services import silence
from mailha.site.docker import banners, engine
from mailha.site.docker.engine import Container

DEAD_LIMIT = 120.0
"""Guarantee: a container whose server is dead or stopped is restarted after so many seconds."""

TIMEOUT = 3.0
"""Seconds for the answer of a control socket."""

MAX_DURATION = banners.TIMEOUT + banners.INSIDE_TIMEOUT + 3 * TIMEOUT
"""The seconds that diagnose() needs for a server that answers nothing."""


class Diagnosis(NamedTuple):
    """What is wrong with one protocol of a container.

    problem: continues "the container NAME". It stays the same while the cause changes.
    limit: the seconds after which the container is restarted. None if a restart is no remedy.
    remedy: "" stands for the container's log.
    """

    problem: str
    cause: str = ""
    limit: float | None = None
    remedy: str = ""


def diagnose(
    machine: Machine, container: Container, protocol: str, answered: list[str]
) -> Diagnosis | None:
    """Ask for a banner, and return what is wrong.

    answered: the protocols in which the container has sent a banner. This function adds to it.
    """
    outside = inside = banners.ask(machine, container, protocol)
    if outside and (protocol in answered or banners.is_awaited(container, protocol, outside)):
        inside = banners.ask_inside(machine, container, protocol)
    if not inside and protocol not in answered:
        answered.append(protocol)
    if not outside:
        return None
    if not inside and outside in banners.NOT_CONNECTED:
        return Diagnosis(
            f"has banned this node's address {container.gateway}",
            remedy="lift the ban in its fail2ban or firewall",
        )
    if protocol in answered:
        return Diagnosis(
            f"does not answer {protocol}", *_explain(machine, container, protocol, inside)
        )
    if banners.is_awaited(container, protocol, inside):
        return Diagnosis(f"has not opened its {protocol} port")
    return None


def _explain(
    machine: Machine, container: Container, protocol: str, inside: str
) -> tuple[str, float | None]:
    """Return the cause and the limit. inside: the result of banners.ask_inside()."""
    if inside == "refused":
        return "its port is closed", DEAD_LIMIT
    processes = [process for owner, process in engine.processes(machine) if owner == container.id]
    cgroup = machine.processes.cgroup_of(processes[0].pid) if processes else ""
    load = silence.describe_load(machine, cgroup)
    if not inside:
        return load or "it is slow, but answers on its loopback", None
    for process in processes:
        if process.stopped:
            return f"{process.command} is stopped by a signal", DEAD_LIMIT
    if cause := _ask_master(machine, processes, protocol):
        return cause, None
    if max_tasks := silence.reached_task_limit(machine, cgroup):
        return f"it is full: it has reached pids_limit ({max_tasks})", None
    if inside in ("closed", "reset"):  # a hung server closes no connection
        return "it seems full, and disconnects new clients", None
    return load, silence.HUNG_UNDER_LOAD_AFTER if load else silence.HUNG_AFTER


def _ask_master(machine: Machine, processes: Sequence[Process], protocol: str) -> str:
    """Return why a working Postfix or Dovecot sends no banner, or ""."""
    with contextlib.suppress(errors.Failed):
        for process in processes:
            if protocol == "SMTP" and process.command == "master":
                # master starts a new smtpd for each client, so a restart would change nothing.
                _require_reply(machine, _socket(machine, process, "public", "showq"), b"")
                count = sum(other.command == "smtpd" for other in processes)
                return f"Postfix is full ({count} smtpd), or waits for a filter or DNS"
            if protocol != "SMTP" and process.command == "dovecot":
                return _find_dovecots_limit(machine, process)
    return ""


def _find_dovecots_limit(machine: Machine, master: Process) -> str:
    services = limits.read(machine, _socket(machine, master, limits.SOCKET), TIMEOUT)
    full = limits.find_full(services, limits.SHARED_SERVICES)
    if full is None:
        # A hung auth process fills the login services too.
        _require_reply(machine, _socket(machine, master, "auth-userdb"), b"VERSION\t1\t0\n")
        full = limits.find_full(services, ("imap-login", "pop3-login"))
    return full.reason if full else ""


def _socket(machine: Machine, master: Process, *names: str) -> str:
    """Return the path of a socket in a process's working directory. Raises errors.Failed."""
    path = f"/proc/{master.pid}/cwd"
    for name in names:
        path += f"/{name}"
        if os.path.islink(machine.root + path):  # it could lead out of the container
            raise errors.Failed(f"{path} is a symbolic link")
    return path


def _require_reply(machine: Machine, path: str, request: bytes) -> None:
    with machine.sockets.connect(path, TIMEOUT) as connection:
        if request:
            connection.send(request, TIMEOUT)
        connection.receive(4096, TIMEOUT)
