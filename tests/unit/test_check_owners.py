# SPDX-License-Identifier: GPL-2.0-or-later
"""Data on the mail disk that a running service has lost to another owner is reported."""

from __future__ import annotations

import json
import os

import pytest
from cli_machine import configuration
from fake_pair import serving_pair
from storage_tree import StorageTree

from mailha.check import owners, used_files
from mailha.cluster import cib

DATA = "/var/lib/postgresql"
DIRECTORY = f"{DATA}/15/main/pg_multixact/offsets"
FILE = f"{DATA}/15/main/PG_VERSION"

ROOT, SERVICE, GROUP, USER = 0, 105, 110, 1234

RESOURCE = (
    '<primitive id="d" class="ocf" provider="heartbeat" type="Filesystem">'
    f'<instance_attributes id="a"><nvpair id="p" name="directory" value="{DATA}"/>'
    "</instance_attributes></primitive>"
)


class Node(StorageTree):
    """A node on which a service runs. Its owners are faked, because chown needs root."""

    def __init__(self, directory, monkeypatch):
        super().__init__(directory)
        self.mount(DATA, "ext4", "/dev/sdb", device="8:16")
        self.directory(DIRECTORY)
        self.write(FILE, "15\n")
        self.run_as(SERVICE)
        self._rights = {}
        lstat = os.lstat

        def with_rights(path, **options):
            status = list(lstat(path, **options))
            uid, gid, mode = self._rights.get(path, (SERVICE, GROUP, 0o700))
            status[0] = status[0] & ~0o7777 | mode
            status[4:6] = uid, gid
            return os.stat_result(status)

        monkeypatch.setattr(os, "lstat", with_rights)

    def run_as(self, uid):
        ids = f"Uid:\t{uid}\t{uid}\t{uid}\t{uid}\nGid:\t9\t9\t9\t9\nGroups:\t8 {GROUP} \n"
        self.write("/proc/77/status", f"Name:\tpostgres\n{ids}")

    def chown(self, path, uid, gid=ROOT, mode=0o700):
        self._rights[self.machine.root + path] = (uid, gid, mode)

    def look(self):
        return owners.collect(self.machine, cib.parse(configuration(RESOURCE)))


@pytest.fixture
def node(tmp_path, monkeypatch):
    return Node(tmp_path, monkeypatch)


@pytest.mark.parametrize("path", [DIRECTORY, FILE, DATA])
def test_loss_is_reported_until_the_service_owns_the_path_again(node, path):
    assert not node.look()
    node.chown(path, ROOT)
    assert node.look() == node.look() == {path: SERVICE}
    node.chown(path, SERVICE)
    assert not node.look()


def test_what_never_belonged_to_the_service_is_ordinary(node):
    node.chown(DIRECTORY, ROOT)
    assert not node.look() and not node.look()


@pytest.mark.parametrize("gid, mode", [(GROUP, 0o770), (ROOT, 0o777)])
def test_new_owner_is_ordinary_while_the_service_keeps_its_rights(node, gid, mode):
    node.look()
    node.chown(DIRECTORY, ROOT, gid, mode)
    assert not node.look()


def test_service_that_now_has_another_uid_is_ordinary(node):
    node.look()
    node.chown(DIRECTORY, SERVICE + 1)
    node.run_as(SERVICE + 1)
    assert not node.look()


def test_files_of_a_user_do_not_count(node):
    node.chown(DIRECTORY, USER)
    node.run_as(USER)
    node.look()
    node.chown(DIRECTORY, ROOT)
    assert not node.look()


def test_other_file_with_the_same_name_does_not_count(node):
    node.look()
    node.write(f"{FILE}.new", "16\n")
    os.rename(f"{node.machine.root}{FILE}.new", node.machine.root + FILE)
    node.chown(FILE, ROOT)
    assert not node.look()


def test_status_warns_and_switchover_refuses():
    pair = serving_pair()
    pair.alice.facts = {"lost_owners": {DIRECTORY: SERVICE}}
    report = json.loads(pair.run("status --probe --json").out)
    assert f"{DIRECTORY} no longer belongs to uid {SERVICE}" in report["takeover"]["text"]
    assert f"chown --no-dereference {SERVICE} {DIRECTORY}" in report["findings"][0]["remedy"]
    assert pair.run("switchover --yes").code == 1 and not pair.applied


@pytest.mark.parametrize("mode, is_reported", [(0o755, True), (0o1777, False)])
def test_lock_on_the_own_disk_is_watched_unless_every_user_can_create_one(node, mode, is_reported):
    workspace = "/var/lib/postfix"
    lock = f"{workspace}/master.lock"
    node.directory(workspace)
    node.write(lock, "")
    node.chown(workspace, SERVICE, GROUP, mode)
    used_files.save(node.machine, used_files.Observation(workspaces={workspace: 0.0}))
    assert not node.look()
    node.chown(lock, ROOT)
    assert node.look() == ({lock: SERVICE} if is_reported else {})
