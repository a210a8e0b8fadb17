# SPDX-License-Identifier: GPL-2.0-or-later
"""Faults of a pair with watchdogs and a witness. With -s, each test prints its measurements.

Pair.fault() asserts for each fault that the mounts never overlap, and that no message is lost.
"""

from __future__ import annotations

import pytest
import watchdog_pair
from waiting import wait_for
from watchdog_pair import ISOLATED, SPLIT, at, lab, on, run_steps, signal, stall

from failover.watchdogs import WITNESS

pytestmark = pytest.mark.weekly

DETECTION, FENCING = 3.6, 20
"""Seconds: token + consensus, and stonith-watchdog-timeout."""

MAX_PAUSE = 10.0
"""Seconds without an accepted message that are tolerated on a busy machine."""

DEAD_BMC_AFTER_BOOT = 30 + 4 * 9
"""Seconds that a dead BMC adds: its level in the boot delay, and four requests without an answer.

One is the fencing, two are the start of its device, and one is the guard's first monitor. On a busy
node, Pacemaker runs one action at a time, so the mail waits for all four.
"""


@pytest.fixture(scope="module")
def pair(image):
    with watchdog_pair.running() as lab:
        yield lab


def rows(table):
    """Parametrize by a table: name -> (steps, expected). "BMC" in a name enables the BMCs."""
    return pytest.mark.parametrize("bmcs, steps, expected", [
        pytest.param("BMC" in name, steps, expected, id=name.replace(" ", "-"))
        for name, (steps, expected) in table.items()])


WITNESS_DOWN = [lab("poweroff", WITNESS), at(8)]
STANDBY_OFF = [lab("shutdown", "standby"), at(10)]
MAINTENANCE = on("active", "crm_attribute --name maintenance-mode --update true")
BLACKOUT = [lab("pull_plug", "standby"), lab("pull_plug", "active"), lab("poweroff", WITNESS)]


@rows({
    "power off while the BMC works": ([lab("poweroff", "active")], 25),
    "reset": ([lab("reset", "active")], 60),
    "corosync hangs": ([signal("STOP", "corosync")], 60),
    "sbd killed": ([signal("KILL", "sbd")], 60),
    "pacemakerd hangs": ([signal("STOP", "pacemakerd")], 60),
    "failed stop": ([on("active", "mount --bind /bin/false /usr/lib/ocf/resource.d/heartbeat/"
                                  "Filesystem; crm_resource --move --resource dovecot")], 70),
    "split and only the standby sees the witness": (ISOLATED, 60),
    "isolated and qdevice hangs": ([*ISOLATED, at(5), signal("STOP", "corosync-qdevice")], 60),
    "update restarts corosync": ([on("active", "systemctl restart corosync")], 25)})
def test_standby_takes_over(pair, bmcs, steps, expected):
    require_takeover(pair, bmcs, steps, expected)


@pytest.mark.release
def test_watchdog_resets_a_frozen_node(pair):
    require_takeover(pair, False, [lab("freeze", "active")], 60)


def require_takeover(pair, bmcs, steps, expected):
    with pair.fault(bmcs=bmcs):
        run_steps(pair, steps)
        pair.wait_for_new_mount()
        assert [mount.node for mount in pair.mounts()] == [pair.active, pair.standby]
        assert pair.standby not in pair.deaths() and pair.outage() < expected


@rows({
    "plug of the standby with BMC": ([lab("pull_plug", "standby")], False),
    "split with BMC": ([SPLIT], True),
    "witness restarts": ([lab("reset", WITNESS)], False),
    "witness down and pacemaker stopped": (
        [*WITNESS_DOWN, on("standby", "systemctl stop pacemaker")], False),
    "update restarts corosync of the standby": ([on("standby", "systemctl restart corosync")],
                                                False),
    "update restarts qdevice": ([on("active", "systemctl restart corosync-qdevice")], False),
    "standby lost in maintenance": ([MAINTENANCE, lab("pull_plug", "standby")], False),
    "load": ([on("active", """
        for loop in $(seq 24); do timeout 30 sh -c 'while :; do :; done' & done
        timeout 30 sh -c 'while dd if=/dev/zero of=/srv/dovecot/fill bs=1M count=50 conv=fsync
                          do :; done'; rm /srv/dovecot/fill""")], False)})
def test_mail_keeps_running(pair, bmcs, steps, expected):
    """expected: whether the standby is reset."""
    with pair.fault(bmcs=bmcs):
        run_steps(pair, steps)
        pair.wait_for_mail(DETECTION + FENCING + 4)
        assert set(pair.deaths()) == ({pair.standby} if expected else set())
        assert len(pair.mounts()) == 1 and pair.outage() < MAX_PAUSE


@pytest.mark.parametrize("daemon", ["corosync", "pacemakerd"])
def test_mail_survives_killed_daemon(pair, daemon):
    """systemd restarts the daemon. If a busy node takes too long for that, sbd resets it."""
    with pair.fault():
        run_steps(pair, [signal("KILL", daemon)])
        pair.wait_for_mail(DETECTION + FENCING + 4)
        mounts = [mount.node for mount in pair.mounts()]
        if pair.deaths():
            assert set(pair.deaths()) == {pair.active}
            assert mounts == [pair.active, pair.standby] and pair.outage() < 70
        else:
            assert mounts == [pair.active] and pair.outage() < MAX_PAUSE


def test_hanging_mail_disk_resets_no_node(pair):
    with pair.fault():
        pair.sh(pair.active, "fsfreeze -f /srv/dovecot; sleep 18; fsfreeze -u /srv/dovecot")
        pair.wait_for_mail(18)
        assert not pair.deaths() and len(pair.mounts()) == 1 and pair.outage() > 17


@rows({
    "witness down and standby stopped": (
        [*WITNESS_DOWN, on("standby", "systemctl stop corosync")], 40),
    "standby off and qnetd restarts": (
        [*STANDBY_OFF, on(WITNESS, "systemctl restart corosync-qnetd")], 30),
    "standby off and qdevice restarts": (
        [*STANDBY_OFF, on("active", "systemctl restart corosync-qdevice")], 30),
    "isolated in maintenance": ([MAINTENANCE, *ISOLATED], DETECTION + FENCING)})
def test_active_node_without_quorum_resets_itself(pair, bmcs, steps, expected):
    """This is the drawback of a witness. Pair.fault() asserts that mail returns with the votes."""
    with pair.fault(bmcs=bmcs):
        run_steps(pair, steps)
        assert wait_for("the reset", lambda: pair.deaths().get(pair.active)) < expected


@pytest.mark.parametrize("bmcs, machines", [
    pytest.param(False, ("standby", WITNESS), id="one-node-and-witness"),
    pytest.param(True, ("standby", WITNESS), id="one-node-and-witness-with-BMC"),
    pytest.param(False, ("active", "standby"), id="both-without-witness")])
def test_mail_starts_automatically_after_blackout(pair, bmcs, machines):
    with pair.fault(bmcs=bmcs):
        run_steps(pair, [*BLACKOUT, *(lab("poweron", machine) for machine in machines)])
        pair.wait_for_new_mount()
        assert not pair.deaths()
        assert pair.outage() < 120 + (DEAD_BMC_AFTER_BOOT if bmcs else 0)


def fence_standby_and_switch_over(pair):
    """Fence the standby by its watchdog, then switch over to it. That must not be delayed."""
    with pair.fault():
        pair.lab.reset(pair.standby)
        wait_for("the fencing", lambda: pair.seen(pair.active, "fenced"))
        wait_for("the return after the boot delay", pair.cluster.all_run)
    with pair.fault():
        pair.sh(pair.active, "crm_resource --move --resource dovecot")
        pair.wait_for_new_mount()
        assert pair.margins()[0] < MAX_PAUSE and not pair.deaths()


def test_earlier_fencing_delays_no_switchover_and_no_shutdown(pair):
    fence_standby_and_switch_over(pair)
    with pair.fault():
        pair.lab.shutdown(pair.active)
        pair.wait_for_new_mount()
        assert pair.margins()[0] < MAX_PAUSE and not pair.deaths()


def test_earlier_fencing_does_not_hide_a_new_one(pair):
    fence_standby_and_switch_over(pair)
    with pair.fault():
        run_steps(pair, [stall(5), at(DETECTION + FENCING - 2), signal("STOP", "corosync")])
        pair.wait_for_new_mount()
        assert pair.margins()[0] > MAX_PAUSE


def test_guard_reports_missing_witness_vote(pair):
    with pair.fault():
        pair.lab.poweroff(WITNESS)
        wait_for("the report", lambda: "the witness 198.51.100.13 gives no vote"
                 in pair.sh(pair.active, "crm_mon -1"))
        assert len(pair.mounts()) == 1 and pair.outage() < MAX_PAUSE
