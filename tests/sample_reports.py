# SPDX-License-Identifier: GPL-2.0-or-later
"""Status reports of a healthy pair: bob is active, and alice is the standby."""

from __future__ import annotations

from mailha.flow.result import Outcome
from mailha.node.space import Space
from mailha.status.report import (CopyPart, DiskPart, FlowPart, MailPart, NodePart, Part,
                                  StatusReport, TimedPart)

DAY = 86400


def of_standby(now):
    """Return the standby's report. It lacks probe and disk: its timer does not log in to bob."""
    return StatusReport(
        "alice", now, mail=MailPart("ok", "", "Dovecot", "bob", "192.0.2.25", now - DAY),
        nodes=[NodePart("ok", "", "alice", "standby"), NodePart("ok", "", "bob", "active")],
        fencing=Part("ok"), alerts=Part("ok"))


def of_active(now):
    report = of_standby(now)
    report.node, report.state, report.takeover = "bob", "ok", Part("ok")
    report.flow = FlowPart("ok", "", now - 1, [Outcome("smtp", "192.0.2.25:25", "ok", "250")], 0)
    report.disk = DiskPart("ok", "", [Space("/srv/mail", 40 << 30, 60 << 30, 1000, 900, 40)])
    report.copy = CopyPart("ok", "", True)
    report.certificate = TimedPart("ok", "", now + 60 * DAY)
    return report
