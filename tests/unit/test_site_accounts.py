# SPDX-License-Identifier: GPL-2.0-or-later
"""Users, passwords, /etc/hosts and SSH keys follow the active node."""

from __future__ import annotations

import errno
import hashlib
import json
import os
from pathlib import Path

import pytest
from sync_node import SyncNode

from mailha.common import errors
from mailha.services.contents import Contents
from mailha.sync import accounts, exporting
from mailha.sync.account_files import administrators

CONTENTS = Contents(address="198.51.100.10", nodes=("alice", "bob"),
                    mounts={"/home": "/srv/disk/home"})
ROOT_DISK = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n"
MAIL_DISK = ("2 1 8:17 / /srv/disk rw - ext4 /dev/sdb1 rw\n"
             "3 1 8:17 /home /home rw - ext4 /dev/sdb1 rw\n")
KEYS = "/home/anna/.ssh/authorized_keys"


class Node(SyncNode):
    """A node with the account files of a new installation."""

    def __init__(self, root: Path, address: str) -> None:
        super().__init__(root)
        self.write("/etc/hostname", root.name)
        self.write("/etc/passwd", "root:x:0:0::/root:/bin/sh\ncyrus:x:110:8::/:/bin/sh\n")
        self.write("/etc/shadow", f"root:$6$root-of-{root.name}:1::::::\ncyrus:*:1::::::\n")
        self.write("/etc/group", "root:x:0:\nsudo:x:27:\n")
        self.write("/etc/gshadow", "root:*::\nsudo:*::\n")
        self.write("/etc/hosts", f"127.0.0.1 localhost\n127.0.1.1 {root.name}\n")
        self.write("/proc/self/mountinfo", ROOT_DISK)
        self.path("/home").mkdir()
        vars(self.machine.sockets)["local_addresses"] = lambda: {"127.0.0.1", address}

    def append(self, path: str, line: str) -> None:
        self.write(path, f"{self.read(path)}{line}\n")

    def change(self, path: str, old: str, new: str) -> None:
        assert old in self.read(path)
        self.write(path, self.read(path).replace(old, new))

    def useradd(self, name: str, uid: int, *, sudo: bool = False) -> None:
        self.append("/etc/passwd", f"{name}:x:{uid}:{uid}::/home/{name}:/bin/sh")
        self.append("/etc/shadow", f"{name}:$6$first:1::::::")
        self.append("/etc/group", f"{name}:x:{uid}:")
        self.append("/etc/gshadow", f"{name}:!::")
        if sudo:
            self.change("/etc/group", "sudo:x:27:", f"sudo:x:27:{name}")

    def userdel(self, name: str) -> None:
        for path in accounts.SOURCES[:4]:
            self.write(path, "".join(line.replace(name, "") for line in self.read(path).splitlines(
                True) if not line.startswith(f"{name}:")))

    def files(self) -> list[str]:
        return [self.read(path) for path in accounts.SOURCES]


def follow(active: Node, standby: Node) -> list[str]:
    accounts.merge(active.machine, CONTENTS)
    accounts.export(active.machine, CONTENTS, accounts.current_keys(active.machine, CONTENTS))
    digest = hashlib.sha256(active.path(accounts.FILE).read_bytes()).hexdigest()
    accounts.acknowledge(active.machine, digest)
    return accounts.receive(standby.machine, CONTENTS, active.read(accounts.FILE))


@pytest.fixture
def alice(tmp_path: Path) -> Node:
    return Node(tmp_path / "alice", "198.51.100.11")


@pytest.fixture
def bob(tmp_path: Path) -> Node:
    return Node(tmp_path / "bob", "198.51.100.12")


@pytest.fixture(autouse=True)
def no_chown(monkeypatch: pytest.MonkeyPatch) -> None:
    if os.getuid():
        monkeypatch.setattr(os, "fchown", lambda *_: None)


def test_user_is_added_changed_and_deleted(alice: Node, bob: Node) -> None:
    before = bob.files()
    bob.path("/etc/shadow").chmod(0o640)
    alice.useradd("anna", 1001, sudo=True)
    assert follow(alice, bob) == []
    assert bob.read("/etc/group") == alice.read("/etc/group")
    assert "sudo:*::anna" in bob.read("/etc/gshadow")
    alice.change("/etc/shadow", "$6$first", "$6$second")
    follow(alice, bob)
    assert "anna:$6$second:" in bob.read("/etc/shadow")
    assert bob.path("/etc/shadow").stat().st_mode & 0o777 == 0o640
    assert alice.path(accounts.FILE).stat().st_mode & 0o777 == 0o600
    alice.userdel("anna")
    follow(alice, bob)
    assert bob.files() == before


def test_renamed_user_keeps_the_uid(alice: Node, bob: Node) -> None:
    alice.useradd("anna", 1001)
    follow(alice, bob)
    for path in accounts.SOURCES[:4]:
        alice.change(path, "anna", "hanna")
    assert follow(alice, bob) == []
    assert bob.read("/etc/passwd") == alice.read("/etc/passwd")


def test_system_passwords_are_synced_except_root(alice: Node, bob: Node) -> None:
    alice.change("/etc/shadow", "cyrus:*", "cyrus:$6$salt$hash-of-cyrus")
    follow(alice, bob)
    assert "cyrus:$6$salt$hash-of-cyrus:" in bob.read("/etc/shadow")
    assert "root-of-bob" in bob.read("/etc/shadow") and "root" not in bob.read(accounts.FILE)


def test_system_account_is_not_expired_after_a_failover(alice: Node, bob: Node) -> None:
    """Debian 14 creates cyrus as expired. The administrator runs passwd, and then chage."""
    for node in (alice, bob):
        node.change("/etc/shadow", "cyrus:*:1::::::", "cyrus:!*:1:::::1:")
    alice.change("/etc/shadow", "cyrus:!*", "cyrus:$6$salt$hash-of-cyrus")
    for old, new in ((":1:\n", ":1:\n"), (":1:\n", "::\n"), ("cyrus:1::::::", "cyrus:1:::::9:")):
        alice.change("/etc/shadow", old, new)
        assert follow(alice, bob) == []
        assert bob.read("/etc/shadow").split()[1] == alice.read("/etc/shadow").split()[1]


def test_export_of_an_earlier_release_keeps_the_expiry(alice: Node, bob: Node) -> None:
    alice.change("/etc/shadow", "cyrus:*:1::::::", "cyrus:$6$salt$hash-of-cyrus:1:::::9:")
    follow(alice, bob)
    export = {**json.loads(alice.read(accounts.FILE)), "passwords": {"cyrus": "$6$salt$new-hash"}}
    assert accounts.receive(bob.machine, CONTENTS, json.dumps(export)) == []
    assert "cyrus:$6$salt$new-hash:1:::::9:" in bob.read("/etc/shadow")


def test_local_accounts_of_the_standby_are_kept(alice: Node, bob: Node) -> None:
    for node in (alice, bob):
        node.useradd("admin", 1000, sudo=True)
    bob.useradd("guest", 1005)
    before = bob.read("/etc/passwd"), bob.read("/etc/group")
    follow(alice, bob)
    alice.userdel("admin")
    assert follow(alice, bob) == []
    assert (bob.read("/etc/passwd"), bob.read("/etc/group")) == before


def test_uid_conflict_is_reported_and_failover_keeps_the_user(alice: Node, bob: Node) -> None:
    alice.useradd("anna", 1001)
    bob.useradd("bert", 1001)
    before = alice.files(), bob.files()
    assert "uid 1001 belongs to bert" in follow(alice, bob)[1]
    follow(bob, alice)
    follow(alice, bob)
    assert (alice.files(), bob.files()) == before
    for path in ("/etc/passwd", "/etc/group"):
        bob.change(path, "1001", "1002")
    assert accounts.merge(bob.machine, CONTENTS) == []
    assert "anna:x:1001:" in bob.read("/etc/passwd")


def test_membership_in_a_local_group_survives_a_failover(alice: Node, bob: Node) -> None:
    alice.useradd("anna", 1001)
    alice.append("/etc/group", "docker:x:120:anna")
    assert follow(alice, bob) == follow(bob, alice) == []
    assert "docker:x:120:anna" in alice.read("/etc/group")
    assert "docker" not in bob.read("/etc/group")


def test_nothing_is_exported_before_the_merge(alice: Node, bob: Node) -> None:
    alice.useradd("anna", 1001)
    bob.write(accounts.FILE, accounts.snapshot(alice.machine, CONTENTS))
    assert not alice.path("/var/lib/mailha").exists()
    with pytest.raises(errors.Failed, match="from alice are not merged"):
        accounts.export(bob.machine, CONTENTS)
    follow(bob, alice)
    assert "anna" in bob.read("/etc/passwd")


def test_failed_merge_heals_without_a_restart(alice: Node, bob: Node, monkeypatch) -> None:
    monkeypatch.setattr(exporting.contents, "read", lambda machine: CONTENTS)
    alice.useradd("anna", 1001)
    bob.write(accounts.FILE, accounts.snapshot(alice.machine, CONTENTS))
    exporter = exporting.AccountExporter(bob.machine)
    bob.path("/etc/group").rename(bob.path("/etc/group-"))
    exporter.refresh()
    assert "restore it from /etc/group-" in exporter.trouble
    bob.path("/etc/group-").rename(bob.path("/etc/group"))
    exporter.refresh()
    assert exporter.trouble == "" and "anna" in bob.read("/etc/passwd")


def test_merge_on_the_active_node_keeps_a_new_password(alice: Node, bob: Node) -> None:
    assert accounts.merge(alice.machine, CONTENTS) == []
    alice.useradd("anna", 1001)
    follow(alice, bob)
    for node in (alice, bob):
        node.change("/etc/shadow", "$6$first", "$6$second")
        accounts.merge(node.machine, CONTENTS)
        assert "$6$second" in node.read("/etc/shadow")


@pytest.mark.parametrize("failing", ["group", "gshadow", "shadow", "passwd"])
def test_interrupted_merge_is_completed(alice: Node, bob: Node, failing: str) -> None:
    alice.useradd("anna", 1001, sudo=True)
    bob.path(f"/etc/.{failing}.{os.getpid()}.new").mkdir()
    with pytest.raises(errors.Failed):
        follow(alice, bob)
    assert "anna" not in bob.read("/etc/passwd")
    bob.path(f"/etc/.{failing}.{os.getpid()}.new").rmdir()
    assert accounts.merge(bob.machine, CONTENTS) == []
    assert all("anna" in text for text in bob.files()[:4])


def test_damaged_export_changes_nothing(alice: Node, bob: Node) -> None:
    alice.useradd("anna", 1001)
    text = accounts.snapshot(alice.machine, CONTENTS)
    for damaged in (text[:50], text.replace("x:1001:1001", "x:0:0")):
        with pytest.raises(errors.Failed, match="damaged"):
            accounts.receive(bob.machine, CONTENTS, damaged)
    assert "anna" not in bob.read("/etc/passwd")


def test_hosts_lines_are_synced_except_those_of_a_node(alice: Node, bob: Node) -> None:
    own = bob.read("/etc/hosts")
    for line in ("198.51.100.11\tmail.example.org # us", "10.0.0.1 alice-bmc", "10.0.0.5 ldap"):
        alice.append("/etc/hosts", line)
    bob.append("/etc/hosts", "198.51.100.12 mail.example.org")
    before = alice.read("/etc/hosts")
    follow(alice, bob)
    assert bob.read("/etc/hosts") == own + "198.51.100.10 mail.example.org\n10.0.0.5 ldap\n"
    bob.change("/etc/hosts", "10.0.0.5 ldap\n", "")
    follow(bob, alice)
    assert alice.read("/etc/hosts") == before.replace("10.0.0.5 ldap\n", "")


def test_second_name_of_the_standby_is_not_redirected_by_a_failover(alice: Node, bob: Node) -> None:
    alice.append("/etc/hosts", "198.51.100.12 mx2-int")
    for active, standby in 2 * [(alice, bob), (bob, alice)]:
        follow(active, standby)
        assert standby.read("/etc/hosts").splitlines()[2:] == ["198.51.100.12 mx2-int"]


@pytest.mark.parametrize("path, text", [
    ("/etc/mailha/sync/peers/bob", '{"format": 1, "node": "bob", "address": "HA2", "port": 22}'),
    ("/etc/corosync/corosync.conf", "node {\n\tring1_addr: ha2\n}\n")])
def test_name_that_reaches_the_peer_is_never_rewritten(alice: Node, bob: Node, path: str,
                                                       text: str) -> None:
    alice.write(path, text)
    for node in (alice, bob):
        node.append("/etc/hosts", "198.51.100.12 ha2")
    for active, standby in 2 * [(bob, alice), (alice, bob)]:
        follow(active, standby)
        assert standby.read("/etc/hosts").splitlines()[2:] == ["198.51.100.12 ha2"]


def test_bind_mounted_hosts_file_is_written_in_place(
        alice: Node, bob: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    rename = os.rename

    def busy(source: str, target: str, **directories: int) -> None:
        if target == "hosts":
            raise OSError(errno.EBUSY, "busy")
        rename(source, target, **directories)

    monkeypatch.setattr(os, "rename", busy)
    alice.append("/etc/hosts", "10.0.0.5 ldap")
    follow(alice, bob)
    assert "ldap" in bob.read("/etc/hosts") and not list(bob.path("/etc").glob(".hosts*"))


@pytest.mark.parametrize("local_home", ["", "2 1 8:2 / /home rw - ext4 /dev/sda2 rw\n"])
def test_current_keys_work_on_the_standby(alice: Node, bob: Node, local_home: str) -> None:
    alice.write("/proc/self/mountinfo", ROOT_DISK + MAIL_DISK)
    bob.write("/proc/self/mountinfo", ROOT_DISK + local_home)
    alice.useradd("anna", 1001, sudo=True)
    alice.write(KEYS, "old key\n")
    follow(alice, bob)
    assert bob.path(KEYS).stat().st_uid == (os.getuid() or 1001)
    assert bob.path(KEYS).parent.stat().st_mode & 0o777 == 0o700
    bob.append(KEYS, "own key")
    alice.write(KEYS, "new key\n")
    follow(alice, bob)
    assert bob.read(KEYS) == "own key\nnew key\n"


def test_keys_on_the_mail_disk_are_not_overwritten(alice: Node, bob: Node) -> None:
    for node in (alice, bob):
        node.write("/proc/self/mountinfo", ROOT_DISK + MAIL_DISK)
        node.write(KEYS, f"key of {node.root.name}\n")
    alice.useradd("anna", 1001)
    follow(alice, bob)
    assert bob.read(KEYS) == "key of bob\n"


def test_symbolic_links_in_a_home_are_not_followed(alice: Node, bob: Node) -> None:
    alice.useradd("anna", 1001, sudo=True)
    alice.path(KEYS).parent.mkdir(parents=True)
    alice.path(KEYS).symlink_to(alice.path("/etc/shadow"))
    assert "root-of-alice" not in accounts.snapshot(alice.machine, CONTENTS)
    alice.path(KEYS).unlink()
    alice.write(KEYS, "key\n")
    bob.path("/home/anna").mkdir()
    bob.path("/home/anna/.ssh").symlink_to(bob.path("/etc"))
    warnings = accounts.receive(bob.machine, CONTENTS, accounts.snapshot(alice.machine, CONTENTS))
    assert "symbolic link" in warnings[0] and not bob.path("/etc/authorized_keys").exists()


def test_administrators_are_found_in_groups_and_sudoers(alice: Node) -> None:
    for uid, name in enumerate(("anna", "bert", "carl", "dora", "emil"), 1001):
        alice.useradd(name, uid, sudo=name == "anna")
    alice.write("/etc/sudoers", "# emil ALL=ALL\nUser_Alias OPS = carl\n%dora ALL=(emil) ALL\n")
    alice.write("/etc/sudoers.d/local", "root, bert ALL=(ALL) NOPASSWD:ALL\n")
    assert administrators(alice.machine) == ["anna", "bert", "carl", "dora"]


def add_service_account(node: Node, name: str = "filter7", number: int = 777) -> None:
    node.append("/etc/group", f"{name}:x:{number}:")
    node.append("/etc/passwd", f"{name}:x:{number}:{number}::/var/lib/{name}:/bin/false")


def test_new_system_account_is_created_locked_and_in_no_group(alice: Node, bob: Node) -> None:
    add_service_account(alice)
    alice.change("/etc/group", "sudo:x:27:", "sudo:x:27:filter7")
    assert follow(alice, bob) == []
    assert bob.read("/etc/passwd") == alice.read("/etc/passwd")
    assert bob.read("/etc/group").endswith("sudo:x:27:\nfilter7:x:777:\n")
    assert bob.read("/etc/shadow").endswith("filter7:!:::::::\n")


@pytest.mark.parametrize("name, number", [("other", 777), ("filter7", 778)])
def test_system_account_waits_until_name_and_id_are_free(alice: Node, bob: Node, name: str,
                                                         number: int) -> None:
    add_service_account(alice)
    add_service_account(bob, name, number)
    before = bob.files()
    assert follow(alice, bob) == [] and bob.files() == before
    assert not accounts.can_create_system_account(bob.machine)
    bob.userdel(name)
    assert accounts.can_create_system_account(bob.machine)


@pytest.mark.parametrize("entry", [
    "filter7:x:777:0", "filter7:x:777:27", "filter7:x:0:776", "granted:x:777:776",
    "systemd-new:x:777:776", "daemon:x:777:776"])       # getent knows "daemon"
def test_privileged_or_foreign_user_is_not_created(alice: Node, bob: Node, entry: str) -> None:
    alice.append("/etc/group", "filter7:x:776:")
    alice.append("/etc/passwd", f"{entry}::/:/bin/sh")
    bob.write("/etc/sudoers", "granted ALL=(ALL) ALL\n")
    assert follow(alice, bob) == [] and entry not in bob.read("/etc/passwd")


def test_deleted_system_account_does_not_return_after_a_switchover(alice: Node, bob: Node) -> None:
    add_service_account(alice)
    follow(alice, bob)
    alice.userdel("filter7")
    for _ in range(2):
        follow(alice, bob)
        follow(bob, alice)
    assert "filter7" not in "".join(alice.files()) and "filter7" in bob.read("/etc/passwd")


def test_export_and_base_of_an_earlier_release_are_read(alice: Node, bob: Node) -> None:
    follow(alice, bob)
    for path, key in (accounts.FILE, "system"), (accounts.BASE, "exported"):
        document = json.loads(bob.read(path))
        del document[key]
        bob.write(path, json.dumps(document))
    assert accounts.merge(bob.machine, CONTENTS) == []


TEMPLATE = "# Your system has configured 'manage_etc_hosts' as True.\n127.0.0.1 localhost\n"
LDAP = "192.0.2.50 ldap.example.org"


@pytest.mark.parametrize("booting", [["alice"], ["bob"], ["alice", "bob"]])
@pytest.mark.parametrize("has_header", [True, False])
def test_hosts_line_survives_cloud_init_but_can_be_deleted(alice, bob, booting, has_header):
    alice.append("/etc/hosts", LDAP)
    follow(alice, bob)
    for node in map({"alice": alice, "bob": bob}.get, booting):
        node.write("/etc/hosts", TEMPLATE if has_header else "127.0.0.1 localhost\n")
        if not has_header:
            node.write("/etc/cloud/templates/hosts.debian.tmpl", node.read("/etc/hosts"))
            node.write("/etc/cloud/cloud.cfg", "manage_etc_hosts: true\n")
    follow(bob, alice)
    follow(alice, bob)
    assert alice.read("/etc/hosts").count(LDAP) == bob.read("/etc/hosts").count(LDAP) == 1
    alice.change("/etc/hosts", LDAP, "")
    follow(alice, bob)
    assert LDAP not in alice.read("/etc/hosts") + bob.read("/etc/hosts")


@pytest.mark.parametrize("changed", ["template", "peer"])
def test_restored_hosts_line_does_not_bring_back_an_old_address(alice, bob, changed):
    alice.append("/etc/hosts", LDAP)
    follow(alice, bob)
    bob.write("/etc/hosts", TEMPLATE)
    if changed == "peer":
        alice.change("/etc/hosts", ".50", ".51")
    else:
        bob.append("/etc/hosts", LDAP.replace(".50", ".51"))
    follow(alice, bob)
    assert ".51 ldap" in bob.read("/etc/hosts") and LDAP not in bob.read("/etc/hosts")
