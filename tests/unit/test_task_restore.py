# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha restore` on the fake pair: the services never run on half of the data."""

from __future__ import annotations

import json
from dataclasses import asdict

import pytest
from fake_pair import FakePair, interrupted, serving_pair
from fake_pair.interruptions import abort, kill
from fake_pair.restore import ASIDE, CLOSED, DATA
from test_task_setup import SETUP, two_machines

from mailha.common import errors
from mailha.console import questions
from mailha.services.contents import ISOLATED, JOBS, SINGLE_FILE
from mailha.steps import corosync
from mailha.tasks.restore import on_machine
from mailha.tasks.restore.record import RestoreRecord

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


@pytest.mark.all
def test_killed_restore_is_continued():
    for pair in interrupted(with_data, RESTORE, again=continue_if_unfinished):
        assert served(pair) == "restored" and pair.alice.read(ASIDE) == "previous"


@pytest.mark.all
def test_aborted_restore_ends_with_mail_running():
    def again(pair):
        assert served(pair) in ("previous", "restored")
        if "the jobs wait" in pair.run("status --probe").out:
            pair.run("restore --yes")

    for pair in interrupted(with_data, RESTORE, by=abort, again=again):
        assert served(pair) in ("previous", "restored")


@pytest.mark.all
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


def test_restore_closes_the_backup_to_other_users():
    pair = with_data()
    assert pair.run("restore /backup --dry-run").code == 0 and not pair.alice.read(CLOSED)
    assert pair.run(RESTORE).code == 0 and pair.alice.read(CLOSED) == "/backup"


def test_data_are_not_exchanged_under_a_service_that_survives_the_ban(monkeypatch):
    pair = with_data()
    monkeypatch.setattr(pair.cluster, "place", lambda: None)
    result = pair.run(RESTORE)
    assert result.code == 1 and "did not stop" in result.err
    assert served(pair) == "previous" and not pair.alice.files.exists(ASIDE)


def test_purge_job_does_not_run_before_the_repair(monkeypatch):
    def note(machine, saved):
        seen.append((served(pair), bool(pair.cluster.places(jobs))))
        return ""

    pair, seen = with_data(), []
    jobs = pair.site.contents.resource(JOBS)
    monkeypatch.setattr("fake_pair.restore.run_repair", note)
    assert pair.run(RESTORE).code == 0
    assert seen == [("restored", False)] and pair.cluster.places(jobs)


def has_jobs(pair):
    return bool(pair.cluster.places(pair.site.contents.resource(JOBS)))


@pytest.mark.parametrize("error", [errors.Failed("Dovecot does not answer"), OSError(5, "I/O")])
@pytest.mark.parametrize("is_fixed", [True, False])
def test_jobs_wait_after_a_failed_repair_while_the_mail_runs(monkeypatch, error, is_fixed):
    def run(machine, saved):
        if faults:
            raise faults[0]
        return ""

    pair, faults = with_data(), [error]
    monkeypatch.setattr("fake_pair.restore.run_repair", run)
    for command in (RESTORE, "restore --yes"):
        result = pair.run(command)
        assert result.code == 1 and "--ignore repair" in " ".join(result.err.split())
        assert served(pair) == "restored" and not has_jobs(pair)
    status = " ".join(pair.run("status").out.split())
    assert "the jobs wait" in status and "mailha restore --ignore repair" in status
    if is_fixed:
        faults.clear()
    result = pair.run("restore --yes" if is_fixed else "restore --ignore repair --yes")
    assert result.code == 0 and ("not repaired" in result.out) != is_fixed
    assert has_jobs(pair) and "the jobs wait" not in pair.run("status").out


def test_abort_during_the_repair_does_not_start_the_jobs(monkeypatch):
    def run(machine, saved):
        raise KeyboardInterrupt

    pair = with_data()
    monkeypatch.setattr("fake_pair.restore.run_repair", run)
    assert "aborted" in pair.run(RESTORE).err
    assert served(pair) == "restored" and not has_jobs(pair)


def test_undo_after_the_mail_has_run_needs_consent_to_used_uids(monkeypatch):
    def run(machine, saved):
        raise errors.Failed("Dovecot does not answer")

    pair = with_data()
    monkeypatch.setattr("fake_pair.restore.run_repair", run)
    assert pair.run(RESTORE).code == 1
    result = pair.run("restore --undo --yes")
    assert result.code == 1 and "--ignore counters" in " ".join(result.err.split())
    assert served(pair) == "restored"
    assert pair.run("restore --undo --ignore counters --yes").code == 0
    assert served(pair) == "previous" and has_jobs(pair)


def fail_over(pair):
    pair.bob.execute("crm_attribute", "--node", "alice", "--name", "standby", "--update", "on")


def test_data_are_not_exchanged_after_a_failover_during_the_stop():
    def at_moment(kind, text):
        if served(pair) == "nothing":
            pair.at_moment = lambda kind, text: None
            fail_over(pair)

    pair = with_data()
    pair.at_moment = at_moment
    result = pair.run(RESTORE)
    assert result.code == 1 and "the mail disk has moved to bob" in result.err
    assert pair.alice.read(DATA) == "previous"


@pytest.mark.parametrize(
    "make, event, reason",
    [
        (with_data, fail_over, "bob has the mail disk"),
        (FakePair, lambda pair: pair.alice.write(SINGLE_FILE, ""), "already has a mail server"),
    ],
)
def test_data_are_not_exchanged_after_a_change_at_the_prompt(monkeypatch, make, event, reason):
    def answer(prompt, remedy):
        event(pair)
        return True

    pair = make()
    pair.alice.write(DATA, "previous")
    monkeypatch.setattr("os.isatty", lambda descriptor: True)
    monkeypatch.setattr(questions, "ask_yes_no", answer)
    result = pair.run("restore /backup" + (" --pair-is-gone" if make is FakePair else ""))
    assert result.code == 1 and reason in result.err
    assert pair.alice.read(DATA) == "previous"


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


def test_another_address_is_not_ignored_once_the_site_has_one():
    pair = FakePair()
    begun = RestoreRecord("/backup", "/backup", [], "", done=["address"], address="192.0.2.7")
    pair.alice.write(f"{on_machine.DIRECTORY}/record.json", json.dumps(asdict(begun)))
    result = pair.run("restore --pair-is-gone --address 192.0.2.8 --dry-run")
    assert result.code == 1 and "already has the address 192.0.2.7" in result.err
