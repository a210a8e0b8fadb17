# SPDX-License-Identifier: GPL-2.0-or-later
"""Median and quartiles."""

from __future__ import annotations

import statistics
from dataclasses import dataclass
from typing import Sequence


@dataclass(frozen=True)
class Spread:
    """The median and the quartiles of some figures."""

    lower: float
    median: float
    upper: float

    def __str__(self) -> str:
        return f"{self.median:.1f} ({self.lower:.1f} to {self.upper:.1f})"


def spread(values: Sequence[float]) -> Spread:
    """Return median and quartiles. Raises ValueError if there are no values."""
    if not values:
        raise ValueError("cannot compute the median of no values")
    if len(values) == 1:
        return Spread(values[0], values[0], values[0])
    return Spread(*statistics.quantiles(values, n=4, method="inclusive"))
