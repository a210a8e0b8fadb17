# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha why``: report what happened in this cluster, the causes, and what is left to do."""

from __future__ import annotations

import argparse
import json
import math
import re
import time

from mailha.agent.values import Invalid
from mailha.common import activity, errors
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.why import analysis, bmc, incident_text, record
from mailha.why.analysis import IncidentReport
from mailha.why.bmc import BmcEvent
from mailha.why.changes import FAILURE
from mailha.why.incidents import Incident
from mailha.why.node_losses import LossAnalyzer
from mailha.why.record import time_of_day

DESCRIPTION = """\
Report what happened in a Pacemaker cluster, the causes, and what is left to do.
Pacemaker saves every input of its scheduler. To prove a cause, this command
reverts one change in a copy and runs the scheduler again. It changes nothing in
the cluster. It queries the other nodes over SSH if root can log in with a key."""

EPILOG = """\
exit code:
  0  nothing is left to do      1  something is left to do
  2  the command line is wrong  3  nothing to read"""

TROUBLE = 3
"""The exit code if there is no result."""

MAX_EVENTS = 10
"""The maximum number of BMC events to show."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Add the command's arguments to the parser."""
    parser.add_argument("directories", nargs="*", metavar="DIRECTORY",
                        help=f"one of the following: a copy of a node's {record.PENGINE_DIRECTORY}"
                             ", named after the node; a directory of such copies; a crm_report "
                             "archive; a single pe-input file (default: the local cluster)")
    period = parser.add_mutually_exclusive_group()
    period.add_argument("--since", metavar="TIME",
                        help="show all incidents since TIME, not just the last one; examples: "
                             "yesterday, '2026-12-24 02:00', 02:00, 3h (hours ago), 2d (days ago)")
    period.add_argument("--all", action="store_true", help="show all recorded incidents")
    parser.add_argument("--bmc", metavar="NODE",
                        help="also read the event log of the node's BMC, using the address and "
                             "user name from its fence device")
    form = parser.add_mutually_exclusive_group()
    form.add_argument("--json", action="store_true", help="print a JSON document, for programs")
    form.add_argument("--record", action="store_true",
                      help="print the records of this node (called by the other nodes)")


def needs_root(options: argparse.Namespace) -> bool:
    """Root is required for the local cluster, because Pacemaker's records may contain passwords."""
    return not options.directories


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> int:
    """Print the report and return the exit code. Raises errors.Failed if there are no records."""
    if options.record:
        terminal.line(record.collect(machine).to_json())
        return 0
    since = _parse_since(options.since) if options.since else 0.0 if options.all else None
    report = analysis.analyze(
        machine, options.directories, since, terminal.warn,
        lambda done, total: activity.note(f"{done} of {total} inputs" if done < total else ""))
    events: list[BmcEvent] | None = None
    if options.bmc:
        try:
            events = bmc.events(machine, report.series[-1].cib, options.bmc)
        except errors.MailhaError as error:
            terminal.warn(f"cannot read the BMC event log of {options.bmc}: {error}")
    exit_code = 1 if report.to_do else 0
    if options.json:
        terminal.line(json.dumps(report.document(events or []), indent=2))
        return exit_code
    _print_incidents(terminal, report, since or 0.0)
    _print_open_items(terminal, report)
    if events is not None:
        _print_events(terminal, options.bmc, events, report.fenced_at(options.bmc))
    if since is None:
        if report.to_do or events is not None:
            terminal.say()
        hidden = len(report.all_incidents) - len(report.incidents)
        terminal.say(f"{hidden} more incident{'s' * (hidden > 1)} since "
                     f"{time_of_day(report.all_incidents[0].began)}: --all" if hidden else
                     "'--all' shows all recorded incidents.")
    return exit_code


def _day(when: float) -> str:
    return time.strftime("%A, %Y-%m-%d", time.localtime(when))


def _print_incidents(terminal: Terminal, report: IncidentReport, since: float) -> None:
    """Print the incidents by day, then the periods in which the quorum device was unreachable."""
    incidents = report.incidents
    if not incidents:
        begin = max(since, report.series[0].when)
        terminal.say(f"No incident is recorded since {_day(begin)}, {time_of_day(begin)}.")
        terminal.say()
    for index, incident in enumerate(incidents):
        if not index or _day(incident.began) != _day(incidents[index - 1].began):
            terminal.say(_day(incident.began))
        _print_incident(terminal, incident, report.losses)
    for absence in report.absences:
        terminal.say(f"{_day(absence.began)}: {absence.text}")
    if report.absences:
        terminal.say()


def _print_incident(terminal: Terminal, incident: Incident, losses: LossAnalyzer) -> None:
    """Print the headline of an incident, and the details if something failed or stopped."""
    terminal.say(incident_text.headline(incident, losses))
    if incident.is_disruptive or incident.fencing or any(
            cause.change.key[0] == FAILURE for cause in incident.consequences):
        for remark in incident_text.remarks(incident, losses):
            terminal.say(remark, indent=2)
        entries = incident_text.timeline(incident, losses)
        if entries:
            terminal.items([(f"  {time_of_day(when)}", text) for when, text in entries])
    terminal.say()


def _print_open_items(terminal: Terminal, report: IncidentReport) -> None:
    """Print the problems that the cluster resolves itself, then those that need a command."""
    for item in report.open_items:
        if item.passes:
            terminal.say(f"{item.text}.")
            terminal.say()
    if report.to_do:
        terminal.say("Left to do:")
    for item in report.to_do:
        terminal.say(item.text + (":" if item.command else "."), indent=2)
        if item.command:
            terminal.line(f"      {item.command}")


def _print_events(terminal: Terminal, node: str, events: list[BmcEvent], fenced_at: float) -> None:
    """Print the last events that a node's BMC logged before the node was fenced.

    Later events are omitted, because the fencing itself caused them.
    """
    earlier = [event for event in events if event.when < fenced_at][-MAX_EVENTS:]
    terminal.say()
    terminal.say(f"The BMC of {node} reports{' up to the fencing' * (fenced_at < math.inf)}:"
                 if earlier else f"The BMC of {node} reports nothing.")
    for event in earlier:
        when = f"{_day(event.when)} {time_of_day(event.when)}  " if event.when else ""
        terminal.say(when + event.text, indent=2)


def _parse_since(text: str) -> float:
    """Return the value of --since in seconds since 1970. Raises Invalid."""
    now = time.time()
    today = time.strftime("%Y-%m-%d ", time.localtime(now))
    ago = re.fullmatch(r"(\d+) ?([mhd])\w*( ago)?", text)
    if ago:
        return now - int(ago[1]) * {"m": 60, "h": 3600, "d": 86400}[ago[2]]
    if text in ("today", "yesterday"):
        return record.parse_time(today + "00:00") - 86400 * (text == "yesterday")
    is_time_of_day = re.fullmatch(r"\d\d?:\d\d", text)
    since = record.parse_time(today + text.rjust(5, "0") if is_time_of_day else text)
    if not since:
        raise Invalid(f"--since: '{text}' is not a valid time; examples: --since yesterday, "
                      "--since '2026-12-24 02:00', --since 02:00, --since 3h")
    return since
