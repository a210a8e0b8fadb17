# SPDX-License-Identifier: GPL-2.0-or-later
"""The lab's watchdog, its record of mounts, and its witness."""

from __future__ import annotations

import math
import time

import pytest
from bare_machines import booted
from waiting import wait_for

from mailserver.sites import FOR_WITNESSED_TOWN, INSTALL

pytestmark = pytest.mark.tools

ARM = """
import fcntl, os, struct, sys
device = os.open("/dev/watchdog", os.O_WRONLY)
fcntl.ioctl(device, 0xC0045706, struct.pack("i", 3))
os.write(device, sys.argv[1].encode())
"""


@pytest.fixture(scope="module")
def lab(make_lab):
    return make_lab(watchdogs=("alice", "bob"), witness="carol", disks={"mail": 16},
                    layers=(FOR_WITNESSED_TOWN,), post_seconds=0.5)


def sh(lab, machine, script, check=True):
    wait_for(f"the boot of {machine}", lambda: booted(lab, machine))
    return lab.execute(machine, ["sh", "-ec", script], timeout=300, check=check)


def noted(lab, since, who, what):
    return wait_for(f"{who}: {what}", lambda: [
        entry.when for entry in lab.chassis_log("alice", since)
        if (entry.who, entry.what) == (who, what)])[0]


def test_watchdog_resets_a_frozen_node_and_the_disk_is_released(lab):
    sh(lab, "alice", "mount /dev/san-mail /mnt")
    begin = time.time()
    lab.execute("alice", ["python3", "-c", ARM, "x"], timeout=60)
    lab.freeze("alice")
    reset = noted(lab, begin, "watchdog", "reset")
    assert 3 <= reset - noted(lab, begin, "watchdog", "armed") < 5
    noted(lab, begin, "power", "on")
    [mount] = lab.mounts("mail")
    assert mount.node == "alice" and mount.begin < reset < mount.end < math.inf


def test_paused_node_is_reset_only_after_it_continues(lab):
    sh(lab, "alice", ":")
    begin = time.time()
    lab.execute("alice", ["python3", "-c", ARM, "V"], timeout=60)
    noted(lab, begin, "watchdog", "disarmed")
    lab.execute("alice", ["python3", "-c", ARM, "x"], timeout=60)
    lab.pause("alice")
    paused = time.time()
    wait_for("twice the timeout", lambda: time.time() > paused + 6)
    lab.thaw("alice")
    assert noted(lab, begin, "watchdog", "reset") > paused + 6


def test_witness_installs_qnetd_and_can_be_hidden_from_one_node(lab):
    sh(lab, "carol", f"{INSTALL} corosync-qnetd; systemctl is-active corosync-qnetd ssh")
    assert sh(lab, "carol", "systemctl is-enabled corosync", check=False).stdout == "disabled\n"
    lab.separate("alice", "carol")
    lab.reset("alice")
    reaches = "ping -c 1 -W 2 carol"
    assert [sh(lab, node, reaches, check=False).returncode for node in ("alice", "bob")] == [1, 0]
    lab.reconnect("alice", "carol")
    sh(lab, "alice", reaches)


def test_node_that_restarts_itself_sends_no_fin(lab):
    sh(lab, "alice", "systemd-run bash -c 'exec 3<>/dev/tcp/carol/22; sleep infinity'")
    established = "ss -Htn state established sport = :22"
    wait_for("the connection", lambda: sh(lab, "carol", established).stdout)
    begin = time.time()
    sh(lab, "alice", "systemd-run python3 -c 'import ctypes; ctypes.CDLL(None).reboot(0x1234567)'",
       check=False)
    noted(lab, begin, "node", "reboots")
    noted(lab, begin, "power", "on")
    assert sh(lab, "carol", established).stdout
