# SPDX-License-Identifier: GPL-2.0-or-later
"""A large site or an odd file is handled, or refused with the reason."""

from __future__ import annotations

import codecs
import os
from unittest.mock import Mock

import pytest
from fake_machine import FakeMachine
from test_site_accounts import Node, follow
from test_task_setup import SETUP, assert_is_single, two_machines

from mailha.check import collecting, logins
from mailha.products.cyrus import users as cyrus
from mailha.products.cyrus.mailboxes import MailboxList
from mailha.products.product import Accounts
from mailha.site.addresses import closed_ports
from mailha.site.inventory import references
from mailha.sync import accounts


def passwd(count):
    return "".join(
        f"user{uid}:x:{uid}:100:Given Surname:/home/user{uid}:/usr/sbin/nologin\n"
        for uid in range(10000, 10000 + count)
    )


@pytest.fixture
def alice(tmp_path):
    return Node(tmp_path / "alice", "192.0.2.1")


def test_large_account_files_are_read(alice):
    alice.append("/etc/passwd", passwd(16000))
    alice.append("/etc/shadow", passwd(16000))
    assert references.References(alice.machine, Mock()).job().variables["HOME"] == "/root"
    assert len(logins.collect(alice.machine, [Accounts(system=True)]).numbers) == 16000
    here = Mock(machine=alice.machine, products=[Mock(users=["cyrus"], any_uid=False)])
    assert collecting.users(here) == {"cyrus": "110:8"}


def test_many_configuration_files_do_not_end_the_search(alice, monkeypatch):
    monkeypatch.setattr(references, "MAX_FILES", 2)
    for name in "abcd":
        alice.write(f"/etc/{name}.conf", f"key = /root/{name}.key\n")
        alice.write(f"/root/{name}.key", "")
    search = references.References(alice.machine, Mock(owners={}))
    search.follow([f"/etc/{name}.conf" for name in "abcd"], references.Caller())
    assert "/root/d.key" in search.paths


def test_group_is_not_rewritten_for_each_member(alice, tmp_path, monkeypatch):
    bob = Node(tmp_path / "bob", "192.0.2.2")
    group = "imap:x:5500:" + ",".join(f"user{uid}" for uid in range(10000, 10200))
    alice.append("/etc/passwd", passwd(200))
    alice.append("/etc/group", group)
    monkeypatch.setattr(accounts, "members_of", Mock(wraps=accounts.members_of))
    follow(alice, bob)
    assert group in bob.read("/etc/group") and accounts.members_of.call_count < 50


def test_setup_refuses_too_many_system_users():
    pair = two_machines()
    pair.alice.write("/etc/passwd", pair.alice.read("/etc/passwd") + passwd(5001))
    assert "creates at most 5000" in pair.run(SETUP).err
    assert_is_single(pair)


@pytest.mark.all
def test_setup_says_that_the_data_were_not_measured():
    pair = two_machines()
    assert "data fit" not in pair.run(f"{SETUP} --dry-run").err
    pair.alice.children.answer(["timeout", "20", "du"], code=124)
    assert "unknown whether the data fit" in pair.run(f"{SETUP} --dry-run").err


@pytest.mark.parametrize(
    "rows, words",
    [
        (b" 600000 /dev/vda\n 600000 /dev/vda\n", "a few minutes"),
        (b" 600000 /dev/vda\n19400000 /dev/vdb\n", "about 60 minutes"),
        (b" 600000 /dev/vda\n      0 /dev/vdb\n", "about 3 minutes for each million"),
    ],
)
@pytest.mark.all
def test_lockout_is_estimated_from_the_number_of_files(rows, words):
    pair = two_machines()
    pair.alice.children.answer(["df", "--output=iused,source"], stdout=b"IUsed Filesystem\n" + rows)
    assert f"locked out for {words}" in pair.run(f"{SETUP} --dry-run").out


def test_fifo_named_cyrus_header_does_not_block(tmp_path):
    os.mkfifo(tmp_path / "cyrus.header")
    (tmp_path / "anna").mkdir()
    (tmp_path / "anna/cyrus.header").write_text("anna\tlrswipkxtecdan\t\n")
    directories = [(str(path), ["cyrus.header"]) for path in (tmp_path, tmp_path / "anna")]
    assert cyrus.mailbox_owners(directories) == ["anna"]


@pytest.mark.parametrize(
    "name, shown",
    [
        ("example.com!user.anna.Urgent!", "user/anna/Urgent!@example.com"),
        ("user.anna.Urgent!", "user/anna/Urgent!"),
    ],
)
def test_exclamation_mark_in_a_cyrus_folder_is_no_domain(name, shown):
    assert MailboxList.external(Mock(_uses_slash=lambda: True), name) == shown


def test_closed_ports_may_have_a_byte_order_mark():
    machine = FakeMachine()
    machine.files.put(closed_ports.FILE, codecs.BOM_UTF8 + b"3306\r\n")
    assert closed_ports.listed(machine) == {3306}
