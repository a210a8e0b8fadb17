# SPDX-License-Identifier: GPL-2.0-or-later
"""What the timers of the nodes tell each other, so that either node can send an alert.

Each timer publishes a notice in a private node attribute, which needs no disk space and no login.
Pacemaker logs each new value, so a healthy timer changes its notice only every two minutes.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import json
import zlib
from dataclasses import asdict, dataclass, field
from typing import Iterable, Mapping

from mailha.alerts import records
from mailha.alerts.delivery import Alert
from mailha.alerts.records import TIMEOUT, AlertRecord, Silence
from mailha.cluster import pacemaker
from mailha.common import errors
from mailha.node import documents
from mailha.node.machine import Machine

ATTRIBUTE_NAME = "mailha-watch"

BEAT_INTERVAL = 120

SILENCE_LIMIT = 360.0
"""A timer has stopped if its beat stays the same for this many seconds. A run may take 300 s."""


@dataclass
class Notice:
    """What a node's timer has published.

    beat: changes while the timer completes its runs. Others do not compare it with their clock.
    waiting: the oldest alert that this node could not deliver.
    error: why it could not.
    relayed: see AlertRecord.
    unsaved: the node's record, if its file cannot be written.
    """

    beat: int = 0
    waiting: Alert | None = None
    error: str = ""
    relayed: list[str] = field(default_factory=list)
    unsaved: AlertRecord | None = None


def read(machine: Machine) -> dict[str, Notice]:
    """Return the notices by node. A node has none before its first run, or with release 1.5."""
    notices = {}
    for node, value in pacemaker.attributes(machine, ATTRIBUTE_NAME, TIMEOUT).items():
        with contextlib.suppress(ValueError, TypeError, zlib.error):
            members = json.loads(zlib.decompress(base64.b64decode(value)))
            notices[node] = documents.load(Notice, members)
    return notices


def own_record(machine: Machine, own: Notice | None) -> AlertRecord:
    """Return this node's latest record, from its file or from its notice."""
    saved = records.read(machine)
    if own and own.unsaved and own.unsaved.time >= saved.time:
        return own.unsaved
    return saved


def save(machine: Machine, record: AlertRecord) -> bool:
    """Save the record, and publish the notice. Return False if the record is lost."""
    record.time = machine.clock.wall()
    record.save_error = ""
    notice = Notice(int(record.time // BEAT_INTERVAL), relayed=record.relayed)
    if record.outbox and record.error:
        notice.waiting = record.outbox[0]
        notice.error = record.error
    try:
        documents.write(machine, records.FILE, record)
    except errors.Failed as error:
        record.save_error = error.reason
        notice.unsaved = record
    value = base64.b64encode(zlib.compress(json.dumps(asdict(notice)).encode())).decode()
    try:
        pacemaker.set_attribute(machine, ATTRIBUTE_NAME, value, TIMEOUT)
    except errors.Failed:
        return not record.save_error
    return True


def withdraw(machine: Machine) -> None:
    """Remove the record and the notice of a node that has no path for alerts any more."""
    if machine.files.remove(records.FILE):
        with contextlib.suppress(errors.Failed):
            pacemaker.set_attribute(machine, ATTRIBUTE_NAME, "", TIMEOUT)


def follow_beats(
    record: AlertRecord, notices: Mapping[str, Notice], peers: Iterable[str], monotonic: float
) -> None:
    """Record for how long each of the other online nodes has not changed its beat."""
    silences = {}
    for node in peers:
        beat = notices.get(node, Notice()).beat
        last = record.silences.get(node)
        since = last.since if last and last.beat == beat else monotonic
        silences[node] = Silence(beat, since, monotonic - since)
    record.silences = silences


def has_stopped(silence: Silence) -> bool:
    """Return True if a node's timer has run, and no longer does."""
    return bool(silence.beat) and silence.seconds >= SILENCE_LIMIT


def digest(alert: Alert) -> str:
    """Return the name under which a node confirms that it has relayed an alert."""
    return hashlib.sha256(json.dumps(asdict(alert)).encode()).hexdigest()[:16]
