# SPDX-License-Identifier: GPL-2.0-or-later
"""Durations and moments as text for the administrator."""

import time


def duration(seconds: float) -> str:
    """Format a duration: "40 s", "12 min", "3 h", "2 days"."""
    for unit, length, limit in (("s", 1, 120), ("min", 60, 7200), ("h", 3600, 172800)):
        if seconds < limit:
            return f"{max(0, seconds) // length:.0f} {unit}"
    return f"{seconds // 86400:.0f} days"


def when(moment: float, now: float) -> str:
    """Return a moment as "07:12 today" or "2026-12-24 07:12"."""
    is_today = time.localtime(moment)[:3] == time.localtime(now)[:3]
    return time.strftime("%H:%M today" if is_today else "%Y-%m-%d %H:%M", time.localtime(moment))
