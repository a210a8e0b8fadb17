# SPDX-License-Identifier: GPL-2.0-or-later
"""A fenced node returns: the boot delay, and virtual machines that were only suspended."""

from __future__ import annotations

import pytest
from cli_machine import call, node
from configurations import configuration, properties
from test_check import facts, primitive, situation

from mailha.check import reboot
from mailha.cluster import boot, watchdog

SLOW = "totem {\n    token: 10000\n    token_retransmit: 200\n}\n"


@pytest.mark.parametrize("corosync, age, waits", [
    (SLOW, 4, 28), (SLOW + "totem {\nconsensus: 600\n}\n", 4, 16.6), ("", 4, 12.6),
    (SLOW, 3600, 0), ("nodelist {\n" + "node {\n}\n" * 4, 0, 19.46)])
def test_corosync_waits_after_a_boot_and_not_after_a_restart(monkeypatch, corosync, age, waits):
    machine = node()
    machine.files.put("/etc/corosync/corosync.conf", corosync.encode())
    monkeypatch.setattr(machine.processes, "read", lambda pid: pid == 1)
    monkeypatch.setattr(machine.processes, "age", lambda process: age)
    assert call(machine, "boot-delay").code == 0
    assert machine.clock.slept == pytest.approx(waits)


@pytest.mark.parametrize("is_enabled, disks, timeout, more", [
    (True, (), "35s", 35), (True, (), "0", 0), (False, (), "35s", 0), (True, (), None, 20),
    (True, ("/dev/sbd",), "0", 40), (True, ("/dev/missing",), "0", 20)])
def test_boot_delay_includes_the_wait_for_the_watchdog(is_enabled, disks, timeout, more):
    machine = node()
    machine.files.put("/etc/default/sbd", watchdog.SbdSettings(disks=disks).to_text().encode())
    machine.children.answer([watchdog.PROGRAM, "-d", "/dev/sbd"], stdout=b"Timeout (msgwait)  : 40")
    if is_enabled:
        machine.files.put(watchdog.LINK, b"")
    if timeout:
        machine.files.put(boot.STORED_CIB,
                          configuration(options=properties(stonith_watchdog_timeout=timeout)))
    assert call(machine, "boot-delay").code == 0
    assert machine.clock.slept == pytest.approx(16.6 + more)


@pytest.mark.parametrize("has_sbd, devices, more", [
    (True, ["bmc", "watchdog"], 50), (True, ["bmc", "pdu", "watchdog"], 80),
    (True, ["watchdog"], 20), (False, ["bmc", "pdu"], 0)])
def test_node_does_not_rejoin_while_a_dead_bmc_delays_its_fencing(has_sbd, devices, more):
    machine = node()
    machine.files.put("/etc/default/sbd", watchdog.SbdSettings().to_text().encode())
    if has_sbd:
        machine.files.put(watchdog.LINK, b"")
    levels = "".join(f'<fencing-level target-pattern=".*" index="{index}" devices="{device}"/>'
                     for index, device in enumerate(devices, 1))
    machine.files.put(boot.STORED_CIB, configuration(
        options=properties(stonith_watchdog_timeout="20s"),
        more=f"<fencing-topology>{levels}</fencing-topology>"))
    assert call(machine, "boot-delay").code == 0
    assert machine.clock.slept == pytest.approx(16.6 + more)


@pytest.mark.parametrize("delay, is_reported", [(False, True), (True, False), (None, False)])
def test_check_reports_a_node_without_the_delay(delay, is_reported):
    findings = reboot.find_problems(situation(alice=facts("alice", boot_delay=delay)))
    assert [(finding.node, finding.remedy) for finding in findings] \
        == [("alice", f"systemctl enable {boot.UNIT}")] * is_reported


@pytest.mark.parametrize("version, old, new, is_reported", [
    ("3.0.3", "reboot", "off", False), ("3.0.3", "off", "reboot", True),
    ("3.0.1", "reboot", "off", True), ("3.0.1", "off", "reboot", False)])
def test_only_the_fencing_action_in_force_leaves_a_vm_off(version, old, new, is_reported):
    state = situation(devices=primitive("fence_bob", "stonith:fence_virsh"), options=properties(
        dc_version=version, stonith_action=old, fencing_action=new))
    assert bool(list(reboot.find_problems(state))) is is_reported
