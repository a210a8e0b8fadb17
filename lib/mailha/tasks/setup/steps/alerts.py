# SPDX-License-Identifier: GPL-2.0-or-later
"""Validate the address and relay for alerts, send test alerts, and manage Pacemaker's alert.

There are two kinds of alerts: mailha-watch.timer sends them through an external relay or a webhook,
and Pacemaker's alert agent sends them through the local sendmail.
"""

from __future__ import annotations

import re
from xml.etree.ElementTree import Element

from mailha.alerts import events
from mailha.common import errors
from mailha.pair.cluster import Cluster
from mailha.pair.node import NO_SUCH_PROGRAM, Node
from mailha.site.model import model
from mailha.site.model.model import ALERT_PROGRAM, Pair, Site
from mailha.site.render import render
from mailha.site.render.patch import Patch
from mailha.steps import cluster
from mailha.steps.step import Step

TEST_TIMEOUT = 120.0
"""Timeout for sending a test alert by email and to the webhook, in seconds."""

_EMAIL_ADDRESS = re.compile(r"[\w.+%][\w.+%-]*@[\w-]+(\.[\w-]+)+", re.ASCII)

_NO_POSTFIX = (1, NO_SUCH_PROGRAM)
"""The exit codes of postconf if Postfix is not configured, or not installed."""

_UNRESOLVED = (2, 124)
"""The exit codes of getent for an unknown name, and of timeout for a silent name server."""


def address_error(answer: str) -> str:
    """Return why an answer is not an email address, or "" if it is valid."""
    if _EMAIL_ADDRESS.fullmatch(answer):
        return ""
    return "that is not an email address"


def recipient_error(source: Node, answer: str) -> str:
    """Return why Pacemaker cannot send alerts to an address, or "" if it can.

    source: the active node.
    """
    if address_error(answer):
        return address_error(answer)
    if source.succeeds(["test", "-x", events.SENDMAIL]):
        return ""
    return (
        f"{events.SENDMAIL} is missing on {source.name}: specify a relay, or install Postfix there"
    )


def _postfix_settings(node: Node, *names: str) -> str:
    """Return the expanded values, one on each line; none if the node does not use Postfix."""
    return node.run(["postconf", "-xh", *names], accept=(0, *_NO_POSTFIX))


def relayhost(node: Node) -> str:
    """Return the relayhost of a node's Postfix as HOST:PORT, or "" if it has none."""
    match = re.match(r"(\[[^]]+\]|[^:,\s]+)(?::(\w+))?", _postfix_settings(node, "relayhost"))
    if match is None:
        return ""
    port = match[2] or "smtp"
    ports = {"smtp": "25", "submission": "587", "smtps": "465", "submissions": "465"}
    host = match[1] if ":" in match[1] else match[1].strip("[]")
    return f"{host}:{ports.get(port, port)}"


def is_cluster_host(pair: Pair, host: str) -> bool:
    """Return True if a host name or address refers to a node or to the floating address."""
    lookup = ["timeout", "20", "getent", "ahosts", "--", host]
    names = {host.lower()}
    for line in pair.active.run(lookup, accept=(0, *_UNRESOLVED)).splitlines():
        names.add(line.split()[0])
    local_names = {*pair.site.ips, "localhost", "::1", "::", "0.0.0.0"}
    for node in pair.nodes:
        local_names.add(node.name.lower())
        local_names.update(own.ip for own in node.addresses())
    return any(name in local_names or re.fullmatch(r"127(\.\d+){3}", name) for name in names)


def is_local_domain(node: Node, domain: str) -> bool:
    """Return True if Postfix or Exim on a node delivers mail for a domain locally."""
    domain = domain.lower()
    if not re.fullmatch(r"[\w.-]+", domain):
        return False
    if node.has_program("postconf"):
        lists = ("mydestination", "virtual_mailbox_domains", "virtual_alias_domains")
        entries = _postfix_settings(node, *lists).replace(",", " ").split()
        return any(_has_domain(node, entry, domain) for entry in entries)
    for exim in ("exim4", "exim"):
        if node.has_program(exim):
            # The expansion fails if the configuration has no list with this name.
            condition = "${if match_domain{" + domain + "}{+local_domains}}"
            return node.run([exim, "-be", condition]) == "true"
    return False


def _has_domain(node: Node, entry: str, domain: str) -> bool:
    """Return True if an entry of a Postfix domain list matches: a file, a table or a name."""
    if entry.startswith("/"):
        return domain in (node.read(entry) or "").lower().splitlines()
    if ":" in entry:
        return node.succeeds(["timeout", "10", "postmap", "-q", domain, entry])
    return entry.lower() == domain


def test_delivery(node: Node) -> str:
    """Send a test alert through the relay and the webhook. Return the error, or ""."""
    try:
        result = node.attempt(["mailha", "alert", "test", "--here"], timeout=TEST_TIMEOUT)
    except errors.Failed as error:
        return str(error)
    if result.code == 0:
        return ""
    output = (result.stdout + result.stderr).strip() or "no reason"
    return "; ".join(re.findall("FAILED: (.*)", output) or output.splitlines())


def send_test(host: Node, recipient: str) -> str:
    """Send a test alert from a node as Pacemaker would, and return the result as a sentence.

    recipient: the administrator's answer.
    """
    if not recipient:
        return "No alerts will be sent. Run 'mailha setup' again to specify a relay or a webhook."
    prefix = events.VARIABLE_PREFIX
    variables = [f"{prefix}kind={events.TEST}", f"{prefix}recipient={recipient}"]
    try:
        host.run(["env", *variables, ALERT_PROGRAM])
    except errors.Failed as error:
        return f"Cannot send a test alert to {recipient}: {error}"
    return (
        f"A test alert is on its way to {recipient}. If it does not arrive, 'mailq' on "
        f"{host.name} shows why."
    )


class RemoveEventAlert(Step):
    """Delete the Pacemaker alert that setup added. Other alerts are kept."""

    title = "make sure that Pacemaker sends no second alert for a failover"

    def done(self) -> bool:
        """Return True if the alert is gone."""
        return not cluster.has_element(self.node, model.ALERT)

    def apply(self) -> None:
        """Delete the alert's element."""
        Cluster(self.node).delete("alert", model.ALERT)


class SetRecipient(Step):
    """Replace the first alert recipient of a running pair."""

    def __init__(self, node: Node, site: Site, recipient: str) -> None:
        super().__init__(node)
        self.title = f"send alerts to {recipient}"
        self._site = site
        self._recipient = recipient

    def done(self) -> bool:
        """Return True if an alert has this recipient."""
        for element in self._alerts():
            for recipient in element.iter("recipient"):
                if recipient.get("value") == self._recipient:
                    return True
        return False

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
        Cluster(self.node).modify(str(patch))
        return send_test(self.node, self._recipient)

    def _alerts(self) -> list[Element]:
        return [
            element
            for element in Cluster(self.node).configuration().section("alerts")
            if element.get("path") == ALERT_PROGRAM
        ]
