# SPDX-License-Identifier: GPL-2.0-or-later
"""The part of ``mailha setup`` about the DNS records of outgoing mail."""

from __future__ import annotations

import re
from typing import Sequence

from mailha.console.questions import NO, FatalError, Questions
from mailha.console.terminal import Terminal
from mailha.node.sockets import canonical
from mailha.pair.node import CommandFailed, Node
from mailha.products import programs
from mailha.services.contents import Contents
from mailha.site.addresses import senders
from mailha.site.model.model import Pair

ANSWER = "sender-dns"

_EXIM_INTERFACE = re.compile(r"^\s*interface\s*=\s*REMOTE_SMTP_INTERFACE\b", re.MULTILINE)


def ask_for_new_pair(terminal: Terminal, questions: Questions, pair: Pair, ip6: str) -> None:
    """Raise FatalError if other servers would newly reject the mail, unless that is accepted."""
    floating = [pair.site.ip, canonical(ip6)] if ip6 else [pair.site.ip]
    bound = floating if will_be_bound(pair.active, pair.site.contents) else []
    try:
        own = pair.standby.call(senders.own_sources, floating=floating)
    except CommandFailed:
        own = []
    _ask(terminal, questions, pair.active, senders.effective_sources(bound, own))


def ask_for_change(
    terminal: Terminal, questions: Questions, pair: Pair, addresses: Sequence[str]
) -> None:
    """Do the same for the new floating addresses of a running pair."""
    if addresses and will_be_bound(pair.active, pair.site.contents):
        _ask(terminal, questions, pair.active, addresses)


def will_be_bound(active: Node, site: Contents) -> bool:
    """Return True if setup's settings make the MTA send from the floating address."""
    if programs.EXIM not in programs.rows_for_site(site):
        return senders.is_bound_by_setup(site)
    # Setup defines a macro, which only Debian's transport uses.
    path = active.run(["exim", "-bP", "config_file"]).strip()
    configuration = active.read(path) if path else None
    return bool(_EXIM_INTERFACE.search(configuration or ""))


def _ask(terminal: Terminal, questions: Questions, active: Node, sources: Sequence[str]) -> None:
    try:
        remarks = active.call(senders.remarks_before_binding, sources=sources)
    except CommandFailed as error:
        remarks = [f"note: the DNS records for outgoing mail were not checked: {error}"]
    for remark in remarks:
        terminal.say(remark)
    if not any(remark.startswith(senders.LOSS_PREFIX) for remark in remarks):
        return
    question = "continue although outgoing mail may bounce"
    if not questions.agree(ANSWER, question, given=NO[0]):
        raise FatalError(
            "other servers may reject mail from the new source address; nothing was changed",
            remedy="add its PTR record, name it in SPF with ip4: or ip6:, and run 'mailha setup' "
            f"again; to continue without them, answer yes, or write '{ANSWER}: yes' in the "
            "answers file",
        )
