# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha mailboxes`, as the unit and an administrator call it: when it mends, and what it keeps.

That Cyrus opens the mailboxes then is shown in tests/lab/test_cyrus_closed_mailboxes.py.
"""

from __future__ import annotations

from dataclasses import replace

import pytest
from cli_machine import call
from cyrus_instance import BIN, Node, prepare
from cyrus_mailboxes import Mailboxes
from fake_machine import FakeUnit, Program

MENDING = "mailha-mailboxes@server1.service"


@pytest.fixture
def node(tmp_path, capfd, monkeypatch):
    """A node with a Cyrus that does not run yet, and in which anna's mailbox is closed."""
    found = Node(tmp_path, capfd)
    prepare(monkeypatch, found)
    found.mending = found.machine.systemd.add(MENDING,
                                              FakeUnit(program=Program("/usr/bin/python3")))
    found.mailboxes = Mailboxes(found.machine, tmp_path / "cyrus-server1/data/partition1")
    found.mailboxes.add("user.anna", closed=True)
    return found


def mend(node, *more):
    """Call `mailha mailboxes --mend`."""
    return call(node.machine, "mailboxes", "--mend", *more, "server1")


# A long START section

def start_slowly(node, **habits):
    """Start a Cyrus that recovers for 650 s, and listens after 700 s; return when that is."""
    unit = node.units["server1"]
    recovery = Program(f"{BIN}/ctl_cyrusdb", arguments=["ctl_cyrusdb", "-r"], exit_after=650)
    unit.program = replace(unit.program, listen_after=700, children=[recovery], **habits)
    ready = node.machine.clock.monotonic() + 700
    assert node.start(timeout=600).code == 0
    return ready


def test_nothing_is_reconstructed_while_cyrus_recovers_its_databases(node):
    ready = start_slowly(node)
    assert mend(node).code == 0 and node.mailboxes.reconstructed == ["user.anna"]
    assert node.machine.clock.monotonic() >= ready


def test_a_list_that_is_being_recovered_is_not_judged(node):
    start_slowly(node)
    said = call(node.machine, "mailboxes", "server1")
    assert said.code == 1 and "still prepares its start" in said.err and not said.out


def test_a_cyrus_that_dies_in_its_recovery_is_not_mended(node):
    start_slowly(node, exit_after=640, exit_code=1)
    said = mend(node)
    assert said.code == 1 and "does not run" in said.err and node.mailboxes.is_closed("user.anna")
