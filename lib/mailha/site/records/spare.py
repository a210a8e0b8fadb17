# SPDX-License-Identifier: GPL-2.0-or-later
"""What a pair knows about its spare at a second location. The command is mailha.tasks.spare."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from mailha.cluster.cib import Cib
from mailha.site.records import properties

PROPERTY_SET = "mailha-spare"

KEYS = ".mailha-spare"
"""The directory at the top of the mail disk with the pair's SSH key. It follows the active node."""

STATE_DIRECTORY = "/var/lib/mailha/spare"
"""Exists on a spare."""

RUN_DIRECTORY = "/run/mailha/spare"

DEFAULT_INTERVAL = 15


class SpareSettings(NamedTuple):
    """The spare of a pair.

    interval: the minutes from the beginning of one copy to that of the next.
    since: when the machine became the spare.
    """

    host: str
    port: int
    interval: int
    since: float


@dataclass
class SpareState:
    """The spare's reply to each request of the pair.

    proved: when a restore test last succeeded.
    proof_failure: why the last restore test has failed; "" after a success.
    is_busy: True while it stores a copy, or tests one.
    is_serving: True after `mailha spare --pair-is-gone`.
    release: its version of mailha; "" if the record names none.
    activity: the step that its restore test has reached.
    work: stalls.work_of() for its programs that receive and store a copy.
    """

    proved: float | None = None
    proof_failure: str = ""
    is_busy: bool = False
    is_serving: bool = False
    release: str = ""
    activity: str = ""
    work: int | None = None


@dataclass
class SpareContact:
    """The last contact of either node with the spare.

    time: when this record was written.
    begun: when the last copy began.
    failure: why that copy has failed.
    copied: when the last complete copy began.
    failed_dumps, unsettled: from that copy's description, and shortened.
    other_release: the spare's release of mailha, if the pair had another one then.
    is_running: True if the last copy has not ended, or was killed.
    """

    time: float = 0.0
    begun: float = 0.0
    failure: str = ""
    copied: float | None = None
    state: SpareState = field(default_factory=SpareState)
    failed_dumps: dict[str, str] = field(default_factory=dict)
    unsettled: str = ""
    other_release: str = ""
    is_running: bool = False


def read(cib: Cib) -> SpareSettings | None:
    """Return the settings; None if there is no spare."""
    values = properties.read(cib, PROPERTY_SET)
    try:
        numbers = [int(values[name]) for name in ("port", "interval", "since")]
        return SpareSettings(values["host"], *numbers)
    except (KeyError, ValueError):
        return None


def contact_with(settings: SpareSettings, recorded: SpareContact | None) -> SpareContact:
    """Return the recorded contact, unless that was with an earlier spare."""
    return recorded if recorded and recorded.time >= settings.since else SpareContact()
