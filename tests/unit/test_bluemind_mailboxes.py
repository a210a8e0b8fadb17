# SPDX-License-Identifier: GPL-2.0-or-later
"""Mailboxes that a power cut has closed in the Cyrus of BlueMind 3 and 4."""

from __future__ import annotations

import pytest
from bluemind_node import RESOURCE, Node, prepare
from cli_machine import call, configuration
from cyrus_instance import MASTER
from cyrus_mailboxes import Mailboxes
from fake_machine import FakeUnit, Program

from mailha.cluster import cib
from mailha.products.bluemind.product import PRODUCT
from mailha.products.product import MailboxState

MENDING = f"mailha-mailboxes@{RESOURCE}.service"


@pytest.fixture
def node(tmp_path, capfd, monkeypatch, request):
    """A node with BlueMind, 4.9 unless another is asked for, on which anna's mailbox is closed."""
    found = Node(tmp_path, capfd, getattr(request, "param", "4.9"))
    prepare(monkeypatch, found)
    found.machine.systemd.add(MENDING, FakeUnit(program=Program("/usr/bin/python3")))
    if "cyrus" in found.names:
        found.unit("cyrus").program.executable = MASTER
    # The Cyrus 2.4 of old releases has no cyr_info, and neither has this one.
    found.machine.files.put("/etc/imapd.conf", f"configdirectory: {tmp_path}\nunixhierarchysep: no"
                            f"\npartition-default: {tmp_path}/mail\n".encode())
    found.mailboxes = Mailboxes(found.machine, tmp_path / "mail")
    found.mailboxes.add("user.anna", closed=True)
    return found


def checked(node):
    """Return what `mailha check` finds out about the mailboxes."""
    node.machine.children.answer(cib.QUERY, stdout=configuration(
        f'<primitive id="{RESOURCE}" class="ocf" provider="mailha" type="bluemind"/>'))
    unknown = []
    found = PRODUCT.mailboxes(node.machine, cib.read(node.machine, 5.0), unknown)
    assert not unknown
    return found


@pytest.mark.parametrize("node", ["3.5", "4.9"], indirect=True)
def test_the_mending_follows_the_start_and_ends_before_cyrus(node):
    node.started()
    assert MENDING in node.alive()
    node.stops()
    stopped = [name for order, name, *_ in node.machine.systemd.calls if order == "stop"]
    assert stopped.index(MENDING) < stopped.index("bm-cyrus-imapd.service")


def test_a_closed_mailbox_is_named_by_check_and_opened(node):
    node.started()
    assert checked(node) == {RESOURCE: MailboxState(closed=["user.anna"])}
    assert call(node.machine, "mailboxes", RESOURCE)[:2] == (1, "user.anna\n")
    assert call(node.machine, "mailboxes", "--repair", RESOURCE).code == 0
    assert checked(node) == {RESOURCE: MailboxState(mended=["user.anna"])}


def test_a_mailbox_that_stays_closed_is_not_green(node):
    node.started()
    (node.mailboxes.place("user.anna") / "2.").unlink()
    assert call(node.machine, "mailboxes", "--repair", RESOURCE).code == 1
    answer = node.monitor(10)
    assert answer.code == 190 and "Cyrus cannot open the mailbox user.anna" in answer.reason


@pytest.mark.parametrize("node", ["5.1"], indirect=True)
def test_bluemind_5_has_no_cyrus_and_no_mending(node):
    assert MENDING not in node.started().alive()
    assert node.monitor(10).code == 0 and checked(node) == {}
    assert "does not run Cyrus" in call(node.machine, "mailboxes", RESOURCE).err
