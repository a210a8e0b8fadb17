# SPDX-License-Identifier: GPL-2.0-or-later
"""Run the size or the parts that argv names. `tests/run` has checked them, and describes them."""

from __future__ import annotations

import contextlib
import os
import signal
import sys
import tempfile
from pathlib import Path
from typing import Sequence

from ledger import book
from runner import parts, verdicts, workspace
from runner.job import CHECKOUT, Capacity, Job
from runner.run import SIGNALS, Run
from twonode import evidence, image

LEDGER = Job("ledger", ["tests/ledger"])


def build_images(run: Run, jobs: Sequence[Job]) -> None:
    """Build the images that the jobs lack. Raises image.ImageFailed."""
    for suite in sorted({job.suite for job in jobs if job.suite}):
        if not image.place(suite).is_dir():
            run.activity = f"building the image of Debian {suite}, once"
            run.say(run.activity)
            image.ensure(suite)


def select(arguments: Sequence[str]) -> list[Job]:
    """Return the jobs that the command line names. Raises parts.CannotSelect."""
    first, names = arguments[0], arguments[1:]
    if first == "journey":
        return parts.journeys(names or parts.journey_names())
    if first == "weekly":
        return parts.share(parts.weekly(), " ".join(names) or "1/1")
    if first.endswith(".py"):
        return parts.whole_files(arguments)
    jobs = []
    for name, jobs_of_part in parts.PARTS.items():
        if name in arguments:
            jobs += jobs_of_part()
    return jobs


def run_parts(run: Run, arguments: Sequence[str]) -> None:
    jobs = select(arguments)
    with contextlib.ExitStack() as stack:
        if any(job.in_workspace for job in jobs):
            run.activity = "installing the latest pytest, hypothesis and mypy"
            run.workspace = stack.enter_context(workspace.prepare(CHECKOUT))
            run.say(f"types and unit tests: {run.workspace.describe()}")
        build_images(run, jobs)
        run.all(jobs)
    if arguments[0] == "all":
        run.all([LEDGER])


def judge_ledgers(run: Run, files: Sequence[str]) -> None:
    """Join the ledgers of runs on several machines, and test them as `all` does."""
    for file in files:
        try:
            book.add(Path(file).read_text().splitlines())
        except OSError as error:
            raise parts.CannotSelect(f"cannot read the ledger {file}: {error.strerror}") from None
    run.all([LEDGER])


def run_release(run: Run) -> bool:
    """Run the jobs that have not passed on this code. Return True if all have passed now."""
    if changed := verdicts.uncommitted_code():
        raise parts.CannotSelect(
            f"release tests a commit, but {changed[0]} is not committed; "
            "commit it, or run single files with 'tests/run FILE'"
        )
    record = verdicts.Verdicts(verdicts.PLACE)
    whole = parts.release()
    jobs = record.without_passed(whole)
    run.say(f"running {len(jobs)} of the {len(whole)} jobs of release")
    try:
        build_images(run, jobs)
        run.all(jobs, record.record)
    finally:
        record.record_end()
        run.remarks += record.summary(whole)
    return record.is_current() and not record.without_passed(whole)


def save_records(run: Run) -> None:
    """Keep the durations and the ledger, next to the logs of the nodes."""
    evidence.PLACE.mkdir(parents=True, exist_ok=True)
    durations = evidence.PLACE / "durations.tsv"
    durations.write_text(run.durations())
    (evidence.PLACE / "ledger.txt").write_text("".join(f"{line}\n" for line in sorted(book.read())))
    run.remarks.append(f"The time and CPU time of each test and step are in {durations}.")


def perform(run: Run, arguments: Sequence[str]) -> bool:
    """Run the tests. Return False if that has proved nothing, although no test may have failed."""
    if arguments[0] == "release":
        return run_release(run)
    if arguments[0] == "ledger":
        judge_ledgers(run, arguments[1:])
    else:
        run_parts(run, arguments)
    return bool(run.results)


def main(arguments: Sequence[str]) -> int:
    """Return the exit code."""
    # Set SIGINT too. A shell starts background jobs with SIGINT ignored.
    for number in SIGNALS:
        signal.signal(number, signal.default_int_handler)
    run, is_proved = Run(Capacity.of_this_machine()), False
    with tempfile.NamedTemporaryFile(prefix="mailha-ledger-") as ledger, run.never_silent():
        os.environ[book.VARIABLE] = ledger.name
        try:
            is_proved = perform(run, arguments)
        except KeyboardInterrupt:
            run.is_interrupted = True
        except (parts.CannotSelect, image.ImageFailed, workspace.PythonFailed) as error:
            print(f"tests/run: {error}", file=sys.stderr)
            return 2 if isinstance(error, parts.CannotSelect) else 1
        if any(job.suite for job, _ in run.results):  # the other jobs run without root
            save_records(run)
    if "LEFT_OUT" in os.environ:
        run.remarks.append(os.environ["LEFT_OUT"])
    return 0 if run.conclude() and is_proved else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
