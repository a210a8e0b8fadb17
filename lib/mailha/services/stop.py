# SPDX-License-Identifier: GPL-2.0-or-later
"""Stop a group of services in reverse order, each within its timeout, and verify the result.

* First, every process in the group that a signal has stopped gets SIGCONT. A frozen server would
  keep its clients from exiting, and a frozen worker would keep its master from exiting.
* Each process gets only one SIGTERM. A second one kills a Kopano server in the middle of a database
  upgrade. The signalled processes are recorded in a file, because the agent may be killed at its
  timeout and called again.
* A service that has not exited in time gets SIGKILL; see Stop._kill_time(). A service that may
  upgrade or recover a database is allowed the whole timeout, less the time for SIGKILL and
  verification. Only a dead disk shortens that time (disk_hang.py).
* Success means that no process is left: none in the units' cgroups, and none running one of the
  programs with the group's configuration. Unit states and files in /run are not taken as proof.
* Tools that an MTA or cron keeps starting do not hold up the stop; see tools.py.
* The stop reads no configuration and has no preconditions. A failed stop fences the node, so it
  fails only if a process is still running.
"""

from __future__ import annotations

from typing import Callable, Sequence

from mailha.agent.declaration import Call
from mailha.agent.output import Output
from mailha.common import errors
from mailha.node import deliveries
from mailha.node.files import FileLock, pack, unpack
from mailha.node.machine import Machine
from mailha.node.processes import Process
from mailha.services import disk_hang, health, partial, records, silence
from mailha.services.health import DOWN, STARTING, STOPPING, Health
from mailha.services.mailserver import MailServer
from mailha.services.managers import CONT, TERM, Manager, manager_of
from mailha.services.service import DIRECT, Group, Service
from mailha.services.tools import Tools, pids

# Holds a file for each resource, listing the processes that have received SIGTERM.
SIGNALLED_DIRECTORY = "/run/mailha/told"

# The fraction of the remaining time to spend waiting for another start or stop to finish.
SHARE_OF_LOCK = 0.3
# Timeout for the second attempt to take the lock, after all services have stopped, in seconds.
SECOND_LOCK_TIMEOUT = 30.0

# Guarantee: a stop returns within its timeout. This fraction of the timeout is reserved for SIGKILL
# and verification.
KILL_SHARE = 0.15
# The minimum and the maximum of that reserve, in seconds.
MIN_KILL_RESERVE, MAX_KILL_RESERVE = 1.0, 15.0
# Seconds for a master (Service.masters) to exit after its last worker. Up to Cyrus 3.8.4, the
# master can spin for ever at that point, without writing, if clients connected during the stop
# (github.com/cyrusimap/cyrus-imapd/issues/5309).
MASTER_TIMEOUT = 5.0
# The seconds between SIGTERM and SIGKILL in two cases: a service's timeout has expired while other
# services were stopping (Service.blocks_others), or a disk is dead.
MIN_STOP_TIMEOUT = 10.0
# Seconds between two checks for a hung disk. A normal stop finishes before the first check.
DISK_CHECK_INTERVAL = 4.0
# Seconds that a stop job may stay queued in systemd before the agent sends SIGTERM itself. During a
# shutdown of the node, the job waits for Pacemaker and Pacemaker waits for the agent, so the job
# would never run.
QUEUE_TIMEOUT = 1.0
# The timeout for a query to systemd, in seconds.
SYSTEMD_TIMEOUT = 5.0
# Replaces SYSTEMD_TIMEOUT after a query has timed out. Waiting in full for each of twenty units
# would use up the stop's time, and the agent can send SIGTERM without systemd.
UNRESPONSIVE_TIMEOUT = 0.5
# Seconds between two checks, for each process that is left. Reading a thousand IMAP processes
# without a pause would take the CPU that they need to exit.
PAUSE_PER_PROCESS = 0.0005


def stop(server: MailServer) -> None:
    """Stop every service and verify the result. Raises errors.Failed if a process is left."""
    call, machine = server.call, server.machine
    records.request_stop(machine, call.resource)
    lock, lock_is_busy = _lock(call, machine)
    try:
        group = _stop_group(server)
        if lock_is_busy:
            # A start that has not aborted may have launched more services. Wait until it has
            # finished, then stop again.
            lock = records.lock(machine, call.resource,
                                min(SECOND_LOCK_TIMEOUT, call.time_left() / 2))
            group = _stop_group(server)
        try:
            partial.forget(call, machine)
            disk_hang.unresponsive_timer(call, machine).reset()
            silence.forget(call, machine)
            server.clean_up(group)
        except Exception as error:
            # No process is left, so this stop must not fail, not even on a MemoryError.
            call.log.warning(f"all services have stopped, but the cleanup failed: {error}")
    finally:
        records.clear_stop_request(machine, call.resource)
        if lock is not None:
            lock.release()


def _lock(call: Call, machine: Machine) -> tuple[FileLock | None, bool]:
    """Return the lock (or None), and a flag that is True if another action holds it.

    The stop proceeds even without the lock, because the mail service must stop when Pacemaker
    requests it.
    """
    try:
        return records.lock(machine, call.resource, call.time_left() * SHARE_OF_LOCK), False
    except errors.MailhaError as error:
        call.log.warning(f"{error}; stopping anyway")
        return None, isinstance(error, records.Busy)


def _stop_group(server: MailServer) -> Group:
    """Stop the running services, verify that they have stopped, and return the group."""
    call, machine = server.call, server.machine
    record = None
    try:
        record = records.read(machine, call.resource)
    except errors.MailhaError as error:
        call.log.warning(str(error))
    group = _group_to_stop(server, record)
    # Remove the record from /run first. Without it, the drop-ins that guard the units block any
    # start during the stop.
    records.remove_or_warn(call, machine)
    manager = manager_of(machine, group, dict)
    Stop(machine, group, manager, deadline=server.deadline, log=call.log,
         must_not_interrupt=server.must_not_interrupt, while_stopping=server.while_stopping).run()
    return group


def _group_to_stop(server: MailServer, record: Group | None) -> Group:
    """Return the services that the start recorded, merged with those that the parameters specify.

    The two differ if the parameters have changed since the start, or could not be read.
    """
    configured = records.without_others(server.call, server.machine, server.group_to_stop())
    if record is None:
        return configured
    services = {service.name: service for service in record.services}
    for service in configured.services:
        recorded = services.get(service.name, service)
        # These fields are not in the record: the stop settings, and the programs to search for,
        # which depend on what is mounted now.
        services[service.name] = recorded._replace(
            search=service.search, stop_timeout=service.stop_timeout, masters=service.masters,
            after=service.after, blocks_others=service.blocks_others,
            clean_signal=service.clean_signal, delivery_socket=service.delivery_socket)
    # If systemd is not running now, the recorded manager cannot be used.
    manager = configured.manager if not server.machine.systemd.running() else record.manager
    return record._replace(manager=manager, services=list(services.values()))


class Stop:
    """Carries out one stop of a group.

    manager: stops the units.
    deadline: when the stop must return, according to machine.clock.
    must_not_interrupt: returns True if a service may exceed its stop timeout, up to the deadline.
    while_stopping: see MailServer.
    """

    def __init__(self, machine: Machine, group: Group, manager: Manager, *,
                 deadline: float, log: Output,
                 must_not_interrupt: Callable[[Health], bool] = lambda state: False,
                 while_stopping: Callable[[Health], None] = lambda state: None) -> None:
        self._machine = machine
        self._group = group
        self._manager = manager
        self._deadline = deadline
        self._log = log
        self._must_not_interrupt = must_not_interrupt
        self._while_stopping = while_stopping
        self._signalled = _Signalled(machine, group.resource)
        self._tools = Tools(machine, group.manager, log)
        self._requested_at: dict[str, float] = {}
        self._stopping_since: dict[str, float] = {}
        self._only_master_since: dict[str, float] = {}
        self._killed_at: dict[str, float] = {}
        self._systemd_unresponsive = False
        self._disks = disk_hang.DiskWatch(machine)
        self._begin = machine.clock.monotonic()
        self._next_disk_check = self._begin + DISK_CHECK_INTERVAL
        self._hanging: set[str] = set()

    def run(self) -> None:
        """Stop every service, and return when no process of the group is left.

        Raises errors.Failed if a process is still running at the deadline.
        """
        now = self._machine.clock.monotonic()
        reserve = max(MIN_KILL_RESERVE, min(MAX_KILL_RESERVE, (self._deadline - now) * KILL_SHARE))
        kill_deadline = self._deadline - reserve
        waves = list(reversed(self._group.waves()))
        self._resume_and_unqueue()
        for number, wave in enumerate(waves):
            now = self._machine.clock.monotonic()
            more_waves = number + 1 < len(waves)
            # Each wave gets half of the remaining time, so that hung clients leave time for the
            # server.
            end = now + max(0.0, kill_deadline - now) * (0.5 if more_waves else 1.0)
            self._stop_wave(wave, end, end + reserve / 2 if more_waves else self._deadline)
        self._verify_stopped()
        self._signalled.forget()

    def _resume_and_unqueue(self) -> None:
        """Resume frozen processes, and stop units without a process that are active or queued.

        Stopping such a unit removes a start job that a killed start action has left in systemd's
        queue. The unit's guard would block that job, but the guard may be gone when the job runs.
        """
        for state in self._read_health_with_strays(list(self._group.services)):
            self._resume(state)
            if state.empty or state.unit is not None and not state.processes \
                    and state.unit.job in ("start", "restart"):
                self._stop_unit(state.service)

    def _stop_wave(self, wave: list[Service], wave_end: float, give_up_at: float) -> None:
        """Stop one wave (services that do not depend on each other), killing any that is too slow.

        wave_end: when to kill all remaining services.
        give_up_at: when to stop waiting for killed processes.
        """
        self._prepare_tools(wave, wave_end)
        begin = self._machine.clock.monotonic()
        has_waited = False
        while True:
            running = self._running(wave)
            now = self._machine.clock.monotonic()
            if not running or has_waited and now >= give_up_at:
                return
            if now >= self._next_disk_check:
                self._kill_hung()
            for state in running:
                if state.service.name in self._stopping_since \
                        and now >= self._kill_time(state, wave_end, now):
                    self._kill(state)
                else:
                    self._stopping_since.setdefault(state.service.name, now)
                    self._request_stop(state)
                    self._while_stopping(state)
                    self._tools.kill_late_deliveries(state)
            count = sum(len(state.processes) for state in running)
            pause = max(health.poll_interval(now - begin), min(1.0, count * PAUSE_PER_PROCESS))
            # Do not sleep past the end of the wave, and sleep only briefly after SIGKILL.
            self._machine.clock.sleep(min(pause,
                                          max(0.05, wave_end - now) if now < wave_end else 0.25))
            has_waited = True

    def _prepare_tools(self, wave: list[Service], wave_end: float) -> None:
        """Ask the tools to exit, which may hold a lock of a service. Let the deliveries finish."""
        services = [service for service in wave if service.tools]
        for state in self._read_health(services) if services else ():
            running = self._tools.find(state)
            for process in running:
                if not deliveries.is_delivery(self._machine, process):
                    self._terminate(process)
            self._resume(state._replace(processes=running))
            now = self._machine.clock.monotonic()
            self._tools.drain(state, now + (wave_end - now) / 4)

    def _kill_hung(self) -> None:
        """Kill services that hang on a dead disk. Raises errors.Failed if that has not helped."""
        running = self._running(list(self._group.services))
        already_killed, self._hanging = self._hanging, self._disks.hung_services(running)
        self._next_disk_check = self._machine.clock.monotonic() + DISK_CHECK_INTERVAL
        stuck = [state for state in running if state.service.name in self._hanging]
        if any(state.service.name in already_killed for state in stuck):
            raise _still_running_error(stuck, hangs=True)
        for state in stuck:
            self._kill(state)

    def _kill_time(self, state: Health, kill_at: float, now: float) -> float:
        """Return when to kill a service that has been asked to stop.

        This is `kill_at`, the end of its wave (see run()). It is earlier if the service's own
        timeout expires, or if only its master process is left.

        For example, take Kopano with a stop action of 600 s. The spooler is killed after its own
        timeout of 75 s. The server is killed 65 s after the stop began, or 10 s after the spooler,
        whichever is later. During a database upgrade the server is killed only after 525 s.
        """
        service = state.service
        limit = service.effective_stop_timeout()
        if self._disks.timed_out:
            limit = min(limit, MIN_STOP_TIMEOUT)
        if limit and not self._must_not_interrupt(state):
            signalled_at = self._stopping_since[service.name]
            kill_at = min(kill_at, max(self._begin + limit, signalled_at + MIN_STOP_TIMEOUT)
                          if service.blocks_others
                          else signalled_at + limit)
        programs = [process.executable.rpartition("/")[2] for process in state.processes]
        if len(programs) == 1 and programs[0] in service.masters:
            return min(kill_at, self._only_master_since.setdefault(service.name, now)
                       + MASTER_TIMEOUT)
        self._only_master_since.pop(service.name, None)
        return kill_at

    def _request_stop(self, state: Health) -> None:
        """Ask a service to stop. Repeated calls do not send a second request."""
        service, now = state.service, self._machine.clock.monotonic()
        if state.phase != DOWN:
            if service.name not in self._requested_at:
                self._requested_at[service.name] = now
                self._log.info(f"stopping {service.name}")
                self._stop_unit(service)
            elif self._is_queued(state) and now >= self._requested_at[service.name] + QUEUE_TIMEOUT:
                self._terminate_except_deliveries(state, state.processes)
        self._terminate_except_deliveries(state, self._processes_to_signal(state))
        self._resume(state)

    def _terminate_except_deliveries(self, state: Health, processes: Sequence[Process]) -> None:
        for process in processes:
            if not self._tools.is_delivery(state, process):
                self._terminate(process)

    def _resume(self, state: Health) -> None:
        """Send SIGCONT to the processes that a signal has stopped."""
        for process in state.processes:
            if process.stopped:
                self._signal(process, CONT)

    def _stop_unit(self, service: Service) -> None:
        """Queue the stop of the unit. If that fails, send SIGTERM to its processes."""
        try:
            self._manager.stop(service, self._systemd_timeout())
        except errors.MailhaError as error:
            self._log.warning(f"systemd cannot stop {service.unit}: {error.reason}; sending "
                              "SIGTERM to its processes")
            for state in self._read_health([service]):
                for process in state.processes:
                    self._terminate(process)

    def _is_queued(self, state: Health) -> bool:
        """Return True if systemd has not begun to stop the unit."""
        if state.phase == STOPPING:
            return False
        try:
            return self._manager.pending(state.service, self._systemd_timeout()) == "waiting"
        except errors.MailhaError:
            return False

    def _processes_to_signal(self, state: Health) -> Sequence[Process]:
        """Return the processes that systemd will not stop.

        These are directly managed processes, processes outside their unit, and processes that a
        unit with KillMode=process leaves behind.
        """
        if self._group.manager == DIRECT:
            return state.processes
        left_behind = state.unit is not None and state.unit.active in ("inactive", "failed")
        return [process for process in state.processes
                if left_behind or not self._is_in_unit(process, state)]

    def _is_in_unit(self, process: Process, state: Health) -> bool:
        """Return True if the process is in the cgroup of the service's unit."""
        unit = state.service.unit if state.unit is None else state.unit.name
        return unit in process.cgroup().split("/")

    def _terminate(self, process: Process) -> None:
        """Send SIGTERM unless the process has already received it."""
        if self._signalled.has(process):
            return
        self._signalled.add(process)
        self._signal(process, TERM)

    def _signal(self, process: Process, signal_number: int) -> None:
        try:
            self._machine.processes.signal(process, signal_number)
        except errors.MailhaError as error:
            self._log.warning(error.reason)

    def _kill(self, state: Health) -> None:
        """Kill the remaining processes of a service.

        Only the service's own unit and programs are killed, never the database that it uses.
        """
        if state.service.name not in self._killed_at:
            self._killed_at[state.service.name] = self._machine.clock.monotonic()
            self._log.warning(f"{state.service.name} did not stop in time; sending SIGKILL: "
                              f"{_format_processes(state.processes) or state.reason}")
        if state.phase != DOWN:
            try:
                self._manager.kill(state.service, self._systemd_timeout())
            except errors.MailhaError:
                pass
        for process in state.processes:
            try:
                deliveries.kill(self._machine, process)
            except errors.MailhaError as error:
                self._log.warning(error.reason)

    def _verify_stopped(self) -> None:
        """Raise errors.Failed if any process of the group is still running."""
        states = self._read_health_with_strays(list(self._group.services))
        running = list(filter(_is_running, states))
        if running:
            raise _still_running_error(running, hangs=any(process.state == "D" for state in running
                                                          for process in state.processes))
        for state in states:
            if state.unit is not None and state.unit.active == "failed":
                self._manager.forget_failure(state.service, self._systemd_timeout())

    def _running(self, services: list[Service]) -> list[Health]:
        """Return the states of the services that are not down."""
        return list(filter(_is_running, self._read_health_with_strays(services)))

    def _read_health_with_strays(self, services: list[Service]) -> list[Health]:
        """Return the states of the services, including their processes outside their units."""
        states = self._read_health(services)
        # With several services, a program of one may be running in the unit of another.
        known = pids(states[0].processes) if len(states) == 1 else set()
        outside = health.find_processes(self._machine, services, tools=True, skipped=known)
        for number, state in enumerate(states):
            unit_pids = pids(state.processes)
            strays = [process for process in outside[state.service.name]
                      if process.pid not in unit_pids]
            states[number] = state._replace(processes=self._tools.processes_to_end(state, strays))
        return states

    def _read_health(self, services: list[Service]) -> list[Health]:
        """Return the states of the services, without processes outside their units."""
        part = self._group._replace(services=services, processes=self._manager.processes())
        states = health.read_states(self._machine, part, timeout=self._systemd_timeout(),
                                    sockets=False)
        self._systemd_unresponsive = all(state.unit is None for state in states)
        return states

    def _systemd_timeout(self) -> float:
        """Return the timeout for one query to systemd, in seconds."""
        left = self._deadline - self._machine.clock.monotonic()
        max_timeout = UNRESPONSIVE_TIMEOUT if self._systemd_unresponsive else SYSTEMD_TIMEOUT
        return max(0.5, min(max_timeout, left / 5))


class _Signalled:
    """The processes that have received SIGTERM, from this agent or an earlier, killed one."""

    def __init__(self, machine: Machine, resource: str) -> None:
        self._files = machine.files
        self._path = f"{SIGNALLED_DIRECTORY}/{resource}"
        self._processes: set[tuple[int, int]] = set()
        try:
            lines = unpack(self._files.read(self._path), end=False)
            self._processes = {(int(pid), int(start)) for pid, start in map(str.split, lines)}
        except (OSError, ValueError, errors.MailhaError):
            # Without the file a process might get a second SIGTERM, but the stop must not fail.
            pass

    def has(self, process: Process) -> bool:
        """Return True if the process has received SIGTERM."""
        return (process.pid, process.start_time) in self._processes

    def add(self, process: Process) -> None:
        """Record that the process is about to receive SIGTERM."""
        self._processes.add((process.pid, process.start_time))
        lines = [f"{pid} {start}" for pid, start in self._processes]
        try:
            self._files.make_directory(SIGNALLED_DIRECTORY, 0o755)
            self._files.write_atomic(self._path, pack(lines, end=False))
        except errors.MailhaError:
            pass

    def forget(self) -> None:
        """Remove the file, because all processes have exited."""
        try:
            self._files.remove(self._path)
        except errors.MailhaError:
            pass


def _is_running(state: Health) -> bool:
    return bool(state.processes) or state.phase in (STARTING, STOPPING)


def _still_running_error(running: list[Health], *, hangs: bool) -> errors.Failed:
    """Return the error for a failed stop. `hangs` is True if a process is in state D."""
    return errors.Failed(
        "still running: " + "; ".join(
            f"{state.service.name}: {_format_processes(state.processes) or state.reason}"
            for state in running),
        remedy="it hangs in the kernel (state D), usually on a dead disk; the node must be fenced"
        if hangs else "see its log; the node must be fenced")


def _format_processes(processes: Sequence[Process]) -> str:
    """Format the processes for a message."""
    return ", ".join(f"{process.executable or process.command} ({process.pid}, state "
                     f"{process.state})" for process in processes[:6])
