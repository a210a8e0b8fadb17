# SPDX-License-Identifier: GPL-2.0-or-later
"""Where each policy of ocf:mailha:cyrus-storage lets Cyrus keep each kind of its files."""

import os

import pytest
from cyrus_node import CyrusNode

SETTINGS = {
    "configdirectory": "/disk/lib",
    "metapartition_files": "header index cache expunge squat annotations lock dav archivecache",
    "archive_enabled": "yes",
    "partition-default": "/disk/mail",
    "metapartition-default": "/disk/meta",
    "sievedir": "/disk/sieve",
}

# The kinds of file systems that "strict" and "split" allow, besides a disk.
ALLOWED = {
    "metapartition-default": ("", ""),
    "partition-default": ("", "nfs4"),
    "archivepartition-default": ("", "nfs4"),
    "backuppartition-default": ("", "nfs4"),
    "configdirectory": ("", "nfs4"),
    "mboxlist_db_path": ("", "nfs4"),
    "sievedir": ("nfs4", "nfs4"),
    "defaultsearchpartition-default": ("tmpfs", "tmpfs"),
    "duplicate_db_path": ("tmpfs", "tmpfs"),
    "mboxname_lockpath": ("tmpfs", "tmpfs"),
    "proc_path": ("tmpfs", "tmpfs"),
    "temp_path": ("tmpfs", "tmpfs"),
    "prometheus_stats_dir": ("tmpfs", "tmpfs"),
    "backup_staging_path": ("tmpfs", "tmpfs"),
}


@pytest.fixture
def node(tmp_path, monkeypatch, capfd):
    node = CyrusNode(tmp_path, monkeypatch, capfd)
    node.mount("/disk", source=node.disk("sdb"))
    configure(node)
    return node


def configure(node, **changes):
    settings = {**SETTINGS, **changes}
    node.put("/etc/imapd.conf", "".join(f"{key}: {settings[key]}\n" for key in settings))


@pytest.mark.parametrize("option", ALLOWED)
@pytest.mark.parametrize("kind", ["nfs4", "tmpfs"])
def test_start_is_refused_where_the_policy_would_risk_these_files(node, option, kind):
    node.mount("/other", kind, "nas:/export")
    configure(node, **{option: "/other/cyrus"})
    for policy, allowed in zip(("strict", "split"), ALLOWED[option]):
        assert node.start(policy=policy).code == (0 if kind == allowed else 5), policy
        assert node.stop().code == 0


@pytest.mark.parametrize("depth", ["mail", "spool/default/mail"])
def test_partition_below_another_path_is_judged_by_its_own_rule(node, depth):
    node.mount(f"/disk/meta/{depth}", "nfs4", "nas:/export")
    assert node.start(policy="split").code == 5
    configure(node, **{"partition-default": f"/disk/meta/{depth}"})
    assert node.start(policy="split").code == 0


@pytest.mark.parametrize("kind, code", [("ext4", 5), ("nfs4", 0)])
def test_missing_directory_is_looked_for_only_where_the_look_cannot_hang(node, kind, code):
    for name in ("lib", "mail", "meta"):
        (node.root / "disk" / name).mkdir()
    node.mount("/other", kind, "/dev/sdb" if kind == "ext4" else "nas:/export")
    configure(node, sievedir="/other/sieve")
    assert node.start(require_mount="false").code == code


def test_directory_that_cannot_be_looked_at_does_not_count_as_missing(node, monkeypatch):
    def deny(path, **options):
        if str(path).endswith("/disk/sieve"):
            raise PermissionError(13, "Permission denied")
        return lstat(path, **options)

    for name in ("lib", "mail", "meta"):
        (node.root / "disk" / name).mkdir()
    lstat = os.lstat
    monkeypatch.setattr(os, "lstat", deny)
    assert node.start(require_mount="false").code == 0


@pytest.mark.parametrize("kind", "header index cache expunge annotations lock dav".split())
def test_messages_may_be_on_nfs_only_if_no_kind_of_metadata_stays_with_them(node, kind):
    node.mount("/other", "nfs4", "nas:/export")
    moved = " ".join(set(SETTINGS["metapartition_files"].split()) - {kind})
    configure(node, **{"partition-default": "/other/mail", "metapartition_files": moved})
    assert f"holds metadata ({kind}:" in node.start(policy="split").reason


@pytest.mark.parametrize("order", [1, -1])
def test_disk_of_another_group_is_refused_whatever_the_order_of_the_devices(node, order):
    node.mount("/disk/mail", source=node.disk("sdc"))
    for device, code in ("/dev/sdb", 5), ("/dev/sdc", 0):
        entries = ["/disk=/dev/sdb", f"/disk/mail={device}"][::order]
        assert node.start(device=" ".join(entries)).code == code
