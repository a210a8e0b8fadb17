# SPDX-License-Identifier: GPL-2.0-or-later
"""A node with a watchdog stalls, and rejoins while the other one waits for its reset.

Pair.fault() proves for each stall that the mounts never overlap, and that no message is lost.
With -s each test prints what it has measured.
"""

from __future__ import annotations

import math
import re

import pytest
import watchdog_pair
from watchdog_pair import ISOLATED, at, lab, play, signal, stall

from mailha.steps.node_timeout import with_timeout

pytestmark = pytest.mark.matrix

FENCING = 20
"""Seconds: stonith-watchdog-timeout."""

TIMEOUTS = {
    "setup": (3, 3.6, str),
    "setup-virtual": (10, 10.6, lambda text: with_timeout(text, 10)),
    "corosync-defaults": (3, 6.6, lambda text: re.sub(r"(?m)^ *(consensus|knet_ping).*", "", text))}
"""The token and the detection time in seconds, and what makes them of the example's file."""


@pytest.fixture(scope="module")
def pair(image, request):
    with watchdog_pair.running(timeouts=TIMEOUTS[request.param][2]) as made:
        yield made


def stalls(name):
    """Return the steps of each fault by its name, and whether the standby must take over."""
    token, detection, _ = TIMEOUTS[name]
    # Shortly before the node would hear that it was fenced.
    late, lost = at(detection + FENCING - 2), math.ceil(detection) + 1
    faults = {}
    for seconds in range(token, math.ceil(detection) + 6):
        faults[f"{seconds}s"] = [stall(seconds), at(seconds + 4)], False
        if seconds > detection - 1:
            faults[f"{seconds}s-twice"] = [stall(seconds), late, signal("STOP", "corosync")], True
    faults[f"{lost}s-isolated"] = [stall(lost), late, *ISOLATED], True
    faults[f"{lost}s-and-again"] = [stall(lost), late, stall(lost),
                                    at(detection + FENCING + 15)], False
    for verb, seconds in ("freeze", lost - 1), ("freeze", lost), ("pause", lost):
        faults[f"{verb}-{seconds}s"] = [lab(verb, "active"), at(seconds), lab("thaw", "active"),
                                        at(seconds + 4)], False
    return faults


@pytest.mark.parametrize("pair, steps, takes_over", [
    pytest.param(name, steps, takes_over, id=f"{name}-{fault}")
    for name in TIMEOUTS for fault, (steps, takes_over) in stalls(name).items()],
    indirect=["pair"], scope="module")
def test_stall_never_gives_two_mounts(pair, steps, takes_over):
    with pair.fault():
        play(pair, steps)
        pair.wait_for_new_mount() if takes_over else pair.wait_for_calm()
        assert pair.away() < 120
