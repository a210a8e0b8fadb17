# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha takeover` with a DRBD copy that may lack mail: no service sees the old counters."""

from __future__ import annotations

import errno
import re
import shlex

import fake_journal
import pytest
from fake_machine import ChildResult
from fake_pair import interrupted, serving_pair
from fake_pair.interruptions import abort, kill
from fake_pair.machine import BOOT_TIME
from test_task_takeover import (
    network,  # noqa: F401  (a fixture)
    with_dead_power_supply,
    with_outdated_copy,
    without_alice,
    without_standby,
)

from mailha.check.outages import TAKEOVER_HOLD
from mailha.common import errors
from mailha.console import questions
from mailha.products.counters import uid_gap
from mailha.steps import counters, databases
from mailha.steps.drbd import NAME
from mailha.tasks.takeover import hold

TAKEOVER = "takeover --yes --accept-data-loss"

FOLDER = "/var/lib/mailha-disk-2/var/vmail/anna"
UIDLIST = f"{FOLDER}/dovecot-uidlist"

NEXT_UID = 5


def next_uid(machine, path=UIDLIST):
    return int(re.search(r" N(\d+)", machine.path(path).read_text())[1])


def watched(pair):
    """Give bob a folder. pair.started gets its next UID at each start of a service on bob."""
    for machine in (pair.alice, pair.bob):
        machine.write(UIDLIST, f"3 V7 N{NEXT_UID}\n")
    services = {pair.site.server[-1].name, pair.site.mta.name, pair.site.contents.resource("jobs")}
    pair.started, notify = [], pair.cluster._notify

    def record(action, node, resource):
        if (action, node) == ("start", "bob") and resource.identifier in services:
            pair.started.append(next_uid(pair.bob))
        notify(action, node, resource)

    pair.cluster._notify = record
    return pair


def take_over(pair):
    return pair.run(TAKEOVER, on="bob", stdin="alice\n")


def is_held(pair):
    return TAKEOVER_HOLD in pair.cluster.constraints


def serves_with_a_gap(pair):
    is_running = pair.cluster.places(pair.site.server[-1].name) == ["bob"]
    return is_running and not is_held(pair) and min(pair.started) > NEXT_UID + uid_gap(0)


def left_unfinished():
    """Return a pair whose takeover was killed before it raised a counter."""
    pair = watched(with_dead_power_supply())
    pair.at_moment = lambda kind, text: text == "before RaiseCounters on bob" and kill(pair)
    assert "run it again" in take_over(pair).err and is_held(pair) and not pair.started
    pair.at_moment = lambda kind, text: None
    return pair


@pytest.mark.parametrize(
    "make, age", [(with_dead_power_supply, 600), (with_outdated_copy, hold.UNKNOWN_AGE)]
)
def test_gap_grows_with_the_time_since_the_contact_was_lost(make, age):
    pair = watched(make())
    result = take_over(pair)
    assert result.code == 0 and "warning" not in result.out and serves_with_a_gap(pair)
    assert uid_gap(age) <= next_uid(pair.bob) - 2 * NEXT_UID <= uid_gap(age + 60)
    assert not pair.cluster.cib.xpath("//*[contains(@id, 'takeover')]")


def reboot_and_repeat(pair):
    pair.bob.reboot(is_clean=False)
    pair.clock.sleep(BOOT_TIME)
    take_over(pair)


@pytest.mark.parametrize("by, again", [(kill, None), (abort, None), (kill, reboot_and_repeat)])
@pytest.mark.all
def test_interrupted_takeover_starts_no_service_with_the_old_counters(by, again):
    def make():
        return watched(with_dead_power_supply())

    for pair in interrupted(make, TAKEOVER, on="bob", stdin="alice\n", by=by, again=again):
        assert serves_with_a_gap(pair)


@pytest.mark.parametrize("has_returned", [False, True])
def test_status_names_the_command_that_finishes_the_takeover(has_returned):
    pair = left_unfinished()
    if has_returned:
        pair.alice.power_on()
        pair.clock.sleep(BOOT_TIME)
    status = " ".join(pair.run("status", on="bob").out.split())
    assert "until a takeover has raised" in status and "mailha takeover" in status
    if has_returned:
        assert "bob has the mail disk" in pair.run("takeover --yes").err and is_held(pair)
    assert pair.run("takeover --yes", on="bob").code == 0 and serves_with_a_gap(pair)


def test_nothing_is_raised_without_a_risk():
    shared_disk, active = watched(without_alice()), watched(without_standby(is_suspended=True))
    assert take_over(shared_disk).code == 0 and set(shared_disk.started) == {NEXT_UID}
    running = dict(active.cluster.running)
    assert active.run(TAKEOVER, stdin="bob\n").code == 0 and next_uid(active.alice) == NEXT_UID
    assert active.cluster.running == running


@pytest.mark.parametrize("has_earlier_hold", [False, True])
def test_takeover_that_is_given_up_removes_only_its_own_hold(monkeypatch, has_earlier_hold):
    pair, seen = watched(with_dead_power_supply()), []
    if has_earlier_hold:
        pair.at_moment = lambda kind, text: text == "before FencePeer on bob" and kill(pair)
        take_over(pair)
        pair.at_moment = lambda kind, text: None
    monkeypatch.setattr(questions, "read", lambda *prompt: seen.append(is_held(pair)) or "no")
    assert take_over(pair).code == 1
    assert seen == [has_earlier_hold] and is_held(pair) == has_earlier_hold


def test_ctrl_c_during_the_fencing_leaves_no_hold():
    pair = with_dead_power_supply()
    pair.bob.children.answer(["stonith_admin", "--fence"], function=lambda ran: abort(pair))
    assert take_over(pair).code != 0 and not is_held(pair)


def test_hold_is_in_place_when_a_device_fences_the_other_node():
    def fence(ran):
        pair.cluster.confirm_fencing("alice")
        return ChildResult(0, b"")

    pair = watched(with_dead_power_supply())
    pair.bob.children.answer(["stonith_admin", "--fence"], function=fence)
    assert pair.run(TAKEOVER, on="bob").code == 0 and serves_with_a_gap(pair)


@pytest.mark.parametrize("remedy", ["repeat", "release"])
def test_failure_keeps_the_mail_stopped_and_names_two_remedies(monkeypatch, remedy):
    def fail(*arguments):
        raise OSError(errno.ENOSPC, "No space left on device")

    pair = watched(with_dead_power_supply())
    with monkeypatch.context() as patch:
        patch.setattr(counters, "raise_file", fail)
        error = " ".join(take_over(pair).err.split())
    assert f"cannot change {UIDLIST}: No space" in error and "'mailha takeover' again" in error
    assert is_held(pair) and not pair.started
    if remedy == "repeat":
        assert pair.run("takeover --yes", on="bob").code == 0 and serves_with_a_gap(pair)
    else:
        pair.bob.execute(*shlex.split(re.search("cibadmin.*'", error.partition(", and")[0])[0]))
        assert set(pair.started) == {NEXT_UID}


@pytest.mark.parametrize(
    "file, problem",
    [(".Junk/dovecot-uidlist", ".Junk is damaged"), ("a/" * 110 + "file", "(too deep)")],
    ids=["damaged", "unlisted"],
)
def test_folder_that_cannot_be_raised_keeps_the_mail_stopped_until_the_remedy(file, problem):
    pair, aside = watched(with_dead_power_supply()), "/var/lib/mailha-disk-2/.before-restore-1"
    pair.bob.write(f"{FOLDER}/{file}", "\0")
    pair.bob.write(f"{aside}/dovecot-uidlist", "3 V7 N1\n")
    error = " ".join(take_over(pair).err.split())
    assert "the mail stays stopped" in error and problem in error
    assert is_held(pair) and not pair.started
    result = pair.run(re.search("'mailha (takeover .*?)'", error)[1] + " --yes", on="bob")
    assert result.code == 0 and problem in " ".join(result.out.split()) and serves_with_a_gap(pair)
    assert next_uid(pair.bob, f"{aside}/dovecot-uidlist") == 1


def test_takeover_that_cannot_hold_the_mail_server_needs_consent(monkeypatch):
    pair = watched(with_dead_power_supply())
    monkeypatch.setattr(hold, "services_to_hold", lambda cib, copies: [])
    error = " ".join(take_over(pair).err.split())
    assert "does not mount the disks before" in error and "--ignore counters" in error
    assert not pair.started and not is_held(pair)
    assert pair.run(f"{TAKEOVER} --ignore counters", on="bob", stdin="alice\n").code == 0
    assert set(pair.started) == {NEXT_UID}


def test_folder_with_many_messages_is_raised_without_being_listed(monkeypatch):
    pair = watched(with_dead_power_supply())
    monkeypatch.setattr(counters, "LARGE_DIRECTORY", -1)
    assert take_over(pair).code == 0 and serves_with_a_gap(pair)


def test_site_without_mail_needs_no_consent():
    result = take_over(with_dead_power_supply())
    assert result.code == 0 and "warning" not in result.out


@pytest.mark.parametrize("has_agent", [False, True])
def test_unknown_mail_store_needs_consent(monkeypatch, has_agent):
    pair = with_dead_power_supply()
    if has_agent:
        pair.bob.write(f"{FOLDER}/inbox", "From a\nX-IMAPbase: 7 1\n\n")
    else:
        monkeypatch.setattr("mailha.tasks.takeover.counters.of_resource", lambda resource: None)
    assert "finds no folder of Dovecot" in " ".join(take_over(pair).err.split()) and is_held(pair)
    assert pair.run("takeover --yes --ignore counters", on="bob").code == 0 and not is_held(pair)


def test_database_server_without_kopanos_database_needs_consent(monkeypatch):
    def query(*arguments):
        raise errors.Failed("because ERROR 1049 (42000) at line 1: Unknown database 'kopano'")

    pair = without_alice(serving_pair("kopano", mirror=NAME))
    pair.bob.write("/etc/kopano/server.cfg", "")
    monkeypatch.setattr(databases, "query", query)
    assert "Unknown database" in " ".join(take_over(pair).err.split()) and is_held(pair)
    assert pair.run("takeover --yes --ignore counters", on="bob").code == 0 and not is_held(pair)


def test_kopano_waits_while_its_database_is_running(monkeypatch):
    pair = without_alice(serving_pair("kopano", mirror=NAME))
    pair.bob.kernel_log.log(fake_journal.LOST, ago=600)
    pair.bob.write("/etc/kopano/server.cfg", "")
    server, seen = pair.site.server[-1].name, []

    def query(machine, name, database, statements):
        assert pair.cluster.places(pair.site.database.name) and not pair.cluster.places(server)
        seen.append(statements)
        return "imapseq\t53\n"

    monkeypatch.setattr(databases, "query", query)
    assert take_over(pair).code == 0 and pair.cluster.places(server) == ["bob"]
    assert int(re.search(r"value = '(\d+)'", seen[-1])[1]) > 53 + uid_gap(600)
