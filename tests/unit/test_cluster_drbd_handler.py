# SPDX-License-Identifier: GPL-2.0-or-later
"""The DRBD fence-peer handler: its exit codes, and the constraint that it gives Pacemaker."""

from __future__ import annotations

import re

import drbd_records
import fake_journal
import pytest
from fake_journal import CALLED, LOST_IN_DRBD_9, Journal
from fake_machine import ChildResult, FakeMachine

from mailha.cluster import drbd_consent, drbd_handler
from mailha.node import kernel_log

CIB = """<configuration><crm_config><cluster_property_set id="cib-bootstrap-options">
<nvpair id="v" name="dc-version" value="{version}-1"/></cluster_property_set></crm_config>
<nodes><node id="1" uname="alice"/><node id="2" uname="bob"/></nodes><resources>
<clone id="drbd_mail_clone"><primitive id="drbd_mail" class="ocf" provider="linbit" type="drbd">
<instance_attributes id="p"><nvpair id="r" name="drbd_resource" value="mail"/>
</instance_attributes></primitive></clone></resources><constraints>{constraints}</constraints>
</configuration>"""

STATES = '<x><node_state uname="alice" in_ccm="1700000000"/><node_state uname="bob" {}/></x>'
ONLINE = 'in_ccm="1700000000" expected="member"'
LOST = 'in_ccm="0" expected="member"'
OFF = 'in_ccm="0" expected="down"'
STOPPED = 'in_ccm="{}" crmd="{}" expected="down"'

# Records of DRBD: the state, and the node that has shown it.
SUSPENDED, IN_SYNC = ("standby dead, writes suspended", "alice"), ("in sync", "alice")
NEWEST, MAYBE_OLD = ("primary dead", "bob"), ("primary dead, standby restarted", "bob")

OUR_CONSTRAINT = '<rsc_location id="drbd-newest-mail"><rule id="drbd-newest-mail-rule">' \
    '<expression id="drbd-newest-mail-node" value="alice"/></rule></rsc_location>'


class Cluster:
    """The node alice in a cluster with bob. constraints: those in the CIB. bob: bob's state."""

    def __init__(self, monkeypatch):
        self.machine = FakeMachine()
        self.constraints, self.bob, self.answers, self.version = "", ONLINE, True, "2.1.7"
        self.drbd, self.logged = SUSPENDED, []
        self.journal = Journal(self.machine)
        monkeypatch.setattr(drbd_handler.syslog, "syslog", self.logged.append)
        answer = self.machine.children.answer
        answer(["/usr/sbin/crm_node"], stdout=b"alice\n")
        answer(["drbdsetup", "status"], function=lambda ran: ChildResult(
            0, drbd_records.output(*self.drbd).encode()))
        answer(["/usr/sbin/crmadmin"], function=lambda ran: ChildResult(
            0, b"Controller on bob in state S_NOT_DC: ok" if self.answers else b""))
        answer(["/usr/sbin/cibadmin"], function=self._cibadmin)

    def _cibadmin(self, ran):
        if "--create" in ran.argv:
            assert not self.constraints
            self.constraints = ran.argv[-1]
        elif "--delete" in ran.argv:
            self.constraints = ""
        elif "//node_state" in ran.argv:
            return ChildResult(0, STATES.format(self.bob).encode())
        return ChildResult(0,
                           CIB.format(constraints=self.constraints, version=self.version).encode())

    def fence(self):
        return drbd_handler.fence(self.machine, "mail", {"bob.example.com"})


@pytest.fixture
def cluster(monkeypatch):
    return Cluster(monkeypatch)


@pytest.mark.parametrize("version, role", [
    ("2.0.5", "Master"), ("2.1.5", "Promoted"), ("3.0.0", "Promoted")])
def test_outdated_peer_may_not_be_promoted(cluster, version, role):
    cluster.version = version
    assert cluster.fence() == drbd_handler.OUTDATED
    assert re.search(rf'rsc="drbd_mail_clone".* role="{role}".*operation="ne" value="alice"',
                     cluster.constraints)
    assert cluster.fence() == drbd_handler.OUTDATED


def test_writes_wait_until_the_lost_node_is_off(cluster):
    cluster.bob, cluster.answers = ONLINE, False        # as Pacemaker sees it at first
    cluster.machine.clock.after(5, lambda: setattr(cluster, "bob", LOST))
    cluster.machine.clock.after(30, lambda: setattr(cluster, "bob", OFF))
    assert cluster.fence() == drbd_handler.POWERED_OFF
    assert cluster.machine.clock.slept >= 30 and "alice" in cluster.constraints


def test_dead_node_blocks_writes_only_until_it_is_fenced(cluster):
    cluster.machine.children.answer(["/usr/sbin/crmadmin"], takes=60)
    cluster.machine.clock.after(12, lambda: setattr(cluster, "bob", OFF))
    assert cluster.fence() == drbd_handler.POWERED_OFF
    assert cluster.machine.clock.slept < 20


@pytest.mark.parametrize("peers", [{"bob"}, {"mail2"}, set()])
def test_failed_fencing_blocks_writes_for_two_minutes(cluster, peers):
    """A running peer would have fenced this node by then."""
    cluster.bob = LOST
    assert drbd_handler.fence(cluster.machine, "mail", peers) == drbd_handler.GONE
    assert 0 <= cluster.machine.clock.slept - drbd_handler.FENCING_TIMEOUT < 5
    assert "alice" in cluster.constraints


def test_handler_fails_without_pacemaker(cluster):
    cluster.machine.children.answer(["/usr/sbin/cibadmin"], code=102)
    assert cluster.fence() == drbd_handler.FAILED


def test_old_copy_is_not_promoted_while_peer_is_off(cluster):
    cluster.bob, cluster.drbd = OFF, MAYBE_OLD
    assert cluster.fence() == drbd_handler.GONE and not cluster.constraints


def test_old_copy_is_not_promoted_while_peer_is_in_standby(cluster):
    """A disk that failed briefly stays Consistent, and exit code 4 would make it UpToDate."""
    cluster.drbd = MAYBE_OLD
    assert cluster.fence() == drbd_handler.GONE and not cluster.constraints


@pytest.mark.parametrize("bob, answer", [(ONLINE, drbd_handler.OUTDATED), (OFF, drbd_handler.GONE)])
def test_constraint_proves_newest_copy_only_if_peer_is_online(
        cluster, bob, answer):
    cluster.drbd, cluster.constraints, cluster.bob = MAYBE_OLD, OUR_CONSTRAINT, bob
    assert cluster.fence() == answer


def test_only_good_copy_of_a_second_volume_is_not_banned(cluster):
    cluster.drbd = "two volumes, one of primary detached, writes suspended", "alice"
    assert cluster.fence() == drbd_handler.FAILED and not cluster.constraints


@pytest.mark.parametrize("state", [("true", "offline"), ("1700000000", "0")])
def test_promotion_does_not_wait_for_a_stopped_pacemaker(cluster, state):
    cluster.drbd, cluster.bob, cluster.answers = NEWEST, STOPPED.format(*state), False
    cluster.journal.log(fake_journal.LOST, CALLED)
    assert cluster.fence() == drbd_handler.OUTDATED
    assert cluster.machine.clock.slept < 1 and "alice" in cluster.constraints


def standby_without_connection(cluster, seconds, lines=(fake_journal.LOST,), **options):
    """Let DRBD call the handler for a promotion, after the other node was fenced."""
    cluster.drbd, cluster.bob = NEWEST, OFF
    cluster.journal.log(*lines, ago=seconds, **options)
    cluster.journal.log(CALLED)


def is_refused(cluster, reason):
    return (cluster.fence() == drbd_handler.MAY_BE_OLD and not cluster.constraints
            and "may be older here" in cluster.logged[-1] and reason in cluster.logged[-1])


@pytest.mark.parametrize("lines", [(fake_journal.LOST,), LOST_IN_DRBD_9])
@pytest.mark.parametrize("seconds", [0, 3, 89])
def test_ordinary_failover_is_promoted_at_once(cluster, seconds, lines):
    cluster.journal.log(*lines, ago=900)
    standby_without_connection(cluster, seconds, lines)
    assert cluster.fence() == drbd_handler.POWERED_OFF
    assert cluster.machine.clock.slept == 0 and "alice" in cluster.constraints


@pytest.mark.parametrize("lines", [(fake_journal.LOST,), LOST_IN_DRBD_9])
@pytest.mark.parametrize("bob", [OFF, ONLINE])
def test_standby_that_was_cut_off_for_90_s_is_not_promoted(cluster, bob, lines):
    standby_without_connection(cluster, 90, lines)
    cluster.bob = bob
    assert is_refused(cluster, "the limit is 90 s")


@pytest.mark.parametrize("line", [
    fake_journal.LOST.replace("mail", "mail2"), LOST_IN_DRBD_9[0],
    "drbd mail: conn( WFReportParams -> NetworkFailure ) ",
    f"blocked: IN=eth0 {fake_journal.LOST}"])
def test_other_resource_or_failed_handshake_does_not_renew_the_copy(cluster, line):
    standby_without_connection(cluster, 300)
    cluster.journal.log(line)
    assert is_refused(cluster, "the connection was lost 310 s ago")


@pytest.mark.parametrize("drift", [-500, 500])
@pytest.mark.parametrize("seconds, answer", [
    (5, drbd_handler.POWERED_OFF), (130, drbd_handler.MAY_BE_OLD)])
def test_age_does_not_depend_on_the_clocks_agreeing(cluster, drift, seconds, answer):
    cluster.journal.drift = drift
    standby_without_connection(cluster, seconds)
    cluster.machine.clock.wall_offset += drift
    assert cluster.fence() == answer


def test_loss_that_a_stopped_journald_has_stored_late_is_still_old(cluster):
    standby_without_connection(cluster, 200, late=199)
    assert is_refused(cluster, "the limit is 90 s")


def test_promotion_waits_for_a_busy_journal(cluster):
    cluster.journal.log(fake_journal.LOST, ago=900)
    cluster.drbd, cluster.bob = NEWEST, OFF
    cluster.journal.log(fake_journal.LOST, CALLED, late=4)
    assert cluster.fence() == drbd_handler.POWERED_OFF and cluster.machine.clock.slept < 5


def test_unknown_time_counts_as_too_long(cluster):
    cluster.journal.is_recording = False
    standby_without_connection(cluster, 3)
    assert is_refused(cluster, "the journal does not show")


def test_unreadable_journal_counts_as_too_long(cluster):
    standby_without_connection(cluster, 3)
    cluster.machine.children.answer(kernel_log.NEWEST, code=1, stderr=b"Bad message\n")
    assert cluster.fence() == drbd_handler.MAY_BE_OLD and "Bad message" in cluster.logged[0]


def test_slow_pings_shorten_the_limit(cluster):
    cluster.journal.ping_int = 30
    standby_without_connection(cluster, 60)
    assert is_refused(cluster, "the limit is 50 s")


def test_constraint_allows_a_late_promotion_while_the_peer_is_online(cluster):
    standby_without_connection(cluster, 900)
    cluster.bob, cluster.constraints = ONLINE, OUR_CONSTRAINT
    assert cluster.fence() == drbd_handler.OUTDATED


def test_no_promotion_without_proof(cluster):
    """Pacemaker fences only after the promotion has ended, and its timeout is 90 s."""
    standby_without_connection(cluster, 0)
    cluster.bob = LOST
    assert is_refused(cluster, "has not been fenced") and cluster.machine.clock.slept < 80


def test_no_promotion_without_proof_if_the_first_query_of_drbd_fails(cluster):
    standby_without_connection(cluster, 0)
    cluster.bob = LOST
    answers = iter([ChildResult(10, b"")])
    cluster.machine.children.answer(["drbdsetup", "status"], function=lambda ran: next(
        answers, ChildResult(0, drbd_records.output(*NEWEST).encode())))
    assert is_refused(cluster, "has not been fenced")


@pytest.mark.parametrize("state", [NEWEST, MAYBE_OLD])
@pytest.mark.parametrize("bob, is_promoted", [(OFF, True), (ONLINE, False), (LOST, False)])
def test_consent_of_a_takeover_counts_only_if_the_peer_is_off(cluster, state, bob, is_promoted):
    standby_without_connection(cluster, 900)
    cluster.drbd, cluster.bob = state, bob
    cluster.machine.files.locked_by_others.add(f"{drbd_consent.DIRECTORY}/{drbd_consent.UNIT}")
    assert (cluster.fence() == drbd_handler.POWERED_OFF) == is_promoted == bool(cluster.constraints)


def test_constraint_of_the_peer_is_not_replaced(cluster):
    cluster.constraints = OUR_CONSTRAINT.replace("alice", "bob")
    assert cluster.fence() == drbd_handler.FAILED and "bob" in cluster.constraints


def test_resource_that_is_not_in_the_cib_does_not_wait(cluster):
    assert drbd_handler.fence(cluster.machine, "other", {"bob"}) == drbd_handler.GONE


def test_reconnect_during_the_handler_leaves_no_constraint(cluster):
    """DRBD then ignores the exit code, and never calls "unfence-peer"."""
    cluster.drbd = IN_SYNC
    assert cluster.fence() == drbd_handler.OUTDATED and not cluster.constraints


def test_unfence_removes_the_constraint_after_resync(cluster):
    cluster.constraints, cluster.drbd = OUR_CONSTRAINT, IN_SYNC
    assert drbd_handler.unfence(cluster.machine, "mail") == 0 and not cluster.constraints
    assert drbd_handler.unfence(cluster.machine, "mail") == 0


def test_unfence_keeps_the_constraint_if_peer_is_lost_again(cluster):
    cluster.constraints = OUR_CONSTRAINT
    drbd_handler.unfence(cluster.machine, "mail")
    assert cluster.constraints == OUR_CONSTRAINT


def test_peer_names_are_read_from_drbd_8_and_9(monkeypatch):
    calls = []
    monkeypatch.setattr(drbd_handler, "fence", lambda machine, *arguments: calls.append(arguments)
                        or 4)
    monkeypatch.setattr(drbd_handler.sys, "argv", ["mailha-drbd", "fence"])
    monkeypatch.setattr(drbd_handler.os, "uname", lambda: type("Uname", (), {"nodename": "alice"}))
    for variables in ({"DRBD_PEER": "bob"}, {"DRBD_NODE_ID_0": "alice", "DRBD_NODE_ID_1": "bob"}):
        monkeypatch.setattr(drbd_handler.os, "environ", {"DRBD_RESOURCE": "mail", **variables})
        assert drbd_handler.main() == 4
    assert calls == [("mail", {"bob"})] * 2
