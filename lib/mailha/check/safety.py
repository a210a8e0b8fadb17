# SPDX-License-Identifier: GPL-2.0-or-later
"""Query this node, the cluster and the other nodes within seconds, and apply all rules."""

from __future__ import annotations

import json
import os
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field, replace
from typing import Callable, Iterable, Iterator, Mapping, NamedTuple, Sequence

from mailha.check import (addresses, cluster, config_sync, flow, next_start, nodes, power, rules,
                          standby_files, watchdog)
from mailha.check.cluster import Situation
from mailha.check.collecting import Inspection
from mailha.check.fact_types import Reply, UsedFacts
from mailha.check.node import Facts, parse
from mailha.check.rules import Rule
from mailha.cluster import pacemaker, probes, quorum, stonith, witness
from mailha.cluster import cib as cibs
from mailha.cluster.cib import Cib, CibUnreadable, read
from mailha.cluster.update_labels import REJOIN_REMEDY
from mailha.cluster.devices import hidden_addresses
from mailha.common import errors
from mailha.common.times import duration
from mailha.findings import catalog
from mailha.findings.finding import CRITICAL, LEVELS, Finding
from mailha.flow.result import UNKNOWN
from mailha.node import documents
from mailha.node.commands import ChildFailed, ChildTimedOut
from mailha.node.machine import Machine
from mailha.pair.paths import TESTED_DEVICES
from mailha.peering import peers, ssh
from mailha.products.catalog import mail_servers
from mailha.services import managers
from mailha.services.contents import FILE as SITE_FILE
from mailha.services.contents import ISOLATED, RESTORED, UNREPAIRED
from mailha.site.agents import monitor_pause
from mailha.site.observe.routed import read as read_routed
from mailha.site.records import spare
from mailha.site.records.replacement import unfinished_replacement
from mailha.sync import link

PACEMAKER, COROSYNC = "pacemaker.service", "corosync.service"

QUERY_TIMEOUT = 5.0
"""Timeout for one Pacemaker or Corosync query, in seconds. An idle node needs a few hundredths of a
second, and a very busy node several seconds. Reading the CIB is allowed twice this time.
"""

NAGIOS_QUERY_TIMEOUT = 4.0
"""Replaces QUERY_TIMEOUT with --nagios, so that a hung Pacemaker is reported within ten seconds."""

FACTS_TIMEOUT = 45.0
"""Timeout for fetching the other nodes' facts in parallel, in seconds. They cost up to four seconds
of CPU time, and a busy node must not look hung.
"""

_SSH_FAILED = 255

POWER_TIMEOUT = 15.0
"""Timeout for fencing devices, in seconds."""

NAGIOS_POWER_TIMEOUT = 5.0
"""Timeout for fencing devices with --nagios, in seconds. Nagios often gives up after ten
seconds."""


@dataclass
class SafetyReport:
    """All findings, most severe first.

    compared: the other nodes whose facts were compared with this node's.
    unknown: the checks that could not be done.
    has_mail: the cluster has a mail server.
    probe: the verdict of the last mail flow probe, in words; "" if there is no probe.
    probe_state: the state from that verdict; UNKNOWN if there is no probe.
    situation: the input to the rules; None if there is no cluster.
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
        """True if all findings are notes."""
        return not any(finding.level in LEVELS[:2] for finding in self.findings)


class _Answer(NamedTuple):
    """What another node has said, and when by this node's clock. facts: see facts_of()."""

    facts: Facts | str
    time: float
    reply: Reply | None = None


def local_facts(machine: Machine) -> Facts:
    """Return the facts of this node, with or without a cluster."""
    return _inspect(machine).facts


def _inspect(machine: Machine) -> Inspection:
    try:
        cib = _read_unless_stopped(machine, QUERY_TIMEOUT)
        name = pacemaker.own_name(machine, QUERY_TIMEOUT)
    except errors.MailhaError:
        here = rules.begin(machine, None, os.uname().nodename.partition(".")[0])
        rules.add_facts(here, rules.TABLE)
        return here
    here = rules.begin(machine, cib.on(name), name)
    rules.add_facts(here, rules.TABLE)
    config_sync.confirm(machine, here.facts.sync)
    here.facts.outdated = config_sync.collect_outdated(machine, cib)
    here.facts.time = machine.clock.wall()      # the other node compares it with its own clock
    return here


def local_facts_and_reply(machine: Machine, question: str) -> str:
    """Return the JSON of the facts, with that of local_reply() as "reply". Raises errors.Failed.

    If there is no reply, the other node asks again with `--files`, and so learns the reason.
    """
    used = standby_files.parse_question(question)
    here = _inspect(machine)
    reply = None
    if here.has_cluster:
        with suppress(errors.MailhaError, OSError):
            reply = asdict(standby_files.answer(machine, here.cib, used, here.packages))
        here.facts.time = machine.clock.wall()
    return here.facts.to_json(reply=reply)


def local_reply(machine: Machine, question: str) -> str:
    """Return, as JSON, what this node has of another node's files. Raises errors.Failed."""
    used = standby_files.parse_question(question)
    return json.dumps(asdict(standby_files.answer(machine, read(machine, QUERY_TIMEOUT), used)))


def run_checks(machine: Machine, supplied: list[Facts], *, login: bool,
               meanwhile: Callable[[Situation], None] = lambda situation: None) -> SafetyReport:
    """Return all findings about the cluster that this node belongs to.

    supplied: facts about other nodes, from --with.
    login: query the other nodes over SSH.
    meanwhile: runs in another thread, and must not read the situation's facts.
    Raises errors.Failed if Pacemaker is running but does not answer.
    """
    timeout = QUERY_TIMEOUT if login else NAGIOS_QUERY_TIMEOUT
    try:
        cib = _read_unless_stopped(machine, 2 * timeout)
    except CibUnreadable:
        if is_pacemaker_active(machine):
            raise
        return _without_cluster(machine, supplied)
    situation = _situation(machine, cib, timeout, probes.WAIT if login else NAGIOS_QUERY_TIMEOUT)
    report = SafetyReport(situation.here)
    with ThreadPoolExecutor(3) as executor:
        readings = executor.submit(power.read, machine, cib, situation.here, situation.status,
                                   POWER_TIMEOUT if login else NAGIOS_POWER_TIMEOUT)
        here = _begin_inspection(machine, situation, rules.FIRST)
        foreign_owners = executor.submit(addresses.find_foreign_owners, machine,
                                         replace(situation, facts=dict(situation.facts)))
        known = [facts.node for facts in supplied]
        others = [node for node in situation.status.online if login and node not in known]
        with _asking(here, others) as answers:
            other_work = executor.submit(_after, answers.values(), meanwhile, situation)
            _finish_inspection(here, situation, timeout, rules.REST)
        situation.facts.update((facts.node, facts) for facts in supplied)
        _add_answers(machine, situation, report, answers)
    other_work.result()
    situation.foreign_owners = foreign_owners.result()
    situation.power = readings.result()
    _apply_rules(situation, report)
    report.findings.sort(key=lambda finding: LEVELS.index(finding.level))
    return report


def read_situation(machine: Machine) -> Situation:
    """Return the input for cluster_findings(), in a fraction of a second. Raises errors.Failed."""
    cib = cibs.parse(pacemaker.run_tool(machine, cibs.QUERY, QUERY_TIMEOUT))
    situation = _situation(machine, cib, QUERY_TIMEOUT)
    here = _begin_inspection(machine, situation, [])
    _finish_inspection(here, situation, QUERY_TIMEOUT, rules.FOR_STATUS)
    return situation


def cluster_findings(situation: Situation) -> list[Finding]:
    """Return the findings based on Pacemaker, Corosync, the disks and the last probe."""
    return rules.apply(situation, rules.FOR_STATUS)


def compare(machine: Machine) -> tuple[SafetyReport, Situation]:
    """Return the findings that need each node's full facts, which `mailha status` has no time for.

    No BMC is queried and no fault is simulated. Raises errors.Failed.
    """
    situation = _situation(machine, read(machine, 2 * QUERY_TIMEOUT), QUERY_TIMEOUT)
    report = SafetyReport(situation.here)
    here = _begin_inspection(machine, situation, rules.FIRST)
    with _asking(here, situation.status.online) as answers:
        _finish_inspection(here, situation, QUERY_TIMEOUT, rules.REST)
    _add_answers(machine, situation, report, answers)
    _apply_rules(situation, report)
    quick_facts = {node: rules.quick_part(facts) for node, facts in situation.facts.items()}
    quick_findings = cluster_findings(replace(situation, facts=quick_facts))
    report.findings = [finding for finding in report.findings if finding not in quick_findings]
    return report, situation


def is_pacemaker_active(machine: Machine) -> bool:
    """Return True if Pacemaker should answer. Its unit stays active after a crash of Corosync."""
    return _unit_state(machine, PACEMAKER) == "active" \
        and _unit_state(machine, COROSYNC) != "failed"


def _read_unless_stopped(machine: Machine, timeout: float) -> Cib:
    """Like cib.read(), but do not wait for a Pacemaker that is not running."""
    return read(machine, timeout,
                lambda: _unit_state(machine, PACEMAKER) not in ("inactive", "failed"))


def _unit_state(machine: Machine, unit: str) -> str:
    """Return the ActiveState of a unit; "" without systemd."""
    return machine.systemd.units([unit])[unit].active if machine.systemd.running() else ""


def no_cluster(machine: Machine, node: str) -> Finding:
    """Return the finding that Pacemaker is not running on this node."""
    if _unit_state(machine, COROSYNC) == "failed" and _unit_state(machine, PACEMAKER) == "active":
        return Finding(catalog.NO_CLUSTER, CRITICAL, f"Corosync has failed on {node}",
                       "Its services keep running, but are not monitored, and no node takes over.",
                       "when the other node is up: systemctl start corosync (without the other "
                       "node, Pacemaker has no quorum and stops the services)", node)
    if "is incompatible with DC" in "".join(managers.journal_lines(machine, PACEMAKER, 0)):
        return Finding(catalog.NO_CLUSTER, CRITICAL,
                       f"Pacemaker has stopped on {node}, because the other node has a newer one",
                       "This node cannot join the cluster.", REJOIN_REMEDY, node)
    task = "spare" if machine.files.exists(spare.STATE_DIRECTORY) else "restore"
    if machine.files.exists(ISOLATED):
        return Finding(catalog.NO_CLUSTER, CRITICAL,
                       f"{node} has no cluster, and 'mailha restore' has isolated its site",
                       "The site answers only at 127.0.0.1, sends nothing, and runs no job.",
                       f"if both nodes are lost for good: mailha {task} --pair-is-gone", node)
    if machine.files.exists(UNREPAIRED):
        return Finding(catalog.NO_CLUSTER, CRITICAL,
                       f"{node} has no cluster, and the jobs wait until its folders are repaired",
                       "No cron job or timer of the site runs, because a purge could delete mail.",
                       f"mailha {task} --pair-is-gone; '--ignore repair' starts them anyway", node)
    if machine.files.exists(RESTORED) and not machine.files.exists(SITE_FILE):
        return Finding(catalog.NO_CLUSTER, CRITICAL,
                       f"{node} is a restored single server, and has no cluster",
                       "No machine can take over, and mailha does not probe the mail.",
                       "run 'mailha setup' with a second machine", node)
    return Finding(catalog.NO_CLUSTER, CRITICAL, f"Pacemaker is not running on {node}",
                   "This node is not monitoring the mail service, and cannot take over.",
                   "systemctl start corosync pacemaker" if machine.files.exists(stonith.COROSYNC)
                   else "'mailha setup' creates a new pair; if this machine replaces a node, run "
                   f"'mailha replace {node}' on the other node", node)


def _situation(machine: Machine, cib: Cib, timeout: float, wait: float = probes.WAIT) -> Situation:
    """Return the state of the cluster, without the facts of any node.

    timeout: the limit for each query, in seconds.
    wait: how long to wait for Pacemaker's probes in a cluster with a mail server, in seconds.
    """
    here = pacemaker.own_name(machine, timeout)
    cib = cib.on(here)
    status = probes.status_after_probes(machine, timeout, wait if mail_servers(cib) else 0)
    return Situation(here, cib, status, {},
                     corosync=machine.files.text(stonith.COROSYNC),
                     tested_devices=machine.files.edited_text(TESTED_DEVICES),
                     routed=read_routed(machine, cib, status),
                     pause=monitor_pause.read(machine),
                     replacement=unfinished_replacement(machine),
                     hidden_addresses=hidden_addresses(machine, cib))


def _begin_inspection(machine: Machine, situation: Situation, rows: Sequence[Rule]) -> Inspection:
    """Add the first facts about this node to a situation."""
    here = rules.begin(machine, situation.cib, situation.here)
    situation.facts[situation.here] = here.facts
    rules.add_facts(here, rows)
    return here


def _finish_inspection(here: Inspection, situation: Situation, timeout: float,
                       rows: Sequence[Rule]) -> None:
    """Add the other facts, and what this node knows of the links, the votes and the fencing."""
    machine, cib = here.machine, situation.cib
    rules.add_facts(here, rows)
    with errors.recorded_in(here.facts.unknown):
        situation.links = cluster.links(machine, timeout)
    with errors.recorded_in(here.facts.unknown):
        if situation.votes.device_votes or watchdog.sbd_devices(cib):
            situation.ballot = witness.query_votes(machine, timeout)
        situation.fencing = stonith.check_fencing(machine, cib, situation.here, "", timeout)


@contextmanager
def _asking(here: Inspection, names: Iterable[str]) -> Iterator[dict[str, Future[_Answer]]]:
    """Let the other nodes collect their facts during the block, which waits for them at its end."""
    others = [node for node in names if node != here.facts.node]
    if others:      # first, because that comparison can change the facts of each node
        config_sync.confirm(here.machine, config_sync.collect(here.machine, here.cib))
    with ThreadPoolExecutor(len(others) or 1) as executor:
        yield {node: executor.submit(_ask, here.machine, node, here.facts.used) for node in others}


def _after(answers: Iterable[Future[_Answer]], work: Callable[[Situation], None],
           situation: Situation) -> None:
    """Begin some work when the other nodes have answered.

    Virtual nodes may share their processors, and the work must not make a node's query time out.
    """
    for answer in answers:
        answer.result()
    work(situation)


def _add_answers(machine: Machine, situation: Situation, report: SafetyReport,
                 answers: Mapping[str, Future[_Answer]]) -> None:
    """Add the facts from the nodes that have answered, and what they have of the site's files."""
    replies = {}
    for node, future in answers.items():
        facts, time, reply = future.result()
        if isinstance(facts, Facts):
            situation.facts[facts.node] = facts
            situation.answer_times[facts.node] = time
            if reply:
                replies[facts.node] = reply
        elif facts:
            report.unknown.append(f"the facts of {node}: {facts}")
            situation.unresponsive.append(node)
    situation.replies = standby_files.ask(machine, situation, report.unknown, replies)


def _apply_rules(situation: Situation, report: SafetyReport) -> None:
    """Apply all rules, and complete the report."""
    report.situation = situation
    report.compared = [node for node in situation.facts if node != situation.here]
    report.unknown = [*situation.facts[situation.here].unknown, *report.unknown,
                      *(f"on {node}: {reason}" for node in report.compared
                        for reason in situation.facts[node].unknown)]
    findings = next_start.without_repeats(rules.apply(situation, rules.TABLE))
    report.findings = nodes.without_newer_accounts(findings, situation.facts)
    report.has_mail, probed = situation.service is not None, flow.last_probe(situation)
    if probed:
        report.probe_state, text = probed[0].verdict()
        report.probe = f"{text} (probed {duration(probed[1])} ago)"


def _ask(machine: Machine, node: str, used: UsedFacts | None) -> _Answer:
    """Ask another node for its facts and, in the same call, about the files that are used here."""
    if used and used != UsedFacts():
        question = json.dumps(asdict(used)).encode()
        try:
            for output in ssh.run_remote(machine, node, ssh.FACTS_AND_FILES, FACTS_TIMEOUT,
                                         question):
                with suppress(errors.MailhaError, ValueError, TypeError):
                    reply = json.loads(output).get("reply")
                    return _Answer(parse(output.decode("utf-8", "replace")), machine.clock.wall(),
                                   documents.load(Reply, reply) if reply else None)
        except ChildFailed as error:
            if isinstance(error, ChildTimedOut) or error.exit_code == _SSH_FAILED:
                return _Answer(_describe_failure(machine, node, error), machine.clock.wall())
    # A node with an earlier release knows only this request.
    return _Answer(facts_of(machine, node), machine.clock.wall())


def facts_of(machine: Machine, node: str) -> Facts | str:
    """Return the facts of another node, or the reason why they are missing.

    The reason is "" if no answer is expected: the node is not paired with this one for config-sync,
    and root cannot log in there with an SSH key.
    """
    reason = ""
    try:
        for output in ssh.run_remote(machine, node, ssh.FACTS, FACTS_TIMEOUT):
            try:
                return parse(output.decode("utf-8", "replace"))
            except errors.MailhaError as error:
                reason = str(error)
    except ChildFailed as error:
        return _describe_failure(machine, node, error)
    return reason if node in machine.files.names(peers.PEERS) else ""


def _describe_failure(machine: Machine, node: str, error: ChildFailed) -> str:
    if isinstance(error, ChildTimedOut):
        return f"it did not answer within {FACTS_TIMEOUT:g} s, so it may be hung"
    if not error.stderr:
        return str(error)
    stderr = error.stderr.decode("utf-8", "replace")
    return str(link.ssh_error(peers.find(machine, node), stderr, peers.short_name(machine)))


def outside_cluster(machine: Machine, node: str) -> list[Finding]:
    """Return the findings of a node on which Pacemaker is stopped, the most serious first."""
    stopped = no_cluster(machine, node)
    try:
        return [*watchdog.find_disarmed_here(machine, node), stopped]
    except (errors.MailhaError, OSError) as error:
        return [replace(stopped, found=f"{stopped.found}; it is unknown whether the mail disk is "
                                       f"mounted there without a watchdog: {error}")]


def _without_cluster(machine: Machine, supplied: list[Facts]) -> SafetyReport:
    """Return the report for a node that has no cluster yet, or is currently outside it."""
    facts = local_facts(machine)
    situation = cluster.without_cluster([facts, *supplied])
    findings = outside_cluster(machine, facts.node)
    findings += rules.apply(situation, rules.WITHOUT_CLUSTER)
    if facts.sbd:
        findings += watchdog.find_unused_sbd(
            watchdog.stored_cib(machine), facts.node, facts.sbd,
            quorum.parse_partial(machine.files.text(stonith.COROSYNC)).two_node)
    return SafetyReport(facts.node, findings, list(situation.facts)[1:], facts.unknown)
