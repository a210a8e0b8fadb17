# SPDX-License-Identifier: GPL-2.0-or-later
"""Launch the services of a group, and wait until each one is ready.

Services start in dependency order, independent ones in parallel. A service is ready when its
processes are running, its sockets are listening, and it sends a valid banner. The exit code of the
launch is ignored: kopano-server reports success while it is still waiting for its database, and
kopano-dagent reports success even if it could not bind its address and has exited.

On the last node, a service that fails or is slow holds up only those that need it (partial.py).
"""

from __future__ import annotations

import functools
import itertools
import math
from typing import Callable, Iterable

from mailha.agent.output import Output
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.services import banners, health, records
from mailha.services.health import BROKEN, DOWN, STOPPING, Health
from mailha.services.managers import CONT, KILL, TERM, Manager
from mailha.services.partial import Exited, Shortfall
from mailha.services.service import Group, Service

# Timeout for one banner check, in seconds. It is short and the check is repeated, so that the start
# soon notices if another service dies in the meantime.
BANNER_TIMEOUT = 2.0
# For a service that is slow under load, the timeout grows to this fraction of the time waited, up
# to MAX_BANNER_TIMEOUT seconds.
SHARE_OF_BANNER, MAX_BANNER_TIMEOUT = 0.25, 25.0
# Seconds after which the log reports which services are not ready yet.
LOG_AFTER = 10.0
# Seconds for which a pid file may be empty during a start. Services write it immediately.
EMPTY_PID_FILE_TIMEOUT = 30.0
# Timeout for a query to systemd after the deadline, in seconds. It is short, because the failure
# must still be reported in time.
LAST_SYSTEMD_TIMEOUT = 0.5
# The fraction of the remaining time that optional services may take.
SHARE_OF_OPTIONAL = 0.25
# Guarantee: on the last node, a slow service delays those that do not need it by at most this many
# seconds.
PATIENCE = 120.0
# The same for a service that starts after a missing one. It may be a proxy, which cannot get ready.
SHORT_PATIENCE = 10.0
# The time between SIGTERM and SIGKILL for a process outside its unit is this fraction of the
# remaining time, but at most OUTSIDE_UNIT_TIMEOUT seconds.
SHARE_OF_OUTSIDE_UNIT = 0.25
OUTSIDE_UNIT_TIMEOUT = 30.0


def _is_empty(machine: Machine, path: str) -> bool:
    """Return True if the path is an empty file in /run.

    Files elsewhere are not read, because they might be on a hung disk.
    """
    try:
        return path.startswith("/run/") and machine.files.read(path) == b""
    except (OSError, errors.Failed):
        return False


class Launcher:
    """Carries out one start of a group.

    manager: launches the services.
    deadline: when the start must return, according to machine.clock.
    explain: returns the last log line of a dead service or "", or raises a more specific error.
    check_ready: raises errors.Failed while a service is not ready. It is passed a timeout in
        seconds. The default checks the banner.
    full_disk: returns an error if a data disk is full.
    shortfall: the services to go on without. It is offered each required service that fails.
    holds_up_mta: True if the MTA is a later resource. On the last node, it then waits for a slow
        service only while is_recovering() returns True.
    failed: the services that it has taken. They may have processes left, which the caller stops.
    """

    def __init__(self, machine: Machine, group: Group, manager: Manager, *,
                 deadline: float, log: Output, explain: Callable[[Service], str],
                 check_ready: Callable[[Service, float], None] | None = None,
                 full_disk: Callable[[], errors.Degraded | None] = lambda: None,
                 shortfall: Shortfall | None = None, holds_up_mta: bool = False,
                 is_recovering: Callable[[], bool] = lambda: False) -> None:
        self._machine = machine
        self._group = group
        self._manager = manager
        self._begin = machine.clock.monotonic()
        self._deadline = deadline
        self._log = log
        self._explain = explain
        self._check_ready = check_ready or functools.partial(banners.check, machine)
        self._full_disk = full_disk
        self._shortfall = shortfall
        self._holds_up_mta = holds_up_mta
        self._is_recovering = is_recovering
        self._missing = {} if shortfall is None else shortfall.missing
        self.failed: set[str] = set()
        self._postponed: set[str] = set()
        self._launched: set[str] = set()
        self._ready: set[str] = set()
        self._given_up: set[str] = set()
        self._waiting_for_space: set[str] = set()
        self._last_reason: dict[str, str] = {}
        self._seen_empty: set[str] = set()
        self._seen_active: set[str] = set()
        self._pid_file_empty_since: dict[str, float] = {}
        self._kill_times: dict[tuple[int, int], float] = {}

    def run(self) -> None:
        """Start the services that are not running, and return when the whole group is ready.

        Running services are left alone, so a partly started group is completed. An optional service
        that fails to start causes only a warning.

        Raises errors.Failed for the first service that fails, errors.ActionTimedOut if services are
        not ready at the deadline, or errors.NotAllowedHere.
        """
        try:
            waves = self._group.waves()
            for wave in waves:
                holds_up_others = (wave is not waves[-1] or self._postponed or self._missing
                                   or self._holds_up_mta)
                self._start(wave, PATIENCE if holds_up_others else math.inf)
            if self._postponed:
                self._start_postponed(waves)
            self._require_still_running()
            if self._shortfall is not None:
                self.failed.update(self._shortfall.add_dependents(itertools.chain(*waves)))
        except errors.MailhaError:
            self._manager.abandon(LAST_SYSTEMD_TIMEOUT)
            raise

    def go_on_without_late(self, error: errors.ActionTimedOut) -> bool:
        """After a timeout, offer the unready services to the shortfall. Return False if in vain."""
        self._postponed.clear()
        late = self._pending(itertools.chain(*self._group.waves()))
        if self._shortfall is None \
                or not self._shortfall.is_last_node([service.name for service in late]):
            return False
        for service in late:
            self._shortfall.add(service, self._last_reason.get(service.name, error.reason))
        return True

    def _start_postponed(self, waves: list[list[Service]]) -> None:
        """Wait for the slow services, or leave them to the monitor.

        The monitor takes over if a service is missing anyway, or if the MTA is waiting.
        """
        self._postponed.clear()
        releases_mta = self._holds_up_mta and not self._is_recovering()
        if self._missing or releases_mta:
            self._deadline = self._machine.clock.monotonic()
        for wave in waves:
            self._start(wave, math.inf)

    def _pending(self, services: Iterable[Service]) -> list[Service]:
        """Return the services that are neither ready nor set aside."""
        settled = {*self._ready, *self._given_up, *self._missing, *self._postponed}
        return [service for service in services if service.name not in settled]

    def _set_aside_dependents(self, wave: list[Service]) -> None:
        """Do not launch a service before those that it needs."""
        if self._shortfall is not None:
            self._shortfall.add_dependents(self._pending(wave))
        for service in self._pending(wave):
            if slow := self._postponed.intersection(service.needs):
                self._postponed.add(service.name)
                self._last_reason[service.name] = f"it needs {min(slow)}"

    def _start(self, wave: list[Service], patience: float) -> None:
        """Start one wave (services that do not depend on each other), and wait for all of it.

        patience: the seconds after which the last node goes on with the next wave.
        """
        self._set_aside_dependents(wave)
        begin = self._machine.clock.monotonic()
        postpone_at = begin + patience
        if patience < math.inf:
            postpone_at = min(postpone_at, (begin + self._deadline) / 2)
        optional_deadline = begin + (self._deadline - begin) * SHARE_OF_OPTIONAL
        has_logged_wait = False
        while True:
            records.abort_if_stop_requested(self._machine, self._group.resource)
            waiting = self._step_all(wave)
            if not waiting:
                return
            now = self._machine.clock.monotonic()
            if now >= self._deadline:
                self._report_timeout(waiting, now - self._begin)
            if now >= optional_deadline and not any(self._group.required(service)
                                                    for service in waiting):
                for service in waiting:
                    self._give_up(service, self._last_reason.get(service.name, "no response"))
                return
            if postpone_at < math.inf and all(map(self._follows_missing, waiting)):
                postpone_at = min(postpone_at, begin + SHORT_PATIENCE)
            if now >= postpone_at and self._shortfall is not None:
                names = [service.name for service in waiting]
                if self._shortfall.is_last_node(names):
                    self._postponed.update(names)
                    return
                postpone_at = math.inf
            if now - begin >= LOG_AFTER and not has_logged_wait:
                # The cause, such as an LDAP server that is down, may be only in the service's log.
                # So tell the administrator which service to look at.
                has_logged_wait = True
                self._log.info("waiting for " + "; ".join(
                    f"{service.name}: {self._last_reason.get(service.name, 'no response')}"
                    for service in waiting))
            self._machine.clock.sleep(min(health.poll_interval(now - begin), self._deadline - now))

    def _follows_missing(self, service: Service) -> bool:
        return any(name in self._missing for name in service.after)

    def _step_all(self, wave: list[Service]) -> list[Service]:
        """Advance each service of the wave by one step. Return those that are not ready yet."""
        for state in self._read_health(self._pending(wave)):
            service = state.service
            try:
                self._step(state)
            except errors.MailhaError as error:
                if not self._group.required(service):
                    self._give_up(service, str(error))
                elif not self._goes_on_without(service, error):
                    raise
        return self._pending(wave)

    def _goes_on_without(self, service: Service, error: errors.MailhaError) -> bool:
        if self._shortfall is None or not self._shortfall.accept([service], error):
            return False
        self.failed.add(service.name)
        return True

    def _step(self, state: Health) -> None:
        """Launch a service, or check its progress.

        Raises errors.Failed if the service is dead, or in a state in which waiting cannot help.
        """
        service = state.service
        if state.unit is not None and state.unit.active == "active":
            self._seen_active.add(service.name)
        if not state.empty:
            self._seen_empty.discard(service.name)
        elif self._may_recover(state):
            return
        else:
            self._handle_exit(state)
            return
        if state.phase == BROKEN:
            raise errors.Failed(f"{service.name} is broken: {state.reason}",
                                remedy="Pacemaker stops all services and retries; see the "
                                       "service's log")
        if state.phase == STOPPING:
            self._last_reason[service.name] = state.reason
            return
        if state.phase == DOWN:
            if service.name not in self._launched:
                if self._stop_outside_unit(service):
                    return
                if self._shortfall is not None:
                    self._shortfall.require_safe_launch(service)
                self._launched.add(service.name)
                self._log.info(f"starting {service.name}")
                self._manager.launch(service, self._systemd_timeout())
                return
            job = self._manager.pending(service, self._systemd_timeout())
            if job or (state.unit is not None and state.unit.job):
                self._last_reason[service.name] = (
                    "its start job is still queued in systemd: 'systemctl list-jobs' shows what "
                    f"{service.unit} is waiting for")
                return
            self._handle_exit(state)
            return
        if not state.is_ready:
            self._require_pid_file(state)
            self._last_reason[service.name] = state.reason
            return
        self._check_banner(state)

    def _require_pid_file(self, state: Health) -> None:
        """Raise errors.Failed if systemd is waiting for a pid file that stays empty.

        This happens when /run is full. PostgreSQL never rewrites the file, and its unit has no
        timeout, so systemd would wait for ever.
        """
        name, unit = state.service.name, state.unit
        if unit is None or unit.sub != "start" or not _is_empty(self._machine, unit.pid_file):
            self._pid_file_empty_since.pop(name, None)
            return
        now = self._machine.clock.monotonic()
        if now - self._pid_file_empty_since.setdefault(name, now) >= EMPTY_PID_FILE_TIMEOUT:
            raise errors.Failed(
                f"{name}: its pid file {unit.pid_file} is empty, and systemd is waiting for it",
                remedy="check whether that file system is full")

    def _handle_exit(self, state: Health) -> None:
        """Raise errors.Failed for a service that has exited, unless its data disk is full.

        If the disk is full, start the service again as soon as there is free space. Failing would
        not help: the other node has the same disk, and with both nodes banned, the mail service
        would stay down long after the administrator has freed space.
        """
        name = state.service.name
        if name in self._waiting_for_space:
            if self._full_disk() is None:
                self._waiting_for_space.discard(name)
                self._launched.discard(name)
                self._seen_empty.discard(name)
            return
        exited = self._exit_error(state)
        full = self._full_disk()
        if full is None:
            raise exited
        self._waiting_for_space.add(name)
        self._last_reason[name] = full.reason
        self._log.warning(f"{exited}; {full.reason}; it will be restarted when there is free space")

    def _may_recover(self, state: Health) -> bool:
        """Return True to keep waiting for a unit that systemd reports as active without a process.

        If we have not launched the unit yet, stop it, because systemd would ignore our start
        otherwise. If we have launched it, wait for one more check: its process might have just
        died, or might not be in its cgroup yet.
        """
        service = state.service
        self._last_reason[service.name] = state.reason
        if service.name not in self._launched:
            self._manager.stop(service, self._systemd_timeout())
            return True
        if service.name in self._seen_empty:
            return False
        self._seen_empty.add(service.name)
        return True

    def _check_banner(self, state: Health) -> None:
        """Mark a running, listening service as ready if it passes the banner check."""
        service = state.service
        now = self._machine.clock.monotonic()
        left = max(0.1, self._deadline - now)
        patience = max(BANNER_TIMEOUT, (now - self._begin) * SHARE_OF_BANNER)
        try:
            if banners.has_banner(service):
                self._check_ready(service, min(patience, MAX_BANNER_TIMEOUT, left))
            elif max((self._machine.processes.age(process) for process in state.processes),
                     default=0.0) < service.min_uptime:
                self._last_reason[service.name] = (
                    f"it has run for less than {service.min_uptime:g} s")
                return
        except errors.Failed as error:
            self._last_reason[service.name] = error.reason
            return
        self._ready.add(service.name)
        self._log.info(f"{service.name} is ready")

    def _stop_outside_unit(self, service: Service) -> bool:
        """Stop a service's processes running outside its unit. Return True while any remain.

        Such processes were started by hand while this node was the standby. A probe ignores them
        if they cannot access the data, so the start stops them instead of failing.

        Raises errors.Failed if the service accesses the data, because the data may be damaged.
        """
        processes = health.find_processes(self._machine, [service])[service.name]
        if not processes:
            return False
        description = (
            f"{processes[0].executable or service.program} is already running outside the "
            f"cluster (pid {processes[0].pid}, cgroup {processes[0].cgroup() or 'unknown'})")
        if service.touches_data:
            raise errors.for_the_data(errors.Failed(
                description,
                remedy="stop that process, either by hand or by stopping the resource"))
        now = self._machine.clock.monotonic()
        for process in processes:
            identity = (process.pid, process.start_time)
            if identity not in self._kill_times:
                self._kill_times[identity] = now + min(
                    OUTSIDE_UNIT_TIMEOUT, (self._deadline - now) * SHARE_OF_OUTSIDE_UNIT)
                self._log.warning(f"{description}: sending SIGTERM")
                self._machine.processes.signal(process, TERM)
                self._machine.processes.signal(process, CONT)
            elif now >= self._kill_times[identity]:
                self._machine.processes.signal(process, KILL)
        self._last_reason[service.name] = f"{description}, and does not exit"
        return True

    def _exit_error(self, state: Health) -> Exited:
        """Return the error for a service that has exited, with its last log line."""
        last_line = self._explain(state.service)
        detail = f"; last log line: {last_line}" if last_line else f" ({state.reason})"
        return Exited(f"{state.service.name} exited right after its start{detail}", last_line)

    def _require_still_running(self) -> None:
        """Raise errors.Failed if a required service has died while others were starting."""
        started = self._group.without({*self._given_up, *self._missing})
        for state in self._read_health(list(started.services)):
            if state.is_ready:
                continue
            error = (self._exit_error(state) if state.phase == DOWN
                     else errors.Failed(f"{state.service.name}: {state.reason}"))
            if not self._group.required(state.service):
                self._log.warning(f"optional service {error}")
            elif not self._goes_on_without(state.service, error):
                raise error

    def _report_timeout(self, waiting: list[Service], seconds: float) -> None:
        """Give up on optional services, and raise errors.ActionTimedOut for required ones."""
        required = [service for service in waiting if self._group.required(service)]
        for service in waiting:
            if service not in required:
                self._give_up(service, self._last_reason.get(service.name, "no response"))
        if required:
            details = "; ".join(
                f"{service.name}: {self._last_reason.get(service.name, 'no response')}"
                for service in required)
            remedy = "see its log; if it needs longer, raise the timeout of the start operation"
            if all(service.ready_when_active and service.name in self._seen_active
                   for service in required):
                remedy = "it has started, so a longer timeout does not help: see its log"
            raise errors.ActionTimedOut(f"start timed out after {seconds:.0f} s: {details}",
                                        remedy=remedy)

    def _give_up(self, service: Service, reason: str) -> None:
        """Continue without an optional service."""
        self._given_up.add(service.name)
        self._log.warning(f"optional service {service.name} is not available: {reason}")

    def _read_health(self, services: list[Service]) -> list[Health]:
        """Return the state of the given services of the group."""
        subgroup = self._group._replace(services=services, processes=self._manager.processes())
        return health.read_states(self._machine, subgroup, timeout=self._systemd_timeout()) \
            if services else []

    def _systemd_timeout(self) -> float:
        """Return the timeout for one query to systemd, in seconds."""
        left = self._deadline - self._machine.clock.monotonic()
        return max(1.0, min(10.0, left / 4))
