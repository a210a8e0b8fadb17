# SPDX-License-Identifier: GPL-2.0-or-later
"""The part of ``mailha setup`` about the firewall."""

from __future__ import annotations

from mailha.check.ports import describe
from mailha.console.questions import NO, FatalError, Questions, validate_yes_no
from mailha.console.terminal import Terminal
from mailha.pair.node import CommandFailed
from mailha.site.model.model import Pair
from mailha.steps import private_ports

CLOSE_PORTS = "close-ports"
UNKNOWN_FIREWALL = "unknown-firewall"


def ask(terminal: Terminal, questions: Questions, pair: Pair, *, reuse: bool) -> None:
    """Offer to close the ports that the pair would expose. Raises FatalError."""
    if reuse and questions.known(CLOSE_PORTS):
        return
    try:
        exposed = private_ports.exposed(pair, pair.active, is_single=True)
    except CommandFailed as error:
        problem = f"it is unknown which ports the firewall closes {error}"
        _accept_unknown(terminal, questions, problem)
        return
    questions.forget(UNKNOWN_FIREWALL)
    for node, allowed in exposed.items():
        terminal.say(f"Today the firewall of {pair.active.name} closes {describe(list(allowed))} "
                     f"to strangers. In the pair, {node.name} could let them in.")
    if exposed:
        terminal.say("Setup can prevent that with an nftables table of its own, and installs nft "
                     "if needed. Clients that are admitted today stay admitted.")
        questions.ask(CLOSE_PORTS, "keep these ports closed at each address of both nodes", "yes",
                      validate_yes_no, reuse=reuse)


def _accept_unknown(terminal: Terminal, questions: Questions, problem: str) -> None:
    terminal.warn(f"{problem}. Setup closes no port, so a private service may be open in the pair")
    if not is_declined(questions) and not questions.accept(UNKNOWN_FIREWALL, "continue anyway"):
        raise FatalError(f"{problem}; nothing was changed",
                         remedy="give both machines the same rules for the site's ports; then "
                         f"answer yes, or write '{UNKNOWN_FIREWALL}: yes' in the answers file")


def is_declined(questions: Questions) -> bool:
    """Return True if the administrator wants no port closed."""
    return questions.proposed(CLOSE_PORTS).lower() in NO


def may_close(questions: Questions) -> bool:
    """Return True unless the administrator has declined, or the ports are unknown."""
    return not is_declined(questions) and not questions.known(UNKNOWN_FIREWALL)
