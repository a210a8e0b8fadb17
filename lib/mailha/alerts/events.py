# SPDX-License-Identifier: GPL-2.0-or-later
"""Send a letter when the cluster fails over, or when something about it needs an administrator.

Pacemaker calls it as an alert agent, as user hacluster, once for each event and recipient: what
happened is in the environment. The configuration of the alert names the resource that is the mail
server as the attribute "service".

Both nodes report what concerns the cluster, and each its own resources. So that there is one letter
for one failover, a node says nothing of its own fencing, and the letter about that of the other one
waits until the mail server runs.
"""

from __future__ import annotations

import hashlib
import os
import re
import sys
from email.message import EmailMessage
from typing import Mapping

from mailha.cluster import pacemaker
from mailha.errors import DEGRADED, MailhaError, plain
from mailha.node.machine import Machine

VARIABLE = "CRM_alert_"
"""What the name of each variable about the event begins with."""

SENDMAIL = "/usr/sbin/sendmail"

FAILOVER = 20.0
"""Seconds that the letter about a fenced node waits for the mail server. Pacemaker gives an alert
agent 30; where the start takes longer, a letter of its own says that it runs."""

SEND = 5.0
"""Seconds for sendmail, which puts the letter into the queue."""

ANSWER = 2.0
"""Seconds for an answer of Pacemaker."""

SENT = "/run/crm/mailha-alert"
"""A file for each letter since the boot. Pacemaker makes /run/crm for its own user."""

QUIET = 3600.0
"""Seconds for which the same letter is not sent again: a monitor that flaps fills no mailbox."""

QUIET_START = 600.0
"""The same for a start, as the last letter about that says where the mail server runs."""

PROBE, CANCELLED = "0", "1"
"""The interval of a probe, and the status of an operation that was cancelled."""

RUNS = "the mail server runs"
"""What each letter counts as that says where it does."""

TEST = "test"
"""The kind of event that `mailha setup` makes up."""


class Letters:
    """The letters to one recipient that this node has sent."""

    def __init__(self, machine: Machine, recipient: str) -> None:
        self._machine = machine
        self._recipient = recipient

    def is_new(self, what: str, quiet: float) -> bool:
        """Tell whether a letter was not sent for some seconds, and note that it is now."""
        path = self._path(what)
        try:
            last = self._machine.files.modified(path)
            if last is not None and abs(self._machine.clock.wall() - last) < quiet:
                return False
            self._machine.files.make_directory(SENT)
            self._machine.files.write_atomic(path, b"")
        except MailhaError:
            pass        # better twice than not at all
        return True

    def forget(self, what: str) -> None:
        """Note that a letter was not sent after all."""
        try:
            self._machine.files.remove(self._path(what))
        except MailhaError:
            pass

    def _path(self, what: str) -> str:
        return f"{SENT}/{hashlib.sha256(f'{self._recipient} {what}'.encode()).hexdigest()}"


def words(event: Mapping[str, str], here: str) -> str:
    """Return what has happened, "" for an event that nobody has to know of. here: this node."""
    kind, node = event.get("kind", ""), event.get("node", "")
    if kind == TEST:
        return "test: letters about this cluster arrive here"
    if kind == "fencing":
        return "" if _short(node) == _short(here) else _fencing(event, node)
    return _resource(event, node) if kind == "resource" else ""


def _fencing(event: Mapping[str, str], node: str) -> str:
    """Return whether a node was switched off, "" if it was switched on."""
    # "Operation reboot of bob by alice for pacemaker-controld.812@alice: OK (ref=...)"
    found = re.search(r"Operation (\w+) of .*?: (.*?)(?: \(ref=.*)?$", event.get("desc", ""))
    if found is None or found[1] == "on":
        return ""
    if event.get("rc") == "0":
        return f"{node} was switched off by the cluster (fencing)"
    return f"{node} cannot be switched off, so what ran there starts nowhere else: {found[2]}"


def _resource(event: Mapping[str, str], node: str) -> str:
    """Return what the operation of a resource has found out."""
    task, resource, code = event.get("task", ""), event.get("rsc", ""), event.get("rc", "")
    if task == "monitor" and event.get("interval") == PROBE or event.get("status") == CANCELLED:
        return ""
    if code in (str(DEGRADED), str(DEGRADED + 1)):
        return f"{resource} on {node} is degraded: it works, and needs an administrator"
    if code != event.get("target_rc"):
        return f"{resource} has failed on {node} ({task}: {event.get('desc', '')})"
    return f"{resource} runs on {node} now" if has_started(event) else ""


def has_started(event: Mapping[str, str]) -> bool:
    """Tell whether an event is the start of the mail server."""
    return event.get("task") == "start" and event.get("rc") == event.get("target_rc") \
        and event.get("rsc") == event.get("service")


def _short(name: str) -> str:
    """Return the name of a node without its domain."""
    return name.partition(".")[0].lower()


def letter(recipient: str, moment: str, what: str, reason: str) -> EmailMessage:
    """Return the letter that says what has happened. reason: "" if none is known."""
    made = EmailMessage()
    made["To"] = _header(recipient)
    made["Subject"] = _header(f"mail cluster: {what}")
    made["Auto-Submitted"] = "auto-generated"
    made.set_content(f"{moment} {what}.\n\n".lstrip() + (f"{reason}\n\n" if reason else "") +
                     "On one of the nodes, as root:\n"
                     "    mailha check        is the mail safe now, and what is to be done\n"
                     "    crm_mon -1rf        what runs where, and what has failed\n")
    return made


def _header(text: str) -> str:
    """Return a text for one header. Python would decode an encoded word, also to a line break."""
    return plain(text).replace("=?", "= ?")


def mail_server(machine: Machine, service: str, lost: str) -> str:
    """Return where the mail server runs, as soon as all runs that moves with it, "" if nowhere.

    lost: the node that was switched off.
    """
    deadline = machine.clock.monotonic() + FAILOVER
    while True:
        is_late = machine.clock.monotonic() > deadline
        try:
            seen = pacemaker.status(machine, ANSWER)
        except MailhaError:
            pass
        else:
            places = seen.places.get(service, set()) - {lost}
            if places and service not in seen.changing and (is_late or not seen.changing):
                return min(places)
        if is_late:
            return ""
        machine.clock.sleep(1.0)


def reason_of(machine: Machine, event: Mapping[str, str]) -> str:
    """Return what an agent has said of a failure, "" if nothing."""
    machine.clock.sleep(1.0)        # the event comes before its reason
    try:
        failures = pacemaker.status(machine, ANSWER).failures
    except MailhaError:
        return ""
    return next((each.reason for each in failures if (each.resource, each.node, each.action) == (
        event.get("rsc"), event.get("node"), event.get("task"))), "")


def failover(machine: Machine, letters: Letters, service: str, lost: str) -> str:
    """Return what has become of the mail server when a node was switched off.

    Its start is an event of its own, which comes meanwhile and needs no letter then.
    """
    letters.forget(RUNS)
    letters.is_new(RUNS, QUIET_START)
    place = mail_server(machine, service, lost)
    if place:
        return f"{service} runs on {place}"
    letters.forget(RUNS)
    return f"{service} does not run yet"


def main() -> int:
    """Send the letter about the event in the environment; return the exit code."""
    event = {name[len(VARIABLE):]: plain(value) for name, value in os.environ.items()
             if name.startswith(VARIABLE)}
    event["service"] = os.environ.get("service", "")
    what, recipient = words(event, os.uname().nodename), event.get("recipient", "")
    if not what or not recipient:
        return 0
    machine = Machine()
    letters = Letters(machine, recipient)
    key, quiet = (RUNS, QUIET_START) if has_started(event) else (what, QUIET)
    if event["kind"] != TEST and not letters.is_new(key, quiet):
        return 0
    reason = ""
    if event["kind"] == "fencing" and event.get("rc") == "0" and event["service"]:
        what += f"; {failover(machine, letters, event['service'], event.get('node', ''))}"
    elif event["kind"] == "resource" and not has_started(event):
        reason = reason_of(machine, event)
    try:
        machine.children.run([SENDMAIL, "-i", "-t"], timeout=SEND, stdin=bytes(
            letter(recipient, event.get("timestamp", ""), what, reason)))
    except MailhaError as error:
        print(f"mailha-alert: {error}", file=sys.stderr)
        letters.forget(key)
        return 1
    return 0
