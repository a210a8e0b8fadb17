# SPDX-License-Identifier: GPL-2.0-or-later
"""A pytest plugin that reports each test to the runner as soon as it has ended."""

from __future__ import annotations

import json
import os
import time
from typing import NamedTuple, Sequence

LONGEST_REASON = 1000
"""Characters of a failure's message in the summary. A CI service may keep only the end of a log."""

NODES_CPU = "CPU seconds of the nodes"
STEPS = "steps"
"""The properties that tests/lab/conftest.py gives a test."""

QUICK = "quick"
"""The size of a test without a marker."""

SIZES = ("all", "release", "weekly", "tools", "testing")
"""The markers that say where a test runs. That of the test overrides that of its file."""


class Result(NamedTuple):
    """The result of one test, including its fixtures.

    problem: why it has not passed, or "".
    steps: the name, seconds and CPU seconds of each command and step of mailha that it ran.
    """

    name: str
    problem: str = ""
    seconds: float = 0.0
    cpu: float = 0.0
    steps: Sequence[tuple[str, float, float]] = ()

    @property
    def file(self) -> str:
        return self.name.partition("::")[0]


def pytest_addoption(parser):
    parser.addoption("--results", help="append each result to this file, as a line of JSON")
    parser.addoption("--sizes", help="run only the tests of these sizes, such as quick,all")
    parser.addoption("--no-variants", action="store_true", help="leave out the variants of tests")


def pytest_configure(config):
    if config.getoption("results"):
        config.pluginmanager.register(Reporter(config.getoption("results")))


def pytest_collection_modifyitems(config, items):
    if sizes := config.getoption("sizes"):
        items[:] = [item for item in items if _size(item) in sizes.split(",")]
    if config.getoption("no_variants"):
        items[:] = [item for item in items if not _is_variant(item)]


def _size(item) -> str:
    return next((mark.name for mark in item.iter_markers() if mark.name in SIZES), QUICK)


def _is_variant(item) -> bool:
    """Return True if the test itself, and not its file, is marked to run on only one Debian."""
    marks = {mark.name for mark in item.own_markers}
    return bool(marks & {"release", "weekly"}) and "each_debian" not in marks


class Reporter:
    """Joins pytest's reports of setup, call and teardown into one Result."""

    def __init__(self, path: str) -> None:
        self._path = path

    def pytest_collectreport(self, report):
        if not report.passed:
            self._write(Result(report.nodeid, _problem(report)))

    def pytest_runtest_logstart(self):
        self._reports = []
        self._own_cpu, self._children_cpu = time.process_time(), _children_cpu()

    def pytest_runtest_logreport(self, report):
        self._reports.append(report)

    def pytest_runtest_logfinish(self, nodeid):
        problems = (_problem(report) for report in self._reports if not report.passed)
        properties = dict(self._reports[-1].user_properties)
        # The children of a lab test run in its nodes, which have counted them already.
        cpu = properties.get(NODES_CPU) or _children_cpu() - self._children_cpu
        cpu += time.process_time() - self._own_cpu
        seconds = sum(report.duration for report in self._reports)
        self._write(Result(nodeid, next(problems, ""), seconds, cpu, properties.get(STEPS, ())))

    def _write(self, result: Result) -> None:
        with open(self._path, "a", encoding="ascii") as results:
            results.write(json.dumps(result) + "\n")


def _children_cpu() -> float:
    times = os.times()
    return times.children_user + times.children_system


def _problem(report) -> str:
    """Return why a phase of a test has not passed, as one line."""
    if isinstance(report.longrepr, tuple):
        message = report.longrepr[-1]  # the reason of a skip
    elif getattr(report.longrepr, "reprcrash", None):
        message = report.longrepr.reprcrash.message
    else:
        message = report.longreprtext.rpartition("\n")[2]
    return f"{report.when} {report.outcome}: {' '.join(message.split())[:LONGEST_REASON]}"
