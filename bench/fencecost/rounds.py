# SPDX-License-Identifier: GPL-2.0-or-later
"""One run: every candidate once a round, in a rotating order; see sidebyside.order."""

from __future__ import annotations

from typing import Callable, Sequence

from sidebyside.order import comes, rotated

from fencecost.contestants import Contest
from fencecost.figures import Measured
from fencecost.promises import Results
from fencecost.stage import Stage

WARM_UP = 0
"""The seed of the warm-up runs, which fill the caches and do not count."""


def run(stage: Stage, contests: Sequence[Contest], rounds: int,
        progress: Callable[[str], None]) -> Results:
    """Measure every candidate, and return the results in the order of `contests`.

    rounds: the number of runs of a candidate that runs in every round. Raises stage.BenchFailed.
    """
    results = {contest: Measured(contest) for contest in contests}
    times = {contest: contest.times(rounds) for contest in contests}
    total = max(times.values())
    progress("warming up")
    for contest in contests:
        if contest.network.loss == 0.0:
            stage.run(contest, WARM_UP)
    for number in range(total):
        progress(f"round {number + 1} of {total}")
        turns = [contest for contest in contests if comes(number, times[contest], total)]
        for contest in rotated(turns, number):
            results[contest].runs.append(stage.run(contest, WARM_UP + 1 + number))
    return results
