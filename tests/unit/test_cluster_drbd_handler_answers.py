# SPDX-License-Identifier: GPL-2.0-or-later
"""The DRBD handler as DRBD calls it: the numbers that it exits with, and what precedes them."""

from __future__ import annotations

import syslog
import types

import fake_journal
import pytest
import test_cluster_drbd_handler
from configurations import properties
from fake_machine import ChildResult
from test_cluster_drbd_handler import (
    IN_SYNC,
    LOST,
    MAYBE_OLD,
    NEWEST,
    OFF,
    ONLINE,
    OUR_CONSTRAINT,
    STOPPED,
    SUSPENDED,
    Cluster,
    standby_without_connection,
)
from test_fencing_guard_watchdog import OPTIONS, Bob

from mailha.cluster import drbd_consent, drbd_handler, mirrors

# DRBD gives these numbers their meaning, so they are not taken from the handler.
BROKEN, PEER_OUTDATED, PEER_UNREACHABLE, OUTDATE_YOURSELF, PEER_FENCED = 1, 4, 5, 6, 7
CONSTRAINT_OF_BOB = OUR_CONSTRAINT.replace("alice", "bob")


class CalledHandler(Cluster):
    """The cluster, whose handler is called through its arguments and its environment."""

    def __init__(self, monkeypatch):
        super().__init__(monkeypatch)
        self.monkeypatch = monkeypatch
        self.opened = []
        host = types.SimpleNamespace(nodename="alice")
        monkeypatch.setattr(drbd_handler, "Machine", lambda: self.machine)
        monkeypatch.setattr(drbd_handler.os, "uname", lambda: host)
        monkeypatch.setattr(syslog, "openlog", lambda *arguments: self.opened.append(arguments))

    def call(self, *arguments, **variables):
        environment = {"DRBD_RESOURCE": "mail", "DRBD_PEER": "bob", **variables}
        self.monkeypatch.setattr(drbd_handler.sys, "argv", ["mailha-drbd", *arguments])
        self.monkeypatch.setattr(drbd_handler.os, "environ", environment)
        return drbd_handler.main()

    def edit(self, name, old, new):
        """Change the text CIB or STATES."""
        text = getattr(test_cluster_drbd_handler, name)
        self.monkeypatch.setattr(test_cluster_drbd_handler, name, text.replace(old, new))

    def add_node(self, name, state):
        self.edit("CIB", "</nodes>", f'<node id="3" uname="{name}"/></nodes>')
        self.edit("STATES", "</x>", f'<node_state uname="{name}" {state}/></x>')

    def after(self, seconds, name, value):
        self.machine.clock.after(seconds, lambda: setattr(self, name, value))

    @property
    def seconds(self):
        return self.machine.clock.slept


@pytest.fixture
def cluster(monkeypatch):
    return CalledHandler(monkeypatch)


@pytest.mark.parametrize(
    "drbd, bob, constraints, code, logged",
    [
        (SUSPENDED, ONLINE, "", PEER_OUTDATED, "only on alice"),
        (SUSPENDED, OFF, "", PEER_FENCED, "only on alice"),
        (SUSPENDED, LOST, "", PEER_UNREACHABLE, "only on alice"),
        (SUSPENDED, ONLINE, CONSTRAINT_OF_BOB, BROKEN, "newer on bob"),
        (MAYBE_OLD, OFF, "", PEER_UNREACHABLE, "may be older"),
        (NEWEST, OFF, "", OUTDATE_YOURSELF, "mailha takeover"),
    ],
)
def test_drbd_gets_the_number_that_it_understands(cluster, drbd, bob, constraints, code, logged):
    cluster.drbd, cluster.bob, cluster.constraints = drbd, bob, constraints
    assert cluster.call("fence") == code
    assert logged in cluster.logged[-1] and "'mail'" in cluster.logged[-1]
    assert cluster.opened == [("mailha-drbd", syslog.LOG_PID, syslog.LOG_DAEMON)]


@pytest.mark.parametrize(
    "arguments, resource",
    [([], "mail"), (["status"], "mail"), (["unfence", "mail"], "mail"), (["fence"], "")],
)
def test_call_by_hand_changes_nothing(cluster, capsys, arguments, resource):
    assert cluster.call(*arguments, DRBD_RESOURCE=resource) == 2
    assert "man mailha-drbd" in capsys.readouterr().err
    assert not cluster.machine.children.ran


# The peer must know of the constraint


def test_writes_do_not_resume_if_the_peer_falls_silent_while_the_constraint_is_added(cluster):
    """That peer may never have received the constraint, and could promote its old copy."""

    def status_of_bob(ran):
        return ChildResult(0, b"" if cluster.constraints else b"bob in state S_NOT_DC: ok")

    cluster.machine.children.answer(["/usr/sbin/crmadmin"], function=status_of_bob)
    cluster.after(30, "bob", OFF)
    assert cluster.call("fence") == PEER_FENCED
    assert cluster.seconds >= 30


def test_no_constraint_is_added_while_the_peer_is_silent_and_not_fenced(cluster):
    """If bob wins the fencing race, the constraint would keep the only survivor from serving."""
    seen = []
    cluster.answers = False
    cluster.machine.clock.after(20, lambda: seen.append(cluster.constraints))
    cluster.after(30, "bob", OFF)
    assert cluster.call("fence") == PEER_FENCED
    assert seen == [""]


def test_answer_of_a_node_that_pacemaker_has_lost_does_not_count(cluster):
    cluster.bob, cluster.answers = LOST, True
    cluster.after(30, "bob", OFF)
    assert cluster.call("fence") == PEER_FENCED


def test_this_node_is_no_peer_if_drbd_has_other_names_for_the_nodes(cluster):
    cluster.bob = OFF
    assert cluster.call("fence", DRBD_PEER="mail2") == PEER_FENCED


def test_handler_asks_the_peer_and_no_other_node(cluster):
    assert cluster.call("fence") == PEER_OUTDATED
    asked = [ran.argv[1:] for ran in cluster.machine.children.ran if "crmadmin" in ran.argv[0]]
    assert asked == [["--status=bob"]] * 2


@pytest.mark.parametrize(
    "variables",
    [
        {"DRBD_PEER": "BOB.example.com"},
        {"DRBD_PEER": "", "DRBD_NODE_ID_0": "alice", "DRBD_NODE_ID_1": "bob"},
    ],
)
def test_lost_node_without_a_copy_does_not_block_writes(cluster, variables):
    cluster.add_node("carol", LOST)
    assert cluster.call("fence", LOGNAME="carol", **variables) == PEER_OUTDATED
    assert cluster.seconds == 0


@pytest.mark.parametrize(
    "state, code",
    [(ONLINE, PEER_OUTDATED), (OFF, PEER_FENCED), (STOPPED.format("true", "0"), PEER_OUTDATED)],
)
def test_node_name_may_have_capitals(cluster, state, code):
    cluster.edit("CIB", "bob", "Bob")
    cluster.edit("STATES", "bob", "Bob")
    cluster.bob, cluster.answers = state, state == ONLINE
    assert cluster.call("fence") == code
    assert cluster.seconds == 0


@pytest.mark.parametrize(
    "timeline, code, seconds",
    [
        ("-20 leaves, -18 joins_again, 0 fenced, 7 leaves", PEER_FENCED, 27),
        ("-20 leaves, -18 joins_again, 0 fenced", PEER_UNREACHABLE, 120),
    ],
)
def test_writes_wait_for_a_peer_that_may_have_outlived_its_watchdog(
    cluster, monkeypatch, timeline, code, seconds
):
    monkeypatch.setattr(drbd_handler, "RETRY_PAUSE", 3.0)  # fewer attempts make the test quick
    cluster.edit("CIB", "</crm_config>", properties(**OPTIONS) + "</crm_config>")
    cluster.bob = OFF
    Bob(cluster.machine).simulate(timeline)
    before = cluster.seconds
    assert cluster.call("fence") == code
    assert cluster.seconds - before == seconds


def test_constraint_is_not_added_while_another_process_changes_it(cluster):
    """The guard's monitor could remove it, because it has just seen the copies in sync."""
    seen = []
    locks = cluster.machine.files.locked_by_others
    locks.add(f"{mirrors.LOCK_DIRECTORY}/mailha-mail")
    cluster.machine.clock.after(5, lambda: seen.append(cluster.constraints))
    cluster.machine.clock.after(6, locks.clear)
    assert cluster.call("fence") == PEER_OUTDATED
    assert seen == [""] and "alice" in cluster.constraints


# Waiting


def test_writes_resume_within_a_second_after_the_fencing(cluster):
    cluster.bob = LOST
    cluster.after(10.5, "bob", OFF)
    assert cluster.call("fence") == PEER_FENCED
    assert cluster.seconds <= 11.5


def test_each_reason_for_the_wait_is_logged_once(cluster):
    cluster.answers = False
    cluster.after(5, "bob", LOST)
    cluster.after(10, "bob", OFF)
    cluster.call("fence")
    silent, lost, _ = cluster.logged
    assert "bob does not answer" in silent and "has not been fenced" in lost


def test_error_of_the_system_is_tried_again(cluster):
    failures = [OSError("Cannot allocate memory")]

    def own_name(ran):
        if failures:
            raise failures.pop()
        return ChildResult(0, b"alice\n")

    cluster.machine.children.answer(["/usr/sbin/crm_node"], function=own_name)
    assert cluster.call("fence") == PEER_OUTDATED


def test_handler_ends_before_drbdadm_kills_it(cluster):
    cluster.machine.children.answer(["/usr/sbin/cibadmin"], takes=999)
    assert cluster.call("fence") == BROKEN
    assert 500 < cluster.seconds < 600


@pytest.mark.parametrize("answer", [ChildResult(10, b""), ChildResult(0, b"")])
def test_primary_waits_two_minutes_even_if_its_role_was_unknown_at_first(cluster, answer):
    """The standby counts on that time when it judges the age of its copy."""
    children = cluster.machine.children
    answers = [answer]
    suspended = children.run(["drbdsetup", "status"], timeout=1)
    children.answer(
        ["drbdsetup", "status"], function=lambda ran: answers.pop() if answers else suspended
    )
    cluster.bob = LOST
    assert cluster.call("fence") == PEER_UNREACHABLE
    assert cluster.seconds == 120


# What the local copy may do


def test_stopped_resource_is_refused(cluster):
    cluster.machine.children.answer(["drbdsetup", "status"], stdout=b"")
    assert cluster.call("fence") == PEER_UNREACHABLE
    assert not cluster.constraints


def test_standby_that_has_reconnected_is_not_told_that_it_may_be_old(cluster):
    cluster.drbd = "in sync", "bob"
    assert cluster.call("fence") == PEER_OUTDATED
    assert cluster.seconds == 0 and not cluster.logged


def test_consent_does_not_let_a_primary_write_to_an_incomplete_copy(cluster):
    cluster.drbd = "two volumes, one of primary detached, writes suspended", "alice"
    cluster.bob = OFF
    cluster.machine.files.locked_by_others.add(f"{drbd_consent.DIRECTORY}/{drbd_consent.UNIT}")
    assert cluster.call("fence") == BROKEN


def test_promotion_logs_why_the_copy_is_the_newest(cluster):
    standby_without_connection(cluster, 12)
    assert cluster.call("fence") == PEER_FENCED
    assert "12 s ago" in cluster.logged[0]


def test_quick_pings_do_not_extend_the_limit(cluster):
    """The other node may still have the default settings."""
    cluster.journal.ping_int = 1
    standby_without_connection(cluster, 90)
    assert cluster.call("fence") == OUTDATE_YOURSELF


def test_constraint_does_not_prove_the_newest_copy_while_one_of_two_peers_is_off(cluster):
    cluster.add_node("carol", OFF)
    cluster.drbd, cluster.constraints = MAYBE_OLD, OUR_CONSTRAINT
    assert cluster.call("fence", DRBD_NODE_ID_2="carol") == PEER_UNREACHABLE


def test_recent_loss_does_not_replace_the_proof_that_the_peer_is_off(cluster):
    cluster.drbd, cluster.bob = NEWEST, LOST
    cluster.machine.clock.after(55, lambda: cluster.journal.log(fake_journal.LOST))
    assert cluster.call("fence") == OUTDATE_YOURSELF


def test_resource_outside_of_the_cluster_is_logged_and_gets_no_constraint(cluster):
    cluster.edit("CIB", 'value="mail"', 'value="other"')
    assert cluster.call("fence") == PEER_UNREACHABLE
    assert "not a cluster resource" in cluster.logged[0] and not cluster.constraints


# unfence-peer


@pytest.mark.parametrize(
    "drbd, code, logged", [(IN_SYNC, 0, "in sync"), (SUSPENDED, BROKEN, "not connected")]
)
def test_unfence_reports_whether_the_constraint_has_gone(cluster, drbd, code, logged):
    cluster.drbd, cluster.constraints = drbd, OUR_CONSTRAINT
    assert cluster.call("unfence") == code
    assert logged in cluster.logged[0] and bool(cluster.constraints) == bool(code)


def test_unfence_does_not_hold_up_drbd_for_long_without_pacemaker(cluster):
    cluster.drbd = IN_SYNC
    cluster.machine.children.answer(["/usr/sbin/cibadmin"], code=102)
    assert cluster.call("unfence") == BROKEN
    assert 25 < cluster.seconds < 35
