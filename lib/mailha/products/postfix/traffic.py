# SPDX-License-Identifier: GPL-2.0-or-later
"""The sessions and deliveries in Postfix's log.

Strangers choose names, addresses and replies. So each pattern matches from the start of a line, and
accepts no quoted address.
"""

from __future__ import annotations

import re
from typing import NamedTuple, Sequence

from mailha.products.postfix.instances import PostfixInstance
from mailha.products.postfix.maillog import LogLine

_ADDRESS = r'<([^\s"<>]*)>'
_HOST = r"[\w.-]+\[([\da-f.:]+)\](?::\d+)?"
_CLIENT = re.compile(rf"client={_HOST}(?:, orig_client={_HOST})?")
_SENDER = re.compile(rf"from={_ADDRESS}, size=")
_DELIVERY = re.compile(
    rf"to={_ADDRESS}, (?:orig_to={_ADDRESS}, )?relay=(\S+), (?:\w+=\S+, )*status=(\w+) \((.*)\)"
)
_FAULT = re.compile(
    rf"(?:milter-)?reject: [A-Z-]+ from {_HOST}: ((?:4\d\d )?"
    rf"(?:4\.3\.[015] (?:{_ADDRESS}: )?[^<;]+|4\.7\.[01] Service unavailable -[^;]+));"
)


class LoggedSession(NamedTuple):
    """A message that was accepted, or that was refused because of a fault of this server.

    fault: the reply; "" if the message was accepted.
    address: the sender, recipient or host that this reply names, if any.
    """

    time: float
    client: str
    fault: str = ""
    address: str = ""


class LoggedDelivery(NamedTuple):
    """An attempt to deliver to one recipient. A handover to a content filter is none.

    sender: "" for the null sender, or if the sender is unknown.
    relay: a transport, or a server as "name[address]:port".
    is_from_outside: another machine has sent the message, without a login.
    is_to_alias: the sender has written to another address than this recipient.
    """

    time: float
    program: str
    sender: str
    domain: str
    relay: str
    status: str
    reply: str
    is_from_outside: bool
    is_to_alias: bool


class LoggedTraffic:
    """What a part of the log shows. own: the IP addresses of the site.

    reloaded: when Postfix was last started or reloaded; 0 if that was before these lines.
    sessions: those of other machines since then.
    deliveries: without the failures before then, because a reload may have brought the repair.
    addresses: the senders and recipients of the accepted messages.
    """

    def __init__(self, instance: PostfixInstance, lines: Sequence[LogLine], own: set[str]) -> None:
        self.reloaded = 0.0
        self.sessions: list[LoggedSession] = []
        self.deliveries: list[LoggedDelivery] = []
        self.addresses: set[str] = set()
        self._own = own
        self._clients: dict[str, str] = {}
        self._senders: dict[str, str] = {}
        self._from_outside: set[str] = set()
        self._failed_pids: set[str] = set()
        self._filters: set[str] = set()  # their transports and ports
        for service in ["", *instance.overrides]:
            parts = instance.value(service, "content_filter").split(":")
            self._filters |= {parts[0], parts[-1]} - {"25"}
        for line in lines:
            self._add(line)

    def _add(self, line: LogLine) -> None:
        queue_id, _, text = line.text.partition(": ")
        if line.program == "master" and line.text.startswith(("reload ", "daemon started ")):
            self.reloaded, self.sessions = line.time, []
            self.deliveries = [mail for mail in self.deliveries if mail.status == "sent"]
        elif line.text.startswith("connect from "):
            self._failed_pids.discard(line.pid)
        elif (match := _CLIENT.match(text)) and (match[2] or match[1]) not in self._own:
            self._clients[queue_id] = match[2] or match[1]  # smtpd_proxy_filter hides the client
            if "sasl_method=" not in text:
                self._from_outside.add(queue_id)
        elif text.startswith("message-id=") and text != "message-id=<>":
            # A message returns from a filter with a new queue id.
            if self._from_outside & {queue_id, text}:
                self._from_outside |= {queue_id, text}
        elif match := _SENDER.match(text):
            self._senders[queue_id] = match[1]
            self.addresses.add(match[1])
            if queue_id in self._clients:
                self.sessions.append(LoggedSession(line.time, self._clients.pop(queue_id)))
        elif (match := _FAULT.match(text)) and match[1] not in self._own:
            if line.program != "smtpd" or line.pid not in self._failed_pids:
                self.sessions.append(LoggedSession(line.time, match[1], match[2], match[3] or ""))
            self._failed_pids.add(line.pid)
        elif match := _DELIVERY.match(text):
            self._add_delivery(line, queue_id, match)

    def _add_delivery(self, line: LogLine, queue_id: str, match: re.Match[str]) -> None:
        recipient, original, relay, status, reply = match.groups()
        self.addresses.add(original or recipient)
        if relay.rpartition(":")[2] in self._filters:
            return
        sender, domain = self._senders.get(queue_id, ""), recipient.rpartition("@")[2].lower()
        self.deliveries.append(
            LoggedDelivery(
                line.time,
                line.program,
                sender,
                domain,
                relay,
                status,
                reply,
                is_from_outside=queue_id in self._from_outside,
                is_to_alias=bool(original),
            )
        )
