# SPDX-License-Identifier: GPL-2.0-or-later
"""The mailha-alert alert agent: sends an email when a failover occurs or a resource fails.

Setup configures this agent if the alerts have neither a relay nor a webhook. It reports single
events through the local sendmail. `mailha watch` instead reports problems for as long as they last,
and uses a relay or a webhook that does not depend on the cluster.

Pacemaker calls the agent as user hacluster, once for each event and recipient, and passes the event
in the environment. The alert's "service" attribute names the mail server's resource.

Both nodes report cluster-wide events, and each node reports on its own resources. A failover
produces only one message: a node does not report its own fencing, and the message about the fencing
of the other node is held back until the mail server is running.
"""

from __future__ import annotations

import hashlib
import os
import re
import sys
from email.message import EmailMessage
from typing import Mapping

from mailha.alerts.delivery import header
from mailha.cluster import pacemaker
from mailha.common.errors import DEGRADED, MailhaError, one_line
from mailha.node.machine import Machine

VARIABLE_PREFIX = "CRM_alert_"
"""The prefix of the variables that describe the event."""

SENDMAIL = "/usr/sbin/sendmail"

FAILOVER_WAIT = 20.0
"""How long the message about a fenced node is held back for the mail server to start, in seconds.

Pacemaker stops an alert agent after 30 s. If the start takes longer, a second message reports it.
"""

SENDMAIL_TIMEOUT = 5.0
"""Timeout for sendmail, which only queues the message, in seconds."""

QUERY_TIMEOUT = 2.0
"""Timeout for a Pacemaker query, in seconds."""

SENT_DIRECTORY = "/run/crm/mailha-alert"
"""Holds a file for each message sent since boot. Pacemaker creates /run/crm for user hacluster."""

REPEAT_INTERVAL = 3600.0
"""Minimum seconds between identical messages, so that a flapping monitor cannot flood a mailbox."""

START_REPEAT_INTERVAL = 600.0
"""Like REPEAT_INTERVAL, but for the messages that the mail server has started.

It is shorter, because these messages tell the administrator which node is active now.
"""

PROBE_INTERVAL = "0"
"""The "interval" of a monitor operation that is a probe."""

STATUS_CANCELLED = "1"
"""The "status" of an operation that was cancelled."""

STARTED_KEY = "the mail server runs"
"""The key in SentMessages that all messages about the mail server's start share."""

TEST = "test"
"""The kind of event for a test message. Pacemaker has no such event."""


class SentMessages:
    """The messages that this node has sent to one recipient."""

    def __init__(self, machine: Machine, recipient: str) -> None:
        self._machine = machine
        self._recipient = recipient

    def is_new(self, key: str, min_interval: float) -> bool:
        """Record a message and return True, unless it was sent within `min_interval` seconds."""
        path = self._path(key)
        try:
            last = self._machine.files.modified(path)
            if last is not None and abs(self._machine.clock.wall() - last) < min_interval:
                return False
            self._machine.files.make_directory(SENT_DIRECTORY)
            self._machine.files.write_atomic(path, b"")
        except MailhaError:
            pass        # a duplicate is better than a lost message
        return True

    def forget(self, key: str) -> None:
        """Remove the record of a message that was not sent."""
        try:
            self._machine.files.remove(self._path(key))
        except MailhaError:
            pass

    def _path(self, key: str) -> str:
        return f"{SENT_DIRECTORY}/{hashlib.sha256(f'{self._recipient} {key}'.encode()).hexdigest()}"


def describe(event: Mapping[str, str], local_node: str) -> str:
    """Return the summary of an event, or "" if it needs no alert.

    The summary is the subject of the message. Keep its wording stable, because administrators may
    filter on it. It is also the key by which SentMessages recognises a repeated message.
    """
    kind, node = event.get("kind", ""), event.get("node", "")
    if kind == TEST:
        return "test: alerts about this cluster arrive here"
    if kind == "fencing":
        return "" if _short(node) == _short(local_node) else _describe_fencing(event, node)
    return _describe_operation(event, node) if kind == "resource" else ""


def _describe_fencing(event: Mapping[str, str], node: str) -> str:
    """Describe the result of a fencing operation; return "" if the node was powered on."""
    # "Operation reboot of bob by alice for pacemaker-controld.812@alice: OK (ref=...)"
    match = re.search(r"Operation (\w+) of .*?: (.*?)(?: \(ref=.*)?$", event.get("desc", ""))
    if match is None or match[1] == "on":
        return ""
    if event.get("rc") == "0":
        return f"{node} was switched off by the cluster (fencing)"
    return f"{node} cannot be switched off, so what ran there starts nowhere else: {match[2]}"


def _describe_operation(event: Mapping[str, str], node: str) -> str:
    """Describe the result of a resource's operation; return "" if it needs no alert."""
    task, resource, code = event.get("task", ""), event.get("rsc", ""), event.get("rc", "")
    if task == "monitor" and event.get("interval") == PROBE_INTERVAL \
            or event.get("status") == STATUS_CANCELLED:
        return ""
    if code in (str(DEGRADED), str(DEGRADED + 1)):
        return f"{resource} on {node} is degraded: it keeps running, and needs an administrator"
    if code != event.get("target_rc"):
        return f"{resource} has failed on {node} ({task}: {event.get('desc', '')})"
    return f"{resource} runs on {node} now" if has_started(event) else ""


def has_started(event: Mapping[str, str]) -> bool:
    """Return True if an event is the start of the mail server."""
    return event.get("task") == "start" and event.get("rc") == event.get("target_rc") \
        and event.get("rsc") == event.get("service")


def _short(name: str) -> str:
    """Return the name of a node without its domain."""
    return name.partition(".")[0].lower()


def compose(recipient: str, timestamp: str, summary: str, reason: str) -> EmailMessage:
    """Return the message for an event.

    reason: the cause of the event, or "" if it is not known.
    """
    message = EmailMessage()
    message["To"] = header(recipient)
    message["Subject"] = header(f"mail cluster: {summary}")
    message["Auto-Submitted"] = "auto-generated"
    message.set_content(f"{timestamp} {summary}.\n\n".lstrip()
                        + (f"{reason}\n\n" if reason else "") +
                        "On one of the nodes, as root:\n"
                        "    mailha status       shows whether mail flows, and what to do\n"
                        "    mailha why          shows what has happened\n"
                        "    mailha check        checks every detail of the cluster\n")
    return message


def wait_for_mail_server(machine: Machine, service: str, fenced_node: str) -> str:
    """Wait until all resources have started; return the node running the mail server, or ""."""
    deadline = machine.clock.monotonic() + FAILOVER_WAIT
    while True:
        is_late = machine.clock.monotonic() > deadline
        try:
            status = pacemaker.status(machine, QUERY_TIMEOUT)
        except MailhaError:
            pass
        else:
            nodes = status.places.get(service, set()) - {fenced_node}
            if nodes and service not in status.changing and (is_late or not status.changing):
                return min(nodes)
        if is_late:
            return ""
        machine.clock.sleep(1.0)


def read_exit_reason(machine: Machine, event: Mapping[str, str]) -> str:
    """Return the exit reason of a failed operation, or ""."""
    machine.clock.sleep(1.0)        # the event arrives before its reason is recorded
    try:
        failures = pacemaker.status(machine, QUERY_TIMEOUT).failures
    except MailhaError:
        return ""
    operation = event.get("rsc"), event.get("node"), event.get("task")
    return next((failure.reason for failure in failures
                 if (failure.resource, failure.node, failure.action) == operation), "")


def wait_and_describe_failover(machine: Machine, history: SentMessages, service: str,
                               fenced_node: str) -> str:
    """Wait for the mail server to start after a node was fenced, and describe its state.

    Pacemaker reports that start as a separate event, which would cause a second message. To prevent
    it, the start is recorded as already reported. The record is removed if the wait times out.
    """
    history.forget(STARTED_KEY)
    history.is_new(STARTED_KEY, START_REPEAT_INTERVAL)
    node = wait_for_mail_server(machine, service, fenced_node)
    if node:
        return f"{service} runs on {node}"
    history.forget(STARTED_KEY)
    return f"{service} does not run yet"


def main() -> int:
    """Send the message about the event in the environment; return the exit code."""
    event = {name[len(VARIABLE_PREFIX):]: one_line(value) for name, value in os.environ.items()
             if name.startswith(VARIABLE_PREFIX)}
    event["service"] = os.environ.get("service", "")
    summary, recipient = describe(event, os.uname().nodename), event.get("recipient", "")
    if not summary or not recipient:
        return 0
    machine = Machine()
    history = SentMessages(machine, recipient)
    key, min_interval = (STARTED_KEY, START_REPEAT_INTERVAL) if has_started(event) \
        else (summary, REPEAT_INTERVAL)
    if event["kind"] != TEST and not history.is_new(key, min_interval):
        return 0
    reason = ""
    if event["kind"] == "fencing" and event.get("rc") == "0" and event["service"]:
        outcome = wait_and_describe_failover(machine, history, event["service"],
                                             event.get("node", ""))
        summary += f"; {outcome}"
    elif event["kind"] == "resource" and not has_started(event):
        reason = read_exit_reason(machine, event)
    try:
        machine.children.run([SENDMAIL, "-i", "-t"], timeout=SENDMAIL_TIMEOUT, stdin=bytes(
            compose(recipient, event.get("timestamp", ""), summary, reason)))
    except MailhaError as error:
        print(f"mailha-alert: {error}", file=sys.stderr)
        history.forget(key)
        return 1
    return 0
