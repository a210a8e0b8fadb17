# SPDX-License-Identifier: GPL-2.0-or-later
"""What a verdict about a path says besides "fit": whether running mail may go on, and why."""

from __future__ import annotations

import os

import pytest
import san_records
from storage_tree import NoChildren, StorageTree, check_path
from test_cyrus_storage_check import SPOOL, nfs, record_child_accesses
from test_cyrus_storage_rules import DEFAULTS

from mailha.node import paths
from mailha.products.cyrus import storage_check
from mailha.products.cyrus.storage_check import Survey, Verdict
from mailha.products.cyrus.storage_rules import (
    ANY_LASTING,
    BLOCK,
    EPHEMERAL,
    Requirements,
    StoragePath,
    anywhere,
)

BELOW = f"{SPOOL}/user"
DISK = {"fstype": "ext4", "source": "/dev/sdb", "device": "8:16"}
NFS = {"fstype": "nfs4", "source": "filer:/export", "device": "0:50"}
MEMORY = {"fstype": "tmpfs", "source": "tmpfs", "device": "0:51"}
AUTOMOUNTER = {"fstype": "autofs", "source": "systemd-1", "device": "0:40"}


@pytest.fixture
def tree(tmp_path):
    tree = StorageTree(tmp_path)
    tree.disk("sdb", "8:16")
    return tree


@pytest.fixture
def mounted(tree):
    tree.mount(SPOOL, **DISK)
    return tree


def check_all(tree, *targets, **parameters):
    requirements = Requirements({**DEFAULTS, **parameters})
    verdicts = storage_check.check_paths(Survey(tree.machine), requirements, targets)
    storage_check.check_existence(tree.machine, verdicts, 1.0)
    return verdicts


def partition(path, rule=BLOCK):
    return StoragePath(path, rule, ("partition-a",))


# A fault that is not mild fails the monitor, and so moves the mail. Each row has the mount, words
# of the reason, and whether the fault is mild at the path and below it.
FAULTS = {
    "memory": (MEMORY, "block device or on NFS", False, True),
    "automounter": (AUTOMOUNTER, "automount point", True, True),
    "system disk": ({**DISK, "device": "254:1"}, "separate mount", False, True),
    "removed": ({**DISK, "root": "/x//deleted"}, "must be writable", False, False),
    "read-only": ({**DISK, "super_options": "ro"}, "must be writable", False, False),
    "shut down": ({**DISK, "super_options": "rw,shutdown"}, "must be writable", False, False),
    "disk gone": ({**DISK, "device": "8:99"}, "8:99", False, False),
    "soft": ({**NFS, "super_options": "rw,soft"}, "must be a hard mount", True, True),
}


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("point", [SPOOL, BELOW])
def test_fault_is_named_and_stops_running_mail_only_if_it_must(tree, fault, point):
    mount, words, is_mild_at, is_mild_below = FAULTS[fault]
    if point == BELOW:
        tree.mount(SPOOL, **DISK)
    tree.mount(point, **mount)
    verdict = check_path(tree, rule=ANY_LASTING)
    relation = "contains" if point == BELOW else "is on"
    assert verdict.fit is False and not verdict.is_outage
    assert verdict.mild == (is_mild_below if point == BELOW else is_mild_at)
    assert verdict.reason.startswith(f"'{SPOOL}' {relation} {mount['fstype']} ")
    assert words in verdict.reason and verdict.remedy
    assert ("automounter" in verdict.remedy) == (fault == "automounter")


@pytest.mark.parametrize("fault", ["read-only", "disk gone"])
def test_mild_fault_below_the_mail_does_not_hide_a_broken_disk(mounted, fault):
    mounted.mount(f"{SPOOL}/a", **MEMORY)
    mounted.mount(f"{SPOOL}/b", **FAULTS[fault][0])
    verdict = check_path(mounted)
    assert not verdict.mild and f"{SPOOL}/b" in verdict.reason


@pytest.mark.parametrize("fault", ["memory", "soft"])
def test_first_mild_fault_below_the_mail_is_reported(mounted, fault):
    mounted.mount(f"{SPOOL}/a", **FAULTS[fault][0])
    mounted.mount(f"{SPOOL}/b", **MEMORY)
    assert f"{SPOOL}/a" in check_path(mounted, rule=ANY_LASTING).reason


def test_option_soft_of_a_local_file_system_is_not_that_of_nfs(tree):
    tree.mount(SPOOL, **DISK, super_options="rw,soft,nolock")
    verdict = check_path(tree)
    assert verdict.fit and not verdict.warnings


def test_hard_nfs_has_only_one_warning(tree):
    nfs(tree, SPOOL)
    assert len(check_path(tree, rule=ANY_LASTING).warnings) == 1


@pytest.mark.parametrize("device, detail", [("/dev/vda1", "(which is 254:1)"), ("nas:/x", "")])
def test_wrong_device_lets_running_mail_go_on(mounted, device, detail):
    verdict = check_path(mounted, device=device)
    assert not verdict.fit and verdict.mild and "is on ext4" in verdict.reason
    assert f"{device} {detail}".strip() + "; it must be on the configured device" in verdict.reason


def test_right_device_does_not_excuse_a_fault_below_it(mounted):
    nfs(mounted, BELOW)
    assert not check_path(mounted, device="/dev/sdb").fit


def test_name_in_the_mount_table_does_not_prove_the_device(tree):
    """Names change when disks are added, and the table keeps the name that the mount has used."""
    tree.disk("sdc", "8:32")
    tree.mount(SPOOL, "ext4", "/dev/sdb", device="8:32")
    assert not check_path(tree, device="/dev/sdb").fit


def test_symlink_loop_stops_running_mail(tree):
    tree.link(SPOOL, SPOOL)
    verdict = check_path(tree)
    assert (verdict.fit, verdict.mild, verdict.real) == (False, False, SPOOL)
    assert (verdict.mount_point, verdict.type, verdict.source, verdict.chain) == ("", "", "", [])


def test_multipath_outage_is_told_from_a_dead_disk(tmp_path):
    tree = StorageTree(tmp_path)
    san_records.write_tree(tree.root, "no path")
    number = (tree.root / "sys/class/block/dm-1/dev").read_text().strip()
    tree.mount(SPOOL, "ext4", "/dev/dm-1", device=number)
    verdict = check_path(tree, rule=anywhere(BLOCK))  # the system disk has the same number
    assert (verdict.fit, verdict.mild, verdict.is_outage) == (False, True, True)


def test_recorded_errors_are_a_warning_once_for_each_disk(mounted):
    mounted.write("/sys/fs/ext4/sdb/errors_count", "2\n")
    mounted.mount(BELOW, **DISK)
    verdict = check_path(mounted)
    assert verdict.fit and "sdb" in verdict.damage
    assert len(verdict.warnings) == 1 and verdict.damage in verdict.warnings[0]


def test_disk_below_the_mail_adds_its_warning_but_not_its_name(mounted):
    mounted.disk("sdc", "8:32", state="blocked")
    mounted.mount(BELOW, "ext4", "/dev/sdc", device="8:32")
    verdict = check_path(mounted)
    assert (verdict.chain, verdict.damage) == (["sdb"], "")
    assert len(verdict.warnings) == 1 and "sdc" in verdict.warnings[0]


def test_loop_device_is_judged_again_for_a_stricter_rule(tree):
    tree.mount("/memory", **MEMORY)
    tree.loop("loop0", "7:0", "/memory/image")
    tree.mount(SPOOL, "ext4", "/dev/loop0", device="7:0")
    locks, mail = check_all(tree, partition(f"{SPOOL}/a", EPHEMERAL), partition(f"{SPOOL}/b"))
    assert locks.fit and not mail.fit


@pytest.mark.parametrize("point", ["/var", "/var/lib", "/var/spool"])
def test_system_disk_is_recognized_wherever_else_it_is_mounted(tree, point):
    tree.mount(point, **DISK)
    tree.mount("/srv/mail", **DISK, root="/mail")
    for other in {"/var/lib", "/var/spool"} - {point}:
        tree.mount(other, **MEMORY)
    assert "system disk" in check_path(tree, "/srv/mail").reason


def test_root_disk_is_a_system_disk_even_with_a_separate_var(tree):
    tree.mount("/var", **DISK)
    assert "system disk" in check_path(tree, "/srv/mail").reason


# Mounts below a path


@pytest.mark.parametrize(
    "below, fstype, is_fit",
    [
        (".zfs/snapshot/1", "nfs4", True),
        ("user/.snapshots", "nfs4", True),
        ("proc", "proc", True),
        ("media", "iso9660", True),
        ("a.b", "nfs4", False),
    ],
)
def test_mount_that_cannot_hold_mail_is_ignored(mounted, below, fstype, is_fit):
    mounted.mount(f"{SPOOL}/{below}", fstype, "filer:/x", device="0:50")
    assert check_path(mounted).fit == is_fit


def test_snapshot_that_is_mounted_read_only_is_a_warning(mounted):
    mounted.mount(BELOW, **DISK, options="ro,relatime")
    verdict = check_path(mounted)
    assert verdict.fit and "read-only" in verdict.warnings[0]


def test_mail_may_be_below_a_hidden_directory(tree):
    tree.mount("/srv/.mail", **DISK)
    nfs(tree, "/srv/.mail/user")
    assert not check_path(tree, "/srv/.mail").fit


@pytest.mark.parametrize("below, is_fit", [("db", False), ("user/a", False), ("log/db", True)])
def test_only_the_databases_count_below_configdirectory(mounted, below, is_fit):
    mounted.mount(f"{SPOOL}/{below}", **MEMORY)
    (state,) = check_all(mounted, StoragePath(SPOOL, BLOCK, ("configdirectory",)))
    (mail,) = check_all(mounted, StoragePath(SPOOL, BLOCK, ("configdirectory", "partition-a")))
    assert state.fit == is_fit and not mail.fit


def test_mounts_below_a_temporary_directory_are_ignored(mounted):
    nfs(mounted, BELOW)
    assert check_path(mounted, rule=EPHEMERAL).fit


@pytest.mark.parametrize("outer", ["/", SPOOL])
def test_nested_path_is_judged_only_by_its_own_rule(mounted, outer):
    mounted.mount(f"{BELOW}/a/lock", **MEMORY)
    targets = partition(outer, anywhere(BLOCK)), partition(f"{BELOW}/a/lock", EPHEMERAL)
    assert all(verdict.fit for verdict in check_all(mounted, *targets))


def test_path_outside_exempts_no_mount_behind_a_link(tree):
    tree.mount("/srv/mail", **DISK)
    tree.mount("/srv/mail/proc", **MEMORY)
    tree.link("/one", "/srv/mail")
    assert not check_path(tree, "/one", apart=["/two/proc"]).fit


@pytest.mark.parametrize("inner, is_fit", [(NFS, False), (DISK, True)])
def test_nested_export_expires_with_its_automounted_parent(tree, inner, is_fit):
    tree.mount("/net", **AUTOMOUNTER)
    tree.mount("/net", **NFS)
    tree.mount("/net/mail", **inner)
    assert check_path(tree, "/net/mail", rule=ANY_LASTING).fit == is_fit


def test_export_below_an_automounted_disk_does_not_expire(tree):
    tree.mount("/srv", **AUTOMOUNTER)
    tree.mount("/srv", **DISK)
    tree.mount("/srv/mail", **NFS)
    assert check_path(tree, "/srv/mail", rule=ANY_LASTING).fit


def test_root_and_local_parents_cause_no_warning(tree):
    nfs(tree, "/")
    tree.mount("/srv", **MEMORY)
    tree.mount("/srv/mail", **DISK)
    verdict = check_path(tree, "/srv/mail")
    assert verdict.fit and not verdict.warnings


@pytest.mark.parametrize("target", ["/net/./a//b", "/net/../a/b", "/net/a/b/"])
def test_path_behind_a_link_to_nfs_is_judged_as_on_nfs(tree, target):
    nfs(tree, "/net")
    tree.link(SPOOL, target)
    verdict = check_path(tree, rule=ANY_LASTING)
    assert (verdict.real, verdict.type) == ("/net/a/b", "nfs4")


def test_link_on_a_root_file_system_of_any_type_is_followed(tree):
    nfs(tree, "/")
    tree.mount("/srv/mail", **DISK)
    tree.link(SPOOL, "/srv/mail")
    assert check_path(tree).fit


def test_mount_point_on_nfs_is_its_own_real_path(tree):
    nfs(tree, SPOOL)
    assert check_path(tree, rule=ANY_LASTING).real == SPOOL


# Slow disks


def test_check_needs_one_child_for_each_disk_and_none_for_memory(mounted, monkeypatch):
    mounted.mount("/run", **MEMORY)
    children = record_child_accesses(monkeypatch)
    names = ["/tmp", "/run/lock", f"{SPOOL}/a", f"{SPOOL}/b"]
    targets = [partition(path, EPHEMERAL) for path in names]
    storage_check.check_paths(Survey(mounted.machine), Requirements(DEFAULTS), targets)
    assert children == ["/tmp", f"{SPOOL}/a"]


def test_path_on_a_hung_disk_is_not_fit(mounted, monkeypatch):
    record_child_accesses(monkeypatch, dead=SPOOL)
    (verdict,) = check_all(mounted, partition(BELOW))
    assert isinstance(verdict.error, paths.DiskTimedOut)
    assert (verdict.fit, verdict.mild, verdict.is_outage) == (False, False, False)
    assert (verdict.exists, verdict.reason, verdict.remedy) == (None, "", "")


def test_disk_that_hangs_after_the_first_look_spares_the_other_disks(mounted, monkeypatch):
    mounted.directory("/tmp")
    verdicts = [check_path(mounted, path, rule=EPHEMERAL) for path in (BELOW, f"{SPOOL}/b", "/tmp")]
    children = record_child_accesses(monkeypatch, dead=SPOOL)
    storage_check.check_existence(mounted.machine, verdicts, 1.0)
    assert [verdict.fit for verdict in verdicts] == [False, False, True]
    assert verdicts[1].error and verdicts[2].exists
    assert children == [BELOW, "/tmp"]


def test_disk_gets_the_time_that_the_caller_has(mounted):
    timeouts = []

    class Children(NoChildren):
        def bounded(self, function, *, timeout):
            timeouts.append(timeout)
            return function()

    mounted.machine.children = Children()
    check_path(mounted, survey=Survey(mounted.machine, 42))
    assert timeouts == [42]


# Missing paths


def test_each_path_gets_its_own_answer_about_its_existence(mounted):
    mounted.directory(f"{SPOOL}/b")
    mounted.write(f"{SPOOL}/file", "")
    names = ["", "/a", "/b", "/file/c"]
    verdicts = check_all(mounted, *(partition(SPOOL + name) for name in names))
    assert [verdict.exists for verdict in verdicts] == [True, False, True, False]
    assert [len(verdict.warnings) for verdict in verdicts] == [0, 1, 0, 1]
    assert all(verdict.fit for verdict in verdicts)


def test_missing_mail_on_the_system_disk_is_refused_but_missing_locks_are_not(tree):
    mail, locks = check_all(tree, partition("/mail", anywhere(BLOCK)), partition("/l", EPHEMERAL))
    assert (mail.fit, mail.mild, mail.warnings) == (False, True, [])
    assert "'/mail' does not exist" in mail.reason and mail.remedy
    assert (locks.fit, locks.exists) == (True, False)


@pytest.mark.parametrize(
    "path, names, is_fit",
    [
        ("/lib/x.db", ("mboxlist_db_path",), True),
        ("/gone/x.db", ("mboxlist_db_path",), False),
        ("/lib/x.db", ("mboxlist_db_path", "paths"), False),
    ],
)
def test_database_needs_only_its_directory(tree, path, names, is_fit):
    tree.directory("/lib")
    assert check_all(tree, StoragePath(path, anywhere(BLOCK), names))[0].fit == is_fit


def test_database_may_be_in_the_root_directory(tree):
    target = StoragePath("/x.db", anywhere(BLOCK), ("mboxlist_db_path",))
    verdict = storage_check.check_path(Survey(tree.machine), target)
    tree.machine.root = ""  # as on a real node
    storage_check.check_existence(tree.machine, [verdict], 1.0)
    assert verdict.exists


@pytest.mark.parametrize(
    "mount, rule, path, exists",
    [
        (NFS, ANY_LASTING, SPOOL, True),
        (NFS, ANY_LASTING, BELOW, None),
        (MEMORY, BLOCK, SPOOL, None),
        (MEMORY, BLOCK, BELOW, None),
        ({**MEMORY, "fstype": "overlay"}, EPHEMERAL, BELOW, False),
    ],
)
def test_existence_is_unknown_for_a_refused_or_remote_path(tree, mount, rule, path, exists):
    tree.mount(SPOOL, **mount)
    assert check_all(tree, partition(path, rule))[0].exists is exists


def test_existence_is_unknown_if_the_directory_cannot_be_read(mounted, monkeypatch):
    def deny(path):
        raise PermissionError(13, "Permission denied")

    verdict = check_path(mounted, BELOW)
    with monkeypatch.context() as patch:
        patch.setattr(os, "lstat", deny)
        storage_check.check_existence(mounted.machine, [verdict], 1.0)
    assert verdict.fit and verdict.exists is None


@pytest.mark.parametrize(
    "count, reason",
    [
        (0, ""),
        (1, "why 0"),
        (2, "why 0; also unfit: /1"),
        (4, "why 0; also unfit: /1, /2, /3"),
        (5, "why 0; also unfit: /1, /2, /3 and 1 more"),
    ],
)
def test_reason_explains_the_first_unfit_path_and_lists_three_more(count, reason):
    verdicts = [Verdict(partition(f"/{number}")) for number in range(count + 1)]
    for number, verdict in enumerate(verdicts[:count]):
        verdict.fit, verdict.reason, verdict.remedy = False, f"why {number}", f"how {number}"
    assert storage_check.describe_unfit(verdicts) == (reason, "how 0" if count else "")
