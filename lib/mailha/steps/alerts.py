# SPDX-License-Identifier: GPL-2.0-or-later
"""Who is told of a failover: the address, and a test alert."""

from __future__ import annotations

import re
import shlex

from mailha import alert, errors
from mailha.site.node import SiteNode
from mailha.site.render import ALERT_PROGRAM

ANSWER = "tell"
"""The name of the answer with the address."""

NOBODY = "nobody"


def trouble(source: SiteNode, answer: str) -> str:
    """Return what is wrong with an answer, "" for nothing. source: the node with the mail."""
    if answer == NOBODY:
        return ""
    if not re.fullmatch(r"[\w.+%][\w.+%-]*@[\w-]+(\.[\w-]+)+", answer, re.ASCII):
        return "that is no mail address"
    return "" if source.test(f"[ -x {alert.SENDMAIL} ]") else \
        f"{source.name} has no {alert.SENDMAIL}: install Postfix there"


def test(host: SiteNode, recipient: str) -> str:
    """Send an alert from a node, as Pacemaker would; return what there is to say about it.

    recipient: the answer to the question.
    """
    if recipient in ("", NOBODY):
        return "Nobody is told of a failover: 'man mailha-alert' shows how to change that."
    kind, to = (f"{alert.VARIABLE}{name}" for name in ("kind", "recipient"))
    try:
        host.run(f"{kind}={alert.TEST} {to}={shlex.quote(recipient)} {ALERT_PROGRAM}")
    except errors.Failed as error:
        return f"No test alert could be sent to {recipient}: {error}"
    return f"A test alert is on its way to {recipient}. If it does not arrive, 'mailq' on " \
        f"{host.name} says why."
