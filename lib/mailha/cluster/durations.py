# SPDX-License-Identifier: GPL-2.0-or-later
"""Read a duration in the cluster's configuration as Pacemaker does.

The parameters of mailha's own agents are stricter; see mailha.agent.values.Seconds.
"""

from __future__ import annotations

import re
from typing import Iterable

_NUMBER_AND_UNIT = re.compile(r"\+?([0-9]{1,18})(?:\.[0-9]*)?\s*(?:(ms|us|s|m|h)[a-z]*)?")
"""Pacemaker drops a fraction, and reads only the beginning of the unit."""

_UNITS = {"us": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0}

_ISO_8601 = re.compile(r"P(?=.*\d)(?:(\d+)W)?(?:(\d+)D)?(?:T(?:(\d+)H)?(?:(\d+)M)?(?:(\d+)S)?)?")

_ISO_UNITS = (7 * 86400.0, 86400.0, 3600.0, 60.0, 1.0)


def plain_seconds(text: str) -> float | None:
    """Return the seconds of "20", "20s" or "2min"; None if the text is invalid or negative."""
    match = _NUMBER_AND_UNIT.fullmatch(text.strip().lower())
    return int(match[1]) * _UNITS[match[2] or "s"] if match else None


def seconds(text: str) -> float | None:
    """As plain_seconds(), but also for a period of ISO 8601, such as "PT1M30S"."""
    period = _ISO_8601.fullmatch(text.strip())
    if period is None:
        return plain_seconds(text)
    return sum(float(count or 0) * unit for count, unit in zip(period.groups(), _ISO_UNITS))


def longest(values: Iterable[str | None]) -> float:
    """Return the longest of the values that a setting can have; 0 if none is a duration."""
    return max((seconds(value or "") or 0.0 for value in values), default=0.0)
