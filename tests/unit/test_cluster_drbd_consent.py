# SPDX-License-Identifier: GPL-2.0-or-later
"""When `mailha takeover` asks for consent to a DRBD copy, and for how long the handler sees it."""

from __future__ import annotations

import drbd_records
import pytest
from fake_machine import FakeMachine

from mailha.cluster import drbd_consent, drbd_rules, mirrors
from mailha.cluster.drbd_consent import COMMAND, UNIT, Consent
from mailha.node import drbd


@pytest.fixture
def machine():
    """Return a machine on which the handler sees the locks of this process as another one's."""
    machine = FakeMachine()
    machine.files.locked_by_others = machine.files.locked
    return machine


@pytest.mark.parametrize("process", [COMMAND, UNIT])
def test_consent_lasts_until_the_process_leaves_its_block(machine, process):
    with Consent(machine, process) as consent:
        assert not drbd_consent.is_given(machine)
        consent.give()
        consent.give()
        assert drbd_consent.is_given(machine)
    assert not drbd_consent.is_given(machine)


def test_consent_can_be_given_again_after_it_was_withdrawn(machine):
    with Consent(machine, COMMAND) as consent:
        consent.withdraw()
        consent.give()
        consent.withdraw()
        consent.give()
        assert drbd_consent.is_given(machine)


def test_consent_of_the_unit_outlives_the_command(machine):
    with Consent(machine, UNIT) as unit:
        with Consent(machine, COMMAND) as command:
            command.give()
            unit.give()
        assert drbd_consent.is_given(machine)


def test_only_root_can_give_consent(machine):
    Consent(machine, COMMAND).give()
    assert machine.files.modes[drbd_consent.DIRECTORY] == 0o700
    assert machine.files.modes["/run/mailha"] == 0o755


@pytest.mark.parametrize(
    "state, node, newest, needs_consent",
    [
        ("standby dead, writes suspended", "alice", "", False),
        ("standby dead, writes suspended", "alice", "bob", True),
        ("standby forced and demoted", "bob", "", False),
        ("primary dead", "bob", "", True),
        ("primary dead", "bob", "bob", False),
        ("primary dead, standby restarted", "bob", "", True),
        ("standby disconnected", "bob", "bob", True),
        ("two volumes, one of primary detached, writes suspended", "alice", "", True),
    ],
)
def test_takeover_asks_unless_the_copy_is_provably_the_newest(state, node, newest, needs_consent):
    mirror = drbd.parse(drbd_records.output(state, node))["mail"]
    copy = mirrors.own_copy(mirror, newest, node)
    assert drbd_rules.takeover_needs_consent(copy) == needs_consent
