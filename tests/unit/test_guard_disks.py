# SPDX-License-Identifier: GPL-2.0-or-later
"""The guard finds its disk under each name and file system, so that two nodes never mount it."""

import os

import guard_node
import pytest
from fake_machine import Program
from guard_node import GuardNode
from test_node_processes import add

from mailha.cluster import pacemaker
from mailha.node.processes import Processes


@pytest.fixture
def guard(monkeypatch, capfd):
    return GuardNode(monkeypatch, capfd)


def name_disk(guard, monkeypatch, device):
    monkeypatch.setattr(guard_node, "GROUP", guard_node.GROUP.replace("/dev/vdb", device))
    guard.configure()


def is_refused_while_busy(guard, kind="ext4"):
    guard.machine.mount("/mnt", kind)
    guard.busy.append("/mnt")
    return guard.start().code == 5


TAGS = {
    "-U 5f3a": "UUID=5f3a",
    "-Lmail": "LABEL=mail",
    "UUID=5f3a": "UUID=5f3a",
    "LABEL=mail": "LABEL=mail",
    "PARTUUID=5f3a": "PARTUUID=5f3a",
    "PARTLABEL=mail": "PARTLABEL=mail",
}


@pytest.mark.parametrize("device", TAGS)
@pytest.mark.parametrize("has_udev", [True, False])
def test_disk_is_found_by_its_label_or_uuid(guard, monkeypatch, device, has_udev):
    name_disk(guard, monkeypatch, device)
    kind, _, value = TAGS[device].partition("=")
    if has_udev:
        guard.machine.files.make_directory("/dev/disk/by-uuid")
        guard.machine.files.links[f"/dev/disk/by-{kind.lower()}/{value}"] = "../../vdb"
    else:
        blkid = ["blkid", "-o", "device", "-t", TAGS[device]]
        guard.machine.children.answer(blkid, stdout=b"/dev/vdb\n")
    assert is_refused_while_busy(guard)


@pytest.mark.parametrize("code, found", [(2, b""), (0, b"/dev/vdb\n/dev/vdc\n")])
def test_no_disk_is_unmounted_for_a_missing_or_ambiguous_label(guard, monkeypatch, code, found):
    name_disk(guard, monkeypatch, "LABEL=mail")
    guard.machine.children.answer(["blkid"], code, found)
    guard.machine.mount("/mnt")
    assert guard.start()[:3] == (0, "", "")
    assert b"/mnt" in guard.machine.files.read("/proc/self/mountinfo")


def test_loop_device_is_found_by_its_file(guard, monkeypatch):
    name_disk(guard, monkeypatch, "/srv/mail.img")
    for name, file, number in (
        ("loop0", "/srv/other.img", "7:0"),
        ("loop1", "/srv/mail.img", "8:21"),
    ):
        guard.machine.files.put(f"/sys/block/{name}/loop/backing_file", f"{file}\n".encode())
        guard.machine.files.put(f"/sys/block/{name}/dev", f"{number}\n".encode())
    assert is_refused_while_busy(guard)


@pytest.mark.parametrize("kind", "ext2 ext3 ext4 xfs btrfs f2fs jfs nilfs2 reiserfs".split())
def test_each_file_system_for_one_node_is_guarded(guard, kind):
    if kind == "btrfs":  # its number in the mount table is not that of the disk
        guard.machine.files.put("/sys/class/block/vdb/dev", b"8:99\n")
    assert is_refused_while_busy(guard, kind)


@pytest.mark.parametrize("kind", ["ext4", "xfs", "f2fs"])
def test_stop_fails_while_the_kernel_has_an_unmounted_disk_open(guard, kind):
    assert guard.start().code == 0
    guard.machine.files.links["/sys/dev/block/8:21"] = "../../devices/virtio1/block/vdb"
    guard.machine.files.put(f"/sys/fs/{kind}/vdb", b"")
    bystander = guard.machine.processes.run(Program("/usr/sbin/sshd"))
    assert guard.stop().code == 1 and bystander.here


@pytest.mark.parametrize("link", ["cwd", "root", "fd/3"])
def test_user_of_an_unmounted_disk_is_found_by_each_of_its_links(tmp_path, link):
    for pid, name, target in (7, link, tmp_path), (8, link, "/proc"), (9, link, "/mailha-deleted"):
        add(tmp_path, pid)
        (tmp_path / f"proc/{pid}/fd").mkdir()
        (tmp_path / f"proc/{pid}/{name}").symlink_to(target)
    add(tmp_path, 10)  # it exits during the search
    device = tmp_path.stat().st_dev
    users = Processes(str(tmp_path)).find_using(f"{os.major(device)}:{os.minor(device)}")
    assert [process.pid for process in users] == [7]


def test_guard_starts_on_a_remote_node(guard):
    guard.node = "carol"
    guard.machine.children.answer(pacemaker.OWN_NAME, stdout=b"carol\n")
    assert guard.start().code == 0
