# SPDX-License-Identifier: GPL-2.0-or-later
"""Wait for a condition on a node."""

from __future__ import annotations

import time
from typing import Callable


def wait_until(seconds: float, condition: Callable[[], object]) -> bool:
    """Wait until a condition is true. Return False if the time runs out first."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(1)
    return True
