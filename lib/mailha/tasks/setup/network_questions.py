# SPDX-License-Identifier: GPL-2.0-or-later
"""The part of ``mailha setup`` about the firewall and the DNS."""

from __future__ import annotations

import contextlib

from mailha.check.ports import describe
from mailha.console.questions import NO, Questions, validate_yes_no
from mailha.console.terminal import Terminal
from mailha.node.sockets import canonical
from mailha.pair.node import CommandFailed
from mailha.site import senders
from mailha.site.model import Pair
from mailha.tasks.setup.steps import ports

CLOSE_PORTS = "close-ports"


def ask(terminal: Terminal, questions: Questions, pair: Pair, *, reuse: bool) -> None:
    """Offer to close the ports that the pair would expose, if there are any."""
    if reuse and questions.known(CLOSE_PORTS):
        return
    try:
        exposed = ports.exposed(pair)
    except CommandFailed as error:
        terminal.warn(f"it is unknown which ports the firewall closes {error}; give both machines "
                      "the same rules for the site's ports")
        return
    for node, allowed in exposed.items():
        terminal.say(f"Today the firewall of {pair.active.name} closes {describe(list(allowed))} "
                     f"to strangers. At {pair.site.ip}, {node.name} would let them in.")
    if exposed:
        terminal.say("Setup can prevent that with an nftables table of its own, and installs nft "
                     "if needed. Clients that are admitted today stay admitted.")
        questions.ask(CLOSE_PORTS, "keep these ports closed at the floating address", "yes",
                      validate_yes_no, reuse=reuse)


def warn_of_dns(terminal: Terminal, pair: Pair, ip6: str) -> None:
    """Name the DNS records that outgoing mail will lack, while there is time to add them."""
    floating = [pair.site.ip, canonical(ip6)] if ip6 else [pair.site.ip]
    bound = floating if senders.is_bound_by_setup(pair.site.contents) else []
    with contextlib.suppress(CommandFailed):
        sources = senders.effective_sources(
            bound, pair.standby.call(senders.own_sources, floating=floating))
        for remark in pair.active.call(senders.remarks_before_binding, sources=sources):
            terminal.say(remark)


def may_close(questions: Questions) -> bool:
    """Return True unless the administrator has declined."""
    return questions.proposed(CLOSE_PORTS).lower() not in NO
