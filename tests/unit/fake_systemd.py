# SPDX-License-Identifier: GPL-2.0-or-later
"""The service manager of a fake machine. It follows the observed behaviour of systemd 252."""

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
    """The behaviour of a unit. Times are in seconds.

    load: "loaded", "masked", "not-found" or "error".
    program: the program that it runs.
    aliases: its other names.
    notify_after: the duration of its start (Type=notify); None: started at once (Type=simple).
    remain: Type=oneshot with RemainAfterExit, so it always stays "active (exited)".
    kill_mode: "control-group", or "process" (stop signals only the main process; children stay).
    crash_loop: after an exit it stays in activating/auto-restart.
    queued: jobs stay "waiting" until FakeSystemd.release().
    limit_hit: StartLimitBurst is reached.
    properties: overrides for the fields of systemd.Unit.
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
        """The control group of its processes."""
        return default_path(self.name)


class FakeSystemd:
    """A fake of node.systemd.Systemd.

    unavailable: while True, every query waits for its timeout and raises SystemdUnavailable.
    unavailable_until: the same, until this clock time.
    calls: the requests, such as ("start", "x.service").
    reloads: the number of daemon reloads.

    ConditionPathExists=, Restart= and StartLimitBurst= in a drop-in take effect at the next reload,
    as with the real systemd.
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
        """Install a unit."""
        unit.name = name
        for alias in (name, *unit.aliases):
            self._units[alias] = unit
        self._read_files(unit)
        return unit

    def release(self, unit: str) -> None:
        """Run a queued job."""
        fake = self._units[unit]
        fake.queued = False
        if fake.job == "start":
            self._do_start(fake)
        elif fake.job == "stop":
            self._do_stop(fake)

    def lose(self, *units: str) -> None:
        """Kill services permanently, as if they had reached their start limit."""
        for name in units:
            fake = self._units[name]
            assert fake.main is not None
            fake.limit_hit = True
            fake.main.die()
        self._machine.clock.sleep(2.0)

    def running(self) -> bool:
        return self.is_running

    def units(self, names: Sequence[str], *, timeout: Optional[float] = None) -> Dict[str, Unit]:
        self._check(timeout)
        units = {}
        drop_ins = self._drop_ins()
        for name in names:
            unit = self._units.get(name)
            if unit is None:
                units[name] = Unit(name, "not-found", "inactive", "dead")
                continue
            is_populated = self._machine.cgroups.populated(unit.cgroup)
            units[name] = Unit(
                unit.name, unit.load, unit.active, unit.sub, unit.job,
                unit.cgroup if unit.active != "inactive" or is_populated else "",
                restart=unit.settings.get("Restart", "no"),
                stop_timeout=unit.settings.get("TimeoutStopSec", "infinity"),
                files=list(unit.read), outdated=unit.read != drop_ins.get(unit.name, {}),
                condition=unit.condition)._replace(**unit.properties)
        return units

    def active(self, names: Sequence[str], *, timeout: Optional[float] = None) -> Dict[str, Unit]:
        self._check(timeout)
        return {name: Unit(name, unit.load, unit.active, unit.sub)
                for name, unit in self._units.items()
                if name in names and name == unit.name
                and (unit.load, unit.active) == ("loaded", "active")}

    def start(self, unit: str, *, timeout: Optional[float] = None) -> str:
        self._check(timeout)
        self.calls.append(("start", unit))
        fake = self._known(unit)
        if fake.load == "masked":
            raise UnitMasked(f"systemd refused the request: Unit {unit} is masked.")
        if self.manager_state == "stopping":
            raise UnitError("systemd refused the request: Transaction is destructive.")
        number = self._new_job(fake, "start")
        if not fake.queued:
            self._do_start(fake)
        return number

    def restart(self, unit: str, *, timeout: Optional[float] = None) -> str:
        """Restart a unit without processes. The product never restarts any other unit."""
        assert not self._alive(self._known(unit))
        self.calls.append(("restart", unit))
        fake = self._known(unit)
        if fake.active == "active":
            fake.active, fake.sub = "inactive", "dead"
        return self.start(unit, timeout=timeout)

    def stop(self, unit: str, *, timeout: Optional[float] = None) -> str:
        self._check(timeout)
        self.calls.append(("stop", unit))
        fake = self._known(unit)
        number = self._new_job(fake, "stop")
        if not fake.queued:
            self._do_stop(fake)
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
        fake = self._units.get(unit)
        for running in list(self._machine.processes.table.values()):
            if fake is not None and running.cgroup == fake.cgroup:
                running.signal(KILL)

    def reset_failed(self, unit: str, *, timeout: Optional[float] = None) -> None:
        self._check(timeout)
        self.calls.append(("reset_failed", unit))
        fake = self._units.get(unit)
        if fake is not None:
            fake.limit_hit, fake.starts = False, 0
            if fake.active == "failed":
                fake.active, fake.sub = "inactive", "dead"

    def reload(self, *, timeout: Optional[float] = None) -> None:
        self._check(timeout)
        self.reloads += 1
        for unit in self._units.values():
            self._read_files(unit)

    def state(self, *, timeout: Optional[float] = None) -> str:
        self._check(timeout)
        return self.manager_state

    def forget(self) -> None:
        """Reset to the state after a boot: nothing runs, nothing is queued."""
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
            raise SystemdUnavailable(
                f"systemd is not responding: `systemctl` timed out after {wait:g} s")
        if clock.monotonic() < self.unavailable_until:
            clock.sleep(self.unavailable_until - clock.monotonic())

    def _known(self, name: str) -> FakeUnit:
        unit = self._units.get(name)
        if unit is None or unit.load == "not-found":
            raise NoSuchUnit(f"systemd refused the request: Unit {name} not found.")
        return unit

    def _drop_ins(self) -> Dict[str, Dict[str, bytes]]:
        """Return the current drop-ins of each unit, in the order in which systemd applies them."""
        content = self._machine.files.content
        paths = [path.rsplit("/", 2) for path in content if ".d/" in path]
        drop_ins: Dict[str, Dict[str, bytes]] = {}
        for name, directory, base in sorted(path[::-1] for path in paths):
            if base in ("/etc/systemd/system", "/run/systemd/system"):
                path = f"{base}/{directory}/{name}"
                drop_ins.setdefault(directory[:-len(".d")], {})[path] = content[path]
        return drop_ins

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
        if unit.sub != "auto-restart" and "reset-failed" in unit.settings.get("ExecStartPost", ""):
            unit.starts = 0
        unit.stopping = False
        if unit.notify_after is None:
            unit.active, unit.sub = "active", "exited" if unit.remain else "running"
            self._job_done(unit)
        else:
            unit.active, unit.sub = "activating", "start"
            self._machine.clock.after(unit.notify_after, lambda: self._notified(unit))
        if unit.program is not None:
            unit.main = self._machine.processes.make(
                unit.program, unit.cgroup, owner=lambda process,
                code: self._died(unit, process, code))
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
            # The request is merged with the running job, so there is no second SIGTERM.
            return
        unit.stopping = True
        unit.active, unit.sub = "deactivating", "stop-sigterm"
        longest = unit.settings.get("TimeoutStopSec", "infinity")
        if longest != "infinity":
            self._machine.clock.after(float(longest), lambda: self._end(unit, alive))
        for running in alive:
            if unit.kill_mode != "process" or running is unit.main:
                running.signal(TERM)

    def _died(self, unit: FakeUnit, process: Running, code: int) -> None:
        alive = self._alive(unit)
        if unit.stopping:
            if not alive or (unit.kill_mode == "process" and process is unit.main):
                unit.stopping = False
                unit.active, unit.sub = ("failed", "failed") if code == -KILL \
                    else ("inactive", "dead")
                self._job_done(unit)
        elif (process is unit.main or not alive) and not unit.remain:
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
    def _end(unit: FakeUnit, remaining: Sequence[Running]) -> None:
        for running in remaining:
            if unit.stopping and running.state != "Z":
                running.signal(KILL)

    def _restart(self, unit: FakeUnit) -> None:
        if unit.sub == "auto-restart":
            self._do_start(unit)

    def _alive(self, unit: FakeUnit) -> List[Running]:
        return [running for running in self._machine.processes.table.values()
                if running.cgroup == unit.cgroup and running.state != "Z"]
