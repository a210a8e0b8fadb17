# SPDX-License-Identifier: GPL-2.0-or-later
"""Run the parts of the test suite that argv names; `tests/run` calls this.

Each file runs in a separate pytest process, several at a time. With pytest-xdist each worker would
import every file, and keep its labs until the whole run ends.

A skipped or xfailed test counts as failed. Otherwise a machine that can test nothing would pass. No
test is ever repeated: a test that fails now and then is a defect.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Dict, List, Mapping, NamedTuple, Sequence
from xml.etree import ElementTree

CHECKOUT = Path(__file__).resolve().parents[1]
PYTHONPATH = os.pathsep.join(str(CHECKOUT / folder) for folder in ("lib", "lab", "tests"))
ENVIRONMENT = {"PYTHONPATH": PYTHONPATH, "HYPOTHESIS_STORAGE_DIRECTORY": "/dev/null/none"}

sys.path.insert(0, str(CHECKOUT / "lab"))

from ledger import book  # noqa: E402
from twonode import evidence, image  # noqa: E402

_ONLY_ON_REQUEST = "matrix or slow or tools or kernels"

WAITING = {
    "lab": (["tests/lab"], f"not (extended or journey or {_ONLY_ON_REQUEST})"),
    "kernels": (["tests/lab"], "kernels"),
    "tools": (["tests/lab"], "tools"),
    "contract": (["tests/contract"], f"not (extended or {_ONLY_ON_REQUEST})"),
    "anywhere": (["tests/contract"], "anywhere"),
    "matrix": (["tests/lab", "tests/contract"], "(matrix or releases or slow) and not kernels"),
    "all": (["tests/lab", "tests/contract"], f"not (journey or {_ONLY_ON_REQUEST})"),
}
"""The parts that mostly wait, with their folders and marks (see setup.cfg).

The slowest part comes first, so that it does not run alone at the end.
"""

WITHOUT_ROOT = {"unit", "lint", "anywhere"}
"""The parts that any user can run. They keep no records."""

USUAL = os.environ.get("LAB_SUITE", "bookworm")
"""The Debian release for all tests. Other releases run only the tests that depend on the
release."""

ONE_LABORATORY = ("test_agent_", "test_cluster_")
"""Files with one of these prefixes share a lab, and therefore a pytest process."""

LONGEST = ("test_site_town.py", "test_site_power_cuts.py", "test_watchdog_faults.py",
           "test_watchdog_stalls.py")
"""Files that take much longer than their size suggests. They start first."""

JOURNEY = "test_journey_"
"""The prefix of the journeys' files; see tests/lab/journeys.py."""

LONG_JOURNEYS = ("drbd", "dovecot", "previous", "watchdog")
"""They start first, in this order."""

JOURNEY_RELEASES = {"dovecot": "trixie"}
"""The journeys that run on another release than the usual one, unless LAB_SUITE is set."""

EMULATED_JOURNEYS = ("drbd",)
"""Their machines run their own kernels."""

CORE = 10
"""The load that keeps one core busy."""

ORDINARY_LOAD = 4

JOURNEY_LOAD = 6
"""The monitors of a pair use CPU time while it waits. So more journeys at a time take longer."""

EMULATED_LOAD = 8
"""The monitors of emulated machines time out if three such pairs share two cores."""

MOST_AT_A_TIME = 6
"""The nodes of all labs share the 128 inotify instances that Linux allows root."""

MEBIBYTES_EACH = 1000
"""The memory that one lab may use."""

UNIT_JOBS = 4
"""More jobs than cores, because some tests wait. But each job costs the time for all imports."""

UNIT_OPTIONS = ["--assert=plain", "--showlocals", "--capture=no", *(f"-pno:{name}" for name in (
    "logging", "warnings", "faulthandler", "threadexception", "unraisableexception"))]
"""Options that save time. Assertion rewriting takes a fifth of the first run.

A failed test shows its local variables instead; `python3 -m pytest FILE` shows the details. The
plugins and the output capture cost time for each of thousands of tests, and change no result.
"""

OPTIONS = ["-q", "-pno:cacheprovider", "--continue-on-collection-errors", "--timeout=1200"]
"""The timeout ends a test that hangs. A test that needs longer has its own."""

LONGEST_REASON = 1000
"""Characters of a failure's message in the summary. A CI service may keep only the end of a log."""

NO_TESTS = 5            # pytest's exit code where no test of a file has the marks


class Job(NamedTuple):
    """One pytest process.

    verbose: print a line for each test.
    load: how much CPU time it needs; see CORE.
    """

    arguments: Sequence[str]
    environment: Mapping[str, str] = {}
    verbose: bool = True
    load: int = ORDINARY_LOAD


class Result(NamedTuple):
    """The result of one test."""

    seconds: float
    verdict: str
    name: str
    file: str


class Run:
    """The results of the jobs so far."""

    def __init__(self) -> None:
        """Begin a run."""
        self.passed: List[str] = []
        self.failed: List[str] = []
        self.results: List[Result] = []
        self._started = time.monotonic()
        self._running: List["subprocess.Popen[bytes]"] = []
        self.is_interrupted = False

    def say(self, text: str) -> None:
        """Print a line with the time since the beginning."""
        print(f"{time.monotonic() - self._started:7.1f} s  {text}", flush=True)

    def all(self, jobs: Sequence[Job], capacity: int) -> None:
        """Start the jobs in order, each as soon as its load fits into the capacity.

        After an interrupt, each job removes its labs.
        """
        free = threading.Semaphore(capacity)
        waiting = []
        with ThreadPoolExecutor(MOST_AT_A_TIME) as pool:
            try:
                for job in jobs:
                    for _ in range(job.load):
                        free.acquire()
                    waiting.append(pool.submit(self.job, job))
                    waiting[-1].add_done_callback(lambda _, load=job.load: free.release(load))
                for future in waiting:
                    future.result()
            except BaseException as error:
                self.failed.append(f"the run itself: {error!r}")
                self.is_interrupted = True
                pool.shutdown(wait=False, cancel_futures=True)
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
                    env={**os.environ, **ENVIRONMENT, **job.environment},
                    start_new_session=True)     # or Ctrl-C would interrupt it twice
            self._running.append(process)
            if self.is_interrupted:
                process.send_signal(signal.SIGINT)
            code = process.wait()
            self._running.remove(process)
            # The test in which pytest was interrupted has no name.
            cases = (ElementTree.parse(report).findall(".//testcase[@name]")
                     if report.exists() else [])
            good = all([self._count(case, job) for case in cases])
            if good and code not in (0, NO_TESTS):
                self.failed.append(f"pytest {' '.join(job.arguments)}: exited with {code}")
            if code not in (0, NO_TESTS) or not good:
                print(output.read_text(errors="replace"), flush=True)

    def _count(self, case: ElementTree.Element, job: Job) -> bool:
        """Count a test. Return True if it passed."""
        file, seconds = case.get("classname", ""), float(case.get("time", 0))
        name = f"{job.environment.get('LAB_SUITE', '')} {file}::{case.get('name')}".lstrip()
        problems = [element for element in case if element.tag in ("failure", "error", "skipped")]
        if problems:
            why = " ".join(problems[0].get("message", "").split())[:LONGEST_REASON]
            self.failed.append(f"{name}: {problems[0].tag}: {why}")
        else:
            self.passed.append(name)
        verdict = "FAILED" if problems else "passed"
        self.results.append(Result(seconds, verdict, name, file))
        if problems or job.verbose:
            self.say(f"{verdict} {seconds:6.1f} s  {name}")
        return not problems

    def conclude(self) -> bool:
        """Print what was slowest, the failures and the totals. Return True if all tests passed."""
        print("\nSlowest tests:")
        for result in sorted(self.results, reverse=True)[:20]:
            print(f"{result.seconds:7.1f} s  {result.name}")
        print("\nSlowest files:")
        by_file = Counter()
        for result in self.results:
            by_file[result.file] += result.seconds
        for file, seconds in by_file.most_common(20):
            print(f"{seconds:7.1f} s  {file}")
        for failure in self.failed:
            print(f"FAILED {failure}")
        if "LEFT_OUT" in os.environ:
            print(os.environ["LEFT_OUT"])
        print(f"{len(self.passed)} passed, {len(self.failed)} failed", flush=True)
        return bool(self.passed) and not self.failed


def files(folder: str) -> List[str]:
    """Return the files of tests in a folder, the largest first."""
    paths = [str(path.relative_to(CHECKOUT)) for path in (CHECKOUT / folder).glob("test_*.py")]
    return sorted(paths, key=lambda file: (-size(file), file))


def files_with_marks(folder: str, marks: str, suite: str) -> List[str]:
    """Return the files of a folder in which the marks select a test.

    One process for all files is faster than a job for each file that then finds nothing to run.
    """
    listing = subprocess.run(
        [sys.executable, "-m", "pytest", *OPTIONS, "--collect-only", "--assert=plain", "-m", marks,
         folder], cwd=CHECKOUT, stdin=subprocess.DEVNULL, capture_output=True, text=True,
        env={**os.environ, **ENVIRONMENT, "LAB_SUITE": suite})
    if listing.returncode not in (0, NO_TESTS):
        return files(folder)        # the job of a broken file reports the error
    return [file for file in files(folder) if file in listing.stdout]


def size(file: str) -> int:
    """Return the size of a file of the checkout."""
    return (CHECKOUT / file).stat().st_size


def computing(part: str, directory: str) -> List[Job]:
    """Return the jobs of unit or lint. directory: for their temporary files."""
    if part == "lint":
        return [Job(["tests/lint", "-k", checker]) for checker in ("not mypy", "mypy")]
    # argparse looks for a translation on the disk whenever a parser is made.
    environment = {"TMPDIR": directory, "LANGUAGE": "C"}
    # The files are distributed by size, so that the jobs take about the same time.
    return [Job([*UNIT_OPTIONS, *files("tests/unit")[first::UNIT_JOBS]], environment, verbose=False)
            for first in range(UNIT_JOBS)]


def waiting(part: str, suite: str) -> List[Job]:
    """Return the jobs of a part that mostly waits, on nodes of a release of Debian."""
    folders, marks = WAITING[part]
    if part == "matrix" and suite != USUAL:
        marks = "releases and not matrix"
    together: Dict[str, List[str]] = {}
    for folder in folders:
        for file in files_with_marks(folder, marks, suite):
            name = Path(file).name
            kind = next((start for start in ONE_LABORATORY if name.startswith(start)), file)
            together.setdefault(kind, []).append(file)
    groups = sorted(together.values(), key=lambda group: sum(map(size, group)), reverse=True)
    load = EMULATED_LOAD if part == "kernels" else ORDINARY_LOAD
    jobs = []
    for group in groups:
        # A stage needs the stages before it, so a journey runs whole.
        selection = "journey" if Path(group[0]).name.startswith(JOURNEY) else marks
        jobs.append(Job(["-m", selection, *group], {"LAB_SUITE": suite}, load=load))
    return jobs


def journey_names() -> List[str]:
    """Return the names of all journeys, the longest first."""
    names = {path.stem[len(JOURNEY):] for path in (CHECKOUT / "tests/lab").glob(f"{JOURNEY}*.py")}
    return [*LONG_JOURNEYS, *sorted(names - set(LONG_JOURNEYS))]


def journey(name: str, stages: str = "journey") -> Job:
    """Return the job of a journey. It ends at a failed stage, on which the later ones build.

    stages: the marks that select them.
    """
    suite = os.environ.get("LAB_SUITE", JOURNEY_RELEASES.get(name, USUAL))
    return Job(["--exitfirst", "-m", stages, f"tests/lab/{JOURNEY}{name}.py"], {"LAB_SUITE": suite},
               load=EMULATED_LOAD if name in EMULATED_JOURNEYS else JOURNEY_LOAD)


def longest_first(jobs: Sequence[Job]) -> List[Job]:
    """Return the jobs in an order in which none of the longest runs alone at the end."""
    return sorted(jobs, key=lambda job: Path(job.arguments[-1]).name not in LONGEST)


def capacity(cores: int, mebibytes: int) -> int:
    """Return the load that fits these cores and this much free memory. Any one job fits."""
    return max(EMULATED_LOAD, min(cores * CORE, mebibytes // MEBIBYTES_EACH * ORDINARY_LOAD))


def run_parts(parts: Sequence[str], journeys: Sequence[str], directory: str, run: Run) -> None:
    """Build the images, and run the journeys and the parts. The short jobs fill the end."""
    jobs = [job for part in parts if part not in WAITING for job in computing(part, directory)]
    for part in WAITING:
        for suite in (image.SUITES if part == "matrix" else [USUAL]) if part in parts else []:
            # Journeys build their images themselves, two releases at a time.
            if part != "anywhere" and not journeys:
                image.ensure(suite, run.say)
            jobs += waiting(part, suite)
    with open("/proc/meminfo", encoding="ascii") as lines:
        free = next(int(line.split()[1]) >> 10 for line in lines if "MemAvailable" in line)
    if journeys:
        run.say(f"starting the journeys {', '.join(journeys)}. Each takes many minutes, and prints "
                "its stages when it has ended")
    stages = "not slow" if "all" in parts else "journey"
    run.all([*(journey(name, stages) for name in journeys), *longest_first(jobs)],
            capacity(len(os.sched_getaffinity(0)), free))


def save_records(run: Run) -> None:
    """Keep the duration of each test and the ledger, next to the logs of the nodes."""
    evidence.PLACE.mkdir(parents=True, exist_ok=True)
    (evidence.PLACE / "durations.tsv").write_text(
        "".join(f"{test.seconds:.1f}\t{test.verdict}\t{test.name}\n" for test in run.results))
    (evidence.PLACE / "ledger.txt").write_text(
        "".join(f"{entry}\n" for entry in sorted(book.read())))


def main(arguments: Sequence[str]) -> int:
    """Run the parts, or "journey" with the names of journeys. Return the exit code."""
    parts, journeys = list(arguments), []
    if arguments[0] == "journey":
        parts, journeys = [], list(arguments[1:]) or journey_names()
        if unknown := set(journeys) - set(journey_names()):
            print(f"tests/run: unknown journey {min(unknown)}; use one of "
                  f"{', '.join(sorted(journey_names()))}", file=sys.stderr)
            return 2
    elif "all" in parts:
        parts, journeys = ["unit", "lint", "all"], journey_names()
    # Set SIGINT too. A shell starts background jobs with SIGINT ignored, and the pytest processes
    # would inherit that.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    run = Run()
    # Thousands of tests create a directory each, and removing one from a disk takes a millisecond.
    memory = "/dev/shm"
    roomy = os.access(memory, os.W_OK) and shutil.disk_usage(memory).free >= 512 << 20
    with tempfile.TemporaryDirectory(prefix="mailha-", dir=memory if roomy else None) as directory:
        ledger = Path(directory, "ledger")
        ledger.touch()
        os.environ[book.VARIABLE] = str(ledger)
        run_parts(parts, journeys, directory, run)
        if "all" in parts and not run.is_interrupted:
            run.all([Job(["tests/ledger"])], ORDINARY_LOAD)
        if journeys or set(parts) - WITHOUT_ROOT:
            save_records(run)
    return 0 if run.conclude() else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
