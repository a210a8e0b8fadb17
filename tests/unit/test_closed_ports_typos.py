# SPDX-License-Identifier: GPL-2.0-or-later
"""An error in the list of closed ports neither stops the mail nor opens a port."""

from __future__ import annotations

import pytest
from fake_agent_machine import run_agents_on
from test_site_services_agent import Node

from mailha.common import errors
from mailha.services.contents import SERVICES
from mailha.site.addresses import closed_ports


@pytest.fixture
def node(monkeypatch, as_root):
    node = Node(SERVICES)
    node.machine.children.answer(["nft"])
    run_agents_on(monkeypatch, node.machine)
    return node


def table_after_boot(node, *lines):
    """Start the services with this list, and return what nft has got."""
    text = "\n".join([closed_ports.EVERY_INTERFACE, *lines])
    node.machine.files.put(closed_ports.FILE, text.encode())
    node.machine.files.remove(closed_ports.LOADED)
    node.machine.children.ran.clear()
    assert node.call("start") == 0 and node.running() and node.call("stop") == 0
    return "".join(ran.stdin.decode() for ran in node.machine.children.ran if ran.argv[0] == "nft")


@pytest.mark.parametrize("typo", ["33o6", "3306 192.0.2.0/2x", "* office"])
def test_last_good_list_stays_in_effect(node, typo):
    good = table_after_boot(node, "24", "3306 192.0.2.0/24")
    assert "dport { 24, 3306 }" in good and table_after_boot(node, "24", typo) == good
    with pytest.raises(errors.Failed, match="line 3 of"):
        closed_ports.load(node.machine, [])


def test_valid_entries_apply_if_no_list_was_ever_good(node):
    table = table_after_boot(node, "24", "imap", "3306 office 192.0.2.0/24")
    assert "dport { 24, 3306 }" in table and "dport 3306 ip saddr 192.0.2.0/24 accept" in table


def test_emptied_list_does_not_return(node):
    table_after_boot(node, "993")
    assert table_after_boot(node) == table_after_boot(node, "imap") == ""
