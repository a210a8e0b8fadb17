# SPDX-License-Identifier: GPL-2.0-or-later
"""Run the related tests of one mutant, until the first of them fails."""

import collections
import json
import os
import socket
import subprocess
import sys

# The limit for one test. It is long, because a busy machine must not count as a noticed break.
TEST_SECONDS = 180


def start_pytest(copy, *arguments, pass_fds=(), **environment):
    command = [copy / "tests/mutation/confine", sys.executable, "-m", "pytest", "-q", "--tb=line"]
    options = ["-rfE", "--assert=plain", "-pno:cacheprovider", f"--timeout={TEST_SECONDS}"]
    # The tests of properties must draw the same examples in each run.
    options += ["--hypothesis-seed=0", "--basetemp=/tmp/t"]
    return subprocess.Popen(
        [*command, *options, *arguments],
        cwd=copy,
        env={"PATH": os.environ["PATH"], "PYTHONPATH": "tests", **environment},
        pass_fds=pass_fds,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
    )


class Trials:
    """Tries mutants in forks of one pytest, which has imported everything once; see forking.py."""

    def __init__(self, copy, test_files, related):
        self._copy = copy
        self._related = related
        self._killers = collections.defaultdict(list)
        ours, theirs = socket.socketpair()
        with ours, theirs:
            self._channel = ours.makefile("rw")
            number = theirs.fileno()
            self._pytest = start_pytest(
                copy, "-pmutation.forking", *test_files, pass_fds=[number], CHANNEL=str(number)
            )

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        self._channel.close()
        self._pytest.communicate()

    def run(self, mutant, changed):
        """Return the result, and the test that has failed. changed: the module's new source."""
        # A test that has noticed one change of a function often notices the next one too.
        killers = self._killers[mutant.path, mutant.function_line]
        tests = sorted(self._related.of(mutant), key=lambda test: test not in killers)
        result, failure = self._ask(mutant, changed, tests)
        if failure in tests and failure not in killers:
            self._require_pass(mutant, [failure])
            killers.append(failure)
        elif result != "survived" and failure not in tests:
            self._require_pass(mutant, tests[:1])
        return result, failure

    def _require_pass(self, mutant, tests):
        """A test that also fails without the change proves nothing."""
        source = (self._copy / mutant.path).read_text()
        if self._ask(mutant, source, tests)[0] != "survived":
            raise SystemExit(f"{tests} fails alone, even if {mutant.path} is not changed")

    def _ask(self, mutant, source, tests):
        request = {
            "path": str(self._copy / mutant.path),
            "source": source,
            "line": 0 if self._related.runs_at_import(mutant) else mutant.function_line,
            "tests": {test: self._related.cpu_limit(test) for test in tests},
        }
        print(json.dumps(request), file=self._channel, flush=True)
        answer = self._channel.readline()
        if not answer:
            raise SystemExit(f"pytest has ended:\n{self._pytest.stdout.read()}")
        return json.loads(answer)
