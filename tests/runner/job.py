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
from typing import NamedTuple, Sequence

import this_host
from runner.plugin import Result

CHECKOUT = Path(__file__).resolve().parents[2]

ENVIRONMENT = {
    "PYTHONPATH": os.pathsep.join(str(CHECKOUT / folder) for folder in ("lib", "lab", "tests")),
    "HYPOTHESIS_STORAGE_DIRECTORY": "/dev/null/none",
    "LANGUAGE": "C",  # or argparse looks for a translation on the disk whenever a parser is made
}

PYTEST = [sys.executable, "-m", "pytest", "-q", "-pno:cacheprovider", "-prunner.plugin"]

OPTIONS = ["--continue-on-collection-errors", "--timeout=1200"]
"""The timeout ends a test that hangs. A test that needs longer has its own."""

TESTS_FAILED = 1
COLLECTION_FAILED = 2
NO_TESTS = 5
"""Exit codes of pytest."""

CORE = 10
"""The load that keeps one core busy."""

ORDINARY_LOAD = 4

PAIR_LOAD = 6
"""The monitors of a pair use CPU time while it waits. So more pairs at a time take longer."""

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
    """

    name: str
    files: Sequence[str]
    options: Sequence[str] = ()
    suite: str = ""
    load: int = ORDINARY_LOAD
    verbose: bool = False
    in_memory: bool = False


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

    def __init__(self, job: Job) -> None:
        self.job = job
        self.started = time.monotonic()
        self.code: int | None = None
        self.results: list[Result] = []
        self._files = contextlib.ExitStack()
        self._reports = self._files.enter_context(tempfile.NamedTemporaryFile("rb", buffering=0))
        self._unfinished_line = b""
        self._output = self._files.enter_context(tempfile.TemporaryFile())
        environment = {**os.environ, **ENVIRONMENT}
        if job.in_memory:
            directory = tempfile.TemporaryDirectory(
                prefix="mailha-", dir=this_host.memory_directory()
            )
            environment["TMPDIR"] = self._files.enter_context(directory)
        if job.suite:
            environment["LAB_SUITE"] = job.suite
        self._child = subprocess.Popen(
            [*PYTEST, *OPTIONS, f"--results={self._reports.name}", *job.options, *job.files],
            cwd=CHECKOUT,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=self._output,
            stderr=self._output,
            start_new_session=True,  # or Ctrl-C would interrupt it twice
        )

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
            self._output.seek(0)
            return self._output.read().decode(errors="replace")
