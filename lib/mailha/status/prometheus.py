# SPDX-License-Identifier: GPL-2.0-or-later
"""The report as metrics for node_exporter's textfile collector.

Unknown values are omitted. The file is world-readable, so labels contain only names and never text
from the report. docs/monitoring.md lists the metrics; their names must not change.
"""

from __future__ import annotations

from collections import Counter
from typing import Iterator, Mapping, Sequence

from mailha.common import errors
from mailha.flow.result import STATES, UNKNOWN
from mailha.status.report import ACTIVE, LOST, OFFLINE, STANDBY, StatusReport

Series = Mapping[tuple[str, ...], "float | None"]
"""The values of a metric, keyed by its label values. None means unknown."""


def render(report: StatusReport) -> str:
    """Return the report in the Prometheus text format."""
    return "".join([*_states(report), *_times(report), *_disks(report), *_counts(report)])


def _states(report: StatusReport) -> Iterator[str]:
    parts = {"mail": report.mail, "flow": report.flow, "takeover": report.takeover,
             "disk": report.disk, "copy": report.copy, "fencing": report.fencing,
             "certificate": report.certificate, "alerts": report.alerts}
    yield _gauge("state", "1 for the overall state of the pair, as seen by this node.", ["state"],
                 {(state,): report.state == state for state in STATES})
    yield _gauge("part_state", "1 for the state of a line of 'mailha status'.", ["part", "state"],
                 {(name, state): part.state == state
                  for name, part in parts.items() for state in STATES})
    is_probed = report.flow.time is not None and report.flow.state != UNKNOWN
    yield _unlabelled_gauge("mail_down",
                            "1 if mail is refused or stuck, or the mail server is not running.",
                            report.is_mail_down if report.is_mail_down or is_probed else None)
    is_located = report.mail.node is not None or report.mail.state != UNKNOWN
    yield _unlabelled_gauge("active", "1 if the mail server is running on this node.",
                            report.mail.node == report.node if is_located else None)
    yield _gauge("node_role", "1 for the role of a node.", ["node", "role"],
                 {(node.name, role): node.role == role
                  for node in report.nodes if node.state != UNKNOWN
                  for role in (ACTIVE, STANDBY, OFFLINE, LOST)})
    yield _unlabelled_gauge("last_backup_failed", "1 if the last run of 'mailha backup' failed.",
                            report.last_backup.has_failed)
    yield _unlabelled_gauge("spare_proof_failed", "1 if the spare's last restore test failed.",
                            report.spare.has_proof_failed)
    yield _unlabelled_gauge("spare_serving", "1 if the spare has taken over.",
                            report.spare.is_serving)


def _times(report: StatusReport) -> Iterator[str]:
    flow = report.flow
    oldest = None if flow.time is None or flow.queue_age is None else flow.time - flow.queue_age
    for name, text, time in (
            ("report", "When these metrics were generated.", report.time),
            ("probe", "When the last mail flow probe ended.", flow.time),
            ("queue_oldest", "When the oldest local mail in the queue arrived; the time of the "
             "probe if no mail is waiting.", oldest),
            ("mail_start", "When the mail server started on the active node.", report.mail.since),
            ("certificate_expiry", "When the first certificate expires.", report.certificate.time),
            ("last_served", "When mail last flowed on the standby.", report.last_served.time),
            ("last_failover", "When the last failover happened.", report.last_failover.time),
            ("last_drill", "When the last drill ran.", report.last_drill.time),
            ("last_backup", "When the last successful backup ended.", report.last_backup.time),
            ("spare_copy", "When the last complete copy to the spare began.", report.spare.time),
            ("spare_proof", "When the spare last passed a restore test.", report.spare.proved)):
        yield _unlabelled_gauge(f"{name}_timestamp_seconds", text, time)


def _disks(report: StatusReport) -> Iterator[str]:
    spaces = report.disk.file_systems
    yield _gauge("disk_used_bytes", "Used space on a mail file system.", ["path"],
                 {(space.path,): space.used for space in spaces})
    yield _gauge("disk_free_bytes", "Free space, excluding the space reserved for root.", ["path"],
                 {(space.path,): space.free for space in spaces})
    yield _gauge("disk_free_inodes", "Free inodes, where their number is fixed.", ["path"],
                 {(space.path,): space.free_inodes for space in spaces if space.inodes})
    yield _gauge("disk_used_ratio", "Fraction of space or inodes in use, whichever is higher.",
                 ["path"], {(space.path,): space.percent / 100 for space in spaces})


def _counts(report: StatusReport) -> Iterator[str]:
    yield _gauge("probe_tests", "Number of tests in the last probe.", ["kind", "state"],
                 Counter((test.kind, test.state) for test in report.flow.tests))
    yield _gauge("findings", "Findings, by the name that 'mailha check' shows in brackets.",
                 ["check", "level"],
                 Counter((finding.check, finding.level) for finding in report.findings))
    yield _gauge("hardware_faults", "Number of bad readings reported by a node's BMC.", ["node"],
                 {(part.node,): len(part.faults)
                  for part in report.hardware if part.state != UNKNOWN})


def _unlabelled_gauge(name: str, text: str, value: float | None) -> str:
    return _gauge(name, text, [], {(): value})


def _gauge(name: str, text: str, labels: Sequence[str], series: Series) -> str:
    """Return the lines of a metric, or "" if none of its values is known."""
    lines = [f"mailha_{name}{_labels(labels, values)} {_number(value)}\n"
             for values, value in series.items() if value is not None]
    if not lines:
        return ""
    return f"# HELP mailha_{name} {text}\n# TYPE mailha_{name} gauge\n" + "".join(lines)


def _labels(names: Sequence[str], values: Sequence[str]) -> str:
    pairs = ",".join(f'{name}="{_escaped(value)}"' for name, value in zip(names, values))
    return f"{{{pairs}}}" if pairs else ""


def _escaped(value: str) -> str:
    """Escape a label value. A single byte that is not UTF-8 would invalidate the whole file."""
    return errors.printable(value).replace("\\", "\\\\").replace('"', '\\"')


def _number(value: float) -> str:
    return str(int(value)) if value == int(value) else str(round(value, 3))
