# SPDX-License-Identifier: GPL-2.0-or-later
"""A node with a watchdog stalls, and rejoins while the other node waits for its reset.

Pair.fault() asserts for each stall that the mounts never overlap, and that no message is lost. With
-s, each test prints its measurements.
"""

from __future__ import annotations

import math
import re

import pytest
import watchdog_pair
from watchdog_pair import ISOLATED, at, lab, run_steps, signal, stall

from mailha.tasks.setup.steps.node_timeout import with_timeout

pytestmark = pytest.mark.weekly

FENCING = 20
"""Seconds: stonith-watchdog-timeout."""

TIMEOUTS = {
    "setup": (3, 3.6, str),
    "setup-virtual": (10, 10.6, lambda text: with_timeout(text, 10)),
    "corosync-defaults": (3, 6.6, lambda text: re.sub(r"(?m)^ *(consensus|knet_ping).*", "", text))}
"""Token timeout and detection time in seconds, and a function that edits the example's file."""


@pytest.fixture(scope="module")
def pair(image, request):
    with watchdog_pair.running(timeouts=TIMEOUTS[request.param][2]) as lab:
        yield lab


def stalls(name):
    """Return a dict: fault name -> (steps, True if the standby must take over)."""
    token, detection, _ = TIMEOUTS[name]
    # `late` is shortly before the node would be notified of its fencing.
    late, lost = at(detection + FENCING - 2), math.ceil(detection) + 1
    faults = {}
    # The first stall ends around the detection, the second one after it.
    for seconds in token + 1, lost:
        faults[f"{seconds}s"] = [stall(seconds), at(seconds + 4)], False
    faults[f"{lost}s-twice"] = [stall(lost), late, signal("STOP", "corosync")], True
    if name != "setup":
        return faults
    faults["9s"] = [stall(9), at(13)], False    # just below the timeout of the watchdog
    faults["9s-twice"] = [stall(9), late, signal("STOP", "corosync")], True
    faults[f"{lost}s-isolated"] = [stall(lost), late, *ISOLATED], True
    faults[f"{lost}s-and-again"] = [stall(lost), late, stall(lost),
                                    at(detection + FENCING + 15)], False
    faults[f"freeze-{lost}s"] = [lab("freeze", "active"), at(lost), lab("thaw", "active"),
                                 at(lost + 4)], False
    return faults


@pytest.mark.parametrize("pair, steps, takes_over", [
    pytest.param(name, steps, takes_over, id=f"{name}-{fault}")
    for name in TIMEOUTS for fault, (steps, takes_over) in stalls(name).items()],
    indirect=["pair"], scope="module")
def test_stall_never_gives_two_mounts(pair, steps, takes_over):
    with pair.fault():
        run_steps(pair, steps)
        pair.wait_for_new_mount() if takes_over else pair.wait_until_idle()
        assert pair.outage() < 120
