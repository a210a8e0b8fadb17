# SPDX-License-Identifier: GPL-2.0-or-later
"""Show and apply a list of steps. A call that was cut short resumes at the first open step."""

from __future__ import annotations

import contextlib
from typing import Callable, Iterable, Sequence

from mailha.site.node import CommandFailed
from mailha.steps.interruptions import Uninterrupted
from mailha.steps.step import Step

Say = Callable[[str], None]


def run(steps: Iterable[Step], say: Say) -> None:
    """Apply each step that is not done. Raises errors.Failed and KeyboardInterrupt."""
    for step in steps:
        if not step.done():
            say(f"{step.node.name}: {step.title}")
            with contextlib.ExitStack() as stack:
                if not step.interruptible:
                    stack.enter_context(Uninterrupted())
                remark = step.apply()
            for line in (remark or "").splitlines():
                say(f"  {line}")


def show(steps: Sequence[Step], say: Say) -> None:
    """Show each step and whether it is done. Changes nothing. Raises Unreachable."""
    for step in steps:
        try:
            is_done = step.done()
        except CommandFailed:
            is_done = False     # it needs what an earlier step makes
        say(f"[{'done' if is_done else 'open'}] {step.node.name}: {step.title}")
