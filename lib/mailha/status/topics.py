# SPDX-License-Identifier: GPL-2.0-or-later
"""How the summary and the alerts present a finding: its headline, severity and grace period.

One cause often produces several findings that begin and end at different times. For example, a node
that is off also breaks the Corosync link, DRBD replication and config-sync. Such findings share a
topic, and so cause only one alert.
"""

from __future__ import annotations

from typing import Collection

from mailha.alerts.states import AWAY, DANGER, WARN, Problem
from mailha.cluster import pacemaker
from mailha.findings import catalog
from mailha.findings.catalog import FENCING, MAIL, SPARE, STANDBY, WITNESS
from mailha.findings.finding import CRITICAL, NOTE, Finding
from mailha.findings.readiness import rules_out_takeover

_ACTIVE_NODE_TOPICS = (MAIL, STANDBY, FENCING, catalog.DISK_SPACE.topic, WITNESS, SPARE)

GRACE_PERIOD = 15 * 60.0
"""How long an alert is held back for planned work, such as a reboot and its resync, in seconds."""

NO_FAILOVER = "no failover is possible"

_LACKS_SERVICE = f"is degraded: {pacemaker.PARTIAL}"
"""Is in the finding about a resource that has started without one of its services."""

_NODE_AWAY = (catalog.NODE_OFFLINE, catalog.NODE_STANDBY, catalog.NO_CLUSTER)
_MAIL_DOWN = (catalog.NOT_RUNNING, catalog.STOPPED, catalog.QUORUM, catalog.ADDRESS_UNREACHABLE)
_FROM_MONITORS = (catalog.DEGRADED, catalog.GUARD_DEGRADED, catalog.SYNC_DEGRADED)


def is_judged_by_active_node(topic: str) -> bool:
    """Return True if a topic of problems() needs no answer from the standby."""
    return topic.partition(" ")[0] in _ACTIVE_NODE_TOPICS


def without_consequences(findings: Collection[Finding]) -> list[Finding]:
    """Return the findings, omitting those that are only a consequence of a node being off."""
    if not any(finding.kind is catalog.NODE_OFFLINE for finding in findings):
        return list(findings)
    return [finding for finding in findings
            if finding.kind not in (catalog.LINK_DOWN, catalog.SYNC_DEGRADED)]


def is_outage(finding: Finding) -> bool:
    """Return True if users get no mail."""
    return finding.kind is catalog.STOPPED \
        or finding.kind.topic == MAIL and finding.level == CRITICAL


def headline(finding: Finding) -> str:
    """Return the subject line of an alert about a finding."""
    kind = finding.kind
    if kind is catalog.NODE_OFFLINE:
        return f"{finding.node} is off: {NO_FAILOVER}"
    if kind.topic == WITNESS:
        return f"{finding.found}: do not stop or restart a node"
    if kind in _MAIL_DOWN:
        return f"mail is down: {finding.found}"
    if kind in (catalog.NODE_STANDBY, catalog.MIRROR_BEHIND):
        return f"{finding.found}: {NO_FAILOVER}"
    if rules_out_takeover(finding) and kind is not catalog.NO_CLUSTER:
        return f"{NO_FAILOVER}: {finding.found}"
    return finding.found


def severity(finding: Finding) -> int:
    """Return the severity of a finding; 0 for a note."""
    if finding.kind in _NODE_AWAY:
        return AWAY
    if finding.level == CRITICAL or finding.kind is catalog.STOPPED:
        return DANGER
    return 0 if finding.level == NOTE else WARN


def order(finding: Finding) -> tuple[bool, int, bool]:
    """Return a sort key. The finding that explains the most comes first."""
    # After a failed script, the other findings would advise starting the services.
    is_held = finding.kind is catalog.MONITORS_PAUSED and finding.level == CRITICAL
    return (not (is_held or is_outage(finding)), -severity(finding),
            not is_held and finding.kind is not catalog.QUORUM)


def problems(findings: Collection[Finding], *, was_fault: bool, is_updating: bool
             ) -> list[Problem]:
    """Return the worst finding of each topic, in the form that alerts need.

    was_fault: a node is lost or was fenced recently.
    is_updating: `mailha update` or `mailha run` is running, and reports its own problems.
    """
    by_topic: dict[str, Problem] = {}
    for finding in sorted(findings, key=order):
        kind, weight = finding.kind, severity(finding)
        # No other problem of the mail may hide this one: it is their cause, and names its own.
        is_cause = kind is catalog.DEGRADED and _LACKS_SERVICE in finding.found
        topic = f"{kind.topic} {finding.resource}" if is_cause else kind.topic
        if weight or kind in (catalog.DISK_SPACE, catalog.OWN_DISK_SPACE):
            by_topic.setdefault(topic, Problem(
                topic, weight or WARN, headline(finding),
                _grace_period(finding, was_fault, is_updating),
                is_confirmed=kind in (catalog.MAIL_FLOW, catalog.SYNC_OVERWRITTEN),
                is_fading=not weight,
                is_outage=is_outage(finding), lags=kind in _FROM_MONITORS, is_cause=is_cause))
    return list(by_topic.values())


def _grace_period(finding: Finding, was_fault: bool, is_updating: bool) -> float:
    topic = finding.kind.topic
    is_planned = (topic == STANDBY or is_updating) and not was_fault \
        or finding.kind in (catalog.STOPPED, catalog.STARTING)
    # Pacemaker shows a BMC as failed for minutes after it has started answering again, so
    # warnings about fencing are held back too.
    return GRACE_PERIOD if is_planned or topic == FENCING and finding.level != CRITICAL else 0.0
