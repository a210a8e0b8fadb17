# SPDX-License-Identifier: GPL-2.0-or-later
"""Decide whether a DRBD copy that does not see the other one is certain to be the newest.

"UpToDate" has an age. An active node that can neither reach nor fence the standby waits for
FENCING_TIMEOUT, and then accepts mail alone. The standby never learns that, and its disk stays
UpToDate. Three rules keep that copy from serving:

1. A node that has been without the connection for promotion_limit() is not promoted.
2. `mailha takeover` needs the administrator's consent for the copy of a Secondary.
3. No node is promoted without proof that the other one is off, or knows of the constraint.

tests/unit/test_drbd_model.py applies these functions to every order of events.
"""

from __future__ import annotations

import enum
from typing import NamedTuple

FENCING_TIMEOUT = 120.0
"""Guarantee: writes wait at most this many seconds for a lost node to be fenced.

Writes then resume without fencing. A peer that has lost power together with its BMC can never be
fenced, and that must not bring the mail service down.

Never shorten this time: the other node may have an older release, and counts on it.
"""

USUAL_NOTICE_TIME = 20.5
"""Seconds within which DRBD notices a dead connection, with its default settings."""

MARGIN = 9.5
"""Seconds for a standby that stalls, or whose clock is slow."""


def promotion_limit(notice_time: float = USUAL_NOTICE_TIME) -> float:
    """Return for how many seconds without a connection the copy of a standby is the newest.

    Guarantee: 90 s with DRBD's default settings. The active node may have begun its wait
    `notice_time` before the standby has noticed anything.
    """
    return FENCING_TIMEOUT - max(notice_time, USUAL_NOTICE_TIME) - MARGIN


class Newest(enum.Enum):
    """The node that the constraint in this node's CIB names."""

    NONE = enum.auto()
    HERE = enum.auto()
    PEER = enum.auto()


class Copy(NamedTuple):
    """What this node knows about its own copy.

    is_ahead: DRBD knows that the other copy is behind.
    """

    is_primary: bool
    is_up_to_date: bool
    is_outdated: bool
    is_ahead: bool
    newest: Newest


class Peer(enum.Enum):
    """What is proven about the other node."""

    UNKNOWN = enum.auto()
    OFF = enum.auto()
    RUNNING = enum.auto()


class Verdict(enum.Enum):
    """Whether this node may write alone."""

    ALLOWED = enum.auto()
    PEER_IS_NEWER = enum.auto()
    OF_ANY_AGE = enum.auto()
    NO_PROOF = enum.auto()
    ONLY_IF_RECENT = enum.auto()
    """Allowed if the connection was lost less than promotion_limit() ago."""


def judge(copy: Copy, peer: Peer, *, has_consent: bool) -> Verdict:
    """Return whether DRBD may write on this node alone: rules 1 and 3.

    has_consent: `mailha takeover` is running, and its plan was confirmed.
    """
    if copy.newest is Newest.PEER:
        return Verdict.PEER_IS_NEWER
    # The constraint counts only if the peer is running, because the CIB of an isolated node may
    # be stale.
    if copy.newest is Newest.HERE and peer is Peer.RUNNING:
        return Verdict.ALLOWED
    if has_consent and peer is Peer.OFF and not copy.is_primary:
        return Verdict.ALLOWED
    if not copy.is_up_to_date:
        return Verdict.OF_ANY_AGE
    if copy.is_primary:
        return Verdict.ALLOWED
    if peer is Peer.UNKNOWN:
        return Verdict.NO_PROOF
    return Verdict.ONLY_IF_RECENT


def takeover_needs_consent(copy: Copy) -> bool:
    """Return True unless the copy is provably the newest: rule 2.

    The time does not count here, because nothing shows when the other node has stopped writing.
    """
    if copy.is_outdated or copy.newest is Newest.PEER:
        return True
    if copy.newest is Newest.HERE or copy.is_ahead:
        return False
    return not (copy.is_primary and copy.is_up_to_date)
