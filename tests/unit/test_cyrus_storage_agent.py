# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:cyrus-storage from its handlers down, on a node that is a small tree of files."""

from __future__ import annotations

import errno
import functools
import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from cyrus_node import IMAPD_CONF, PARTITIONS, SPLIT_CONF, CyrusNode

from mailha.common import errors
from mailha.node.paths import DiskTimedOut
from mailha.products.cyrus import config_reader
from mailha.products.cyrus.storage_agent import AGENT
from mailha.services import data, disk_hang


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch,
         capfd: pytest.CaptureFixture[str]) -> CyrusNode:
    """A node on which Cyrus's two disks are mounted."""
    made = CyrusNode(tmp_path, monkeypatch, capfd)
    made.mount_the_usual()
    return made


def serving(node: CyrusNode, **parameters: str) -> CyrusNode:
    """Return the node after a start."""
    assert node.start(**parameters).code == 0
    return node


def test_it_runs_between_start_and_stop_and_both_may_be_repeated(node: CyrusNode) -> None:
    assert (node.probe().code, node.monitor().code) == (7, 7)
    for _ in range(2):
        assert node.start().code == 0
        assert (node.probe().code, node.monitor().code, node.monitor(level=10).code) == (0, 0, 0)
    for _ in range(2):
        assert node.stop().code == 0
        assert node.monitor().code == 7


def test_a_disk_that_was_mounted_by_hand_does_not_make_it_run_here_too(node: CyrusNode) -> None:
    """Nor does GFS2 on both nodes: Pacemaker would stop a service that it finds running twice."""
    node.mount("/var/spool/cyrus", "gfs2", node.disk("sdg"))
    assert node.probe().code == 7 and node.monitor().code == 7


@pytest.mark.parametrize("damage", ["unmounted", "nfs", "no configuration", "garbage"])
def test_without_the_marker_a_monitor_is_not_running_whatever_the_verdict(
        node: CyrusNode, damage: str) -> None:
    spoil(node, damage)
    said = node.probe()
    assert said.code == 7 and "ocf-exit-reason" not in said.err
    assert node.monitor().code == 7


def spoil(node: CyrusNode, damage: str) -> None:
    """Make the node unfit."""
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
def test_a_path_that_is_unfit_refuses_the_start_and_nothing_is_left(
        node: CyrusNode, point: str, fstype: str, source: str) -> None:
    if point == "/var/spool":
        node.unmount("/var/spool/cyrus")
    node.mount(point, fstype, source)
    before = node.files()
    said = node.start()
    assert said.code == 5
    for part in (fstype, source, point, "; "):
        assert part in said.reason, said.reason
    assert not node.running and node.files() == before


def test_a_path_that_becomes_unfit_while_it_runs_fails_the_monitor_with_1(node: CyrusNode) -> None:
    serving(node)
    node.mount("/var/spool/cyrus", "nfs4", "nas:/cyrus")
    said = node.monitor()
    assert said.code == 1 and "nfs4 'nas:/cyrus'" in said.reason
    assert node.probe().code == 1       # and not 5, which would say "not here" of what runs here


def test_what_is_mounted_where_cyrus_keeps_nothing_takes_no_mail_down(node: CyrusNode) -> None:
    """A backup by Borg or ReaR, a chroot, a snapshot that somebody looks into."""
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


def test_a_server_mounted_below_the_running_mail_is_shown_and_restarts_nothing(
        node: CyrusNode) -> None:
    """The next start would be refused on this node, so a restart would end in a changeover."""
    serving(node)
    node.mount("/var/spool/cyrus/mail/backup", "nfs4", "nas:/backup")
    said = node.monitor()
    assert said.code == 190 and "nfs4 'nas:/backup', mounted at '/var/spool/" in said.reason
    assert node.probe().code == 0 and node.do("reload-agent").code == 0
    node.unmount("/var/spool/cyrus/mail/backup")
    assert node.monitor() == (0, "")


def test_errors_that_a_file_system_has_recorded_are_shown_and_stop_nothing(
        node: CyrusNode) -> None:
    """Nine were, after two nodes had written to it, while everything was green."""
    node.put("/sys/fs/ext4/sdb/errors_count", "0\n")
    serving(node)
    assert node.monitor() == (0, "")
    node.put("/sys/fs/ext4/sdb/errors_count", "9\n")
    said = node.monitor()
    assert said.code == 190 and "on sdb has recorded errors (9 since" in said.reason
    assert "fsck -f" in said.reason
    said = node.start()
    assert said.code == 0 and "has recorded errors (9" in said.warnings[0]


def test_a_disk_below_the_mail_that_the_kernel_has_made_read_only_is_a_failure(
        node: CyrusNode) -> None:
    node.mount("/var/lib/cyrus/db", source=node.disk("sdd"))
    serving(node)
    node.unmount("/var/lib/cyrus/db")
    node.mount("/var/lib/cyrus/db", source="/dev/sdd", options="ro,errors=remount-ro")
    said = node.monitor()
    assert said.code == 1 and "it is read-only" in said.reason


def test_a_directory_on_which_nothing_is_mounted_is_refused(node: CyrusNode) -> None:
    node.unmount("/var/spool/cyrus")
    said = node.start()
    assert said.code == 5 and "'/var/spool/cyrus/mail' is on ext4 '/dev/vda'" in said.reason
    assert "system disk" in said.reason
    assert node.start(require_mount="false").code == 0


def test_on_the_node_s_own_disk_only_what_is_there_can_be_the_mail(node: CyrusNode) -> None:
    """Without require_mount, a path that does not exist is all that is left of a missing disk."""
    node.unmount("/var/spool/cyrus")
    (node.root / "var/spool/cyrus/mail").rmdir()
    said = node.start(require_mount="false")
    assert said.code == 5 and "'/var/spool/cyrus/mail' does not exist on ext4" in said.reason
    assert "require_mount" in said.reason and not node.running
    assert "does not exist" in node.validate(level=10, require_mount="false").err
    # A database is made by Cyrus; a directory is not.
    (node.root / "var/spool/cyrus/mail").mkdir()
    node.put("/etc/imapd.conf", IMAPD_CONF + "quota_db_path: /var/lib/cyrus/quotas.db\n"
             "annotation_db_path: /var/lib/other/annotations.db\n")
    said = node.start(require_mount="false")
    assert said.code == 5 and "/var/lib/other" in said.reason and "quotas" not in said.reason


def test_a_path_that_is_missing_on_a_disk_of_its_own_is_a_warning(node: CyrusNode) -> None:
    """A new server, or a blank disk in place of the right one."""
    (node.root / "var/spool/cyrus/mail").rmdir()
    said = node.start()
    assert said.code == 0 and len(said.warnings) == 1
    assert "'/var/spool/cyrus/mail' does not exist on /dev/sdc" in said.warnings[0]


class Torn:
    """Lets the first reading of a table of mounts lack a line, as before Linux 5.8 while others
    unmount something."""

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


def test_a_table_that_changed_while_it_was_read_takes_nothing_down(
        node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    for action in (node.start, node.monitor, functools.partial(node.monitor, level=10)):
        torn = Torn(node, monkeypatch, "/proc/self/mountinfo", "/var/spool/cyrus")
        assert action().code == 0 and torn.left == 0
    node.run_cyrus(namespace="mnt:[2]")
    node.put("/proc/4711/mountinfo", node.table())
    torn = Torn(node, monkeypatch, "/proc/4711/mountinfo", "/var/spool/cyrus")
    assert node.monitor().code == 0 and torn.left == 0
    assert node.monitor(require_mount="false").code == 0


def test_several_unfit_paths_make_one_reason_that_names_them_all(node: CyrusNode) -> None:
    node.unmount("/var/spool/cyrus")
    node.unmount("/var/lib/cyrus")
    reason = node.start().reason
    assert reason.startswith("'/var/lib/cyrus' is on")
    assert "; also unfit: /var/spool/cyrus/mail; " in reason


def test_stop_succeeds_over_everything_and_touches_nothing(
        node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    serving(node)
    for damage in ("nfs", "garbage", "no configuration"):
        spoil(node, damage)
    monkeypatch.setattr(type(node.machine.files), "read", None)
    monkeypatch.setattr(os, "readlink", None)
    monkeypatch.setattr(os, "fork", None)
    said = node.stop(policy="nonsense", paths="relative")
    assert said.code == 0 and not node.running


def test_a_run_that_cannot_be_written_never_fails_the_stop(
        node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    serving(node)

    def refuse(self: object, path: str) -> bool:
        raise errors.Failed(f"cannot remove {path}: {os.strerror(errno.EROFS)}")

    monkeypatch.setattr(type(node.machine.files), "remove", refuse)
    said = node.stop()
    assert said.code == 0 and "cannot remove" in said.warnings[0]
    assert node.probe().code == 7, "else a cleanup restarts the mail on the other node"


def test_a_run_that_cannot_be_written_fails_the_start(
        node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(self: object, path: str, data: bytes, mode: int = 0o644) -> None:
        raise errors.Failed(f"cannot write {path}: {os.strerror(errno.ENOSPC)}")

    monkeypatch.setattr(type(node.machine.files), "write_atomic", refuse)
    said = node.start()
    assert said.code == 1 and "/run/mailha/cyrus-storage" in said.reason


# the list of mailboxes

@pytest.fixture
def used(node: CyrusNode) -> CyrusNode:
    """A node on whose disks Cyrus has run, with a mailbox; its list of mailboxes is gone."""
    node.put("/var/lib/cyrus/db/skipstamp", "1234")
    node.put("/var/spool/cyrus/mail/a/user/anna/cyrus.header", "x")
    return node


def test_a_server_with_mail_and_without_its_list_of_mailboxes_is_refused(used: CyrusNode) -> None:
    """Cyrus would make a new list and serve nobody, and everything would be green."""
    said = used.start()
    assert said.code == 5 and not used.running
    assert "/var/lib/cyrus/mailboxes.db is missing, but mail exists; restore it" in said.reason
    assert "/var/lib/cyrus/db.backup1" in said.reason[:128]
    assert "/user/anna" in said.reason and "ctl_mboxlist -u < /dev/null" in said.reason
    assert used.validate(level=10).code == 5
    used.put("/var/lib/cyrus/mailboxes.db", "")     # an empty one is a new one for Cyrus
    assert used.start().code == 5
    used.put("/var/lib/cyrus/mailboxes.db", "twoskip")
    assert used.start().code == 0


@pytest.mark.parametrize("missing", ["db/skipstamp", "mail"])
def test_a_server_that_is_new_or_was_emptied_needs_no_list(used: CyrusNode, missing: str) -> None:
    """New is one to which the mail of another server was copied before Cyrus first runs."""
    place = "/var/lib/cyrus/db/skipstamp" if missing == "db/skipstamp" \
        else "/var/spool/cyrus/mail/a/user/anna/cyrus.header"
    (used.root / place[1:]).unlink()
    assert used.start().code == 0


@pytest.mark.parametrize("line, place", [
    ("mboxlist_db_path: /var/lib/cyrus/lists/boxes.db", "/var/lib/cyrus/lists/boxes.db"),
    ("mboxlist_db_path: {configdirectory}/boxes.db", "/var/lib/cyrus/boxes.db"),
    ("mboxlist_db: zeroskip", "/var/lib/cyrus/mailboxes.db/zeroskip"),
    ("mboxlist_db: sql", ""), ("imap_mboxlist_db_path: /var/lib/cyrus/other.db", "")])
def test_the_list_of_mailboxes_is_looked_for_where_the_configuration_has_it(
        used: CyrusNode, line: str, place: str) -> None:
    used.put("/etc/imapd.conf", IMAPD_CONF + line + "\n")
    if place:
        assert used.start().code == 5
        used.put(place, "x")
    assert used.start().code == 0


# the configuration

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


def spoil_configuration(node: CyrusNode, what: str) -> None:
    """Put something else in the place of imapd.conf."""
    content = BAD[what]
    if content is None:
        (node.root / "etc/imapd.conf").unlink()
    else:
        node.put("/etc/imapd.conf", content)


@pytest.mark.parametrize("what", BAD)
def test_a_configuration_of_no_use_is_5_at_start_and_no_fault_of_what_runs(
        node: CyrusNode, what: str) -> None:
    serving(node)
    spoil_configuration(node, what)
    for level in (0, 10):
        said = node.monitor(level=level)
        assert said.code == 0 and "/etc/" in said.warnings[0], said
        assert "using the paths that were checked at the start" in said.warnings[0]
    said = node.start()
    assert said.code == 5 and "/etc/" in said.reason and "Traceback" not in said.err
    assert said.err.count("\n") == 1


def test_a_configuration_that_does_not_answer_is_no_fault_of_what_runs(
        node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    serving(node)

    def hang(*arguments: object) -> bytes:
        raise DiskTimedOut("'/etc/imapd.conf' did not respond within 12 s")

    monkeypatch.setattr(config_reader, "read_imapd", hang)
    said = node.monitor(level=10)
    assert said.code == 0 and "did not respond within 12 s" in said.warnings[0]


def test_what_the_start_examined_is_examined_while_the_configuration_cannot_be_read(
        node: CyrusNode) -> None:
    node.put("/etc/imapd.conf", IMAPD_CONF.encode() + b"partition-b: /var/spool/cyrus/b\xe4r x\n")
    serving(node)
    spoil_configuration(node, "garbage")
    assert node.monitor().code == 0
    node.mount("/var/spool/cyrus/mail", "nfs4", "nas:/mail")
    said = node.monitor()
    assert said.code == 1 and "/var/spool/cyrus/mail" in said.reason


def test_a_marker_that_is_damaged_still_runs(node: CyrusNode) -> None:
    serving(node)
    spoil_configuration(node, "garbage")
    node.put("/run/mailha/cyrus-storage/cyrus_storage", b"\xff\0 what\n")
    assert node.monitor().code == 0


def test_a_partition_that_is_added_while_it_runs_is_examined(
        node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    serving(node)
    node.mount("/srv/nas", "nfs4", "nas:/more")
    node.put("/etc/imapd.conf", IMAPD_CONF + "partition-more: /srv/nas/more\n")
    said = node.monitor()
    assert said.code == 190, "the mail that is there goes on"
    assert said.reason.startswith("the next start will be refused: '/srv/nas/more' is on nfs4")


def test_the_disk_of_a_partition_that_was_added_counts_once_it_has_been_fit(node: CyrusNode
                                                                            ) -> None:
    serving(node)
    node.put("/etc/imapd.conf", IMAPD_CONF + "partition-more: /srv/more\n")
    assert node.monitor().code == 190
    node.mount("/srv/more", source=node.disk("sdd"))
    assert node.monitor() == (0, "")
    node.unmount("/srv/more")
    assert node.monitor().code == 1


def test_a_configuration_on_a_network_file_system_is_refused_unread(
        node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    node.mount("/srv/nas", "nfs4", "nas:/etc")
    said = node.start(imapd_conf="/srv/nas/imapd.conf")
    assert said.code == 5 and "is read from '/srv/nas' (nfs4 nas:/etc)" in said.reason
    (node.root / "etc/imapd.conf").unlink()
    node.link("/etc/imapd.conf", "/srv/nas/imapd.conf")
    assert "is read from '/srv/nas'" in node.start().reason


def test_a_configuration_on_the_mail_s_own_disk_is_read_there(node: CyrusNode) -> None:
    node.put("/var/lib/cyrus/imapd.conf", IMAPD_CONF)
    (node.root / "etc/imapd.conf").unlink()
    node.link("/etc/imapd.conf", "../var/lib/cyrus/imapd.conf")
    serving(node)
    assert node.monitor() == (0, "") and node.monitor(level=10) == (0, "")
    node.put("/var/lib/cyrus/imapd.conf", IMAPD_CONF + "partition-b: /srv/b\n")
    for level in (0, 10):
        assert "'/srv/b'" in node.monitor(level=level).reason


def test_the_partitions_of_bluemind_are_examined(node: CyrusNode) -> None:
    node.put("/etc/cyrus-partitions", PARTITIONS)
    node.mount("/var/spool/cyrus/data", "nfs4", "nas:/data")
    said = node.start()
    assert said.code == 5 and "'/var/spool/cyrus/data/example_org' is on nfs4" in said.reason
    node.put("/etc/cyrus-partitions", "no partition\n")
    assert "/etc/cyrus-partitions line 1" in node.start().reason
    assert node.start(partitions_file="/etc/none").code == 0


# policies and profiles

@pytest.fixture
def split(node: CyrusNode) -> CyrusNode:
    """A node as the French documents allow it: only the metadata on a disk."""
    node.put("/etc/imapd.conf", SPLIT_CONF)
    node.put("/etc/cyrus-partitions", PARTITIONS)
    node.unmount("/var/spool/cyrus")
    node.unmount("/var/lib/cyrus")
    node.mount("/var/lib/cyrus", "nfs4", "nas:/lib")
    node.mount("/var/spool/cyrus", "nfs4", "nas:/spool")
    node.mount("/var/spool/cyrus/meta", source="/dev/sdb")
    return node


def test_split_allows_messages_on_nfs_and_warns_of_it(split: CyrusNode) -> None:
    said = split.start(policy="split")
    assert said.code == 0
    assert any("'/var/lib/cyrus' is on NFS" in warning for warning in said.warnings)
    assert split.monitor(policy="split").code == 0
    assert split.start().code == 5      # strict is the default


@pytest.mark.parametrize("policy, code", [("strict", 5), ("split", 5)])
def test_metadata_are_never_on_nfs(split: CyrusNode, policy: str, code: int) -> None:
    split.unmount("/var/spool/cyrus/meta")
    said = split.start(policy=policy)
    assert said.code == code and not split.running
    if policy == "split":
        assert "'/var/spool/cyrus/meta/example_org' is on nfs4" in said.reason


@pytest.mark.parametrize("missing", ["header", "archivecache"])
def test_split_proves_that_no_metadata_stay_beside_the_messages(
        split: CyrusNode, missing: str) -> None:
    split.put("/etc/imapd.conf", SPLIT_CONF.replace(f" {missing}", ""))
    said = split.start(policy="split")
    assert said.code == 5 and "/var/spool/cyrus/data/example_org" in said.reason
    assert f"because metadata stay in it ({missing}: metapartition_files" in said.reason


def test_split_refuses_messages_on_nfs_of_a_partition_without_metapartition(
        split: CyrusNode) -> None:
    split.put("/etc/cyrus-partitions", PARTITIONS + "partition-b:/var/spool/cyrus/data/b\n")
    assert "there is no metapartition-b" in split.start(policy="split").reason


def test_the_cyrus_of_bluemind_3_has_fewer_files_to_move(split: CyrusNode) -> None:
    split.put("/etc/imapd.conf", SPLIT_CONF.replace("annotations lock dav archivecache", ""))
    assert split.start(policy="split").code == 5
    assert split.start(policy="split", profile="bluemind3").code == 0


def test_split_over_block_devices_alone_is_fit_and_says_what_is_not_split(node: CyrusNode) -> None:
    said = node.start(policy="split")
    assert said.code == 0 and "has no metapartition" in said.warnings[0]


def test_bluemind_4_wants_the_index_and_the_database_on_block_devices(node: CyrusNode) -> None:
    said = node.start(profile="bluemind4")
    assert said.code == 5 and "/var/spool/bm-elasticsearch" in said.reason
    assert "/var/lib/postgresql" in said.reason
    node.mount("/var/spool/bm-elasticsearch", source=node.disk("sde"))
    node.mount("/var/lib/postgresql", source=node.disk("sdf"))
    assert node.start(profile="bluemind4").code == 0


def test_bluemind_s_directories_count_where_nothing_is_named_in_them_yet(node: CyrusNode) -> None:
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


def test_further_paths_must_be_on_block_devices(node: CyrusNode) -> None:
    node.mount("/srv/nas", "nfs4", "nas:/x")
    assert "'/srv/nas/x' is on nfs4" in node.start(paths="/var/spool/cyrus,/srv/nas/x").reason
    node.mount("/srv/a", source=node.disk("sde"))
    assert node.start(paths="/srv/a /var/spool/cyrus").code == 0


def test_scripts_may_be_on_nfs_but_not_on_the_node_s_own_disk(node: CyrusNode) -> None:
    node.put("/etc/imapd.conf", IMAPD_CONF.replace(
        "sieveusehomedir: yes", "sievedir: /var/spool/sieve"))
    assert "'/var/spool/sieve'" in node.start().reason
    node.mount("/var/spool/sieve", "nfs4", "nas:/sieve")
    assert node.start().code == 0


def test_locks_and_proc_files_may_be_in_memory_but_not_on_a_server(node: CyrusNode) -> None:
    for point in ("/var/lib/cyrus/proc", "/var/lib/cyrus/lock"):
        node.mount(point, "tmpfs", "tmpfs")
    node.put("/etc/imapd.conf", "configdirectory: /var/lib/cyrus\n")
    assert node.start().code == 0
    node.mount("/var/lib/cyrus/lock", "nfs4", "nas:/lock")
    assert "'/var/lib/cyrus/lock' is on nfs4" in node.start().reason


# the right disk

@pytest.mark.parametrize("device, code", [
    ("/dev/sdb", 5), ("/var/lib/cyrus=/dev/sdb /var/spool/cyrus=/dev/sdc", 0),
    ("/dev/sdc /var/lib/cyrus=/dev/sdb", 0), ("/dev/sdc /var/lib/cyrus=/dev/sdz", 5),
    ("/var/lib/cyrus=UUID=11-22,/var/spool=/dev/sdc", 0), ("/var/lib/cyrus=UUID=22-11", 5)])
def test_the_disk_of_another_server_is_refused(node: CyrusNode, device: str, code: int) -> None:
    node.link("/dev/disk/by-uuid/11-22", "../../sdb")
    node.link("/dev/disk/by-uuid/22-11", "../../sdc")
    assert node.start(device=device).code == code


@pytest.mark.parametrize("path", ["/var/lib/cyrsu", "/var/spool/cyrus/mail/user", "/var/lib/cyr"])
def test_a_device_for_a_path_that_cyrus_does_not_use_is_refused(node: CyrusNode, path: str) -> None:
    """It would be ignored, and any disk taken for the right one."""
    wrong = f"/dev/sdc /var/lib/cyrus=/dev/sdb {path}=/dev/sdb"
    said = node.start(device=wrong)
    assert said.code == 5 and f"{path}=/dev/sdb matches no path of /etc/imapd.conf" in said.reason
    assert "/var/lib/cyrus, /var/spool/cyrus/mail" in said.reason
    assert any(f"{path}=/dev/sdb" in each for each in node.validate(device=wrong).warnings)
    serving(node)
    assert node.monitor(device=wrong).code == 0, "what serves is not taken down for it"
    said = node.do("reload-agent", device=wrong)
    assert said.code == 0 and f"the next start will be refused: device: {path}" in said.err


@pytest.mark.parametrize("name, value", [
    ("policy", "loose"), ("imapd_conf", "etc/imapd.conf"), ("paths", "var/spool"),
    ("profile", "exchange"), ("device", "sdb"), ("require_mount", "perhaps")])
def test_a_parameter_that_can_be_right_nowhere_is_6_and_stops_no_monitor(
        node: CyrusNode, name: str, value: str) -> None:
    serving(node)
    said = node.do("start", **{name: value})
    assert said.code == 6 and f"parameter {name}: " in said.reason
    assert node.do("monitor", interval=30000, **{name: value}).code == 0
    assert node.do("stop", **{name: value}).code == 0


# the running Cyrus

def test_mounts_that_only_cyrus_sees_count(node: CyrusNode) -> None:
    serving(node)
    node.run_cyrus(namespace="mnt:[2]")
    node.put("/proc/4711/mountinfo", node.table())
    assert node.monitor().code == 0
    node.mount("/var/spool/cyrus/mail", "nfs4", "nas:/mail")
    node.put("/proc/4711/mountinfo", node.table())
    node.unmount("/var/spool/cyrus/mail")
    said = node.monitor()
    assert said.code == 1
    assert "Cyrus (process 4711) sees different mounts than this node" in said.reason
    assert "nfs4 'nas:/mail'" in said.reason


def test_a_cyrus_that_stands_before_its_disks_in_the_group_is_told_to_stand_behind_them(
        node: CyrusNode) -> None:
    """It serves an empty directory, and bounces all mail."""
    node.unmount("/var/spool/cyrus")
    node.run_cyrus(namespace="mnt:[2]")
    node.put("/proc/4711/mountinfo", node.table())
    node.mount("/var/spool/cyrus", "xfs", "/dev/sdc")
    said = node.start()
    assert said.code == 0
    assert "Cyrus (process 4711) was started before cyrus_storage" in said.warnings[0]
    said = node.monitor()
    assert said.code == 1 and "Cyrus (process 4711) was started before its disk" in said.reason
    assert "put Filesystem and cyrus_storage before Cyrus" in said.reason[:128]


def test_a_link_that_leads_to_a_disk_leads_there_for_cyrus_too(node: CyrusNode) -> None:
    """Debian's unit has PrivateTmp=yes, so every Cyrus has mounts of its own."""
    node.link("/srv/link", "/var/spool/cyrus/mail")
    node.put("/etc/imapd.conf", IMAPD_CONF + "partition-b: /srv/link\n")
    serving(node)
    node.run_cyrus(namespace="mnt:[2]")
    node.mount("/tmp", source="/dev/vda", root="/tmp/systemd-private-1/tmp")
    node.put("/proc/4711/mountinfo", node.table())
    node.unmount("/tmp")
    assert node.monitor() == (0, "")


def test_what_a_unit_hides_from_cyrus_of_other_services_is_no_fault(node: CyrusNode) -> None:
    node.mount("/srv/database", source=node.disk("sde"))
    serving(node, paths="/srv/database")
    node.run_cyrus(namespace="mnt:[2]")
    node.mount("/srv/database", "tmpfs", "tmpfs", "ro")     # InaccessiblePaths=
    node.put("/proc/4711/mountinfo", node.table())
    node.unmount("/srv/database")
    node.mount("/srv/database", source="/dev/sde")
    assert node.monitor(paths="/srv/database") == (0, "")


def test_a_cyrus_that_ends_while_it_is_looked_at_is_no_failure(node: CyrusNode) -> None:
    serving(node)
    node.run_cyrus(namespace="mnt:[2]")     # without a table, as when it has just gone
    (node.root / "proc/4711/stat").rename(node.root / "proc/4711/gone")
    assert node.monitor().code == 0


# depth 10

def test_the_probe_file_is_tried_on_each_disk_once_at_start_and_at_depth_10(
        node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    tried = []

    def try_out(machine: object, directory: str, *, timeout: float, mount_point: str) -> str:
        tried.append(directory)
        return ""

    monkeypatch.setattr(data, "probe_write", try_out)
    node.put("/etc/imapd.conf", IMAPD_CONF + "partition-b: /var/spool/cyrus/b\n"
             "mboxlist_db_path: /srv/db/mailboxes.db\n")
    node.mount("/srv/db", source=node.disk("sde"))
    serving(node)
    assert tried == ["/var/lib/cyrus", "/var/spool/cyrus/mail", "/srv/db/mailboxes.db"]
    node.monitor()
    assert len(tried) == 3
    node.monitor(level=10)
    assert len(tried) == 6


def test_a_disk_with_errors_is_unfit_and_a_full_one_is_a_warning(
        node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object, **__: object) -> str:
        raise data.DiskFailed("cannot write to it", remedy="check it")

    serving(node)
    monkeypatch.setattr(data, "probe_write", lambda _, path, **__: f"{path} is full")
    for said in (node.start(), node.monitor(level=10)):
        assert said.code == 0 and said.warnings == ["/var/lib/cyrus is full",
                                                    "/var/spool/cyrus/mail is full"]
    monkeypatch.setattr(data, "probe_write", fail)
    assert (node.start().code, node.monitor(level=10).code, node.monitor().code) == (5, 1, 0)


def test_a_disk_without_room_for_mail_is_shown_and_moves_nothing(
        node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    serving(node)
    room = os.statvfs("/")
    for spool_left, code in ((0, 190), (1 << 40, 0)):
        def statvfs(path: str, left: int = spool_left) -> Any:
            blocks = left if path.endswith("/var/spool/cyrus") else 1 << 40
            return SimpleNamespace(f_frsize=room.f_frsize, f_bavail=blocks, f_bfree=blocks)

        monkeypatch.setattr(os, "statvfs", statvfs)
        said = node.monitor(level=10)
        assert said.code == code
        assert not code or "'/var/spool/cyrus' is full, so mail is refused" in said.reason
        assert node.monitor().code == 0 and node.start().code == 0


def test_a_disk_that_does_not_answer_fails_inside_the_budget(
        node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    waited = []

    def hang(machine: object, directory: str, *, timeout: float, mount_point: str) -> str:
        waited.append(timeout)
        raise DiskTimedOut(f"'{directory}' did not respond", remedy="look for it")

    serving(node)
    monkeypatch.setattr(data, "probe_write", hang)
    assert node.monitor(level=10).code == 190, "a snapshot of a minute restarted the mail"
    assert node.monitor().code == 190
    monkeypatch.setattr(disk_hang, "DISK_TIMEOUT", 0.0)
    assert node.monitor(level=10).code == 1
    assert node.start().code == 1
    assert all(25 < seconds <= 30 for seconds in waited), "a busy disk is not dead"
    waited.clear()
    node.do("monitor", interval=1, level=10, timeout=10000)
    assert waited[0] <= 4.0


# validate-all and reload-agent

def test_validate_all_warns_of_what_a_start_would_be_refused_for(node: CyrusNode) -> None:
    assert node.validate() == (0, "")
    node.mount("/var/spool/cyrus", "nfs4", "nas:/cyrus")
    before = node.files()
    said = node.validate()
    assert said.code == 0 and "nfs4 'nas:/cyrus'" in said.warnings[0]
    assert node.validate(level=10).code == 5
    assert node.files() == before


def test_validate_all_says_that_there_is_no_configuration(node: CyrusNode) -> None:
    (node.root / "etc/imapd.conf").unlink()
    said = node.validate()
    assert said.code == 0 and "/etc/imapd.conf does not exist" in said.warnings[0]


def test_reload_says_whether_what_runs_is_fit_under_the_new_parameters(node: CyrusNode) -> None:
    serving(node)
    assert "INFO: the changed parameters are in force" in node.do("reload-agent").err
    said = node.do("reload-agent", device="/dev/sdz")
    assert said.code == 0, "a typing error takes no mail down"
    assert any("will be refused" in each and "/dev/sdz" in each for each in said.warnings)
    said = node.monitor(device="/dev/sdz")
    assert said.code == 190 and "/dev/sdz" in said.reason


def test_every_parameter_can_be_changed_while_the_mail_runs() -> None:
    assert all(parameter.reloadable for parameter in AGENT.parameters)
