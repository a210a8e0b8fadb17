# SPDX-License-Identifier: GPL-2.0-or-later
"""Following a mount down to its disks, in a simulated /sys for hardware that tests lack."""

from __future__ import annotations

from pathlib import Path

import pytest
from storage_tree import StorageTree, check_path

from mailha.common import errors
from mailha.node import disks, mounts
from mailha.node.machine import Machine
from mailha.node.mounts import DISK, kind_of
from mailha.products.cyrus.storage_rules import EPHEMERAL

SPOOL = "/var/spool/cyrus"


@pytest.fixture
def tree(tmp_path: Path) -> StorageTree:
    """Return a machine with the disk of the operating system and nothing else."""
    return StorageTree(tmp_path)


def mount(tree: StorageTree, device: str, source: str, fstype: str = "ext4") -> None:
    """Mount something as the spool."""
    tree.mount(SPOOL, fstype, source, device=device)


ISCSI = "platform/host3/session1/target3:0:0/3:0:0:1"
FIBRE = "pci0000:00/0000:00:05.0/host1/rport-1:0-0/target1:0:0/1:0:0:0"
SAS = "pci0000:00/0000:00:06.0/host0/port-0:0/end_device-0:0/target0:0:0/0:0:0:0"


@pytest.mark.parametrize("name, place, words", [
    ("sdb", ISCSI, "sdb (iSCSI)"), ("sdb", FIBRE, "sdb (Fibre Channel)"), ("sdb", SAS, "sdb (SAS)"),
    ("sdb", "pci0000:00/0000:00:1f.2/ata1/host0/target0:0:0/0:0:0:0", "sdb (SATA)"),
    ("vdb", "pci0000:00/0000:00:05.0/virtio3", "vdb (virtio)"), ("drbd0", "", "drbd0 (DRBD)"),
    ("rbd0", "", "rbd0 (Ceph RBD)"), ("zd16", "", "zd16 (ZFS volume)"),
    ("nvme0n1", "pci0000:00/0000:00:05.0/nvme/nvme0", "nvme0n1 (NVMe)"),
    ("xvdb", "vbd-51728", "xvdb (Xen)"), ("mmcblk0", "platform/emmc", "mmcblk0"),
    ("rapid0", "", "rapid0"), ("mdisk0", "", "mdisk0")])
def test_disk_is_named_with_its_transport(tree: StorageTree, name: str, place: str,
                                          words: str) -> None:
    tree.disk(name, "8:16", place=place)
    mount(tree, "8:16", f"/dev/{name}")
    result = check_path(tree)
    assert result.fit and result.chain == [words] and not result.warnings


def test_nvme_over_fabrics_is_recognized(tree: StorageTree) -> None:
    tree.disk("nvme1n1", "259:0", place="virtual/nvme-fabrics/ctl/nvme1", state="live",
              device__transport="tcp")
    mount(tree, "259:0", "/dev/nvme1n1")
    assert check_path(tree).fit and check_path(tree).chain == ["nvme1n1 (NVMe over tcp)"]


def test_a_partition_of_an_nvme_disk_leads_to_it(tree: StorageTree) -> None:
    tree.disk("nvme0n1", "259:0", place="pci0000:00/0000:00:05.0/nvme/nvme0", state="live")
    tree.partition("nvme0n1", "nvme0n1p2", "259:2")
    mount(tree, "259:2", "/dev/nvme0n1p2")
    assert check_path(tree).fit and check_path(tree).chain == ["nvme0n1p2", "nvme0n1 (NVMe)"]


def test_encrypted_lvm_on_multipath_is_followed_to_every_path(
        tree: StorageTree) -> None:
    tree.disk("sdb", "8:16", place=FIBRE, state="running")
    tree.disk("sdc", "8:32", place=FIBRE.replace("1:0", "2:0"), state="running")
    tree.mapped("dm-0", "253:0", ["sdb", "sdc"], identity="mpath-3600508", label="mpatha")
    tree.mapped("dm-1", "253:1", ["dm-0"], identity="part1-mpath-3600508", label="mpatha1")
    tree.mapped("dm-2", "253:2", ["dm-1"], identity="LVM-abc", label="vg-mail")
    tree.mapped("dm-3", "253:3", ["dm-2"], identity="CRYPT-LUKS2-abc", label="mail")
    mount(tree, "253:3", "/dev/mapper/mail", "xfs")
    result = check_path(tree)
    assert result.fit and not result.warnings
    assert result.chain == [
        "dm-3 (encrypted mail)", "dm-2 (LVM vg-mail)", "dm-1 (multipath mpatha1)",
        "dm-0 (multipath mpatha)", "sdb (Fibre Channel)", "sdc (Fibre Channel)"]


def test_bcache_is_followed_to_both_of_its_disks(tree: StorageTree) -> None:
    tree.disk("sdb", "8:16")
    tree.disk("sdc", "8:32")
    tree.mapped("bcache0", "252:0", ["sdb", "sdc"])
    mount(tree, "252:0", "/dev/bcache0")
    assert check_path(tree).fit and check_path(tree).chain == ["bcache0 (bcache)", "sdb", "sdc"]


@pytest.mark.parametrize("state", ["offline", "transport-offline", "cancel", "deleted", "dead",
                                   "deleting"])
def test_one_dead_path_warns_and_all_dead_paths_refuse(tree: StorageTree,
                                                       state: str) -> None:
    tree.disk("sdb", "8:16", place=FIBRE, state="running")
    tree.disk("sdc", "8:32", place=FIBRE, state=state)
    tree.mapped("dm-0", "253:0", ["sdb", "sdc"], identity="mpath-1", label="mpatha")
    mount(tree, "253:0", "/dev/mapper/mpatha")
    result = check_path(tree)
    assert result.fit and result.warnings == [f"sdc is {state}; other disks remain"]
    tree.write(f"/sys/devices/{FIBRE}/block/sdb/device/state", f"{state}\n")
    result = check_path(tree)
    assert not result.fit and f"sdb is {state}; sdc is {state}" in result.reason


@pytest.mark.parametrize("state", ["blocked", "quiesce", "connecting", "resetting"])
def test_temporarily_blocked_disk_is_only_a_warning(tree: StorageTree,
                                                    state: str) -> None:
    tree.disk("sdb", "8:16", place=ISCSI, state=state)
    mount(tree, "8:16", "/dev/sdb")
    result = check_path(tree)
    assert result.fit and result.warnings == [f"sdb is not responding at the moment: it is {state}"]


def test_nbd_warns_if_connected_and_is_refused_if_not(tree: StorageTree) -> None:
    tree.disk("nbd0", "43:0")
    mount(tree, "43:0", "/dev/nbd0")
    result = check_path(tree)
    assert result.fit and result.chain == ["nbd0 (network block device)"]
    assert "network block device" in result.warnings[0]
    tree.write("/sys/devices/virtual/block/nbd0/size", "0\n")
    result = check_path(tree)
    assert not result.fit and "nbd0 has size 0" in result.reason


def test_a_device_that_is_gone_while_mounted_is_refused(tree: StorageTree) -> None:
    mount(tree, "8:16", "/dev/sdb")
    result = check_path(tree)
    assert not result.fit and "device 8:16 is gone" in result.reason


def test_device_without_underlying_disks_is_refused(tree: StorageTree) -> None:
    """Examples are dmsetup's targets error and zero, and a stopped md array."""
    tree.mapped("dm-0", "253:0", [], identity="", label="hole")
    mount(tree, "253:0", "/dev/mapper/hole")
    result = check_path(tree)
    assert not result.fit and "dm-0 has no underlying disk" in result.reason


def test_volume_suspended_for_a_snapshot_is_only_a_warning(
        tree: StorageTree) -> None:
    tree.disk("sdb", "8:16")
    tree.mapped("dm-0", "253:0", ["sdb"], identity="LVM-a", label="vg-mail", dm__suspended="1")
    mount(tree, "253:0", "/dev/mapper/vg-mail")
    assert check_path(tree).fit and "dm-0 is suspended" in check_path(tree).warnings[0]


def test_a_device_that_became_read_only_is_refused(tree: StorageTree) -> None:
    """A DRBD that was demoted, or a LUN that the storage has locked."""
    tree.disk("drbd0", "147:0", read_only=True)
    mount(tree, "147:0", "/dev/drbd0")
    result = check_path(tree)
    assert not result.fit and "device drbd0 is read-only" in result.reason


@pytest.mark.parametrize("name", ["zram0", "ram1"])
def test_ram_disk_is_accepted_only_for_ephemeral_data(
        tree: StorageTree, name: str) -> None:
    tree.disk(name, "251:0")
    mount(tree, "251:0", f"/dev/{name}")
    assert "memory" in check_path(tree).reason
    assert check_path(tree, rule=EPHEMERAL).fit


def test_too_deep_device_stack_is_refused(tree: StorageTree) -> None:
    tree.disk("sdb", "8:16")
    below = "sdb"
    for number in range(disks.MAX_DEPTH + 2):
        tree.mapped(f"dm-{number}", f"253:{number}", [below])
        below = f"dm-{number}"
    mount(tree, f"253:{disks.MAX_DEPTH + 1}", "/dev/mapper/tower")
    assert "are stacked" in check_path(tree).reason


def test_device_cycle_terminates(tree: StorageTree) -> None:
    tree.mapped("dm-0", "253:0", [])
    tree.mapped("dm-1", "253:1", ["dm-0"])
    for name in ("dm-0", "dm-1"):
        tree.directory(f"/sys/devices/virtual/block/{name}/slaves")
    tree.link("/sys/devices/virtual/block/dm-0/slaves/dm-1",
              f"{tree.machine.root}/sys/devices/virtual/block/dm-1")
    mount(tree, "253:1", "/dev/mapper/ring")
    assert check_path(tree).chain == ["dm-1 (device mapper)", "dm-0 (device mapper)"]


def test_missing_sys_is_an_error(tree: StorageTree) -> None:
    """A check that cannot run must not report that the disk is gone."""
    mount(tree, "8:16", "/dev/sdb")
    (tree.root / "sys").rename(tree.root / "not-mounted")
    with pytest.raises(errors.Failed) as caught:
        check_path(tree)
    assert "mount /sys" in str(caught.value)


# --- loop devices ---------------------------------------------------------------------------------

def loop(tree: StorageTree, file: str) -> None:
    """Mount a file as the spool."""
    tree.loop("loop3", "7:3", file)
    mount(tree, "7:3", "/dev/loop3")


def test_loop_file_on_a_disk_is_accepted(tree: StorageTree) -> None:
    tree.disk("sdb", "8:16")
    tree.mount("/srv", "xfs", "/dev/sdb", device="8:16")
    loop(tree, "/srv/spool.img")
    result = check_path(tree)
    assert result.fit and result.chain == ["loop3 (loop)", "'/srv/spool.img' on xfs /dev/sdb",
                                           "sdb"]


@pytest.mark.parametrize("fstype", ["nfs4", "nfs", "cifs", "fuse.sshfs", "newfangledfs"])
def test_a_loop_file_on_a_server_is_refused(tree: StorageTree, fstype: str) -> None:
    tree.mount("/srv", fstype, "filer:/export", device="0:50")
    loop(tree, "/srv/spool.img")
    result = check_path(tree)
    assert not result.fit and result.type == "ext4"
    assert f"'/srv/spool.img', is on {fstype} 'filer:/export' at '/srv'" in result.reason


def test_a_loop_file_in_memory_is_refused(tree: StorageTree) -> None:
    tree.mount("/srv", "tmpfs", "tmpfs", device="0:50")
    loop(tree, "/srv/spool.img")
    assert "tmpfs" in check_path(tree).reason and "memory" in check_path(tree).reason
    assert check_path(tree, rule=EPHEMERAL).fit


@pytest.mark.parametrize("file", ["/srv/spool.img (deleted)", "", "spool.img"])
def test_a_loop_without_its_file_is_refused(tree: StorageTree, file: str) -> None:
    loop(tree, file)
    assert "the backing file of loop3 is gone" in check_path(tree).reason


def test_a_loop_file_in_a_loop_file_on_nfs_is_refused(tree: StorageTree) -> None:
    tree.mount("/srv", "nfs4", "filer:/export", device="0:50")
    tree.loop("loop1", "7:1", "/srv/outer.img")
    tree.mount("/mnt", "ext4", "/dev/loop1", device="7:1")
    loop(tree, "/mnt/inner.img")
    assert "/srv/outer.img" in check_path(tree).reason


def test_loop_file_of_the_host_is_accepted_in_a_container(tree: StorageTree) -> None:
    tree.mount("/", "overlay", "overlay", device="0:60", super_options="rw,lowerdir=/l,upperdir=/u")
    loop(tree, "/host/only/spool.img")
    assert check_path(tree).fit


# --- file systems without a single device ---------------------------------------------------------

def test_btrfs_over_several_disks_is_followed_to_all_of_them(tree: StorageTree) -> None:
    tree.disk("sdb", "8:16", place=ISCSI)
    tree.mount("/srv", "nfs4", "filer:/export", device="0:50")
    tree.loop("loop3", "7:3", "/srv/second.img")
    for name, where in (("sdb", f"{ISCSI}/block/sdb"), ("loop3", "virtual/block/loop3")):
        tree.link(f"/sys/fs/btrfs/0d4b-uuid/devices/{name}",
                  f"{tree.machine.root}/sys/devices/{where}")
    mount(tree, "0:52", "/dev/sdb", "btrfs")
    result = check_path(tree)
    assert not result.fit and "/srv/second.img" in result.reason


def test_btrfs_whose_device_is_gone_is_refused(tree: StorageTree) -> None:
    mount(tree, "0:52", "/dev/sdb", "btrfs")
    assert "its device /dev/sdb is gone" in check_path(tree).reason


@pytest.mark.parametrize("fstype, source", [("zfs", "tank/mail"),
                                            ("bcachefs", "/dev/sdb:/dev/sdc")])
def test_pool_is_accepted_with_unchecked_disks(tree: StorageTree, fstype: str,
                                               source: str) -> None:
    mount(tree, "0:52", source, fstype)
    result = check_path(tree)
    assert result.fit and result.chain == [f"{fstype} {source}"]
    assert "not checked" in result.warnings[0]


# --- names of devices -----------------------------------------------------------------------------

def test_devices_are_known_by_every_name_that_udev_gives_them(tree: StorageTree) -> None:
    tree.disk("sdb", "8:16", place=ISCSI)
    tree.partition("sdb", "sdb1", "8:17")
    tree.mapped("dm-0", "253:0", ["sdb1"], identity="LVM-a", label="vg-mail")
    tree.disk("cciss!c0d0", "104:0")
    tree.node("/dev/disk/by-uuid/1f3a", "../../sdb1")
    tree.node("/dev/mapper/vg-mail", "../dm-0")
    tree.node("/dev/vg/mail", "../mapper/vg-mail")
    tree.node("/dev/absolute", "/dev/sdb1")
    for name, number in (("/dev/sdb", "8:16"), ("/dev/sdb1", "8:17"), ("/dev/cciss/c0d0", "104:0"),
                         ("/dev/disk/by-uuid/1f3a", "8:17"), ("/dev/mapper/vg-mail", "253:0"),
                         ("/dev/vg/mail", "253:0"), ("/dev/absolute", "8:17"), ("/dev/sdc", ""),
                         ("/dev", ""), ("sdb", ""), ("", "")):
        assert disks.device_number(tree.machine, name) == number, name


def test_link_out_of_dev_is_not_followed(tree: StorageTree) -> None:
    """It may lead to a dead server."""
    tree.node("/dev/strange", "/net/filer/disk")
    tree.node("/net/filer/disk", "/dev/vda1")
    assert disks.device_number(tree.machine, "/dev/strange") == ""
    assert disks.device_number(tree.machine, "/net/filer/disk") == ""


def test_link_cycle_terminates(tree: StorageTree) -> None:
    tree.node("/dev/one", "two")
    tree.node("/dev/two", "one")
    assert disks.device_number(tree.machine, "/dev/one") == ""


def test_the_disks_of_this_machine_are_found() -> None:
    machine = Machine()
    table = mounts.mounts(machine)
    for mounted in table:
        if kind_of(mounted.fstype) is DISK:
            assert disks.follow(machine, table, mounted, EPHEMERAL.kinds).names
