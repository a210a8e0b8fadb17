# SPDX-License-Identifier: GPL-2.0-or-later
"""The jobs of each size and part of `tests/run`. setup.cfg explains the markers."""

from __future__ import annotations

import fnmatch
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Callable, Sequence

from runner import job
from runner.job import CHECKOUT, Job
from twonode import image

USUAL = os.environ.get("LAB_SUITE", "bookworm")
"""The Debian release of the machines, apart from GATE, JOURNEY_SUITES and each_debian."""

MACHINE_FOLDERS = ("tests/lab", "tests/contract")
"""The folders whose tests need root and an image."""

QUICK = "--sizes=quick"
ALL = "--sizes=quick,all"
"""The options of pytest that select the tests of `tests/run` and of `tests/run all`."""

QUICK_JOURNEY = "short"

QUICK_CONTRACT = (
    "agents",
    "fence_agents",
    "fence_ipmi",
    "fence_racadm",
    "fence_libvirt",
    "agent_process",
    "executables",
)
"""The files of tests/contract that `tests/run` has time for."""

ANYWHERE = (
    "sync_sending",
    "sync_commands",
    "login_text",
    "fence_process",
    "agent_process",
    "executables",
)
"""The files of tests/contract that run in a container without rights."""

GATE = (
    # A real DRBD and SAN. On two cores, two of these run at a time, or one and an ordinary pair.
    ("tests/lab/test_journey_drbd.py", "bookworm"),
    ("tests/lab/test_journey_san.py", "bookworm"),
    ("tests/lab/test_kernels_one_link.py", "bookworm"),
    ("tests/lab/test_kernels_watchdog.py", "bookworm"),
    # Setup, upgrades and restores.
    ("tests/lab/test_update_release.py", "bookworm"),
    ("tests/lab/test_journey_previous.py", "bookworm"),
    ("tests/lab/test_journey_spare.py", "bookworm"),
    ("tests/lab/test_journey_dovecot.py", "trixie"),
    ("tests/lab/test_journey_watchdog.py", "bookworm"),
    ("tests/lab/test_journey_kopano.py", "trixie"),
    ("tests/lab/test_journey_bluemind.py", "bookworm"),
    ("tests/lab/test_journey_exim.py", "bookworm"),
    ("tests/lab/test_journey_docker.py", "bookworm"),
    ("tests/lab/test_journey_short.py", "bookworm"),
    ("tests/lab/test_spare_busy.py", "bookworm"),
    ("tests/lab/test_site_town.py", "bookworm"),
    ("tests/lab/test_restore.py", "bookworm"),
    ("tests/lab/test_bluemind_cluster.py", "bookworm"),
    ("tests/lab/test_docker_tasks.py", "bookworm"),
    # Power cuts during setup, and what earlier releases have stored.
    ("tests/lab/test_site_power_cuts.py", "bookworm"),
    ("tests/lab/test_restore_first_release.py", "bookworm"),
    ("tests/lab/test_update_by_previous.py", "bookworm"),
    # What a power cut or the copy of the configuration could damage.
    ("tests/lab/test_dovecot_power_cuts.py", "bookworm"),
    ("tests/lab/test_sync_losses.py", "bookworm"),
    ("tests/lab/test_newest_configuration.py", "bookworm"),
    # A frozen node, other fencing devices, a dead network, and hung servers.
    ("tests/lab/test_watchdog_faults.py", "bookworm"),
    ("tests/lab/test_fence_cluster.py", "bookworm"),
    ("tests/lab/test_cluster_links.py", "bookworm"),
    ("tests/lab/test_cluster_database.py", "bookworm"),
    ("tests/lab/test_dovecot_agent.py", "bookworm"),
    # The agents without the tool, and on Debian 11 with Pacemaker 2.0 and Python 3.9.
    ("tests/lab/test_without_tool.py", "bookworm"),
    ("tests/lab/test_own_agent.py", "bookworm"),
    ("tests/lab/test_cluster_power.py", "bullseye"),
    ("tests/lab/test_dovecot_agent.py", "bullseye"),
    ("tests/contract/test_agents.py", "bullseye"),
    # The packages, and the counters of a restore in the files of Debian 13's mail servers.
    ("tests/contract/test_package_upgrades.py", "bookworm"),
    ("tests/contract/test_restore_kopano.py", "trixie"),
    ("tests/contract/test_restore_uids.py", "trixie"),
)
"""The files of `release`, each with its Debian release.

On Debian 12, the tests run that are marked `release`. On the others, those of `all` run too.

They start in this order. A fix voids all verdicts, so the files that depend most on timing come
first, then those that depend on the most code, and then the longest.
"""

ON_TESTING = (
    "tests/lab/test_journey_cyrus.py",
    "tests/lab/test_journey_short.py",
    "tests/contract/test_packages.py",
    "tests/contract/test_agents.py",
    "tests/contract/test_fence_agents.py",
    "tests/contract/test_examples.py",
    "tests/contract/test_example_files.py",
    "tests/contract/test_printed_commands.py",
    "tests/contract/test_man_pages.py",
    "tests/contract/test_sudo_rs.py",
    "tests/contract/test_mariadb_default.py",
    "tests/lab/test_switch_restart.py",
)
"""The files of `testing`. They run whole, on Debian testing."""

KERNELS = ("kernels*", "journey_drbd", "journey_san")
"""The files whose machines are emulated, and run kernels of their own."""

ONE_LAB = ("agent_*", "cluster_*")
"""The files of tests/lab that match one of these share a lab, and therefore a pytest process."""

LONGEST = (
    *KERNELS,
    "journey_dovecot",
    "journey_watchdog",
    "site_power_cuts*",
    "journey_*",
    "watchdog_*",
)
"""These files start first and in this order, so that none of them runs alone at the end."""

JOURNEY_SUITES = {"journey_dovecot": "trixie", "journey_kopano": "trixie"}
"""The journeys that run on another Debian than the usual one, except in `weekly`."""

UNIT_JOBS = 3
"""More jobs than cores, because some tests wait. But each job costs the time for all imports."""

UNUSED_PLUGINS = ("logging", "warnings", "faulthandler", "threadexception", "unraisableexception")

UNIT_OPTIONS = ["--assert=plain", "--showlocals", "--capture=no"]
"""Options that save time. Assertion rewriting takes a fifth of the first run.

A failed test shows its local variables instead; `pytest FILE` shows the details. UNUSED_PLUGINS and
the output capture cost time for each of thousands of tests, and change no result.
"""


class CannotSelect(Exception):
    """The tests that the command line names do not exist, or cannot run in this checkout."""


def lint() -> list[Job]:
    return [
        Job("types", ["tests/lint/test_lint.py"], ["-k", "mypy"], in_workspace=True),
        Job("style", ["tests/lint"], ["-k", "not mypy and not sphinx"]),
    ]


def site() -> list[Job]:
    """Return the job that builds the manual. It is too slow for `check`."""
    return [Job("site", ["tests/lint"], ["-k", "sphinx"])]


def unit(sizes: str = ALL, *, in_workspace: bool = True) -> list[Job]:
    options = [sizes, *UNIT_OPTIONS, *(f"-pno:{name}" for name in UNUSED_PLUGINS)]
    # The files are distributed by size, so that the jobs take about the same time.
    files = _files("tests/unit")
    jobs = []
    for number in range(UNIT_JOBS):
        name = f"unit {number + 1}"
        own_files = files[number::UNIT_JOBS]
        jobs.append(Job(name, own_files, options, in_memory=True, in_workspace=in_workspace))
    return jobs


def contract() -> list[Job]:
    return _jobs(_selected("tests/contract", ALL), [ALL])


def lab() -> list[Job]:
    """Return the jobs of tests/lab in `all`, without the journeys."""
    files = [file for file in _selected("tests/lab", ALL) if not _is_journey(file)]
    return _jobs(files, [ALL])


def journey_names() -> list[str]:
    files = filter(_is_journey, _files("tests/lab"))
    return sorted(_subject(file).removeprefix("journey_") for file in files)


def journeys(names: Sequence[str]) -> list[Job]:
    """Return the jobs of whole journeys. Raises CannotSelect."""
    for name in names:
        if name not in journey_names():
            raise CannotSelect(f"unknown journey {name}; use one of {', '.join(journey_names())}")
    return _jobs([f"tests/lab/test_journey_{name}.py" for name in names], [])


def quick() -> list[Job]:
    """Return the jobs of `tests/run`. They need only Debian's packages, and nothing from PyPI."""
    files = [f"tests/contract/test_{subject}.py" for subject in QUICK_CONTRACT]
    return [*journeys([QUICK_JOURNEY]), *_jobs(files, [QUICK]), *unit(QUICK, in_workspace=False)]


def anywhere() -> list[Job]:
    """Return the jobs that take the place of quick() in a container without rights."""
    jobs = unit(QUICK, in_workspace=False)
    for subject in ANYWHERE:
        jobs.append(Job(f"contract/{subject}", [f"tests/contract/test_{subject}.py"], [QUICK]))
    return jobs


def everything() -> list[Job]:
    """Return the jobs of `all`. The other jobs run next to the clusters, and fill the end."""
    clusters = _jobs(_selected("tests/lab", ALL), [ALL])
    return [*clusters, *lint(), *site(), *unit(), *contract()]


def release() -> list[Job]:
    groups: dict[tuple[str, str], list[str]] = {}
    for file, suite in GATE:
        groups.setdefault((_name(file), suite), []).append(file)
    jobs = []
    for (name, suite), files in groups.items():
        sizes = "--sizes=release" if suite == "bookworm" else f"{ALL},release"
        jobs.append(_job(name, files, [sizes], suite))
    return jobs


def testing() -> list[Job]:
    return _jobs(ON_TESTING, [], image.TESTING)


def tools() -> list[Job]:
    return _jobs(_selected("tests/lab", "--sizes=tools"), [])


def weekly() -> list[Job]:
    """Return the jobs for all that `all`, `release` and `tools` leave out.

    A file with a `weekly` test runs whole, because its tests may build on each other.
    """
    jobs = []
    for folder in MACHINE_FOLDERS:
        jobs += _jobs(_selected(folder, "--sizes=weekly"), [], USUAL)
        files = _selected(folder, "-meach_debian")
        for suite in image.STABLE_SUITES:
            if suite != USUAL:
                left_over = [file for file in files if (file, suite) not in GATE]
                jobs += _jobs(left_over, ["--no-variants"], suite)
    return jobs


def share(jobs: Sequence[Job], fraction: str) -> list[Job]:
    """Return the jobs of one of several machines: "2/8" is the second. Raises CannotSelect."""
    match = re.fullmatch(r"(\d+)/(\d+)", fraction)
    if not match or not 1 <= int(match[1]) <= int(match[2]):
        raise CannotSelect(f"{fraction} is no share; use 2/8 for the second of eight machines")
    number, machines = int(match[1]), int(match[2])
    return list(jobs[number - 1 :: machines])


def whole_files(paths: Sequence[str]) -> list[Job]:
    """Return the jobs for files that need machines. Raises CannotSelect."""
    known = {}
    for folder in MACHINE_FOLDERS:
        for file in _files(folder):
            known[CHECKOUT / file] = file
    files = []
    for path in paths:
        if Path(path).resolve() not in known:
            raise CannotSelect(f"{path} is no file of tests in {' or '.join(MACHINE_FOLDERS)}")
        files.append(known[Path(path).resolve()])
    return _jobs(files, [])


PARTS: dict[str, Callable[[], list[Job]]] = {
    "testing": testing,
    "tools": tools,
    "all": everything,
    "quick": quick,
    "lab": lambda: [*journeys([QUICK_JOURNEY]), *lab()],
    "check": lambda: [*lint(), *unit(QUICK)],
    "lint": lambda: [*lint(), *site()],
    "unit": unit,
    "contract": contract,
    "anywhere": anywhere,
}
"""The parts in the order in which they start."""


def _jobs(files: Sequence[str], options: Sequence[str], suite: str = "") -> list[Job]:
    """Return the jobs for files that need machines, the longest first."""
    groups: dict[str, list[str]] = {}
    for file in files:
        groups.setdefault(_name(file), []).append(file)
    jobs = [_job(name, group, options, suite) for name, group in groups.items()]
    return sorted(jobs, key=_rank)


def _name(file: str) -> str:
    """Return the name of the job for a file, such as "lab/site_town" or "lab/cluster_*"."""
    folder = Path(file).parent.name
    for pattern in ONE_LAB:
        if folder == "lab" and _matches(file, [pattern]):
            return f"lab/{pattern}"
    return f"{folder}/{_subject(file)}"


def _job(name: str, files: Sequence[str], options: Sequence[str], suite: str) -> Job:
    first = files[0]
    suite = suite or os.environ.get("LAB_SUITE") or JOURNEY_SUITES.get(_subject(first), USUAL)
    if suite != USUAL:
        name += f" on {suite}"
    if _is_journey(first):
        options = [*options, "--exitfirst"]  # the later stages build on the one that has failed
    load = job.ORDINARY_LOAD
    if _matches(first, KERNELS):
        load = job.EMULATED_LOAD
    elif first.startswith("tests/lab/"):
        load = job.PAIR_LOAD
    return Job(name, files, options, suite, load=load, verbose=_is_journey(first))


def _rank(candidate: Job) -> tuple[int, int]:
    """Return a key that sorts the jobs of LONGEST first, and then the largest files."""
    places = (place for place, name in enumerate(LONGEST) if _matches(candidate.files[0], [name]))
    return next(places, len(LONGEST)), -sum(map(_size, candidate.files))


def _selected(folder: str, option: str) -> list[str]:
    """Return the files of a folder in which an option of pytest selects a test.

    One process for all files is faster than a job for each file that then finds nothing to run.
    """
    listing = subprocess.run(
        [sys.executable, *job.PYTEST, "--collect-only", "--assert=plain", option, folder],
        cwd=CHECKOUT,
        env={**os.environ, **job.ENVIRONMENT},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
    )
    if listing.returncode not in (0, job.NO_TESTS, job.COLLECTION_FAILED):
        raise CannotSelect(f"pytest cannot read {folder}:\n{listing.stdout}{listing.stderr}")
    # The listing also names a broken or skipped file, whose job then reports that.
    return [file for file in _files(folder) if file in listing.stdout]


def _files(folder: str) -> list[str]:
    """Return the files of tests in a folder, the largest first."""
    files = [f"{folder}/{path.name}" for path in (CHECKOUT / folder).glob("test_*.py")]
    return sorted(files, key=lambda file: (-_size(file), file))


def _size(file: str) -> int:
    return (CHECKOUT / file).stat().st_size


def _subject(file: str) -> str:
    """Return "site_town" for "tests/lab/test_site_town.py"."""
    return Path(file).stem.removeprefix("test_")


def _matches(file: str, patterns: Sequence[str]) -> bool:
    return any(fnmatch.fnmatch(_subject(file), pattern) for pattern in patterns)


def _is_journey(file: str) -> bool:
    return _matches(file, ["journey_*"])
