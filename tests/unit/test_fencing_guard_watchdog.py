# SPDX-License-Identifier: GPL-2.0-or-later
"""The guard and the DRBD handler in a pair with a witness, where bob may survive its fencing."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
import test_cluster_drbd_handler
from configurations import properties
from guard_node import GuardNode
from test_cluster_watchdog import AWAY, COROSYNC, PRESENT, SBD

from mailha.cluster import absence, devices, drbd_handler, pacemaker, watchdog
from mailha.node.commands import ChildResult

OPTIONS = {"have_watchdog": "true", **watchdog.PROPERTIES}
EXAMPLE = Path(__file__).resolve().parents[2] / "examples/fencing"


class Bob:
    """The node bob as alice sees it. It is a member until a test simulates events."""

    def __init__(self, machine):
        self.machine, self.clock = machine, machine.clock
        self.joins, self.status, self.has_history = 1, "joined", True
        self.fencings, self.log, self.has_heuristic = "", "", True
        read, answer = machine.files.read, machine.children.answer
        machine.files.read = lambda path, *more: b"%.2f 0" % self.clock.monotonic() \
            if path == "/proc/uptime" else read(path, *more)
        machine.files.put(absence.RECORD, b"")
        answer(absence.MEMBERS_COMMAND, function=lambda ran: ChildResult(0, self._members("\n")))
        answer([devices.FENCER, "--output-as=xml", "--history", "bob", "--verbose"],
               function=lambda ran: ChildResult(0, f"<x>{self.fencings}</x>".encode()))
        answer([*pacemaker.NODE_STATES[:-1], "//node_state[@id='2']/lrm"],
               function=lambda ran: ChildResult(0 if self.has_history else 105))
        answer(["journalctl"], function=lambda ran: ChildResult(0, self.log.encode()))

    def _members(self, separator):
        return separator.join([
            "runtime.members.1.join_count (u32) = 1", "runtime.members.1.status (str) = joined",
            f"runtime.members.2.join_count (u32) = {self.joins}",
            f"runtime.members.2.status (str) = {self.status}"]).encode()

    def _vote(self):
        if self.has_heuristic:
            self.machine.files.put(absence.RECORD, b"%s%.2f %s\n" % (
                self.machine.files.read(absence.RECORD), self.clock.monotonic(),
                self._members(" ")))

    def leaves(self):
        self.status = "left"
        self._vote()

    def joins_again(self):
        self.joins, self.status = self.joins + 1, "joined"
        self._vote()

    def fenced(self):
        self.has_history = False
        self.fencings += time.strftime(
            '<fence_event action="reboot" status="success" completed="%Y-%m-%d %H:%M:%S.25Z"/>',
            time.gmtime(self.clock.wall() - 1))

    def fenced_by_bmc(self):
        self.fenced()
        self.log = "notice: Operation 'reboot' [647] targeting bob using st-bob returned 0"

    def fencing_forgotten(self):
        self.fencings = ""

    def probed(self):
        self.has_history = True

    def heuristic_fails(self):
        self.has_heuristic = False

    def simulate(self, timeline):
        """Simulate "SECOND EVENT, ..." up to second 0. Later events occur while alice waits."""
        events = [part.split() for part in timeline.split(", ") if part]
        first = min([0, *(int(second) for second, _ in events)])
        for second, event in events:
            self.clock.after(int(second) - first, getattr(self, event))
        self.clock.sleep(-first)


@pytest.fixture
def guard(monkeypatch, capfd):
    node = GuardNode(monkeypatch, capfd)
    node.configure(options=properties(**OPTIONS))
    node.machine.files.put("/etc/corosync/corosync.conf", COROSYNC.encode())
    node.machine.files.put("/etc/default/sbd", SBD.to_text().encode())
    node.machine.children.answer(watchdog.VOTES_COMMAND, stdout=PRESENT.encode())
    node.bob = Bob(node.machine)
    return node


STALL = "-20 leaves, -18 joins_again, 0 fenced"


@pytest.mark.parametrize("timeline, seconds", [
    ("", 0),
    ("-1 leaves", 0),
    ("-20 leaves, 0 fenced", 0),
    ("-2 leaves, 0 fenced_by_bmc", 0),
    ("-50 leaves, -30 fenced, -1 joins_again", 0),
    ("-50 leaves, -30 fenced, -9 joins_again, -8 probed, -1 leaves", 0),
    ("-99 heuristic_fails, -50 leaves, -30 fenced, -9 joins_again, -8 probed", 0),
    (f"{STALL}, 7 leaves", 27),
    (f"{STALL}, 0 probed, 0 leaves", 19),
    ("-20 leaves, -18 joins_again, -3 leaves, 0 fenced", 17),
    (f"{STALL}, 7 leaves, 15 joins_again, 30 leaves", 50),
    (f"-99 leaves, -79 fenced, -50 joins_again, {STALL}, 7 leaves", 27),
    ("-99 leaves, -60 joins_again, -3 leaves, 0 fenced", 17),
    ("-20 leaves, -19 heuristic_fails, -18 joins_again, -3 leaves, 0 fenced", 20),
    ("-99 heuristic_fails, -20 leaves, 0 fenced", 20)])
def test_start_waits_only_if_peer_may_outlive_its_watchdog(guard, timeline, seconds):
    guard.bob.simulate(timeline)
    answer = guard.start(timeout=watchdog.GUARD_START_TIMEOUT)
    assert answer.code == 0 and seconds <= answer.seconds <= seconds + 0.5


@pytest.mark.parametrize("timeline, seconds", [
    ("-20 leaves, -18 joins_again, -3 leaves, -2 fenced, -1 fencing_forgotten", 17),
    ("-3 leaves, -2 fenced, -1 fencing_forgotten, 5 joins_again, 9 leaves", 29),
    ("-50 leaves, -30 fenced, -1 fencing_forgotten", 0),
    ("-50 leaves, -30 fenced, -9 fencing_forgotten, -1 joins_again", 0)])
def test_cleaned_fencing_history_does_not_skip_the_wait(guard, timeline, seconds):
    guard.bob.simulate(timeline)
    answer = guard.start(timeout=watchdog.GUARD_START_TIMEOUT)
    assert answer.code == 0 and seconds <= answer.seconds <= seconds + 0.5


@pytest.mark.parametrize("timeout, timeline", [(120, STALL), (60, f"{STALL}, 40 leaves")])
def test_start_fails_in_time_while_the_peer_may_run(guard, timeout, timeline):
    guard.bob.simulate(timeline)
    answer = guard.start(timeout=timeout)
    assert answer.code == 1 and guard.probe().code == 7
    assert answer.reason.startswith(
        "node 'bob' was fenced by its watchdog but may still be running")


@pytest.mark.parametrize("line, waits", [
    ("Operation 'reboot' [9] (call 2 from x) for host 'bob' with device 'st-bob' returned: 0 (OK)",
     False),
    ("Operation 'reboot' [9] targeting bob using st-bob returned 1", True),
    ("Operation 'reboot' [9] targeting bob using watchdog returned 0", True),
    ("Operation 'reboot' [9] targeting carol using st-bob returned 0", True)])
def test_only_success_of_a_real_device_skips_the_wait(guard, line, waits):
    guard.bob.simulate("-2 leaves, 0 fenced")
    guard.bob.log = line
    assert (guard.start().seconds > 0) is waits


def test_start_with_sbd_does_not_trust_an_earlier_answer(guard):
    assert guard.start().code == guard.stop().code == 0
    guard.machine.processes.find = lambda program: [program]
    guard.pacemaker.silent = {"cibadmin"}
    assert guard.start().reason.startswith("sbd is running and the CIB cannot be read")


@pytest.mark.parametrize("changes, votes, reason", [
    ({}, PRESENT, ""), ({}, AWAY, "the witness 192.0.2.9 gives no vote"),
    ({"fence-reaction": "stop"}, PRESENT, "fence-reaction is not panic"),
    ({"stonith-watchdog-timeout": "10s"}, AWAY, "stonith-watchdog-timeout is 10 s"),
    ({"stonith-watchdog-timeout": "0", "fence-reaction": "stop"}, AWAY, "")])
def test_monitor_only_warns_about_witness_and_settings(guard, changes, votes, reason):
    guard.configure(options=properties(**{**OPTIONS, **changes}))
    guard.machine.children.answer(watchdog.VOTES_COMMAND, stdout=votes.encode())
    assert guard.start().code == 0
    answer = guard.monitor()
    assert answer.code == (190 if reason else 0) and answer.reason.startswith(reason)


def test_level_watchdog_without_sbd_is_named(guard):
    guard.configure(resources="", more='<fencing-topology><fencing-level index="1" target="bob" '
                                       'devices="watchdog"/></fencing-topology>')
    assert "its level 'watchdog' needs a running sbd" in guard.start().reason


@pytest.mark.parametrize("timeline, answer, seconds", [
    ("-20 leaves, 0 fenced", drbd_handler.POWERED_OFF, 0),
    (f"{STALL}, 7 leaves", drbd_handler.POWERED_OFF, 27),
    (STALL, drbd_handler.GONE, drbd_handler.FENCING_TIMEOUT)])
def test_drbd_handler_waits_until_the_peer_is_absent(monkeypatch, timeline, answer, seconds):
    monkeypatch.setattr(test_cluster_drbd_handler, "CIB", test_cluster_drbd_handler.CIB.replace(
        "</crm_config>", properties(**OPTIONS) + "</crm_config>"))
    cluster = test_cluster_drbd_handler.Cluster(monkeypatch)
    cluster.bob = test_cluster_drbd_handler.OFF
    Bob(cluster.machine).simulate(timeline)
    begin = cluster.machine.clock.monotonic()
    assert cluster.fence() == answer
    assert cluster.machine.clock.monotonic() - begin == seconds


@pytest.mark.parametrize("name, text", [
    ("nodes/sbd", SBD.to_text().partition("\n")[2]),
    ("nodes/quorum.conf", watchdog.quorum_section("203.0.113.9", "/srv/dovecot")),
    ("witness.crm", f"op start interval=0s timeout={watchdog.GUARD_START_TIMEOUT}s"),
    *(("witness.crm", f" {name}={value}") for name, value in watchdog.PROPERTIES.items())])
def test_example_has_the_settings_of_setup(name, text):
    assert text in (EXAMPLE / name).read_text()
