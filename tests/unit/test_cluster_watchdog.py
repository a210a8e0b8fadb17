# SPDX-License-Identifier: GPL-2.0-or-later
"""The rules for a pair with a witness: its vote, and how the timeouts must relate."""

from __future__ import annotations

import pytest
from configurations import configuration, properties

from mailha.cluster import cib, quorum, watchdog

COROSYNC = watchdog.quorum_section("192.0.2.9", "/srv/mail")
SBD = watchdog.SbdSettings(timeout=watchdog.TIMEOUT)

VOTES = """\
Flags:            Quorate Qdevice

Membership information
----------------------
    Nodeid      Votes    Qdevice Name
         1          1    A,V,NMW alice (local)
         2          1    A,V,NMW bob
"""
PRESENT = VOTES + "         0          1            Qdevice\n"
AWAY = VOTES.replace("A,V,", "A,NV,") + "         0          0            Qdevice (votes 1)\n"


def cluster(**changes):
    return cib.parse(configuration(options=properties(**{
        **{name.replace("-", "_"): value for name, value in watchdog.PROPERTIES.items()},
        **changes})))


@pytest.mark.parametrize("output, votes", [(PRESENT, True), (AWAY, False), (VOTES, False)])
def test_witness_counts_only_with_its_vote(output, votes):
    assert quorum.parse_votes(output).has_witness_vote is votes


@pytest.mark.parametrize("value, seconds", [
    ("20", 20), ("20s", 20), ("1min", 60), ("25000ms", 25), ("-1", 20), ("0", 0)])
def test_fencing_time_is_read_as_pacemaker_does(value, seconds):
    assert watchdog.fencing_time(cluster(stonith_watchdog_timeout=value), SBD) == seconds


def test_settings_of_setup_have_no_finding():
    assert watchdog.wrong_timeouts(cluster(), COROSYNC, SBD) == []
    assert watchdog.wrong_reaction(cluster()) == []


@pytest.mark.parametrize("changes, old, new, reason", [
    ({"stonith_watchdog_timeout": "19"}, "", "", "is 19 s, but a lost node can run for 20 s"),
    ({"no_quorum_policy": "freeze"}, "", "", "is 20 s, but a lost node can run for 24 s"),
    ({"stonith_watchdog_timeout": "45"}, "sync_timeout: 5000", "", "sbd can reset both nodes"),
    ({}, " timeout: 3000", "", "the witness needs 12 s to drop a dead node")])
def test_timeout_that_is_too_short_is_reported(changes, old, new, reason):
    [finding] = watchdog.wrong_timeouts(cluster(**changes), COROSYNC.replace(old, new), SBD)
    assert reason in finding.reason
