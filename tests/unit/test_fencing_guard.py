# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:fencing-guard between start and stop, and the disks that start after it.

What it makes of a cluster's fencing is in test_cluster_fencing.py.
"""

from __future__ import annotations

import errno
from typing import List

import pytest
from configurations import BOTH
from guard_node import GuardNode

from mailha.cluster import guard as cluster_guard
from mailha.cluster import stonith
from mailha.cluster.guard import AGENT

MARK = "/run/mailha/fencing-guard/guard"


@pytest.fixture
def guard(monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> GuardNode:
    return GuardNode(monkeypatch, capfd)


def turn_off_stonith(guard: GuardNode) -> None:
    guard.pacemaker.load("crm_stonith_off.xml")


def test_it_runs_between_start_and_stop_and_both_may_be_repeated(guard: GuardNode) -> None:
    assert guard.probe().code == guard.monitor().code == 7
    for _ in range(2):
        assert guard.start().code == 0
        assert guard.probe().code == guard.monitor().code == 0
    for _ in range(2):
        assert guard.stop().code == 0
        assert guard.probe().code == 7


def test_a_refused_start_leaves_no_mark(guard: GuardNode) -> None:
    turn_off_stonith(guard)
    assert guard.start().code == 5
    assert guard.probe().code == 7


def test_a_power_loss_stops_it(guard: GuardNode) -> None:
    guard.start()
    guard.machine.reboot()
    assert guard.probe().code == 7


# Changeover by hand

def test_without_fencing_it_starts_on_the_named_node_alone(guard: GuardNode) -> None:
    turn_off_stonith(guard)
    guard.parameters["manual_node"] = "Alice"
    assert guard.start().code == 0
    assert guard.monitor() == (0, "", "", 0.0), "this is how it is meant to be"
    guard.node = "bob"
    answer = guard.start()
    assert answer.code == 5
    assert answer.reason.startswith("failover is manual, and only 'Alice' may run this")
    assert "make sure that 'Alice' is off" in answer.reason


def test_a_manual_node_that_is_no_node_is_said_so(guard: GuardNode) -> None:
    turn_off_stonith(guard)
    guard.parameters["manual_node"] = "alcie"
    assert guard.start().reason.startswith(
        "manual_node is 'alcie', which is not a node of this cluster (alice, bob)")


def test_with_fencing_a_manual_node_means_nothing(guard: GuardNode) -> None:
    guard.parameters["manual_node"] = "bob"
    assert guard.start().code == guard.monitor().code == 0


def test_reload_says_what_the_next_start_will_do(guard: GuardNode) -> None:
    guard.parameters["manual_node"] = "bob"
    answer = guard.call("reload-agent")
    assert answer.code == 0 and "INFO: the next start will use manual_node=bob" in answer.log


def test_by_hand_nothing_is_asked_and_that_is_said(guard: GuardNode) -> None:
    turn_off_stonith(guard)
    guard.node = ""
    answer = guard.start()
    assert answer.code == 0 and "INFO: called by hand" in answer.log
    assert guard.monitor().code == guard.stop().code == 0
    assert guard.machine.children.ran == []


# Pacemaker does not answer

@pytest.mark.parametrize("timeout", [5, 20, 60, 600])
@pytest.mark.parametrize("tool", ["cibadmin", "stonith_admin"])
def test_a_start_without_an_answer_ends_in_its_time(guard: GuardNode, tool: str,
                                                    timeout: float) -> None:
    guard.pacemaker.silent = {tool}
    answer = guard.start(timeout=timeout)
    assert answer.code == 1 and "cannot check whether STONITH protects" in answer.reason
    assert "no result was recorded since this node booted" in answer.reason
    assert answer.seconds <= cluster_guard.QUERY_TIMEOUT + 2
    assert guard.probe().code == 7


@pytest.mark.parametrize("tool", ["cibadmin", "stonith_admin"])
def test_without_an_answer_a_start_goes_by_what_was_found_in_this_boot(guard: GuardNode,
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
def test_a_damaged_record_is_no_record(guard: GuardNode, damage: bytes) -> None:
    guard.pacemaker.silent = {"cibadmin"}
    guard.machine.files.put(stonith.RECORD, damage)
    assert "no result was recorded" in guard.start().reason


def test_a_record_of_the_first_release_counts(guard: GuardNode) -> None:
    guard.pacemaker.silent = {"cibadmin"}
    guard.machine.files.put(stonith.RECORD, b"format 1\nnodes alice bob\nend\n")
    assert guard.start().code == 0


def test_a_bmc_that_answers_again_is_no_failure_any_more(guard: GuardNode) -> None:
    """Pacemaker repeats it until somebody cleans up, and fences with the device all the same."""
    guard.start()
    guard.pacemaker.failed = {"st-bob": "192.0.2.2 gave no answer within 8.0 s"}
    asked = guard.machine.children
    asked.answer(["/usr/sbin/fence_ipmilan"], code=1, stderr=b"no answer")
    assert "its device 'st-bob' has failed" in guard.monitor().reason
    asked.answer(["/usr/sbin/fence_ipmilan"])
    assert guard.monitor().code == 0
    assert any(each.stdin.endswith(b"action=monitor\n") for each in asked.ran)


def test_a_bmc_that_hangs_does_not_cost_the_monitor_its_time(guard: GuardNode) -> None:
    guard.start()
    guard.pacemaker.failed = {"st-bob": "it hangs"}
    guard.machine.children.answer(["/usr/sbin/fence_ipmilan"], takes=99)
    assert "it hangs" in guard.monitor().reason


@pytest.mark.parametrize("tools", [{"cibadmin"}, {"stonith_admin"}, {"crm_mon"},
                                   {"cibadmin", "stonith_admin", "crm_mon"}])
def test_a_monitor_and_a_stop_without_an_answer_succeed(guard: GuardNode, tools: set[str]) -> None:
    guard.start()
    guard.pacemaker.silent = tools
    for answer in (guard.monitor(), guard.stop()):
        assert answer.code == 0 and answer.reason == ""


def test_a_busy_cib_is_asked_again(guard: GuardNode) -> None:
    whole, guard.pacemaker.configuration = guard.pacemaker.configuration, b""
    guard.machine.clock.after(3.0, lambda: setattr(guard.pacemaker, "configuration", whole))
    answer = guard.start()
    assert answer.code == 0 and 3.0 <= answer.seconds < 9.0


def test_a_draft_in_the_environment_is_not_asked(guard: GuardNode,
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
def test_a_run_that_cannot_be_written_fails_the_start_and_names_the_file(guard: GuardNode,
                                                                         number: int) -> None:
    guard.machine.files.failing["/run"] = number
    answer = guard.start()
    assert answer.code == 1 and "/run/mailha" in answer.reason


def test_a_run_that_cannot_be_written_never_fails_the_stop(guard: GuardNode) -> None:
    guard.start()
    guard.machine.files.failing["/run"] = errno.EROFS
    answer = guard.stop()
    assert answer.code == 0 and "WARNING: cannot remove /run/mailha" in answer.log


def test_a_group_that_left_while_run_was_read_only_is_not_found_on_two_nodes(
        guard: GuardNode) -> None:
    """The next cleanup restarted the healthy mail on the other node."""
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


def test_a_node_that_can_write_nowhere_is_not_fenced_for_the_mark(guard: GuardNode) -> None:
    guard.start()
    guard.machine.files.failing.update({"/run": errno.EROFS, "/var": errno.EROFS})
    answer = guard.stop()
    assert answer.code == 0 and "a probe reports this resource as running" in answer.log


# validate-all

def test_validate_all_finds_what_a_start_would_be_refused_for(guard: GuardNode) -> None:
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


def test_validate_all_does_not_wait_for_a_cluster_that_is_not_there(guard: GuardNode) -> None:
    guard.pacemaker.silent = {"cibadmin"}
    answer = guard.call("validate-all")
    assert answer.code == 0 and answer.seconds <= cluster_guard.VALIDATE_TIMEOUT


# A disk of the group is mounted by something else

def test_a_disk_that_was_mounted_by_hand_and_forgotten_is_unmounted(guard: GuardNode) -> None:
    guard.machine.mount("/mnt/old", "ext4", "/dev/vdb")
    assert guard.start().code == 0
    assert b"/mnt/old" not in guard.machine.files.content["/proc/self/mountinfo"]


def test_a_start_is_refused_while_somebody_uses_the_disk(guard: GuardNode) -> None:
    guard.machine.mount("/mnt/old", "ext4", "/dev/vdb")
    guard.busy = ["/mnt/old"]
    answer = guard.start()
    assert answer.code == 5 and answer.reason.startswith("/dev/vdb is mounted at /mnt/old, and ")
    assert guard.probe().code == 7
    assert guard.stop() == (0, "", "", 0.0), "it was never started here"


def test_a_container_that_keeps_the_disk_loses_it_at_the_stop(guard: GuardNode) -> None:
    guard.start()
    guard.contain(77, "/rootfs/srv/mail")
    assert guard.stop().code == 0
    assert b"vdb" not in guard.machine.files.content["/proc/77/mountinfo"]


def test_a_stop_fails_while_a_container_uses_the_disk(guard: GuardNode) -> None:
    """The other node mounts it next. The stop has 20 s in configurations that exist."""
    guard.start()
    guard.contain(77, "/rootfs/srv/mail")
    guard.busy = ["/rootfs/srv/mail"]
    answer = guard.stop(timeout=20)
    assert answer.code == 1 and answer.reason.startswith(
        "/dev/vdb is mounted at /rootfs/srv/mail for process 77 (cadvisor), and the next node ")
    guard.busy = []
    assert guard.stop().code == 0 and guard.probe().code == 7


def test_a_disk_that_a_resource_uses_here_is_left_alone(guard: GuardNode) -> None:
    """Unmanaged, or in maintenance, Filesystem stays while the guard is stopped and started."""
    guard.start()
    guard.machine.mount("/srv/mail", "ext4", "/dev/vdb")
    guard.pacemaker.active = {"disk": "alice"}
    assert guard.stop().code == guard.start().code == 0
    assert b"/srv/mail" in guard.machine.files.content["/proc/self/mountinfo"]


@pytest.mark.parametrize("kind", ["ocfs2", "gfs2", "nfs4"])
def test_what_is_made_for_several_nodes_is_left_alone(guard: GuardNode, kind: str) -> None:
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


def test_a_file_system_with_recorded_errors_is_not_green(guard: GuardNode) -> None:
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
COPYING = b"""mail role:Primary
  disk:UpToDate
  bob role:Secondary
    replication:SyncSource peer-disk:Inconsistent done:5.43
"""
COPIED = COPYING.replace(b"Inconsistent done:5.43", b"UpToDate")


@pytest.mark.parametrize("said, progress, shown", [
    (COPYING, b"\tfinish: 2:03:00 speed: 9,000 K/sec", ["--update", "no second copy until about "]),
    (COPYING, b"", ["--update", "no second copy: 5.43 % copied"]),
    (b"mail role:Primary\n  disk:UpToDate\n  bob connection:Connecting\n", b"",
     ["--update", "no second copy: not connected"]),
    (COPIED + b"        received:0 sent:12 out-of-sync:4\n", b"",
     ["--update", "the copies differ in 4 KiB"]),
    (b"mail role:Primary\n  disk:UpToDate\n  bob connection:StandAlone\n", b"",
     ["--update", "no second copy: StandAlone"]),
    (b"mail role:Primary\n  disk:UpToDate\n", b"", ["--update", "no second copy: StandAlone"]),
    (COPIED, b"", ["--delete", ""])])
def test_crm_mon_shows_until_when_there_is_no_second_copy(
        guard: GuardNode, said: bytes, progress: bytes, shown: List[str]) -> None:
    guard.configure(resources=BOTH + MIRRORED, constraints=PROMOTED)
    guard.machine.children.answer(["drbdsetup", "status"], stdout=said)
    guard.machine.children.answer(["/usr/sbin/attrd_updater"])
    guard.machine.children.answer(["/usr/sbin/cibadmin", "--create"])
    guard.machine.files.put("/proc/drbd", progress)
    guard.start()
    assert guard.monitor().code == 0
    updates = [each.argv for each in guard.machine.children.ran if "attrd_updater" in each.argv[0]]
    assert [each[1:4] for each in updates] == [["--name", "guard", shown[0]]]
    assert "".join(updates[0][4:]).startswith(shown[1])
    guard.stop()
    assert guard.machine.children.ran[-1].argv[1:] == ["--name", "guard", "--delete"]


@pytest.mark.parametrize("action", ["monitor", "stop"])
@pytest.mark.parametrize("own, peer, is_barred", [
    ("UpToDate", "Diskless", True), ("UpToDate", "Inconsistent", True),
    ("UpToDate", "UpToDate", False), ("UpToDate", "DUnknown", False),
    ("Diskless", "UpToDate", False), ("Inconsistent", "UpToDate", False)])
def test_a_standby_whose_disk_has_failed_may_not_be_promoted(guard, action, own, peer, is_barred):
    """DRBD calls no handler while the connection lives."""
    guard.configure(resources=BOTH + MIRRORED, constraints=PROMOTED)
    said = f"mail role:Primary\n  disk:{own}\n  bob role:Secondary\n    peer-disk:{peer}\n"
    guard.machine.children.answer(["drbdsetup", "status"], stdout=said.encode())
    guard.machine.children.answer(["/usr/sbin/attrd_updater"])
    guard.machine.children.answer(["/usr/sbin/cibadmin", "--create"])
    guard.machine.files.put("/proc/drbd", b"")
    guard.start()
    assert getattr(guard, action)().code == 0
    created = [ran.argv[-1] for ran in guard.machine.children.ran if "--create" in ran.argv]
    assert ['rsc="drbd"' in text and 'operation="ne" value="alice"' in text
            for text in created] == [True] * is_barred


def test_a_constraint_that_drbd_forgot_about_does_not_keep_the_other_node_from_taking_over(
        guard: GuardNode) -> None:
    """It sees the other copy again before its handler has ended."""
    guard.configure(resources=BOTH + MIRRORED, constraints=PROMOTED + """<rsc_location
        id="drbd-newest-mail" rsc="drbd"><rule id="r1" role="Promoted" score="-INFINITY"><expression
        id="drbd-newest-mail-node" attribute="#uname" operation="ne" value="alice"/></rule>
        </rsc_location>""")
    guard.machine.children.answer(["/usr/sbin/attrd_updater"])
    guard.machine.children.answer(["/usr/sbin/cibadmin", "--delete"])
    guard.start()
    for said, times in ((COPYING, 0), (COPIED, 1)):
        guard.machine.children.answer(["drbdsetup", "status"], stdout=said)
        assert guard.monitor().code == 0
        assert len([each for each in guard.machine.children.ran if "--delete" in each.argv
                    and "cibadmin" in each.argv[0]]) == times


def test_the_advertised_times_are_those_of_the_examples() -> None:
    assert [(action.name, action.timeout, action.interval) for action in AGENT.actions] == [
        ("start", 60, None), ("stop", 20, None), ("monitor", 20, 30), ("reload-agent", 20, None)]
