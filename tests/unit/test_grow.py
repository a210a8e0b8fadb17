# SPDX-License-Identifier: GPL-2.0-or-later
"""The plan and the refusals of `mailha grow` for the sizes that the nodes report."""

from __future__ import annotations

import json

import drbd_records
import pytest
from cli_machine import call, node
from scripted_node import ScriptedNode
from test_shell_guards import Shell

from mailha.common import errors
from mailha.products.product import Volume
from mailha.site.hardware import disks
from mailha.tasks.grow import plan as grow
from mailha.tasks.grow.steps import WHILE_MOUNTED

M, G = 1 << 20, 1 << 30
MIRRORED, SHARED = Volume("/dev/drbd0", "/mail", ["/var/vmail"]), Volume("/dev/san", "/san", [])
VOLUME = "/dev/data/mailha"

STATUS = "drbdadm status mail"
CONNECTED = drbd_records.output("in sync", command=STATUS)
COPYING = drbd_records.output("syncing", command=STATUS)
ALONE = drbd_records.output("standby stopped", command=STATUS)


def row(name, kind, size, *parents):
    return {"name": name, "type": kind, "size": size, "children": parents}


def lsblk(device):
    return {f"--inverse {device['name']} ": json.dumps({"blockdevices": [device]})}


def mounted(place, size, kind="ext4"):
    return {f"--mountpoint {place}": f"/dev/source {kind}",
            "dumpe2fs": f"Block count:   {size // 4096}\nFree blocks: 7\nBlock size:    4096",
            "xfs_growfs -n": f"data     =      bsize=4096   blocks={size // 4096}, imaxpct=25"}


def below_drbd(name, *, volume=100 * G, free=0, disk=0, drbd=100 * G - 4 * M, segment="linear",
               state=CONNECTED, plain=None):
    """Return a node with DRBD on a logical volume. disk: the bytes by which its disk has grown."""
    backing = plain or row(VOLUME, "lvm", volume)
    return ScriptedNode(name, {
        "readlink -m /dev/drbd0": "/dev/drbd0", "sh-resources": "mail", "sh-minor mail": "0",
        "sh-ll-dev minor-0": backing["name"], "drbdadm status": state,
        "lvs ": f"{segment} data {4 * M} {free}", "pvs ": f"/dev/sdb {M} {volume + free}",
        **lsblk(backing), **lsblk(row("/dev/drbd0", "disk", drbd)),
        **lsblk(row("/dev/sdb", "disk", volume + free + disk + 4 * M)),
        **(mounted("/mail", 100 * G - 4 * M) if name == "alice" else {})})


def with_shared(name, device, kind="ext4"):
    return ScriptedNode(name, {**lsblk(device),
                               **(mounted("/san", 100 * G, kind) if name == "alice" else {})})


def multipath(size, *paths):
    return row("/dev/san", "mpath", size,
               *(row(f"/dev/sd{suffix}", "disk", path) for suffix, path in zip("cd", paths)))


def titles(alice, bob, size="", volumes=(MIRRORED,)):
    plan = grow.plan([bob, alice], volumes, grow.SizeRequest.parse(size) if size else None)
    return [f"{step.node.name}: {step.title}" for step in plan.steps]


def test_volumes_grow_equally_and_the_file_system_grows_last():
    assert titles(below_drbd("alice", free=80 * G), below_drbd("bob", disk=50 * G)) == [
        f"alice: extend {VOLUME} from 100 GiB to 150 GiB",
        "bob: extend the volume group data to all 150 GiB of /dev/sdb",
        f"bob: extend {VOLUME} from 100 GiB to 150 GiB",
        "alice: resize /dev/drbd0 on both nodes",
        "alice: grow the file system at /mail from 100 GiB to 150 GiB"]


@pytest.mark.parametrize("size", ["+20G", "120G", "120GiB", "+20480m"])
def test_a_second_call_does_not_add_the_size_again(size):
    assert titles(below_drbd("alice", volume=120 * G, free=G), below_drbd("bob", free=80 * G),
                  size)[0] == f"bob: extend {VOLUME} from 100 GiB to 120 GiB"


def test_current_size_needs_no_step():
    assert not titles(below_drbd("alice", free=G), below_drbd("bob", free=G), "100G")


def test_resumed_grow_continues_during_the_drbd_sync():
    nodes = [below_drbd(name, volume=120 * G, drbd=120 * G - 4 * M, state=COPYING)
             for name in ("alice", "bob")]
    assert titles(*nodes) == ["alice: grow the file system at /mail from 100 GiB to 120 GiB"]


@pytest.mark.parametrize("alice, bob, size, words", [
    ({}, {"free": 0}, "", "no room to grow; on bob, enlarge /dev/sdb .100 GiB., or add a disk to "
                          "the volume group data with vgextend; then run"),
    ({}, {"free": 10 * G}, "+20G", "can grow to 110 GiB, not to 120 GiB; on bob, enlarge"),
    ({}, {}, "50G", "never shrinks"),
    ({}, {}, "+1M", "too small"),
    ({"state": COPYING}, {}, "", f"no second copy .{drbd_records.percent_done(STATUS)} % copied"),
    ({"state": ALONE}, {}, "", "no second copy .not connected"),
    ({"segment": "thin"}, {}, "", "on alice, enlarge /dev/data/mailha .100 GiB: use lvextend"),
    ({}, {"plain": row("/dev/sdc1", "part", 100 * G, row("/dev/sdc", "disk", 200 * G))}, "",
     "on bob, enlarge /dev/sdc1 .100 GiB, a partition of /dev/sdc: use growpart")])
def test_refusal_has_a_remedy(alice, bob, size, words):
    with pytest.raises(errors.Failed, match=words):
        titles(below_drbd("alice", **{"free": 50 * G, **alice}),
               below_drbd("bob", **{"free": 50 * G, **bob}), size)


def test_plain_disks_are_rescanned_and_the_smaller_one_counts():
    alice, bob = (below_drbd(name, plain=row("/dev/sdc", "disk", size))
                  for name, size in (("alice", 300 * G), ("bob", 200 * G)))
    assert titles(alice, bob) == ["alice: resize /dev/drbd0 on both nodes",
                                  "alice: grow the file system at /mail from 100 GiB to 200 GiB"]
    assert "device/rescan" in alice.log and "device/rescan" in bob.log


def test_multipath_maps_grow_before_the_file_system():
    device = multipath(100 * G, 200 * G, 200 * G)
    assert titles(with_shared("alice", device), with_shared("bob", device), volumes=[SHARED]) == [
        "alice: resize the multipath map /dev/san to 200 GiB",
        "bob: resize the multipath map /dev/san to 200 GiB",
        "alice: grow the file system at /san from 100 GiB to 200 GiB"]


@pytest.mark.parametrize("on_alice, on_bob, kind, words", [
    (multipath(100 * G, 200 * G, 200 * G), multipath(100 * G, 200 * G, 100 * G), "ext4",
     "grow; on bob, enlarge /dev/san .100 GiB, on each of its paths /dev/sdc and /dev/sdd"),
    (row("/dev/san", "disk", 300 * G), row("/dev/san", "disk", 200 * G), "xfs", "grow; on bob"),
    (row("/dev/san", "disk", 200 * G), row("/dev/none", "disk", 0), "ext4",
     "does not exist on bob"),
    (row("/dev/san", "disk", 200 * G), row("/dev/san", "disk", 200 * G), "btrfs", "only ext4")])
def test_shared_disk_is_refused_unless_both_nodes_see_all_of_it(on_alice, on_bob, kind, words):
    with pytest.raises(errors.Failed, match=words):
        titles(with_shared("alice", on_alice, kind), with_shared("bob", on_bob), volumes=[SHARED])


def with_volume(name, volume, lun, used):
    """Return a node that sees a shared logical volume with this size. It fills its group."""
    device = {**multipath(volume + M, lun + M, lun + M), "name": "/dev/map"}
    host = with_shared(name, row("/dev/san", "lvm", volume, device))
    host.outputs.update({"lvs ": f"linear san {4 * M} 0", "pvs ": f"/dev/map {M} {used}",
                         **lsblk(device)})
    return host


def test_shared_volume_grows_on_the_standby_before_the_file_system():
    nodes = [with_volume(name, 100 * G, 200 * G, 100 * G) for name in ("alice", "bob")]
    assert titles(*nodes, volumes=[SHARED]) == [
        "alice: resize the multipath map /dev/map to 200 GiB",
        "bob: resize the multipath map /dev/map to 200 GiB",
        "alice: extend the volume group san to all 200 GiB of /dev/map",
        "alice: extend /dev/san from 100 GiB to 200 GiB",
        "bob: read the new size of /dev/san",
        "alice: grow the file system at /san from 100 GiB to 200 GiB"]


@pytest.mark.parametrize("size, rest", [
    (100 * G, []), (200 * G, ["alice: grow the file system at /san from 100 GiB to 200 GiB"])])
def test_standby_gets_the_size_of_a_volume_that_was_extended_before(size, rest):
    alice, bob = with_volume("alice", size, size, size), with_volume("bob", size // 2, size, size)
    assert titles(alice, bob, volumes=[SHARED])[1:] == ["bob: read the new size of /dev/san", *rest]


def test_shared_volume_does_not_grow_beyond_the_lun_of_the_standby():
    alice = with_volume("alice", 100 * G, 200 * G, 100 * G)
    bob = with_volume("bob", 100 * G, 100 * G, 100 * G)
    with pytest.raises(errors.Failed, match="on bob, enlarge /dev/map"):
        titles(alice, bob, volumes=[SHARED])
    bob.outputs["test -b"] = errors.Failed("no such device")
    with pytest.raises(errors.Failed, match="not active on bob.*lvextend --resizefs"):
        titles(alice, bob, volumes=[SHARED])


def test_file_system_is_resized_only_while_it_is_mounted(tmp_path):
    sh = Shell(tmp_path)
    assert sh.run(WHILE_MOUNTED, sh.top, "act") == 1 and not sh.calls
    assert sh.run(WHILE_MOUNTED, "missing", "act") != 0 and not sh.calls
    assert sh.run(WHILE_MOUNTED, "/proc", "pwd") == 0 and sh.out == "/proc\n"


def test_multipath_map_that_did_not_grow_stops_the_task():
    alice = with_shared("alice", multipath(200 * G, 200 * G))
    bob = with_shared("bob", multipath(100 * G, 200 * G))
    resize_map, file_system = grow.plan([alice, bob], [SHARED], None).steps
    with pytest.raises(errors.Failed, match="multipathd on bob did not resize"):
        resize_map.apply()
    with pytest.raises(errors.Failed, match="but 100 GiB on bob"):
        file_system.apply()
    assert "resize2fs" not in alice.log


def test_disk_without_room_does_not_block_another_disk():
    nodes = [below_drbd(name, free=G) for name in ("alice", "bob")]
    for host in nodes:
        host.outputs = {**with_shared(host.name, row("/dev/san", "disk", 100 * G)).outputs,
                        **host.outputs}
    plan = grow.plan(nodes, [SHARED, MIRRORED], None)
    assert "at /mail" in plan.steps[-1].title
    assert "/san is 100 GiB, and has no room" in plan.remarks[0]


def test_two_disks_in_one_volume_group_need_a_size():
    with pytest.raises(errors.Failed, match="several mail disks are in the volume group data"):
        titles(below_drbd("alice", free=G), below_drbd("bob", free=G), volumes=[MIRRORED] * 2)


def test_disk_is_selected_by_any_directory_on_it():
    both, size = [SHARED, MIRRORED], grow.SizeRequest.parse("+1G")
    for directory in ("/mail", "/mail/", "/var/vmail/town.example"):
        assert grow.choose(both, directory, size) == [MIRRORED]
    with pytest.raises(errors.Failed, match="the site has /san and /mail"):
        grow.choose(both, "/mailbox", None)
    with pytest.raises(errors.Failed, match="specify the directory of one"):
        grow.choose(both, "", size)


@pytest.mark.parametrize("device, path", [
    ("-U 12-ab", "/dev/disk/by-uuid/12-ab"), ("LABEL=mail", "/dev/disk/by-label/mail"),
    ("/dev/sdb1", "/dev/sdb1")])
def test_disk_can_be_given_by_label_or_uuid(device, path):
    assert disks.path_of(device) == path


@pytest.mark.usefixtures("as_root")
@pytest.mark.parametrize("words", [["50"], ["vmail"], ["+5G", "6G"], ["/a", "/b"], [""]])
def test_invalid_size_is_a_usage_error(words):
    assert call(node(), "grow", *words).code == 2
