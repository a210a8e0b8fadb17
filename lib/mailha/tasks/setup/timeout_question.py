# SPDX-License-Identifier: GPL-2.0-or-later
"""The part of ``mailha setup`` that chooses the node timeout."""

from __future__ import annotations

from mailha.console.questions import Questions
from mailha.tasks.setup.steps.node_timeout import MAXIMUM, PHYSICAL_DEFAULT, VIRTUAL_DEFAULT

ANSWER = "node-timeout"

QUESTION = f"node timeout in seconds, 1 to {MAXIMUM}"

EXPLANATION = "A node that does not respond within the node timeout is fenced. A failover takes " \
    "the node timeout plus about 4 s (32 s with a watchdog), plus the time to start databases " \
    "and filters. With a short timeout, even a node that merely stalls is fenced. Physical " \
    f"machines need {PHYSICAL_DEFAULT} s. Virtual machines need {VIRTUAL_DEFAULT} s, because a " \
    "busy host can pause them for several seconds."


def choose(questions: Questions, default: int) -> int:
    """Return the node timeout of a new pair. Only `setup --change` asks for it."""
    return int(questions.remember(ANSWER, questions.proposed(ANSWER) or str(default)))
