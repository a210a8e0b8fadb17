# SPDX-License-Identifier: GPL-2.0-or-later
"""docs/tutorial.md has the questions that setup and the drill ask, in their order.

To renew the page, run `tests/run journey drbd`, and see tests/lab/tutorial_reader.py.
"""

from __future__ import annotations

import re

import pytest
import tutorial
from fake_pair import disks, fencing
from fake_pair.machine import BOOT_TIME, KILLED
from fake_pair.pair import ADDRESSES
from test_task_drill import answer_drill
from test_task_setup import two_machines, without_scheduler  # noqa: F401

from mailha.console import questions
from mailha.tasks.setup import site_questions

SETUP, SETUP_AFTER_RESET, DRILL, _ = tutorial.sessions()


@pytest.fixture
def pair(monkeypatch):
    """Two machines with the addresses and the disks of the page."""
    for number, name in enumerate(("alice", "bob"), 1):
        monkeypatch.setitem(ADDRESSES, name, f"198.51.100.1{number}")
        monkeypatch.setitem(fencing.BMCS, name, f"192.0.2.10{number}")
    pair = two_machines()
    for machine in (pair.alice, pair.bob):
        machine.disks.clear()
        disks.add_volume_group(machine, "data")
        machine.write("/usr/lib/ocf/resource.d/linbit/drbd", "", 0o755)
    return pair


def follow(pair, session, monkeypatch):
    """Type the page's command and answers, require its questions, and return the result."""
    asked = []
    page = iter(zip(session.questions(), session.answers("secret")))

    def read(prompt, remedy):
        question, answer = next(page, ("", ""))
        asked.append(prompt.removeprefix("? ").removesuffix(": "))
        assert asked[-1] == question
        return answer

    monkeypatch.setattr(questions, "read", read)
    monkeypatch.setattr(questions, "read_secret", read)
    result = pair.run(session.command.removeprefix("mailha "), on=session.node)
    assert asked == session.questions(), result.out + result.err
    return result


def test_page_has_each_question_of_setup_and_of_the_drill(pair, monkeypatch):
    assert follow(pair, SETUP, monkeypatch).code == KILLED
    pair.clock.sleep(BOOT_TIME)
    # In a fake inventory, even a stopped service has its ports.
    monkeypatch.setattr(site_questions, "_is_prepared", lambda node, survey: node.name == "bob")
    assert follow(pair, SETUP_AFTER_RESET, monkeypatch).code == 0
    answer_drill(pair.bob)
    pair.inbox = {1: "a message for the user"}
    assert follow(pair, DRILL, monkeypatch).code == 0


def test_page_installs_the_required_packages():
    def packages(page):
        return set(re.search(r"apt install ((?:.*\\\n)+.*)", page.read_text())[1].split())

    assert packages(tutorial.PAGE) >= packages(tutorial.PAGE.with_name("install.md"))
