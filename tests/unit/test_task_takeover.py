# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha takeover` on the fake pair: alice has died together with its BMC."""

from __future__ import annotations

import contextlib
import fcntl
import io
import json
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import drbd_records
import fake_journal
import pytest
from fake_machine import ChildResult
from fake_pair import interrupted, isolation, serving_pair

from mailha.cluster import drbd_consent, mirrors
from mailha.console import questions
from mailha.node import drbd, kernel_log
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


def with_dead_power_supply():
    """Return a pair whose standby is UpToDate, and has lost the contact ten minutes ago."""
    pair = without_alice(serving_pair(mirror=NAME))
    pair.bob.kernel_log.log(fake_journal.LOST, ago=600)
    return pair


def says_time_of_loss(text, lost_at):
    moment = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(lost_at))
    return f"at {moment}, 10 min ago. If alice died then, nothing is lost" in " ".join(text.split())


@pytest.fixture
def has_consent():
    """The product runs in this process, which loses its lock when it closes the file."""
    with contextlib.ExitStack() as files:

        def is_locked(machine):
            path = machine.path(f"{drbd_consent.DIRECTORY}/{drbd_consent.COMMAND}")
            query = struct.pack("hhqqi4x", fcntl.F_WRLCK, 0, 0, 0, 0)
            answer = fcntl.fcntl(files.enter_context(path.open()), fcntl.F_OFD_GETLK, query)
            return struct.unpack_from("h", answer)[0] != fcntl.F_UNLCK

        yield is_locked


def test_yes_alone_does_not_trust_a_standby_that_is_up_to_date():
    pair = with_dead_power_supply()
    lost_at = pair.clock.wall() - 600
    result = pair.run(TAKEOVER, on="bob", stdin="alice\n")
    assert result.code == 1 and plan.ACCEPT_DATA_LOSS_OPTION in result.err
    assert says_time_of_loss(result.err, lost_at)
    assert (pair.cluster.active, pair.cluster.lost) == ("", {"alice"})


@pytest.mark.parametrize("answer, active", [("y", "bob"), ("n", "")])
def test_screen_shows_the_time_of_the_loss_and_asks(answer, active):
    pair = with_dead_power_supply()
    lost_at = pair.clock.wall() - 600
    result = pair.run("takeover", on="bob", stdin=f"{answer}\nalice\n")
    screen, prompt, _ = result.out.partition("accept that mail may be missing [y/n]")
    assert says_time_of_loss(screen, lost_at) and prompt and pair.cluster.active == active


@pytest.mark.parametrize("was_complete", [True, False])
def test_outdated_copy_is_called_complete_only_if_the_handler_has_marked_it(was_complete):
    """DRBD also marks a copy Outdated when a resync begins."""
    pair = with_dead_power_supply()
    pair.bob.execute("drbdadm", "down", NAME)
    pair.bob.drbd.disk = "Outdated"
    ago = 400 if was_complete else 800
    pair.bob.kernel_log.log(
        fake_journal.OUTDATED_BY_HANDLER, ago=ago, priority=fake_journal.WARNING
    )
    lost_at = pair.clock.wall() - 600
    result = pair.run("takeover", on="bob", stdin="y\nalice\n")
    assert says_time_of_loss(result.out, lost_at) == was_complete and pair.cluster.active == "bob"


def test_broken_journal_does_not_prevent_the_takeover():
    pair = with_dead_power_supply()
    pair.bob.children.answer(kernel_log.NEWEST, code=1, stderr=b"Bad message\n")
    result = pair.run("takeover", on="bob", stdin="y\nalice\n")
    assert "It is unknown whether alice" in result.out and pair.cluster.active == "bob"


def test_known_loss_is_not_accepted_at_a_prompt():
    result = with_outdated_copy().run("takeover", on="bob", stdin="y\nalice\n")
    assert result.code == 1 and "is older than the copy on alice" in result.err


@pytest.mark.parametrize("name", ["alice", "no"])
def test_handler_has_the_consent_only_while_pacemaker_may_promote(monkeypatch, has_consent, name):
    pair, seen = with_dead_power_supply(), {}

    def type_name(prompt, remedy):
        seen["prompt"] = has_consent(pair.bob)
        return name

    def confirm_fencing(node, confirm=pair.cluster.confirm_fencing):
        seen["confirmation"] = has_consent(pair.bob)
        confirm(node)

    def fail_to_fence(ran):
        seen["fencing"] = has_consent(pair.bob)
        return ChildResult(1, b"")

    monkeypatch.setattr(questions, "read", type_name)
    monkeypatch.setattr(pair.cluster, "confirm_fencing", confirm_fencing)
    pair.bob.children.answer(["stonith_admin", "--fence"], function=fail_to_fence)
    pair.run(f"{TAKEOVER} {plan.ACCEPT_DATA_LOSS_OPTION}", on="bob")
    assert seen["fencing"] and not seen["prompt"] and not has_consent(pair.bob)
    assert seen.get("confirmation", False) == (name == "alice")


def test_status_does_not_call_fencing_ready_while_a_lost_node_is_not_fenced():
    report = json.loads(without_alice().run("status --json", on="bob").out)
    fencing = report["fencing"]
    assert (fencing["state"], fencing["text"]) == ("warning", "alice has not been fenced yet")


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
