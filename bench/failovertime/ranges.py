# SPDX-License-Identifier: GPL-2.0-or-later
"""The range of a figure over the runs, and whether one pair is slower than chance explains.

Two medians alone cannot be compared: Pacemaker and Dovecot pause for a second in some runs, and
either median may contain that second. So each run of one pair is compared with each run of the
other, which is the one-sided test of Mann and Whitney.
"""

from __future__ import annotations

import functools
import itertools
import math
import statistics
from typing import NamedTuple, Sequence

CHANCE = 0.05
"""A pair that is as fast as the other one is called slower with at most this probability."""

FEWEST_RUNS = 3
"""With fewer runs, no result is as improbable as CHANCE."""


class Comparison(NamedTuple):
    """Each run of a pair against each run of another pair.

    lost: the comparisons in which the first pair was slower. allowed: as many as chance explains.
    """

    lost: int
    allowed: int
    total: int


def compare(ours: Sequence[float], theirs: Sequence[float], resolution: float) -> Comparison:
    """Compare the seconds of two pairs. A difference up to the resolution does not count."""
    differences = [one - other for one, other in itertools.product(ours, theirs)]
    lost = [difference for difference in differences if difference > resolution]
    return Comparison(len(lost), _most_by_chance(len(ours), len(theirs)), len(differences))


def median_and_range(values: Sequence[float]) -> str:
    """Return a text such as "2.4 (2.2 to 3.0)"; for a single value, only that value."""
    median = show(statistics.median(values))
    if len(values) == 1:
        return median
    return f"{median} ({show(min(values))} to {show(max(values))})"


def show(value: float) -> str:
    """Return a figure as text. A pair that did not fail over has infinite figures."""
    return "never" if math.isinf(value) else f"{value:.1f}"


def _most_by_chance(ours: int, theirs: int) -> int:
    """Return the most lost comparisons that chance explains, for these numbers of runs."""
    rare_orders = CHANCE * math.comb(ours + theirs, ours)
    lost = ours * theirs
    orders = _count_orders(ours, theirs, lost)
    while orders <= rare_orders:
        lost -= 1
        orders += _count_orders(ours, theirs, lost)
    return lost


@functools.cache
def _count_orders(ours: int, theirs: int, lost: int) -> int:
    """Return in how many orders of the runs, from fast to slow, so many comparisons are lost."""
    if lost < 0:
        return 0
    if ours == 0 or theirs == 0:
        return 1 if lost == 0 else 0
    # The slowest run is either ours, and loses against each of theirs, or it is theirs.
    return _count_orders(ours - 1, theirs, lost - theirs) + _count_orders(ours, theirs - 1, lost)
