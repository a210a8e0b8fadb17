# SPDX-License-Identifier: GPL-2.0-or-later
"""Start jobs as they fit the machine, and print their progress and a summary."""

from __future__ import annotations

import contextlib
import signal
import threading
import time
from typing import Callable, Iterator, Sequence

from runner.job import Capacity, Job, Process
from runner.plugin import Result
from runner.workspace import Workspace

LONGEST_SILENCE = 20.0
"""Seconds after which a line says what the run is doing."""

POLL_INTERVAL = 0.1

SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Run:
    """The jobs of one `tests/run`, and their results so far.

    activity: what the run is doing, for the line that ends a silence.
    remarks: lines for the summary.
    workspace: set it before a job with in_workspace starts.
    """

    def __init__(self, capacity: Capacity) -> None:
        self.results: list[tuple[Job, Result]] = []
        self.activity = "looking for the tests"
        self.remarks: list[str] = []
        self.workspace: Workspace | None = None
        self.is_interrupted = False
        self._capacity = capacity
        self._running: list[Process] = []
        self._started = self._last_line = time.monotonic()

    def say(self, text: str) -> None:
        """Print a line with the time since the beginning."""
        self._last_line = time.monotonic()
        with contextlib.suppress(OSError):  # after a hangup, the jobs must still be ended
            print(f"{self._last_line - self._started:5.0f} s  {text}\n", end="", flush=True)

    @contextlib.contextmanager
    def never_silent(self) -> Iterator[None]:
        """Print the activity whenever nothing else was printed for a while."""
        is_over = threading.Event()

        def watch() -> None:
            while not is_over.wait(LONGEST_SILENCE / 20):
                if time.monotonic() - self._last_line > LONGEST_SILENCE:
                    self.say(f"{self.activity} ({self._totals()})")

        watcher = threading.Thread(target=watch)
        watcher.start()
        try:
            yield
        finally:
            is_over.set()
            watcher.join()

    def all(
        self, jobs: Sequence[Job], ended: Callable[[Process], None] = lambda process: None
    ) -> None:
        """Start each job as soon as it fits, the earlier ones first. A signal interrupts them.

        ended: called for each job that has come to its end without an interruption.
        """
        waiting = list(jobs)
        with self._signals_noted():
            try:
                while (waiting or self._running) and not self.is_interrupted:
                    self._start_those_that_fit(waiting)
                    names = ", ".join(job.name for job in self._running_jobs())
                    self.activity = f"running {names}; {len(waiting)} jobs wait"
                    time.sleep(POLL_INTERVAL)
                    self._poll(ended)
            finally:
                self._interrupt_jobs()

    def conclude(self) -> bool:
        """Print the failures, the remarks and the totals. Return True if nothing went wrong."""
        print()
        failures = self._failures()
        for line in [*failures, *self.remarks]:
            print(line)
        minutes, seconds = divmod(round(time.monotonic() - self._started), 60)
        verb = "was interrupted after" if self.is_interrupted else "took"
        print(f"The run {verb} {minutes} min {seconds} s.")
        print(self._totals(), flush=True)
        return not failures and not self.is_interrupted

    def durations(self) -> str:
        """Return a table with the time of each test, and of the commands and steps that it ran."""
        lines = ["seconds\tCPU seconds\tverdict\tDebian\ttest\tstep\n"]
        for job, result in self.results:
            test = f"{_verdict([result])}\t{job.suite}\t{result.name}"
            lines.append(f"{result.seconds:.2f}\t{result.cpu:.2f}\t{test}\t\n")
            for step, seconds, cpu in result.steps:
                lines.append(f"{seconds:.2f}\t{cpu:.2f}\t{test}\t{step}\n")
        return "".join(lines)

    @contextlib.contextmanager
    def _signals_noted(self) -> Iterator[None]:
        """Let a signal set is_interrupted. An exception could lose a process that just began."""

        def note(number, frame) -> None:
            self.is_interrupted = True

        handlers = {number: signal.signal(number, note) for number in SIGNALS}
        try:
            yield
        finally:
            for number, handler in handlers.items():
                signal.signal(number, handler)

    def _start_those_that_fit(self, waiting: list[Job]) -> None:
        for job in list(waiting):
            if self._capacity.fits([*self._running_jobs(), job]):
                waiting.remove(job)
                self._running.append(Process(job, self.workspace))

    def _running_jobs(self) -> list[Job]:
        return [process.job for process in self._running]

    def _poll(self, ended: Callable[[Process], None]) -> None:
        for process in list(self._running):
            for result in process.poll():
                self._count(process.job, result)
            if process.code is not None:
                self._running.remove(process)
                ended(process)
                self._report_end(process)

    def _count(self, job: Job, result: Result) -> None:
        self.results.append((job, result))
        if result.problem or job.verbose:
            test = result.name.partition("::")[2] or result.name
            self.say(f"{_verdict([result])}  {job.name}: {test}, {result.seconds:.0f} s")

    def _report_end(self, process: Process) -> None:
        job, output, results = process.job, process.close(), list(process.results)
        if process.has_crashed():
            results.append(Result(" ".join(job.files), f"pytest exited with {process.code}"))
            self.results.append((job, results[-1]))
        seconds, cpu = time.monotonic() - process.started, sum(result.cpu for result in results)
        line = f"{job.name}: {len(process.results)} tests, {seconds:.0f} s, {cpu:.0f} s of CPU"
        if any(result.problem for result in results):
            line += f"\n{output}"
        self.say(f"{_verdict(results)}  {line}")

    def _interrupt_jobs(self) -> None:
        for process in self._running:
            self.activity = "waiting until the interrupted jobs have removed their labs"
            process.interrupt()
        while self._running:
            self._running.pop().close()

    def _failures(self) -> list[str]:
        lines = []
        for job, result in self.results:
            if result.problem:
                place = f" on {job.suite}" if job.suite else ""
                lines.append(f"FAILED {result.name}{place}: {result.problem}")
        return lines

    def _totals(self) -> str:
        failed = len(self._failures())
        return f"{len(self.results) - failed} passed, {failed} failed"


def _verdict(results: Sequence[Result]) -> str:
    return "FAILED" if any(result.problem for result in results) else "passed"
