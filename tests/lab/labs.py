# SPDX-License-Identifier: GPL-2.0-or-later
"""The labs of this process: their release, their logs after a failure, and their removal."""

from __future__ import annotations

import contextlib
import os
import re
from pathlib import Path
from typing import Iterator, List

from twonode import evidence, plan
from twonode.lab import Lab

SUITE = os.environ.get("LAB_SUITE", "bookworm")
"""The release of the nodes; `tests/run weekly` runs some tests on each."""

running_labs: List[Lab] = []


@contextlib.contextmanager
def keep(lab: Lab) -> Iterator[None]:
    """Save evidence from a lab when a test fails, and take the lab down at the end."""
    end_labs_of_dead_sessions()
    running_labs.append(lab)
    try:
        yield
    except Exception:
        # If a fixture fails, its lab is gone by the time pytest reports the failure.
        evidence.save(lab, evidence.PLACE / lab.name)
        raise
    finally:
        running_labs.remove(lab)
        lab.down()


def end_labs_of_dead_sessions() -> None:
    """Take down the labs that a killed test run has left."""
    for name in plan.existing():
        match = re.fullmatch(r"t(\d+)-\w+", name)
        if match and not Path(f"/proc/{match.group(1)}").exists():
            Lab(name).down()
