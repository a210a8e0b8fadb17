# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha takeover` on the fake pair: alice has died together with its BMC."""

from __future__ import annotations

import io
import json
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import drbd_records
import pytest
from fake_pair import interrupted, isolation, serving_pair

from mailha.cluster import mirrors
from mailha.console import questions
from mailha.node import drbd
from mailha.node.commands import ChildMissing
from mailha.steps.drbd import NAME
from mailha.tasks.takeover import plan

TAKEOVER = "takeover --yes"


@pytest.fixture(autouse=True)
def network(monkeypatch):
    """Return the set of hosts that refuse connections."""
    refusing = set()

    def connect(address, timeout):
        if address[0] in refusing:
            raise ConnectionRefusedError
        if not isolation.current_pair().reach(address[0]):
            raise TimeoutError
        return io.BytesIO()

    monkeypatch.setattr(plan, "socket", SimpleNamespace(create_connection=connect))
    monkeypatch.setattr(plan, "ThreadPoolExecutor", lambda count: ThreadPoolExecutor(1))
    return refusing


def without_alice(pair=None):
    pair = pair or serving_pair()
    pair.alice.power_off(is_clean=False)
    pair.bob.children.answer(["stonith_admin", "--fence"], code=1)
    return pair


def booted_alone_in_maintenance():
    pair = without_alice()
    pair.bob.execute("crm_attribute", "--node", "bob", "--name", "standby", "--update", "on")
    pair.cluster.has_quorum = False
    return pair


def with_outdated_copy():
    pair = without_alice(serving_pair(mirror=NAME))
    mirrors.add_constraint(pair.bob, pair.cluster.configuration(), NAME, "alice", timeout=10)
    pair.bob.execute("drbdadm", "down", NAME)
    pair.bob.drbd.disk = "Outdated"
    return pair


@pytest.mark.parametrize("make", [without_alice, booted_alone_in_maintenance])
@pytest.mark.all
def test_survivor_serves_after_the_confirmation(make):
    for pair in interrupted(make, TAKEOVER, on="bob", stdin="alice\n"):
        assert pair.cluster.active == "bob" and not pair.cluster.lost
        assert int(pair.cluster.cib.get("admin_epoch")) > 0


@pytest.mark.parametrize("typed", ["", "yes\n", "bob\n"])
def test_nothing_starts_without_the_name_of_the_dead_node(typed):
    pair = without_alice()
    result = pair.run(TAKEOVER, on="bob", stdin=typed)
    assert result.code == 1 and "alice has not been fenced" in result.out
    assert (pair.cluster.active, pair.cluster.lost) == ("", {"alice"})


def test_refused_connection_and_missing_ping_are_shown_before_the_prompt(network):
    def missing(ran):
        raise ChildMissing("ping is not installed", command=["ping"])

    pair = without_alice()
    assert "warning" not in pair.run(TAKEOVER, on="bob").out
    network.add("alice")
    pair.bob.children.answer(["ping"], function=missing)
    shown = " ".join(pair.run(TAKEOVER, on="bob").out.split())
    assert "alice refuses connections" in shown and "ping is not installed" in shown
    assert pair.run(TAKEOVER, on="bob", stdin="alice\n").code == 0


@pytest.mark.parametrize("sign", ["responds", "refuses connections"])
def test_node_that_returns_while_its_name_is_typed_is_not_called_off(network, monkeypatch, sign):
    def type_name(prompt, remedy):
        if sign == "responds":
            pair.bob.children.answer(["ping"])
        else:
            network.add("alice")
        return "alice"

    pair = without_alice()
    monkeypatch.setattr(questions, "read", type_name)
    result = pair.run(TAKEOVER, on="bob")
    assert result.code == 1 and sign in result.err
    assert (pair.cluster.active, pair.cluster.lost) == ("", {"alice"})


def test_plan_with_data_loss_says_what_the_mail_programs_will_miss():
    line = f"takeover --dry-run {plan.ACCEPT_DATA_LOSS_OPTION}"
    shown = " ".join(with_outdated_copy().run(line, on="bob").out.split())
    assert "mbsync" in shown and "'Message numbers'" in shown


def test_takeover_fails_if_the_mail_server_does_not_start():
    pair = without_alice()
    pair.cluster.broken[pair.site.server[-1].name, "bob"] = "no certificate"
    result = pair.run(TAKEOVER, on="bob", stdin="alice\n")
    assert result.code == 1 and "mail is not flowing" in result.err
    assert "wait until the mail services" in result.out and "no certificate" in result.out


def test_outdated_copy_is_not_used_without_the_option():
    pair = with_outdated_copy()
    result = pair.run(TAKEOVER, on="bob", stdin="alice\n")
    assert result.code == 1 and plan.ACCEPT_DATA_LOSS_OPTION in result.err
    assert (pair.cluster.active, pair.bob.drbd.disk) == ("", "Outdated")


@pytest.mark.all
def test_outdated_copy_becomes_the_current_one():
    line = f"{TAKEOVER} {plan.ACCEPT_DATA_LOSS_OPTION}"
    for pair in interrupted(with_outdated_copy, line, on="bob", stdin="alice\n"):
        assert pair.cluster.active == "bob"
        assert mirrors.constraint(NAME) not in pair.cluster.constraints
        # Pacemaker's agent must do the real promotion.
        assert pair.bob.drbd.disk == drbd.UP_TO_DATE and not pair.bob.drbd.is_primary


def test_status_does_not_call_fencing_ready_while_a_lost_node_is_not_fenced():
    report = json.loads(without_alice().run("status --json", on="bob").out)
    assert report["fencing"] == {"state": "warning", "text": "alice has not been fenced yet"}


def without_standby(is_suspended):
    pair = serving_pair(mirror=NAME)
    pair.bob.power_off(is_clean=False)
    pair.alice.children.answer(["stonith_admin", "--fence"], code=1)
    pair.alice.drbd.is_suspended = is_suspended
    if not is_suspended:
        mirrors.add_constraint(pair.alice, pair.cluster.configuration(), NAME, "alice", timeout=10)
    return pair


@pytest.mark.parametrize("is_suspended", [False, True])
def test_dead_standby_is_not_taken_for_connected(is_suspended):
    pair = without_standby(is_suspended)
    result = pair.run(TAKEOVER, stdin="bob\n")
    assert result.code == 0, result.err
    assert (pair.cluster.active, pair.cluster.lost) == ("alice", set())


def test_suspended_writes_do_not_wait_for_a_second_attempt_to_fence():
    pair = without_standby(is_suspended=True)
    pair.alice.children.answer(
        ["stonith_admin", "--fence"], function=lambda ran: pytest.fail("this takes a minute")
    )
    assert pair.run(TAKEOVER, stdin="yes\n").code == 1 and pair.cluster.lost == {"bob"}
    assert pair.run(TAKEOVER, stdin="bob\n").code == 0 and not pair.cluster.lost


@pytest.mark.parametrize("state", ["in sync", "disk of standby failed"])
def test_takeover_is_refused_while_drbd_is_connected(state):
    pair = without_standby(is_suspended=False)
    pair.alice.children.answer(drbd.STATUS, stdout=drbd_records.output(state).encode())
    result = pair.run(TAKEOVER, stdin="bob\n")
    assert result.code == 1 and "DRBD is connected to it" in result.err
    assert pair.cluster.lost == {"bob"}


def test_disk_without_metadata_is_called_missing():
    pair = with_outdated_copy()
    pair.bob.drbd.disk = ""
    result = pair.run(f"{TAKEOVER} {plan.ACCEPT_DATA_LOSS_OPTION}", on="bob", stdin="alice\n")
    assert result.code == 1 and "is missing, so its file system is incomplete" in result.err
