# SPDX-License-Identifier: GPL-2.0-or-later
"""Who is told of a failover: the address, and a test alert."""

from __future__ import annotations

import re
import shlex
from xml.etree.ElementTree import Element

from mailha import errors
from mailha.alerts import events as alert
from mailha.site import model, render
from mailha.site.model import Site
from mailha.site.node import SiteNode
from mailha.site.render import ALERT_PROGRAM, Patch
from mailha.steps import cluster
from mailha.steps.step import Step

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


class SetRecipient(Step):
    """Let a running pair send its alerts to an address, in place of the first one that it has."""

    def __init__(self, node: SiteNode, site: Site, recipient: str) -> None:
        super().__init__(node)
        self.title = f"send alerts to {recipient}"
        self._site = site
        self._recipient = recipient

    def done(self) -> bool:
        """Return whether an alert has this recipient."""
        return any(recipient.get("value") == self._recipient for element in self._alerts()
                   for recipient in element.iter("recipient"))

    def apply(self) -> str:
        """Add the alert or change its recipient, and send a test alert."""
        patch = Patch(old=cluster.is_old(self.node))
        existing = next(iter(self._alerts()), None)
        if existing is None:
            render.add_alert(patch, self._site, self._recipient)
        else:
            name, first = existing.attrib["id"], existing.find("recipient")
            patch.add(patch.add("alerts", "alert", name), "recipient",
                      f"{name}-recipient-1" if first is None else first.attrib["id"],
                      value=self._recipient)
        self.node.run(cluster.MODIFY, stdin=str(patch))
        return test(self.node, self._recipient)

    def _alerts(self) -> list[Element]:
        return [element for element in model.configuration(self.node).section("alerts")
                if element.get("path") == ALERT_PROGRAM]
