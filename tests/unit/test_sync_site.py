# SPDX-License-Identifier: GPL-2.0-or-later
"""config-sync with profile=site, between two nodes with different operating system packages."""

from __future__ import annotations

import os
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import this_host
from sync_node import RESOURCE, SyncNode, replicate

from mailha.common import errors
from mailha.services import contents
from mailha.services.contents import Contents
from mailha.sync import accounts, digests, hooks, receiving
from mailha.sync.generation import SyncState
from mailha.sync.scanning import EVERYTHING, Scanner
from mailha.sync.selection import Selection, select, select_site
from mailha.sync.settings import SyncSettings
from mailha.sync.source import SyncSource

CONTENTS = Contents(
    server="bluemind", nodes=("alice", "bob"), mounts={"/usr/local/data": "/srv/disk/data"},
    files=("/opt/tool/", "/root/.my.cnf", "/etc/fstab", "/usr/local/data/file"),
    excluded=("/etc/zabbix",), owned=("/etc/postfix",), packages=("postfix",))


def make_node(root: Path) -> SyncNode:
    node = SyncNode(root)
    node.write("/etc/hostname", root.name)
    node.write(contents.FILE, CONTENTS.to_json())
    node.write("/etc/postfix/main.cf", "")
    node.path("/usr/local").mkdir(parents=True)
    return node


@pytest.fixture
def alice(tmp_path: Path) -> SyncNode:
    return make_node(tmp_path / "alice")


@pytest.fixture
def bob(tmp_path: Path) -> SyncNode:
    return make_node(tmp_path / "bob")


def send(source: SyncNode, target: SyncNode, generation: int = 1) -> dict[str, Any]:
    """Copy everything; return the differences that a second comparison reports."""
    selection = Selection.from_message(select_site(source.machine, CONTENTS).to_message())
    more: dict[str, Any] = {"selection": selection, "generation": generation,
                            "patterns": ["postfix"]}
    assert replicate(source, target, **more)["problems"] == []
    reply = replicate(source, target, files=False, **more)
    return {name: reply[name] for name in ("differing", "problems", "waiting") if reply[name]}


def start_sender(node: SyncNode, generation: int = 1) -> SyncSource:
    SyncSettings(RESOURCE, node.root.name, generation, profile="site").write(node.machine)
    return SyncSource(node.machine, RESOURCE)


def test_blueminds_repository_follows_but_no_other(alice: SyncNode, bob: SyncNode) -> None:
    """BlueMind's console changes it before each update, and only on the active node."""
    own, other = "/etc/apt/sources.list.d/bm.list", "/etc/apt/sources.list.d/backports.list"
    for path in (own, other):
        bob.write(path, "old")
        alice.write(path, "new")
    assert send(alice, bob) == {}
    assert (bob.read(own), bob.read(other)) == ("new", "old")
    assert not bob.path("/etc/yum.repos.d").exists()
    by_hand = select(alice.machine, SyncSettings(RESOURCE, "alice", 1, profile="bluemind"))
    assert not by_hand.why_not(own) and by_hand.why_not(other)


@pytest.mark.parametrize("path", [
    "/etc/cron.d/job", "/usr/local/bin/tool", "/opt/tool/a", "/root/.my.cnf", "/etc/mailname",
    "/etc/ssl/private/ssl-cert-snakeoil.key", "/etc/systemd/system/mailhandler.service",
    accounts.FILE])
def test_copied(alice: SyncNode, path: str) -> None:
    assert not select_site(alice.machine, CONTENTS).why_not(path)


@pytest.mark.parametrize("path", [
    "/etc/fstab", "/etc/zabbix/agent.conf", "/usr/local/data/file", "/etc/bm/bm-core.disabled",
    "/opt/tool/__pycache__/a.pyc", "/etc/aliases.before-mailha", "/etc/passwd+", "/etc/nshadow",
    "/etc/shadow.1234", "/etc/sudoers.d/a", "/etc/ssh/ssh_config", "/etc/nftables.conf",
    "/etc/systemd/system/mailha-a.service", "/etc/systemd/system/a.service.d/50-pacemaker.conf",
    "/etc/cockpit/ws-certs.d/0-self-signed.key", "/etc/pam.d/cockpit", "/etc/mailha/watch.conf",
    "/etc/systemd/system/cockpit.socket.d/listen.conf", "/etc/default/prometheus-node-exporter",
    "/etc/systemd/system/node_exporter.service",
    "/etc/systemd/system/sockets.target.wants/cockpit.socket",
    "/etc/systemd/system/timers.target.wants/mailha-watch.timer",
    f"{accounts.DIRECTORY}/.accounts.12.new", contents.FILE])
def test_not_copied(alice: SyncNode, path: str) -> None:
    assert select_site(alice.machine, CONTENTS).why_not(path)


def test_include_and_exclude_apply_in_addition(alice: SyncNode) -> None:
    selection = select(alice.machine, SyncSettings(
        RESOURCE, "alice", 1, profile="site", include=["/etc/motd"], exclude=["*.local"]))
    assert not selection.why_not("/etc/motd")
    assert selection.why_not("/etc/app.local")


def test_whole_system_directories_are_refused(alice: SyncNode) -> None:
    with pytest.raises(errors.Failed, match="cannot copy '/usr/'"):
        select_site(alice.machine, Contents(files=["/usr/"]))
    with pytest.raises(errors.Failed, match="as a whole"):
        Selection.from_message(Selection(["/usr/local"]).to_message())


def test_file_that_contains_the_node_name_is_copied(alice: SyncNode) -> None:
    alice.write("/etc/postfix/main.cf", "myhostname = alice.example.org")
    alice.write("/etc/hostname", "alice.example.org")
    assert "/etc/postfix/main.cf" in start_sender(alice).make_request([EVERYTHING], 0).entries


def test_change_of_a_large_program_is_noticed(alice: SyncNode, monkeypatch: pytest.MonkeyPatch
                                              ) -> None:
    monkeypatch.setattr(digests, "MIN_AGE", -1.0)
    scanner = Scanner(alice.machine, select_site(alice.machine, CONTENTS))
    alice.write("/usr/local/tool", "a" * digests.MIN_SIZE)
    first = scanner.scan().entries["/usr/local/tool"]
    assert first.digest in alice.read(digests.FILE)
    assert scanner.scan().entries["/usr/local/tool"] == first
    time.sleep(0.02)
    alice.write("/usr/local/tool", "b" * digests.MIN_SIZE)
    assert scanner.scan().entries["/usr/local/tool"].digest != first.digest


def test_ssh_keys_are_exported_at_a_full_comparison(alice: SyncNode) -> None:
    alice.write(contents.FILE, Contents(mounts={"/home": "/disk/home"}).to_json())
    alice.write("/proc/self/mountinfo", "1 0 8:1 / / rw - ext4 a rw\n2 1 8:2 / /disk rw - ext4 b rw"
                                        "\n3 1 8:2 /home /home rw - ext4 b rw\n")
    alice.write("/etc/passwd", "anna:x:1001:100::/home/anna:/bin/sh\n")
    alice.write("/home/anna/.ssh/authorized_keys", "key of anna\n")
    source = start_sender(alice)
    assert "key of anna" not in alice.read(accounts.FILE)
    with ThreadPoolExecutor() as replica:
        replica.submit(source.make_request, [EVERYTHING], 0).result()
    assert "key of anna" in alice.read(accounts.FILE)


def test_extra_standby_file_is_reported_only_in_site_directories(
        alice: SyncNode, bob: SyncNode) -> None:
    bob.write("/etc/chrony/chrony.conf", "")
    bob.write("/etc/postfix/extra", "")
    assert [item["path"] for item in send(alice, bob)["differing"]] == ["/etc/postfix/extra"]


def test_purge_on_the_active_node_keeps_the_standbys_package(
        alice: SyncNode, bob: SyncNode) -> None:
    for path in ("/etc/rsyslog.d/default.conf", "/etc/job", "/etc/postfix.txt"):
        alice.write(path, "")
    bob.write("/var/lib/dpkg/info/rsyslog:amd64.list", "/etc/rsyslog.d/default.conf\n")
    bob.write("/var/lib/dpkg/info/postfix.list", "/etc/postfix.txt\n")
    send(alice, bob)
    shutil.rmtree(alice.path("/etc/rsyslog.d"))
    alice.path("/etc/job").unlink()
    alice.path("/etc/postfix.txt").unlink()
    assert send(alice, bob) == {}
    assert bob.path("/etc/rsyslog.d/default.conf").exists()
    assert bob.kept() == ["/etc/job deleted", "/etc/postfix.txt deleted"]


def test_upgrade_on_the_standby_is_not_a_conflict(alice: SyncNode, bob: SyncNode) -> None:
    alice.write("/etc/ssl/certs/ca-certificates.crt", "old")
    send(alice, bob)
    bob.write("/etc/ssl/certs/ca-certificates.crt", "new")
    bob.write("/etc/postfix/main.cf", "edited")
    assert send(alice, bob) == {"waiting": ["/etc/postfix/main.cf"]}


def test_former_active_node_keeps_its_own_files(alice: SyncNode, bob: SyncNode) -> None:
    alice.places.make(alice.machine)
    state = SyncState(alice.machine, alice.places)
    state.become_sender(1, "alice")
    state.sent_everything()
    alice.write("/etc/chrony/chrony.keys", "")
    assert send(bob, alice, generation=2) == {}
    assert alice.path("/etc/chrony/chrony.keys").exists()


def test_system_file_with_an_unknown_owner_is_skipped(alice: SyncNode, bob: SyncNode) -> None:
    this_host.require("rsync")
    alice.write("/etc/polkit-1/rules", "")
    request = start_sender(alice).make_request([EVERYTHING], 0)
    for path in ("/etc/polkit-1", "/etc/postfix"):
        request.entries[path] = request.entries[path]._replace(owner="polkitd")
    reply = receiving.apply(bob.machine, request)
    assert reply["skipped"] == ["/etc/polkit-1", "/etc/polkit-1/rules"]
    assert "/etc/postfix" in reply["wanted"] and "/etc/polkit-1" not in reply["wanted"]


def test_changed_list_takes_effect_without_a_restart(alice: SyncNode) -> None:
    alice.write("/var/lib/dpkg/status", "Package: postfix\nVersion: 1\n\n"
                                        "Package: postfix-ldap\nVersion: 1\n")
    alice.write("/opt/new", "")
    source = start_sender(alice)
    assert source.make_request([EVERYTHING], 0).packages == {"postfix": "1"}
    alice.write(contents.FILE, Contents(files=["/opt/new"]).to_json())
    request = source.make_request([EVERYTHING], 0)
    assert "/opt/new" in request.entries and request.packages == {}


def test_new_user_reaches_the_standby(alice: SyncNode, bob: SyncNode) -> None:
    alice.path(accounts.DIRECTORY).mkdir()
    source = start_sender(alice)
    changes: list[str] = []
    source.drain()
    source.listeners["bob"] = changes.extend
    line = f"anna:x:{2001 if os.getuid() == 2000 else 2000}:100::/home/anna:/bin/sh\n"
    alice.write("/etc/passwd", alice.read("/etc/passwd") + line)
    source.export_accounts()
    source.drain()
    assert changes == [accounts.FILE] and not source.trouble
    assert send(alice, bob) == {}
    assert hooks.run_pending(bob.machine, RESOURCE, source.selection, [], sysctl=False) == {}
    assert line in bob.read("/etc/passwd")


OWN = "/etc/keys/own.key"


@pytest.mark.parametrize("referrer, text", [
    ("/etc/crypttab", f"var UUID=1 {OWN} luks"), ("/etc/crypttab", "var UUID=1 /etc/link\r\n"),
    ("/etc/fstab", f"//nas/a /mnt cifs ro,credentials={OWN},nofail 0 0"),
    ("/etc/ssh/sshd_config", "AuthorizedKeysFile /etc/keys/%u.key"),
    ("/etc/ssh/sshd_config", "Include /etc/more/*.conf"),
    ("/etc/network/interfaces", f"\tpre-up wg set wg0 private-key <(cat {OWN})"),
    ("/etc/openvpn/client/office.conf", f'key "{OWN}"')])
def test_key_of_the_standby_is_neither_replaced_nor_sent(alice: SyncNode, bob: SyncNode,
                                                         referrer: str, text: str) -> None:
    for node in (alice, bob):
        node.write(OWN, node.root.name)
        node.path("/etc/link").symlink_to("keys/own.key")
    bob.write(referrer, text)
    if "Include" in text:
        bob.write("/etc/more/a.conf", f"HostKey {OWN}")
    alice.write("/etc/keys/dkim.pem", "site")
    assert send(alice, bob) == {}
    assert (bob.read(OWN), bob.read("/etc/keys/dkim.pem")) == ("bob", "site")
    assert OWN not in start_sender(bob, 2).make_request([EVERYTHING], 0).entries


def test_key_is_not_deleted_once_the_standby_uses_it(alice: SyncNode, bob: SyncNode) -> None:
    alice.write(OWN, "key")
    send(alice, bob)
    bob.write("/etc/crypttab", f"var UUID=1 {OWN}")
    shutil.rmtree(alice.path("/etc/keys"))
    assert send(alice, bob) == {} and bob.read(OWN) == "key"


@pytest.mark.parametrize("referrer, text", [
    ("/etc/crypttab", f"# var UUID=1 {OWN}"), ("/etc/fstab", f"{OWN} /jail/key none bind"),
    ("/etc/ssh/sshd_config", "ChrootDirectory /etc/keys"), ("/etc/sudoers", f"anna ALL = {OWN}"),
    ("/etc/network/if-up.d/postfix", f"cat {OWN}")])
def test_mere_mention_withholds_no_file(alice: SyncNode, referrer: str, text: str) -> None:
    alice.write(OWN, "site")
    alice.write(referrer, text)
    assert OWN in start_sender(alice).make_request([EVERYTHING], 0).entries


def test_file_of_both_the_machine_and_the_site_is_reported(alice: SyncNode, bob: SyncNode) -> None:
    for node in (alice, bob):
        node.write(OWN, node.root.name)
        node.write("/etc/openvpn/server.conf", f"key {OWN}")
        node.write("/etc/postfix/main.cf", f"smtpd_tls_key_file = {OWN}")
    problem, = replicate(alice, bob, selection=start_sender(alice).selection)["problems"]
    assert "/etc/postfix/main.cf uses" in problem["reason"] and bob.read(OWN) == "bob"
    replicate(alice, bob, selection=select(alice.machine, SyncSettings(
        RESOURCE, "alice", 1, profile="site", include=[OWN])))
    assert bob.read(OWN) == "alice"


def test_apparmor_is_reloaded_after_a_profile_arrives(alice: SyncNode, bob: SyncNode) -> None:
    alice.write("/etc/apparmor.d/local/usr.sbin.clamd", "/srv/** r,")
    assert hooks.APPARMOR in replicate(alice, bob, selection=start_sender(alice).selection)["due"]


def test_syslog_is_restarted_after_its_rules_arrive(alice: SyncNode, bob: SyncNode) -> None:
    alice.write("/etc/rsyslog.d/1-dovecot.conf", "local5.* /var/log/dovecot.log")
    assert hooks.SYSLOG in replicate(alice, bob, selection=start_sender(alice).selection)["due"]
