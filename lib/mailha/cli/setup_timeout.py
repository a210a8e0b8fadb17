# SPDX-License-Identifier: GPL-2.0-or-later
"""The part of ``mailha setup`` that asks for the node timeout."""

from __future__ import annotations

from mailha.cli.questions import Questions
from mailha.cli.terminal import Terminal
from mailha.steps.node_timeout import PHYSICAL, VIRTUAL, trouble

ANSWER = "node-timeout"

QUESTION = "node timeout in seconds"

PRICE = "A node that is silent for the node timeout is switched off. So a failover takes that " \
    "long, and about 4 s more; databases and filters add their own start. With a short timeout, " \
    f"a node that only stalls is switched off, too. {PHYSICAL} s suit real machines. A busy host " \
    f"stops a virtual machine for seconds, so give those {VIRTUAL} s."


def choose(terminal: Terminal, questions: Questions, default: int, *, settled: bool) -> int:
    """Return the timeout of a new pair. settled: whether an earlier call has made the cluster."""
    if not (settled and questions.known(ANSWER)):
        terminal.say(PRICE)
    seconds = int(questions.ask(ANSWER, QUESTION, str(default), trouble, settled=settled))
    if questions.is_unattended:
        terminal.say(f"The node timeout is {seconds} s; the answer '{ANSWER}' changes it.")
    return seconds
