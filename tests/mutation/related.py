# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the unit tests that can notice a mutant, from what measuring.py has recorded."""

import collections
import functools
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

        return [files[file] for file in sorted(files, key=rank)]

    def _users_of(self, mutant):
        """Yield the tests that run a line with the constant's name, or whose file has the name."""
        name = re.compile(rf"\b{mutant.imported_as}\b")
        module = Path(mutant.path).stem
        for path in self._checkout.glob("lib/**/*.py"):
            source = path.read_text()
            for number, line in enumerate(source.split("\n") if module in source else [], 1):
                if name.search(line):
                    yield from self._tests_by_line(path).get(number, [])
        for path in self._checkout.glob("tests/unit/test_*.py"):
            source = path.read_text()
            if module in source and name.search(source):
                yield from (test for test in self._seconds if f"/{path.name}::" in test)

    @functools.cache
    def _tests_by_line(self, path):
        return self._data.contexts_by_lineno(str(path))
