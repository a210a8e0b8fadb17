# SPDX-License-Identifier: GPL-2.0-or-later
"""Finding the mount of a path in the kernel's mount table."""

from __future__ import annotations

import os
from typing import Any, List, Tuple

import pytest
from fake_machine import FakeMachine
from hypothesis import given
from hypothesis import strategies as st

from mailha.common import errors
from mailha.node import mounts as node_mounts
from mailha.node.machine import Machine

REAL = b"""\
21 26 0:19 / /sys rw,nosuid,nodev,noexec,relatime shared:7 - sysfs sysfs rw
22 26 0:20 / /proc rw,nosuid,nodev,noexec,relatime shared:12 - proc proc rw
26 1 254:1 / / rw,relatime shared:1 - ext4 /dev/vda1 rw,errors=remount-ro
30 26 0:25 / /run rw,nosuid,nodev shared:5 - tmpfs tmpfs rw,size=401044k,mode=755
90 26 254:17 / /srv rw,noatime shared:50 - xfs /dev/vdb1 rw,attr2
91 90 0:60 /low /srv/mail\\040store rw,relatime shared:51 - nfs4 filer:/export/low rw,vers=4.2
92 26 0:61 / /mnt/image rw,relatime - squashfs /dev/loop0 ro,errors=continue
93 26 0:62 / /mnt/empty rw shared:1 master:2 propagate_from:3 unbindable - tmpfs  rw
"""


def machine_with(table: bytes = REAL) -> Any:
    """Return a machine with that table of mounts."""
    machine = FakeMachine()
    machine.files.put(node_mounts.TABLE, table)
    return machine


def line(identifier: int, parent: int, point: str, fstype: str = "ext4", root: str = "/") -> bytes:
    """Return one line of the table."""
    return f"{identifier} {parent} 8:{identifier} {root} {point} rw - {fstype} src rw\n".encode()


@pytest.mark.parametrize("path, fstype", [
    ("/", "ext4"), ("/etc/kopano", "ext4"), ("/srv", "xfs"), ("/srv/", "xfs"), ("/srvx", "ext4"),
    ("//srv//data/.", "xfs"), ("/srv/mail store/a/b", "nfs4"), ("/srv/mail", "xfs"),
    ("/run/mailha", "tmpfs"), ("/mnt/empty/x", "tmpfs")])
def test_a_path_is_on_the_nearest_mount_above_it(path: str, fstype: str) -> None:
    assert node_mounts.mount_of(machine_with(), path).fstype == fstype


@pytest.mark.parametrize("path, answer", [
    ("/", True), ("/srv", True), ("/srv/", True), ("/srv/mail store", True), ("/srv/mail", False),
    ("/srv/mail store/x", False), ("/var", False)])
def test_is_mountpoint(path: str,
                       answer: bool) -> None:
    assert node_mounts.is_mountpoint(machine_with(), path) is answer


def test_every_field_is_read() -> None:
    mount = node_mounts.mount_of(machine_with(), "/srv/mail store")
    assert (mount.identifier, mount.parent, mount.device, mount.root) == (91, 90, "0:60", "/low")
    assert (mount.source, mount.super_options) == ("filer:/export/low", "rw,vers=4.2")
    assert node_mounts.mount_of(machine_with(), "/mnt/empty").source == ""


def test_topmost_of_stacked_mounts_is_visible() -> None:
    table = line(1, 0, "/") + b"".join(line(number, number - 1, "/a", f"fs{number}")
                                       for number in range(2, 6))
    for shuffled in (table, b"\n".join(reversed(table.split(b"\n"))) + b"\n"):
        assert node_mounts.mount_of(machine_with(shuffled), "/a/x").fstype == "fs5"


def test_a_mount_over_the_root_itself_is_followed() -> None:
    table = line(1, 1, "/", "rootfs") + line(2, 1, "/", "ext4") + line(3, 2, "/a", "xfs")
    assert node_mounts.mount_of(machine_with(table), "/a").fstype == "xfs"
    assert node_mounts.mount_of(machine_with(table), "/").fstype == "ext4"


def test_deleted_mount_point_is_recognized() -> None:
    table = line(1, 0, "/") + line(2, 1, "/a//deleted", "xfs")
    table += line(3, 1, "/b", "xfs", "/x//deleted")
    assert node_mounts.mount_of(machine_with(table), "/a").fstype == "ext4"
    assert node_mounts.mount_of(machine_with(table), "/b").deleted
    assert not node_mounts.mount_of(machine_with(table), "/a").deleted


def test_below_a_path_only_the_visible_mounts_count() -> None:
    table = node_mounts.MountTable(line(1, 0, "/") + line(2, 1, "/a", "outer")
                                   + line(3, 2, "/a/b", "hidden") + line(4, 2, "/a", "top")
                                   + line(5, 4, "/a/c") + line(6, 5, "/a/c/d")
                                   + line(7, 1, "/ab"))
    assert [mount.identifier for mount in table.below("/a")] == [5, 6]
    assert [mount.identifier for mount in table.below("/")] == [4, 5, 6, 7]


def test_chain_lists_every_mount_along_a_path() -> None:
    table = node_mounts.MountTable(line(1, 0, "/") + line(2, 1, "/a", "autofs")
                                   + line(3, 2, "/a", "nfs4") + line(4, 3, "/a/b", "ext4"))
    assert [mount.fstype for mount in table.chain("/a/b/c")] == ["ext4", "autofs", "nfs4", "ext4"]
    assert [mount.fstype for mount in table.along("/a/b/c")] == ["ext4", "nfs4", "ext4"]
    assert [mount.identifier for mount in table.chain("/")] == [1]
    assert [mount.fstype for mount in table.at("/a")] == ["autofs", "nfs4"]
    assert table.at("/b") == []


def test_source_is_not_mistaken_for_a_mount_point() -> None:
    table = node_mounts.MountTable(line(1, 0, "/") + b"2 1 0:9 /a /b rw - overlay /a rw\n"
                                   + b"3 2 0:9 /a /b/c rw - /a /a rw\n")
    assert table.at("/a") == [] and table.find("/a/x").identifier == 1
    assert [mount.mount_point for mount in table.below("/a")] == []
    assert [mount.mount_point for mount in table.below("/b")] == ["/b/c"]


def test_unrelated_damaged_line_is_ignored() -> None:
    table = node_mounts.MountTable(line(1, 0, "/") + b"7 garbage\n" + line(2, 1, "/a"))
    assert table.find("/a/b").identifier == 2
    with pytest.raises(node_mounts.MountTableDamaged):
        list(table)


def test_another_process_has_its_own_table() -> None:
    machine = machine_with()
    machine.files.put("/proc/7/mountinfo", line(1, 0, "/", "btrfs"))
    assert node_mounts.mounts(machine, "7").find("/srv").fstype == "btrfs"
    assert node_mounts.mounts(machine).find("/srv").fstype == "xfs"


@pytest.mark.parametrize("path", ["", "srv", "./srv", "/srv/../etc", "/..", "/a\0b"])
def test_relative_or_invalid_path_is_refused(path: str) -> None:
    with pytest.raises(errors.Failed):
        node_mounts.mount_of(machine_with(), path)


@pytest.mark.parametrize("table", [
    b"garbage\n", b"1 0 8:1 / / rw ext4 src rw\n", b"x 0 8:1 / / rw - ext4 src rw\n",
    b"1 0 8:1 / / rw - ext4\n", b"1 0 8:1 / /a rw - ext4 src rw\n", b""])
def test_damaged_table_is_reported(table: bytes) -> None:
    with pytest.raises(node_mounts.MountTableDamaged) as caught:
        node_mounts.mount_of(machine_with(table), "/a")
    assert "mountinfo" in str(caught.value)


def test_missing_table_is_reported() -> None:
    machine = machine_with()
    machine.files.remove(node_mounts.TABLE)
    with pytest.raises(node_mounts.MountTableDamaged):
        node_mounts.mounts(machine)


def test_the_table_of_this_machine_is_understood() -> None:
    machine = Machine()
    assert node_mounts.is_mountpoint(machine, "/")
    assert node_mounts.mount_of(machine, "/proc/self").fstype == "proc"


def escaped(text: bytes) -> bytes:
    """Escape a path as the kernel does."""
    for character in b"\\ \t\n":
        text = text.replace(bytes((character,)), b"\\%03o" % character)
    return text


PARTS = st.binary(min_size=1, max_size=12).filter(
    lambda part: b"/" not in part and b"\0" not in part and part not in (b".", b".."))


@given(st.lists(PARTS, min_size=1, max_size=4))
def test_any_path_survives_the_kernels_escapes(parts: List[bytes]) -> None:
    point = b"/" + b"/".join(parts)
    table = line(1, 0, "/")
    table += b"2 1 8:2 / " + escaped(point) + b" rw - xfs " + escaped(point) + b" rw\n"
    mounts = node_mounts.MountTable(table)
    [_, mount] = mounts
    assert os.fsencode(mount.mount_point) == point
    assert mounts.find(os.fsdecode(point)).identifier == 2


@given(st.binary(max_size=200))
def test_random_bytes_raise_only_mount_table_damaged(table: bytes) -> None:
    try:
        node_mounts.MountTable(table).find("/srv")
    except node_mounts.MountTableDamaged as error:
        assert str(error)


@given(st.lists(st.tuples(st.sampled_from("mu"), st.sampled_from(["/a", "/a/b", "/a/b/c", "/d"])),
                max_size=12))
def test_the_walk_agrees_with_a_simulated_kernel(actions: List[Tuple[str, str]]) -> None:
    """Mount and unmount at random. The simulation tracks paths; the table has only mount IDs."""
    next_id = 2
    mounted = {1: (0, "/")}

    def visible(path: str) -> int:
        current, prefix = 1, ""
        for part in path.split("/")[1:]:
            prefix += "/" + part
            while True:
                child = [number for number, place in mounted.items() if place == (current, prefix)]
                if not child:
                    break
                [current] = child
        return current

    for action, path in actions:
        here = visible(path)
        if action == "m":
            mounted[next_id] = (here, path)
            next_id += 1
        elif mounted[here][1] == path and here not in [parent for parent, _ in mounted.values()]:
            del mounted[here]
    table = node_mounts.MountTable(b"".join(line(number, parent, point)
                                            for number, (parent, point) in mounted.items()))
    for path in ("/", "/a", "/a/b", "/a/b/c", "/a/b/c/x", "/d"):
        expected = visible(path) if path != "/" else 1
        assert table.find(path).identifier == expected
