# SPDX-License-Identifier: GPL-2.0-or-later
"""The record from which `tests/run release` resumes.

A verdict counts only for the code on which it was reached. The code is all of a commit but its
documents, so the manual can be corrected without another run.
"""

from __future__ import annotations

import hashlib
import subprocess
import time
from pathlib import Path
from typing import NamedTuple, Sequence

from runner.job import CHECKOUT, Job, Process

PLACE = CHECKOUT / "release-verdicts.tsv"

PASSED = "passed"
FAILED = "failed"
ENDED = "ended"
"""The outcome in the last line of a run, which only adds its time."""


class Line(NamedTuple):
    """One line of the record.

    code: the result of code_digest().
    seconds: since the previous line of the same run, or since its beginning.
    """

    code: str
    seconds: str
    outcome: str
    job: str


def is_document(path: str) -> bool:
    """Return True for a file of the manual. The programs that generate pages are code."""
    if path.startswith(("docs/", "man/")):
        return not path.endswith((".py", "/generate"))
    return path.endswith(".md")


def uncommitted_code() -> list[str]:
    """Return the changed and the new files of the checkout, without the documents."""
    entries = _git("status", "--porcelain", "--no-renames", "--untracked-files=all")
    paths = [entry[len("XY ") :] for entry in entries]
    return [path for path in paths if not is_document(path)]


def code_digest() -> str:
    """Return a digest that is equal for commits that differ only in documents."""
    digest = hashlib.sha256()
    for entry in _git("ls-tree", "-r", "HEAD"):
        if not is_document(entry.partition("\t")[2]):
            digest.update(entry.encode())
    return digest.hexdigest()[:12]


def _git(*arguments: str) -> list[str]:
    # Root reads the checkout of another user, and must not rewrite its index.
    git = ["git", "-c", "safe.directory=*", "--no-optional-locks", "-C", str(CHECKOUT)]
    return subprocess.check_output([*git, *arguments, "-z"], text=True).split("\0")[:-1]


class Verdicts:
    """The verdicts for the code of the present commit. Lines are only appended to their file."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._code = code_digest()
        self._last_line = time.monotonic()

    def is_current(self) -> bool:
        """Return True if the checkout still has the code with which this run began."""
        return code_digest() == self._code and not uncommitted_code()

    def without_passed(self, jobs: Sequence[Job]) -> list[Job]:
        """Return the jobs that have failed or have no verdict."""
        passed = self._jobs_that_have(PASSED)
        return [job for job in jobs if _name(job) not in passed]

    def record(self, process: Process) -> None:
        """Add the verdict of a job that has ended, unless the code has changed meanwhile."""
        if self.is_current():
            self._append(PASSED if process.has_passed() else FAILED, _name(process.job))

    def record_end(self) -> None:
        """Add the time since the last verdict."""
        self._append(ENDED, "-")

    def summary(self, jobs: Sequence[Job]) -> list[str]:
        """Return the lines that say how far the jobs are, and how long all runs have taken."""
        passed = len(jobs) - len(self.without_passed(jobs))
        minutes, seconds = divmod(sum(int(line.seconds) for line in self._read()), 60)
        lines = [
            f"{passed} of the {len(jobs)} jobs of release have passed on this code.",
            f"All runs of release on this code took {minutes} min {seconds} s.",
        ]
        for name in sorted(self._jobs_that_have(PASSED) & self._jobs_that_have(FAILED)):
            lines.append(f"{name} has passed only after a failure on the same code.")
        if not self.is_current():
            lines.append("The code has changed during the run; the later verdicts do not count.")
        return lines

    def _jobs_that_have(self, outcome: str) -> set[str]:
        return {line.job for line in self._read() if line.outcome == outcome}

    def _append(self, outcome: str, job: str) -> None:
        seconds = round(time.monotonic() - self._last_line)
        self._last_line += seconds
        with self._path.open("a+") as record:
            record.seek(0)
            if record.read().rpartition("\n")[2]:
                record.write("\n")  # after a crash of the host, or an editor
            record.write("\t".join(Line(self._code, str(seconds), outcome, job)) + "\n")

    def _read(self) -> list[Line]:
        """Return the lines for this code. A damaged line is no verdict."""
        lines = []
        text = self._path.read_text(errors="replace") if self._path.exists() else ""
        for row in text.splitlines():
            fields = row.split("\t")
            if len(fields) == len(Line._fields) and fields[0] == self._code:
                lines.append(Line(*fields))
        return lines


def _name(job: Job) -> str:
    return f"{' '.join(job.files)} on {job.suite}"
