# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha why``: what happened in this cluster, what caused it, and what is left to do."""

from __future__ import annotations

import argparse
import json
import math
import re
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Sequence

from mailha.agent.values import Invalid
from mailha.cluster import pacemaker
from mailha.common import errors
from mailha.console.terminal import Progress, Terminal
from mailha.node.machine import Machine
from mailha.sync import ssh
from mailha.why import bmc, copies, incident_text, inputs, record, watchdogs
from mailha.why.bmc import BmcEvent
from mailha.why.causes import Cause, Causes
from mailha.why.changes import FAILURE
from mailha.why.fencings import fencings
from mailha.why.incident_text import Left
from mailha.why.incidents import Finder, Incident
from mailha.why.logs import Logs
from mailha.why.node_losses import Deaths
from mailha.why.record import NodeRecord, clock

DESCRIPTION = """\
Say what happened in a Pacemaker cluster, what caused it, and what is left to do.
Pacemaker keeps every input of its scheduler: one change is taken back and the
scheduler is asked again, so each cause is proved. Nothing is changed. The other
nodes are asked by SSH, where root may log in there with a key."""

EPILOG = """\
exit code:
  0  nothing is left to do      1  something is left to do
  2  the command line is wrong  3  nothing to read"""

TROUBLE = 3
"""The exit code where there is no answer."""

QUESTIONS = (ssh.RECORD, "pacemaker-why --record")
"""What another node is asked, by the package that it has."""

RECENT = 40
"""Inputs by which the clocks of the nodes are compared."""

MOST_EVENTS = 10
"""Events of a controller that are shown."""

LOGIN = 20.0
"""Seconds for another node to hand out what it has kept."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Give the parser its arguments."""
    parser.add_argument("directories", nargs="*", metavar="DIRECTORY",
                        help=f"a copy of a node's {record.PLACE}, with the name of the node, or a "
                             "directory with those of all nodes, an archive of crm_report, or one "
                             "pe-input file; without one, the cluster that runs here")
    span = parser.add_mutually_exclusive_group()
    span.add_argument("--since", metavar="TIME",
                      help="all incidents since then, not the last one alone: yesterday, "
                           "'2026-12-24 02:00', 02:00, or 3h and 2d for hours and days ago")
    span.add_argument("--all", action="store_true", help="everything that the nodes have kept")
    parser.add_argument("--bmc", metavar="NODE",
                        help="read the event log of a node's controller, too, with the address and "
                             "the user of its fencing device")
    form = parser.add_mutually_exclusive_group()
    form.add_argument("--json", action="store_true", help="print a JSON document, for programs")
    form.add_argument("--record", action="store_true",
                      help="print what this node has kept, for the other one")


def needs_root(options: argparse.Namespace) -> bool:
    """Tell whether only root may do it: what Pacemaker keeps may hold passwords."""
    return not options.directories


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> int:
    """Print the answer and return the exit code. Raises errors.Failed if there is none."""
    if options.record:
        terminal.line(record.collect(machine).to_json())
        return 0
    since = _since(options.since) if options.since else 0.0
    records = copies.read(options.directories) if options.directories \
        else _collect(machine, terminal)
    series, torn = inputs.in_order(records)
    for name, reason in torn.items():
        terminal.warn(f"{name} cannot be read: {reason}")
    if not series and options.directories:
        raise errors.Failed(f"no records of Pacemaker are in {' or '.join(options.directories)}",
                            remedy=f"copy {record.PLACE} of each node into a directory with its "
                                   "name, and name these directories: alice/ bob/")
    if not series:
        raise errors.Failed("Pacemaker has kept nothing that could be read",
                            remedy=f"look into {record.PLACE} of all nodes; "
                                   "pe-input-series-max=0 keeps none")
    if any(each.time_is_estimated for each in series):
        terminal.warn("some inputs have no execution-date: their times are estimated from the "
                      "operations in them, and may be wrong")
    clocks = inputs.clocks(series[-RECENT:])
    if clocks:
        for node, ahead in clocks.items():
            terminal.warn(f"the clock of {node} was about {abs(ahead)} s "
                          f"{'ahead' if ahead > 0 else 'behind'}: its times are corrected here")
        series, _ = inputs.in_order(records, clocks)
    logs = Logs(records, clocks, series[-1].when)
    fenced = fencings(records, clocks, logs)
    progress = Progress()
    finder = Finder(Causes(machine.children), fenced, logs,
                    lambda done, total: progress(f"{done} of {total} inputs" * (done < total)))
    every = finder.since(series, since) if since or options.all else finder.latest(series)
    found = every if since or options.all else ([each for each in every if each.hurt] or every)[-1:]
    open_ends = list(incident_text.left(series[-1], fenced, every[-1] if every else None))
    left = [each for each in open_ends if not each.passes]
    deaths = Deaths(logs)
    absences = watchdogs.absences(logs, since if since or options.all or not found
                                  else found[0].began)
    events: list[BmcEvent] = []
    if options.bmc:
        try:
            events = bmc.events(machine, series[-1].cib, options.bmc)
        except errors.MailhaError as error:
            terminal.warn(f"the event log of the BMC of {options.bmc} cannot be read: {error}")
            options.bmc = ""
    if options.json:
        terminal.line(json.dumps({
            "incidents": [_document(each, deaths, left if each is found[-1] else [])
                          for each in found],
            "witness_away": [absence._asdict() for absence in absences],
            "bmc": [each._asdict() for each in events]}, indent=2))
        return 1 if left else 0
    if not found:
        begin = max(since, series[0].when)
        terminal.say(f"No incident is recorded since {_day(begin)}, {clock(begin)}.")
        terminal.say()
    for number, each in enumerate(found):
        if not number or _day(each.began) != _day(found[number - 1].began):
            terminal.say(_day(each.began))
        _print(terminal, each, deaths)
    for absence in absences:
        terminal.say(f"{_day(absence.began)}: {absence.text}")
    if absences:
        terminal.say()
    for item in open_ends:
        if item.passes:
            terminal.say(f"{item.text}.")
            terminal.say()
    if left:
        terminal.say("Left to do:")
    for item in left:
        terminal.say(item.text + (":" if item.command else "."), indent=2)
        if item.command:
            terminal.line(f"      {item.command}")
    if options.bmc:
        _print_events(terminal, options.bmc, events, found)
    if not (since or options.all):
        if left or options.bmc:
            terminal.say()
        others = len(every) - len(found)
        terminal.say(f"{others} more incident{'s' * (others > 1)} since "
                     f"{clock(every[0].began)}: --all" if others else
                     "With '--all' you see everything that is recorded.")
    return 1 if left else 0


def _collect(machine: Machine, terminal: Terminal) -> list[NodeRecord]:
    """Return what all nodes of this cluster have kept, as far as they answer."""
    def ask(node: str) -> NodeRecord | None:
        for question in QUESTIONS:
            try:
                for said in ssh.ask(machine, node, question, LOGIN):
                    return NodeRecord.of(said)
            except errors.MailhaError:
                pass
        return None

    others: list[str] = []
    try:
        here = pacemaker.own_name(machine, record.QUESTION)
        others = [each for each in pacemaker.status(machine, record.QUESTION).online
                  if each != here]
    except errors.MailhaError as error:
        terminal.warn(f"only what this node has kept is read: {error}")
    with ThreadPoolExecutor() as executor:
        own = executor.submit(record.collect, machine)
        answers = dict(zip(others, executor.map(ask, others)))
    for node, answer in answers.items():
        if not answer:
            terminal.warn(f"{node} did not hand out what it has kept, so a cause may be missing; "
                          f"copy {record.PLACE} from there and name both directories")
    return [own.result(), *filter(None, answers.values())]


def _day(when: float) -> str:
    return time.strftime("%A, %Y-%m-%d", time.localtime(when))


def _print(terminal: Terminal, incident: Incident, deaths: Deaths) -> None:
    """Print what people read of an incident."""
    terminal.say(incident_text.sentence(incident, deaths))
    if incident.hurt or incident.fencing or any(
            each.change.key[0] == FAILURE for each in incident.then):
        for remark in incident_text.remarks(incident, deaths):
            terminal.say(remark, indent=2)
        course = incident_text.course(incident, deaths)
        if course:
            terminal.items([(f"  {clock(when)}", text) for when, text in course])
    terminal.say()


def _print_events(terminal: Terminal, node: str, events: Sequence[BmcEvent],
                  found: Sequence[Incident]) -> None:
    """Print what the controller of a node wrote down shortly before it was lost.

    What came later is the cluster's own doing: it has switched the node off.
    """
    until = min((fencing.when for each in found[-1:] for fencing in each.fencing
                 if fencing.target == node), default=math.inf)
    before = [each for each in events if each.when < until][-MOST_EVENTS:]
    terminal.say()
    terminal.say(f"The BMC of {node} reports{' up to the fencing' * (until < math.inf)}:"
                 if before else f"The BMC of {node} reports nothing.")
    for each in before:
        when = f"{_day(each.when)} {clock(each.when)}  " if each.when else ""
        terminal.say(when + each.text, indent=2)


def _document(incident: Incident, deaths: Deaths, left: Sequence[Left]) -> dict[str, Any]:
    """Return an incident for programs. Members are only added; what is there keeps its meaning.

    left: what is left to do now, which the last incident has.
    """
    def causes(which: Sequence[Cause]) -> list[dict[str, Any]]:
        return [{**incident_text.because(each, incident, deaths)._asdict(), "when": each.when,
                 "key": each.change.key, "needed": each.needed, "alone": each.alone}
                for each in which]

    return {"begin": incident.began, "end": incident.ended,
            "text": incident_text.sentence(incident, deaths),
            "causes": causes(incident.causes), "then": causes(incident.then),
            "did": [" ".join(filter(None, each)) for each in incident.did],
            "fencing": [each._asdict() for each in incident.fencing],
            "away": [{"resource": each.resource, "from": each.began, "to": each.ended,
                      "was_on": each.was_on, "is_on": each.is_on, "role": each.role}
                     for each in incident.away],
            "degraded": [each._asdict() for each in incident.degraded],
            "left": [each._asdict() for each in left],
            "inputs": [each.name for each in incident.inputs]}


def _since(text: str) -> float:
    """Return the moment that an administrator means. Raises Invalid."""
    now = time.time()
    today = time.strftime("%Y-%m-%d ", time.localtime(now))
    ago = re.fullmatch(r"(\d+) ?([mhd])\w*( ago)?", text)
    if ago:
        return now - int(ago[1]) * {"m": 60, "h": 3600, "d": 86400}[ago[2]]
    if text in ("today", "yesterday"):
        return record.moment(today + "00:00") - 86400 * (text == "yesterday")
    found = record.moment(today + text.rjust(5, "0") if re.fullmatch(r"\d\d?:\d\d", text) else text)
    if not found:
        raise Invalid(f"--since: '{text}' is no time; write it as in --since yesterday, "
                      "--since '2026-12-24 02:00', --since 02:00 or --since 3h")
    return found
