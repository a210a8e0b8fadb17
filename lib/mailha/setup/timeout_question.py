# SPDX-License-Identifier: GPL-2.0-or-later
"""The part of ``mailha setup`` that asks for the node timeout."""

from __future__ import annotations

from mailha.console.questions import Questions
from mailha.console.terminal import Terminal
from mailha.steps.node_timeout import LONGEST, PHYSICAL, VIRTUAL, trouble

ANSWER = "node-timeout"

QUESTION = f"node timeout in seconds, 1 to {LONGEST}"

PRICE = "A node that is silent for the node timeout is switched off. So a failover takes that " \
    "long and about 4 s more, or 32 s more by a watchdog. Databases and filters add their own " \
    "start. With a short timeout, a node that only stalls is switched off, too. Real machines " \
    f"need {PHYSICAL} s. A busy host stops a virtual machine for seconds, so give it {VIRTUAL} s."


def choose(terminal: Terminal, questions: Questions, default: int, *, settled: bool) -> int:
    """Return the timeout of a new pair. settled: whether an earlier call has made the cluster."""
    if not (settled and questions.known(ANSWER)):
        terminal.say(PRICE)
    seconds = int(questions.ask(ANSWER, QUESTION, str(default), trouble, settled=settled))
    if questions.is_unattended:
        terminal.say(f"The node timeout is {seconds} s; the answer '{ANSWER}' changes it.")
    return seconds
