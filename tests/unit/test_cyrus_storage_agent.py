# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:cyrus-storage from its handlers down, on a node simulated by a tree of files."""

from __future__ import annotations

import errno
import functools
import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import san_records
from cyrus_node import IMAPD_CONF, PARTITIONS, SPLIT_CONF, CyrusNode

from mailha.agent import next_start
from mailha.common import errors
from mailha.node.paths import DiskTimedOut
from mailha.products.cyrus import config_reader, storage_check
from mailha.products.cyrus.storage_agent import AGENT
from mailha.services import data, disk_hang


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch,
         capfd: pytest.CaptureFixture[str]) -> CyrusNode:
    """A node on which Cyrus's two disks are mounted."""
    node = CyrusNode(tmp_path, monkeypatch, capfd)
    node.mount_the_usual()
    return node


def serving(node: CyrusNode, **parameters: str) -> CyrusNode:
    """Return the node after a start."""
    assert node.start(**parameters).code == 0
    return node


def test_start_and_stop_are_idempotent(node: CyrusNode) -> None:
    assert (node.probe().code, node.monitor().code) == (7, 7)
    for _ in range(2):
        assert node.start().code == 0
        assert (node.probe().code, node.monitor().code, node.monitor(level=10).code) == (0, 0, 0)
    for _ in range(2):
        assert node.stop().code == 0
        assert node.monitor().code == 7


def test_manually_mounted_disk_does_not_count_as_running(node: CyrusNode) -> None:
    """This includes GFS2 on both nodes: Pacemaker would stop a resource that runs twice."""
    node.mount("/var/spool/cyrus", "gfs2", node.disk("sdg"))
    assert node.probe().code == 7 and node.monitor().code == 7


@pytest.mark.parametrize("damage", ["unmounted", "nfs", "no configuration", "garbage"])
def test_monitor_without_marker_is_not_running(node: CyrusNode, damage: str) -> None:
    spoil(node, damage)
    result = node.probe()
    assert result.code == 7 and "ocf-exit-reason" not in result.err
    assert node.monitor().code == 7


def spoil(node: CyrusNode, damage: str) -> None:
    """Make the node's storage unsuitable."""
    if damage == "unmounted":
        node.unmount("/var/spool/cyrus")
    elif damage == "nfs":
        node.mount("/var/spool/cyrus", "nfs4", "nas:/cyrus")
    elif damage == "no configuration":
        (node.root / "etc/imapd.conf").unlink()
    else:
        node.put("/etc/imapd.conf", b"\xff\xfe<html>\0")


@pytest.mark.parametrize("point, fstype, source", [
    ("/var/spool/cyrus", "nfs4", "nas:/cyrus"), ("/var/spool", "cifs", "//nas/cyrus"),
    ("/var/spool/cyrus/mail/user", "nfs4", "nas:/user"), ("/var/lib/cyrus", "tmpfs", "tmpfs"),
    ("/run/cyrus/lock", "nfs4", "nas:/lock")])
def test_unsuitable_path_refuses_the_start_and_writes_nothing(
        node: CyrusNode, point: str, fstype: str, source: str) -> None:
    if point == "/var/spool":
        node.unmount("/var/spool/cyrus")
    node.mount(point, fstype, source)
    before = node.files()
    result = node.start()
    assert result.code == 5
    for part in (fstype, source, point, "; "):
        assert part in result.reason, result.reason
    assert not node.running and node.files() == before


def test_path_that_becomes_unsuitable_fails_the_monitor(node: CyrusNode) -> None:
    serving(node)
    node.mount("/var/spool/cyrus", "nfs4", "nas:/cyrus")
    result = node.monitor()
    assert result.code == 1 and "nfs4 'nas:/cyrus'" in result.reason
    assert node.probe().code == 1       # not 5, which means "not installed", since it runs here


def test_mounts_outside_the_mail_data_are_ignored(node: CyrusNode) -> None:
    """Examples: a backup by Borg or ReaR, a chroot, a snapshot mounted for inspection."""
    serving(node)
    for point, fstype, source, options in (
            ("/tmp/mymountpoint", "fuse.borgfs", "borgfs", "rw"),
            ("/tmp/build/proc", "proc", "proc", "rw"),
            ("/tmp/rear.x/outputfs", "nfs4", "nas:/rear", "rw"),
            ("/run/cyrus/lock/x", "nfs4", "a:/", "rw"),
            ("/var/lib/cyrus/.zfs/snapshot/daily", "zfs", "tank/lib@daily", "ro"),
            ("/var/spool/cyrus/mail/.snapshots/1", "btrfs", "/dev/sdb", "rw"),
            ("/var/lib/cyrus/backup", "nfs4", "nas:/backup", "rw"),
            ("/var/spool/cyrus/mail/iso", "iso9660", "/dev/sdb", "ro")):
        node.mount(point, fstype, source, options)
    assert node.monitor() == (0, "") and node.monitor(level=10) == (0, "")
    assert node.start().code == 0


def test_nfs_mounted_below_running_mail_only_degrades(node: CyrusNode) -> None:
    """The next start on this node would be refused, so a restart would cause a failover."""
    serving(node)
    node.mount("/var/spool/cyrus/mail/backup", "nfs4", "nas:/backup")
    result = node.monitor()
    assert result.code == 190 and "nfs4 'nas:/backup', mounted at '/var/spool/" in result.reason
    assert node.probe().code == 0 and node.do("reload-agent").code == 0
    node.unmount("/var/spool/cyrus/mail/backup")
    assert node.monitor() == (0, "")


def test_recorded_file_system_errors_only_degrade(node: CyrusNode) -> None:
    """Nine errors were once recorded after two nodes wrote to it, and no monitor showed them."""
    node.put("/sys/fs/ext4/sdb/errors_count", "0\n")
    serving(node)
    assert node.monitor() == (0, "")
    node.put("/sys/fs/ext4/sdb/errors_count", "9\n")
    result = node.monitor()
    assert result.code == 190 and "on sdb has recorded errors (9 since" in result.reason
    assert "fsck -f" in result.reason
    result = node.start()
    assert result.code == 0 and "has recorded errors (9" in result.warnings[0]


def test_read_only_disk_below_the_mail_fails(node: CyrusNode) -> None:
    node.mount("/var/lib/cyrus/db", source=node.disk("sdd"))
    serving(node)
    node.unmount("/var/lib/cyrus/db")
    node.mount("/var/lib/cyrus/db", source="/dev/sdd", options="ro,errors=remount-ro")
    result = node.monitor()
    assert result.code == 1 and "it is read-only" in result.reason


def test_unmounted_directory_is_refused(node: CyrusNode) -> None:
    node.unmount("/var/spool/cyrus")
    result = node.start()
    assert result.code == 5 and "'/var/spool/cyrus/mail' is on ext4 '/dev/vda'" in result.reason
    assert "system disk" in result.reason
    assert node.start(require_mount="false").code == 0


def test_path_on_the_system_disk_must_exist(node: CyrusNode) -> None:
    """Without require_mount, a missing path is the only sign of a missing disk."""
    node.unmount("/var/spool/cyrus")
    (node.root / "var/spool/cyrus/mail").rmdir()
    result = node.start(require_mount="false")
    assert result.code == 5 and "'/var/spool/cyrus/mail' does not exist on ext4" in result.reason
    assert "require_mount" in result.reason and not node.running
    assert "does not exist" in node.validate(level=10, require_mount="false").err
    # Cyrus creates a missing database, but not a missing directory.
    (node.root / "var/spool/cyrus/mail").mkdir()
    node.put("/etc/imapd.conf", IMAPD_CONF + "quota_db_path: /var/lib/cyrus/quotas.db\n"
             "annotation_db_path: /var/lib/other/annotations.db\n")
    result = node.start(require_mount="false")
    assert result.code == 5 and "/var/lib/other" in result.reason and "quotas" not in result.reason


def test_missing_path_on_a_separate_disk_is_a_warning(node: CyrusNode) -> None:
    """This is a new server, or a blank disk instead of the right one."""
    (node.root / "var/spool/cyrus/mail").rmdir()
    result = node.start()
    assert result.code == 0 and len(result.warnings) == 1
    assert "'/var/spool/cyrus/mail' does not exist on /dev/sdc" in result.warnings[0]


class Torn:
    """Drops a line from the first read of a mount table.

    Before Linux 5.8, this happens while another process unmounts something.
    """

    def __init__(self, node: CyrusNode, monkeypatch: pytest.MonkeyPatch, table: str,
                 lacking: str) -> None:
        self.left = 1
        kind = type(node.machine.files)
        real = kind.read

        def read(files: Any, path: str, *limit: int) -> bytes:
            content: bytes = real(files, path, *limit)
            if path == table and self.left:
                self.left -= 1
                content = b"".join(line for line in content.splitlines(True)
                                   if f" {lacking} ".encode() not in line)
            return content

        monkeypatch.setattr(kind, "read", read)


def test_torn_read_of_the_mount_table_does_not_fail(
        node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    for action in (node.start, node.monitor, functools.partial(node.monitor, level=10)):
        torn = Torn(node, monkeypatch, "/proc/self/mountinfo", "/var/spool/cyrus")
        assert action().code == 0 and torn.left == 0
    node.run_cyrus(namespace="mnt:[2]")
    node.put("/proc/4711/mountinfo", node.table())
    torn = Torn(node, monkeypatch, "/proc/4711/mountinfo", "/var/spool/cyrus")
    assert node.monitor().code == 0 and torn.left == 0
    assert node.monitor(require_mount="false").code == 0


def test_one_reason_names_all_unsuitable_paths(node: CyrusNode) -> None:
    node.unmount("/var/spool/cyrus")
    node.unmount("/var/lib/cyrus")
    reason = node.start().reason
    assert reason.startswith("'/var/lib/cyrus' is on")
    assert "; also unfit: /var/spool/cyrus/mail; " in reason


def test_stop_always_succeeds_and_reads_nothing(
        node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    serving(node)
    for damage in ("nfs", "garbage", "no configuration"):
        spoil(node, damage)
    monkeypatch.setattr(type(node.machine.files), "read", None)
    monkeypatch.setattr(os, "readlink", None)
    monkeypatch.setattr(os, "fork", None)
    result = node.stop(policy="nonsense", paths="relative")
    assert result.code == 0 and not node.running


def test_unwritable_run_does_not_fail_the_stop(
        node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    serving(node)
    # The stop has two files to invalidate. Their times are equal only by chance.
    [validated] = os.scandir(node.machine.root + next_start.VALIDATED_DIRECTORY)
    os.utime(validated, (1, 1))

    def refuse(self: object, path: str) -> bool:
        raise errors.Failed(f"cannot remove {path}: {os.strerror(errno.EROFS)}")

    monkeypatch.setattr(type(node.machine.files), "remove", refuse)
    result = node.stop()
    assert result.code == 0 and "cannot remove" in result.warnings[0]
    assert node.probe().code == 7, "otherwise a cleanup restarts the mail on the other node"


def test_unwritable_run_fails_the_start(node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(self: object, path: str, data: bytes, mode: int = 0o644) -> None:
        raise errors.Failed(f"cannot write {path}: {os.strerror(errno.ENOSPC)}")

    monkeypatch.setattr(type(node.machine.files), "write_atomic", refuse)
    result = node.start()
    assert result.code == 1 and "/run/mailha/cyrus-storage" in result.reason


# The mailbox list

@pytest.fixture
def used(node: CyrusNode) -> CyrusNode:
    """A node on whose disks Cyrus has run. It has a mailbox, but no mailbox list."""
    node.put("/var/lib/cyrus/db/skipstamp", "1234")
    node.put("/var/spool/cyrus/mail/a/user/anna/cyrus.header", "x")
    return node


def test_mail_without_mailbox_list_is_refused(used: CyrusNode) -> None:
    """Cyrus would create an empty list and serve no user, and every monitor would pass."""
    result = used.start()
    assert result.code == 5 and not used.running
    assert "/var/lib/cyrus/mailboxes.db is missing, but mail exists; restore it" in result.reason
    assert "/var/lib/cyrus/db.backup1" in result.reason[:128]
    assert "/user/anna" in result.reason and "ctl_mboxlist -u < /dev/null" in result.reason
    assert used.validate(level=10).code == 5
    used.put("/var/lib/cyrus/mailboxes.db", "")     # Cyrus treats an empty file as a new list
    assert used.start().code == 5
    used.put("/var/lib/cyrus/mailboxes.db", "twoskip")
    assert used.start().code == 0


@pytest.mark.parametrize("missing", ["db/skipstamp", "mail"])
def test_new_or_emptied_server_needs_no_mailbox_list(used: CyrusNode, missing: str) -> None:
    """A server is also new if mail was copied to it before Cyrus first runs."""
    place = "/var/lib/cyrus/db/skipstamp" if missing == "db/skipstamp" \
        else "/var/spool/cyrus/mail/a/user/anna/cyrus.header"
    (used.root / place[1:]).unlink()
    assert used.start().code == 0


@pytest.mark.parametrize("line, place", [
    ("mboxlist_db_path: /var/lib/cyrus/lists/boxes.db", "/var/lib/cyrus/lists/boxes.db"),
    ("mboxlist_db_path: {configdirectory}/boxes.db", "/var/lib/cyrus/boxes.db"),
    ("mboxlist_db: zeroskip", "/var/lib/cyrus/mailboxes.db/zeroskip"),
    ("mboxlist_db: sql", ""), ("imap_mboxlist_db_path: /var/lib/cyrus/other.db", "")])
def test_mailbox_list_location_follows_the_configuration(
        used: CyrusNode, line: str, place: str) -> None:
    used.put("/etc/imapd.conf", IMAPD_CONF + line + "\n")
    if place:
        assert used.start().code == 5
        used.put(place, "x")
    assert used.start().code == 0


# The configuration

BAD = {
    "missing": None,
    "binary": b"\x7fELF\0\0",
    "garbage": b"<html>404</html>\n",
    "not UTF-8": b"\xe4\xf6\xfc\n",
    "loop": IMAPD_CONF + "@include: /etc/imapd.conf\n",
    "missing include": IMAPD_CONF + "@include: /etc/gone\n",
    "relative path": IMAPD_CONF + "partition-a: spool/a\n",
    "empty": "",
    "endless": b"#" * (1 << 21),
}


def spoil_configuration(node: CyrusNode, damage: str) -> None:
    """Replace imapd.conf with bad content, or remove it."""
    content = BAD[damage]
    if content is None:
        (node.root / "etc/imapd.conf").unlink()
    else:
        node.put("/etc/imapd.conf", content)


@pytest.mark.parametrize("damage", BAD)
def test_unusable_configuration_refuses_start_and_degrades_the_monitor(
        node: CyrusNode, damage: str) -> None:
    serving(node)
    spoil_configuration(node, damage)
    for level in (0, 10):
        result = node.monitor(level=level)
        assert result.code == 190 and "/etc/" in result.reason, result
        assert "using the paths that were checked at the start" in result.warnings[0]
    result = node.start()
    assert result.code == 5 and "/etc/" in result.reason and "Traceback" not in result.err
    assert result.err.count("\n") == 1


def test_unresponsive_configuration_passes_the_monitor(
        node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    serving(node)

    def hang(*arguments: object) -> bytes:
        raise DiskTimedOut("'/etc/imapd.conf' did not respond within 12 s")

    monkeypatch.setattr(config_reader, "read_imapd", hang)
    result = node.monitor(level=10)
    assert result.code == 0 and "did not respond within 12 s" in result.warnings[0]


def test_paths_of_the_start_are_checked_if_configuration_is_unreadable(node: CyrusNode) -> None:
    node.put("/etc/imapd.conf", IMAPD_CONF.encode() + b"partition-b: /var/spool/cyrus/b\xe4r x\n")
    serving(node)
    spoil_configuration(node, "garbage")
    assert node.monitor().code == 190
    node.mount("/var/spool/cyrus/mail", "nfs4", "nas:/mail")
    result = node.monitor()
    assert result.code == 1 and "/var/spool/cyrus/mail" in result.reason


def test_damaged_marker_counts_as_running(node: CyrusNode) -> None:
    serving(node)
    spoil_configuration(node, "garbage")
    node.put("/run/mailha/cyrus-storage/cyrus_storage", b"\xff\0 what\n")
    assert node.monitor().code == 190


def test_partition_added_after_start_is_checked(
        node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    serving(node)
    node.mount("/srv/nas", "nfs4", "nas:/more")
    node.put("/etc/imapd.conf", IMAPD_CONF + "partition-more: /srv/nas/more\n")
    result = node.monitor()
    assert result.code == 190, "the existing mail is still served"
    assert result.reason.startswith("the next start will be refused: '/srv/nas/more' is on nfs4")


def test_added_partition_is_required_once_it_was_suitable(node: CyrusNode) -> None:
    serving(node)
    node.put("/etc/imapd.conf", IMAPD_CONF + "partition-more: /srv/more\n")
    assert node.monitor().code == 190
    node.mount("/srv/more", source=node.disk("sdd"))
    assert node.monitor() == (0, "")
    node.unmount("/srv/more")
    assert node.monitor().code == 1


def test_configuration_on_nfs_is_refused_unread(
        node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    node.mount("/srv/nas", "nfs4", "nas:/etc")
    result = node.start(imapd_conf="/srv/nas/imapd.conf")
    assert result.code == 5 and "is read from '/srv/nas' (nfs4 nas:/etc)" in result.reason
    (node.root / "etc/imapd.conf").unlink()
    node.link("/etc/imapd.conf", "/srv/nas/imapd.conf")
    assert "is read from '/srv/nas'" in node.start().reason


def test_configuration_on_the_mail_disk_is_read(node: CyrusNode) -> None:
    node.put("/var/lib/cyrus/imapd.conf", IMAPD_CONF)
    (node.root / "etc/imapd.conf").unlink()
    node.link("/etc/imapd.conf", "../var/lib/cyrus/imapd.conf")
    serving(node)
    assert node.monitor() == (0, "") and node.monitor(level=10) == (0, "")
    node.put("/var/lib/cyrus/imapd.conf", IMAPD_CONF + "partition-b: /srv/b\n")
    for level in (0, 10):
        assert "'/srv/b'" in node.monitor(level=level).reason


def test_bluemind_partitions_are_checked(node: CyrusNode) -> None:
    node.put("/etc/cyrus-partitions", PARTITIONS)
    node.mount("/var/spool/cyrus/data", "nfs4", "nas:/data")
    result = node.start()
    assert result.code == 5 and "'/var/spool/cyrus/data/example_org' is on nfs4" in result.reason
    node.put("/etc/cyrus-partitions", "no partition\n")
    assert "/etc/cyrus-partitions line 1" in node.start().reason
    assert node.start(partitions_file="/etc/none").code == 0


# Policies and profiles

@pytest.fixture
def split(node: CyrusNode) -> CyrusNode:
    """A node with only the metadata on a disk, as the French documentation allows."""
    node.put("/etc/imapd.conf", SPLIT_CONF)
    node.put("/etc/cyrus-partitions", PARTITIONS)
    node.unmount("/var/spool/cyrus")
    node.unmount("/var/lib/cyrus")
    node.mount("/var/lib/cyrus", "nfs4", "nas:/lib")
    node.mount("/var/spool/cyrus", "nfs4", "nas:/spool")
    node.mount("/var/spool/cyrus/meta", source="/dev/sdb")
    return node


def test_soft_nfs_refuses_the_start_and_leaves_a_running_server_alone(split: CyrusNode) -> None:
    serving(split, policy="split")
    split.unmount("/var/lib/cyrus")
    split.mount("/var/lib/cyrus", "nfs4", "nas:/lib", "rw,soft")
    result = split.monitor(policy="split")
    assert result.code == 190 and "'soft'" in result.reason
    assert split.stop().code == 0 and split.start(policy="split").code == 5
    split.unmount("/var/lib/cyrus")
    split.mount("/var/lib/cyrus", "nfs4", "nas:/lib", "rw,hard")
    serving(split, policy="split")


@pytest.mark.parametrize("automounter, mounted", [
    ("/nas", []), ("/nas", ["/nas/archive"]), ("/nas", ["/nas/archive", "/nas/archive/old"]),
    ("/nas/archive", ["/nas/archive"]), ("/nas/archive/old/user", []),
    ("/nas/archive/old/user", ["/nas/archive/old/user"])])
def test_automounter_has_one_verdict_whether_it_has_mounted_or_not(
        split: CyrusNode, automounter: str, mounted: list[str]) -> None:
    split.put("/etc/imapd.conf", SPLIT_CONF + "sievedir: /nas/archive/old\n")
    split.mount("/nas", "nfs4", "nas:/")
    serving(split, policy="split")
    if "user" not in automounter:
        split.unmount("/nas")
    split.mount(automounter, "autofs", "/etc/auto.nas")
    for point in mounted:
        split.mount(point, "nfs4", f"nas:{point}")
    result = split.monitor(policy="split")
    assert result.code == 190 and "automount point" in result.reason
    assert split.stop().code == 0 and split.start(policy="split").code == 5


def test_split_allows_messages_on_nfs_with_a_warning(split: CyrusNode) -> None:
    result = split.start(policy="split")
    assert result.code == 0
    assert any("'/var/lib/cyrus' is on NFS" in warning for warning in result.warnings)
    assert split.monitor(policy="split").code == 0
    assert split.start().code == 5      # strict is the default


@pytest.mark.parametrize("policy, code", [("strict", 5), ("split", 5)])
def test_metadata_are_never_on_nfs(split: CyrusNode, policy: str, code: int) -> None:
    split.unmount("/var/spool/cyrus/meta")
    result = split.start(policy=policy)
    assert result.code == code and not split.running
    if policy == "split":
        assert "'/var/spool/cyrus/meta/example_org' is on nfs4" in result.reason


@pytest.mark.parametrize("missing", ["header", "archivecache"])
def test_split_refuses_metadata_next_to_the_messages(split: CyrusNode, missing: str) -> None:
    split.put("/etc/imapd.conf", SPLIT_CONF.replace(f" {missing}", ""))
    result = split.start(policy="split")
    assert result.code == 5 and "/var/spool/cyrus/data/example_org" in result.reason
    assert f"because it also holds metadata ({missing}: metapartition_files" in result.reason


def test_split_refuses_nfs_partition_without_metapartition(split: CyrusNode) -> None:
    split.put("/etc/cyrus-partitions", PARTITIONS + "partition-b:/var/spool/cyrus/data/b\n")
    assert "there is no metapartition-b" in split.start(policy="split").reason


def test_bluemind_3_has_fewer_metadata_files(split: CyrusNode) -> None:
    split.put("/etc/imapd.conf", SPLIT_CONF.replace("annotations lock dav archivecache", ""))
    assert split.start(policy="split").code == 5
    assert split.start(policy="split", profile="bluemind3").code == 0


def test_split_on_block_devices_warns_of_missing_metapartition(node: CyrusNode) -> None:
    result = node.start(policy="split")
    assert result.code == 0 and "has no metapartition" in result.warnings[0]


def test_bluemind_4_needs_index_and_database_on_block_devices(node: CyrusNode) -> None:
    result = node.start(profile="bluemind4")
    assert result.code == 5 and "/var/spool/bm-elasticsearch" in result.reason
    assert "/var/lib/postgresql" in result.reason
    node.mount("/var/spool/bm-elasticsearch", source=node.disk("sde"))
    node.mount("/var/lib/postgresql", source=node.disk("sdf"))
    assert node.start(profile="bluemind4").code == 0


def test_bluemind_directories_are_checked_even_if_unused(node: CyrusNode) -> None:
    node.put("/etc/imapd.conf", "configdirectory: /var/lib/cyrus\n")
    node.mount("/var/spool/cyrus", "nfs4", "nas:/cyrus")
    assert node.start().code == 0
    assert "'/var/spool/cyrus' is on nfs4" in node.start(profile="bluemind3").reason


def test_bluemind_allows_the_archive_on_nfs(node: CyrusNode) -> None:
    node.mount("/var/spool/bm-hsm", "nfs4", "nas:/hsm")
    node.put("/etc/imapd.conf", IMAPD_CONF + "metapartition_files: archivecache\n"
             "metapartition-default: /var/spool/cyrus/meta\n"
             "archive_enabled: 1\n"
             "archivepartition-default: /var/spool/bm-hsm/cyrus-archives\n")
    assert node.start().code == 5
    assert node.start(profile="bluemind3").code == 0


def test_extra_paths_must_be_on_block_devices(node: CyrusNode) -> None:
    node.mount("/srv/nas", "nfs4", "nas:/x")
    assert "'/srv/nas/x' is on nfs4" in node.start(paths="/var/spool/cyrus,/srv/nas/x").reason
    node.mount("/srv/a", source=node.disk("sde"))
    assert node.start(paths="/srv/a /var/spool/cyrus").code == 0


def test_sieve_scripts_may_be_on_nfs_but_not_on_the_system_disk(node: CyrusNode) -> None:
    node.put("/etc/imapd.conf", IMAPD_CONF.replace(
        "sieveusehomedir: yes", "sievedir: /var/spool/sieve"))
    assert "'/var/spool/sieve'" in node.start().reason
    node.mount("/var/spool/sieve", "nfs4", "nas:/sieve")
    assert node.start().code == 0


def test_lock_and_proc_files_may_be_on_tmpfs_but_not_on_nfs(node: CyrusNode) -> None:
    for point in ("/var/lib/cyrus/proc", "/var/lib/cyrus/lock"):
        node.mount(point, "tmpfs", "tmpfs")
    node.put("/etc/imapd.conf", "configdirectory: /var/lib/cyrus\n")
    assert node.start().code == 0
    node.mount("/var/lib/cyrus/lock", "nfs4", "nas:/lock")
    assert "'/var/lib/cyrus/lock' is on nfs4" in node.start().reason


@pytest.mark.parametrize("option", ["mboxname_lockpath", "proc_path", "duplicate_db_path"])
def test_split_refuses_locks_and_caches_that_an_option_puts_on_nfs(split: CyrusNode,
                                                                   option: str) -> None:
    split.put("/etc/imapd.conf", f"{SPLIT_CONF}{option}: /var/lib/cyrus/other\n")
    result = split.start(policy="split")
    assert result.code == 5 and "'/var/lib/cyrus/other' is on nfs4" in result.reason


@pytest.mark.parametrize("option", [
    "configdirectory", "partition-default", "metapartition-default", "archivepartition-default",
    "backuppartition-default", "mboxlist_db_path", "duplicate_db_path", "proc_path"])
def test_strict_refuses_each_kind_of_path_on_nfs(node: CyrusNode, option: str) -> None:
    others = [line for line in IMAPD_CONF.splitlines() if not line.startswith(option)]
    node.put("/etc/imapd.conf", "\n".join([*others, "archive_enabled: 1", f"{option}: /nas/x\n"]))
    node.mount("/nas", "nfs4", "nas:/")
    result = node.start()
    assert result.code == 5 and "'/nas/x' is on nfs4" in result.reason


@pytest.mark.parametrize("step", ["check_path", "_existence"])
def test_path_that_cannot_be_checked_is_not_accepted(
        node: CyrusNode, monkeypatch: pytest.MonkeyPatch, step: str) -> None:
    def fail(*_: object, **__: object) -> None:
        raise errors.Failed("Input/output error")

    serving(node)
    monkeypatch.setattr(storage_check, step, fail)
    result = node.monitor()
    assert result.code == 1 and "Input/output error" in result.reason
    node.stop()
    assert node.start().code == 1 and not node.running


def test_unreadable_mounts_of_a_running_cyrus_are_not_accepted(node: CyrusNode) -> None:
    serving(node)
    node.run_cyrus(namespace="mnt:[2]")
    result = node.monitor()
    assert result.code == 1 and "/proc/4711/mountinfo" in result.reason


def test_nfs_below_the_mail_only_degrades_in_the_namespace_of_cyrus_too(node: CyrusNode) -> None:
    serving(node)
    node.run_cyrus(namespace="mnt:[2]")
    node.mount("/var/spool/cyrus/mail/user", "nfs4", "nas:/user")
    node.put("/proc/4711/mountinfo", node.table())
    assert node.monitor().code == 190


# The expected device

@pytest.mark.parametrize("device, code", [
    ("/dev/sdb", 5), ("/var/lib/cyrus=/dev/sdb /var/spool/cyrus=/dev/sdc", 0),
    ("/dev/sdc /var/lib/cyrus=/dev/sdb", 0), ("/dev/sdc /var/lib/cyrus=/dev/sdz", 5),
    ("/var/lib/cyrus=UUID=11-22,/var/spool=/dev/sdc", 0), ("/var/lib/cyrus=UUID=22-11", 5)])
def test_disk_of_another_server_is_refused(node: CyrusNode, device: str, code: int) -> None:
    node.link("/dev/disk/by-uuid/11-22", "../../sdb")
    node.link("/dev/disk/by-uuid/22-11", "../../sdc")
    assert node.start(device=device).code == code


@pytest.mark.parametrize("path", ["/var/lib/cyrsu", "/var/spool/cyrus/mail/user", "/var/lib/cyr"])
def test_device_for_unused_path_is_refused(node: CyrusNode, path: str) -> None:
    """Otherwise the setting would be ignored, and any disk would be accepted."""
    wrong = f"/dev/sdc /var/lib/cyrus=/dev/sdb {path}=/dev/sdb"
    result = node.start(device=wrong)
    assert result.code == 5 \
        and f"{path}=/dev/sdb matches no path in /etc/imapd.conf" in result.reason
    assert "/var/lib/cyrus, /var/spool/cyrus/mail" in result.reason
    assert any(f"{path}=/dev/sdb" in warning for warning in node.validate(device=wrong).warnings)
    serving(node)
    assert node.do("reload-agent", device=wrong).code == 0, "the server is not stopped for this"
    result = node.monitor(device=wrong)
    assert result.code == 190 and f"the next start will be refused: device: {path}" in result.err


@pytest.mark.parametrize("name, value", [
    ("policy", "loose"), ("imapd_conf", "etc/imapd.conf"), ("paths", "var/spool"),
    ("profile", "exchange"), ("device", "sdb"), ("require_mount", "perhaps")])
def test_invalid_parameter_is_6_at_start_and_degrades_the_monitor(
        node: CyrusNode, name: str, value: str) -> None:
    serving(node)
    result = node.do("start", **{name: value})
    assert result.code == 6 and f"parameter {name}: " in result.reason
    assert node.do("monitor", interval=30000, **{name: value}).code == 190
    assert node.do("stop", **{name: value}).code == 0


# The running Cyrus

def test_mounts_in_the_namespace_of_cyrus_are_checked(node: CyrusNode) -> None:
    serving(node)
    node.run_cyrus(namespace="mnt:[2]")
    node.put("/proc/4711/mountinfo", node.table())
    assert node.monitor().code == 0
    node.mount("/var/spool/cyrus/mail", "nfs4", "nas:/mail")
    node.put("/proc/4711/mountinfo", node.table())
    node.unmount("/var/spool/cyrus/mail")
    result = node.monitor()
    assert result.code == 1
    assert "Cyrus (process 4711) sees different mounts than this node" in result.reason
    assert "nfs4 'nas:/mail'" in result.reason


def test_cyrus_started_before_its_disks_is_reported(node: CyrusNode) -> None:
    """Cyrus then serves an empty directory and bounces all mail."""
    node.unmount("/var/spool/cyrus")
    node.run_cyrus(namespace="mnt:[2]")
    node.put("/proc/4711/mountinfo", node.table())
    node.mount("/var/spool/cyrus", "xfs", "/dev/sdc")
    result = node.start()
    assert result.code == 0
    assert "Cyrus (process 4711) was started before cyrus_storage" in result.warnings[0]
    result = node.monitor()
    assert result.code == 1 and "Cyrus (process 4711) was started before its disk" in result.reason
    assert "put Filesystem and cyrus_storage before Cyrus" in result.reason[:128]


def test_symlink_to_a_disk_is_resolved_in_the_namespace_of_cyrus(node: CyrusNode) -> None:
    """Debian's unit sets PrivateTmp=yes, so every Cyrus has its own mount namespace."""
    node.link("/srv/link", "/var/spool/cyrus/mail")
    node.put("/etc/imapd.conf", IMAPD_CONF + "partition-b: /srv/link\n")
    serving(node)
    node.run_cyrus(namespace="mnt:[2]")
    node.mount("/tmp", source="/dev/vda", root="/tmp/systemd-private-1/tmp")
    node.put("/proc/4711/mountinfo", node.table())
    node.unmount("/tmp")
    assert node.monitor() == (0, "")


def test_extra_path_hidden_from_cyrus_is_not_a_fault(node: CyrusNode) -> None:
    node.mount("/srv/database", source=node.disk("sde"))
    serving(node, paths="/srv/database")
    node.run_cyrus(namespace="mnt:[2]")
    node.mount("/srv/database", "tmpfs", "tmpfs", "ro")     # InaccessiblePaths=
    node.put("/proc/4711/mountinfo", node.table())
    node.unmount("/srv/database")
    node.mount("/srv/database", source="/dev/sde")
    assert node.monitor(paths="/srv/database") == (0, "")


def test_cyrus_that_exits_during_the_check_is_not_a_failure(node: CyrusNode) -> None:
    serving(node)
    node.run_cyrus(namespace="mnt:[2]")     # no mountinfo, as when it has just exited
    (node.root / "proc/4711/stat").rename(node.root / "proc/4711/gone")
    assert node.monitor().code == 0


# Depth 10

def test_probe_file_is_written_once_per_disk_at_start_and_depth_10(
        node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    probed = []

    def probe_write(machine: object, directory: str, *, timeout: float, mount_point: str) -> str:
        probed.append(directory)
        return ""

    monkeypatch.setattr(data, "probe_write", probe_write)
    node.put("/etc/imapd.conf", IMAPD_CONF + "partition-b: /var/spool/cyrus/b\n"
             "mboxlist_db_path: /srv/db/mailboxes.db\n")
    node.mount("/srv/db", source=node.disk("sde"))
    serving(node)
    assert probed == ["/var/lib/cyrus", "/var/spool/cyrus/mail", "/srv/db/mailboxes.db"]
    node.monitor()
    assert len(probed) == 3
    node.monitor(level=10)
    assert len(probed) == 6


def test_disk_errors_fail_and_a_full_disk_is_a_warning(
        node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object, **__: object) -> str:
        raise data.DiskFailed("cannot write to it", remedy="check it")

    serving(node)
    monkeypatch.setattr(data, "probe_write", lambda _, path, **__: f"{path} is full")
    for result in (node.start(), node.monitor(level=10)):
        assert result.code == 0 and result.warnings == ["/var/lib/cyrus is full",
                                                        "/var/spool/cyrus/mail is full"]
    monkeypatch.setattr(data, "probe_write", fail)
    assert (node.start().code, node.monitor(level=10).code, node.monitor().code) == (5, 1, 0)


def test_disk_without_space_only_degrades(node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    serving(node)
    room = os.statvfs("/")
    for spool_left, code in ((0, 190), (1 << 40, 0)):
        def statvfs(path: str, left: int = spool_left) -> Any:
            blocks = left if path.endswith("/var/spool/cyrus") else 1 << 40
            return SimpleNamespace(f_frsize=room.f_frsize, f_bavail=blocks, f_bfree=blocks,
                                   f_blocks=0, f_files=0)

        monkeypatch.setattr(os, "statvfs", statvfs)
        result = node.monitor(level=10)
        assert result.code == code
        assert not code or "'/var/spool/cyrus' is full, so mail is refused" in result.reason
        assert node.monitor().code == 0 and node.start().code == 0


def test_unresponsive_disk_fails_within_the_timeout(
        node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    waited = []

    def hang(machine: object, directory: str, *, timeout: float, mount_point: str) -> str:
        waited.append(timeout)
        raise DiskTimedOut(f"'{directory}' did not respond", remedy="look for it")

    serving(node)
    monkeypatch.setattr(data, "probe_write", hang)
    assert node.monitor(level=10).code == 190, "a one-minute snapshot must not restart the mail"
    assert node.monitor().code == 190
    monkeypatch.setattr(disk_hang, "DISK_TIMEOUT", 0.0)
    assert node.monitor(level=10).code == 1
    assert node.start().code == 1
    assert all(25 < seconds <= 30 for seconds in waited), "a busy disk is not dead"
    waited.clear()
    node.do("monitor", interval=1, level=10, timeout=10000)
    assert waited[0] <= 4.0


@pytest.mark.parametrize("state", ["no path", "all paths removed"])
def test_outage_that_multipath_rides_out_restarts_nothing(
        node: CyrusNode, monkeypatch: pytest.MonkeyPatch, state: str) -> None:
    def hang(*arguments: object, **options: object) -> str:
        raise DiskTimedOut("'/var/lib/cyrus' did not respond")

    node.mount("/tmp", "tmpfs", "tmpfs")        # the system disk has the number of a recorded path
    san_records.write_tree(node.root, "healthy")
    for directory in ("/var/lib/cyrus", "/var/spool/cyrus"):
        node.mount(directory, source="/dev/dm-1")
    serving(node)
    san_records.write_tree(node.root, state)
    monkeypatch.setattr(data, "probe_write", hang)
    for level in (0, 10, 0):
        result = node.monitor(level=level)
        assert result.code == 190 and "fails after 600 s" in result.err
    monkeypatch.setattr(disk_hang, "MULTIPATH_TIMEOUT", 0.0)
    assert node.monitor().code == 1
    assert node.start().code == 5


# validate-all and reload-agent

def test_validate_all_warns_of_what_would_refuse_a_start(node: CyrusNode) -> None:
    assert node.validate() == (0, "")
    node.mount("/var/spool/cyrus", "nfs4", "nas:/cyrus")
    before = node.files()
    result = node.validate()
    assert result.code == 0 and "nfs4 'nas:/cyrus'" in result.warnings[0]
    assert node.validate(level=10).code == 5
    assert node.files() == before


def test_validate_all_reports_a_missing_configuration(node: CyrusNode) -> None:
    (node.root / "etc/imapd.conf").unlink()
    result = node.validate()
    assert result.code == 0 and "/etc/imapd.conf does not exist" in result.warnings[0]


@pytest.mark.parametrize("name, value", [
    ("device", "/dev/sdz"), ("imapd_conf", "/etc/imapd.cnf"), ("paths", "/srv/typo")])
def test_parameter_that_does_not_suit_the_node_is_degraded_until_it_is_corrected(
        node: CyrusNode, name: str, value: str) -> None:
    serving(node)
    assert node.do("reload-agent", **{name: value}).code == 0, "a typo must not stop the mail"
    for _ in range(2):
        result = node.monitor(**{name: value})
        assert result.code == 190 and value in result.reason
        assert result.reason.startswith("the next start will be refused: ")
    assert node.do("reload-agent").code == node.monitor().code == 0


def name_the_spool_by_a_link(node: CyrusNode) -> None:
    node.link("/var/spool/imap", "/var/spool/cyrus/mail")
    node.put("/etc/imapd.conf", IMAPD_CONF.replace("/var/spool/cyrus/mail", "/var/spool/imap"))


def lose_the_mailbox_list(node: CyrusNode) -> None:
    node.put("/var/lib/cyrus/db/skipstamp", "1234")
    node.put("/var/spool/cyrus/mail/a/user/anna/cyrus.header", "x")


@pytest.mark.parametrize("change, parameters", [
    (name_the_spool_by_a_link, {"device": "/var/spool/cyrus=/dev/sdc"}),
    (lose_the_mailbox_list, {}),
    (lambda node: spoil_configuration(node, "missing include"), {}),
    (lambda node: (node.root / "var/spool/cyrus/mail").rmdir(), {"require_mount": "false"}),
    (lambda node: node.mount("/var/spool/cyrus/mail/user", "nfs4", "nas:/user"), {})])
def test_monitor_and_validation_give_the_reason_of_the_next_start(
        node: CyrusNode, change: Any, parameters: dict[str, str]) -> None:
    serving(node, **parameters)
    change(node)
    monitored = node.monitor(**parameters)
    validated = node.validate(level=10, **parameters)
    assert node.probe(**parameters).code == node.stop().code == 0
    started = node.start(**parameters)
    assert (monitored.code, validated.code, started.code) == (190, 5, 5)
    assert monitored.reason == f"the next start will be refused: {started.reason}"
    assert validated.reason == started.reason


def test_every_parameter_is_reloadable() -> None:
    assert all(parameter.reloadable for parameter in AGENT.parameters)
