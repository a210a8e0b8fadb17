# SPDX-License-Identifier: GPL-2.0-or-later
"""Validate the address and relay for alerts, send test alerts, and manage Pacemaker's alert.

There are two kinds of alerts: mailha-watch.timer sends them through an external relay or a webhook,
and Pacemaker's alert agent sends them through the local sendmail.
"""

from __future__ import annotations

import re
import shlex
from xml.etree.ElementTree import Element

from mailha.alerts import events as alert
from mailha.common import errors
from mailha.pair.cluster import Cluster
from mailha.pair.node import Node
from mailha.products import programs
from mailha.site import model, render
from mailha.site.model import ALERT_PROGRAM, Pair, Site
from mailha.site.patch import Patch
from mailha.steps import cluster
from mailha.steps.step import Step

NO_RECIPIENT = "nobody"

TEST_TIMEOUT = 120.0
"""Timeout for sending a test alert by email and to the webhook, in seconds."""


def address_error(answer: str) -> str:
    """Return why an answer is neither an email address nor NO_RECIPIENT, or "" if it is valid."""
    return (
        ""
        if answer == NO_RECIPIENT
        or re.fullmatch(r"[\w.+%][\w.+%-]*@[\w-]+(\.[\w-]+)+", answer, re.ASCII)
        else "that is not an email address"
    )


def recipient_error(source: Node, answer: str) -> str:
    """Return why Pacemaker cannot send alerts to an address, or "" if it can.

    source: the active node.
    """
    if answer == NO_RECIPIENT or address_error(answer):
        return address_error(answer)
    return (
        ""
        if source.test(f"[ -x {alert.SENDMAIL} ]")
        else f"{alert.SENDMAIL} is missing on {source.name}: specify a relay, or install Postfix there"
    )


def relayhost(node: Node) -> str:
    """Return the relayhost of a node's Postfix as HOST:PORT, or "" if it has none."""
    match = re.match(r"(\[[^]]+\]|[^:,\s]+)(?::(\w+))?", node.query(programs.READ_RELAYHOST))
    if match is None:
        return ""
    port = match[2] or "smtp"
    ports = {"smtp": "25", "submission": "587", "smtps": "465", "submissions": "465"}
    return f"{match[1] if ':' in match[1] else match[1].strip('[]')}:{ports.get(port, port)}"


def is_cluster_host(pair: Pair, host: str) -> bool:
    """Return True if a host name or address refers to a node or to the floating address."""
    names = {
        host.lower(),
        *(
            line.split()[0]
            for line in pair.active.query(
                f"timeout 20 getent ahosts -- {shlex.quote(host)}"
            ).splitlines()
        ),
    }
    local_names = {
        pair.site.ip,
        pair.site.ip6,
        "localhost",
        "::1",
        "::",
        "0.0.0.0",
        *(node.name.lower() for node in pair.nodes),
        *(
            address
            for node in pair.nodes
            for address in re.findall(r"\binet6? ([^/\s]+)", node.query("ip -oneline address show"))
        ),
    }
    return any(name in local_names or re.fullmatch(r"127(\.\d+){3}", name) for name in names)


def is_local_domain(node: Node, domain: str) -> bool:
    """Return True if Postfix or Exim on a node delivers mail for a domain locally."""
    return bool(re.fullmatch(r"[\w.-]+", domain)) and node.test(
        f"domain={domain.lower()}\n{programs.IS_LOCAL_DOMAIN}"
    )


def test_delivery(node: Node) -> str:
    """Send a test alert through the relay and the webhook. Return the error, or ""."""
    try:
        output = node.run(
            'output=$(mailha alert test --here 2>&1) || echo "${output:-no reason}"',
            timeout=TEST_TIMEOUT,
        )
    except errors.Failed as error:
        return str(error)
    return "; ".join(re.findall("FAILED: (.*)", output) or output.splitlines())


def send_test(host: Node, recipient: str) -> str:
    """Send a test alert from a node as Pacemaker would, and return the result as a sentence.

    recipient: the administrator's answer.
    """
    if recipient in ("", NO_RECIPIENT):
        return "No alerts will be sent. Run 'mailha setup' again to specify a relay or a webhook."
    kind, to = (f"{alert.VARIABLE_PREFIX}{name}" for name in ("kind", "recipient"))
    try:
        host.run(f"{kind}={alert.TEST} {to}={shlex.quote(recipient)} {ALERT_PROGRAM}")
    except errors.Failed as error:
        return f"Cannot send a test alert to {recipient}: {error}"
    return (
        f"A test alert is on its way to {recipient}. If it does not arrive, 'mailq' on "
        f"{host.name} shows why."
    )


class RemoveEventAlert(Step):
    """Delete the Pacemaker alert that setup added. Other alerts are kept."""

    title = "remove Pacemaker's alert, which the timer's alerts replace"

    def done(self) -> bool:
        """Return True if the alert is gone."""
        return not cluster.has_element(self.node, model.ALERT)

    def apply(self) -> None:
        """Delete the alert's element."""
        self.node.run(
            f"cibadmin --delete --scope alerts --xml-text '<alert id=\"{model.ALERT}\"/>'"
        )


class SetRecipient(Step):
    """Replace the first alert recipient of a running pair."""

    def __init__(self, node: Node, site: Site, recipient: str) -> None:
        super().__init__(node)
        self.title = f"send alerts to {recipient}"
        self._site = site
        self._recipient = recipient

    def done(self) -> bool:
        """Return True if an alert has this recipient."""
        return any(
            recipient.get("value") == self._recipient
            for element in self._alerts()
            for recipient in element.iter("recipient")
        )

    def apply(self) -> str:
        """Add the alert or change its recipient, and send a test alert."""
        patch = Patch(old=cluster.is_old_pacemaker(self.node))
        existing = next(iter(self._alerts()), None)
        if existing is None:
            render.add_alert(patch, self._site, self._recipient)
        else:
            name, first = existing.attrib["id"], existing.find("recipient")
            patch.add(
                patch.add("alerts", "alert", name),
                "recipient",
                f"{name}-recipient-1" if first is None else first.attrib["id"],
                value=self._recipient,
            )
        self.node.run(cluster.MODIFY, stdin=str(patch))
        return send_test(self.node, self._recipient)

    def _alerts(self) -> list[Element]:
        return [
            element
            for element in Cluster(self.node).configuration().section("alerts")
            if element.get("path") == ALERT_PROGRAM
        ]
