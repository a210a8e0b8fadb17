# SPDX-License-Identifier: GPL-2.0-or-later
"""Ask this node, the cluster and the other nodes, within seconds, and apply all rules."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace

import mailha
from mailha.check import (addresses, cluster, disks, fencing, flow, mailboxes, nodes, power, reboot,
                          services, space, watchdog)
from mailha.check.cluster import Situation
from mailha.check.finding import CRITICAL, LEVELS, Finding
from mailha.check.node import Facts, collect, collect_quickly, content_of, parse
from mailha.cluster import cib as cibs
from mailha.cluster import pacemaker, quorum, stonith, witness
from mailha.cluster.cib import Cib, CibUnreadable, read
from mailha.common import errors
from mailha.flow.result import UNKNOWN, duration
from mailha.node.commands import ChildFailed, ChildTimedOut
from mailha.node.machine import Machine
from mailha.sync import link, peers, ssh

QUESTION, HURRY = 5.0, 4.0
"""Seconds for one answer of Pacemaker or Corosync, and where Nagios waits. An idle node takes a few
hundredths of one, a very busy one several. The CIB has twice as long, and Nagios has to hear of a
Pacemaker that hangs within ten seconds."""

LOGIN = 15.0
"""Seconds for another node to say what it has; all are asked at once. An idle one takes one."""

NAGIOS = 5.0
"""Seconds for the fencing devices where Nagios waits, which often gives up after ten."""


@dataclass
class SafetyReport:
    """All that was found, the worst first.

    unknown: what could not be found out. has_mail: whether the cluster has a mail server. probe,
    probe_state: the verdict of the last probe of the mail's path; "" and unknown without one.
    situation: what the rules have looked at, None without a cluster.
    """

    node: str
    findings: list[Finding] = field(default_factory=list)
    compared: list[str] = field(default_factory=list)
    unknown: list[str] = field(default_factory=list)
    has_mail: bool = False
    probe: str = ""
    probe_state: str = UNKNOWN
    situation: Situation | None = None

    @property
    def safe(self) -> bool:
        """Whether nothing was found but notes."""
        return not any(each.level in LEVELS[:2] for each in self.findings)


def own_facts(machine: Machine) -> Facts:
    """Return what this node says of itself, with or without a cluster."""
    try:
        cib = read(machine, QUESTION)
        name = pacemaker.own_name(machine, QUESTION)
    except errors.MailhaError:
        return collect(machine, None, os.uname().nodename.partition(".")[0], mailha.__version__)
    return collect(machine, cib, name, mailha.__version__)


def examine(machine: Machine, given: list[Facts], *, login: bool) -> SafetyReport:
    """Return all findings about the cluster of this node.

    given: what other nodes have said, carried here by somebody. login: whether the others are asked
    by SSH. Raises errors.Failed if Pacemaker runs and does not answer.
    """
    question = QUESTION if login else HURRY
    try:
        cib = read(machine, 2 * question)
    except CibUnreadable:
        if is_pacemaker_active(machine):
            raise
        return _without_cluster(machine, given)
    found = _situation(machine, cib, question, quick=False)
    found.facts.update((each.node, each) for each in given)
    report = SafetyReport(found.here)
    with ThreadPoolExecutor(2) as executor:
        readings = executor.submit(power.read, machine, cib, found.here, found.status,
                                   LOGIN if login else NAGIOS)
        strangers = executor.submit(addresses.ask, machine, replace(found, facts=dict(found.facts)))
        moments = _ask_others(machine, found, report) if login else {}
    found.strangers = strangers.result()
    found.power = readings.result()
    _judge(found, moments, report)
    report.findings.sort(key=lambda each: LEVELS.index(each.level))
    return report


def quickly(machine: Machine) -> Situation:
    """Return what of_cluster() needs, within a fraction of a second. Raises errors.Failed."""
    return _situation(machine, cibs.parse(pacemaker.ask(machine, cibs.QUERY, QUESTION)), QUESTION,
                      quick=True)


def of_cluster(found: Situation) -> list[Finding]:
    """Return the findings that Pacemaker, Corosync, the disks and the last probe show."""
    return [*flow.examine(found), *watchdog.of_cluster(found), *fencing.examine(found),
            *disks.examine(found), *services.examine(found),
            *space.of_mail({node: facts.space for node, facts in found.facts.items()})]


def compare(machine: Machine) -> tuple[SafetyReport, Situation]:
    """Return the findings that need all facts of the nodes: those that quickly() leaves out.

    It asks no BMC and simulates no fault. Raises errors.Failed.
    """
    found = _situation(machine, read(machine, 2 * QUESTION), QUESTION, quick=False)
    report = SafetyReport(found.here)
    _judge(found, _ask_others(machine, found, report), report)
    quick = of_cluster(replace(found, facts={node: facts.quick_part()
                                             for node, facts in found.facts.items()}))
    report.findings = [finding for finding in report.findings if finding not in quick]
    return report, found


def is_pacemaker_active(machine: Machine) -> bool:
    """Return whether systemd runs Pacemaker."""
    unit = "pacemaker.service"
    return machine.systemd.running() and machine.systemd.units([unit])[unit].active == "active"


def no_cluster(machine: Machine, node: str) -> Finding:
    """Return the finding that Pacemaker does not run on this node."""
    return Finding("no-cluster", CRITICAL, f"Pacemaker does not run on {node}",
                   "Nothing watches the mail here, and nothing takes over.",
                   "systemctl start corosync pacemaker" if machine.files.exists(stonith.COROSYNC)
                   else "'mailha setup' makes a new pair; if this machine replaces a node, call "
                   f"'mailha replace {node}' on the other one", node)


def _situation(machine: Machine, cib: Cib, question: float, *, quick: bool) -> Situation:
    """Return what the cluster and this node say. question: seconds for each answer."""
    here = pacemaker.own_name(machine, question)
    status = pacemaker.status(machine, question)
    facts = collect_quickly(machine, cib, here) if quick \
        else collect(machine, cib, here, mailha.__version__)
    found = Situation(here, cib, status, {here: facts},
                      corosync=content_of(machine, stonith.COROSYNC),
                      tried=content_of(machine, fencing.TRIED))
    try:
        found.links = cluster.links(machine, question)
        if found.votes.device_votes or watchdog.sbd_devices(cib):
            found.ballot = witness.ask(machine, question)
        found.fencing = stonith.examine(machine, cib, here, "", question)
    except errors.MailhaError as error:
        facts.unknown.append(str(error))
    return found


def _ask_others(machine: Machine, found: Situation, report: SafetyReport) -> dict[str, float]:
    """Add the facts of the nodes that answer; return when each one did, by this node's clock."""
    moments = {}
    others = [node for node in found.status.online if node not in found.facts]
    for node, facts in _ask(machine, others).items():
        if isinstance(facts, Facts):
            found.facts[facts.node] = facts
            moments[facts.node] = machine.clock.wall()
        elif facts:
            report.unknown.append(f"what {node} has: {facts}")
            found.silent.append(node)
    return moments


def _judge(found: Situation, moments: dict[str, float], report: SafetyReport) -> None:
    """Apply all rules, and complete the report."""
    report.situation = found
    report.compared = [node for node in found.facts if node != found.here]
    report.unknown = [*found.facts[found.here].unknown, *report.unknown,
                      *(f"on {node}: {reason}" for node in report.compared
                        for reason in found.facts[node].unknown)]
    report.findings = [*of_cluster(found), *nodes.examine(found, moments),
                       *addresses.examine(found),
                       *power.examine(found.power, found.here, found.status),
                       *reboot.examine(found), *watchdog.of_nodes(found),
                       *mailboxes.examine({node: facts.mailboxes
                                           for node, facts in found.facts.items()})]
    report.has_mail, probed = found.service is not None, flow.last_probe(found)
    if probed:
        report.probe_state, text = probed[0].verdict()
        report.probe = f"{text} (probed {duration(probed[1])} ago)"


def _ask(machine: Machine, others: list[str]) -> dict[str, Facts | str]:
    """Return what other nodes say of themselves, or why not; see _facts_of."""
    if not others:
        return {}
    with ThreadPoolExecutor(len(others)) as executor:
        return dict(zip(others, executor.map(lambda node: _facts_of(machine, node), others)))


def _facts_of(machine: Machine, node: str) -> Facts | str:
    """Return what another node says of itself, or why it does not.

    That is "" for a node that is not paired and lets root in by no key: it is not meant to answer.
    """
    why = ""
    try:
        for said in ssh.ask(machine, node, ssh.FACTS, LOGIN):
            try:
                return parse(said.decode("utf-8", "replace"))
            except errors.MailhaError as error:
                why = str(error)
    except ChildTimedOut:
        return f"it did not answer within {LOGIN:g} s, so it may hang"
    except ChildFailed as error:
        return str(link.explain(peers.find(machine, node), error.stderr.decode("utf-8", "replace"))
                   if error.stderr else error)
    return why if node in machine.files.names(peers.PEERS) else ""


def _without_cluster(machine: Machine, given: list[Facts]) -> SafetyReport:
    """Return what can be said before there is a cluster, or while this node is out of it."""
    facts = own_facts(machine)
    everybody = {facts.node: facts, **{each.node: each for each in given}}
    findings = [*watchdog.without_pacemaker(machine, facts.node), no_cluster(machine, facts.node),
                *nodes.differences(everybody)]
    if facts.sbd:
        findings += watchdog.unused(
            watchdog.stored_cib(machine), facts.node, facts.sbd,
            quorum.parse_partial(content_of(machine, stonith.COROSYNC)).two_node)
    return SafetyReport(facts.node, findings, list(everybody)[1:], facts.unknown)
