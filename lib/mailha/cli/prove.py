# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha prove``: simulate every failure of a cluster before its configuration is loaded."""

from __future__ import annotations

import argparse
import json
import shlex
import signal

import mailha
from mailha.agent.values import Invalid
from mailha.cluster import quorum
from mailha.cluster.quorum import Quorum
from mailha.common import errors, text_files
from mailha.console.terminal import Negative, Progress, Terminal
from mailha.node.machine import Machine
from mailha.prove import faults, junit, proof, reading, verdict
from mailha.prove.accepted import parse
from mailha.prove.proof import Proof, ProofFinding

DESCRIPTION = """\
Simulate every single failure of a Pacemaker cluster, whatever runs on it, and
report what would be lost: a node, its power, its BMC, its network, each fence
device, each resource that dies, does not start again, or does not stop.
Pacemaker's own scheduler decides what happens. Nothing is loaded, started or
switched off.

FILE is a CIB ('cibadmin --query', 'pcs cluster cib'), a file for crmsh, or a
script with commands of pcs or crm, which is read and never run; "-" is the
standard input. If there are several, each is loaded over those before it.
Without a FILE, the configuration of the cluster that runs here is read."""

EPILOG = """\
examples:
  mailha prove                        the running cluster
  mailha prove new.crm --double       a draft, and every second failure too
  mailha prove now.xml more.crm       what runs, with a change loaded over it
  mailha prove new.sh --than now.xml  only what the new one makes worse
  mailha prove --trace power:bob,crash:mysqld@alice
                                      what happens, step by step

exit code:
  0  no finding among the simulated failures
  1  something was found that --ignore does not name
  2  the command line is wrong
  3  there is no answer; one line says why"""

COROSYNC = "/etc/corosync/corosync.conf"

FAILED, WRONG_USAGE, TROUBLE = 1, 2, 3
"""Exit codes: a counter-example; a wrong command line; no answer."""

FORMAT = 1
"""The number of the form of the JSON document; new keys do not change it."""

SHOWN = 3
"""So many faults are named that lead to the same."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Give the parser its arguments."""
    parser.add_argument("files", metavar="FILE", nargs="*", help="the configuration")
    parser.add_argument("--double", action="store_true",
                        help="also simulate every second failure after each first one")
    parser.add_argument("--corosync", metavar="FILE",
                        help="corosync.conf of that cluster, for its votes (default: "
                             f"{COROSYNC} for the running cluster)")
    parser.add_argument("--bmc-power", choices=(faults.BMC_OWN, faults.BMC_SHARED),
                        help="whether the BMCs keep their power when their nodes lose it; "
                             "without it both are simulated")
    parser.add_argument("--limit", metavar="SECONDS", type=float, default=proof.LIMIT,
                        help="simulate no further failure after that time "
                             "(default: %(default)g)")
    parser.add_argument("--ignore", metavar="NAME", action="append", default=[],
                        help="leave out a finding that you know and accept, by the name in "
                             "brackets, or with ':RESOURCE' for one alone; may be repeated")
    parser.add_argument("--than", metavar="FILE",
                        help="report only what is worse than in this configuration")
    parser.add_argument("--json", action="store_true", help="print a JSON document, for programs")
    parser.add_argument("--junit", metavar="FILE",
                        help="write the result as JUnit's XML, too, which CI systems show")
    parser.add_argument("--trace", metavar="FAULT[,FAULT]",
                        help="show each step after these faults, named as --json names them")


def needs_root(options: argparse.Namespace) -> bool:
    """Tell whether only root may do it."""
    return False


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Print what was found.

    Raises Negative if there is a counter-example, Invalid for a fault or a name that there is not,
    and errors.Failed if there is no answer.
    """
    for end in (signal.SIGTERM, signal.SIGHUP):     # copies with passwords are removed then, too
        signal.signal(end, signal.default_int_handler)
    if options.trace:
        struck, votes = _faults(options.trace), _quorum(options)
        draft = _draft(machine, terminal, options)
        _trace(terminal, proof.trace(draft.cib, votes, struck, Progress()))
        return
    if options.junit:
        _write(options.junit, "", "a")      # a wrong path is refused before the work
    report, version = Proof(), ""
    try:
        report = _proved(machine, terminal, options)
        version = reading.version(machine.children)
        _judge(report)
    except (Invalid, errors.MailhaError) as error:
        _report(terminal, options, report, version, error)
        raise
    _report(terminal, options, report, version, None)


def _proved(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> Proof:
    """Return what comes of the faults that the command line asks for."""
    accepted, votes = list(map(parse, options.ignore)), _quorum(options)
    draft = _draft(machine, terminal, options)
    than = reading.read(machine.children, options.than).cib if options.than else None
    report = proof.prove(draft.cib, votes, double=options.double,
                         bmc_power=options.bmc_power or "", limit=options.limit,
                         progress=Progress(), accepted=accepted, than=than)
    report.assumed += draft.notes
    return report


def _draft(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> reading.Draft:
    """Return the configuration that is to be proved."""
    if not options.files:
        return reading.Draft(reading.running(machine.children), [])
    draft = reading.read(machine.children, *options.files)
    for warning in draft.warnings:
        terminal.warn(warning)
    return draft


def _judge(report: Proof) -> None:
    """Raise Negative for a counter-example, and errors.Failed where there is no answer."""
    if report.counter_examples:
        endangered = any(each.severity == verdict.DATA for each in report.counter_examples)
        raise Negative("data are in danger after a fault; see above" if endangered
                       else "not everything comes back by itself after every fault; see above")
    if report.missed:
        raise errors.Failed(f"nothing was found, but {report.missed}",
                            remedy="give it more time with --limit")


def _report(terminal: Terminal, options: argparse.Namespace, report: Proof, version: str,
            error: Exception | None) -> None:
    """Say what was found, in the forms that are wanted. error: how it ends, None for well."""
    code = 0 if error is None else WRONG_USAGE if isinstance(error, Invalid) \
        else FAILED if isinstance(error, Negative) else TROUBLE
    name = " ".join(options.files) or "the running cluster"
    if options.junit:
        failure = str(error) if code in (WRONG_USAGE, TROUBLE) else ""
        _write(options.junit, junit.document(report, name, failure), "w")
    if options.json:
        why = str(error or "").partition("; see above")[0]
        terminal.line(json.dumps({
            "format": FORMAT, "mailha": mailha.__version__, "configuration": name,
            "exit": {"code": code, "reason": why}, **report.document(version)}, indent=2))
    elif version:
        _print(terminal, report, version)


def _write(path: str, text: str, mode: str) -> None:
    """Write a file. Raises errors.Failed."""
    try:
        with open(path, mode, encoding="utf-8") as file:
            file.write(text)
    except OSError as error:
        raise errors.Failed(f"cannot write {path}: {error.strerror}") from None


def _faults(text: str | None) -> list[faults.Fault]:
    """Return the faults that --trace names. Raises Invalid."""
    try:
        return [faults.parse(word) for word in text.split(",")] if text else []
    except ValueError as error:
        raise Invalid(f"--trace: {error}") from None


def _quorum(options: argparse.Namespace) -> Quorum:
    """Return how the nodes vote. Raises errors.Failed."""
    path = options.corosync or ("" if options.files else COROSYNC)
    if not path:
        return Quorum()
    try:
        data = text_files.load(path)
    except errors.Failed:
        if options.corosync:
            raise
        return Quorum()
    return quorum.parse(text_files.decode(data))


def _print(terminal: Terminal, report: Proof, version: str) -> None:
    """Print the report for people."""
    doubles = f" and {report.double:,} double" if report.double else ""
    terminal.say(f"{report.single} single{doubles} failures simulated in {report.seconds:.1f} s "
                 f"with the scheduler of Pacemaker {version}")
    terminal.items(_summary(report))
    terminal.line("")
    for number, finding in enumerate(report.counter_examples, start=1):
        _print_finding(terminal, str(number), finding)
    for finding in report.findings:
        if finding.severity == verdict.HINT:
            _print_finding(terminal, "-", finding)
    played = [finding.fault for finding in report.findings if finding.fault]
    if played:
        terminal.say(f"'--trace {shlex.quote(','.join(played[0]))}' shows each step of such a "
                     "failure.")
    if report.accepted:
        terminal.say(f"Left out with --ignore: {', '.join(report.accepted)}.")
    if report.unused:
        terminal.say(f"Nothing to leave out for --ignore {', '.join(report.unused)}.")
    if report.known:
        terminal.say(f"Left out with --than: {report.known} findings that are not new.")
    if report.missed:
        terminal.warn(report.missed)
    if report.assumed:
        terminal.say(f"Assumed: {'; '.join(report.assumed)}.")


def _summary(report: Proof) -> list[tuple[str, str]]:
    """Return what is proved of the data and of the service, in a few words each."""
    if not report.starts:
        if not report.severities:
            return [("service", "there is no resource that could start")]
        return [("service", "NEVER STARTS, so nothing else can be simulated"
                 + ("; see below" if report.findings else ""))]
    below = {each.severity for each in report.findings}
    data = "never active on two nodes, nor started before the other node was off"
    if verdict.DATA in report.severities:
        data = "NOT SAFE, see below" if verdict.DATA in below \
            else "NOT SAFE, as --ignore or --than accepts"
    unhurt = report.single - report.hurt
    service = f"comes back by itself after {unhurt} of {report.single} single failures" \
        if report.hurt else f"comes back by itself after each of {report.single} single failures"
    if any(each.cause == verdict.NEVER for each in report.findings):
        service = f"NOT ALL OF IT STARTS; what runs {service}"
    if verdict.SERVICE in below or report.hurt and verdict.HINT in below:
        service += "; see below"
    return [("data", data), ("service", service)]


def _print_finding(terminal: Terminal, mark: str, finding: ProofFinding) -> None:
    """Print a story and its remedy."""
    condition = f" (if {finding.depends_on})" if finding.depends_on else ""
    more = [" and ".join(struck) for struck in finding.alike]
    alike = f" And {len(more)} like it: {', '.join(more[:SHOWN])}" if more else ""
    alike += ", ..." if len(more) > SHOWN else "." if more else ""
    terminal.items([(mark, f"{finding.story}{condition}.{alike} [{finding.cause}]")]
                   + ([("", f"Remedy: {finding.remedy}.")] if finding.remedy else []))
    terminal.line("")


def _trace(terminal: Terminal, steps: list[tuple[str, list[str]]]) -> None:
    """Print what happens after each fault."""
    for story, what in steps:
        terminal.line(story)
        for line in what:
            terminal.line(f"    {line}")
