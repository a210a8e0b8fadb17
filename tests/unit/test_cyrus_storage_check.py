# SPDX-License-Identifier: GPL-2.0-or-later
"""The storage check rejects every kind of path on which mail could be lost."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any, Callable, List

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from storage_tree import NoChildren, StorageTree, check_path

from mailha.common import errors
from mailha.node import mounts as node_mounts
from mailha.node import paths as node_paths
from mailha.products.cyrus.storage_check import Survey
from mailha.products.cyrus.storage_rules import ANY_LASTING, BLOCK, EPHEMERAL, StorageRule

SPOOL = "/var/spool/cyrus"
LIB = Path(__file__).resolve().parents[2] / "lib"


@pytest.fixture
def tree(tmp_path: Path) -> StorageTree:
    """Return a machine with a spare iSCSI disk, sdb."""
    tree = StorageTree(tmp_path)
    tree.disk("sdb", "8:16", place="platform/host3/session1/target3:0:0/3:0:0:1")
    tree.partition("sdb", "sdb1", "8:17")
    return tree


@pytest.fixture
def mounted(tree: StorageTree) -> StorageTree:
    """Return a healthy machine: sdb1 is mounted as the spool."""
    tree.mount(SPOOL, "ext4", "/dev/sdb1", device="8:17")
    return tree


def nfs(tree: StorageTree, point: str, options: str = "rw,vers=4.2,hard", **more: Any) -> None:
    """Mount NFS."""
    tree.mount(point, "nfs4", "filer:/export", device="0:50", super_options=options, **more)


# --- suitable paths -------------------------------------------------------------------------------

@pytest.mark.parametrize("path", [SPOOL, SPOOL + "/data/p1"])
def test_disk_mounted_for_the_mail_is_suitable(mounted: StorageTree, path: str) -> None:
    verdict = check_path(mounted, path)
    assert verdict.fit and not verdict.reason and not verdict.remedy and not verdict.warnings
    assert (verdict.mount_point, verdict.type, verdict.source) == (SPOOL, "ext4", "/dev/sdb1")
    assert verdict.chain == ["sdb1", "sdb (iSCSI)"]
    assert verdict.path == verdict.real == path


def test_bind_mount_of_a_disk_is_suitable(tree: StorageTree) -> None:
    tree.mount("/mnt/shared", "xfs", "/dev/sdb1", device="8:17")
    tree.mount(SPOOL, "xfs", "/dev/sdb1", device="8:17", root="/cyrus")
    assert check_path(tree).fit


@pytest.mark.parametrize("path", ["relative", "/var/../etc", "", "/a\0b"])
def test_invalid_path_raises_an_error(mounted: StorageTree, path: str) -> None:
    with pytest.raises(errors.Failed):
        check_path(mounted, path)


# --- network file systems, direct or indirect -----------------------------------------------------

@pytest.mark.parametrize("fstype", ["nfs", "nfs4", "cifs", "smb3", "9p", "afs", "coda", "ceph",
                                    "lustre", "glusterfs", "gpfs", "beegfs", "newfangledfs"])
def test_network_file_system_is_refused(tree: StorageTree, fstype: str) -> None:
    tree.mount(SPOOL, fstype, "filer:/export", device="0:50")
    verdict = check_path(tree)
    assert not verdict.fit and verdict.remedy
    for words in (f"'{SPOOL}' is on {fstype} 'filer:/export', mounted at '{SPOOL}'",
                  "it must be on a block device"):
        assert words in verdict.reason


@pytest.mark.parametrize("fstype", ["fuse", "fuse.nfs", "fuse.sshfs", "fuse.glusterfs",
                                    "fuse.mergerfs", "fuse.ext4", "fuseblk"])
def test_fuse_is_refused_under_any_name(tree: StorageTree, fstype: str) -> None:
    tree.mount(SPOOL, fstype, "/dev/sdb1", device="0:50")
    verdict = check_path(tree)
    assert not verdict.fit and f"on {fstype}" in verdict.reason and "FUSE" in verdict.reason


def test_one_partition_on_nfs_below_a_good_spool_is_found(mounted: StorageTree) -> None:
    nfs(mounted, SPOOL + "/data/p2")
    verdict = check_path(mounted)
    assert not verdict.fit and verdict.type == "ext4"
    assert f"contains nfs4 'filer:/export', mounted at '{SPOOL}/data/p2'" in verdict.reason


def test_mount_with_the_same_prefix_is_ignored(mounted: StorageTree) -> None:
    nfs(mounted, SPOOL + "-old")
    assert check_path(mounted).fit


def test_shadowed_mounts_are_ignored(tree: StorageTree) -> None:
    """findmnt -T wrongly reports "ext4" for /a/b, although that mount is hidden."""
    tree.mount("/a", "ext4", "/dev/sdb1", device="8:17")
    tree.mount("/a/b", "ext4", "/dev/sdb1", device="8:17")
    nfs(tree, "/a")
    for path in ("/a", "/a/b"):
        verdict = check_path(tree, path)
        assert not verdict.fit and verdict.type == "nfs4" and verdict.mount_point == "/a"


def test_disk_mounted_over_nfs_is_suitable(tree: StorageTree) -> None:
    nfs(tree, SPOOL)
    tree.mount(SPOOL, "ext4", "/dev/sdb1", device="8:17")
    assert check_path(tree).fit


def test_automount_point_is_refused(tree: StorageTree) -> None:
    tree.mount(SPOOL, "autofs", "systemd-1", device="0:40")
    verdict = check_path(tree)
    assert not verdict.fit and "automount point" in verdict.reason \
        and "automounter" in verdict.remedy


def test_disk_over_an_automount_point_is_refused(tree: StorageTree) -> None:
    tree.mount(SPOOL, "autofs", "systemd-1", device="0:40")
    tree.mount(SPOOL, "ext4", "/dev/sdb1", device="8:17")
    verdict = check_path(tree)
    assert not verdict.fit and verdict.mild and "automount point" in verdict.reason


def test_disk_that_the_cluster_mounts_below_an_automounted_one_is_suitable(
        tree: StorageTree) -> None:
    """The upper disk is busy, so it never expires."""
    tree.mount("/srv", "autofs", "systemd-1", device="0:40")
    tree.mount("/srv", "ext4", "/dev/vda1", device="254:1")
    tree.mount("/srv/mail", "ext4", "/dev/sdb1", device="8:17")
    assert check_path(tree, "/srv/mail").fit


def test_disk_mounted_below_nfs_is_a_warning(tree: StorageTree) -> None:
    nfs(tree, SPOOL)
    tree.mount(SPOOL + "/meta", "ext4", "/dev/sdb1", device="8:17")
    verdict = check_path(tree, SPOOL + "/meta/p1")
    assert verdict.fit \
        and f"passes through nfs4 'filer:/export' at '{SPOOL}'" in verdict.warnings[0]


def test_overlay_is_refused_for_persistent_data(mounted: StorageTree) -> None:
    mounted.mount(SPOOL, "overlay", "overlay", device="0:60",
                  super_options="rw,lowerdir=/low,upperdir=/up,workdir=/work")
    assert "overlay file system" in check_path(mounted).reason


# --- not mounted, wrong, gone ---------------------------------------------------------------------

@pytest.mark.parametrize("at", ["/", "/var", "/var/lib", "/var/spool"])
def test_directory_without_a_mount_is_refused(tree: StorageTree, at: str) -> None:
    if at != "/":
        tree.disk("vdb", "254:16")
        tree.mount(at, "ext4", "/dev/vdb", device="254:16")
    verdict = check_path(tree, "/var/lib/cyrus" if at == "/var/lib" else SPOOL)
    assert not verdict.fit and "system disk" in verdict.reason and "not mounted" in verdict.reason
    assert verdict.reason.endswith("it must be on a separate mount")
    assert "Filesystem" in verdict.remedy


def test_subvolume_of_the_system_disk_is_refused(tree: StorageTree) -> None:
    """On SUSE, /srv is a separate mount of the same btrfs as /."""
    tree.mount("/", "btrfs", "/dev/sdb1", device="0:30", root="/@")
    tree.mount("/srv", "btrfs", "/dev/sdb1", device="0:30", root="/@/srv")
    assert "system disk" in check_path(tree, "/srv/cyrus").reason


def test_ephemeral_data_may_be_on_the_system_disk(tree: StorageTree) -> None:
    tree.directory("/run/cyrus/lock")
    assert check_path(tree, "/run/cyrus/lock", rule=EPHEMERAL).fit


@pytest.mark.parametrize("device", [
    "/dev/sdb1", "/dev/disk/by-uuid/1f3a", "UUID=1f3a", "LABEL=cyrus spool/1", "PARTUUID=9-01",
    "PARTLABEL=Boîte (mail)"])
def test_expected_device_matches_by_any_name(mounted: StorageTree, device: str) -> None:
    mounted.node("/dev/disk/by-uuid/1f3a", "../../sdb1")
    mounted.node("/dev/disk/by-label/cyrus\\x20spool\\x2f1", "../../sdb1")
    mounted.node("/dev/disk/by-partlabel/Boîte\\x20\\x28mail\\x29", "../../sdb1")
    mounted.node("/dev/disk/by-partuuid/9-01", "../../sdb1")
    assert check_path(mounted, device=device).fit


@pytest.mark.parametrize("device, words", [
    ("/dev/vda1", "/dev/vda1 (which is 254:1)"), ("/dev/sdb", "/dev/sdb (which is 8:16)"),
    ("UUID=ffff", "UUID=ffff (which this node does not have)"), ("filer:/export", "filer:/export"),
    ("/dev/sdc1", "/dev/sdc1 (which this node does not have)")])
def test_unexpected_device_is_refused(mounted: StorageTree, device: str, words: str) -> None:
    verdict = check_path(mounted, device=device)
    assert not verdict.fit and f"the expected device is {words}" in verdict.reason


def test_btrfs_matches_by_any_of_its_disks(tree: StorageTree) -> None:
    for name in ("sdb", "sdb1"):
        device_path = os.path.realpath(tree.root / "sys/class/block" / name)
        tree.link(f"/sys/fs/btrfs/0d4b/devices/{name}", device_path)
    tree.mount(SPOOL, "btrfs", "/dev/sdb", device="0:52")
    assert check_path(tree, device="/dev/sdb1").fit
    assert not check_path(tree, device="/dev/vda1").fit


def test_nfs_export_matches_by_name(tree: StorageTree) -> None:
    nfs(tree, SPOOL)
    assert check_path(tree, rule=ANY_LASTING, device="filer:/export").fit
    assert not check_path(tree, rule=ANY_LASTING, device="filer:/other").fit


@pytest.mark.parametrize("options, super_options", [
    ("ro,relatime", "rw"), ("rw,relatime", "ro"), ("rw", "ro,errors=remount-ro"),
    ("ro", "ro")])
def test_read_only_in_either_field_is_refused(
        tree: StorageTree, options: str, super_options: str) -> None:
    tree.mount(SPOOL, "ext4", "/dev/sdb1", device="8:17", options=options,
               super_options=super_options)
    assert "it is read-only; it must be writable" in check_path(tree).reason


@pytest.mark.parametrize("option", ["emergency_ro", "shutdown"])
def test_file_system_that_has_shut_down_is_refused(tree: StorageTree, option: str) -> None:
    tree.mount(SPOOL, "ext4", "/dev/sdb1", device="8:17", super_options=f"rw,{option}")
    assert option in check_path(tree).reason


@pytest.mark.parametrize("fstype", ["squashfs", "erofs", "iso9660"])
def test_image_is_refused_even_if_mounted_writable(tree: StorageTree, fstype: str) -> None:
    tree.mount(SPOOL, fstype, "/dev/loop0", device="7:0", super_options="ro,errors=continue")
    assert "image" in check_path(tree).reason


def test_removed_directory_that_is_still_mounted_is_refused(tree: StorageTree) -> None:
    tree.mount(SPOOL, "ext4", "/dev/sdb1", device="8:17", root="/cyrus//deleted")
    assert "has been removed" in check_path(tree).reason


def test_removed_mount_point_does_not_count(tree: StorageTree) -> None:
    tree.mount(SPOOL + "//deleted", "ext4", "/dev/sdb1", device="8:17")
    assert "system disk" in check_path(tree).reason


@pytest.mark.parametrize("fstype", ["tmpfs", "ramfs", "devtmpfs"])
def test_memory_is_refused_for_mail_and_allowed_for_locks(tree: StorageTree, fstype: str) -> None:
    tree.mount(SPOOL, fstype, "tmpfs", device="0:50")
    assert "lost on a power failure" in check_path(tree).reason
    assert not check_path(tree, rule=ANY_LASTING).fit
    assert check_path(tree, rule=EPHEMERAL).fit


# --- mounts below the path ------------------------------------------------------------------------

def test_mount_with_its_own_rule_is_exempt(mounted: StorageTree) -> None:
    mounted.mount(SPOOL + "/proc", "tmpfs", "tmpfs", device="0:51")
    assert not check_path(mounted).fit
    assert check_path(mounted, apart=[SPOOL + "/proc"]).fit
    assert check_path(mounted, apart=[SPOOL + "/proc/"]).fit
    assert not check_path(mounted, apart=[SPOOL + "/pro"]).fit
    assert not check_path(mounted, apart=[SPOOL + "/proc/deeper"]).fit


def test_exemption_applies_behind_a_symlink(tree: StorageTree) -> None:
    tree.mount("/srv/mail", "ext4", "/dev/sdb1", device="8:17")
    tree.mount("/srv/mail/proc", "tmpfs", "tmpfs", device="0:51")
    tree.link(SPOOL, "/srv/mail")
    verdict = check_path(tree, apart=[SPOOL + "/proc"])
    assert verdict.fit and verdict.real == "/srv/mail"


@pytest.mark.parametrize("more", [
    {"super_options": "ro"}, {"root": "/x//deleted"}, {"device": "8:99"}])
def test_mounts_below_must_follow_the_rule(mounted: StorageTree, more: Any) -> None:
    mounted.mount(SPOOL + "/p2", "xfs", "/dev/sdb", **{"device": "8:16"})
    assert check_path(mounted).fit
    mounted.mount(SPOOL + "/p2", "xfs", "/dev/sdb", **{"device": "8:16", **more})
    verdict = check_path(mounted)
    assert not verdict.fit and "contains xfs" in verdict.reason


def test_read_only_mount_below_the_mail_is_a_warning(mounted: StorageTree) -> None:
    """For example, a snapshot that is mounted to restore a mailbox."""
    mounted.mount(SPOOL + "/old", "xfs", "/dev/sdb", device="8:16", options="ro")
    verdict = check_path(mounted)
    assert verdict.fit and verdict.warnings == [
        f"'{SPOOL}/old' is mounted read-only: no mail can be stored there"]


def test_system_disk_bound_below_the_path_is_refused(mounted: StorageTree) -> None:
    """A directory may be bound there for more space, but it does not move to the other node."""
    mounted.mount(SPOOL + "/p2", "ext4", "/dev/vda1", device="254:1", root="/room")
    assert "contains ext4 '/dev/vda1'" in check_path(mounted).reason
    assert "system disk" in check_path(mounted).reason


# --- NFS where it is allowed ----------------------------------------------------------------------

def test_allowed_nfs_is_a_warning(tree: StorageTree) -> None:
    nfs(tree, SPOOL)
    verdict = check_path(tree, SPOOL + "/data/p1", rule=ANY_LASTING)
    assert verdict.fit and verdict.real == SPOOL + "/data/p1"
    assert verdict.warnings == [
        f"'{SPOOL}/data/p1' is on NFS ('filer:/export'): the rule allows it, "
        "but Cyrus advises against it"]


@pytest.mark.parametrize("point", [SPOOL, SPOOL + "/user"])
@pytest.mark.parametrize("option", ["soft", "softerr"])
def test_nfs_that_gives_up_writes_is_refused(tree: StorageTree, point: str, option: str) -> None:
    nfs(tree, SPOOL)
    nfs(tree, point, f"rw,vers=3,{option}")
    verdict = check_path(tree, rule=ANY_LASTING)
    assert not verdict.fit and f"'{option}'" in verdict.reason and "'hard'" in verdict.remedy


@pytest.mark.parametrize("option", ["nolock", "local_lock=all", "local_lock=posix",
                                    "local_lock=flock"])
def test_nfs_without_shared_locks_is_a_warning(tree: StorageTree, option: str) -> None:
    nfs(tree, SPOOL, f"rw,vers=3,{option}")
    verdict = check_path(tree, rule=ANY_LASTING)
    assert verdict.fit and any(f"'{option}'" in warning for warning in verdict.warnings)


# --- symbolic links, and mounts that may hang -----------------------------------------------------

def test_link_to_a_good_disk_is_followed(tree: StorageTree) -> None:
    tree.mount("/srv/mail", "ext4", "/dev/sdb1", device="8:17")
    tree.link(SPOOL, "../../srv/mail/cyrus")
    tree.directory("/srv/mail/cyrus")
    verdict = check_path(tree)
    assert verdict.fit and verdict.path == SPOOL and verdict.real == "/srv/mail/cyrus"


def test_symlink_to_the_system_disk_is_refused_with_its_target(tree: StorageTree) -> None:
    tree.link(SPOOL, "/srv/mail")
    assert f"'{SPOOL}' (resolves to '/srv/mail') is on ext4" in check_path(tree).reason


def test_link_inside_the_good_disk_to_nfs_is_found(mounted: StorageTree) -> None:
    nfs(mounted, "/net")
    mounted.link(SPOOL + "/data", "/net/data")
    verdict = check_path(mounted, SPOOL + "/data/p1")
    assert not verdict.fit and verdict.real == "/net/data/p1" and verdict.type == "nfs4"
    assert check_path(mounted, SPOOL + "/data/p1", rule=ANY_LASTING).fit


def test_symlink_loop_is_refused_with_a_reason(tree: StorageTree) -> None:
    tree.link(SPOOL, "/var/spool/other")
    tree.link("/var/spool/other", SPOOL)
    verdict = check_path(tree)
    assert not verdict.fit and "leads nowhere" in verdict.reason and "namei" in verdict.remedy
    assert "symbolic links" in verdict.reason and BLOCK.words in verdict.reason


@pytest.mark.parametrize("rest", ["x" * 300, "x/" * 3000], ids=["name", "path"])
@pytest.mark.parametrize("place", ["/var/lib", SPOOL])
def test_path_that_is_too_long_is_refused(mounted: StorageTree, place: str, rest: str) -> None:
    mounted.directory(place)
    verdict = check_path(mounted, f"{place}/{rest}")
    assert not verdict.fit and "is too long" in verdict.reason and verdict.remedy


def record_child_accesses(monkeypatch: pytest.MonkeyPatch, dead: str = "") -> List[str]:
    """Return a list that records the paths accessed in children. Paths below dead time out."""
    real, accessed = node_paths.access_in_child, []

    def touch(machine: Any, path: str, work: Callable[[], bytes], timeout: float) -> bytes:
        accessed.append(path)
        if dead and path.startswith(dead):
            raise node_paths.DiskTimedOut(f"'{path}' did not respond")
        return real(machine, path, work, timeout)

    monkeypatch.setattr(node_paths, "access_in_child", touch)
    return accessed


def test_many_paths_share_one_child_for_each_disk(
        mounted: StorageTree, monkeypatch: pytest.MonkeyPatch) -> None:
    """BlueMind has thousands of partitions."""
    mounted.mount("/srv/two", "ext4", "/dev/vda1", device="254:1")
    mounted.link(SPOOL + "/data/away", "/srv/two/x")
    children = record_child_accesses(monkeypatch)
    survey = Survey(mounted.machine)
    paths = [f"{place}/{number}" for number in range(50)
             for place in (SPOOL + "/data", "/srv/two", SPOOL + "/data/away")]
    survey.follow(paths)
    assert [survey.real(path) for path in paths] == [
        path.replace(SPOOL + "/data/away", "/srv/two/x") for path in paths]
    assert children == [paths[0], paths[1]]


def test_dead_disk_is_waited_for_once_and_spares_other_disks(
        mounted: StorageTree, monkeypatch: pytest.MonkeyPatch) -> None:
    mounted.mount("/srv/two", "ext4", "/dev/vda1", device="254:1")
    children = record_child_accesses(monkeypatch, dead=SPOOL)
    survey = Survey(mounted.machine)
    survey.follow([SPOOL + "/a", "/srv/two/a", SPOOL + "/b"])
    assert survey.real("/srv/two/a") == "/srv/two/a"
    for path in (SPOOL + "/a", SPOOL + "/b"):
        with pytest.raises(node_paths.DiskTimedOut):
            survey.real(path)
    assert children == [SPOOL + "/a", "/srv/two/a"]


def record_accesses(tree: StorageTree, monkeypatch: pytest.MonkeyPatch) -> List[str]:
    """Return a list that records every path of the machine that this process accesses."""
    paths: List[str] = []
    prefix = tree.machine.root

    def wrap(function: Callable[..., Any]) -> Callable[..., Any]:
        def wrapper(path: Any, *arguments: Any, **more: Any) -> Any:
            text = os.fsdecode(path) if isinstance(path, (str, bytes, os.PathLike)) else ""
            if text.startswith(prefix):
                paths.append(text[len(prefix):] or "/")
            return function(path, *arguments, **more)
        return wrapper

    for name in ("open", "stat", "lstat", "readlink", "listdir", "scandir", "access", "statvfs"):
        monkeypatch.setattr(os, name, wrap(getattr(os, name)))
    return paths


@pytest.mark.parametrize("fstype", ["nfs4", "fuse.sshfs", "autofs", "newfangledfs"])
@pytest.mark.parametrize("rule", [BLOCK, ANY_LASTING, EPHEMERAL])
def test_mount_that_may_hang_is_never_accessed(
        tree: StorageTree, monkeypatch: pytest.MonkeyPatch, fstype: str, rule: StorageRule) -> None:
    tree.mount("/net", fstype, "filer:/export", device="0:50")
    tree.mount("/net/disk", "ext4", "/dev/sdb1", device="8:17")
    tree.mount(SPOOL + "/data", fstype, "filer:/export", device="0:50")
    tree.link("/var/spool/link", "/net/far/away")
    paths = record_accesses(tree, monkeypatch)
    for path in ("/net", "/net/mail", "/net/disk", "/net/disk/mail", SPOOL, SPOOL + "/data/p1",
                 "/var/spool/link", "/var/spool/link/p1"):
        check_path(tree, path, rule=rule, device="/net/disk")
    assert "/var/spool/link" in paths
    assert not [path for path in paths if path.startswith(("/net", SPOOL + "/data"))]


def test_mail_disk_is_accessed_only_in_a_child(
        mounted: StorageTree, monkeypatch: pytest.MonkeyPatch) -> None:
    """The mail disk may hang, too."""
    mounted.directory(SPOOL + "/real")
    mounted.link(SPOOL + "/data", "real")
    mounted.link("/var/mail", SPOOL + "/data")
    paths = record_accesses(mounted, monkeypatch)

    class UnrecordedChildren(NoChildren):
        def bounded(self, function: Callable[[], bytes], *, timeout: float) -> bytes:
            before = len(paths)
            answer = function()
            assert SPOOL + "/data" in paths[before:]
            del paths[before:]
            return answer

    mounted.machine.children = UnrecordedChildren()  # type: ignore[assignment]
    assert check_path(mounted, "/var/mail/p1").real == SPOOL + "/real/p1"
    assert paths and not [path for path in paths if path.startswith(SPOOL)]


def test_machine_with_nfs_root_is_still_checked(tree: StorageTree) -> None:
    """The program itself was loaded from there, so an access adds no risk."""
    nfs(tree, "/")
    tree.mount(SPOOL, "ext4", "/dev/sdb1", device="8:17")
    assert check_path(tree).fit
    assert not check_path(tree, "/var/lib/cyrus").fit


# --- the mount namespace of Cyrus -----------------------------------------------------------------

def test_mounts_are_checked_as_cyrus_sees_them(mounted: StorageTree) -> None:
    """PrivateMounts=, ProtectSystem= and containers give a service its own mounts."""
    other = StorageTree(mounted.root / "elsewhere")
    nfs(other, SPOOL)
    mounted.write("/proc/4711/mountinfo", (other.root / "proc/self/mountinfo").read_text())
    theirs = Survey(mounted.machine).seen_by("4711")
    assert check_path(mounted).fit
    assert not check_path(mounted, survey=theirs).fit
    assert "nfs4" in check_path(mounted, survey=theirs).reason


# --- one survey for all paths ---------------------------------------------------------------------

def test_table_is_read_once_for_all_paths(
        mounted: StorageTree, monkeypatch: pytest.MonkeyPatch) -> None:
    paths = record_accesses(mounted, monkeypatch)
    survey = Survey(mounted.machine)
    for path in (SPOOL, SPOOL + "/a", "/var/lib/cyrus", "/run"):
        check_path(mounted, path, survey=survey)
    assert paths.count(node_mounts.TABLE) == 1
    assert paths.count("/sys/dev/block/8:17") == 1


KINDS = st.sampled_from(["ext4", "xfs", "nfs4", "tmpfs", "fuse.x", "autofs", "overlay", "zfs",
                         "ro"])
POINTS = st.sampled_from(["/", "/var", "/var/spool", SPOOL, SPOOL + "/data", SPOOL + "/meta"])


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.lists(st.tuples(POINTS, KINDS), max_size=6), st.sampled_from(["", "/data", "/meta/p"]))
def test_suitable_verdict_obeys_the_rule_for_any_mounts(
        tree: StorageTree, mounts: List["tuple[str, str]"], below: str) -> None:
    fresh = StorageTree(tree.root / str(len(os.listdir(tree.root))))
    fresh.disk("sdb", "8:16")
    for point, kind in mounts:
        fresh.mount(point, "ext4" if kind == "ro" else kind, "source",
                    device="8:16" if kind in ("ext4", "xfs", "ro") else "0:50",
                    super_options="ro" if kind == "ro" else "rw")
    verdict = check_path(fresh, SPOOL + below)
    mount = node_mounts.mounts(fresh.machine).find(verdict.real)
    if verdict.fit:
        assert mount.fstype in ("ext4", "xfs", "zfs") and not mount.read_only
        assert mount.mount_point.startswith(SPOOL)
        for inner in node_mounts.mounts(fresh.machine).below(verdict.real):
            assert inner.fstype in ("ext4", "xfs", "zfs") and not inner.read_only
    else:
        assert verdict.reason and verdict.remedy and f"'{SPOOL}" in verdict.reason
