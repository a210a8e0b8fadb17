# SPDX-License-Identifier: GPL-2.0-or-later
"""A plugin of pytest that records the lines that each test runs, and the times of those that pass.

It writes "coverage" and "seconds.json" into the directory $MEASUREMENTS.
"""

import json
import os
import time
from pathlib import Path

import coverage
import pytest

DIRECTORY = Path(os.environ["MEASUREMENTS"])

_tracer = coverage.Coverage(data_file=DIRECTORY / "coverage", include="lib/*", config_file=False)
_tracer.start()
_seconds = {}
_not_passed = set()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    _tracer.switch_context(item.nodeid)
    # The time on the clock would depend on the load of the machine.
    started = time.process_time() + sum(os.times()[2:4])
    result = yield
    if item.nodeid not in _not_passed:
        _seconds[item.nodeid] = time.process_time() + sum(os.times()[2:4]) - started
    return result


def pytest_runtest_logreport(report):
    if not report.passed:
        _not_passed.add(report.nodeid)


def pytest_sessionfinish():
    _tracer.stop()
    _tracer.save()
    (DIRECTORY / "seconds.json").write_text(json.dumps(_seconds))
