# SPDX-License-Identifier: GPL-2.0-or-later
"""No doubtful evidence lets the guard start while a peer may have survived its watchdog."""

import pytest
from test_fencing_guard_watchdog import STALL, guard  # noqa: F401

from mailha.cluster import absence
from mailha.node.commands import ChildResult

SUCCESS = "Operation 'reboot' [647] targeting bob using st-bob returned 0"


@pytest.fixture
def alice(guard):  # noqa: F811
    """The guard after the fencing of bob, which is still in Corosync."""
    guard.bob.simulate(STALL)
    return guard


def log_entry(alice, age, text=SUCCESS, program="pacemaker-fenced", unit="pacemaker.service"):
    """Let the journal have one entry, written `age` seconds before the fencing ended."""
    written = alice.machine.clock.wall() - 1 - age

    def journalctl(ran):
        options = dict(word.partition("=")[::2] for word in ran.argv)
        since, until = options.get("--since", "@0"), options.get("--until", "@inf")
        is_found = (
            float(since[1:]) <= written <= float(until[1:])
            and options.get("SYSLOG_IDENTIFIER", program) == program
            and options.get("_SYSTEMD_UNIT", unit) == unit
        )
        return ChildResult(0, text.encode() if is_found else b"")

    alice.machine.children.answer(["journalctl"], function=journalctl)


@pytest.mark.parametrize("age, code", [(-5, 1), (-1, 0), (17, 0), (19, 1), (3600, 1)])
def test_only_a_device_that_succeeded_in_this_fencing_proves_that_the_peer_is_off(alice, age, code):
    log_entry(alice, age)
    assert alice.start().code == code


@pytest.mark.parametrize("origin", [{"program": "logger"}, {"unit": "session-3.scope"}])
def test_message_of_another_program_proves_nothing(alice, origin):
    log_entry(alice, 0, **origin)
    assert alice.start().code == 1


@pytest.mark.parametrize(
    "old, new",
    [("bob using", "carol using"), ("st-bob", "watchdog"), ("d 0", "d -62"), ("reboot", "on")],
)
def test_other_result_of_a_device_proves_nothing(alice, old, new):
    log_entry(alice, 0, SUCCESS.replace(old, new))
    assert alice.start().code == 1


def test_unreadable_journal_proves_nothing(alice):
    alice.machine.children.answer(["journalctl"], code=1)
    assert alice.start().code == 1


@pytest.mark.parametrize("members", [b"", b"runtime.members.2.join_count (u32) = x"])
def test_silent_corosync_is_not_taken_for_an_absent_peer(alice, members):
    alice.machine.children.answer(absence.MEMBERS_COMMAND, stdout=members)
    assert alice.start().code == 1


def test_unreadable_time_of_the_fencing_is_not_taken_for_an_old_one(guard):  # noqa: F811
    guard.bob.simulate("-99 leaves, -50 joins_again")
    guard.bob.fencings = '<fence_event action="reboot" status="success" completed="today"/>'
    guard.bob.has_history = False
    assert guard.start().code == 1
