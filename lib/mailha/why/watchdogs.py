# SPDX-License-Identifier: GPL-2.0-or-later
"""What the logs say of sbd and the witness: why a node has reset itself, and who had no vote.

A reset writes no cache to the disk, so the last lines of that node may be missing.
"""

from __future__ import annotations

import math
import re
from typing import NamedTuple

from mailha.why.logs import Logs
from mailha.why.record import NO_WITNESS, STARTED, clock

PAUSE = 30
"""Seconds without a complaint of corosync-qdevice after which the witness counts as back."""

STALLS = "Servant cluster is outdated"
"""What sbd logs when Corosync has not answered for some seconds."""

_REASONS = (
    ("requires both nodes present", "sbd has neither a disk nor a witness, and the other node was "
     "gone"),
    ("qdevice is distrusted", "sync_timeout of the quorum device is longer than the timeout of the "
     "watchdog"),
    ("requested a reset", "sbd found the order for that on its disk"),
    ("Quorum lost", "it had lost the quorum"),
    ("allegedly just fenced", "it heard that it had been fenced"),
    (STALLS, "Corosync did not answer sbd"),
    ("Servant pcmk is outdated", "sbd found Pacemaker unhealthy"),
    ("Our parent is dead", "the main process of sbd had died"))
"""A line of sbd or Pacemaker, and its meaning. The earlier ones bring about the later ones."""

_RESETS = "Rebooting system|Signaling sbd.* to panic"
_STARVES = "Latency: No liveness"
_RECOVERS = "Servant .* is healthy|Quorum acquired|exiting normally"
"""sbd resets the node; it no longer feeds the watchdog; all is well again."""

_LEAD = 90
"""Seconds from a reason to the reset, at most."""


class Reset(NamedTuple):
    """A node has reset itself. when: by its log. reason: a clause."""

    when: float
    reason: str


class Absence(NamedTuple):
    """A node did not reach the witness, from its first complaint to its last one."""

    node: str
    began: float
    ended: float

    @property
    def text(self) -> str:
        """The same as a sentence."""
        end = f"to at least {clock(self.ended)}" if self.ended > self.began else "on"
        return f"{self.node} did not reach the witness from {clock(self.began)} {end}."


def reset(logs: Logs, node: str, since: float, until: float) -> Reset | None:
    """Return the first reset of a node by itself in a period, if its log shows one."""
    pattern = "|".join([STARTED, _RECOVERS, _RESETS, _STARVES, *dict(_REASONS)])
    texts: list[str] = []
    when, is_certain = 0.0, False
    for line in logs.search(pattern, [node], since - _LEAD):
        has_booted = bool(re.search(STARTED, line.text))
        if has_booted and since <= when <= until:
            break
        if has_booted or re.search(_RECOVERS, line.text) and not is_certain:
            texts, when, is_certain = [], 0.0, False
            continue
        texts.append(line.text)
        if not is_certain and re.search(f"{_RESETS}|{_STARVES}", line.text):
            when, is_certain = line.when, bool(re.search(_RESETS, line.text))
    if not since <= when <= until:
        return None
    return Reset(when, next((meaning for sign, meaning in _REASONS
                             if re.search(sign, "\n".join(texts))), "sbd found it unhealthy"))


def absences(logs: Logs, since: float = -math.inf, until: float = math.inf) -> list[Absence]:
    """Return the absences of the witness that reach into a period, the oldest first."""
    every: list[Absence] = []
    for node in logs.nodes:
        for line in logs.search(NO_WITNESS, [node]):
            if every and every[-1].node == node and line.when <= every[-1].ended + PAUSE:
                every[-1] = every[-1]._replace(ended=line.when)
            else:
                every.append(Absence(node, line.when, line.when))
    return sorted((absence for absence in every if since <= absence.ended + PAUSE
                   and absence.began <= until), key=lambda absence: absence.began)
