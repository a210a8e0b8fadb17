# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about the settings of mailha-watch.timer, which probes mail flow and sends alerts."""

from __future__ import annotations

import contextlib
import hashlib
import os
import stat
from typing import Iterator, Mapping

from mailha.alerts import delivery
from mailha.check.cluster import Situation
from mailha.check.fact_types import WatchFacts
from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.node.machine import Machine
from mailha.site.records import history, watch_settings
from mailha.site.records.watch_settings import WatchSettings


def collect(machine: Machine) -> WatchFacts:
    """Return the facts of this node."""
    settings, faults = watch_settings.read(machine)
    non_secret_settings = (f"{delivery.describe(settings)} {settings.test_mailbox} "
                           f"{sorted(settings.ignored)}")
    last = history.read(machine)
    return WatchFacts([[fault.reason, fault.remedy]
                       for fault in (*faults, *_faults(machine, settings))],
                      hashlib.sha256(non_secret_settings.encode()).hexdigest()[:16],
                      last.drill, last.failover, last.backup, history.last_served(machine))


def _faults(machine: Machine, settings: WatchSettings) -> Iterator[errors.Failed]:
    problems = delivery.problems(settings)
    yield from problems
    if settings.alert_relay and not problems and delivery.relay_host(settings) in (
            "localhost", *machine.sockets.local_addresses()):
        yield errors.Failed(
            "alert-relay points to this cluster, so no alert can be sent during a mail outage",
            remedy=f"set it to a different mail server in {watch_settings.FILE}")
    directory = os.path.dirname(settings.prometheus_file)
    if settings.prometheus_file and not (os.path.isabs(directory)
                                         and machine.files.exists(directory)):
        yield errors.Failed(
            f"the directory for prometheus-file in {watch_settings.FILE} does not exist",
            remedy="use the directory that node_exporter reads")
    with contextlib.suppress(OSError):
        if (settings.alert_password or settings.alert_webhook or settings.test_password) \
                and os.stat(machine.root + watch_settings.FILE).st_mode & stat.S_IROTH:
            yield errors.Failed(f"every user can read the passwords in {watch_settings.FILE}",
                                remedy=f"chmod 600 {watch_settings.FILE}")


def find_on_all_nodes(situation: Situation) -> Iterator[Finding]:
    """Yield the findings about the settings of all nodes."""
    return find_problems({node: facts.watch for node, facts in situation.facts.items()})


def find_problems(facts: Mapping[str, WatchFacts]) -> Iterator[Finding]:
    """Yield findings for settings that cannot work, or that differ between the nodes.

    facts: the result of collect(), by node.
    """
    for node, report in facts.items():
        for reason, remedy in report.faults:
            yield Finding(catalog.WATCH_SETTINGS, WARNING, reason, "An alert or a probe may fail.",
                          remedy or f"correct {watch_settings.FILE}", node)
    if len({report.digest for report in facts.values() if report.digest}) > 1:
        yield Finding(catalog.WATCH_DIFFERS, WARNING, f"{watch_settings.FILE} differs between "
                      f"{' and '.join(facts)}", "After a failover, alerts might not be sent.",
                      "copy the correct file to the other node; then: mailha alert test")
