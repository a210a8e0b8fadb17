# SPDX-License-Identifier: GPL-2.0-or-later
"""tests/run chaos --damage draws repeatable rounds, and judges them by what was served."""

from __future__ import annotations

import re
import sys
from pathlib import Path

import pytest

sys.path.append(str(Path(__file__).resolve().parents[1] / "lab"))

from chaos.promise import on_node, survey, verdict  # noqa: E402
from chaos.promise.draw import draw  # noqa: E402
from chaos.promise.serving import ACCEPTS, LOGIN, OLD_MAIL  # noqa: E402
from chaos.promise.survey import Thing  # noqa: E402
from chaos.promise.verdict import ALL_STOPS, FALSE_ALARM, FALSE_GREEN, SERVES_LESS  # noqa: E402

CAN = {"state": "ok", "text": "bob can take over"}
GREEN = {"state": "ok", "summary": "Mail flows", "takeover": CAN}
WARNS = {**GREEN, "state": "warning"}
DOWN = {**GREEN, "state": "critical", "is_mail_down": True}
DOUBTS = {**WARNS, "takeover": {"state": "warning", "text": "in doubt"}}

NO_MAIL = [ACCEPTS, LOGIN]

THINGS = [
    Thing("file", "/etc/postfix/main.cf"),
    Thing("file", "/usr/sbin/postfix"),
    Thing("file", "/var/lib/cyrus/mailboxes.db", is_shared=True),
    Thing("directory", "/var/lib/cyrus", is_shared=True, is_written=True, is_mounted=True),
    Thing("directory", "/tmp", is_written=True, is_of_machine=True),
    Thing("port", "25"),
    Thing("account", "cyrus"),
    Thing("unit", "/usr/lib/systemd/system/postfix@.service"),
]


@pytest.mark.parametrize(
    "status, missing, failures",
    [
        (GREEN, {}, set()),
        (WARNS, {}, set()),
        ({**GREEN, "state": "unknown"}, dict(before=[LOGIN]), set()),
        ({**GREEN, "state": "unknown"}, dict(before=[LOGIN], usual_state="unknown"), {FALSE_GREEN}),
        (WARNS, dict(is_damaged=False), {FALSE_ALARM}),
        (DOUBTS, {}, {FALSE_ALARM}),
        (DOWN, {}, {FALSE_ALARM}),
        (DOUBTS, dict(on_target=NO_MAIL), set()),
        (GREEN, dict(on_target=NO_MAIL), {FALSE_GREEN}),
        (WARNS, dict(on_target=["port 80"]), {FALSE_GREEN}),
        (GREEN, dict(before=[LOGIN]), {FALSE_GREEN}),
        (GREEN, dict(on_target=[OLD_MAIL]), {FALSE_GREEN}),
        (GREEN, dict(before=[OLD_MAIL], on_target=[OLD_MAIL]), set()),
        (DOWN, dict(before=NO_MAIL, on_target=NO_MAIL, after=NO_MAIL, alone=NO_MAIL), set()),
        (DOUBTS, dict(on_target=[LOGIN], after=[LOGIN], alone=[ACCEPTS]), {SERVES_LESS}),
        (DOUBTS, dict(on_target=NO_MAIL, after=NO_MAIL, alone=[LOGIN]), {SERVES_LESS, ALL_STOPS}),
    ],
)
def test_verdict(status, missing, failures):
    assert set(verdict.judge(verdict.Seen(status, **missing))) == failures


def test_round_that_was_not_judged_has_not_passed():
    line = verdict.score([{}, {verdict.NOT_JUDGED: "the lab went down"}])
    assert line.startswith("2 rounds, 1 passed") and line.endswith("not judged: 1")


def test_round_stays_the_same_when_other_files_are_missing():
    things = [*THINGS, *(Thing("file", f"/etc/postfix/table{number}") for number in range(9))]
    for number in range(1, 100):
        plan = draw(things, 7, number)
        fewer = [
            thing for thing in things if "table" not in thing.name or thing.name == plan.target
        ]
        assert draw(fewer[::-1], 7, number) == plan


def test_round_stays_the_same_when_a_mailbox_has_another_id():
    def targets(mailbox):
        things = [*THINGS, Thing("file", f"/var/spool/{mailbox}/index", is_shared=True)]
        plans = [draw(things, 7, number) for number in range(1, 100)]
        return [plan.target.replace(mailbox, "ID") for plan in plans]

    assert targets("g/d/gda3tjst1l1j40c92y6rxe39") == targets("k/3/k31tciud1ydd7wcenp8qy961")


def test_each_thing_way_and_place_is_drawn():
    plans = [draw(THINGS, 1, number) for number in range(1, 500)]
    assert {plan.target for plan in plans} == {thing.name for thing in THINGS}
    assert {plan.where for plan in plans} == {"active", "standby", "both", "disk"}
    ways = {"delete", "garble", "owner", "link", "differ", "fill", "take"}
    assert {plan.way for plan in plans} == ways
    assert {plan.way for plan in plans if plan.target == "/tmp"} == {"fill"}
    assert not draw(THINGS, 1, 0).way


@pytest.mark.parametrize("way, left", [("garble", "# a\n\n%%%%%\n"), ("differ", "# a\n\n")])
def test_damage_hits_a_setting_and_no_comment(tmp_path, way, left):
    path = tmp_path / "main.cf"
    path.write_text("# a\n\nb = c\n")
    on_node.damage_path(path, way, "salt")
    assert path.read_text() == left


def test_trace_has_the_paths_of_the_site_and_not_of_systemd():
    traced = """\
1     openat(AT_FDCWD</>, "/etc/fstab", O_RDONLY) = 9</etc/fstab>
120   execve("/usr/sbin/postfix", ["postfix"], 0x55 /* 5 vars */) = 0
120   openat(AT_FDCWD</var/spool/postfix>, "pid/a", O_RDWR) = 3</var/spool/postfix/pid/a>
121   openat(AT_FDCWD</>, "/var/spool/postfix/pid/a", O_RDONLY) = 3</var/spool/postfix/pid/a>
"""
    assert survey.paths_in(traced) == {"/usr/sbin/postfix": False, "/var/spool/postfix/pid/a": True}


def test_mode_imports_nothing_of_mailha():
    for path in Path(survey.__file__).parent.glob("*.py"):
        assert not re.search(r"(?m)^\s*(from|import) mailha", path.read_text()), path
