# SPDX-License-Identifier: GPL-2.0-or-later
"""Determine the state of a group's services without connecting to them.

Each service is checked in this order:

1. The state of its unit. "active" does not prove that the service works, and "inactive" does not
   prove that nothing is running.
2. The processes in its cgroup. They determine whether anything is running.
3. The identity of the processes. One must run the service's program, and must not be stopped by a
   signal (state T). A process that a debugger has paused (state t) counts as running. If the
   service has helper programs (Service.helpers), that process must also use the service's
   configuration file.
4. Its sockets. One of those processes must be listening on each of the service's addresses.

If systemd does not respond (it is restarting or hung), only checks 2 to 4 are made. Services that
the agent runs directly, without units, get checks 3 and 4. For them, the process that the start
action recorded is tried first, and /proc is scanned only if that process is gone.
"""

from __future__ import annotations

from typing import Collection, NamedTuple, Sequence

from mailha.node.cgroups import default_path
from mailha.node.machine import Machine
from mailha.node.processes import Process
from mailha.node.sockets import TcpListener, listens
from mailha.node.systemd import SystemdUnavailable, Unit
from mailha.services.service import SYSTEMD, Group, Service

# The phases of a service.
READY = "serves"
STARTING = "starting"
STOPPING = "stopping"
BROKEN = "broken"
DOWN = "down"


class Health(NamedTuple):
    """The observed state of one service.

    phase: one of the constants above. It is DOWN only if the service has no running process.
    reason: the problem, or "" if the service is ready.
    unit: the unit as systemd reports it, or None if systemd was not queried or did not respond.
    processes: its running processes.
    lacks_listener: True if it is running, and only one of its sockets is missing.
    """

    service: Service
    phase: str
    reason: str = ""
    unit: Unit | None = None
    processes: Sequence[Process] = ()
    lacks_listener: bool = False

    @property
    def is_ready(self) -> bool:
        """True if the service passed all checks."""
        return self.phase == READY

    @property
    def missing(self) -> bool:
        """True if the unit does not exist or is masked."""
        return self.unit is not None and self.unit.load != "loaded"

    @property
    def empty(self) -> bool:
        """True if the unit has no process, yet systemd considers it started and ignores a start.

        A unit with RemainAfterExit, such as one generated from an init script, stays "active" after
        its daemons have died. A unit that is waiting for its automatic restart is "activating".
        """
        return not self.processes and self.unit is not None and (
            self.unit.active in ("active", "reloading")
            or self.unit.sub.startswith("auto-restart"))


def read_states(machine: Machine, group: Group, *, timeout: float, sockets: bool = True,
                main_process_only: bool = False) -> list[Health]:
    """Return the state of each service, in the order of the group.

    timeout: the timeout for the queries to systemd, in seconds.
    sockets: also check the listening sockets. A stop needs only the processes.
    main_process_only: for a service with helpers, read only its main process. A busy Cyrus server
        has thousands of processes, and a monitor does not have time to read them all.

    Raises errors.Failed if the kernel's tables cannot be read.
    """
    if group.manager == SYSTEMD:
        states = _check_units(machine, group, timeout, main_process_only)
    else:
        states = _check_direct_services(machine, group)
    if sockets:
        _check_sockets(machine, states)
    return states


def poll_interval(waited: float) -> float:
    """Return how many seconds to wait before rechecking services that are starting or stopping.

    Each check runs systemctl and scans /proc on a node that is already busy, so the interval grows
    with the time waited.
    """
    return min(1.0, max(0.03, waited / 15))


def all_ready(states: list[Health]) -> bool:
    """Return True if every service is ready."""
    return all(state.is_ready for state in states)


def format_problems(states: list[Health]) -> str:
    """Describe the problem with each service that is not ready. Return "" if all are ready."""
    return "; ".join(f"{state.service.name}: {state.reason}"
                     for state in states if not state.is_ready)


def is_stopped(machine: Machine, group: Group, states: list[Health]) -> bool:
    """Return True if the group has no running process, inside or outside its units."""
    if any(state.phase != DOWN for state in states):
        return False
    return not any(find_processes(machine, list(group.services)).values())


def find_processes(machine: Machine, services: list[Service], *, tools: bool = False,
                   skipped: Collection[int] = ()) -> dict[str, list[Process]]:
    """Return, for each service, every process running its program with its configuration.

    This scans /proc, so it also finds processes that no unit, pid file or record lists. For
    example, a server that is still waiting for its database has no pid file yet.

    tools: also search for the services' tools (Service.tools).
    skipped: pids that need not be read, because the caller knows them.
    """
    programs = {service.name: service.programs(tools=tools) for service in services}
    searched = {program.path for service in services for program in service.search}
    running = machine.processes.find_each(searched.union(*programs.values()), skipped)
    result = {service.name: [process for path in sorted(programs[service.name])
                             for process in running.get(path, []) if service.claims(process)]
              for service in services}
    for service in services:
        for program in service.search:
            result[service.name] += [process for process in running.get(program.path, [])
                                     if program.matches(process)]
    service_by_jvm_argument = {service.main: service.name for service in services if service.main}
    for main, processes in (machine.processes.find_java(service_by_jvm_argument)
                            if service_by_jvm_argument else {}).items():
        result[service_by_jvm_argument[main]] += processes
    return result


# Units, cgroups and processes

def _check_units(machine: Machine, group: Group, timeout: float,
                 main_process_only: bool) -> list[Health]:
    """Return the state of each service from its unit, cgroup and processes.

    A cheap first query lists the active units, which is enough for every service that turns out to
    be ready. The full properties are queried only for the other units, because each such query
    costs as much as starting a process. Without any process, no service can be ready, so the first
    query is skipped.
    """
    end = machine.clock.monotonic() + timeout
    ready: dict[str, Health] = {}
    units: dict[str, Unit] = {}
    names = [service.unit for service in group.services]
    has_processes = any(machine.cgroups.populated(default_path(name)) for name in names)
    try:
        active = machine.systemd.active(names, timeout=timeout) if has_processes else {}
        for service in group.services:
            if service.unit in active:
                state = _check_unit(machine, service, active[service.unit], main_process_only)
                if state.is_ready:
                    ready[service.name] = state
        units_to_query = [service.unit for service in group.services if service.name not in ready]
        if units_to_query:
            units = machine.systemd.units(units_to_query, timeout=end - machine.clock.monotonic())
    except SystemdUnavailable:
        # systemd does not respond while it restarts, but the services are not affected (Pacemaker
        # pull requests 3880 and 3927). So judge them by their cgroups, which remain valid.
        pass
    return [ready.get(service.name)
            or _check_unit(machine, service, units.get(service.unit), main_process_only)
            for service in group.services]


def _check_unit(machine: Machine, service: Service, unit: Unit | None,
                main_process_only: bool) -> Health:
    """Return the state of a service that runs in a unit."""
    # Read the cgroup of an inactive unit too, because KillMode=process leaves processes behind.
    path = default_path(service.unit) if unit is None else unit.control_group \
        or default_path(unit.name)
    processes: list[Process] = []
    for process in map(machine.processes.read, machine.cgroups.processes(path)):
        if process is not None and process.alive:
            if main_process_only and service.helpers and _is_leader(service, process):
                processes = [process]
                break
            processes.append(process)
    active, status = ("unknown", "") if unit is None else (
        unit.active, f"{service.unit} is {unit.active} ({unit.sub})")
    if not processes:
        if active in ("active", "reloading"):
            return Health(service, BROKEN, f"systemd reports {service.unit} as {active}, but it "
                          "has no process", unit)
        if active in ("activating", "deactivating"):
            # The unit is between two automatic restarts, or its stop has not finished.
            phase = STARTING if active == "activating" else STOPPING
            return Health(service, phase, status, unit)
        if unit is not None and unit.load in ("masked", "not-found"):
            return Health(service, DOWN, f"{service.unit} is {unit.load}", unit)
        return Health(service, DOWN, status or "no process is running", unit)
    if active == "deactivating":
        return Health(service, STOPPING, f"{status}: it is being stopped", unit, processes)
    if active in ("activating", "maintenance"):
        return Health(service, STARTING, status, unit, processes)
    if active in ("inactive", "failed") and unit is not None and unit.job:
        # The unit was started after the query to systemd and before its cgroup was read.
        return Health(service, STARTING, f"{status}, and a {unit.job} job is pending", unit,
                      processes)
    if active in ("inactive", "failed"):
        return Health(service, BROKEN, f"{status}, but it still has processes: "
                      f"{_format_processes(processes)}", unit, processes)
    return _check_processes(service, unit, processes)


def _check_direct_services(machine: Machine, group: Group) -> list[Health]:
    """Return the state of directly managed services, trying the recorded processes first."""
    processes: dict[str, list[Process]] = {}
    for service in group.services:
        pid, start_time = group.processes.get(service.name, (0, 0))
        process = machine.processes.read(pid) if pid else None
        if process is not None and process.alive and process.start_time == start_time:
            processes[service.name] = [process]
    unrecorded = [service for service in group.services if service.name not in processes]
    if unrecorded:
        processes.update(find_processes(machine, unrecorded))
    return [_check_direct_service(service, processes[service.name]) for service in group.services]


def _check_direct_service(service: Service, processes: list[Process]) -> Health:
    """Return the state of a directly managed service from its processes."""
    if not processes:
        return Health(service, DOWN, "no process is running")
    if service.helpers and not any(_is_leader(service, process) for process in processes):
        return Health(service, BROKEN, "its main process is dead, but others are still running: "
                      f"{_format_processes(processes)}", None, processes)
    return _check_processes(service, None, processes)


def _check_processes(service: Service, unit: Unit | None, processes: list[Process]) -> Health:
    """Check that the processes belong to the service and are not stopped by a signal."""
    matching = processes
    if service.program:
        matching = [process for process in processes if process.runs(service.program)
                    and (not service.helpers or service.claims(process))]
        if not matching:
            # This also happens for a moment between systemd's fork and exec, so the phase is
            # STARTING rather than BROKEN.
            return Health(service, STARTING, f"{service.program} is not running; the unit runs "
                          f"{_format_processes(processes)} instead", unit, processes)
    if service.leader and not any(process.executable.rpartition("/")[2] == service.leader
                                  for process in matching):
        # systemd does not know the main process, so it still reports the unit as active.
        return Health(service, BROKEN,
                      f"its {service.leader} is dead, but others are still running: "
                      f"{_format_processes(processes)}", unit, processes)
    stopped = [process for process in matching if process.stopped]
    if stopped:
        return Health(service, BROKEN, f"process {stopped[0].pid} is stopped by a signal (state T)",
                      unit, processes)
    return Health(service, READY, "", unit, processes)


def _is_leader(service: Service, process: Process) -> bool:
    """Return True if the process is the main process of a service with helpers."""
    return bool(service.program) and process.runs(service.program) and service.claims(process)


# Sockets

def _check_sockets(machine: Machine, states: list[Health]) -> None:
    """Update the phase of each running service that lacks a socket or does not own it."""
    pipes: dict[str, list[int]] | None = None
    listeners: list[TcpListener] | None = None
    for index, state in enumerate(states):
        if not state.is_ready:
            continue
        expected: list[tuple[str, set[int]]] = []
        if state.service.listens:
            if listeners is None:
                listeners = machine.sockets.listeners()
            cgroup = 0 if state.unit is None else machine.cgroups.cgroup_id(
                state.unit.control_group or default_path(state.unit.name))
            for address in state.service.listens:
                matching = [listener for listener in listeners
                            if listens(listener, address.host, address.port)]
                # A socket that was created in the unit's cgroup belongs to the unit. For any other
                # socket, the open files of the processes are searched below. That is slow, because
                # a JVM has hundreds.
                if not cgroup or all(listener.group != cgroup for listener in matching):
                    expected.append((str(address), {listener.inode for listener in matching}))
        if state.service.pipes:
            if pipes is None:
                pipes = machine.sockets.unix_listeners()
            for path in state.service.pipes:
                expected.append((path, set(_pipe_listeners(pipes, path))))
        if not expected:
            continue
        missing = [name for name, inodes in expected if not inodes]
        if missing:
            states[index] = state._replace(
                phase=STARTING, reason=f"it is not listening on {', '.join(missing)}",
                lacks_listener=True)
            continue
        foreign_sockets = _find_foreign_sockets(machine, state.processes, expected)
        if foreign_sockets and state.unit is None:
            # Only the first process is recorded, but its child may have the socket.
            others = find_processes(machine, [state.service])[state.service.name]
            foreign_sockets = _find_foreign_sockets(machine, [*state.processes, *others], expected)
        if foreign_sockets and not any(map(machine.processes.is_same, state.processes)):
            states[index] = state._replace(phase=STARTING, reason="it exited during the check")
        elif foreign_sockets:
            states[index] = state._replace(
                phase=BROKEN,
                reason=f"another process is listening on {', '.join(foreign_sockets)}")


def _pipe_listeners(pipes: dict[str, list[int]], path: str) -> list[int]:
    """Return the inodes of the unix sockets listening at a path.

    The path is tried with both /run and /var/run, which are the same directory under systemd.
    """
    if path in pipes:
        return pipes[path]
    alias = path[4:] if path.startswith("/var/run/") else "/var" + path
    return pipes.get(alias, []) if path.startswith(("/var/run/", "/run/")) else []


def _find_foreign_sockets(machine: Machine, processes: Sequence[Process],
                          expected: list[tuple[str, set[int]]]) -> list[str]:
    """Return the names of the expected sockets that none of the processes owns."""
    all_inodes = set().union(*(inodes for _, inodes in expected))
    owned: set[int] = set()
    for process in processes:
        owned |= machine.sockets.owned_inodes(process.pid, all_inodes)
        if all(inodes & owned for _, inodes in expected):
            return []
    return [name for name, inodes in expected if not inodes & owned]


def _format_processes(processes: Sequence[Process]) -> str:
    """Format the processes for a message."""
    shown = [f"{process.executable or process.command} ({process.pid})"
             for process in processes[:5]]
    return ", ".join(shown + (["..."] if len(processes) > 5 else []))
