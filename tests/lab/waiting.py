# SPDX-License-Identifier: GPL-2.0-or-later
"""Wait for a condition by polling."""

from __future__ import annotations

import time
from typing import Callable, TypeVar

Result = TypeVar("Result")

PATIENCE = 240.0
"""The default timeout in seconds. It is generous, because the machine may be busy."""

COSTLY = 6.0
"""The most seconds of one call that count as its cost. A slower call is waiting, not computing."""


def wait_for(what: str, condition: Callable[[], Result], *, timeout: float = PATIENCE,
             max_pause: float = 1.0) -> Result:
    """Return the result of `condition` as soon as it is true; raise AssertionError at the timeout.

    what: appears in the failure, as in "still waiting for WHAT after 240 s".
    max_pause: the most seconds between two calls of a cheap `condition`.
    """
    begin = time.monotonic()
    while True:
        asked = time.monotonic()
        result = condition()
        if result:
            return result
        waited = time.monotonic() - begin
        if waited > timeout:
            raise AssertionError(
                f"still waiting for {what} after {timeout:.0f} s; last: {result!r}")
        # Poll less and less often, because each query of a cluster costs 0.1 s of CPU time.
        # `mailha check` costs seconds, so an expensive condition gets a pause twice as long.
        cost = min(time.monotonic() - asked, COSTLY)
        time.sleep(max(min(max_pause, 0.1 + waited / 10), 2 * cost))
