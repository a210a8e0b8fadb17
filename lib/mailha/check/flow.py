# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about the last mail flow probe, which shows whether mail is refused or stuck.

mailha-watch.timer runs the probe every minute. A test that has failed only once is not reported,
because a service may just be restarting.
"""

from __future__ import annotations

from typing import Iterator

from mailha.check import certificates
from mailha.check.cluster import Situation
from mailha.findings import catalog
from mailha.findings.finding import CRITICAL, NOTE, WARNING, Finding
from mailha.flow import result
from mailha.flow.result import ProbeResult
from mailha.site.records.watch_settings import TIMER

FIRST_PROBE_LIMIT = 300.0
"""A missing probe is reported only after the mail server has run for this many seconds."""

ENABLE_TIMER_COMMAND = f"systemctl enable --now {TIMER}"


def last_probe(situation: Situation) -> tuple[ProbeResult, float] | None:
    """Return the last probe and its age, if it is recent and newer than the mail server's start."""
    service = situation.service
    facts = situation.facts.get(service.node(situation.status) or "") if service else None
    if service is None or facts is None or facts.probe is None:
        return None
    age = facts.time - facts.probe.time
    is_current = abs(age) <= result.MAX_AGE \
        and facts.probe.time >= (service.since(situation.status) or 0)
    return (facts.probe, max(age, 0.0)) if is_current else None


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield a finding for each test that keeps failing, and a finding if no probes are run."""
    service = situation.service
    active = service.node(situation.status) if service else None
    if service is None or active is None or active not in situation.facts:
        return
    facts, probed = situation.facts[active], last_probe(situation)
    for test in probed[0].failed if probed else ():
        is_outage = test.state == result.CRITICAL
        yield Finding(catalog.MAIL_FLOW, CRITICAL if is_outage else WARNING, test.headline,
                      "This problem does not trigger a failover." if is_outage
                      else "Mail may be disrupted.", test.remedy, active)
    if probed and probed[0].policy_reply and probed[0].verdict()[0] == result.OK:
        yield Finding(catalog.PROBE_REFUSED, NOTE,
                      f"a policy of the site answers the probe with '{probed[0].policy_reply}'",
                      "The probe cannot test the delivery of a message.", result.EXEMPT_REMEDY,
                      active)
    if probed:
        yield from certificates.find_presented_problems(probed[0].certificates, facts.time, active)
    if facts.has_timer is False:
        yield Finding(catalog.NOT_PROBED, NOTE,
                      f"the timer that checks mail flow is not enabled on {active}",
                      "A dead filter or a missing table would stop mail without being noticed.",
                      ENABLE_TIMER_COMMAND, active)
    elif facts.has_timer and not probed and not service.is_changing(situation.status) \
            and facts.time - (service.since(situation.status) or 0) > FIRST_PROBE_LIMIT:
        yield Finding(catalog.PROBE_OLD, WARNING,
                      f"the timer on {active} has stopped checking mail flow",
                      "No alert will be sent if mail stops flowing.",
                      f"systemctl restart {TIMER}; 'journalctl -u mailha-watch' shows its errors",
                      active)


def find_silent_standby(situation: Situation) -> Iterator[Finding]:
    """Yield a warning for each standby that lacks the timer that another node has."""
    if not any(facts.has_timer for facts in situation.facts.values()):
        return
    for node, facts in situation.facts.items():
        if facts.has_timer is False and node not in situation.active_nodes:
            yield Finding(catalog.NOT_PROBED, WARNING,
                          f"the timer that checks mail flow is not enabled on {node}",
                          "If the active node fails, no alert is sent.", ENABLE_TIMER_COMMAND, node)
