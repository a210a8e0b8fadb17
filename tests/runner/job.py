# SPDX-License-Identifier: GPL-2.0-or-later
"""One pytest process, and how many of them fit this machine."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import IO, NamedTuple, Sequence

import this_host
from ledger import book
from runner.plugin import Result
from runner.workspace import Workspace

CHECKOUT = Path(__file__).resolve().parents[2]


def python_path(checkout: Path) -> str:
    return os.pathsep.join(str(checkout / folder) for folder in ("lib", "lab", "tests"))


ENVIRONMENT = {
    "PYTHONPATH": python_path(CHECKOUT),
    "HYPOTHESIS_STORAGE_DIRECTORY": "/dev/null/none",
    "LANGUAGE": "C",  # or argparse looks for a translation on the disk whenever a parser is made
}

PYTEST = ["-m", "pytest", "-q", "-pno:cacheprovider", "-prunner.plugin"]

OPTIONS = ["--continue-on-collection-errors", "--timeout=1200"]
"""The timeout ends a test that hangs. A test that needs longer has its own."""

TESTS_FAILED = 1
COLLECTION_FAILED = 2
NO_TESTS = 5
"""Exit codes of pytest."""

CORE = 10
"""The load that keeps one core busy."""

ORDINARY_LOAD = 4

PAIR_LOAD = 7
"""The monitors of a pair use CPU time while it waits. So more pairs at a time take longer.

Two cores run two pairs, and an ordinary job uses the time in which those wait.
"""

EMULATED_LOAD = 10
"""The monitors of emulated machines time out if such a pair gets less than one core."""

MOST_AT_A_TIME = 6
"""The nodes of all labs share the 128 inotify instances that Linux allows root."""

MEBIBYTES_EACH = 1000
"""The memory that one lab may use."""


class Job(NamedTuple):
    """What one pytest process runs.

    name: for the lines that show the progress.
    suite: the Debian release of its machines, or "" if it needs none.
    load: how much CPU time it needs; see CORE.
    verbose: print a line for each test.
    in_memory: keep its temporary files in memory. Thousands of unit tests create a directory each,
        and removing one from a disk takes a millisecond.
    in_workspace: run it with the python3 of PATH and without root; see runner.workspace.
    """

    name: str
    files: Sequence[str]
    options: Sequence[str] = ()
    suite: str = ""
    load: int = ORDINARY_LOAD
    verbose: bool = False
    in_memory: bool = False
    in_workspace: bool = False


class Capacity(NamedTuple):
    """The cores and the free memory of a machine."""

    cores: int
    mebibytes: int

    @classmethod
    def of_this_machine(cls) -> Capacity:
        with open("/proc/meminfo", encoding="ascii") as lines:
            free = next(int(line.split()[1]) >> 10 for line in lines if "MemAvailable" in line)
        return cls(len(os.sched_getaffinity(0)), free)

    def fits(self, jobs: Sequence[Job]) -> bool:
        """Return True if the jobs can run at the same time. Any one job fits."""
        if len(jobs) == 1:
            return True
        if len(jobs) > min(MOST_AT_A_TIME, self.mebibytes // MEBIBYTES_EACH):
            return False
        return sum(job.load for job in jobs) <= self.cores * CORE


class Process:
    """A job that has been started.

    code: its exit code, or None until poll() has seen it end.
    results: those that poll() has returned.
    """

    def __init__(self, job: Job, workspace: Workspace | None = None) -> None:
        self.job = job
        self.started = time.monotonic()
        self.code: int | None = None
        self.results: list[Result] = []
        self._files = contextlib.ExitStack()
        self._unfinished_line = b""
        self._workspace = workspace if job.in_workspace else None
        self._reports = self._new_file()
        self._output = self._new_file()
        self._ledger = self._new_file()
        python, checkout, identity = sys.executable, CHECKOUT, {}
        if self._workspace:
            python, checkout, identity = workspace.python, workspace.checkout, workspace.identity
        self._child = subprocess.Popen(
            [python, *PYTEST, *OPTIONS, f"--results={self._reports.name}"]
            + [*job.options, *job.files],
            cwd=checkout,
            env=self._environment(),
            stdin=subprocess.DEVNULL,
            stdout=self._output,
            stderr=self._output,
            start_new_session=True,  # or Ctrl-C would interrupt it twice
            **identity,
        )

    def _environment(self) -> dict[str, str]:
        environment = {**os.environ, **ENVIRONMENT}
        if self._workspace:
            environment = {**self._workspace.environment(), **ENVIRONMENT}
            environment["PYTHONPATH"] = python_path(self._workspace.checkout)
            environment[book.VARIABLE] = self._ledger.name  # the run's ledger may belong to root
        if self.job.in_memory:
            environment["TMPDIR"] = self._new_directory()
        if self.job.suite:
            environment["LAB_SUITE"] = self.job.suite
        return environment

    def _new_file(self) -> IO[bytes]:
        """Return a temporary file that the job's user can write."""
        file = tempfile.NamedTemporaryFile("rb", buffering=0, dir=self._temporary_place())
        self._files.enter_context(file)
        if self._workspace:
            self._workspace.give(file.name)
        return file

    def _new_directory(self) -> str:
        """Return a temporary directory that the job's user can write, in memory if possible."""
        place = this_host.memory_directory() or self._temporary_place()
        path = self._files.enter_context(tempfile.TemporaryDirectory(prefix="mailha-", dir=place))
        if self._workspace:
            self._workspace.give(path)
        return path

    def _temporary_place(self) -> str | None:
        return self._workspace.temporary_place if self._workspace else None

    def poll(self) -> list[Result]:
        """Return the results that are new since the last call."""
        self.code = self._child.poll()
        *lines, self._unfinished_line = (self._unfinished_line + self._reports.read()).split(b"\n")
        new = [Result(*json.loads(line)) for line in lines]
        self.results += new
        return new

    def has_crashed(self) -> bool:
        """Return True if the results do not explain the exit code."""
        if self.code == TESTS_FAILED:
            return not any(result.problem for result in self.results)
        return self.code not in (0, NO_TESTS)

    def has_passed(self) -> bool:
        """Return True if the job has run tests, and each has passed."""
        if self.has_crashed() or not self.results:
            return False
        return not any(result.problem for result in self.results)

    def interrupt(self) -> None:
        """Make pytest remove its labs, and exit."""
        self._child.send_signal(signal.SIGINT)

    def close(self) -> str:
        """Wait for pytest's end, remove the temporary files, and return its output."""
        self._child.wait()
        with self._files:
            book.add(self._ledger.read().decode().splitlines())
            self._output.seek(0)
            return self._output.read().decode(errors="replace")
