# SPDX-License-Identifier: GPL-2.0-or-later
"""The meaning of each finding for the pair: its topic, its headline, and its grace period.

One cause often produces several findings that begin and end at different times. For example, a node
that is off also breaks the Corosync link, DRBD replication and config-sync. Such findings share a
topic, and so cause only one alert.
"""

from __future__ import annotations

from typing import Collection, NamedTuple

from mailha.alerts.states import AWAY, DANGER, WARN, Problem
from mailha.check import watchdog
from mailha.check.disks import GUARD
from mailha.check.finding import CRITICAL, NOTE, Finding
from mailha.check.flow import MAIL_FLOW
from mailha.check.space import LOCAL_DISK, MAIL_DISK
from mailha.cluster.cib import Cib, all_resources
from mailha.site.model import SYNC

MAIL, STANDBY, FENCING, WITNESS = "mail", "standby", "fencing", watchdog.AWAY
"""The topics that several findings share. Any other finding is a topic of its own."""

ACTIVE_NODE_TOPICS = (MAIL, STANDBY, FENCING, MAIL_DISK, WITNESS)
"""The topics that the active node can judge without an answer from the standby."""

GRACE_PERIOD = 15 * 60.0
"""How long an alert is held back for planned work, such as a reboot and its resync, in seconds."""

NO_FAILOVER = "no failover is possible"

_NODE_AWAY_FINDINGS = ("node-offline", "node-standby", "no-cluster")
_MAINTENANCE_FINDINGS = ("maintenance-mode", "unmanaged", "not-seen", "stop-all-resources")
_MAIL_DOWN_FINDINGS = ("not-running", "stopped", "quorum")

BLOCKING = (*_NODE_AWAY_FINDINGS, *_MAINTENANCE_FINDINGS, "quorum", "not-installed", "masked",
            "failed-too-often",
            "disk-missing", "mirror-behind", "fence-device-name")
"""The findings that rule out a takeover."""

_TAKEOVER_RISK_PREFIXES = ("fence", "fencing", "site-", "move-left-behind", "manual-changeover",
                           "two-node",
                           "passwords", "postfix", "neighbour", WITNESS, "watchdog-two-node",
                           "watchdog-timeouts")


class Topics(NamedTuple):
    """Classifies the findings of one cluster.

    agents: the agent of each resource.
    was_fault: a node is lost or was fenced recently.
    is_updating: `mailha update` is running, and reports its own problems.
    """

    agents: dict[str, str]
    was_fault: bool = False
    is_updating: bool = False

    @classmethod
    def of(cls, cib: Cib, was_fault: bool) -> Topics:
        """Return the topics of a cluster."""
        return cls({resource.identifier: resource.agent for resource in all_resources(cib)},
                   was_fault)

    def topic(self, finding: Finding) -> str:
        """Return the topic of a finding."""
        name, agent = finding.check, self.agents.get(finding.resource)
        if name in (*_NODE_AWAY_FINDINGS, *_MAINTENANCE_FINDINGS, "link-down", "mirror-behind",
                    "move-left-behind") \
                or agent == SYNC:
            return STANDBY
        if name.startswith(("fence", "fencing", "watchdog-", "sbd-")) or agent == GUARD:
            return FENCING
        return MAIL if name in (*_MAIL_DOWN_FINDINGS, MAIL_FLOW, "degraded", "starting") else name

    def without_consequences(self, findings: Collection[Finding]) -> list[Finding]:
        """Return the findings, omitting those that are only a consequence of a node being off."""
        is_off = any(finding.check == "node-offline" for finding in findings)
        return [finding for finding in findings if not is_off or (
            finding.check != "link-down" and self.agents.get(finding.resource) != SYNC)]

    def is_outage(self, finding: Finding) -> bool:
        """Return True if users get no mail."""
        return finding.check == "stopped" or self.topic(finding) == MAIL \
            and finding.level == CRITICAL

    def blocks_takeover(self, finding: Finding) -> bool:
        """Return True if the standby certainly cannot take over."""
        return finding.check in BLOCKING or finding.check == "fencing" \
            and finding.level == CRITICAL or finding.check == WITNESS and not finding.node

    def endangers_takeover(self, finding: Finding) -> bool:
        """Return True if a failover may fail, or serve only a part of the site."""
        return (finding.level != NOTE or finding.check == "manual-changeover") and (
            finding.check.startswith(_TAKEOVER_RISK_PREFIXES)
            or finding.check.endswith("-differs") and finding.check != "watch-differs"
            or self.agents.get(finding.resource) in (SYNC, GUARD))

    def headline(self, finding: Finding) -> str:
        """Return the subject line of an alert about a finding."""
        if finding.check == "node-offline":
            return f"{finding.node} is off: {NO_FAILOVER}"
        if finding.check == WITNESS:
            return f"{finding.found}: do not stop or restart a node"
        if finding.check in _MAIL_DOWN_FINDINGS:
            return f"mail is down: {finding.found}"
        if finding.check in ("node-standby", "mirror-behind"):
            return f"{finding.found}: {NO_FAILOVER}"
        if self.blocks_takeover(finding) and finding.check != "no-cluster":
            return f"{NO_FAILOVER}: {finding.found}"
        return finding.found

    def severity(self, finding: Finding) -> int:
        """Return the severity of a finding; 0 for a note."""
        if finding.check in _NODE_AWAY_FINDINGS:
            return AWAY
        if finding.level == CRITICAL or finding.check == "stopped":
            return DANGER
        return 0 if finding.level == NOTE else WARN

    def order(self, finding: Finding) -> tuple[bool, int, bool]:
        """Return a sort key. The finding that explains the most comes first."""
        return not self.is_outage(finding), -self.severity(finding), finding.check != "quorum"

    def problems(self, findings: Collection[Finding]) -> list[Problem]:
        """Return the worst finding of each topic, in the form that alerts need."""
        problems: dict[str, Problem] = {}
        for finding in sorted(findings, key=self.order):
            topic, severity = self.topic(finding), self.severity(finding)
            if severity or finding.check in (MAIL_DISK, LOCAL_DISK):
                problems.setdefault(topic, Problem(
                    topic, severity or WARN, self.headline(finding), self._grace_period(finding),
                    is_confirmed=finding.check == MAIL_FLOW, is_fading=not severity,
                    is_outage=self.is_outage(finding), lags=finding.check == "degraded"))
        return list(problems.values())

    def _grace_period(self, finding: Finding) -> float:
        topic = self.topic(finding)
        is_planned = (topic == STANDBY or self.is_updating) and not self.was_fault \
            or finding.check in ("stopped", "starting")
        # Pacemaker shows a BMC as failed for minutes after it has started answering again, so
        # warnings about fencing are held back too.
        return GRACE_PERIOD if is_planned or topic == FENCING and finding.level != CRITICAL else 0.0
