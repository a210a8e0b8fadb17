# SPDX-License-Identifier: GPL-2.0-or-later
"""tests/run chaos detects violated invariants, and has valid faults for each product."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

sys.path.append(str(Path(__file__).resolve().parents[1] / "lab"))

from chaos import faults  # noqa: E402
from chaos.judge import Green, Rejection, Seen, Spell, judge  # noqa: E402
from twonode.chassislog import BUTTON, POWER, Entry  # noqa: E402

BEGAN = 1000.0
DISK = "/dev/san-kopano"


def entry(when, what, node="bob", who=POWER):
    return Entry(BEGAN + when, node, who, what)


def test_round_without_violation_passes():
    assert judge(Seen(
        BEGAN, silence=20, away=120, may_fence=True, fencings=[(BEGAN + 30, "bob")],
        chassis=[entry(5, "power off", who=BUTTON), entry(6, "off"), entry(20, "on")],
        spells=[Spell("bob", DISK, BEGAN - 50, BEGAN + 6),
                Spell("alice", DISK, BEGAN + 31, BEGAN + 90)])) == []


@pytest.mark.parametrize("wrong, finding", [
    (dict(lost={"<1@example.com>"}), "1 acknowledged messages are lost"),
    (dict(unread="no answer"), "cannot be read: no answer"),
    (dict(trouble="bob is offline"), "did not recover by itself: bob is offline"),
    (dict(silence=121.0), "121 s without mail"),
    (dict(greens=[Green(BEGAN + 190, "bob", 185, "Mail flows")]), "bob was green after 185 s"),
    (dict(rejections=[Rejection(BEGAN - 9, "old@town.example", "550 unknown"),
                      Rejection(BEGAN + 9, "new@town.example", "550 unknown")]),
     "new@town.example was rejected"),
    (dict(tracebacks=["alice: Traceback"]), "1 tracebacks"),
    (dict(spells=[Spell("bob", DISK, BEGAN - 50, BEGAN + 6),
                  Spell("alice", DISK, BEGAN + 4, BEGAN + 90)]), "at once, for 2.0 s"),
    (dict(fencings=[(BEGAN + 30, "bob")], chassis=[entry(-900, "on")]), "bob had power"),
    (dict(fencings=[(BEGAN + 30, "bob")],
          chassis=[entry(-900, "off"), entry(-880, "on"), entry(40, "off"),
                   entry(6, "off", "alice")]), "bob had power"),
    (dict(fencings=[(BEGAN + 30, "bob")], chassis=[entry(6, "off")], may_fence=False),
     "bob was fenced"),
])
def test_violation_is_reported(wrong, finding):
    findings = judge(Seen(BEGAN, **{"away": 120.0, "may_fence": True, **wrong}))
    assert len(findings) == 1
    assert finding in findings[0]


def test_handover_or_overlap_before_the_round_is_accepted():
    assert judge(Seen(BEGAN, spells=[
        Spell("bob", DISK, BEGAN - 50, BEGAN - 40), Spell("alice", DISK, BEGAN - 45, BEGAN + 6),
        Spell("bob", DISK, BEGAN + 7, BEGAN + 90), Spell("bob", "192.0.2.1", BEGAN, BEGAN + 90),
        # Seen only once, so there is no period in which it was certainly held.
        Spell("alice", DISK, BEGAN + 20.01, BEGAN + 20)])) == []


@pytest.mark.parametrize("product", sorted(faults.SERVICES))
def test_fault_scripts_have_valid_shell_syntax(product):
    scripts = [fault.hurt for fault in faults.of(product).values() if isinstance(fault.hurt, str)]
    assert scripts
    for script in scripts:
        subprocess.run(["sh", "-n"], input=script, text=True, check=True)


def test_green_status_of_an_earlier_round_is_not_reported_again():
    assert judge(Seen(BEGAN, greens=[Green(BEGAN - 10, "bob", 185, "Mail flows")])) == []


@pytest.mark.parametrize("product", sorted(faults.SERVICES))
def test_each_task_meets_a_fault_before_any_task_is_repeated(product):
    tasks = faults.tasks_of(product)
    rounds = [faults.draw(product, 7, number) for number in range(1, 3 * len(tasks), 3)]
    assert sorted(task.name for task, _ in rounds) == sorted(tasks)
