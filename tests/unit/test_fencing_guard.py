# SPDX-License-Identifier: GPL-2.0-or-later
"""The actions of ocf:mailha:fencing-guard, and the disks that start after it.

test_cluster_fencing.py tests how it judges the fencing configuration.
"""

from __future__ import annotations

import errno
import signal
from typing import List

import drbd_records
import pytest
from configurations import BOTH
from fake_machine import Program
from guard_node import GuardNode

from mailha.cluster import guard as cluster_guard
from mailha.cluster import stonith
from mailha.cluster.guard import AGENT
from mailha.common import errors

STATE_FILE = "/run/mailha/fencing-guard/guard"


@pytest.fixture
def guard(monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> GuardNode:
    return GuardNode(monkeypatch, capfd)


def turn_off_stonith(guard: GuardNode) -> None:
    guard.pacemaker.load("crm_stonith_off.xml")


def test_start_and_stop_are_idempotent(guard: GuardNode) -> None:
    assert guard.probe().code == guard.monitor().code == 7
    for _ in range(2):
        assert guard.start().code == 0
        assert guard.probe().code == guard.monitor().code == 0
    for _ in range(2):
        assert guard.stop().code == 0
        assert guard.probe().code == 7


def test_start_reads_the_cib_once(guard: GuardNode) -> None:
    assert guard.call("start").code == 0
    assert sum("configuration" in ran.argv for ran in guard.machine.children.ran) == 1


def test_refused_start_leaves_no_state_file(guard: GuardNode) -> None:
    turn_off_stonith(guard)
    assert guard.start().code == 5
    assert guard.probe().code == 7


def test_guard_is_stopped_after_a_power_loss(guard: GuardNode) -> None:
    guard.start()
    guard.machine.reboot()
    assert guard.probe().code == 7


# Manual failover

def test_without_fencing_only_manual_node_may_start(guard: GuardNode) -> None:
    turn_off_stonith(guard)
    guard.parameters["manual_node"] = "Alice"
    assert guard.start().code == 0
    assert guard.monitor() == (0, "", "", 0.0), "manual failover is intended, so no warning"
    guard.node = "bob"
    answer = guard.start()
    assert answer.code == 5
    assert answer.reason.startswith("failover is manual, and only 'Alice' may run this")
    assert "make sure that 'Alice' is off" in answer.reason


def test_unknown_manual_node_is_reported(guard: GuardNode) -> None:
    turn_off_stonith(guard)
    guard.parameters["manual_node"] = "alcie"
    assert guard.start().reason.startswith(
        "manual_node is 'alcie', which is not a node of this cluster (alice, bob)")


def test_manual_node_is_ignored_with_fencing(guard: GuardNode) -> None:
    guard.parameters["manual_node"] = "bob"
    assert guard.start().code == guard.monitor().code == 0


def test_reload_logs_the_new_manual_node(guard: GuardNode) -> None:
    guard.parameters["manual_node"] = "bob"
    answer = guard.call("reload-agent")
    assert answer.code == 0 and "INFO: the next start will use manual_node=bob" in answer.log


def test_call_without_a_cluster_does_not_need_fencing(guard: GuardNode) -> None:
    guard.pacemaker.configuration = b""
    guard.node = ""
    answer = guard.start()
    assert answer.code == 0 and "INFO: called by hand" in answer.log
    assert guard.monitor().code == guard.stop().code == 0


# Pacemaker does not answer

@pytest.mark.parametrize("timeout", [5, 20, 60, 600])
@pytest.mark.parametrize("tool", ["cibadmin", "stonith_admin"])
def test_start_fails_in_time_if_pacemaker_hangs(guard: GuardNode, tool: str,
                                                timeout: float) -> None:
    guard.pacemaker.silent = {tool}
    answer = guard.start(timeout=timeout)
    assert answer.code == 1 and "cannot check whether STONITH protects" in answer.reason
    assert "no result was recorded since this node booted" in answer.reason
    assert answer.seconds <= cluster_guard.QUERY_TIMEOUT + 2
    assert guard.probe().code == 7


@pytest.mark.parametrize("tool", ["cibadmin", "stonith_admin"])
def test_start_uses_the_recorded_result_if_pacemaker_hangs(guard: GuardNode,
                                                           tool: str) -> None:
    guard.start()
    guard.stop()
    guard.pacemaker.silent = {tool}
    assert guard.start().code == 0
    guard.stop()
    guard.pacemaker.silent = set()
    guard.pacemaker.fencer = {}
    assert guard.start().code == 5
    guard.pacemaker.silent = {tool}
    assert "no other node may use its device" in guard.start().reason
    guard.machine.reboot()
    assert guard.start().code == 1


@pytest.mark.parametrize("damage", [b"", b"format 1\n", b"format 2\nnodes alice bob\nend\n",
                                    b"format 1\nnodes alice bob\n", b"\xff\xfe",
                                    b"format 1\nend\n", b"format 1\nnodes \nend\n"])
def test_damaged_record_is_ignored(guard: GuardNode, damage: bytes) -> None:
    guard.pacemaker.silent = {"cibadmin"}
    guard.machine.files.put(stonith.RECORD, damage)
    assert "no result was recorded" in guard.start().reason


def test_a_record_of_the_first_release_counts(guard: GuardNode) -> None:
    guard.pacemaker.silent = {"cibadmin"}
    guard.machine.files.put(stonith.RECORD, b"format 1\nnodes alice bob\nend\n")
    assert guard.start().code == 0


def test_recovered_bmc_is_no_longer_reported(guard: GuardNode) -> None:
    """Pacemaker lists the failure until a cleanup, but still fences with the device."""
    guard.start()
    guard.pacemaker.failed = {"st-bob": "192.0.2.2 did not respond within 8.0 s"}
    children = guard.machine.children
    children.answer(["/usr/sbin/fence_ipmilan"], code=1, stderr=b"no answer")
    assert "its device 'st-bob' has failed" in guard.monitor().reason
    children.answer(["/usr/sbin/fence_ipmilan"])
    assert guard.monitor().code == 0
    assert any(ran.stdin.endswith(b"action=monitor\n") for ran in children.ran)


def test_hanging_bmc_does_not_time_out_the_monitor(guard: GuardNode) -> None:
    guard.start()
    guard.pacemaker.failed = {"st-bob": "it hangs"}
    guard.machine.children.answer(["/usr/sbin/fence_ipmilan"], takes=99)
    assert "it hangs" in guard.monitor().reason


@pytest.mark.parametrize("tools", [{"cibadmin"}, {"stonith_admin"}, {"crm_mon"},
                                   {"cibadmin", "stonith_admin", "crm_mon"}])
def test_monitor_and_stop_succeed_if_pacemaker_hangs(guard: GuardNode, tools: set[str]) -> None:
    guard.start()
    guard.pacemaker.silent = tools
    for answer in (guard.monitor(), guard.stop()):
        assert answer.code == 0 and answer.reason == ""


@pytest.mark.parametrize("tool", ["crm_mon", "fence_ipmilan"])
def test_slow_check_of_fencing_does_not_restart_the_mail(guard, tool):
    """Several answers that are slow, but each in time, can use up the monitor's timeout."""
    guard.start()
    guard.pacemaker.failed = {"st-bob": "it hangs"}
    guard.machine.children.answer([f"/usr/sbin/{tool}"],
                                  function=lambda _: signal.raise_signal(signal.SIGALRM))
    answer = guard.monitor()
    assert (answer.code, answer.reason) == (0, "")


def test_busy_cib_is_queried_again(guard: GuardNode) -> None:
    whole, guard.pacemaker.configuration = guard.pacemaker.configuration, b""
    guard.machine.clock.after(3.0, lambda: setattr(guard.pacemaker, "configuration", whole))
    answer = guard.start()
    assert answer.code == 0 and 3.0 <= answer.seconds < 9.0


def test_cib_file_and_cib_shadow_are_not_passed_on(guard: GuardNode,
                                                   monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CIB_file", "/tmp/draft.xml")
    monkeypatch.setenv("CIB_shadow", "draft")
    monkeypatch.setenv("PCMK_ipc_buffer", "1048576")
    guard.start()
    for ran in guard.machine.children.ran:
        assert ran.environment is not None
        assert "CIB_file" not in ran.environment and "CIB_shadow" not in ran.environment
        assert ran.environment["PCMK_ipc_buffer"] == "1048576"


# /run

@pytest.mark.parametrize("number", [errno.EROFS, errno.ENOSPC])
def test_unwritable_run_directory_fails_the_start(guard: GuardNode,
                                                  number: int) -> None:
    guard.machine.files.failing["/run"] = number
    answer = guard.start()
    assert answer.code == 1 and "/run/mailha" in answer.reason


def test_unwritable_run_directory_does_not_fail_the_stop(guard: GuardNode) -> None:
    guard.start()
    guard.machine.files.failing["/run"] = errno.EROFS
    answer = guard.stop()
    assert answer.code == 0 and "WARNING: cannot remove /run/mailha" in answer.log


def test_stop_with_read_only_run_is_seen_by_a_probe(
        guard: GuardNode) -> None:
    """Regression: the next cleanup restarted the healthy group on the other node."""
    guard.start()
    guard.machine.files.failing["/run"] = errno.EROFS
    assert guard.stop().code == 0
    assert guard.probe().code == 7
    assert guard.start().code == 1
    del guard.machine.files.failing["/run"]
    assert guard.probe().code == 7
    guard.machine.clock.sleep(1.0)
    assert guard.start().code == guard.probe().code == 0
    assert guard.stop().code == 0 and guard.probe().code == 7


def test_stop_succeeds_if_nothing_is_writable(guard: GuardNode) -> None:
    guard.start()
    guard.machine.files.failing.update({"/run": errno.EROFS, "/var": errno.EROFS})
    answer = guard.stop()
    assert answer.code == 0 and "a probe reports this resource as running" in answer.log


# validate-all

def test_validate_all_reports_what_would_refuse_a_start(guard: GuardNode) -> None:
    guard.node = ""
    assert guard.call("validate-all") == (0, "", "", 0.0)
    turn_off_stonith(guard)
    before = dict(guard.machine.files.content)
    assert "WARNING: STONITH is off" in guard.call("validate-all").log
    guard.parameters["manual_node"] = "alcie"
    assert "which is not a node of this cluster" in guard.call("validate-all").log
    guard.parameters["manual_node"] = "bob"
    assert guard.call("validate-all").log == ""
    assert guard.machine.files.content == before


def test_validate_all_does_not_wait_for_a_missing_cluster(guard: GuardNode) -> None:
    guard.pacemaker.silent = {"cibadmin"}
    answer = guard.call("validate-all")
    assert answer.code == 0 and answer.seconds <= cluster_guard.VALIDATE_TIMEOUT


# A disk of the group is mounted by something else

def test_start_unmounts_a_manually_mounted_disk(guard: GuardNode) -> None:
    guard.machine.mount("/mnt/old", "ext4", "/dev/vdb")
    assert guard.start().code == 0
    assert b"/mnt/old" not in guard.machine.files.content["/proc/self/mountinfo"]


def test_start_is_refused_while_the_disk_is_busy(guard: GuardNode) -> None:
    guard.machine.mount("/mnt/old", "ext4", "/dev/vdb")
    guard.busy = ["/mnt/old"]
    answer = guard.start()
    assert answer.code == 5 and answer.reason.startswith("/dev/vdb is mounted at /mnt/old, and ")
    assert guard.probe().code == 7
    assert guard.stop() == (0, "", "", 0.0), "it was never started here"


def test_stop_unmounts_the_disk_in_a_container(guard: GuardNode) -> None:
    guard.start()
    guard.contain(77, "/rootfs/srv/mail")
    assert guard.stop().code == 0
    assert b"vdb" not in guard.machine.files.content["/proc/77/mountinfo"]


def test_a_stop_fails_while_a_container_uses_the_disk(guard: GuardNode) -> None:
    """The other node mounts the disk next. Existing configurations give the stop 20 s."""
    guard.start()
    guard.contain(77, "/rootfs/srv/mail")
    guard.busy = ["/rootfs/srv/mail"]
    answer = guard.stop(timeout=20)
    assert answer.code == 1 and answer.reason.startswith(
        "/dev/vdb is mounted at /rootfs/srv/mail for process 77 (cadvisor), and the next node ")
    guard.busy = []
    assert guard.stop().code == 0 and guard.probe().code == 7


def test_a_disk_that_a_resource_uses_here_is_left_alone(guard: GuardNode) -> None:
    """If Filesystem is unmanaged or in maintenance, it stays mounted while the guard restarts."""
    guard.start()
    guard.machine.mount("/srv/mail", "ext4", "/dev/vdb")
    guard.pacemaker.active = {"disk": "alice"}
    assert guard.stop().code == guard.start().code == 0
    assert b"/srv/mail" in guard.machine.files.content["/proc/self/mountinfo"]


@pytest.mark.parametrize("kind", ["ocfs2", "gfs2", "nfs4"])
def test_cluster_and_network_file_systems_stay_mounted(guard: GuardNode, kind: str) -> None:
    guard.machine.mount("/srv/shared", kind, "/dev/vdb")
    assert guard.start().code == guard.stop().code == 0
    assert b"/srv/shared" in guard.machine.files.content["/proc/self/mountinfo"]


def test_another_disk_is_left_alone(guard: GuardNode) -> None:
    guard.machine.mount("/srv/other", "ext4", "/dev/vdc")
    guard.machine.files.put("/sys/class/block/vdb/dev", b"8:99\n")
    assert guard.start().code == guard.stop().code == 0
    assert b"/srv/other" in guard.machine.files.content["/proc/self/mountinfo"]


def filesystem(name: str, device: str, more: str = "") -> str:
    """Return a Filesystem resource."""
    return (f'<primitive id="{name}" class="ocf" provider="heartbeat" type="Filesystem">{more}'
            f'<instance_attributes id="{name}-i"><nvpair id="{name}-d" name="device" '
            f'value="{device}"/></instance_attributes></primitive>')


STOPPED = ('<meta_attributes id="s"><nvpair id="st" name="target-role" value="Stopped"/>'
           '</meta_attributes>')


@pytest.mark.parametrize("more, constraints, code", [
    (filesystem("copy", "/dev/vdb"), "", 190),
    (filesystem("copy", "/dev/mapper/mail"), "", 190),
    (filesystem("copy", "/dev/vdc"), "", 0),
    (filesystem("copy", "/dev/vdb", STOPPED), "", 0),
    (filesystem("copy", "/dev/vdb"),
     '<rsc_colocation id="c" rsc="copy" with-rsc="mail" score="INFINITY"/>', 0)])
def test_a_second_resource_for_the_same_disk_is_reported(guard: GuardNode, more: str,
                                                         constraints: str, code: int) -> None:
    guard.machine.files.links["/dev/mapper/mail"] = "../vdb"
    guard.start()
    guard.configure(resources=BOTH + more, constraints=constraints)
    answer = guard.monitor()
    assert answer.code == code
    assert not code or answer.reason.startswith("'copy' and 'disk' mount the same disk, /dev/vdb")


def test_recorded_file_system_errors_degrade_the_monitor(guard: GuardNode) -> None:
    files = guard.machine.files
    files.put("/sys/fs/ext4/vdb/errors_count", b"0\n")
    files.put("/sys/fs/ext4/vda1/errors_count", b"5\n")
    guard.start()
    guard.machine.mount("/srv/mail")
    files.links["/sys/dev/block/8:21"] = "../../devices/virtio1/block/vdb"
    files.links["/sys/dev/block/8:20"] = "../../devices/virtio0/block/vda/vda1"
    assert guard.monitor().code == 0
    files.put("/sys/fs/ext4/vdb/errors_count", b"2\n")
    answer = guard.monitor()
    assert answer.code == 190 and "vdb has recorded errors (2 since" in answer.reason
    assert guard.probe().code == 0


DRBD = """<clone id="drbd"><primitive id="replica" class="ocf" provider="linbit" type="drbd"/>
</clone><group id="data">""" + filesystem("fs", "/dev/drbd0") + "</group>"


@pytest.mark.parametrize("constraints, unmounted", [
    ("""<rsc_order id="o1" first="guard" first-action="start" then="drbd" then-action="promote"/>
     <rsc_order id="o2" first="drbd" first-action="promote" then="data" then-action="start"/>
     <rsc_colocation id="c1" rsc="guard" with-rsc="drbd" with-rsc-role="Promoted" score="INFINITY"/>
     <rsc_colocation id="c2" rsc="data" with-rsc="drbd" with-rsc-role="Promoted" score="INFINITY"/>
     """, True),
    ("""<rsc_order id="o1"><resource_set id="s1"><resource_ref id="guard"/><resource_ref id="data"/>
     </resource_set></rsc_order><rsc_colocation id="c1" score="INFINITY"><resource_set id="s2">
     <resource_ref id="guard"/><resource_ref id="data"/></resource_set></rsc_colocation>""", True),
    ('<rsc_order id="o1" first="mail" then="data"/>', False),
    ('<rsc_colocation id="c1" rsc="data" with-rsc="guard" score="INFINITY"/>', False)])
def test_disks_that_start_after_a_guard_outside_of_their_group(
        guard: GuardNode, constraints: str, unmounted: bool) -> None:
    guard.configure(resources=BOTH + DRBD, constraints=constraints)
    guard.machine.files.put("/sys/class/block/vdb/dev", b"8:99\n")
    guard.machine.files.put("/sys/class/block/drbd0/dev", b"8:21\n")
    guard.machine.mount("/mnt/old", "ext4", "/dev/drbd0")
    assert guard.start().code == 0
    assert (b"/mnt/old" not in guard.machine.files.content["/proc/self/mountinfo"]) == unmounted


PROMOTED = '<rsc_order id="o1" first="guard" first-action="start" then="drbd" ' \
    'then-action="promote"/>'
MIRRORED = DRBD.replace(
    'type="drbd"/>', 'type="drbd"><instance_attributes id="a"><nvpair id="b" name="drbd_resource" '
    'value="mail"/></instance_attributes></primitive>')
COPYING, COPIED = "syncing", "in sync"


def answer_as_drbd(guard: GuardNode, state: str) -> None:
    guard.machine.children.answer(["drbdsetup", "status"],
                                  stdout=drbd_records.output(state).encode())


@pytest.mark.parametrize("state, progress, shown", [
    (COPYING, drbd_records.output(COPYING, command="cat /proc/drbd").encode(),
     ["--update", "no second copy until about "]),
    (COPYING, b"", ["--update", f"no second copy: {drbd_records.percent_done()} % copied"]),
    ("standby dead, writes suspended", b"", ["--update", "no second copy: not connected"]),
    ("standby dead, writes resumed", b"", ["--update", "no second copy: not connected"]),
    ("copies differ", b"", ["--update", "the copies differ in 4 KiB"]),
    ("split brain", b"", ["--update", "no second copy: StandAlone"]),
    (COPIED, b"", ["--delete", ""])])
def test_crm_mon_shows_until_when_there_is_no_second_copy(
        guard: GuardNode, state: str, progress: bytes, shown: List[str]) -> None:
    guard.configure(resources=BOTH + MIRRORED, constraints=PROMOTED)
    answer_as_drbd(guard, state)
    guard.machine.children.answer(["/usr/sbin/attrd_updater"])
    guard.machine.children.answer(["/usr/sbin/cibadmin", "--create"])
    guard.machine.files.put("/proc/drbd", progress)
    guard.start()
    assert guard.monitor().code == 0
    updates = [ran.argv for ran in guard.machine.children.ran if "attrd_updater" in ran.argv[0]]
    assert [argv[1:4] for argv in updates] == [["--name", "guard", shown[0]]]
    assert "".join(updates[0][4:]).startswith(shown[1])
    guard.stop()
    assert guard.machine.children.ran[-1].argv[1:] == ["--name", "guard", "--delete"]


@pytest.mark.parametrize("action", ["monitor", "stop"])
@pytest.mark.parametrize("state, is_barred", [
    ("disk of standby failed", True), ("syncing", True), ("standby stopped", True),
    ("in sync", False), ("standby dead, writes suspended", False),
    ("disk of primary failed", False), ("disk of primary syncing", False)])
def test_a_standby_whose_disk_has_failed_may_not_be_promoted(guard, action, state, is_barred):
    """DRBD calls no handler while the connection is up."""
    guard.configure(resources=BOTH + MIRRORED, constraints=PROMOTED)
    answer_as_drbd(guard, state)
    guard.machine.children.answer(["/usr/sbin/attrd_updater"])
    guard.machine.children.answer(["/usr/sbin/cibadmin", "--create"])
    guard.machine.files.put("/proc/drbd", b"")
    guard.start()
    assert getattr(guard, action)().code == 0
    created = [ran.argv[-1] for ran in guard.machine.children.ran if "--create" in ran.argv]
    assert ['rsc="drbd"' in text and 'operation="ne" value="alice"' in text
            for text in created] == [True] * is_barred


def test_monitor_removes_a_stale_drbd_constraint(
        guard: GuardNode) -> None:
    """DRBD reconnects before its handler has exited, so it never removes the constraint."""
    guard.configure(resources=BOTH + MIRRORED, constraints=PROMOTED + """<rsc_location
        id="drbd-newest-mail" rsc="drbd"><rule id="r1" role="Promoted" score="-INFINITY"><expression
        id="drbd-newest-mail-node" attribute="#uname" operation="ne" value="alice"/></rule>
        </rsc_location>""")
    guard.machine.children.answer(["/usr/sbin/attrd_updater"])
    guard.machine.children.answer(["/usr/sbin/cibadmin", "--delete"])
    guard.start()
    for state, times in ((COPYING, 0), (COPIED, 1)):
        answer_as_drbd(guard, state)
        assert guard.monitor().code == 0
        assert len([ran for ran in guard.machine.children.ran if "--delete" in ran.argv
                    and "cibadmin" in ran.argv[0]]) == times


def test_the_advertised_times_are_those_of_the_examples() -> None:
    assert [(action.name, action.timeout, action.interval) for action in AGENT.actions] == [
        ("start", 60, None), ("stop", 20, None), ("monitor", 20, 30), ("reload-agent", 20, None)]


@pytest.mark.parametrize("action, code, survives", [("start", 5, True), ("stop", 0, False)])
def test_only_a_stop_kills_the_user_of_an_unmounted_disk(guard: GuardNode, action: str, code: int,
                                                         survives: bool) -> None:
    """After a lazy unmount, the file system stays open and can still be written."""
    files, processes = guard.machine.files, guard.machine.processes
    guard.start()
    files.links["/sys/dev/block/8:21"] = "../../devices/virtio1/block/vdb"
    files.put("/sys/fs/ext4/vdb", b"")
    user = processes.run(Program("/usr/bin/tar"), owner=lambda *_: files.remove("/sys/fs/ext4/vdb"))
    processes.find_using = lambda device: processes.find("/usr/bin/tar")
    assert (guard.call(action).code, user.here) == (code, survives)


def test_refusal_that_cannot_be_recorded_cancels_the_earlier_result(
        guard: GuardNode, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_: object) -> None:
        raise errors.Failed("/run is full")

    guard.start()
    guard.stop()
    guard.pacemaker.fencer = {}
    with monkeypatch.context() as patch:
        patch.setattr(guard.machine.files, "write_atomic", full)
        assert guard.start().code == 5
    guard.pacemaker.silent = {"cibadmin"}
    assert "no result was recorded" in guard.start().reason
