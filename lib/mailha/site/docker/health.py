# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the containers that are dead or hung, and restart them.

A container counts as hung only if it has answered since Docker's start. Otherwise it may still be
starting, expect the PROXY protocol, or not be a mail server at all.
"""

from __future__ import annotations

import contextlib
import itertools
import json
from typing import Any, Iterator, NamedTuple, Sequence

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.cgroups import default_path
from mailha.node.machine import Machine
from mailha.services import silence, updating
from mailha.services.contents import Contents
from mailha.site.docker import banners, diagnosis, engine, flush, forwarding, traffic
from mailha.site.docker.engine import Container

FILE = "/run/mailha/docker.json"
"""The ContainerHistory."""

STOPPED_LIMIT, HUNG_LIMIT = 60.0, 120.0
"""Guarantee: the seconds after which a stopped container or a hung Docker is restarted.

A backup script stops a container for a moment.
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
    cause: it may change while the fault lasts.
    """

    text: str
    remedy: str
    limit: float | None = None
    container: Container | None = None
    cause: str = ""

    def describe(self) -> str:
        """Return the text with the cause."""
        return f"{self.text}: {self.cause}" if self.cause else self.text


class ContainerHistory:
    """What earlier monitors have seen. The times are monotonic.

    answered: by container id, the protocols in which it has sent a banner.
    running: by container id, the pid of the Docker under which it was last seen running.
    since: when each present fault began, or was last acted upon.
    questions: by container id and protocol, the time of the last question and its Diagnosis.
    starts: by container id, its last start.
    forwarded: the address families whose firewall rules have been seen since Docker's start.
    monitored: the last monitor.
    """

    def __init__(self, machine: Machine) -> None:
        self.answered: dict[str, list[str]] = {}
        self.running: dict[str, str] = {}
        self.since: dict[str, float] = {}
        self.questions: dict[str, tuple[float, Sequence[Any] | None]] = {}
        self.starts: dict[str, flush.ContainerStart] = {}
        self.forwarded: list[str] = []
        self.monitored = -BANNER_INTERVAL
        with contextlib.suppress(OSError, ValueError, TypeError, errors.Failed):
            vars(self).update(json.loads(machine.files.read(FILE)))

    def save(self, machine: Machine) -> None:
        """Write FILE. A full /run is no reason to restart the mail."""
        with contextlib.suppress(errors.Failed):
            machine.files.write_atomic(FILE, json.dumps(vars(self)).encode())


def monitor(call: Call, machine: Machine, site: Contents) -> None:
    """Flush the queues after a start, and restart the containers that are overdue.

    Raises errors.Degraded for a fault, and errors.Failed if Docker itself must be restarted.
    """
    history, now = ContainerHistory(machine), machine.clock.monotonic()
    if now - history.monitored >= FORGET_AFTER:
        history.since, history.running, history.questions = {}, {}, {}
    history.monitored, earlier = now, set(history.since)
    try:
        faults = _observe(call, machine, site, history)
        _update_timers(history, faults, now)
        for fault in _overdue(history, faults, now):
            _recover(call, machine, history, fault)
    finally:
        history.save(machine)
    # A fault that only one monitor has seen may be the administrator's `docker restart`.
    if lasting := [fault for fault in faults if fault.text in earlier]:
        text = ", ".join(dict.fromkeys(fault.describe() for fault in lasting))
        raise errors.Degraded(text, remedy=lasting[0].remedy)


def _observe(
    call: Call, machine: Machine, site: Contents, history: ContainerHistory
) -> list[ContainerFault]:
    """Do the regular work, and return the present faults."""
    faults = []
    try:
        traffic.load(machine, site)
    except errors.Failed as error:
        faults.append(ContainerFault(f"cannot load {traffic.TABLE}", error.reason))
    try:
        flush.flush_if_due(machine, history.starts, call.log.info)
        containers = engine.containers(machine)
        faults += _read_faults(machine, site, history, containers)
    except errors.Failed as error:
        return [_silent_docker(machine, error)]
    # A silent server takes most of a monitor's time, so a restart that is due comes first.
    silent = _silent(history, containers)
    is_cut_off = any(fault.limit and fault.container is None for fault in faults)
    if not is_cut_off and not _overdue(history, faults + silent, history.monitored):
        _ask(machine, history, containers, max(1.0, call.time_left() - diagnosis.MAX_DURATION))
    return faults + _silent(history, containers)


def _update_timers(history: ContainerHistory, faults: Sequence[ContainerFault], now: float) -> None:
    """The time in which a container was only full, or before its last start, does not count."""
    earlier, history.since = history.since, {}
    for fault in faults:
        since = now if fault.limit is None else earlier.get(fault.text, now)
        start = history.starts.get(fault.container.id) if fault.container else None
        history.since[fault.text] = max(since, start["seen"]) if start else since


def _overdue(
    history: ContainerHistory, faults: Sequence[ContainerFault], now: float
) -> list[ContainerFault]:
    return [
        fault
        for fault in faults
        if fault.limit is not None and now - history.since.get(fault.text, now) >= fault.limit
    ]


def _recover(
    call: Call, machine: Machine, history: ContainerHistory, fault: ContainerFault
) -> None:
    if fault.container is None:
        result = silence.recover(call, machine, fault.text)
        if isinstance(result, errors.Degraded):
            raise result
        raise errors.Failed(fault.text, remedy=fault.remedy)
    # A script may have paused the monitors while this one was running.
    if call.time_left() > 2.5 * engine.TIMEOUT and not updating.is_announced(call, machine):
        history.since[fault.text] = history.monitored
        call.log.warning(f"{fault.describe()}; restarting it")
        _restart(call, machine, fault.container)


def _restart(call: Call, machine: Machine, container: Container) -> None:
    verb = "unpause" if container.state == "paused" else f"restart?t={engine.TIMEOUT:.0f}"
    try:
        engine.request(machine, f"POST /containers/{container.id}/{verb}", 2 * engine.TIMEOUT)
    except errors.Failed as error:
        call.log.warning(f"cannot restart {container.name}: {error}")


def find_faults(machine: Machine, site: Contents) -> list[ContainerFault]:
    """Return the present faults. The monitor's last questions stand in for new ones."""
    history = ContainerHistory(machine)
    try:
        containers = engine.containers(machine)
        return _read_faults(machine, site, history, containers) + _silent(history, containers)
    except errors.Failed as error:
        return [_silent_docker(machine, error)]


def note_rules(machine: Machine, site: Contents) -> None:
    """Record that Docker's start has brought its firewall rules. Raises errors.Failed."""
    history = ContainerHistory(machine)
    _lost_rules(machine, site, history, engine.containers(machine))
    history.save(machine)


def _read_faults(
    machine: Machine, site: Contents, history: ContainerHistory, containers: Sequence[Container]
) -> list[ContainerFault]:
    """Return the faults that need no connection to a container. Raises errors.Failed."""
    history.answered = {
        container.id: history.answered.get(container.id, []) for container in containers
    }
    faults = _lost_rules(machine, site, history, containers)
    faults += _dead(machine, site, containers, _orphans(machine, history, containers))
    return faults


def _silent_docker(machine: Machine, error: errors.Failed) -> ContainerFault:
    load = silence.describe_load(machine, default_path(engine.UNIT))
    limit = silence.HUNG_UNDER_LOAD_AFTER if load else HUNG_LIMIT
    return ContainerFault("Docker does not answer", str(error), limit, cause=load)


def _lost_rules(
    machine: Machine, site: Contents, history: ContainerHistory, containers: Sequence[Container]
) -> list[ContainerFault]:
    """Docker is restarted only for rules that its last start has brought."""
    if not any(container.is_running and container.mail_ports for container in containers):
        return []
    faults = []
    for family in forwarding.families(site):
        try:
            missing = forwarding.find_missing(machine, family)
        except errors.Failed:
            continue
        text = f"Docker's {missing} rules are gone from {family}tables, so clients cannot connect"
        remedy = "do not let your firewall flush them"
        if missing and family in history.forwarded:
            faults.append(ContainerFault(text, remedy, limit=1.0))
        elif missing:
            faults.append(ContainerFault(text, f"{remedy}, and run 'systemctl restart docker'"))
        elif family not in history.forwarded:
            history.forwarded.append(family)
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


def _ask(
    machine: Machine, history: ContainerHistory, containers: Sequence[Container], seconds: float
) -> None:
    """Ask for the banners that are due. The oldest come first, because the time may run out."""
    deadline = machine.clock.monotonic() + seconds
    earlier, history.questions, due = history.questions, {}, []
    for container, protocol in itertools.product(containers, banners.PORTS):
        if container.is_running:
            key = f"{container.id} {protocol}"
            asked, finding = history.questions[key] = earlier.get(key, (-BANNER_INTERVAL, None))
            if finding or history.monitored - asked >= BANNER_INTERVAL:
                due.append((asked, key, container, protocol))
    for _, key, container, protocol in sorted(due):
        if machine.clock.monotonic() < deadline:
            answered = history.answered[container.id]
            finding = diagnosis.diagnose(machine, container, protocol, answered)
            history.questions[key] = (history.monitored, finding)


def _silent(history: ContainerHistory, containers: Sequence[Container]) -> list[ContainerFault]:
    """Return what the last questions and the images' health checks have found."""
    faults = []
    for container in containers:
        if not container.is_running:
            continue
        for protocol in banners.PORTS:
            _, finding = history.questions.get(f"{container.id} {protocol}", (0.0, None))
            if finding:
                problem, cause, limit, remedy = finding
                fault = _fault(container, problem, limit)
                faults.append(fault._replace(cause=cause, remedy=remedy or fault.remedy))
        answered = history.answered[container.id]
        if container.status.endswith("(healthy)") and _HEALTH_CHECK not in answered:
            answered.append(_HEALTH_CHECK)
        elif container.status.endswith("(unhealthy)") and _HEALTH_CHECK in answered:
            # The check may need the Internet, and a restart would not bring that back.
            faults.append(_fault(container, "is unhealthy"))
    return faults


def _fault(container: Container, problem: str, limit: float | None = None) -> ContainerFault:
    text = f"the container {container.name} {problem}"
    return ContainerFault(text, f"see 'docker logs {container.name}'", limit, container)
