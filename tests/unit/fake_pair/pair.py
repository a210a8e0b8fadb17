# SPDX-License-Identifier: GPL-2.0-or-later
"""The machines, their common clock, and the work that runs in the background."""

from __future__ import annotations

import contextlib
import os
import shlex
import tempfile

import this_host
from cli_machine import CliResult
from fake_machine import FakeClock
from fake_pair import registry
from fake_pair.machine import Killed, PairMachine
from fake_pair.pacemaker import FakeCluster

from mailha.pair.node import Node

ADDRESSES = {"alice": "203.0.113.11", "bob": "203.0.113.12"}

_DIRECTORY = tempfile.TemporaryDirectory(prefix="fake-pair-", dir=this_host.memory_directory())


class PairClock(FakeClock):
    """A clock that lets the background jobs run whenever a process sleeps."""

    def __init__(self, pair):
        super().__init__()
        self._pair = pair

    def sleep(self, seconds):
        self._pair.require_alive()
        assert self.slept < 400 * 86400, "a loop waits forever"
        if seconds > 0:
            self._pair.run_jobs()
        super().sleep(seconds)
        self._pair.require_alive()


class FakePair:
    """Two machines without a cluster, on which root can log in to each other.

    processes: the running processes. Each one waits for the next one.
    applied: the class names of the steps that have been applied, in order.
    result: the CliResult of the last run().
    at_moment: called as ("step", name) before and after a step, and as ("command", text) within.
    changes: how often a process has changed a file outside /run.
    """

    def __init__(self):
        self.directory = os.path.realpath(tempfile.mkdtemp(dir=_DIRECTORY.name))
        self.clock = PairClock(self)
        self.cluster = FakeCluster(self)
        self.machines, self.processes, self._jobs = {}, [], []
        self.applied, self.applying, self.result = [], [], None
        self.at_moment = lambda kind, text: None
        self.changes, self.before_any_command = 0, lambda text: None
        for name, address in ADDRESSES.items():
            self.add_machine(name, address)

    @property
    def alice(self):
        return self.machines["alice"]

    @property
    def bob(self):
        return self.machines["bob"]

    def add_machine(self, name, address):
        """Add a freshly installed machine, in place of any other one with that name."""
        root = tempfile.mkdtemp(prefix=f"{name}-", dir=self.directory)
        machine = self.machines[name] = PairMachine(self, name, address, root)
        registry.notify(("new",), machine)
        return machine

    def reach(self, host):
        """Return the running machine with this name or address, or None."""
        for machine in self.machines.values():
            if machine.is_up and host in (machine.name, *machine.sockets.addresses):
                return machine
        return None

    def run(self, line, *, on="alice", stdin=""):
        """Run `mailha LINE`, and then what it has left in the background. Return its CliResult."""
        result = self.machines[on].execute("mailha", *shlex.split(line), stdin=stdin)
        while self._jobs:
            self.run_jobs()
        self.result = CliResult(*result)
        return self.result

    @contextlib.contextmanager
    def nodes(self, on="alice"):
        """Yield the Node of a machine and that of the other one, as a task there has them."""
        here = self.machines[on]
        with here.process():
            yield Node(here, on), Node(here, here.other.name, here.other.address)

    def in_background(self, machine, job):
        """Let job() run to its end as soon as a process sleeps."""
        self._jobs.append((machine, job))

    def run_jobs(self):
        """Run the jobs that are waiting now."""
        for _ in range(len(self._jobs)):
            if self._jobs:
                machine, job = self._jobs.pop(0)
                with machine.process():
                    job()

    def end_processes(self, machine):
        """Kill all that runs on a machine."""
        self._jobs = [job for job in self._jobs if job[0] is not machine]
        for process in self.processes:
            if process.machine is machine:
                process.is_dead = True

    def require_alive(self):
        """Raise Killed if the current process is dead."""
        if self.processes and self.processes[-1].is_dead:
            raise Killed

    def before_command(self, argv):
        """Report a command of a step to at_moment()."""
        self.require_alive()
        if self.processes:
            self.before_any_command(shlex.join(argv)[-200:])
        if self.applying and self.applying[-1] is self.processes[-1]:
            self.at_moment("command", shlex.join(argv)[-200:])
