# SPDX-License-Identifier: GPL-2.0-or-later
"""Whether the services of a group serve, found out without connecting to anything.

The order of the evidence, for each service:

1. What systemd says of the unit. "active" proves nothing yet, and "inactive" does not prove that
   nothing runs.
2. Its control group: which processes are in it. This is what decides whether anything runs.
3. The identity of a process: one of them must run the service's program and must not be stopped by
   a signal (state T). One that a debugger holds for a moment (t) counts as alive. Where that one
   leads helpers, it must also have been given the service's configuration.
4. Every address that it shall listen on is listened on, and by one of those processes.

Where systemd cannot be asked (it restarts itself, or hangs), 2 to 4 decide alone. Directly
managed services have 3 and 4, beginning with the process that start has written down.
"""

from __future__ import annotations

from typing import NamedTuple, Sequence

from mailha.node.cgroups import usual
from mailha.node.machine import Machine
from mailha.node.processes import Process
from mailha.node.sockets import TcpListener, listens
from mailha.node.systemd import SystemdUnavailable, Unit
from mailha.services.service import SYSTEMD, Group, Service

# The phases in which a service can be.
SERVES = "serves"
STARTING = "starting"
STOPPING = "stopping"
BROKEN = "broken"
DOWN = "down"


class Health(NamedTuple):
    """What was found of one service.

    phase: one of the constants above; DOWN only where not one process of it lives. reason: what is
    wrong, "" when it serves. unit: what systemd said, None where it was not asked or did not
    answer. processes: its live processes.
    """

    service: Service
    phase: str
    reason: str = ""
    unit: Unit | None = None
    processes: Sequence[Process] = ()

    @property
    def serves(self) -> bool:
        """Whether all evidence speaks for it."""
        return self.phase == SERVES

    @property
    def missing(self) -> bool:
        """Whether systemd has no such unit, or was forbidden to have one."""
        return self.unit is not None and self.unit.load != "loaded"

    @property
    def empty(self) -> bool:
        """Whether systemd takes the unit for running without a process, and so does not start it.

        It calls a unit active whose daemons are dead (RemainAfterExit, as in every unit that is
        made of an init script), and one that it is going to restart some time activating.
        """
        return not self.processes and self.unit is not None and (
            self.unit.active in ("active", "reloading")
            or self.unit.sub.startswith("auto-restart"))


def look(machine: Machine, group: Group, *, timeout: float, sockets: bool = True,
         leaders: bool = False) -> list[Health]:
    """Return what is found of every service of the group, in its order.

    timeout: seconds for asking systemd. sockets: whether to look at the listeners too; a stop needs
    to know of processes only. leaders: whether of a service with helpers the process that leads
    them is enough: a Cyrus in full use has thousands of processes, and a monitor no time to read
    them all. Raises errors.Failed when even the kernel does not answer.
    """
    if group.manager == SYSTEMD:
        seen = _judge_units(machine, group, timeout, leaders)
    else:
        seen = _judge_direct_services(machine, group)
    if sockets:
        _check_sockets(machine, seen)
    return seen


def pause(waited: float) -> float:
    """Return how many seconds to wait before the next look at services that come or go.

    Each look calls systemctl and walks over /proc, on a node that is busy as it is: so the longer
    it takes, the less often.
    """
    return min(1.0, max(0.03, waited / 15))


def whole(seen: list[Health]) -> bool:
    """Return whether every service serves."""
    return all(state.serves for state in seen)


def complaint(seen: list[Health]) -> str:
    """Return what is wrong, service by service, "" where nothing is."""
    return "; ".join(f"{state.service.name}: {state.reason}" for state in seen if not state.serves)


def nothing_lives(machine: Machine, group: Group, seen: list[Health]) -> bool:
    """Return whether not one process of the group lives, in a unit or outside of any."""
    if any(state.phase != DOWN for state in seen):
        return False
    return not any(find_processes(machine, list(group.services)).values())


def find_processes(machine: Machine, services: list[Service], *, tools: bool = False
                   ) -> dict[str, list[Process]]:
    """Return, by service, every live process that runs its program with its configuration.

    It walks over /proc, and so finds processes outside their units that no pid file and no record
    names: a server that still waits for its database has written none. tools: whether to look for
    the tools of the services (Service.tools), too.
    """
    wanted = {service.name: service.programs(tools=tools) for service in services}
    searched = {each.path for service in services for each in service.search}
    found = machine.processes.find_each(searched.union(*wanted.values()))
    result = {service.name: [process for path in sorted(wanted[service.name])
                             for process in found.get(path, []) if service.claims(process)]
              for service in services}
    for service in services:
        for each in service.search:
            result[service.name] += [process for process in found.get(each.path, [])
                                     if each.fits(process)]
    mains = {service.main: service.name for service in services if service.main}
    for main, processes in (machine.processes.find_java(mains) if mains else {}).items():
        result[mains[main]] += processes
    return result


# Units, control groups and processes

def _judge_units(machine: Machine, group: Group, timeout: float, leaders: bool) -> list[Health]:
    """Return what units, control groups and processes say of each service.

    Of an active unit whose control group has the service nothing else needs to be known. All that
    systemd knows is asked only of the others, because each of these costs as much as a process.
    """
    end = machine.clock.monotonic() + timeout
    seen: dict[str, Health] = {}
    units: dict[str, Unit] = {}
    try:
        active = machine.systemd.active([service.unit for service in group.services],
                                        timeout=timeout)
        for service in group.services:
            if service.unit in active:
                state = _judge_unit(machine, service, active[service.unit], leaders)
                if state.serves:
                    seen[service.name] = state
        unclear = [service.unit for service in group.services if service.name not in seen]
        if unclear:
            units = machine.systemd.units(unclear, timeout=end - machine.clock.monotonic())
    except SystemdUnavailable:
        # While systemd restarts itself it does not answer; that says nothing about a service
        # (pacemaker pull requests 3880 and 3927). The control groups stay as they are meanwhile.
        pass
    return [seen.get(service.name)
            or _judge_unit(machine, service, units.get(service.unit), leaders)
            for service in group.services]


def _judge_unit(machine: Machine, service: Service, unit: Unit | None, leaders: bool) -> Health:
    """Return what is found of a unit."""
    # Also when it is inactive: systemd leaves processes behind with KillMode=process.
    path = usual(service.unit) if unit is None else unit.control_group or usual(unit.name)
    processes: list[Process] = []
    for process in map(machine.processes.read, machine.cgroups.processes(path)):
        if process is not None and process.alive:
            if leaders and service.helpers and _leads(service, process):
                processes = [process]
                break
            processes.append(process)
    active, status = ("unknown", "") if unit is None else (
        unit.active, f"{service.unit} is {unit.active} ({unit.sub})")
    if not processes:
        if active in ("active", "reloading"):
            return Health(service, BROKEN, f"systemd calls {service.unit} {active}, but not one "
                          "process of it lives", unit)
        if active in ("activating", "deactivating"):
            # A crash loop between two tries (auto-restart), or a stop that is not done.
            phase = STARTING if active == "activating" else STOPPING
            return Health(service, phase, status, unit)
        if unit is not None and unit.load in ("masked", "not-found"):
            return Health(service, DOWN, f"{service.unit} is {unit.load}", unit)
        return Health(service, DOWN, status or "not one process of it lives", unit)
    if active == "deactivating":
        return Health(service, STOPPING, f"{status}: it is being stopped", unit, processes)
    if active in ("activating", "maintenance"):
        return Health(service, STARTING, status, unit, processes)
    if active in ("inactive", "failed") and unit is not None and unit.job:
        # It was started between the question to systemd and the look at its control group.
        return Health(service, STARTING, f"{status}, and there is an order to {unit.job} it", unit,
                      processes)
    if active in ("inactive", "failed"):
        return Health(service, BROKEN, f"{status}, but processes of it live on: "
                      f"{_names(processes)}", unit, processes)
    return _judge_processes(service, unit, processes)


def _judge_direct_services(machine: Machine, group: Group) -> list[Health]:
    """Return what is found of directly managed services.

    The processes that start has written down are looked at first.
    """
    seen: dict[str, list[Process]] = {}
    for service in group.services:
        pid, start_time = group.processes.get(service.name, (0, 0))
        process = machine.processes.read(pid) if pid else None
        if process is not None and process.alive and process.start_time == start_time:
            seen[service.name] = [process]
    unknown = [service for service in group.services if service.name not in seen]
    if unknown:
        seen.update(find_processes(machine, unknown))
    return [_judge_direct_service(service, seen[service.name]) for service in group.services]


def _judge_direct_service(service: Service, processes: list[Process]) -> Health:
    """Return what the processes of a directly managed service say of it."""
    if not processes:
        return Health(service, DOWN, "not one process of it lives")
    if service.helpers and not any(_leads(service, process) for process in processes):
        return Health(service, BROKEN, "its main process is dead, but others live on: "
                      f"{_names(processes)}", None, processes)
    return _judge_processes(service, None, processes)


def _judge_processes(service: Service, unit: Unit | None, processes: list[Process]) -> Health:
    """Return whether the processes are the service's, and not stopped by a signal."""
    own = processes
    if service.program:
        own = [process for process in processes if process.runs(service.program)
               and (not service.helpers or service.claims(process))]
        if not own:
            # Also what is seen for a moment after systemd has forked and before it executes.
            return Health(service, STARTING, f"{service.program} does not run; in its place there "
                          f"is {_names(processes)}", unit, processes)
    if service.leader and not any(process.executable.rpartition("/")[2] == service.leader
                                  for process in own):
        # systemd does not know which one it is, and goes on calling the unit active.
        return Health(service, BROKEN, f"its {service.leader} is dead, but others live on: "
                      f"{_names(processes)}", unit, processes)
    stopped = [process for process in own if process.stopped]
    if stopped:
        return Health(service, BROKEN, f"process {stopped[0].pid} is stopped by a signal (state T)",
                      unit, processes)
    return Health(service, SERVES, "", unit, processes)


def _leads(service: Service, process: Process) -> bool:
    """Return whether a process is the one that leads the helpers of its service."""
    return bool(service.program) and process.runs(service.program) and service.claims(process)


# Sockets

def _check_sockets(machine: Machine, seen: list[Health]) -> None:
    """Change the phase of each running service whose sockets are missing or another's."""
    pipes: dict[str, list[int]] | None = None
    listeners: list[TcpListener] | None = None
    for number, state in enumerate(seen):
        if not state.serves:
            continue
        wanted: list[tuple[str, set[int]]] = []
        if state.service.listens:
            if listeners is None:
                listeners = machine.sockets.listeners()
            group = 0 if state.unit is None else machine.cgroups.number(
                state.unit.control_group or usual(state.unit.name))
            for each in state.service.listens:
                fitting = [listener for listener in listeners
                           if listens(listener, each.host, each.port)]
                # Made in the unit's own control group, it is the unit's. Elsewhere the processes
                # have to be asked, of which a Java machine has hundreds of open files.
                if not group or all(listener.group != group for listener in fitting):
                    wanted.append((str(each), {listener.inode for listener in fitting}))
        if state.service.pipes:
            if pipes is None:
                pipes = machine.sockets.unix_listeners()
            for path in state.service.pipes:
                wanted.append((path, set(_pipe_listeners(pipes, path))))
        if not wanted:
            continue
        silent = [name for name, inodes in wanted if not inodes]
        if silent:
            seen[number] = state._replace(
                phase=STARTING, reason=f"it does not listen on {', '.join(silent)}")
            continue
        foreign = _not_owned(machine, state.processes, wanted)
        if foreign and not any(map(machine.processes.is_same, state.processes)):
            seen[number] = state._replace(phase=STARTING, reason="it ended while it was looked at")
        elif foreign:
            seen[number] = state._replace(phase=BROKEN, reason=f"{', '.join(foreign)} is listened "
                                          "on by another process than its own")


def _pipe_listeners(pipes: dict[str, list[int]], path: str) -> list[int]:
    """Return the sockets that listen at a path. /var/run is /run on every system with systemd."""
    if path in pipes:
        return pipes[path]
    other = path[4:] if path.startswith("/var/run/") else "/var" + path
    return pipes.get(other, []) if path.startswith(("/var/run/", "/run/")) else []


def _not_owned(machine: Machine, processes: Sequence[Process],
               wanted: list[tuple[str, set[int]]]) -> list[str]:
    """Return the names of those wanted sockets of which no process holds a listener."""
    all_inodes = set().union(*(inodes for _, inodes in wanted))
    owned: set[int] = set()
    for process in processes:
        owned |= machine.sockets.owned_inodes(process.pid, all_inodes)
        if all(inodes & owned for _, inodes in wanted):
            return []
    return [name for name, inodes in wanted if not inodes & owned]


def _names(processes: Sequence[Process]) -> str:
    """Return the processes for a message."""
    shown = [f"{process.executable or process.command} ({process.pid})"
             for process in processes[:5]]
    return ", ".join(shown + (["..."] if len(processes) > 5 else []))
