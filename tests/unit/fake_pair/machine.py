# SPDX-License-Identifier: GPL-2.0-or-later
"""One machine of the fake pair."""

from __future__ import annotations

import contextlib
import errno
import glob
import io
import os
import shlex
import shutil
import signal
import sys
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from fake_machine import FakeChildren, FakeMachine, FakeSystemd, FakeUnit
from fake_pair import isolation, registry

from mailha.node.commands import ChildMissing, ChildResult
from mailha.node.files import Files
from mailha.pair.node import NO_SUCH_PROGRAM, ProgramResult
from mailha.steps.interruptions import SIGNALS

BOOT_TIME = 40.0

KILLED = -signal.SIGKILL
"""The exit code of a process that was killed, or whose machine has lost its power."""


class Killed(BaseException):
    """Unwinds a dead process. Its cleanup code can neither run a program nor change a file."""


@dataclass
class Process:
    """A running `mailha`, or a unit. units: the units that end when it is killed."""

    machine: PairMachine
    is_dead: bool = False
    units: list[str] = field(default_factory=list)


class PairFiles(Files):
    """Real files below a temporary directory.

    devices: the numbers of block devices, by path.
    locks: the locks that the running processes have taken, oldest first.
    """

    def __init__(self, root):
        super().__init__(root)
        self.devices, self.locks = {}, []

    def lock(self, path):
        lock = super().lock(path)
        if lock:
            self.locks.append(lock)
        return lock

    def release_locks(self, *, keep):
        """Release all but the oldest locks, as the kernel does when their process ends."""
        while len(self.locks) > keep:
            self.locks.pop().release()

    def put(self, path, data):
        self.make_directory(os.path.dirname(path))
        file = Path(self.root + path)
        if file.exists() and not os.access(file, os.W_OK):
            file.unlink()  # root could write it, but the tests run as an ordinary user
        file.write_bytes(data)

    def block_device(self, path):
        return self.devices.get(path, "")


class PairSystemd(FakeSystemd):
    """A systemd that reads real drop-ins, and reports starts and stops to the listeners.

    after_stop: the ExecStopPost commands of transient units, by name.
    """

    def __init__(self, machine):
        super().__init__(machine)
        self.after_stop = {}

    @property
    def installed(self):
        """Each FakeUnit by its name."""
        return self._units

    def _drop_ins(self):
        drop_ins = {}
        for base in ("/etc", "/run"):
            for path in self._machine.glob(f"{base}/systemd/system/*.d/*"):
                unit = path.split("/")[-2].removesuffix(".d")
                drop_ins.setdefault(unit, {})[path] = self._machine.files.read(path)
        return drop_ins

    def _do_start(self, unit):
        was_active = unit.active == "active"
        super()._do_start(unit)
        if unit.active == "active" and not was_active:
            registry.notify(("start", unit.name), self._machine)

    def _do_stop(self, unit):
        was_active = unit.active == "active"
        super()._do_stop(unit)
        if was_active:
            for argv in self.after_stop.pop(unit.name, ()):
                with self._machine.process():
                    self._machine.execute(*argv)
            registry.notify(("stop", unit.name), self._machine)


class PairChildren(FakeChildren):
    """Runs the stand-in of each command for which the test has set no answer()."""

    def __init__(self, machine):
        super().__init__(machine)
        self.answer([], function=self._run_stand_in)

    def run(self, argv, **options):
        self._machine.pair.before_command(argv)
        result = super().run(argv, **options)
        self._machine.pair.require_alive()
        return result

    def _run_stand_in(self, ran):
        name, arguments = os.path.basename(ran.argv[0]), ran.argv[1:]
        if name in self._machine.missing_programs:
            raise ChildMissing(f"{name}: not found", command=ran.argv, errno=errno.ENOENT)
        command = registry.Command(arguments, os.fsdecode(ran.stdin), dict(ran.environment or {}))
        for length in range(len(arguments), -1, -1):
            for stand_in in registry.PROGRAMS.get((name, *arguments[:length]), ()):
                reply = stand_in(self._machine, command)
                if reply is not NotImplemented:
                    return _as_result(reply)
        pytest.fail(f"{self._machine.name} has no stand-in for: {shlex.join(ran.argv)}")


def _as_result(reply):
    if isinstance(reply, bool):
        return ChildResult(0 if reply else 1, b"", b"")
    if isinstance(reply, int):
        return ChildResult(reply, b"", b"")
    if isinstance(reply, tuple):
        return ChildResult(reply.code, os.fsencode(reply.stdout), os.fsencode(reply.stderr))
    return ChildResult(0, os.fsencode(reply or ""), b"")


class PairMachine(FakeMachine):
    """A machine with a name. A module of stand-ins adds its own state in an on("new") listener.

    missing_programs: the programs that are not installed. All others are.
    functions: stand-ins for remote functions in one test, by name.
    boots: how often the machine has booted again.
    """

    def __init__(self, pair, name, address, root):
        super().__init__()
        self.pair, self.name, self.address, self.root = pair, name, address, root
        self.clock = pair.clock
        self.files = PairFiles(root)
        self.systemd = PairSystemd(self)
        self.children = PairChildren(self)
        self.missing_programs, self.functions = set(), {}
        self.is_up, self.boots, self.booted_at = True, 0, self.clock.monotonic() - 900
        for directory in ("/run", "/tmp", "/root", "/var/lib", "/etc/systemd/system"):
            self.files.make_directory(directory)
        self._start_kernel()

    @property
    def other(self):
        """The other node."""
        return self.pair.bob if self.name == "alice" else self.pair.alice

    def path(self, path):
        """Return where a file of this machine really is."""
        assert path.startswith("/"), path
        return Path(self.root + os.path.normpath(path))

    def glob(self, pattern):
        """Return the paths that match."""
        return sorted(path.removeprefix(self.root) for path in glob.glob(self.root + pattern))

    def read(self, path):
        """Return the text of a file; None if it is missing."""
        return os.fsdecode(self.files.read(path)) if self.path(path).exists() else None

    def write(self, path, text, mode=0o644):
        """Write a file, and create its directory."""
        self.files.put(path, os.fsencode(text))
        self.path(path).chmod(mode)

    def add_unit(self, name, *, enabled=False, active=False):
        """Install a unit, and return its FakeUnit."""
        state = "enabled" if enabled else "disabled"
        unit = self.systemd.add(name, FakeUnit(properties={"enabled": state}))
        if active:
            self.systemd.start(name)
        return unit

    def is_active(self, unit):
        """Return True if a unit is running."""
        return unit in self.systemd.installed and self.systemd.installed[unit].active == "active"

    def execute(self, *argv, stdin="", environment=None):
        """Run a command, for a test or for another stand-in. Return its ProgramResult."""
        try:
            code, stdout, stderr = self.children.run(
                argv,
                timeout=3600,
                stdin=os.fsencode(stdin),
                environment=environment,
                accept=range(KILLED, 256),
            )
        except ChildMissing as error:
            return registry.failure(NO_SUCH_PROGRAM, error.reason)
        return ProgramResult(code, os.fsdecode(stdout), os.fsdecode(stderr))

    @contextlib.contextmanager
    def process(self, stdin=""):
        """Run a block of the product's code on this machine. It ends early if it is killed."""
        with contextlib.ExitStack() as stack:
            if not self.pair.processes:
                stack.enter_context(isolation.isolated(self.pair))
            for number in SIGNALS:
                stack.callback(signal.signal, number, signal.getsignal(number))
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            stack.callback(setattr, sys, "stdin", sys.stdin)
            sys.stdin = io.TextIOWrapper(io.BytesIO(os.fsencode(stdin)), encoding="utf-8")
            self.pair.processes.append(Process(self))
            stack.callback(self.pair.processes.pop)
            held_by_others = len(self.files.locks)
            with contextlib.suppress(Killed):
                yield
            self.files.release_locks(keep=held_by_others)
            if self.pair.processes[-1].is_dead and self.is_up:
                for unit in self.pair.processes[-1].units:
                    with self.process():
                        self.systemd.stop(unit)

    def power_off(self, *, is_clean=True):
        """Stop the machine. Unless that is clean, the cluster waits for a fencing."""
        with self.process():
            self.is_up = False
            self.pair.cluster.leave(self, is_clean=is_clean)
            self.processes.table.clear()
            shutil.rmtree(self.path("/run"))
            self.files.make_directory("/run")
            self.systemd.forget()
            registry.notify(("power off",), self)
        self.pair.end_processes(self)

    def power_on(self):
        """Boot, and start the enabled units."""
        if self.is_up:
            return
        with self.process():
            self.is_up, self.booted_at = True, self.clock.monotonic()
            self.boots += 1
            self._start_kernel()
            registry.notify(("boot",), self)
            for name, unit in list(self.systemd.installed.items()):
                if unit.properties.get("enabled") == "enabled":
                    self.execute("systemctl", "start", "--no-block", name)

    def reboot(self, *, is_clean=True):
        """Stop the machine now, and let it be back after BOOT_TIME."""
        self.clock.after(BOOT_TIME, self.power_on)
        self.power_off(is_clean=is_clean)

    def _start_kernel(self):
        self.sockets.addresses = {"127.0.0.1", "::1", self.address}
        self._mounts = {"/": self._mounts["/"]}
        self._write_mounts()
        self.write("/proc/sys/kernel/random/boot_id", f"{self.name}-{self.boots}\n")
