# SPDX-License-Identifier: GPL-2.0-or-later
"""The report of `mailha status`, from which the screen, JSON, metrics and alerts are made.

Each part has a state and a text that can be shown unchanged, so a reader needs no rules. Times are
seconds since 1970, or None if unknown. docs/status.md lists the keys.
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
"""The version of the JSON document. Keys are only added, and keep their meaning."""

ACTIVE, STANDBY, OFFLINE, LOST = "active", "standby", "offline", "lost"
"""The roles of a node. OFFLINE: it was shut down or fenced. LOST: it is unreachable and not
fenced."""


@dataclass
class Part:
    """One line of the screen. state: one of mailha.flow.result.STATES."""

    state: str = UNKNOWN
    text: str = "unknown"


@dataclass
class MailPart(Part):
    """Where the mail server runs. node: None while it runs on no node."""

    server: str = ""
    node: str | None = None
    address: str = ""
    since: float | None = None


@dataclass
class FlowPart(Part):
    """The last probe. time: when it ended. queue_age: seconds since the oldest local mail came."""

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
    """The file systems of the mail."""

    file_systems: list[Space] = field(default_factory=list)


@dataclass
class CopyPart(Part):
    """The second copy. is_mirrored: True with DRBD, False with a shared disk."""

    is_mirrored: bool = False


@dataclass
class TimedPart(Part):
    """A part with a time: the expiry of a certificate, the last failover, the last drill."""

    time: float | None = None


@dataclass
class HardwarePart(Part):
    """The report of a node's BMC. faults: the current faults. events: the latest logged errors."""

    node: str = ""
    faults: list[str] = field(default_factory=list)
    events: list[TimedPart] = field(default_factory=list)


@dataclass
class StatusReport:
    """The state of the pair.

    node: where the report was made.
    state: the worst of all parts.
    summary: one sentence.
    is_mail_down: True if mail is refused or stuck, or the mail server runs on no node.
    hardware: empty unless requested.
    findings: as in `mailha check`, the worst first.
    unknown: the checks that could not be done.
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
        raise errors.Failed("this is not the output of 'mailha status --json'",
                            remedy="use the same release of mailha on both nodes") from None
