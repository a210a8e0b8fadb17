# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha prove``: simulate every failure of a cluster before its configuration is loaded."""

from __future__ import annotations

import argparse
import json
import signal

import mailha
from mailha.agent.values import Invalid
from mailha.cluster.quorum import Quorum
from mailha.cluster.stonith import COROSYNC
from mailha.common import activity, errors
from mailha.console.terminal import NegativeAnswer, Terminal
from mailha.node.machine import Machine
from mailha.prove import accepted, faults, junit, proof, reading, report, verdict
from mailha.prove.proof import Proof, ProofFinding

DESCRIPTION = """\
Simulate every single failure in a Pacemaker cluster, whatever it runs, and
report what would be lost. The simulation covers the loss of each node, of its
power, BMC or network, and of each fence device. It also covers each resource
dying, failing to restart or failing to stop. Pacemaker's own scheduler decides
what happens. Nothing is loaded, started or powered off.

FILE is a CIB ('cibadmin --query', 'pcs cluster cib'), a crmsh file, or a
script of pcs or crm commands, which is read but never run; "-" means standard
input. If you specify several files, each is applied on top of the previous
ones. Without a FILE, the configuration of the local cluster is read."""

EPILOG = """\
examples:
  mailha prove                        the running cluster
  mailha prove new.crm --double       a draft, also with double failures
  mailha prove now.xml more.crm       the current configuration plus a change
  mailha prove new.sh --baseline now.xml
                                      only the findings that are new
  mailha prove --trace power:bob,crash:mysqld@alice
                                      what happens, step by step

exit code:
  0  no finding among the simulated failures
  1  there are findings that were not accepted with --ignore
  2  the command line is wrong
  3  there is no result; one line gives the reason"""

FAILED, WRONG_USAGE, TROUBLE = 1, 2, 3
"""Exit codes: there are findings; the command line is wrong; there is no result."""

FORMAT = 1
"""The format version of the JSON document. New keys do not change it."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Add the command's arguments to the parser."""
    parser.add_argument("files", metavar="FILE", nargs="*", help="the configuration")
    parser.add_argument("--double", action="store_true",
                        help="also simulate double failures: every pair, in both orders")
    parser.add_argument("--corosync", metavar="FILE",
                        help="read the quorum settings from this corosync.conf (default: "
                             f"{COROSYNC} for the running cluster)")
    parser.add_argument("--bmc-power", choices=(faults.BMC_OWN, faults.BMC_SHARED),
                        help="own: a BMC keeps its power when its node loses power; shared: it "
                             "does not (default: simulate both)")
    parser.add_argument("--limit", metavar="SECONDS", type=float, default=proof.DEFAULT_TIME_LIMIT,
                        help="stop simulating after this time (default: %(default)g)")
    parser.add_argument("--ignore", metavar="NAME", action="append", default=[],
                        help="omit a finding that you accept; NAME is shown in brackets, and "
                             "NAME:RESOURCE applies to one resource; can be repeated")
    parser.add_argument("--baseline", metavar="FILE",
                        help="report only the findings that this configuration does not have")
    parser.add_argument("--json", action="store_true", help="print a JSON document, for programs")
    parser.add_argument("--junit", metavar="FILE",
                        help="also write the result as JUnit XML, for CI systems")
    parser.add_argument("--trace", metavar="FAULT[,FAULT]",
                        help="show each step after these faults; use the names that --json prints")


def needs_root(options: argparse.Namespace) -> bool:
    """Any user may run this command."""
    return False


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Run the simulation and print the findings.

    Raises NegativeAnswer if there is a counter-example (a simulated fault that the cluster does not
    survive), Invalid for an unknown fault or name, or errors.Failed if there is no result.
    """
    # Handle these signals like Ctrl-C, so that the cleanup still runs. It removes the temporary
    # copies of the configuration, which may contain passwords.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    if options.trace:
        _trace(machine, terminal, options)
        return
    if options.junit:
        junit.require_writable(options.junit)
    result, version = Proof(), ""
    try:
        result = _prove(machine, terminal, options)
        version = reading.version(machine.children)
        _raise_unless_passed(result)
    except (Invalid, errors.MailhaError) as error:
        _output(terminal, options, result, version, error)
        raise
    _output(terminal, options, result, version, None)


def _prove(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> Proof:
    """Run the proof with the command-line options."""
    ignored = list(map(accepted.parse, options.ignore))
    draft, quorum = _read(machine, terminal, options)
    baseline = reading.read(machine.children, options.baseline).cib if options.baseline else None
    result = proof.prove(draft.cib, quorum, double=options.double,
                         bmc_power=options.bmc_power or "", limit=options.limit,
                         progress=activity.note, accepted=ignored, baseline=baseline,
                         absent_nodes=True)
    result.assumed += draft.notes
    return result


def _trace(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Print each step after the faults of --trace. Raises Invalid for an unknown fault."""
    try:
        traced = [faults.parse(word) for word in options.trace.split(",")]
    except ValueError as error:
        raise Invalid(f"--trace: {error}") from None
    draft, quorum = _read(machine, terminal, options)
    for story, steps in proof.trace(draft.cib, quorum, traced, activity.note):
        terminal.line(story)
        for step in steps:
            terminal.line(f"    {step}")


def _read(machine: Machine, terminal: Terminal, options: argparse.Namespace
          ) -> tuple[reading.Draft, Quorum]:
    """Return the configuration and the quorum settings, and print the warnings about the files."""
    draft, quorum = reading.read_cluster(machine.children, options.files, options.corosync)
    for warning in draft.warnings:
        terminal.warn(warning)
    return draft, quorum


def _raise_unless_passed(result: Proof) -> None:
    """Raise NegativeAnswer if there is a counter-example, or errors.Failed if time ran out."""
    if result.counter_examples:
        data_at_risk = any(finding.severity == verdict.DATA for finding in result.counter_examples)
        raise NegativeAnswer(
            "data are in danger after a fault; see above" if data_at_risk
            else "some resources do not recover automatically after a fault; see above")
    if result.missed:
        raise errors.Failed(f"nothing was found, but {result.missed}",
                            remedy="allow more time with --limit")


def _output(terminal: Terminal, options: argparse.Namespace, result: Proof, version: str,
            error: Exception | None) -> None:
    """Write the result in the requested formats.

    error: the reason why the command fails, or None if it succeeds.
    """
    code = 0 if error is None else WRONG_USAGE if isinstance(error, Invalid) \
        else FAILED if isinstance(error, NegativeAnswer) else TROUBLE
    name = " ".join(options.files) or "the running cluster"
    if options.junit:
        failure = str(error) if code in (WRONG_USAGE, TROUBLE) else ""
        junit.write(options.junit, junit.document(result, name, failure))
    if options.json:
        reason = str(error or "").partition("; see above")[0]
        terminal.line(json.dumps({
            "format": FORMAT, "mailha": mailha.__version__, "configuration": name,
            "exit": {"code": code, "reason": reason}, **result.document(version)}, indent=2))
    elif version:       # the version is set only if the simulation has produced a result
        _print_text(terminal, result, version)


def _print_text(terminal: Terminal, result: Proof, version: str) -> None:
    """Print the summary, the findings and the assumptions."""
    doubles = f" and {result.double:,} double" if result.double else ""
    terminal.say(f"{result.single} single{doubles} failures simulated in {result.seconds:.1f} s "
                 f"with the scheduler of Pacemaker {version}")
    terminal.items(report.summary(result))
    terminal.line("")
    for number, finding in enumerate(result.counter_examples, start=1):
        _print_finding(terminal, str(number), finding)
    for finding in result.findings:
        if finding.severity == verdict.HINT:
            _print_finding(terminal, "-", finding)
    for note in report.notes(result):
        terminal.say(note)
    if result.missed:
        terminal.warn(result.missed)
    if result.assumed:
        terminal.say(f"Assumed: {'; '.join(result.assumed)}.")


def _print_finding(terminal: Terminal, label: str, finding: ProofFinding) -> None:
    """Print a finding and its remedy."""
    terminal.items([(label, report.describe(finding))]
                   + ([("", f"Remedy: {finding.remedy}.")] if finding.remedy else []))
    terminal.line("")
