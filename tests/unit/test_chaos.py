# SPDX-License-Identifier: GPL-2.0-or-later
"""tests/run chaos detects violated invariants, and has valid faults for each product."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

sys.path.append(str(Path(__file__).resolve().parents[1] / "lab"))

from chaos import faults, strikes  # noqa: E402
from chaos.examples import EXAMPLES  # noqa: E402
from chaos.judge import Green, Rejection, Seen, Spell, Stop, judge  # noqa: E402
from twonode.chassislog import BUTTON, POWER, Entry  # noqa: E402

BEGAN = 1000.0
DISK = "/dev/san-kopano"


def entry(when, what, node="bob", who=POWER):
    return Entry(BEGAN + when, node, who, what)


def test_round_without_violation_passes():
    assert judge(Seen(
        BEGAN, silence=20, away=120, may_fence={"bob"}, fencings=[(BEGAN + 30, "bob")],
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
    (dict(fencings=[(BEGAN + 30, "bob")], chassis=[entry(6, "off")], may_fence={"alice"}),
     "bob was fenced, although it was healthy"),
    (dict(services=[Spell("bob", "cyrmaster", BEGAN - 50, BEGAN + 9),
                    Spell("alice", "cyrmaster", BEGAN + 4, BEGAN + 90)]),
     "cyrmaster was on alice and bob at once"),
    (dict(services=[Spell("bob", "kopano-ical", BEGAN - 50, BEGAN + 9)],
          stops=[Stop(BEGAN + 4, "bob", "groupware", "kopano-.*")]),
     "groupware on bob succeeded after 4 s, and left kopano-ical"),
    (dict(failed_failover="no mail"), "the check was green, but the failover failed"),
    (dict(needless_stop="refresh has stopped it"), "must keep running"),
])
def test_violation_is_reported(wrong, finding):
    findings = judge(Seen(BEGAN, **{"away": 120.0, "may_fence": {"bob"}, **wrong}))
    assert len(findings) == 1
    assert finding in findings[0]


def test_handover_or_overlap_before_the_round_is_accepted():
    assert judge(Seen(BEGAN, spells=[
        Spell("bob", DISK, BEGAN - 50, BEGAN - 40), Spell("alice", DISK, BEGAN - 45, BEGAN + 6),
        Spell("bob", DISK, BEGAN + 7, BEGAN + 90), Spell("bob", "192.0.2.1", BEGAN, BEGAN + 90),
        # Seen only once, so there is no period in which it was certainly held.
        Spell("alice", DISK, BEGAN + 20.01, BEGAN + 20)])) == []


def test_restart_and_services_of_others_are_not_left_by_a_stop():
    assert judge(Seen(BEGAN, stops=[Stop(BEGAN + 4, "bob", "groupware", "kopano-.*")], services=[
        Spell("bob", "kopano-server", BEGAN - 50, BEGAN + 3.8),
        Spell("bob", "kopano-server", BEGAN + 4.3, BEGAN + 90),
        Spell("bob", "mariadb", BEGAN - 50, BEGAN + 90),
        Spell("alice", "kopano-ical", BEGAN, BEGAN + 90)])) == []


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
    rounds = [strikes.draw(product, 7, number) for number in range(1, 3 * len(tasks), 3)]
    assert sorted(task.name for task, _ in rounds) == sorted(tasks)


@pytest.mark.parametrize("example", EXAMPLES)
def test_acts_have_valid_shell_syntax(example):
    scripts = [f"{act.do}\n{act.undo}" for act in EXAMPLES[example].acts.values()]
    subprocess.run(["sh", "-n"], input="\n".join(scripts), text=True, check=True)


@pytest.mark.parametrize("example", EXAMPLES)
def test_first_rounds_have_every_act_and_print_a_command_that_repeats_them(example):
    names = set()
    for number in range(24):
        drawn = strikes.draw(example, 7, number)
        assert strikes.parse("+".join(map(str, drawn)), example) == drawn
        names.update(strike.name for strike in drawn)
    assert names >= {*EXAMPLES[example].acts, "failover", "poweroff"}
