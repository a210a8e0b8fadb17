# SPDX-License-Identifier: GPL-2.0-or-later
"""Launch the services of a group, and wait until each one is ready.

Services start in dependency order, independent ones in parallel. A service is ready when its
processes run, its sockets listen, and it sends a valid banner. The exit code of the launch is
ignored: kopano-server reports success while it still waits for its database, and kopano-dagent
reports success when it could not bind its address and has exited.
"""

from __future__ import annotations

import functools
from typing import Callable

from mailha.agent.output import Output
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.services import banners, evidence, records
from mailha.services.evidence import BROKEN, DOWN, STOPPING, Health
from mailha.services.managers import CONT, KILL, TERM, Manager
from mailha.services.service import Group, Service

# Seconds for one greeting: a mute service is asked again rather than waited for, because another
# one may have died in the meantime.
GREETING_TIMEOUT = 2.0
# Seconds after which the log says what is waited for.
LONG = 10.0
# Seconds for which a pid file may be empty while its service starts. It is written at once.
EMPTY_PID_FILE = 30.0
# Seconds for an answer of systemd after the deadline: the reason still has to be reported in time.
LAST_SYSTEMD_TIMEOUT = 0.5
# The part of what is left of the timeout that optional services may take.
SHARE_OF_OPTIONAL = 0.25
# Seconds that a process outside its unit has to end before it is killed, at most, and which part of
# what is left of the timeout.
OUTSIDE_UNIT_TIMEOUT, SHARE_OF_OUTSIDE_UNIT = 30.0, 0.25


def _is_empty(machine: Machine, path: str) -> bool:
    """Return whether a file in /run is there and empty. Elsewhere a disk might hang."""
    try:
        return path.startswith("/run/") and machine.files.read(path) == b""
    except (OSError, errors.Failed):
        return False


class Start:
    """One start of a group.

    manager: who launches. deadline: of machine.clock, when the start has to have an answer.
    explain: returns what a dead service said last (its log), "" if nothing, for the reason of the
    failure, or raises a better one. ask: asks a service that greets whether it truly serves, within
    so many seconds; raises errors.Failed as long as it does not. Without it the greeting counts.
    full_disk: returns which disk of the data is full, if one is.
    """

    def __init__(self, machine: Machine, group: Group, manager: Manager, *,
                 deadline: float, log: Output, explain: Callable[[Service], str],
                 ask: Callable[[Service, float], None] | None = None,
                 full_disk: Callable[[], errors.Degraded | None] = lambda: None) -> None:
        self._machine = machine
        self._group = group
        self._manager = manager
        self._deadline = deadline
        self._log = log
        self._explain = explain
        self._ask = ask or functools.partial(banners.check, machine)
        self._full_disk = full_disk
        self._launched: set[str] = set()
        self._proven: set[str] = set()
        self._given_up: set[str] = set()
        self._without_room: set[str] = set()
        self._last_reason: dict[str, str] = {}
        self._empty: set[str] = set()
        self._active: set[str] = set()
        self._without_pid: dict[str, float] = {}
        self._kill_times: dict[tuple[int, int], float] = {}

    def run(self) -> None:
        """Start what does not run yet and return when the whole group serves.

        Services that serve already are left alone, so a group that was started in part is
        completed. An optional service that does not come up is a warning.

        Raises errors.Failed with the reason of the first service that failed, errors.BudgetSpent
        with what is still missing at the deadline, and errors.NotAllowedHere.
        """
        try:
            for wave in self._group.waves():
                self._start(wave)
            self._check_all()
        except errors.MailhaError:
            self._manager.abandon(LAST_SYSTEMD_TIMEOUT)
            raise

    def _start(self, wave: list[Service]) -> None:
        """Start the services of one wave together and wait for all of them."""
        begin = self._machine.clock.monotonic()
        optional_end = begin + (self._deadline - begin) * SHARE_OF_OPTIONAL
        is_logged = False
        while True:
            records.give_way(self._machine, self._group.resource)
            waiting = self._step_all(wave)
            if not waiting:
                return
            now = self._machine.clock.monotonic()
            if now >= self._deadline:
                self._report_late(waiting, now - begin)
            if now >= optional_end and not any(self._group.required(service)
                                               for service in waiting):
                for service in waiting:
                    self._give_up(service, self._last_reason.get(service.name, "it is mute"))
                return
            if now - begin >= LONG and not is_logged:
                # Such as a directory server that is down, which only Kopano's own log names.
                is_logged = True
                self._log.info("waiting for " + "; ".join(
                    f"{each.name}: {self._last_reason.get(each.name, 'it is mute')}"
                    for each in waiting))
            self._machine.clock.sleep(min(evidence.pause(now - begin), self._deadline - now))

    def _step_all(self, wave: list[Service]) -> list[Service]:
        """Do the next step for each service of the wave; return those that do not serve yet."""
        pending = [service for service in wave
                   if service.name not in self._proven and service.name not in self._given_up]
        for state in self._look(pending):
            service = state.service
            try:
                self._step(state)
            except errors.MailhaError as error:
                if self._group.required(service):
                    raise
                self._give_up(service, str(error))
        return [service for service in pending
                if service.name not in self._proven and service.name not in self._given_up]

    def _step(self, state: Health) -> None:
        """Launch a service, or check how far it has come.

        Raises errors.Failed when it is dead, or in a state that no waiting will cure.
        """
        service = state.service
        if state.unit is not None and state.unit.active == "active":
            self._active.add(service.name)
        if not state.empty:
            self._empty.discard(service.name)
        elif self._may_recover(state):
            return
        else:
            self._require_room(state)
            return
        if state.phase == BROKEN:
            raise errors.Failed(f"{service.name} is broken: {state.reason}",
                                remedy="Pacemaker stops all of it and tries again; see its log")
        if state.phase == STOPPING:
            self._last_reason[service.name] = state.reason
            return
        if state.phase == DOWN:
            if service.name not in self._launched:
                if self._end_outside_unit(service):
                    return
                self._launched.add(service.name)
                self._log.info(f"starting {service.name}")
                self._manager.launch(service, self._systemd_timeout())
                return
            job = self._manager.pending(service, self._systemd_timeout())
            if job or (state.unit is not None and state.unit.job):
                self._last_reason[service.name] = (
                    f"systemd has queued its start and not begun it: see 'systemctl list-jobs' for "
                    f"what {service.unit} waits for")
                return
            self._require_room(state)
            return
        if not state.serves:
            self._require_pid(state)
            self._last_reason[service.name] = state.reason
            return
        self._check_greeting(state)

    def _require_pid(self, state: Health) -> None:
        """Raise errors.Failed if systemd waits for a pid file that stays empty.

        A full /run leaves it so, and PostgreSQL does not write it again. Its unit has no timeout.
        """
        name, unit = state.service.name, state.unit
        if unit is None or unit.sub != "start" or not _is_empty(self._machine, unit.pid_file):
            self._without_pid.pop(name, None)
            return
        now = self._machine.clock.monotonic()
        if now - self._without_pid.setdefault(name, now) >= EMPTY_PID_FILE:
            raise errors.Failed(f"{name}: its pid file {unit.pid_file} is empty, and systemd waits "
                                "for it", remedy="see whether that file system is full")

    def _require_room(self, state: Health) -> None:
        """Raise errors.Failed for a service that has ended, unless the disk of its data is full.

        Then start it again as soon as there is room. To fail would help nobody: the other node has
        the same disk, and with both banned mail would stay away long after somebody has made room.
        """
        name = state.service.name
        if name in self._without_room:
            if self._full_disk() is None:
                self._without_room.discard(name)
                self._launched.discard(name)
                self._empty.discard(name)
            return
        reason = self._reason_of_death(state)
        full = self._full_disk()
        if full is None:
            raise errors.Failed(reason)
        self._without_room.add(name)
        self._last_reason[name] = full.reason
        self._log.warning(f"{reason}; {full.reason}; it is started again when there is room")

    def _may_recover(self, state: Health) -> bool:
        """Return whether to wait for a unit without process that systemd calls active.

        One that was so before is stopped first: systemd takes it for started. One that we launched
        is looked at a second time, because its process may just have died, or not have arrived in
        its control group yet.
        """
        service = state.service
        self._last_reason[service.name] = state.reason
        if service.name not in self._launched:
            self._manager.stop(service, self._systemd_timeout())
            return True
        if service.name in self._empty:
            return False
        self._empty.add(service.name)
        return True

    def _check_greeting(self, state: Health) -> None:
        """Take a service with processes and sockets for started if it truly serves."""
        service = state.service
        left = max(0.1, self._deadline - self._machine.clock.monotonic())
        try:
            if banners.greets(service):
                self._ask(service, min(GREETING_TIMEOUT, left))
            elif max((self._machine.processes.age(each) for each in state.processes),
                     default=0.0) < service.settle:
                self._last_reason[service.name] = f"it has not lived for {service.settle:g} s"
                return
        except errors.Failed as error:
            self._last_reason[service.name] = error.reason
            return
        self._proven.add(service.name)
        self._log.info(f"{service.name} serves")

    def _end_outside_unit(self, service: Service) -> bool:
        """End processes of a service outside its unit; return whether one of them still lives.

        Somebody has started them by hand while this node was passive. A probe leaves alone what
        cannot touch the data, so it must not make a start fail either.

        Raises errors.Failed over one that works on the data: nobody knows what it has done to them.
        """
        found = evidence.find_processes(self._machine, [service])[service.name]
        if not found:
            return False
        where = (f"{found[0].executable or service.program} runs already, outside of the cluster's "
                 f"hands (process {found[0].pid}, control group {found[0].cgroup() or 'unknown'})")
        if service.touches_data:
            raise errors.Failed(
                where, remedy="end it; Pacemaker's stop of the resource does so, too")
        now = self._machine.clock.monotonic()
        for process in found:
            known = (process.pid, process.start_time)
            if known not in self._kill_times:
                self._kill_times[known] = now + min(OUTSIDE_UNIT_TIMEOUT,
                                                    (self._deadline - now) * SHARE_OF_OUTSIDE_UNIT)
                self._log.warning(f"{where}: it is told to end")
                self._machine.processes.signal(process, TERM)
                self._machine.processes.signal(process, CONT)
            elif now >= self._kill_times[known]:
                self._machine.processes.signal(process, KILL)
        self._last_reason[service.name] = f"{where}, and does not end"
        return True

    def _reason_of_death(self, state: Health) -> str:
        """Return why a service is dead, with the last line that it has logged."""
        last = self._explain(state.service)
        return f"{state.service.name} ended right after its start" + (
            f"; its last words: {last}" if last else f" ({state.reason})")

    def _check_all(self) -> None:
        """Raise errors.Failed if a required service has died while another one came up."""
        for state in self._look([service for service in self._group.services
                                 if service.name not in self._given_up]):
            if state.serves:
                continue
            text = (self._reason_of_death(state) if state.phase == DOWN
                    else f"{state.service.name}: {state.reason}")
            if self._group.required(state.service):
                raise errors.Failed(text)
            self._log.warning(f"optional service {text}")

    def _report_late(self, waiting: list[Service], seconds: float) -> None:
        """Raise errors.BudgetSpent with what is missing, or give up on optional services."""
        required = [service for service in waiting if self._group.required(service)]
        for service in waiting:
            if service not in required:
                self._give_up(service, self._last_reason.get(service.name, "it is mute"))
        if required:
            what = "; ".join(f"{service.name}: "
                             f"{self._last_reason.get(service.name, 'it does not answer')}"
                             for service in required)
            remedy = "see its log; if it needs longer, raise the timeout of the start operation"
            if all(service.serves_at_once and service.name in self._active for service in required):
                remedy = "it has started, so a longer timeout does not help: see its log"
            raise errors.BudgetSpent(f"after {seconds:.0f} s not everything serves: {what}",
                                     remedy=remedy)

    def _give_up(self, service: Service, why: str) -> None:
        """Go on without an optional service."""
        self._given_up.add(service.name)
        self._log.warning(f"optional service {service.name} does not serve: {why}")

    def _look(self, services: list[Service]) -> list[Health]:
        """Return what is found of some of the group's services."""
        part = self._group._replace(services=services, processes=self._manager.processes())
        return evidence.look(self._machine, part, timeout=self._systemd_timeout()) \
            if services else []

    def _systemd_timeout(self) -> float:
        """Return how many seconds systemd may take for one answer."""
        left = self._deadline - self._machine.clock.monotonic()
        return max(1.0, min(10.0, left / 4))
