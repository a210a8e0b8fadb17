# SPDX-License-Identifier: GPL-2.0-or-later
"""What mailha reads from the recorded output of a real DRBD."""

from __future__ import annotations

import drbd_records
import pytest

from mailha.node import drbd

STATES = [key[:2] for key in drbd_records.records() if key[2] == drbd_records.STATUS]


def column(state, node, verb, index):
    """Return one side of the lines "OWN/PEER" that drbdadm prints for each volume."""
    lines = drbd_records.output(state, node, f"drbdadm {verb} mail").split()
    return [line.split("/")[index] for line in lines]


@pytest.mark.parametrize("command", [drbd_records.STATUS, "drbdadm status mail"])
def test_status_agrees_with_the_single_queries_in_each_state(command):
    assert len(STATES) > 40
    for state, node in STATES:
        mirror = drbd.parse(drbd_records.output(state, node, command)).get("mail")
        connections = column(state, node, "cstate", 0)
        assert bool(mirror) == bool(connections), state
        if mirror:
            assert mirror.own == column(state, node, "dstate", 0), state
            assert mirror.is_primary == ("Primary" in column(state, node, "role", 0)), state
            assert mirror.is_connected == ("Unknown" not in column(state, node, "role", 1)), state
            assert mirror.stands_alone == ("StandAlone" in connections), state
            assert mirror.waits_for_fencing == state.endswith("writes suspended"), state


@pytest.mark.parametrize("command", [drbd_records.STATUS, "drbdadm status mail"])
@pytest.mark.parametrize(
    "state, node, reason",
    [
        ("in sync", "alice", ""),
        ("two volumes in sync", "bob", ""),
        ("standby stopped", "alice", "not connected"),
        ("standby dead, writes suspended", "alice", "not connected"),
        ("standby dead, writes resumed", "alice", "not connected"),
        ("standby disconnected", "bob", "StandAlone"),
        ("split brain", "alice", "StandAlone"),
        ("disk of standby failed", "alice", "Diskless"),
        ("disk of primary failed", "alice", "Diskless"),
        ("two volumes, one of primary detached", "bob", "Diskless"),
    ],
)
def test_reason_for_a_missing_second_copy(command, state, node, reason):
    assert drbd.parse(drbd_records.output(state, node, command))["mail"].why_behind == reason
