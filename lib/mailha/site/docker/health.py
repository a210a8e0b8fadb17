# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the containers that are dead or hung, and restart them.

A container counts as hung only if it has answered since Docker's start. Otherwise it may still be
starting, expect the PROXY protocol, or not be a mail server at all.
"""

from __future__ import annotations

import contextlib
import json
from typing import Iterator, NamedTuple, Sequence

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.services.contents import Contents
from mailha.site.docker import banners, engine, traffic
from mailha.site.docker.engine import Container

FILE = "/run/mailha/docker.json"
"""The ContainerHistory."""

STOPPED_LIMIT, HUNG_LIMIT = 60.0, 120.0
"""Guarantee: the seconds after which a stopped or a hung container is restarted.

A backup script stops a container for a moment, and a container that starts is silent for a while.
"""

BANNER_INTERVAL = 30.0
"""Seconds between the connections to a healthy container, each of which it logs."""

FORGET_AFTER = 90.0
"""After so many seconds without a monitor, as in maintenance mode, each fault counts as new."""

_HEALTH_CHECK = "HEALTHCHECK"
"""In place of a protocol: the image's own health check."""


class ContainerFault(NamedTuple):
    """Something that is wrong with Docker or a container.

    limit: the seconds after which the container is restarted, or Docker if there is no container.
        None if a restart is no remedy.
    """

    text: str
    remedy: str
    limit: float | None = None
    container: Container | None = None


class ContainerHistory:
    """What earlier monitors have seen. The times are monotonic.

    answered: by container id, the protocols in which it has sent a banner.
    running: by container id, the pid of the Docker under which it was last seen running.
    since: when each present fault began, or was last acted upon.
    monitored, asked: the last monitor, and the last one that has asked for the banners.
    """

    def __init__(self, machine: Machine) -> None:
        self.answered: dict[str, list[str]] = {}
        self.running: dict[str, str] = {}
        self.since: dict[str, float] = {}
        self.monitored = self.asked = -BANNER_INTERVAL
        with contextlib.suppress(OSError, ValueError, TypeError, errors.Failed):
            vars(self).update(json.loads(machine.files.read(FILE)))

    def save(self, machine: Machine) -> None:
        """Write FILE. A full /run is no reason to restart the mail."""
        with contextlib.suppress(errors.Failed):
            machine.files.write_atomic(FILE, json.dumps(vars(self)).encode())


def monitor(call: Call, machine: Machine, site: Contents) -> None:
    """Restart the containers that are overdue.

    Raises errors.Degraded for a fault, and errors.Failed if Docker itself must be restarted.
    """
    history, now = ContainerHistory(machine), machine.clock.monotonic()
    if now - history.monitored >= FORGET_AFTER:
        history.since, history.running = {}, {}
    faults = []
    try:
        traffic.load(machine, site)
    except errors.Failed as error:
        faults.append(ContainerFault(f"cannot load {traffic.TABLE}", error.reason))
    if history.since or now - history.asked >= BANNER_INTERVAL:
        history.asked = now
    seconds = call.time_left() / 3 if history.asked == now else 0.0
    faults += find_faults(machine, site, history, seconds)
    earlier = history.since
    history.since = {fault.text: earlier.get(fault.text, now) for fault in faults}
    history.monitored = now
    for fault in faults:
        if fault.limit is None or now - history.since[fault.text] < fault.limit:
            continue
        if fault.container is None:
            raise errors.Failed(fault.text, remedy=fault.remedy)
        if call.time_left() > 2.5 * engine.TIMEOUT:
            history.since[fault.text] = now
            call.log.warning(f"{fault.text}; restarting it")
            _restart(call, machine, fault.container)
    history.save(machine)
    # A fault that only one monitor has seen may be the administrator's `docker restart`.
    if lasting := [fault for fault in faults if fault.text in earlier]:
        text = ", ".join(dict.fromkeys(fault.text for fault in lasting))
        raise errors.Degraded(text, remedy=lasting[0].remedy)


def _restart(call: Call, machine: Machine, container: Container) -> None:
    verb = "unpause" if container.state == "paused" else f"restart?t={engine.TIMEOUT:.0f}"
    try:
        engine.request(machine, f"POST /containers/{container.id}/{verb}", 2 * engine.TIMEOUT)
    except errors.Failed as error:
        call.log.warning(f"cannot restart {container.name}: {error}")


def find_faults(
    machine: Machine, site: Contents, history: ContainerHistory, seconds: float
) -> list[ContainerFault]:
    """Return the present faults, and add the answers to the history.

    seconds: the time in which banners are requested.
    """
    deadline = machine.clock.monotonic() + seconds
    try:
        containers = engine.containers(machine)
        faults = list(_dead(machine, site, containers, _orphans(machine, history, containers)))
    except errors.Failed as error:
        return [ContainerFault("Docker does not answer", str(error), HUNG_LIMIT)]
    history.answered = {
        container.id: history.answered.get(container.id, []) for container in containers
    }
    for container in containers:
        if container.is_running and machine.clock.monotonic() < deadline:
            faults += _hung(machine, site, container, history.answered[container.id])
    return faults


def expected_ports(machine: Machine, site: Contents, container: Container) -> set[int]:
    """Return the site's mail ports that a stopped container would publish. Raises errors.Failed."""
    published = set()
    bindings = engine.inspect(machine, container, "HostConfig").get("PortBindings") or {}
    for targets in bindings.values():
        published |= {target["HostPort"] for target in targets or ()}
    missing = _missing_ports(site, engine.containers(machine)) if published else ()
    return {port for port in missing if str(port) in published}


def _missing_ports(site: Contents, containers: Sequence[Container]) -> set[int]:
    missing = engine.mail_ports(site)
    for container in containers:
        if container.is_running:
            missing -= {port.number for port in container.mail_ports}
    return missing


def _orphans(
    machine: Machine, history: ContainerHistory, containers: Sequence[Container]
) -> list[Container]:
    """Return the containers that have not come back after a restart of Docker.

    After a crash, Docker stops its old containers, and records that as the administrator's wish.
    With 'restart: unless-stopped' it then never starts them again.
    """
    daemon, orphans = "", []
    with contextlib.suppress(OSError):
        daemon = machine.files.read(engine.PID_FILE).decode()
    before, history.running = history.running, {}
    for container in containers:
        if container.is_running:
            history.running[container.id] = daemon
        elif before.get(container.id, daemon) != daemon:
            history.running[container.id] = before[container.id]
            orphans.append(container)
    return orphans


def _dead(
    machine: Machine, site: Contents, containers: Sequence[Container], orphans: Sequence[Container]
) -> Iterator[ContainerFault]:
    """Yield the containers that should be running. A job that has ended is none of them."""
    missing = _missing_ports(site, containers)
    for container in containers:
        if container.is_running:
            continue
        ports = expected_ports(machine, site, container) if missing else set()
        missing -= ports
        policy = engine.restart_policy(machine, container)
        if container.state == "restarting":
            yield _fault(container, "keeps exiting")
        elif container.state == "paused":
            yield _fault(container, "is paused", STOPPED_LIMIT)
        elif container in orphans and policy == "unless-stopped":
            yield _fault(container, "has stopped with Docker", limit=0.0)
        elif ports or policy == "always":
            yield _fault(container, "is stopped", STOPPED_LIMIT)
    if missing:
        yield ContainerFault(
            f"no container publishes port {min(missing)}",
            "start the Compose project; if the port is retired, run 'mailha setup'",
        )


def _hung(
    machine: Machine, site: Contents, container: Container, answered: list[str]
) -> Iterator[ContainerFault]:
    for protocol in banners.PORTS:
        cause = banners.ask(machine, container, protocol)
        if cause and protocol in answered:
            yield _fault(container, f"does not answer {protocol}", HUNG_LIMIT)
            return
        if cause and banners.is_awaited(container, protocol, cause):
            yield _fault(container, f"has not opened its {protocol} port")
        elif not cause and banners.is_cut_off(machine, container, protocol, site.address):
            yield ContainerFault(
                "Docker's firewall rules are gone, so clients cannot connect",
                "do not let your firewall flush all rules",
                limit=1.0,
            )
            return
        if not cause and protocol not in answered:
            answered.append(protocol)
    if container.status.endswith("(healthy)") and _HEALTH_CHECK not in answered:
        answered.append(_HEALTH_CHECK)
    elif container.status.endswith("(unhealthy)") and _HEALTH_CHECK in answered:
        # The check may need the Internet, and a restart would not bring that back.
        yield _fault(container, "is unhealthy")


def _fault(container: Container, problem: str, limit: float | None = None) -> ContainerFault:
    text = f"the container {container.name} {problem}"
    return ContainerFault(text, f"see 'docker logs {container.name}'", limit, container)
