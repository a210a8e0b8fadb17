# SPDX-License-Identifier: GPL-2.0-or-later
"""The rules by which the benchmarks report "targets met"."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / "bench"), str(ROOT / "lab")]

from failover.record import Happening  # noqa: E402
from failovertime import clients, report, rounds, sites  # noqa: E402
from fencecost import contestants, networks, promises  # noqa: E402
from fencecost import figures as fence  # noqa: E402
from fencecost.contestants import OURS, PEER, Contest  # noqa: E402
from monitorcost import figures as monitor  # noqa: E402


def measured(*cpu, systemd=0.0):
    return monitor.Measured("x", list(cpu), [{"systemd": systemd} for _ in cpu], list(cpu))


@pytest.mark.parametrize("ours, met", [
    (measured(120.0, 120.0, 120.0), True),          # exactly what is allowed
    (measured(121.0, 121.0, 121.0), False),
    (measured(400.0, 90.0, 90.0), True),            # one disturbance does not decide
    (measured(110.0, 110.0, 110.0, systemd=11.0), False)])
def test_monitor_may_cost_twice_the_filesystem_monitor(ours, met):
    assert monitor.judge(ours, measured(60.0, 60.0, 60.0)).met is met


def ran(wall=100.0, code=0, chassis=("1", "0"), datagrams=None):
    return fence.Run(code, tuple(chassis), 10.0, wall, datagrams)


@pytest.mark.parametrize("action, chassis, good", [
    ("off", ("1", "0"), True),
    ("off", ("1", "0", "0"), True),             # repeated after a lost reply
    ("off", ("1",), False),                     # no command
    ("off", ("1", "0", "1"), False),            # on again
    ("reboot", ("1", "0", "1"), True),
    ("reboot", ("1", "1"), False),              # never off
    ("reboot", ("1", "0"), False),              # left off
    ("status", ("1", "0"), False)])             # a status that powers off
def test_chassis_state_decides_fencing_success(action, chassis, good):
    run = ran(chassis=chassis)
    assert run.succeeded(action) is good and run.is_false_success(action) is not good
    assert not ran(code=1, chassis=chassis).succeeded(action)


ROWS = {"peer_near": (PEER, networks.LOOPBACK, [ran(2000.0)]),
        "ours_near": (OURS, networks.LOOPBACK, [ran(1000.0)]),
        "peer_far": (PEER, networks.FAR, [ran(3000.0)]),
        "ours_far": (OURS, networks.FAR, [ran(1500.0, datagrams=22)]),
        "ours_bad": (OURS, networks.BAD, [ran(12000.0)] * 20)}


def broken(left=0, **changes):
    """Return the lines of the missed targets, after replacing the runs of some rows."""
    results = {contest: fence.Measured(contest, changes.get(name, runs))
               for name, (program, network, runs) in ROWS.items()
               for contest in [Contest(program, "off", network)]}
    return [verdict.text for verdict in promises.judge(results, left) if not verdict.met]


@pytest.mark.parametrize("changes, text", [
    ({"ours_near": [ran(1000.1)]}, "off, both at their defaults, loopback"),
    ({"ours_near": [ran(code=1)]}, "off, both at their defaults, loopback"),
    ({"ours_far": [ran(900.0, datagrams=23)]}, "datagrams of an off"),
    ({"ours_bad": [ran(9.0)] * 19 + [ran(12000.1)]}, "off, 20 % loss each way"),
    ({"ours_bad": [ran(9.0)] * 19}, "off, 20 % loss each way"),         # not even tried 20 times
    ({"ours_bad": [ran(9.0)] * 20 + [ran(chassis=("1",))]}, "false successes: 1 in"),
    ({"left": 1}, "sessions left open: 1")])
def test_each_fencing_target_can_be_missed(changes, text):
    assert broken() == []
    assert any(line.startswith(text) for line in broken(**changes))


def test_password_is_not_in_argv_or_environment():
    for request in (contest.request for contest in contestants.ALL
                    if isinstance(contest.program, contestants.Agent)):
        assert contestants.PASSWORD not in " ".join([*request.argv, *request.environment.values()])


def test_old_message_does_not_end_the_outage():
    seen = clients.Clients(None, None)
    seen.accepted = {"a": 0.0, "b": 1.0, "c": 8.0, "d": 8.1}
    seen.logins, seen.seen = [0.5, 1.5, 5.5, 6.0], {"a": 0.5, "b": 7.0, "d": 10.0}
    assert seen.figures() == {"SMTP": 7.0, "IMAP": 4.0, "new message": 9.0}


def test_failover_phases_add_up_to_the_outage():
    happenings = [Happening(when, kind, subject, "bob", "") for when, kind, subject in (
        (104, "lost", "alice"), (105, "fenced", "alice"), (105.5, "started", "guard"),
        (106, "started", "disk"), (130, "stopped", "fence_bob"))]
    assert rounds.phases(happenings, "disk", clients.Gap(100, 109)) == {
        "notice": 4, "fence": 1, "mount": 1, "start": 3}


@pytest.mark.parametrize("seconds, lost, refused, met", [
    (7.5, 0, 0, True), (7.6, 0, 0, False), (1.0, 1, 0, False), (1.0, 0, 1, False)])
def test_slow_failover_lost_message_or_refusal_misses_the_target(seconds, lost, refused, met):
    def runs(seconds, lost=0, refused=9):
        figures = dict.fromkeys(clients.FIGURES, seconds)
        return [rounds.Run(figures, {}, lost, [], refused={clients.IMAP: refused})]

    assert all(report.verdicts(sites.SITES["dovecot"], {
        ("power cut", "mailha setup"): runs(seconds, lost), ("power cut", "by hand"): runs(10.0),
        ("switchover", "mailha setup"): runs(4.0, refused=refused),
        ("switchover", "by hand"): runs(8.0, 5),
    }).values()) is met
