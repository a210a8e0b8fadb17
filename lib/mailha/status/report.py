# SPDX-License-Identifier: GPL-2.0-or-later
"""What `mailha status` reports. The screen, the JSON document, the metrics and the alerts show it.

Each part has a state and a text that can be shown as it is, so that no reader needs rules of its
own. Times are seconds since 1970, and None where they are not known. docs/status.md has the keys.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field
from typing import Any

from mailha.check.finding import Finding
from mailha.common import errors
from mailha.flow.result import UNKNOWN, Outcome
from mailha.node import documents
from mailha.node.space import Space

FORMAT = 1
"""Of the JSON document. Members are only added; what is there keeps its meaning."""

ACTIVE, STANDBY, OFFLINE, LOST = "active", "standby", "offline", "lost"
"""The roles of a node. OFFLINE: it was shut down or fenced. LOST: it is away and not fenced."""


@dataclass
class Part:
    """One line of the screen. state: one of mailha.flow.result.STATES."""

    state: str = UNKNOWN
    text: str = "unknown"


@dataclass
class MailPart(Part):
    """Where the mail is. node: None while it runs nowhere."""

    server: str = ""
    node: str | None = None
    address: str = ""
    since: float | None = None


@dataclass
class FlowPart(Part):
    """The last probe. time: when it ended. queue_age: seconds that the oldest local mail waits."""

    time: float | None = None
    tests: list[Outcome] = field(default_factory=list)
    queue_age: float | None = None


@dataclass
class NodePart(Part):
    """A node of the cluster."""

    name: str = ""
    role: str = OFFLINE


@dataclass
class DiskPart(Part):
    """The mail's file systems."""

    file_systems: list[Space] = field(default_factory=list)


@dataclass
class CopyPart(Part):
    """The second copy. is_mirrored: True with DRBD, False with a shared disk."""

    is_mirrored: bool = False


@dataclass
class TimedPart(Part):
    """A part about a moment: the end of a certificate, the last failover, the last drill."""

    time: float | None = None


@dataclass
class HardwarePart(Part):
    """What the BMC of a node says. faults: what is wrong now. events: the latest logged errors."""

    node: str = ""
    faults: list[str] = field(default_factory=list)
    events: list[TimedPart] = field(default_factory=list)


@dataclass
class StatusReport:
    """The state of the pair.

    node: where the report was made. state: the worst of all. summary: one sentence. is_mail_down:
    True if mail is refused or stuck, or the mail server runs nowhere. hardware: empty unless it
    was asked for. findings: as of `mailha check`, the worst first. unknown: what was not found out.
    """

    node: str
    time: float
    state: str = UNKNOWN
    summary: str = ""
    is_mail_down: bool = False
    mail: MailPart = field(default_factory=MailPart)
    flow: FlowPart = field(default_factory=FlowPart)
    takeover: Part = field(default_factory=Part)
    nodes: list[NodePart] = field(default_factory=list)
    disk: DiskPart = field(default_factory=DiskPart)
    copy: CopyPart = field(default_factory=CopyPart)
    fencing: Part = field(default_factory=Part)
    certificate: TimedPart = field(default_factory=TimedPart)
    alerts: Part = field(default_factory=Part)
    last_failover: TimedPart = field(default_factory=TimedPart)
    last_drill: TimedPart = field(default_factory=TimedPart)
    hardware: list[HardwarePart] = field(default_factory=list)
    findings: list[Finding] = field(default_factory=list)
    unknown: list[str] = field(default_factory=list)

    def to_json(self) -> str:
        """Return the document of `mailha status --json`."""
        return json.dumps({"format": FORMAT, **asdict(self)}, indent=2)


def parse(document: str | bytes) -> StatusReport:
    """Return the report of another node. Raises errors.Failed for any other text."""
    try:
        members: Any = json.loads(document)
        if "error" in members:
            raise errors.Failed(str(members["error"]))
        return documents.load(StatusReport, members)
    except (ValueError, TypeError):
        raise errors.Failed("this is not what 'mailha status --json' prints",
                            remedy="use the same release of mailha on both nodes") from None
