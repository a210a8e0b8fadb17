# SPDX-License-Identifier: GPL-2.0-or-later
"""A node never deletes or replaces a file that it would withhold as a sender."""

from __future__ import annotations

import os
import shutil

import pytest
from sync_node import RESOURCE, SyncNode, replicate

from mailha.cluster import cib
from mailha.node.sockets import Sockets
from mailha.services import contents
from mailha.services.contents import Contents
from mailha.sync import withheld
from mailha.sync.generation import SyncState
from mailha.sync.scanning import EVERYTHING
from mailha.sync.selection import Selection, select_site
from mailha.sync.settings import SyncSettings
from mailha.sync.source import SyncSource

MAIN, TABLE = "/etc/postfix/main.cf", "/etc/postfix/nodes.cidr"
OWN = "myhostname = alice.example.org\n"


def make_node(root):
    node = SyncNode(root)
    node.write("/etc/hostname", f"{root.name}.example.org\n")
    node.write("/etc/postfix/master.cf", "")
    return node


@pytest.fixture
def alice(tmp_path):
    return make_node(tmp_path / "alice")


@pytest.fixture
def bob(tmp_path):
    return make_node(tmp_path / "bob")


def was_active(node, generation=1):
    """Make a node the sender, with a peer that accepts everything."""
    SyncSettings(RESOURCE, node.root.name, generation, include=["/etc/"]).write(node.machine)
    source = SyncSource(node.machine, RESOURCE)
    source.listeners["peer"] = lambda paths: None
    source.agree("peer", source.make_request([EVERYTHING], 0), set())


def send(source, target, generation=2, **more):
    """Return the codes of the receiver's problems, by path."""
    reply = replicate(source, target, generation=generation, **more)
    return {problem["path"]: problem["code"] for problem in reply["problems"]}


@pytest.mark.parametrize("force", [False, True])
def test_withheld_file_is_not_deleted_after_a_failover(alice, bob, force):
    alice.write(TABLE, "alice.example.org OK\nbob.example.org OK\n")
    was_active(alice)
    for _ in range(2):      # in the second round alice no longer counts as the last sender
        reply = replicate(bob, alice, generation=2, force=force)
        assert alice.path(TABLE).exists() and reply["differing"] == []
        [problem] = reply["problems"]
        assert problem["path"] == TABLE and "'alice.example.org'" in problem["reason"]
        assert not SyncState(alice.machine, alice.places).was_sender


@pytest.mark.parametrize("sent_before", [False, True])
def test_withheld_main_cf_is_not_replaced_by_the_stock_file(alice, bob, sent_before):
    for node in (alice, bob):
        node.write(MAIN, "stock\n")
    if sent_before:
        was_active(alice)
    alice.write(MAIN, OWN)
    was_active(alice)
    bob.write("/etc/postfix/virtual", "new\n")
    assert send(bob, alice) == {MAIN: "withheld"}
    assert alice.read(MAIN) == OWN and alice.read("/etc/postfix/virtual") == "new\n"
    assert alice.kept() == []


def test_withheld_file_is_synced_after_it_is_removed_by_hand(alice, bob):
    alice.write(MAIN, OWN)
    bob.write(MAIN, "right\n")
    assert send(bob, alice) == {MAIN: "withheld"}
    alice.path(MAIN).unlink()
    assert send(bob, alice) == {} and alice.read(MAIN) == "right\n"


def test_withheld_link_survives_the_deletion_of_its_tree(alice, bob):
    bob.write("/etc/app/certs/shared.pem", "1")
    assert send(bob, alice) == {}
    alice.path("/etc/app/certs/own.pem").symlink_to("/etc/ssl/alice.example.org/cert.pem")
    shutil.rmtree(bob.path("/etc/app"))
    assert send(bob, alice) == {"/etc/app/certs/own.pem": "withheld"}
    assert os.listdir(alice.path("/etc/app/certs")) == ["own.pem"]


def test_received_file_with_the_standbys_name_stays_in_sync(alice, bob):
    for text in ("alice.example.org OK\n", "alice.example.org REJECT\n"):
        bob.write(TABLE, text)
        assert send(bob, alice) == {} and alice.read(TABLE) == text
    bob.path(TABLE).unlink()
    assert send(bob, alice) == {} and not alice.path(TABLE).exists()


def test_shared_file_syncs_again_after_a_switchover_and_back(alice, bob):
    bob.write(TABLE, "alice.example.org OK\n")
    send(bob, alice, generation=1)
    was_active(alice, generation=2)
    assert send(bob, alice, generation=3) == {}
    bob.write(TABLE, "alice.example.org REJECT\n")
    assert send(bob, alice, generation=3) == {} and "REJECT" in alice.read(TABLE)


def test_formerly_shared_file_is_not_deleted_by_a_replaced_node(alice, bob, tmp_path):
    bob.write(TABLE, "alice.example.org OK\n")
    send(bob, alice, generation=1)
    was_active(alice, generation=2)
    assert send(make_node(tmp_path / "new/bob"), alice, generation=3) == {TABLE: "withheld"}
    assert alice.path(TABLE).exists()


def test_included_file_is_synced(alice, bob):
    alice.write(MAIN, OWN)
    bob.write(MAIN, "right\n")
    assert send(bob, alice, selection=Selection(["/etc"], [MAIN])) == {}
    assert alice.read(MAIN) == "right\n"


def test_floating_address_is_not_a_node_address_of_the_receiver(alice, bob, monkeypatch):
    # The database's group may run on the standby of the mail server.
    monkeypatch.setattr(Sockets, "local_addresses", lambda self: {"192.0.2.11", "192.0.2.101"})
    monkeypatch.setattr(cib, "read", lambda machine, timeout: cib.parse(b"""
        <configuration><nodes><node id="1" uname="alice"/></nodes>
        <resources><primitive id="ip" class="ocf" provider="heartbeat"
        type="IPaddr2"><instance_attributes id="a"><nvpair id="n" name="ip" value="192.0.2.101"/>
        </instance_attributes></primitive></resources></configuration>"""))
    alice.write("/etc/server.cfg", "mysql_host = 192.0.2.101\n")
    alice.write(MAIN, "relayhost = 192.0.2.101\nsmtp_bind_address = 192.0.2.11\n")
    for path in ("/etc/server.cfg", MAIN):
        bob.write(path, "new\n")
    assert send(bob, alice) == {MAIN: "withheld"} and alice.read("/etc/server.cfg") == "new\n"


def test_withheld_file_survives_while_its_address_is_not_up_yet(alice, bob, monkeypatch):
    addresses = {"192.0.2.11", "10.8.0.1"}
    monkeypatch.setattr(Sockets, "local_addresses", lambda self: addresses)
    monkeypatch.setattr(withheld, "CIB_TIMEOUT", 0.0)
    alice.write(TABLE, "10.8.0.1 OK\n")
    was_active(alice)
    addresses.remove("10.8.0.1")
    assert send(bob, alice) == {TABLE: "withheld"} and alice.path(TABLE).exists()


def test_file_behind_a_link_of_the_receiver_is_not_replaced(alice, bob):
    for node in (alice, bob):
        node.write("/etc/site/netplan/eth0.yaml", node.root.name)
    alice.path("/etc/netplan").symlink_to("site/netplan")
    assert send(bob, alice)["/etc/site/netplan/eth0.yaml"] == "never"
    assert alice.read("/etc/site/netplan/eth0.yaml") == "alice"


def test_site_keeps_files_that_only_the_receiver_excludes(alice, bob):
    listed = Contents(owned=["/etc/postfix"])
    site = {"selection": select_site(bob.machine, listed)}
    for path in (MAIN, TABLE):
        bob.write(path, "1")
    assert send(bob, alice, **site) == {}
    alice.write(contents.FILE, listed._replace(excluded=[MAIN, TABLE]).to_json())
    bob.write(MAIN, "2")
    bob.path(TABLE).unlink()
    assert send(bob, alice, **site) == {MAIN: "never"}
    assert alice.read(MAIN) == alice.read(TABLE) == "1"


def test_site_replaces_a_file_that_contains_node_names(alice, bob):
    alice.write(MAIN, OWN)
    bob.write(MAIN, "mynetworks = alice.example.org bob.example.org\n")
    assert send(bob, alice, selection=select_site(bob.machine, Contents())) == {}
    assert alice.read(MAIN) == bob.read(MAIN)
