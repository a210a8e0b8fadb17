# SPDX-License-Identifier: GPL-2.0-or-later
"""A link on the mail disk that leads to the node's own disk is reported, but no user's link."""

from __future__ import annotations

import json
import os

import pytest
from cli_machine import configuration
from fake_pair import serving_pair
from storage_tree import StorageTree

from mailha.check import companions, linked_data
from mailha.cluster import cib
from mailha.node import data_links
from mailha.services import contents

DATA = "/var/lib/postgresql"
WAL = f"{DATA}/15/main/pg_wal"
USER = 54321


@pytest.fixture
def tree(tmp_path, monkeypatch):
    """A node with a mail disk and a bind mount. Whoever runs the test stands for root."""
    monkeypatch.setattr(data_links, "FIRST_USER", os.getuid() + 1)
    tree = StorageTree(tmp_path)
    tree.mount("/disk", "ext4", "/dev/sdb", device="8:16")
    tree.mount(DATA, "ext4", "/dev/sdb", device="8:16", root="/postgresql")
    tree.mount("/ssd", "xfs", "/dev/sdc", device="8:32")
    tree.mount("/dev/shm", "tmpfs", "tmpfs", device="0:30")
    tree.mount("/nas", "nfs4", "nas:/", device="0:31")
    return tree


def collect(tree, directories=("/disk", DATA)):
    resources = ""
    for number, directory in enumerate(directories):
        resources += (
            f'<primitive id="d{number}" class="ocf" provider="heartbeat" type="Filesystem">'
            f'<instance_attributes id="a{number}">'
            f'<nvpair id="p{number}" name="directory" value="{directory}"/>'
            "</instance_attributes></primitive>"
        )
    return linked_data.collect(tree.machine, cib.parse(configuration(resources)))


def give_to_user(tree, monkeypatch, path):
    lstat = os.lstat

    def with_other_owner(name, **options):
        status = list(lstat(name, **options))
        if name == tree.machine.root + path:
            status[4] = max(USER, os.getuid() + 1)
        return os.stat_result(status)

    monkeypatch.setattr(os, "lstat", with_other_owner)


@pytest.mark.parametrize(
    "link, text, target",
    [
        (WAL, "/var/lib/pg-wal", "/var/lib/pg-wal"),
        (WAL, "../../../pg-wal", "/var/lib/pg-wal"),
        ("/disk/postgresql/15/main/pg_tblspc/16385", "/ssd/fast", "/ssd/fast"),
        ("/disk/vmail/example.com", "/srv/big", "/srv/big"),
        ("/disk/cyrus/user/uuid/g/i/gi2s/conversations.db", "/srv/big", "/srv/big"),
    ],
)
def test_link_to_a_local_disk_is_found(tree, link, text, target):
    tree.directory(target)
    tree.link(link, text)
    assert collect(tree) == {link: target}


def test_each_remedy_ends_the_finding(tree):
    tree.link(WAL, "/ssd")
    assert collect(tree) and not collect(tree, ["/disk", DATA, "/ssd"])
    os.unlink(tree.machine.root + WAL)
    tree.directory(WAL)
    assert not collect(tree)


@pytest.mark.parametrize(
    "target",
    "/disk/wal /etc/app /usr/share/app /opt/app /var/log/app /run/app /dev/shm/a /nas/wal".split(),
)
def test_link_to_no_local_data_is_ordinary(tree, target):
    tree.directory(target)
    tree.link(WAL, target)
    assert not collect(tree)


def test_dangling_link_loop_and_link_in_another_root_are_ignored(tree):
    tree.link("/disk/gone", "/srv/gone")
    tree.link("/disk/loop", "loop")
    for path in ("/var/mail", "/disk/image/etc", "/disk/image/usr"):
        tree.directory(path)
    tree.link("/disk/image/var/mail", "/var/mail")
    assert not collect(tree)


@pytest.mark.parametrize(
    "text, of_user",
    [
        ("/srv/big", "/disk/home/anna/mail"),
        ("/srv/next", "/srv/next"),
        ("../../../srv/big", "/disk/home/anna"),
    ],
)
def test_link_that_a_user_controls_is_ignored(tree, monkeypatch, text, of_user):
    tree.directory("/srv/big")
    tree.link("/srv/next", "/srv/big")
    tree.link("/disk/home/anna/mail", text)
    assert collect(tree)
    give_to_user(tree, monkeypatch, of_user)
    assert not collect(tree)


def test_mailboxes_do_not_use_up_the_search(tree, monkeypatch):
    monkeypatch.setattr(data_links, "MAX_DIRECTORIES", 10)
    for number in range(30):
        tree.directory(f"/disk/mail/user{number}/cur")
    tree.link("/disk/postgresql/15/main/pg_wal", "/ssd")
    assert collect(tree)


def test_standby_is_not_searched(tree):
    tree.link("/var/lib/mysql/old", "/ssd")
    assert not collect(tree, ["/var/lib/mysql"])


def test_site_is_searched_and_may_keep_a_directory_on_the_machine(tree):
    tree.link(WAL, "/ssd")
    site = contents.Contents(mounts={DATA: "/disk/postgresql"})
    tree.write(contents.FILE, site.to_json())
    assert collect(tree, ["/disk"]) == {WAL: "/ssd"}
    tree.write(contents.FILE, site._replace(machine=["/ssd"]).to_json())
    assert not collect(tree, ["/disk"])


def test_target_that_each_node_may_have_is_not_reported(tree):
    tree.link(WAL, "/ssd")
    tree.write(companions.ONE_NODE_FILE, "/ssd\n")
    assert not collect(tree)


def test_status_warns_and_switchover_refuses():
    pair = serving_pair()
    pair.alice.facts = {"linked_data": {WAL: "/ssd"}}
    takeover = json.loads(pair.run("status --probe --json").out)["takeover"]["text"]
    assert f"{WAL} is a link to /ssd, on alice's own disk" in takeover
    assert pair.run("switchover --yes").code == 1 and not pair.applied
    assert pair.run("switchover --yes --ignore linked-data").code == 0
