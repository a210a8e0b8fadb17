# SPDX-License-Identifier: GPL-2.0-or-later
"""The guard frees its disks at a stop, without getting a healthy node fenced."""

import pytest
from configurations import BOTH, configuration
from fake_machine import Program
from guard_node import GROUP, GuardNode

from mailha.cluster.guard import DIRECTORY

PLAIN = '<nvpair id="dd" name="device" value="/dev/vdb"/>'
ON_BOB = '<expression id="e" attribute="#uname" operation="eq" value="BOB"/>'
NOT_ON_ALICE = '<expression id="e" attribute="#uname" operation="ne" value="alice"/>'
AT_SITE_B = '<expression id="e" attribute="site" operation="eq" value="b"/>'


@pytest.fixture
def guard(monkeypatch, capfd):
    node = GuardNode(monkeypatch, capfd)
    node.machine.files.put("/sys/class/block/vdc/dev", b"8:21\n")
    return node


def load(guard, group):
    guard.pacemaker.configuration = configuration(resources=BOTH + group)


def with_rule(expression, device):
    """Return the group, whose disk has another device wherever the expression is true."""
    other = (
        f'<instance_attributes id="x" score="2"><rule id="r" score="0">{expression}</rule>'
        f'<nvpair id="xd" name="device" value="{device}"/></instance_attributes>'
    )
    return GROUP.replace("</instance_attributes>", f"</instance_attributes>{other}")


def is_in_container(guard):
    return b"vdb" in guard.machine.files.content.get("/proc/77/mountinfo", b"")


def run_container(guard, **behaviour):
    """Start a process whose namespace has a copy of the disk that cannot be unmounted."""
    process = guard.machine.processes.run(Program("/usr/bin/cadvisor", **behaviour))
    guard.contain(process.pid, "/rootfs/srv/mail")
    guard.busy = ["/rootfs/srv/mail"]
    table = f"/proc/{process.pid}/mountinfo"

    def end_namespace_with_its_process():
        if guard.machine.processes.read(process.pid):
            guard.machine.clock.after(0.1, end_namespace_with_its_process)
        else:
            del guard.machine.files.content[table]

    end_namespace_with_its_process()
    return process.pid


@pytest.mark.parametrize("below", ["/postfix/private", ""])
def test_container_with_a_mount_below_or_over_the_disk_gets_no_node_fenced(guard, below):
    guard.start()
    guard.contain(77, "/rootfs/srv/mail")
    line = f"52 51 8:20 /var/spool /rootfs/srv/mail{below} rw - ext4 /dev/vda1 rw\n"
    guard.machine.files.content["/proc/77/mountinfo"] += line.encode()
    assert guard.stop().code == 0
    assert not is_in_container(guard)


def test_container_whose_copy_cannot_be_unmounted_is_killed_in_place_of_the_node(guard):
    guard.start()
    pid = run_container(guard)
    bystander = guard.machine.processes.run(Program("/usr/sbin/sshd")).pid
    guard.machine.files.put(f"/proc/{bystander}/comm", b"sshd\n")
    guard.machine.files.links[f"/proc/{bystander}/ns/mnt"] = "mnt:[1]"
    answer = guard.stop()
    assert answer.code == 0 and f"process {pid} (/usr/bin/cadvisor)" in answer.log
    assert guard.machine.processes.read(bystander)


def test_container_that_lets_go_within_a_second_is_not_killed(guard):
    guard.start()
    pid = run_container(guard)
    guard.machine.clock.after(1.0, guard.busy.clear)
    assert guard.stop().code == 0
    assert guard.machine.processes.read(pid)


def test_start_kills_no_container(guard):
    pid = run_container(guard)
    assert guard.start().code == 5
    assert guard.machine.processes.read(pid)


def test_stop_by_hand_kills_no_container(guard):
    guard.start()
    pid, guard.node = run_container(guard), ""
    assert guard.stop().code == 1
    assert guard.machine.processes.read(pid)


def test_namespace_of_init_is_never_killed(guard):
    guard.start()
    pid = run_container(guard)
    guard.machine.files.put("/proc/1/comm", b"systemd\n")
    guard.machine.files.links["/proc/1/ns/mnt"] = f"mnt:[{pid}]"
    guard.machine.files.put("/proc/1/mountinfo", guard.machine.files.read(f"/proc/{pid}/mountinfo"))
    assert guard.stop().code == 1
    assert guard.machine.processes.read(pid)


def test_start_does_not_unmount_another_disk_below_a_manual_mount(guard):
    guard.machine.mount("/mnt", "ext4", "/dev/vdb")
    guard.machine.mount("/mnt/usb", "ext4", "/dev/sdx")
    assert guard.start().code == 5
    assert b"/mnt/usb" in guard.machine.files.content["/proc/self/mountinfo"]


@pytest.mark.parametrize("expression", [ON_BOB, NOT_ON_ALICE, AT_SITE_B])
def test_disk_whose_device_depends_on_a_rule_does_not_stay_mounted(guard, expression):
    load(guard, with_rule(expression, "/dev/mail-lun"))
    guard.start()
    guard.contain(77, "/rootfs/srv/mail")
    assert guard.stop().code == 0
    assert not is_in_container(guard)


@pytest.mark.parametrize("expression", [ON_BOB, NOT_ON_ALICE, AT_SITE_B])
def test_local_disk_with_the_other_nodes_device_name_stays_mounted(guard, expression):
    guard.machine.files.put("/sys/class/block/vdb/dev", b"8:99\n")
    guard.machine.mount("/home", "ext4", "/dev/vdc")
    load(guard, with_rule(expression, "/dev/vdc"))
    assert guard.start().code == guard.stop().code == 0
    assert b"/home" in guard.machine.files.content["/proc/self/mountinfo"]


def test_rule_about_the_node_name_causes_no_warning(guard):
    load(guard, with_rule(ON_BOB, "/dev/mail-lun"))
    assert guard.start().code == guard.monitor().code == 0


@pytest.mark.parametrize(
    "group", [with_rule(AT_SITE_B, "/dev/mail-lun"), GROUP.replace("/dev/vdb", "lrm://")]
)
def test_device_that_cannot_be_read_degrades_the_guard(guard, group):
    load(guard, group)
    guard.start()
    answer = guard.monitor()
    assert answer.code == 190 and answer.reason.startswith("the device of 'disk' ")


def test_device_that_the_group_passes_on_does_not_stay_mounted(guard):
    inherited = f'<instance_attributes id="gi">{PLAIN}</instance_attributes></group>'
    load(guard, GROUP.replace(PLAIN, "").replace("</group>", inherited))
    guard.start()
    guard.contain(77, "/rootfs/srv/mail")
    assert guard.stop().code == 0
    assert not is_in_container(guard)


def test_disk_does_not_stay_mounted_if_the_cib_is_unreadable_at_the_stop(guard):
    guard.start()
    guard.contain(77, "/rootfs/srv/mail")
    guard.pacemaker.silent = {"cibadmin", "crm_mon"}
    assert guard.stop().code == 0
    assert not is_in_container(guard)


def test_disk_that_was_added_after_the_start_is_remembered_too(guard):
    load(guard, GROUP.replace("/dev/vdb", "/dev/other"))
    guard.start()
    load(guard, GROUP)
    guard.monitor()
    guard.contain(77, "/rootfs/srv/mail")
    guard.pacemaker.silent = {"cibadmin", "crm_mon"}
    assert guard.stop().code == 0
    assert not is_in_container(guard)


def test_disk_does_not_stay_mounted_after_the_state_file_has_gone(guard):
    guard.start()
    guard.contain(77, "/rootfs/srv/mail")
    guard.machine.files.remove(f"{DIRECTORY}/guard")
    assert guard.monitor().code == 7
    guard.pacemaker.failed_monitors = {"guard": "alice"}
    assert guard.stop().code == 0
    assert not is_in_container(guard)
