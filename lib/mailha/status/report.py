# SPDX-License-Identifier: GPL-2.0-or-later
"""The `mailha status` report, from which the screen, JSON, metrics and alerts are generated.

Each part has a state and a text that can be displayed as is, so consumers need no logic of their
own. Times are in seconds since 1970, or None if unknown. docs/status.md lists the keys.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field
from typing import Any, TypeVar

from mailha.common import errors
from mailha.findings.finding import Finding
from mailha.flow.result import MESSAGE, OK, UNKNOWN, Outcome
from mailha.node import documents
from mailha.node.space import Space

FORMAT = 1
"""The version of the JSON document. Keys are only added, and keep their meaning."""

ACTIVE, STANDBY, OFFLINE, LOST = "active", "standby", "offline", "lost"
"""The roles of a node.

OFFLINE: the node was shut down or fenced.
LOST: the node is unreachable and has not been fenced.
"""


@dataclass
class Part:
    """One line of the status screen.

    state: one of mailha.flow.result.STATES.
    is_neutral: True if the state is OK only because no problem is known. Nothing was seen to work.
    """

    state: str = UNKNOWN
    text: str = "unknown"
    is_neutral: bool = field(default=False, init=False)


AnyPart = TypeVar("AnyPart", bound=Part)


def neutral(part: AnyPart) -> AnyPart:
    """Mark a line as neutral, unless it shows a problem or a doubt. Return the line."""
    part.is_neutral = part.state == OK
    return part


@dataclass
class MailPart(Part):
    """Where the mail server is running.

    node: None if it is not running on any node.
    """

    server: str = ""
    node: str | None = None
    address: str = ""
    since: float | None = None


@dataclass
class FlowPart(Part):
    """The last probe.

    time: when it ended.
    queue_age: how long the oldest local mail has been waiting, in seconds.
    """

    time: float | None = None
    tests: list[Outcome] = field(default_factory=list)
    queue_age: float | None = None

    @property
    def has_delivered(self) -> bool:
        """True if the probe has passed, and its test message has arrived."""
        return self.state == OK \
            and any(test.kind == MESSAGE and test.state == OK for test in self.tests)


@dataclass
class NodePart(Part):
    """A node of the cluster."""

    name: str = ""
    role: str = OFFLINE


@dataclass
class DiskPart(Part):
    """The mail file systems."""

    file_systems: list[Space] = field(default_factory=list)


@dataclass
class CopyPart(Part):
    """The second copy of the data.

    is_mirrored: True with DRBD, False with a shared disk.
    """

    is_mirrored: bool = False


@dataclass
class TimedPart(Part):
    """A part with a time: the expiry of a certificate, the last failover, the last drill."""

    time: float | None = None


@dataclass
class BackupPart(TimedPart):
    """The backups that `mailha backup` has made.

    time: when the last successful backup ended.
    has_failed: True if the last run has failed; None if that is unknown, or if there was no run.
    """

    has_failed: bool | None = None


@dataclass
class SparePart(TimedPart):
    """The spare at a second location.

    time: when the last complete copy began.
    host: None if the pair has no spare.
    proved: when a restore test last succeeded.
    is_serving: True if the spare has taken over.
    """

    host: str | None = None
    proved: float | None = None
    has_proof_failed: bool | None = None
    is_serving: bool | None = None


@dataclass
class ServedPart(TimedPart):
    """When mail last flowed on the standby.

    node: the standby; None if it has not answered.
    next_switchover: the time of the next regular switchover; None if it is off or suspended.
    """

    node: str | None = None
    next_switchover: float | None = None


@dataclass
class HardwarePart(Part):
    """What a node's BMC reports.

    faults: the current faults.
    events: the most recently logged errors.
    """

    node: str = ""
    faults: list[str] = field(default_factory=list)
    events: list[TimedPart] = field(default_factory=list)


@dataclass
class StatusReport:
    """The state of the pair.

    node: the node on which the report was generated.
    state: the worst state of all parts.
    summary: one sentence.
    is_mail_down: True if mail is refused or stuck, or the mail server is not running on any node.
    hardware: empty unless requested.
    findings: as in `mailha check`, most severe first.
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
    last_served: ServedPart = field(default_factory=ServedPart)
    last_failover: TimedPart = field(default_factory=TimedPart)
    last_drill: TimedPart = field(default_factory=TimedPart)
    last_backup: BackupPart = field(default_factory=BackupPart)
    spare: SparePart = field(default_factory=SparePart)
    hardware: list[HardwarePart] = field(default_factory=list)
    findings: list[Finding] = field(default_factory=list)
    unknown: list[str] = field(default_factory=list)

    def to_json(self) -> str:
        """Return the document that `mailha status --json` prints."""
        findings = [finding.public_members() for finding in self.findings]
        return json.dumps({"format": FORMAT, **asdict(self), "findings": findings}, indent=2)


def parse(document: str | bytes) -> StatusReport:
    """Parse the report sent by another node. Raises errors.Failed if the document is invalid."""
    try:
        members: Any = json.loads(document)
        if "error" in members:
            raise errors.Failed(str(members["error"]))
        return documents.load(StatusReport, members)
    except (ValueError, TypeError):
        raise errors.Failed("this is not the output of 'mailha status --json'",
                            remedy="use the same release of mailha on both nodes") from None
