# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha restore` on the fake pair: the services never run on half of the data."""

from __future__ import annotations

import pytest
from fake_pair import interrupted, serving_pair
from fake_pair.interruptions import abort, kill
from fake_pair.restore import ASIDE, DATA
from test_task_setup import SETUP, two_machines

from mailha.services.contents import ISOLATED
from mailha.steps import corosync

RESTORE = "restore /backup --yes"


def with_data():
    pair = serving_pair()
    pair.alice.write(DATA, "previous")
    for machine in (pair.alice, pair.bob):
        machine.write(f"{corosync.CIB}/cib.xml", "<primitive/>")
    return pair


def half_restored():
    pair = with_data()
    pair.at_moment = lambda kind, text: pair.alice.read(DATA) == "half" and kill(pair)
    assert pair.run(RESTORE).code == 1
    pair.at_moment = lambda kind, text: None
    pair.alice.journal.clear()
    return pair


def served(pair):
    """Return the data on which the mail server runs, or "nothing"."""
    is_running = pair.cluster.places(pair.site.server[-1].name)
    return pair.alice.read(DATA) if is_running else "nothing"


def continue_if_unfinished(pair):
    assert served(pair) in ("previous", "nothing", "restored")
    if "no restore is unfinished" in pair.run("restore --yes").err:
        pair.run("status --probe")


@pytest.mark.extended
def test_killed_restore_is_continued():
    for pair in interrupted(with_data, RESTORE, again=continue_if_unfinished):
        assert served(pair) == "restored" and pair.alice.read(ASIDE) == "previous"


@pytest.mark.extended
def test_aborted_restore_ends_with_mail_running():
    for pair in interrupted(with_data, RESTORE, by=abort, again="status --probe"):
        assert served(pair) in ("previous", "restored")


@pytest.mark.extended
def test_killed_undo_is_continued():
    for pair in interrupted(half_restored, "restore --undo --yes", again=continue_if_unfinished):
        assert served(pair) == "previous"


def test_unfinished_restore_is_reported_and_excludes_another_one():
    pair = half_restored()
    assert "mailha restore --undo" in " ".join(pair.run("status").out.split())
    assert "another restore is unfinished" in pair.run("restore /other --yes").err
    assert "a restore is unfinished" in pair.run("backup -- true").err
    assert "alice has the mail disk" in pair.run(RESTORE, on="bob").err
    assert served(pair) == "nothing"


def test_setup_does_not_pair_an_isolated_site():
    pair = two_machines()
    pair.alice.write(ISOLATED, "")
    assert "mailha restore --pair-is-gone" in pair.run(SETUP).err


@pytest.mark.parametrize("command", ["status", "check"])
def test_isolated_site_is_not_sent_to_setup(command):
    pair = two_machines()
    pair.alice.write(ISOLATED, "")
    output = " ".join(pair.run(command).out.split())
    assert "mailha restore --pair-is-gone" in output and "mailha setup" not in output


def test_undo_does_not_advise_reinstalling_an_untouched_machine():
    assert "no restore is unfinished" in two_machines().run("restore --undo").err
