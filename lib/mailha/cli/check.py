# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha check``: is this cluster safe, now? For people, for programs and for Nagios."""

from __future__ import annotations

import argparse
import json
from dataclasses import asdict
from typing import Sequence

from mailha.check import faults, node, safety
from mailha.check.finding import CRITICAL, LEVELS, NOTE, WARNING, Finding
from mailha.check.node import Facts
from mailha.check.safety import SafetyReport
from mailha.common import errors, text_files
from mailha.console.terminal import Terminal
from mailha.flow.result import OK
from mailha.node.machine import Machine
from mailha.operations import move
from mailha.site.node import KEY

DESCRIPTION = """\
Say if this cluster is safe now. Each finding has its reason and the command
that removes the danger. It works on any node, takes seconds and changes
nothing. It asks the other nodes by SSH, if root may log in there with a key."""

EPILOG = """\
levels:
  CRITICAL    mail or its data are in danger now, or nobody gets mail
  WARNING     mail may be disturbed, or the next failure will cost too much
  note        advice

exit code:
  0  nothing but notes       1  something endangers the mail
  2  the command line is wrong
  3  it could not be found out
With --nagios: 0 OK, 1 WARNING, 2 CRITICAL, 3 UNKNOWN."""

FORMAT = 1
"""Of the JSON document. Members are only added to it; what is there keeps its meaning."""

TROUBLE = 3
"""The exit code where there is no answer, for Nagios, too: UNKNOWN."""

LARGEST_FACTS = 64 << 20
"""Bytes in the output of --facts, which has some lines for each user of the system."""

NAGIOS = {CRITICAL: 2, WARNING: 1, NOTE: 0}


def declare(parser: argparse.ArgumentParser) -> None:
    """Give the parser its arguments."""
    form = parser.add_mutually_exclusive_group()
    form.add_argument("--json", action="store_true", help="print a JSON document, for programs")
    form.add_argument("--nagios", action="store_true",
                      help="answer as a plugin of Nagios; asks no other node, simulates nothing")
    form.add_argument("--facts", action="store_true",
                      help="print the answers of this node, as JSON without secrets")
    parser.add_argument("--with", dest="given", metavar="FILE", action="append", default=[],
                        help="compare with the output of --facts on another node, '-' for "
                             "standard input; may be repeated")
    parser.add_argument("--ignore", metavar="NAME", action="append", default=[],
                        help="hide a finding that you know, by its name in brackets; "
                             "may be repeated")


def needs_root(options: argparse.Namespace) -> bool:
    """Tell whether only root may do it: Corosync, mounts of services and passwords are root's."""
    return True


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> int:
    """Print the answer and return the exit code. Raises errors.Failed if there is none."""
    if options.facts:
        terminal.line(safety.own_facts(machine).to_json())
        return 0
    given = [_read(path) for path in options.given]
    try:
        report = safety.examine(machine, given, login=not options.nagios)
        if not options.nagios:
            faults.add_to(machine, report)
    except errors.MailhaError as error:
        if options.json:
            terminal.line(json.dumps({"format": FORMAT, "safe": None, "error": str(error)}))
        elif options.nagios:
            terminal.line(f"MAILHA UNKNOWN - {_plain(str(error))}")
            return TROUBLE
        raise
    report.findings = [each for each in [*move.examine(machine), *report.findings]
                       if each.check not in options.ignore]
    if options.nagios:
        return _answer_nagios(terminal, report)
    if options.json:
        terminal.line(json.dumps({
            "format": FORMAT, "safe": report.safe, "node": report.node,
            "compared": report.compared, "unknown": report.unknown,
            "flow": report.probe_state,
            "findings": [asdict(each) for each in report.findings]}, indent=2))
    else:
        if machine.files.exists(KEY):
            terminal.say("A setup was begun on this machine and has not ended: 'mailha setup' goes "
                         "on, and sees to what is missing.")
            terminal.say()
        _print(terminal, report, options.ignore)
    return 1 if not report.safe else TROUBLE if report.unknown else 0


def _read(path: str) -> Facts:
    """Return what another node has said. Raises errors.Failed."""
    return node.parse(text_files.decode(text_files.load(path, LARGEST_FACTS)))


def _print(terminal: Terminal, report: SafetyReport, ignored: Sequence[str]) -> None:
    """Print what people read: each finding, and one line at the end."""
    for each in report.findings:
        mark = each.level if each.level == NOTE else each.level.upper()
        terminal.items([(mark, f"{each.found} [{each.check}]")])
        terminal.say(each.why, indent=10)
        terminal.line(f"          {f'on {each.node}: ' if each.node else ''}{each.remedy}")
        terminal.say()
    for reason in report.unknown:
        terminal.warn(f"not found out: {reason}")
    nodes = " and ".join([report.node, *report.compared])
    left_out = f", without {', '.join(ignored)}" if ignored else ""
    if report.safe and report.unknown:
        terminal.say("Not all could be looked at, so it is not known whether the mail is safe. "
                     f"The rest is in order on {nodes}{left_out}.")
    elif report.safe and report.has_mail and report.probe_state != OK:
        terminal.say(f"The cluster is in order on {nodes}{left_out}. It is not known whether mail "
                     f"flows: {report.probe or 'there is no recent probe'}.")
    elif report.safe:
        terminal.say(f"No danger to the mail was found on {nodes}{left_out}"
                     f"{report.probe and f': {report.probe}'}.")
    else:
        terminal.say(f"{_count(report.findings)} on {nodes}. 'mailha why' says what happened.")


def _answer_nagios(terminal: Terminal, report: SafetyReport) -> int:
    """Print the one line that Nagios shows, and one for each finding; return its exit code."""
    level = min((LEVELS.index(each.level) for each in report.findings), default=2)
    code = NAGIOS[LEVELS[level]]
    if code == 0 and report.unknown:
        code = TROUBLE
    word = ("OK", "WARNING", "CRITICAL", "UNKNOWN")[code]
    bad = [each for each in report.findings if each.level != NOTE]
    first = bad[0].found if bad else report.unknown[0] if report.unknown \
        else "nothing endangers the mail" if report.probe_state == OK or not report.has_mail \
        else "the cluster is in order; this node has no probe of the mail"
    counts = " ".join(f"{level}={sum(each.level == level for each in report.findings)}"
                      for level in (CRITICAL, WARNING))
    more = f" (and {len(bad) - 1} more)" if len(bad) > 1 else ""
    terminal.line(f"MAILHA {word} - {_plain(first)}{more} | {counts}")
    for each in bad:
        where = f"on {each.node}: " if each.node else ""
        terminal.line(f"{each.level}: {_plain(each.found)}; {where}{_plain(each.remedy)}")
    return code


def _count(findings: list[Finding]) -> str:
    """Return how many findings there are, as in "1 critical finding, 2 warnings"."""
    critical, warnings = (sum(each.level == level for each in findings)
                          for level in (CRITICAL, WARNING))
    return ", ".join(f"{number} {word}{'s' if number > 1 else ''}" for number, word in
                     ((critical, "critical finding"), (warnings, "warning")) if number)


def _plain(text: str) -> str:
    """Return a text on one line without "|", behind which Nagios looks for figures."""
    return " ".join(text.replace("|", "/").split())
