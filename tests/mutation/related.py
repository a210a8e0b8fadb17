# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the unit tests that can notice a mutant, from what measuring.py has recorded."""

import collections
import functools
import itertools
import json
import re
from pathlib import Path

import coverage


class RelatedTests:
    def __init__(self, checkout, measurements):
        self._checkout = checkout
        self._data = coverage.CoverageData(measurements / "coverage")
        self._data.read()
        # A test that fails without a mutant proves nothing, and is not in this file.
        self._seconds = json.loads((measurements / "seconds.json").read_text())

    def of(self, mutant):
        """Return the tests that run the changed statement, or that use the changed constant.

        Files whose names resemble the module's come first, then the files with the most tests.
        """
        by_line = self._tests_by_line(self._checkout / mutant.path)
        if mutant.imported_as:
            tests = set().union(*by_line.values(), self._users_of(mutant))
        else:
            tests = next((by_line[line] for line in reversed(mutant.lines) if line in by_line), [])
        files = collections.defaultdict(list)
        for test in sorted(self._seconds.keys() & tests, key=self._seconds.get):
            files[test.partition("::")[0]].append(test)
        words = set(re.split(r"[/_.]", mutant.path))

        def rank(file):
            return -len(words.intersection(Path(file).stem.split("_"))), -len(files[file]), file

        return list(itertools.chain(*(files[file] for file in sorted(files, key=rank))))

    def runs_at_import(self, mutant):
        """Return True if the changed statement also runs before the first test."""
        by_line = self._tests_by_line(self._checkout / mutant.path)
        return bool(mutant.imported_as) or any("" in by_line.get(line, ()) for line in mutant.lines)

    def cpu_limit(self, test):
        """Return the seconds of CPU after which a test counts as an endless loop."""
        return 1 + 3 * self._slowest_of(test.partition("::")[0])

    @functools.cache
    def _slowest_of(self, file):
        # Whichever test of a file runs first also pays for the fixtures that they share.
        return max(seconds for test, seconds in self._seconds.items() if test.startswith(file))

    def _users_of(self, mutant):
        """Yield the tests that run a line with the constant's name, or whose file imports it."""
        name = re.compile(rf"\b{mutant.imported_as}\b")
        module = Path(mutant.path).stem
        for path in self._checkout.glob("lib/**/*.py"):
            source = path.read_text()
            for number, line in enumerate(source.split("\n") if module in source else [], 1):
                if name.search(line):
                    yield from self._tests_by_line(path).get(number, [])
        # A test may read a table that was built from the constant, and run no line at all.
        imports = re.compile(rf"(?m)^from mailha\b.*\b{module}\b")
        for path in self._checkout.glob("tests/unit/test_*.py"):
            source = path.read_text()
            if imports.search(source) or module in source and name.search(source):
                yield from (test for test in self._seconds if f"/{path.name}::" in test)

    @functools.cache
    def _tests_by_line(self, path):
        return self._data.contexts_by_lineno(str(path))
