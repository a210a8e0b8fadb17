# SPDX-License-Identifier: GPL-2.0-or-later
"""Show and apply a list of steps. An interrupted run resumes at the first pending step."""

from __future__ import annotations

import contextlib
from typing import Callable, Iterable, Sequence

from mailha.common import activity
from mailha.pair.node import CommandFailed
from mailha.steps import progress
from mailha.steps.interruptions import Uninterrupted
from mailha.steps.step import Step

Reporter = Callable[[str], None]


def run(steps: Iterable[Step], report: Reporter) -> None:
    """Apply each step that is not done. Raises errors.Failed or KeyboardInterrupt."""
    for step in steps:
        if not step.done():
            report(f"{step.node.name}: {step.title}")
            with contextlib.ExitStack() as stack:
                if not step.interruptible:
                    stack.enter_context(Uninterrupted())
                stack.enter_context(activity.doing(step.title))
                stack.enter_context(progress.reported(report, step.progress))
                remark = step.apply()
            for line in (remark or "").splitlines():
                report(f"  {line}")


def show(steps: Sequence[Step], report: Reporter) -> None:
    """Show each step and whether it is done. Changes nothing. Raises NodeUnreachable."""
    for step in steps:
        try:
            is_done = step.done()
        except CommandFailed:
            is_done = False     # the check needs the result of an earlier step
        report(f"[{'done' if is_done else 'open'}] {step.node.name}: {step.title}")
