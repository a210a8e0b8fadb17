# SPDX-License-Identifier: GPL-2.0-or-later
"""What a problem can mean for a takeover, a switchover, maintenance and a drill."""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import IntEnum


class Takeover(IntEnum):
    """Whether the standby would serve the site if the active node failed now."""

    POSSIBLE = 0
    DOUBTFUL = 1
    IMPOSSIBLE = 2


@dataclass(frozen=True)
class Effect:
    """The effect of a finding. No field has a default, so that nothing is harmless by omission.

    stops_switchover: also stops an update, and maintenance of the active node.
    stops_maintenance: the standby must not be taken out of service.
    stops_drill: the mail service might not recover. Any critical finding stops a drill as well.
    elsewhere: the effect if the finding names a node other than the one that takes over; None if
        the node makes no difference.
    """

    takeover: Takeover
    stops_switchover: bool
    stops_maintenance: bool
    stops_drill: bool
    elsewhere: Effect | None


NO_EFFECT = Effect(Takeover.POSSIBLE, stops_switchover=False, stops_maintenance=False,
                   stops_drill=False, elsewhere=None)
"""The standby would serve as well as the active node does. The problem may still be serious."""

FAILOVER_AT_RISK = Effect(Takeover.DOUBTFUL, stops_switchover=False, stops_maintenance=False,
                          stops_drill=False, elsewhere=None)
"""Fencing or quorum may fail. A switchover needs neither, and a drill is the way to find out."""

FENCING_AT_RISK = replace(FAILOVER_AT_RISK, stops_drill=True)
"""The same, but the drill itself would depend on the faulty part."""

FAILED_TRIAL = FAILOVER_AT_RISK
"""The standby has once failed to serve. Only another switchover can show that it is repaired."""

NO_FAILOVER = Effect(Takeover.IMPOSSIBLE, stops_switchover=False, stops_maintenance=False,
                     stops_drill=True, elsewhere=None)
"""A failure would not be recovered. A switchover to a node that is in service still works."""

NO_FAILOVER_TO_NODE = replace(NO_FAILOVER, elsewhere=NO_EFFECT)
FAILOVER_TO_NODE_AT_RISK = replace(FAILOVER_AT_RISK, elsewhere=NO_EFFECT)
"""These two apply only if the finding names the node that would take over."""

NO_SPARE_VOTE = replace(NO_FAILOVER, stops_drill=False)
"""The same, for lack of a vote. A drill that costs a vote counts the votes itself."""

PARTIAL_SITE = Effect(Takeover.DOUBTFUL, stops_switchover=True, stops_maintenance=False,
                      stops_drill=False, elsewhere=None)
"""The standby would start, but without some of the services, data or settings."""

PARTIAL_SITE_ON_NODE = replace(PARTIAL_SITE, elsewhere=NO_EFFECT)
"""The same, on the node that the finding names. A switchover away from it is a remedy."""

OLD_CONFIGURATION = replace(PARTIAL_SITE, stops_maintenance=True)
"""The standby may lack recent changes, and would not get them while it is out of service."""

MAY_NOT_SERVE = Effect(Takeover.DOUBTFUL, stops_switchover=True, stops_maintenance=False,
                       stops_drill=True, elsewhere=None)
"""The standby may fail to start, refuse the users, or damage the data."""

NODE_MAY_NOT_SERVE = replace(MAY_NOT_SERVE, elsewhere=NO_EFFECT)
"""The same, on the node that the finding names. A switchover away from it is a remedy."""

NODE_WITHOUT_FENCING = replace(MAY_NOT_SERVE, elsewhere=FENCING_AT_RISK)
"""The mail must not move to the node that the finding names, and can leave it only by order."""

CANNOT_SERVE = Effect(Takeover.IMPOSSIBLE, stops_switchover=True, stops_maintenance=False,
                      stops_drill=True, elsewhere=None)
"""The mail service would not start on the standby."""

OLD_DATA = replace(CANNOT_SERVE, stops_maintenance=True)
"""The standby lacks recent mail, and would not get it while it is out of service."""
