# SPDX-License-Identifier: GPL-2.0-or-later
"""The service manager of a fake machine; behaves as systemd 252 was seen to."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Dict, List, Optional, Sequence

from fake_programs import KILL, TERM, Program, Running

from mailha.node.cgroups import default_path
from mailha.node.systemd import NoSuchUnit, SystemdUnavailable, Unit, UnitError, UnitMasked

if TYPE_CHECKING:
    from fake_machine import FakeMachine


@dataclass
class FakeUnit:
    """A unit and its habits. Times in seconds.

    load: "loaded", "masked", "not-found", "error". program: what it runs. aliases: other names.
    notify_after: seconds that its start takes (Type=notify); None: started at once
    (Type=simple). remain: Type=oneshot with RemainAfterExit, "active (exited)" whatever happens.
    kill_mode: "control-group", or "process" (only the main process is signalled on stop; children
    stay). crash_loop: after an exit it sits in activating/auto-restart. queued: jobs stay
    "waiting" until FakeSystemd.release(). limit_hit: StartLimitBurst is used up. properties: what
    is to be seen of it otherwise, by the names in systemd.Unit.
    """

    program: Optional[Program] = None
    load: str = "loaded"
    aliases: Sequence[str] = ()
    notify_after: Optional[float] = None
    remain: bool = False
    kill_mode: str = "control-group"
    crash_loop: bool = False
    queued: bool = False
    limit_hit: bool = False
    properties: Dict[str, Any] = field(default_factory=dict)

    name: str = ""
    active: str = "inactive"
    sub: str = "dead"
    job: str = ""
    job_number: str = ""
    main: Optional[Running] = None
    stopping: bool = False
    condition: bool = True
    conditions: List[str] = field(default_factory=list)
    settings: Dict[str, str] = field(default_factory=dict)
    starts: int = 0
    read: Dict[str, bytes] = field(default_factory=dict)

    @property
    def cgroup(self) -> str:
        """Where its processes are."""
        return default_path(self.name)


class FakeSystemd:
    """Stands for node.systemd.Systemd.

    unavailable: asking it raises SystemdUnavailable after the whole timeout, for as long as set;
    or until clock time unavailable_until. calls: what was ordered, as ("start", "x.service").
    reloads: how often units were read anew. ConditionPathExists=, Restart= and StartLimitBurst= in
    a drop-in among the machine's files hold from the reload after it was written, as with the real
    one.
    """

    timeout = 10.0

    def __init__(self, machine: FakeMachine) -> None:
        self._machine = machine
        self._units: Dict[str, FakeUnit] = {}
        self._jobs: Dict[str, FakeUnit] = {}
        self._count = 0
        self.is_running = True
        self.unavailable = False
        self.unavailable_until = 0.0
        self.manager_state = "running"
        self.calls: List[tuple[Any, ...]] = []
        self.reloads = 0

    def add(self, name: str, unit: FakeUnit) -> FakeUnit:
        """Give the machine a unit."""
        unit.name = name
        for each in (name, *unit.aliases):
            self._units[each] = unit
        self._read_files(unit)
        return unit

    def release(self, unit: str) -> None:
        """Let a queued job run."""
        found = self._units[unit]
        found.queued = False
        if found.job == "start":
            self._do_start(found)
        elif found.job == "stop":
            self._do_stop(found)

    def lose(self, *units: str) -> None:
        """Let services die for good: systemd has restarted them too often."""
        for name in units:
            found = self._units[name]
            assert found.main is not None
            found.limit_hit = True
            found.main.die()
        self._machine.clock.sleep(2.0)

    def running(self) -> bool:
        return self.is_running

    def units(self, names: Sequence[str], *, timeout: Optional[float] = None) -> Dict[str, Unit]:
        self._check(timeout)
        found = {}
        drop_ins = self._drop_ins()
        for name in names:
            unit = self._units.get(name)
            if unit is None:
                found[name] = Unit(name, "not-found", "inactive", "dead")
                continue
            is_populated = self._machine.cgroups.populated(unit.cgroup)
            found[name] = Unit(
                unit.name, unit.load, unit.active, unit.sub, unit.job,
                unit.cgroup if unit.active != "inactive" or is_populated else "",
                restart=unit.settings.get("Restart", "no"),
                stop_timeout=unit.settings.get("TimeoutStopSec", "infinity"),
                files=list(unit.read), outdated=unit.read != drop_ins.get(unit.name, {}),
                condition=unit.condition)._replace(**unit.properties)
        return found

    def active(self, names: Sequence[str], *, timeout: Optional[float] = None) -> Dict[str, Unit]:
        self._check(timeout)
        return {name: Unit(name, unit.load, unit.active, unit.sub)
                for name, unit in self._units.items()
                if name in names and name == unit.name
                and (unit.load, unit.active) == ("loaded", "active")}

    def start(self, unit: str, *, timeout: Optional[float] = None) -> str:
        self._check(timeout)
        self.calls.append(("start", unit))
        found = self._known(unit)
        if found.load == "masked":
            raise UnitMasked(f"systemd refused the request: Unit {unit} is masked.")
        if self.manager_state == "stopping":
            raise UnitError("systemd refused the request: Transaction is destructive.")
        number = self._new_job(found, "start")
        if not found.queued:
            self._do_start(found)
        return number

    def restart(self, unit: str, *, timeout: Optional[float] = None) -> str:
        """Of a unit without processes; nothing restarts one that has some."""
        assert not self._alive(self._known(unit))
        self.calls.append(("restart", unit))
        found = self._known(unit)
        if found.active == "active":
            found.active, found.sub = "inactive", "dead"
        return self.start(unit, timeout=timeout)

    def stop(self, unit: str, *, timeout: Optional[float] = None) -> str:
        self._check(timeout)
        self.calls.append(("stop", unit))
        found = self._known(unit)
        number = self._new_job(found, "stop")
        if not found.queued:
            self._do_stop(found)
        return number

    def job_state(self, job: str, *, timeout: Optional[float] = None) -> str:
        self._check(timeout)
        unit = self._jobs.get(job)
        return "" if unit is None else "waiting" if unit.queued else "running"

    def cancel(self, job: str, *, timeout: Optional[float] = None) -> None:
        self._check(timeout)
        self.calls.append(("cancel", job))
        unit = self._jobs.get(job)
        if unit is not None:
            self._job_done(unit)

    def kill(self, unit: str, *, timeout: Optional[float] = None) -> None:
        self._check(timeout)
        self.calls.append(("kill", unit))
        found = self._units.get(unit)
        for running in list(self._machine.processes.table.values()):
            if found is not None and running.cgroup == found.cgroup:
                running.signal(KILL)

    def reset_failed(self, unit: str, *, timeout: Optional[float] = None) -> None:
        self._check(timeout)
        self.calls.append(("reset_failed", unit))
        found = self._units.get(unit)
        if found is not None:
            found.limit_hit, found.starts = False, 0
            if found.active == "failed":
                found.active, found.sub = "inactive", "dead"

    def reload(self, *, timeout: Optional[float] = None) -> None:
        self._check(timeout)
        self.reloads += 1
        for unit in self._units.values():
            self._read_files(unit)

    def state(self, *, timeout: Optional[float] = None) -> str:
        self._check(timeout)
        return self.manager_state

    def forget(self) -> None:
        """Be as after a boot: nothing runs, nothing is queued."""
        self._jobs = {}
        for unit in self._units.values():
            unit.active, unit.sub, unit.job, unit.main = "inactive", "dead", "", None
            unit.stopping = False
            self._read_files(unit)

    def _check(self, timeout: Optional[float]) -> None:
        if not self.is_running:
            raise SystemdUnavailable("cannot query systemd: it is not running on this node")
        clock = self._machine.clock
        wait = self.timeout if timeout is None else timeout
        if self.unavailable or clock.monotonic() + wait < self.unavailable_until:
            clock.sleep(wait)
            raise SystemdUnavailable("systemd did not answer in time")
        if clock.monotonic() < self.unavailable_until:
            clock.sleep(self.unavailable_until - clock.monotonic())

    def _known(self, name: str) -> FakeUnit:
        unit = self._units.get(name)
        if unit is None or unit.load == "not-found":
            raise NoSuchUnit(f"systemd refused the request: Unit {name} not found.")
        return unit

    def _drop_ins(self) -> Dict[str, Dict[str, bytes]]:
        """Return the drop-ins of each unit as they are now, in the order in which they count."""
        content = self._machine.files.content
        paths = [path.rsplit("/", 2) for path in content if ".d/" in path]
        found: Dict[str, Dict[str, bytes]] = {}
        for name, directory, base in sorted(path[::-1] for path in paths):
            if base in ("/etc/systemd/system", "/run/systemd/system"):
                path = f"{base}/{directory}/{name}"
                found.setdefault(directory[:-len(".d")], {})[path] = content[path]
        return found

    def _read_files(self, unit: FakeUnit) -> None:
        unit.read = self._drop_ins().get(unit.name, {})
        unit.conditions, unit.settings = [], {}
        for text in unit.read.values():
            for line in text.decode().splitlines():
                key, _, value = line.partition("=")
                unit.settings[key.strip()] = value.strip()
                if key.strip() == "ConditionPathExists" and not value.strip():
                    unit.conditions = []
                elif key.strip() == "ConditionPathExists":
                    unit.conditions.append(value.strip())

    def _new_job(self, unit: FakeUnit, kind: str) -> str:
        if unit.job == kind:
            return unit.job_number
        self._job_done(unit)
        self._count += 1
        unit.job, unit.job_number = kind, str(self._count)
        self._jobs[unit.job_number] = unit
        return unit.job_number

    def _job_done(self, unit: FakeUnit) -> None:
        self._jobs.pop(unit.job_number, None)
        unit.job = unit.job_number = ""

    def _do_start(self, unit: FakeUnit) -> None:
        if unit.active in ("active", "activating") and unit.sub != "auto-restart":
            if unit.active == "active":
                self._job_done(unit)
            return
        unit.condition = all(self._machine.files.exists(path) for path in unit.conditions)
        if not unit.condition:
            self._job_done(unit)
            return
        unit.starts += 1
        if unit.limit_hit or unit.starts > int(unit.settings.get("StartLimitBurst", 1000)):
            unit.active, unit.sub = "failed", "failed"
            self._job_done(unit)
            return
        unit.stopping = False
        if unit.notify_after is None:
            unit.active, unit.sub = "active", "exited" if unit.remain else "running"
            self._job_done(unit)
        else:
            unit.active, unit.sub = "activating", "start"
            self._machine.clock.after(unit.notify_after, lambda: self._notified(unit))
        if unit.program is not None:
            unit.main = self._machine.processes.make(
                unit.program, unit.cgroup, owner=lambda who, code: self._died(unit, who, code))
            self._machine.processes.launch(unit.main)

    def _notified(self, unit: FakeUnit) -> None:
        if unit.active == "activating" and unit.sub == "start":
            unit.active, unit.sub = "active", "running"
            self._job_done(unit)

    def _do_stop(self, unit: FakeUnit) -> None:
        alive = self._alive(unit)
        if not alive or (unit.active == "inactive" and unit.kill_mode == "process"):
            unit.active, unit.sub = ("inactive", "dead") if unit.active != "failed" \
                else ("failed", "failed")
            self._job_done(unit)
            return
        if unit.stopping:
            # The order joins the one that is being carried out: no second SIGTERM.
            return
        unit.stopping = True
        unit.active, unit.sub = "deactivating", "stop-sigterm"
        longest = unit.settings.get("TimeoutStopSec", "infinity")
        if longest != "infinity":
            self._machine.clock.after(float(longest), lambda: self._end(unit, alive))
        for running in alive:
            if unit.kill_mode != "process" or running is unit.main:
                running.signal(TERM)

    def _died(self, unit: FakeUnit, who: Running, code: int) -> None:
        alive = self._alive(unit)
        if unit.stopping:
            if not alive or (unit.kill_mode == "process" and who is unit.main):
                unit.stopping = False
                unit.active, unit.sub = ("failed", "failed") if code == -KILL \
                    else ("inactive", "dead")
                self._job_done(unit)
        elif (who is unit.main or not alive) and not unit.remain:
            failed = code not in (0, -TERM) or unit.active == "activating"
            unit.active, unit.sub = ("failed", "failed") if failed else ("inactive", "dead")
            restart = unit.settings.get("Restart", "no")
            if unit.job != "stop" and (unit.crash_loop or restart == "always"
                                       or failed and restart == "on-failure"):
                unit.active, unit.sub = "activating", "auto-restart"
            if unit.active == "activating" and not unit.crash_loop:
                self._machine.clock.after(float(unit.settings.get("RestartSec", 0.1)),
                                          lambda: self._restart(unit))
            if unit.kill_mode != "process":
                for running in alive:
                    running.signal(KILL)
            if unit.job:
                self._job_done(unit)

    @staticmethod
    def _end(unit: FakeUnit, left: Sequence[Running]) -> None:
        for running in left:
            if unit.stopping and running.state != "Z":
                running.signal(KILL)

    def _restart(self, unit: FakeUnit) -> None:
        if unit.sub == "auto-restart":
            self._do_start(unit)

    def _alive(self, unit: FakeUnit) -> List[Running]:
        return [running for running in self._machine.processes.table.values()
                if running.cgroup == unit.cgroup and running.state != "Z"]
