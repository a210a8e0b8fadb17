# SPDX-License-Identifier: GPL-2.0-or-later
"""The part of ``mailha setup`` that asks for the node timeout."""

from __future__ import annotations

from mailha.console.questions import Questions
from mailha.console.terminal import Terminal
from mailha.steps.node_timeout import MAXIMUM, PHYSICAL_DEFAULT, VIRTUAL_DEFAULT, timeout_error

ANSWER = "node-timeout"

QUESTION = f"node timeout in seconds, 1 to {MAXIMUM}"

EXPLANATION = "A node that does not respond within the node timeout is fenced. A failover takes " \
    "the node timeout plus about 4 s (32 s with a watchdog), plus the time to start databases " \
    "and filters. With a short timeout, even a node that merely stalls is fenced. Physical " \
    f"machines need {PHYSICAL_DEFAULT} s. Virtual machines need {VIRTUAL_DEFAULT} s, because a " \
    "busy host can pause them for several seconds."


def choose(terminal: Terminal, questions: Questions, default: int, *, reuse: bool) -> int:
    """Ask for the node timeout of a new pair.

    reuse: True if an earlier run has already created the cluster.
    """
    if not (reuse and questions.known(ANSWER)):
        terminal.say(EXPLANATION)
    seconds = int(questions.ask(ANSWER, QUESTION, str(default), timeout_error, reuse=reuse))
    if questions.is_unattended:
        terminal.say(f"The node timeout is {seconds} s; the answer '{ANSWER}' changes it.")
    return seconds
