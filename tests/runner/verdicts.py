# SPDX-License-Identifier: GPL-2.0-or-later
"""The record of `tests/run release`: the last verdict of each file, with its commit.

A verdict stays valid on later commits, because a small fix must not cost hours. The summary counts
the verdicts of each commit, so the reader can judge which files to name again.
"""

from __future__ import annotations

import os
import subprocess
from collections import Counter
from pathlib import Path
from typing import NamedTuple, Sequence

from runner.job import CHECKOUT, Job, Process

PLACE = CHECKOUT / "release-verdicts.tsv"

PASSED = "passed"
FAILED = "failed"


class Verdict(NamedTuple):
    """One line of the record."""

    outcome: str
    commit: str
    seconds: str
    suite: str
    file: str


def current_commit() -> str:
    """Return the commit of the checkout, with "-dirty" if a file differs from it."""
    # Root reads the checkout of another user, and must not rewrite its index.
    git = ["git", "-c", "safe.directory=*", "--no-optional-locks", "-C", str(CHECKOUT)]
    commit = subprocess.check_output([*git, "rev-parse", "--short", "HEAD"], text=True).strip()
    changes = subprocess.check_output([*git, "status", "--porcelain", "--untracked-files=no"])
    return f"{commit}-dirty" if changes else commit


class Verdicts:
    """The record in a file. Lines are only appended, and the last one for a test file counts."""

    def __init__(self, path: Path, commit: str) -> None:
        self._path = path
        self._commit = commit

    def without_passed(self, jobs: Sequence[Job]) -> list[Job]:
        """Return the jobs for the files that have failed or have no verdict."""
        passed = {key for key, verdict in self._read().items() if verdict.outcome == PASSED}
        remaining = []
        for job in jobs:
            if files := [file for file in job.files if (job.suite, file) not in passed]:
                remaining.append(job._replace(files=files))
        return remaining

    def record(self, process: Process) -> None:
        """Add the verdict of each file of a job that has ended."""
        with self._path.open("a+") as record:
            record.seek(0)
            if record.read().rpartition("\n")[2]:
                record.write("\n")  # after a crash of the host, or an editor
            for file in process.job.files:
                results = [result for result in process.results if result.file == file]
                outcome = PASSED
                if process.has_crashed() or not results or any(test.problem for test in results):
                    outcome = FAILED
                seconds = f"{sum(result.seconds for result in results):.0f}"
                verdict = Verdict(outcome, self._commit, seconds, process.job.suite, file)
                record.write("\t".join(verdict) + "\n")
            record.flush()
            os.fsync(record)

    def summary(self, jobs: Sequence[Job]) -> list[str]:
        """Return the lines that say how far the files of these jobs are."""
        verdicts, passes, missing = self._read(), Counter(), 0
        lines = [f"The verdicts are in {self._path}; delete that file to begin again."]
        for job in jobs:
            for file in job.files:
                verdict = verdicts.get((job.suite, file))
                if verdict is None:
                    missing += 1
                elif verdict.outcome == PASSED:
                    passes[verdict.commit] += 1
                else:
                    lines.append(f"  failed on {verdict.commit}: {file} on {job.suite}")
        for commit, count in passes.items():
            which = "this commit" if commit == self._commit else "another commit"
            lines.append(f"  files that passed on {commit} ({which}): {count}")
        if missing:
            lines.append(f"  files without a verdict: {missing}; 'tests/run release' runs them")
        return lines

    def _read(self) -> dict[tuple[str, str], Verdict]:
        """Return the verdicts by Debian release and file. A damaged line is no verdict."""
        verdicts = {}
        text = self._path.read_text(errors="replace") if self._path.exists() else ""
        for line in text.splitlines():
            if len(line.split()) == len(Verdict._fields):
                verdict = Verdict(*line.split())
                verdicts[verdict.suite, verdict.file] = verdict
        return verdicts
