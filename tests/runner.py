# SPDX-License-Identifier: GPL-2.0-or-later
"""Run the parts of the suite that argv names; `tests/run` calls this.

Each file has a pytest of its own, and several run at a time. With pytest-xdist each worker would
import every file, and keep the laboratories of its session until the whole run ends.

A test that was skipped, or expected to fail, has failed: otherwise a machine on which nothing can
be tested would pass everything.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Dict, List, Mapping, NamedTuple, Sequence
from xml.etree import ElementTree

CHECKOUT = Path(__file__).resolve().parents[1]
PYTHONPATH = os.pathsep.join(str(CHECKOUT / folder) for folder in ("lib", "lab", "tests"))

sys.path.insert(0, str(CHECKOUT / "lab"))

from twonode import image  # noqa: E402

WAITING = {
    "lab": (["tests/lab"], "not matrix and not slow and not tools and not kernels"),
    "kernels": (["tests/lab"], "kernels"),
    "tools": (["tests/lab"], "tools"),
    "contract": (["tests/contract"], "not matrix"),
    "anywhere": (["tests/contract"], "anywhere"),
    "matrix": (["tests/lab", "tests/contract"], "matrix or releases or slow"),
}
"""The parts that mostly wait: their folders, and the marks of their tests (see setup.cfg). What
takes longest comes first, or it would run alone at the end."""

USUAL = os.environ.get("LAB_SUITE", "bookworm")
"""The release of Debian on which all tests run. On the others the matrix has those alone that may
come out otherwise there."""

ONE_LABORATORY = ("test_agent_", "test_cluster_")
"""How the names of files begin that share a laboratory, and so a pytest."""

MOST_AT_A_TIME = 6
"""Nodes of all laboratories share the 128 inotify instances that Linux gives to root."""

MEBIBYTES_EACH = 1000
"""Memory that a laboratory may take."""

UNIT_JOBS = 4
"""More than cores, since some tests wait; not many more, since each job imports everything anew."""

UNIT_OPTIONS = ["--assert=plain", "--showlocals", "--capture=no", *(f"-pno:{name}" for name in (
    "logging", "warnings", "faulthandler", "threadexception", "unraisableexception"))]
"""Rewriting every assert before the first run takes a fifth of the whole time. What a failed one
compared is in the local variables; `python3 -m pytest FILE` spells it out. The plugins, and what
captures output, do something before and after each of thousands of tests, and decide about none."""

OPTIONS = ["-q", "-pno:cacheprovider", "--continue-on-collection-errors", "--timeout=1200"]
"""The slowest test takes a quarter of that time."""

NO_TESTS = 5            # pytest's exit code where no test of a file has the marks


class Job(NamedTuple):
    """One pytest: its arguments, and whether each test is worth a line."""

    arguments: Sequence[str]
    environment: Mapping[str, str] = {}
    tell: bool = True


class Run:
    """What came of the jobs so far."""

    def __init__(self) -> None:
        """Begin a run."""
        self.passed: List[str] = []
        self.failed: List[str] = []
        self._seconds: Dict[str, float] = Counter()     # by file
        self._started = time.monotonic()
        self._running: List["subprocess.Popen[bytes]"] = []
        self._interrupted = False

    def say(self, text: str) -> None:
        """Print a line with the time since the beginning."""
        print(f"{time.monotonic() - self._started:7.1f} s  {text}", flush=True)

    def all(self, jobs: Sequence[Job], at_a_time: int) -> None:
        """Run the jobs in order. At an interrupt each takes down what it has up."""
        with ThreadPoolExecutor(at_a_time) as pool:
            waiting = [pool.submit(self.job, job) for job in jobs]
            try:
                for future in waiting:
                    future.result()
            except BaseException as error:
                self.failed.append(f"the run itself: {error!r}")
                self._interrupted = True
                for future in waiting:
                    future.cancel()
                for process in list(self._running):
                    process.send_signal(signal.SIGINT)

    def job(self, job: Job) -> None:
        """Run a job to its end and count what it reports."""
        with tempfile.TemporaryDirectory() as directory:
            report, output = Path(directory, "report.xml"), Path(directory, "output")
            with output.open("wb") as stream:
                process = subprocess.Popen(
                    [sys.executable, "-m", "pytest", *OPTIONS, f"--junitxml={report}",
                     *job.arguments],
                    cwd=CHECKOUT, stdin=subprocess.DEVNULL, stdout=stream, stderr=stream,
                    env={**os.environ, "PYTHONPATH": PYTHONPATH,
                         "HYPOTHESIS_STORAGE_DIRECTORY": "/dev/null/none", **job.environment},
                    start_new_session=True)     # else a terminal interrupts it as well as we do
            self._running.append(process)
            if self._interrupted:
                process.send_signal(signal.SIGINT)
            code = process.wait()
            self._running.remove(process)
            # The test in which pytest was interrupted has no name.
            cases = (ElementTree.parse(report).findall(".//testcase[@name]")
                     if report.exists() else [])
            good = all([self._count(case, job) for case in cases])
            if good and code not in (0, NO_TESTS):
                self.failed.append(f"pytest {' '.join(job.arguments)}: ended with code {code}")
            if code not in (0, NO_TESTS) or not good:
                print(output.read_text(errors="replace"), flush=True)

    def _count(self, case: ElementTree.Element, job: Job) -> bool:
        """Count a test, and return whether it ran to its end and found nothing."""
        file, seconds = case.get("classname", ""), float(case.get("time", 0))
        name = f"{job.environment.get('LAB_SUITE', '')} {file}::{case.get('name')}".lstrip()
        wrong = [each for each in case if each.tag in ("failure", "error", "skipped")]
        self._seconds[file] += seconds
        if wrong:
            why = (wrong[0].get("message") or "").partition("\n")[0]
            self.failed.append(f"{name}: {wrong[0].tag}: {why}")
        else:
            self.passed.append(name)
        if wrong or job.tell:
            self.say(f"{'FAILED' if wrong else 'passed'} {seconds:6.1f} s  {name}")
        return not wrong

    def conclude(self) -> bool:
        """Say what took longest, what failed, and the numbers last; return whether all is well."""
        print("\nWhat took longest:")
        for file, seconds in Counter(self._seconds).most_common(20):
            print(f"{seconds:7.1f} s  {file}")
        for each in self.failed:
            print(f"FAILED {each}")
        if "LEFT_OUT" in os.environ:
            print(os.environ["LEFT_OUT"])
        print(f"{len(self.passed)} passed, {len(self.failed)} failed", flush=True)
        return bool(self.passed) and not self.failed


def files(*folders: str) -> List[str]:
    """Return the files of tests in these folders, the largest first."""
    found = [str(path.relative_to(CHECKOUT))
             for folder in folders for path in (CHECKOUT / folder).glob("test_*.py")]
    return sorted(found, key=lambda file: (-size(file), file))


def size(file: str) -> int:
    """Return the size of a file of the checkout."""
    return (CHECKOUT / file).stat().st_size


def computing(part: str, directory: str) -> List[Job]:
    """Return the jobs of unit or lint. directory: for what they write."""
    if part == "lint":
        return [Job(["tests/lint", "-k", checker]) for checker in ("flake8", "mypy")]
    # argparse looks for a translation on the disk whenever a parser is made.
    environment = {"TMPDIR": directory, "LANGUAGE": "C"}
    # Dealt out by size, they take about as long as each other.
    return [Job([*UNIT_OPTIONS, *files("tests/unit")[first::UNIT_JOBS]], environment, tell=False)
            for first in range(UNIT_JOBS)]


def waiting(part: str, suite: str) -> List[Job]:
    """Return the jobs of a part that mostly waits, on nodes of a release of Debian."""
    folders, marks = WAITING[part]
    if part == "matrix" and suite != USUAL:
        marks = "releases and not matrix"
    together: Dict[str, List[str]] = {}
    for file in files(*folders):
        name = Path(file).name
        kind = next((start for start in ONE_LABORATORY if name.startswith(start)), file)
        together.setdefault(kind, []).append(file)
    groups = sorted(together.values(), key=lambda group: -sum(map(size, group)))
    return [Job(["-m", marks, *group], {"LAB_SUITE": suite}) for group in groups]


def jobs_at_a_time(cores: int, mebibytes: int) -> int:
    """Return how many jobs run side by side on a machine with so much free memory."""
    return max(2, min(5 * cores // 2, MOST_AT_A_TIME, mebibytes // MEBIBYTES_EACH))


def main(parts: Sequence[str]) -> int:
    """Run the parts and return the exit code."""
    # SIGINT as well: a shell starts what is to run in the background with that one ignored, and
    # the jobs would inherit it.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    run = Run()
    # Thousands of tests make a directory each, and a disk takes a millisecond to remove it.
    memory = "/dev/shm"
    roomy = os.access(memory, os.W_OK) and shutil.disk_usage(memory).free >= 512 << 20
    with tempfile.TemporaryDirectory(prefix="mailha-", dir=memory if roomy else None) as directory:
        jobs = [job for part in parts if part not in WAITING for job in computing(part, directory)]
        for part in WAITING:
            for suite in (image.SUITES if part == "matrix"
                          else [USUAL]) if part in parts else []:
                if part != "anywhere":
                    image.ensure(suite, run.say)
                jobs += waiting(part, suite)
        with open("/proc/meminfo", encoding="ascii") as lines:
            free = next(int(line.split()[1]) >> 10 for line in lines if "MemAvailable" in line)
        run.all(jobs, jobs_at_a_time(len(os.sched_getaffinity(0)), free))
    return 0 if run.conclude() else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
