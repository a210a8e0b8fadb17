# SPDX-License-Identifier: GPL-2.0-or-later
"""Stopping a group of services: in reverse order, each within its time, with proof.

* What a signal has stopped is woken first, in the whole group: a frozen server would keep those
  that talk to it from ending, and a frozen worker its master.
* One SIGTERM each, ever. The second one kills a Kopano server in the middle of a database upgrade,
  and so would an agent that was killed at its timeout and is called again; therefore it is written
  down which processes have had theirs.
* SIGKILL to what has not ended when its time is over: Stop._kill_time() decides that. What may
  upgrade or recover a database has no limit of its own, but the whole timeout, less what killing
  and proof need. Only a dead disk ends that sooner (hanging.py).
* Success means that no process lives: none in the units' control groups, none that runs one of the
  programs with the group's configuration, whatever unit, record or pid file says.
* Nothing here reads a configuration or asks whether the stop is allowed. A stop that fails fences
  the node, so it fails only where something lives on.
"""

from __future__ import annotations

from typing import Callable, Sequence

from mailha.agent.declaration import Call
from mailha.agent.output import Output
from mailha.common import errors
from mailha.node.files import FileLock, pack, unpack
from mailha.node.machine import Machine
from mailha.node.processes import Process
from mailha.services import disk_hang, evidence, records
from mailha.services.evidence import DOWN, STARTING, STOPPING, Health
from mailha.services.mailserver import MailServer
from mailha.services.managers import CONT, KILL, TERM, Manager, manager_of
from mailha.services.service import DIRECT, Group, Service

# For each resource, the processes that have had their SIGTERM.
SIGNALLED_DIRECTORY = "/run/mailha/told"

# The part of the timeout for which another start or stop is waited for.
SHARE_OF_LOCK = 0.3
# Seconds for which it is waited for once more, at most, when everything has been stopped.
SECOND_LOCK_TIMEOUT = 30.0

# Promise: a stop answers within its timeout. This part of it is kept for SIGKILL and the proof, and
# these seconds at least and at most.
KILL_SHARE, KILL_LEAST, KILL_MOST = 0.15, 1.0, 15.0
# Seconds for a master (Service.masters) whose workers have all ended. One of Cyrus up to 3.8.4 that
# was stopped with clients that come and go burns a core for ever then, and writes nothing
# (github.com/cyrusimap/cyrus-imapd/issues/5309).
MASTER_TIMEOUT = 5.0
# Seconds that a service has when its own time has passed while others ended, or a disk is dead.
LEAST_TIME = 10.0
# Seconds between two looks for what hangs on a disk. A usual stop is over before the first one.
DISK_PAUSE = 4.0
# Seconds that systemd may leave a stop in its queue before the processes get their SIGTERM from us.
# At the shutdown of the node the order of a unit waits for Pacemaker, which waits for us.
QUEUE_TIMEOUT = 1.0
# Seconds for an answer of systemd, at most; and once it has left a question without one. The group
# may have twenty units, and its processes can get their SIGTERM without it.
SYSTEMD_TIMEOUT, SILENT_TIMEOUT = 5.0, 0.5


def stop(server: MailServer) -> None:
    """Stop every service and prove it. Raises errors.Failed if something lives on."""
    call, machine = server.call, server.machine
    records.want_stop(machine, call.resource)
    held, busy = _lock(call, machine)
    try:
        group = _stop_group(server)
        if busy:
            # A start that has not given way may have launched something since: nothing is proven
            # while it lives.
            held = records.take(machine, call.resource, min(SECOND_LOCK_TIMEOUT, call.left() / 2))
            group = _stop_group(server)
        try:
            disk_hang.silence(call, machine).end()
            server.tidy_up(group)
        except Exception as error:
            # It has been proven that nothing lives, so nothing may make a failure of this stop any
            # more: not even a lack of memory.
            call.log.warning(f"everything has stopped, but not everything is tidy: {error}")
    finally:
        records.forget_stop(machine, call.resource)
        if held is not None:
            held.release()


def _lock(call: Call, machine: Machine) -> tuple[FileLock | None, bool]:
    """Return the lock, None where there is none to be had, and whether another action holds it.

    Without it the stop goes on all the same: mail must stop when Pacemaker says so.
    """
    try:
        return records.take(machine, call.resource, call.left() * SHARE_OF_LOCK), False
    except errors.MailhaError as error:
        call.log.warning(f"{error}; stopping all the same")
        return None, isinstance(error, records.Busy)


def _stop_group(server: MailServer) -> Group:
    """Stop what runs of the group, prove it, and return the group."""
    call, machine = server.call, server.machine
    record = None
    try:
        record = records.read(machine, call.resource)
    except errors.MailhaError as error:
        call.log.warning(str(error))
    group = _group_to_stop(server, record)
    # Before anything is stopped, so that nothing can be started behind our back.
    records.remove_or_warn(call, machine)
    manager = manager_of(machine, group, dict)
    Stop(machine, group, manager, deadline=server.deadline, log=call.log,
         must_go_on=server.must_go_on).run()
    return group


def _group_to_stop(server: MailServer, record: Group | None) -> Group:
    """Return all that start has recorded and all that the parameters name.

    They differ when the parameters were changed in between, or could not be read.
    """
    named = records.without_others(server.call, server.machine, server.group_to_stop())
    if record is None:
        return named
    services = {service.name: service for service in record.services}
    for service in named.services:
        its = services.get(service.name, service)
        # What is searched for depends on what is mounted now. This and how a service stops is not
        # recorded.
        services[service.name] = its._replace(
            search=service.search, stop_timeout=service.stop_timeout, masters=service.masters,
            after=service.after, holds_up=service.holds_up)
    # Without systemd there are processes only, whatever start has found.
    manager = named.manager if not server.machine.systemd.running() else record.manager
    return record._replace(manager=manager, services=list(services.values()))


class Stop:
    """One stop of a group.

    manager: who gives the orders. deadline: of machine.clock, when the stop has to have an answer.
    must_go_on: returns whether a service may use all of that time, although it usually may not.
    """

    def __init__(self, machine: Machine, group: Group, manager: Manager, *,
                 deadline: float, log: Output,
                 must_go_on: Callable[[Health], bool] = lambda state: False) -> None:
        self._machine = machine
        self._group = group
        self._manager = manager
        self._deadline = deadline
        self._log = log
        self._must_go_on = must_go_on
        self._signalled = _Signalled(machine, group.resource)
        self._ordered: dict[str, float] = {}
        self._ending_since: dict[str, float] = {}
        self._alone_since: dict[str, float] = {}
        self._killed: dict[str, float] = {}
        self._systemd_is_silent = False
        self._disks = disk_hang.DiskWatch(machine)
        self._begin = machine.clock.monotonic()
        self._next_look_at_disks = self._begin + DISK_PAUSE
        self._hanging: set[str] = set()

    def run(self) -> None:
        """Stop every service and return when no process of the group lives any more.

        Raises errors.Failed if one lives on at the deadline.
        """
        now = self._machine.clock.monotonic()
        reserve = max(KILL_LEAST, min(KILL_MOST, (self._deadline - now) * KILL_SHARE))
        time_to_end = self._deadline - reserve
        waves = list(reversed(self._group.waves()))
        self._wake_and_unqueue()
        for number, wave in enumerate(waves):
            now = self._machine.clock.monotonic()
            more = number + 1 < len(waves)
            # Leaves that hang must leave the server its time: half of what is left, each wave.
            end = now + max(0.0, time_to_end - now) * (0.5 if more else 1.0)
            self._end_wave(wave, end, end + reserve / 2 if more else self._deadline)
        self._prove()
        self._signalled.forget()

    def _wake_and_unqueue(self) -> None:
        """Wake what is stopped by a signal, and stop units that have no process and are not down.

        The latter takes orders to start, which a start that was killed has left, out of systemd's
        queue; the guard would not let them come to anything, but it may be taken off by then.
        """
        for state in self._look_everywhere(list(self._group.services)):
            self._wake(state)
            if state.empty or state.unit is not None and not state.processes \
                    and state.unit.job in ("start", "restart"):
                self._order(state.service)

    def _end_wave(self, wave: list[Service], end: float, give_up: float) -> None:
        """Let the services of one wave end, and kill each whose time is over.

        end: when it is over for all of them. give_up: when not even the killed are waited for.
        """
        begin = self._machine.clock.monotonic()
        has_waited = False
        while True:
            left = self._living(wave)
            now = self._machine.clock.monotonic()
            if not left or has_waited and now >= give_up:
                return
            if now >= self._next_look_at_disks:
                self._end_what_hangs()
            for state in left:
                if state.service.name in self._ending_since \
                        and now >= self._kill_time(state, end, now):
                    self._kill(state)
                else:
                    self._ending_since.setdefault(state.service.name, now)
                    self._request_end(state)
            # Not beyond the end of the wave, and not long once everything has been killed.
            self._machine.clock.sleep(min(evidence.pause(now - begin),
                                          max(0.05, end - now) if now < end else 0.25))
            has_waited = True

    def _end_what_hangs(self) -> None:
        """Kill services that hang on a dead disk. Raises errors.Failed if that has not helped."""
        left = self._living(list(self._group.services))
        killed, self._hanging = self._hanging, self._disks.hanging(left)
        self._next_look_at_disks = self._machine.clock.monotonic() + DISK_PAUSE
        stuck = [state for state in left if state.service.name in self._hanging]
        if any(state.service.name in killed for state in stuck):
            raise _still_alive(stuck, hangs=True)
        for state in stuck:
            self._kill(state)

    def _kill_time(self, state: Health, end: float, now: float) -> float:
        """Return when a service that was ordered to end is killed.

        That is at the end of its wave (see run()), or before that when its own time is over, or
        when it has nothing left to do: a master without workers. Of Kopano, with 600 s for a stop,
        the spooler after 75 s, the server 65 s after the beginning of the stop or 10 s after the
        spooler, and after 525 s while it upgrades its database.
        """
        service = state.service
        own = service.time_to_end()
        if self._disks.is_given_up:
            own = min(own, LEAST_TIME)
        if own and not self._must_go_on(state):
            told = self._ending_since[service.name]
            end = min(end, max(self._begin + own, told + LEAST_TIME) if service.holds_up
                      else told + own)
        programs = [process.executable.rpartition("/")[2] for process in state.processes]
        if len(programs) == 1 and programs[0] in service.masters:
            return min(end, self._alone_since.setdefault(service.name, now) + MASTER_TIMEOUT)
        self._alone_since.pop(service.name, None)
        return end

    def _request_end(self, state: Health) -> None:
        """Order a service to end, once."""
        service, now = state.service, self._machine.clock.monotonic()
        if state.phase != DOWN:
            if service.name not in self._ordered:
                self._ordered[service.name] = now
                self._log.info(f"stopping {service.name}")
                self._order(service)
            elif self._is_queued(state) and now >= self._ordered[service.name] + QUEUE_TIMEOUT:
                for process in state.processes:
                    self._terminate(process)
        for process in self._outside(state):
            self._terminate(process)
        self._wake(state)

    def _wake(self, state: Health) -> None:
        """Let the processes go on that a signal has stopped."""
        for process in state.processes:
            if process.stopped:
                self._signal(process, CONT)

    def _order(self, service: Service) -> None:
        """Order systemd to stop the unit; where that fails, send SIGTERM to its processes."""
        try:
            self._manager.stop(service, self._systemd_timeout())
        except errors.MailhaError as error:
            self._log.warning(f"systemd does not stop {service.unit}: {error.reason}; its "
                              "processes are told directly")
            for state in self._look([service]):
                for process in state.processes:
                    self._terminate(process)

    def _is_queued(self, state: Health) -> bool:
        """Return whether systemd has not begun to stop the unit."""
        if state.phase == STOPPING:
            return False
        try:
            return self._manager.pending(state.service, self._systemd_timeout()) == "waiting"
        except errors.MailhaError:
            return False

    def _outside(self, state: Health) -> Sequence[Process]:
        """Return the processes that no order to systemd reaches.

        Directly managed ones; those outside of their unit; and those that a unit with
        KillMode=process leaves behind.
        """
        if self._group.manager == DIRECT:
            return state.processes
        left_behind = state.unit is not None and state.unit.active in ("inactive", "failed")
        return [process for process in state.processes
                if left_behind or not self._is_in_unit(process, state)]

    def _is_in_unit(self, process: Process, state: Health) -> bool:
        """Return whether a process belongs to the control group of the service's unit."""
        unit = state.service.unit if state.unit is None else state.unit.name
        return unit in process.cgroup().split("/")

    def _terminate(self, process: Process) -> None:
        """Send SIGTERM unless the process has had it in this boot."""
        if self._signalled.has(process):
            return
        self._signalled.add(process)
        self._signal(process, TERM)

    def _signal(self, process: Process, number: int) -> None:
        try:
            self._machine.processes.signal(process, number)
        except errors.MailhaError as error:
            self._log.warning(error.reason)

    def _kill(self, state: Health) -> None:
        """Kill what lives of a service.

        Nothing but the services' own units and programs: never the database.
        """
        if state.service.name not in self._killed:
            self._killed[state.service.name] = self._machine.clock.monotonic()
            self._log.warning(f"{state.service.name} has not ended in time and is killed: "
                              f"{_names(state.processes) or state.reason}")
        if state.phase != DOWN:
            try:
                self._manager.kill(state.service, self._systemd_timeout())
            except errors.MailhaError:
                pass
        for process in state.processes:
            self._signal(process, KILL)

    def _prove(self) -> None:
        """Raise errors.Failed unless nothing of the whole group lives."""
        left = self._living(list(self._group.services))
        if left:
            raise _still_alive(left, hangs=any(process.state == "D" for state in left
                                               for process in state.processes))
        for state in self._look(list(self._group.services)):
            if state.unit is not None and state.unit.active == "failed":
                self._manager.forget_failure(state.service, self._systemd_timeout())

    def _living(self, services: list[Service]) -> list[Health]:
        """Return what is found of all services that are not down."""
        return [state for state in self._look_everywhere(services)
                if state.processes or state.phase in (STARTING, STOPPING)]

    def _look_everywhere(self, services: list[Service]) -> list[Health]:
        """Return what is found of services, with their processes outside their units."""
        seen = self._look(services)
        outside = evidence.find_processes(self._machine, services, tools=True)
        for number, state in enumerate(seen):
            known = {process.pid for process in state.processes}
            seen[number] = state._replace(processes=[*state.processes, *(
                each for each in outside[state.service.name] if each.pid not in known)])
        return seen

    def _look(self, services: list[Service]) -> list[Health]:
        """Return what is found of services in their units, or of directly managed ones."""
        part = self._group._replace(services=services, processes=self._manager.processes())
        seen = evidence.look(self._machine, part, timeout=self._systemd_timeout(), sockets=False)
        self._systemd_is_silent = all(state.unit is None for state in seen)
        return seen

    def _systemd_timeout(self) -> float:
        """Return how many seconds systemd may take for one answer."""
        left = self._deadline - self._machine.clock.monotonic()
        longest = SILENT_TIMEOUT if self._systemd_is_silent else SYSTEMD_TIMEOUT
        return max(0.5, min(longest, left / 5))


class _Signalled:
    """Which processes have had their SIGTERM in this boot, also from an agent that was killed."""

    def __init__(self, machine: Machine, resource: str) -> None:
        self._files = machine.files
        self._path = f"{SIGNALLED_DIRECTORY}/{resource}"
        self._processes: set[tuple[int, int]] = set()
        try:
            lines = unpack(self._files.read(self._path), end=False)
            self._processes = {(int(pid), int(start)) for pid, start in map(str.split, lines)}
        except (OSError, ValueError, errors.MailhaError):
            # Without the record a process might get two; a stop must not fail for that.
            pass

    def has(self, process: Process) -> bool:
        """Return whether the process has had its SIGTERM."""
        return (process.pid, process.start_time) in self._processes

    def add(self, process: Process) -> None:
        """Write down that the process gets its SIGTERM now."""
        self._processes.add((process.pid, process.start_time))
        lines = [f"{pid} {start}" for pid, start in self._processes]
        try:
            self._files.make_directory(SIGNALLED_DIRECTORY, 0o755)
            self._files.write_atomic(self._path, pack(lines, end=False))
        except errors.MailhaError:
            pass

    def forget(self) -> None:
        """Remove the record: all of them are dead."""
        try:
            self._files.remove(self._path)
        except errors.MailhaError:
            pass


def _still_alive(left: list[Health], *, hangs: bool) -> errors.Failed:
    """Return the failure of a stop. hangs: whether a process waits in the kernel."""
    return errors.Failed(
        "still alive: " + "; ".join(f"{state.service.name}: "
                                    f"{_names(state.processes) or state.reason}" for state in left),
        remedy="it hangs in the kernel (state D), usually on a dead disk; the node has to be fenced"
        if hangs else "see its log; the node has to be fenced")


def _names(processes: Sequence[Process]) -> str:
    """Return the processes for a message."""
    return ", ".join(f"{process.executable or process.command} ({process.pid}, state "
                     f"{process.state})" for process in processes[:6])
