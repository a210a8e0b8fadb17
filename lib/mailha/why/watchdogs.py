# SPDX-License-Identifier: GPL-2.0-or-later
"""Find in the logs why a node reset itself, and when a node could not reach the witness.

The witness is the server of Corosync's quorum device (corosync-qnetd). A reset does not flush the
disk cache, so the last log lines of a node that reset itself may be missing.
"""

from __future__ import annotations

import math
import re
from typing import NamedTuple

from mailha.why.logs import Logs
from mailha.why.record import COROSYNC_STARTED, NO_WITNESS, time_of_day

WITNESS_QUIET_TIME = 30
"""The witness counts as reachable after this many seconds without a corosync-qdevice error."""

COROSYNC_STALLED = "Servant cluster is outdated"
"""The line that sbd logs when Corosync has not responded for a few seconds."""

_REASONS = (
    ("requires both nodes present", "sbd has neither a disk nor a witness, and the other node was "
     "gone"),
    ("qdevice is distrusted",
     "the quorum device's sync_timeout is longer than the watchdog timeout"),
    ("requested a reset", "sbd found a reset request on its disk"),
    ("Quorum lost", "it had lost the quorum"),
    ("allegedly just fenced", "it was notified of its own fencing"),
    (COROSYNC_STALLED, "Corosync did not respond to sbd"),
    ("Servant pcmk is outdated", "sbd found Pacemaker unhealthy"),
    ("Our parent is dead", "the main process of sbd had died"))
"""Log lines from sbd or Pacemaker, and their meaning.

The first entry that matches is reported, so causes are listed before their effects.
"""

_RESETS = "Rebooting system|Signaling sbd.* to panic"
"""Matches the log lines which show that sbd resets the node."""

_STOPS_FEEDING = "Latency: No liveness"
"""Matches the line that sbd logs when it stops feeding the watchdog. The node may still recover."""

_RECOVERS = "Servant .* is healthy|Quorum acquired|exiting normally"
"""Matches the log lines which show that the node has recovered, so no reset follows."""

_MAX_RESET_DELAY = 90
"""The maximum time in seconds between a logged reason and the reset."""


class Reset(NamedTuple):
    """A node has reset itself.

    when: the time of the reset according to the node's log.
    reason: the words that follow "because".
    """

    when: float
    reason: str


class Absence(NamedTuple):
    """A period in which a node could not reach the witness, from its first error to its last."""

    node: str
    began: float
    ended: float

    @property
    def text(self) -> str:
        """The period as a sentence."""
        end = f"to at least {time_of_day(self.ended)}" if self.ended > self.began else "on"
        return f"{self.node} could not reach the witness from {time_of_day(self.began)} {end}."


def find_reset(logs: Logs, node: str, since: float, until: float) -> Reset | None:
    """Return the first self-reset of a node in a period, if its log shows one."""
    pattern = "|".join([COROSYNC_STARTED, _RECOVERS, _RESETS, _STOPS_FEEDING, *dict(_REASONS)])
    texts: list[str] = []
    when, is_certain = 0.0, False
    for line in logs.search(pattern, [node], since - _MAX_RESET_DELAY):
        has_booted = bool(re.search(COROSYNC_STARTED, line.text))
        if has_booted and since <= when <= until:
            break
        if has_booted or re.search(_RECOVERS, line.text) and not is_certain:
            texts, when, is_certain = [], 0.0, False
            continue
        texts.append(line.text)
        if not is_certain and re.search(f"{_RESETS}|{_STOPS_FEEDING}", line.text):
            when, is_certain = line.when, bool(re.search(_RESETS, line.text))
    if not since <= when <= until:
        return None
    return Reset(when, next((meaning for sign, meaning in _REASONS
                             if re.search(sign, "\n".join(texts))), "sbd found it unhealthy"))


def absences(logs: Logs, since: float = -math.inf, until: float = math.inf) -> list[Absence]:
    """Return the witness outages that overlap a period, the oldest first."""
    periods: list[Absence] = []
    for node in logs.nodes:
        for line in logs.search(NO_WITNESS, [node]):
            if periods and periods[-1].node == node \
                    and line.when <= periods[-1].ended + WITNESS_QUIET_TIME:
                periods[-1] = periods[-1]._replace(ended=line.when)
            else:
                periods.append(Absence(node, line.when, line.when))
    return sorted((absence for absence in periods if since <= absence.ended + WITNESS_QUIET_TIME
                   and absence.began <= until), key=lambda absence: absence.began)
