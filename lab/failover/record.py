# SPDX-License-Identifier: GPL-2.0-or-later
"""The cluster events in the journals of the nodes.

The journal has a resolution of microseconds, and all nodes share the host's clock. So the entries
of all nodes and the time of a fault can be sorted into one timeline.
"""

from __future__ import annotations

import json
import re
import subprocess
from dataclasses import dataclass
from typing import Callable, Dict, Iterator, List, Match, Pattern, Sequence, Tuple
from xml.etree import ElementTree

from twonode.lab import Lab, LabError

UNITS = ("corosync", "pacemaker")

DEGRADED = "degraded"
"""The demo's name for monitor result 190: the resource runs, but needs attention."""

_190 = ("OCF_DEGRADED", "Service is active but might fail soon")
"""The names of that result in Pacemaker 2.1 and 3.0."""

MEMBERSHIP = ("missed", "lost", "back", "asked", "fenced")
"""The kinds of events that every member of the cluster logs."""


@dataclass(frozen=True, order=True)
class Happening:
    """One event from a log."""

    when: float         # seconds since the epoch
    kind: str           # missed, lost, asked, fenced, back; found, stopped, started, failed
    subject: str        # the resource or the node that it happened to
    node: str           # where it happened, or the node that logged it
    text: str           # the description for the timeline


What = Tuple[str, str, str, str]
"""Kind, subject, node and text of a happening."""

Reader = Callable[[Match[str], str], What]
"""Converts a matching line and the name of the node that logged it into a What."""


def _operation(match: Match[str], reporter: str) -> What:
    """Read the result of an operation."""
    action, resource, node, result = match.group("action", "resource", "node", "result")
    reason = f", {match['reason']}" if match["reason"] else ""
    if action == "monitor":
        status = DEGRADED if result.strip() in _190 else result.strip()
        return "found", resource, node, f"{resource} on {node}: {status}{reason}"
    if result.strip().lower() == "ok":
        verb = {"start": "started", "stop": "stopped"}[action]
        return verb, resource, node, f"{resource} {verb} on {node}"
    return "failed", resource, node, f"{resource}: {action} on {node}: {result.strip()}{reason}"


def _about_node(kind: str, template: str) -> Reader:
    """Return a reader for a line that one node logs about another."""
    def read(match: Match[str], reporter: str) -> What:
        subject = match.group(1)
        return kind, subject, reporter, template.format(reporter=reporter, subject=subject)
    return read


# Pacemaker 2.0 writes "0 (ok)", later ones "ok"; then comes the agent's reason, in brackets.
RESULT = (r"Result of (?P<action>{actions}) operation for (?P<resource>\S+) on (?P<node>\S+): "
          r"{but_not}(?:\d+ \()?(?P<result>[\w ]+)\)?(?: ?\((?P<reason>.*)\))?")

RULES: Sequence[Tuple[str, Pattern[str], Reader]] = (
    ("pacemaker-controld", re.compile(RESULT.format(actions="start|stop", but_not="")), _operation),
    # Successful monitors are left out.
    ("pacemaker-controld", re.compile(RESULT.format(
        actions="monitor", but_not=r"(?!(?:\d+ \()?(?:ok|OK)\b)")), _operation),
    ("pacemaker-controld", re.compile(r"Node (\S+) state is now lost"),
     _about_node("lost", "{reporter}: {subject} is lost")),
    ("pacemaker-controld", re.compile(r"Node (\S+) state is now member"),
     _about_node("back", "{reporter}: {subject} is back in the cluster")),
    ("pacemaker-controld", re.compile(r"Requesting fencing \(\w+\) (?:of|targeting) (?:node )?"
                                      r"(\S+)"),
     _about_node("asked", "{reporter} requests fencing of {subject}")),
    ("pacemaker-controld", re.compile(r"Peer (\S+) was terminated \(\w+\) by \S+ .*: OK"),
     _about_node("fenced", "{subject} fenced by {reporter}")),
    ("corosync", re.compile(r"(A processor) failed, forming new configuration"),
     _about_node("missed", "{reporter}: the other node does not respond")),
)


def happenings(entries: Iterator[Dict[str, str]], node: str) -> Iterator[Happening]:
    """Yield the events in a node's journal entries, given as journalctl's JSON."""
    for entry in entries:
        program, message = entry.get("SYSLOG_IDENTIFIER", ""), entry.get("MESSAGE", "")
        stamp = entry.get("_SOURCE_REALTIME_TIMESTAMP") or entry["__REALTIME_TIMESTAMP"]
        if not isinstance(message, str):
            continue        # journalctl prints binary data as a list of numbers
        for identifier, pattern, read in RULES:
            match = pattern.search(message) if program == identifier else None
            if match:
                yield Happening(int(stamp) / 1e6, *read(match, node))
                break


def since(lab: Lab, nodes: Sequence[str], when: float, witness: str) -> List[Happening]:
    """Return the events on the nodes since a given time, in order.

    witness: membership events come only from this node, because a rebooted node logs all members as
    new. A node that is off, or loses power meanwhile, is skipped. A later call returns its events.
    """
    events: List[Happening] = []
    for node in nodes:
        argv = ["journalctl", "--output=json", "--no-pager", f"--since=@{int(when)}",
                "--output-fields=MESSAGE,SYSLOG_IDENTIFIER,_SOURCE_REALTIME_TIMESTAMP",
                *[f"--unit={unit}" for unit in UNITS]]
        try:
            output = lab.execute(node, argv, timeout=30).stdout
        except (LabError, subprocess.SubprocessError):
            continue
        entries = (json.loads(line) for line in output.splitlines() if line.startswith("{"))
        events += [event for event in happenings(entries, node)
                   if event.when >= when and (node == witness or event.kind not in MEMBERSHIP)]
    return sorted(events)


def fencings(lab: Lab, asked: str, target: str) -> List[str]:
    """Return the status of each fencing of a node in the cluster's history, such as "success"."""
    output = lab.execute(asked, ["stonith_admin", "--history", target, "--output-as=xml"],
                         timeout=30).stdout
    return [event.get("status", "") for event in ElementTree.fromstring(output).iter("fence_event")]
