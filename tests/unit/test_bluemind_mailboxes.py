# SPDX-License-Identifier: GPL-2.0-or-later
"""Mailboxes damaged by a power cut in the Cyrus of BlueMind 3 and 4."""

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

REPAIR_UNIT = f"mailha-mailboxes@{RESOURCE}.service"


@pytest.fixture
def node(tmp_path, capfd, monkeypatch, request):
    """A node with BlueMind (4.9 by default) on which anna's mailbox is damaged."""
    node = Node(tmp_path, capfd, getattr(request, "param", "4.9"))
    prepare(monkeypatch, node)
    node.machine.systemd.add(REPAIR_UNIT, FakeUnit(program=Program("/usr/bin/python3")))
    if "cyrus" in node.names:
        node.unit("cyrus").program.executable = MASTER
    # The Cyrus 2.4 of old releases has no cyr_info, so this node has none either.
    node.machine.files.put("/etc/imapd.conf", f"configdirectory: {tmp_path}\nunixhierarchysep: no"
                           f"\npartition-default: {tmp_path}/mail\n".encode())
    node.mailboxes = Mailboxes(node.machine, tmp_path / "mail")
    node.mailboxes.add("user.anna", damaged=True)
    return node


def checked(node):
    """Return the mailbox states that `mailha check` collects."""
    node.machine.children.answer(cib.QUERY, stdout=configuration(
        f'<primitive id="{RESOURCE}" class="ocf" provider="mailha" type="bluemind"/>'))
    unknown = []
    states = PRODUCT.mailboxes(node.machine, cib.read(node.machine, 5.0), unknown)
    assert not unknown
    return states


@pytest.mark.parametrize("node", ["3.5", "4.9"], indirect=True)
def test_repair_starts_after_cyrus_and_stops_before_it(node):
    node.started()
    assert REPAIR_UNIT in node.alive()
    node.stops()
    stopped = [name for verb, name, *_ in node.machine.systemd.calls if verb == "stop"]
    assert stopped.index(REPAIR_UNIT) < stopped.index("bm-cyrus-imapd.service")


def test_damaged_mailbox_is_reported_and_repaired(node):
    node.started()
    assert checked(node) == {RESOURCE: MailboxState(closed=["user.anna"])}
    assert call(node.machine, "mailboxes", RESOURCE)[:2] == (1, "user.anna\n")
    assert call(node.machine, "mailboxes", "--repair", RESOURCE).code == 0
    assert checked(node) == {RESOURCE: MailboxState(mended=["user.anna"])}


def test_unrepaired_mailbox_degrades(node):
    node.started()
    (node.mailboxes.place("user.anna") / "2.").unlink()
    assert call(node.machine, "mailboxes", "--repair", RESOURCE).code == 1
    answer = node.monitor(10)
    assert answer.code == 190 and "Cyrus cannot open the mailbox user.anna" in answer.reason


@pytest.mark.parametrize("node", ["5.1"], indirect=True)
def test_bluemind_5_has_no_cyrus_and_no_repair(node):
    assert REPAIR_UNIT not in node.started().alive()
    assert node.monitor(10).code == 0 and checked(node) == {}
    assert "is not running Cyrus" in call(node.machine, "mailboxes", RESOURCE).err
