# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha status``: does mail flow, and could the other node take over?"""

from __future__ import annotations

import argparse
import json

from mailha import errors
from mailha.cli.terminal import Terminal
from mailha.flow.result import CRITICAL, OK, UNKNOWN, WARNING
from mailha.node.machine import Machine
from mailha.site import watching
from mailha.status import gather, prometheus, report, text
from mailha.status.gather import View
from mailha.status.report import StatusReport
from mailha.sync import ssh

DESCRIPTION = """\
Show where the mail is, whether it flows, and whether the other node can take
over. It works on either node and changes nothing. A timer probes the mail's
path each minute; this command shows the last result and its age."""

EPILOG = """\
exit code:
  0  mail flows, and the other node can take over
  1  something endangers the mail     2  the command line is wrong
  3  it is not known                  4  mail is down, refused or stuck
With --prometheus it is 0 whenever the metrics were printed.

'mailha --help' lists the other commands."""

TROUBLE, MAIL_IS_DOWN = 3, 4
EXIT_CODES = {OK: 0, WARNING: 1, CRITICAL: 1, UNKNOWN: TROUBLE}

LOGIN, PROBE = 10.0, 180.0
"""Seconds for the active node's answer, and for one after a new probe."""

_COLOURS = {OK: "32", UNKNOWN: "36", WARNING: "1;33", CRITICAL: "1;31"}


def declare(parser: argparse.ArgumentParser) -> None:
    """Give the parser its arguments."""
    form = parser.add_mutually_exclusive_group()
    form.add_argument("--all", action="store_true",
                      help="show each test of the probe, and every finding with its reason")
    form.add_argument("--json", action="store_true", help="print a JSON document, for programs")
    form.add_argument("--prometheus", action="store_true",
                      help="print metrics for the textfile collector of node_exporter")
    parser.add_argument("--probe", action="store_true",
                        help="probe the mail's path and compare the nodes now; takes some seconds")
    parser.add_argument("--hardware", action="store_true",
                        help="also read failed power supplies and logged errors from both BMCs")
    parser.add_argument("--here", action="store_true",
                        help="on the standby: do not ask the active node")


def needs_root(options: argparse.Namespace) -> bool:
    """Return True: Corosync and the records of the timer are root's."""
    return True


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> int:
    """Print the report and return the exit code. Raises errors.Failed if there is none."""
    try:
        made = _report(machine, options)
    except errors.MailhaError as error:
        if options.json:
            terminal.line(json.dumps({"format": report.FORMAT, "state": UNKNOWN,
                                      "error": str(error)}))
        raise
    if options.prometheus:
        terminal.line(prometheus.render(made).rstrip("\n"))
        return 0
    if options.json:
        terminal.line(made.to_json())
    else:
        for line in text.lines(made, lambda state, words: terminal.paint(_COLOURS[state], words),
                               tests=options.all, reasons=options.all):
            terminal.line(line)
    return MAIL_IS_DOWN if made.is_mail_down else EXIT_CODES[made.state]


def _report(machine: Machine, options: argparse.Namespace) -> StatusReport:
    settings, _ = watching.read(machine)
    view = gather.look(machine)
    made, unanswered = None, ""
    if isinstance(view, View) and view.is_serving and options.probe:
        gather.refresh(machine, view, settings, by_hand=True)
        view = gather.look(machine)
    elif isinstance(view, View) and view.active and view.active != view.situation.here \
            and not options.here:
        try:
            made = _ask(machine, view.active, probe=options.probe)
        except errors.MailhaError as error:
            unanswered = f"the state on {view.active}: {error}"
    if made is None:
        made, _ = gather.report(machine, view, settings)
        made.unknown += filter(None, [unanswered])
    if options.hardware and isinstance(view, View):
        gather.add_hardware(machine, view, made, settings)
    return made


def _ask(machine: Machine, node: str, *, probe: bool) -> StatusReport | None:
    """Return the report of the active node; None if there is no way to log in there.

    Raises errors.MailhaError.
    """
    for answer in ssh.ask(machine, node, ssh.PROBE if probe else ssh.STATUS,
                          PROBE if probe else LOGIN, accept=(0, 1, TROUBLE, MAIL_IS_DOWN)):
        return report.parse(answer)
    return None
