# SPDX-License-Identifier: GPL-2.0-or-later
"""What DRBD is answered when it has lost the other copy, and what Pacemaker is forbidden."""

from __future__ import annotations

import re

import pytest
from fake_machine import ChildResult, FakeMachine

from mailha.cluster import drbd_handler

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

STATUS = "mail role:{}\n  disk:{}\n  bob role:Secondary\n    peer-disk:{}\n"

MINE = '<rsc_location id="drbd-newest-mail"><rule id="drbd-newest-mail-rule">' \
    '<expression id="drbd-newest-mail-node" value="alice"/></rule></rsc_location>'


class Cluster:
    """Alice in a cluster with bob. constraints: in its configuration. events: of bob, by second."""

    def __init__(self, monkeypatch):
        self.machine = FakeMachine()
        self.constraints, self.bob, self.answers, self.version = "", ONLINE, True, "2.1.7"
        self.disk, self.peer_disk, self.said = "UpToDate", "DUnknown", []
        self.role = "Primary"
        monkeypatch.setattr(drbd_handler.syslog, "syslog", self.said.append)
        answer = self.machine.children.answer
        answer(["/usr/sbin/crm_node"], stdout=b"alice\n")
        answer(["drbdsetup", "status"], function=lambda ran: ChildResult(
            0, STATUS.format(self.role, self.disk, self.peer_disk).encode()))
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
        return ChildResult(0, CIB.format(constraints=self.constraints, version=self.version).encode())

    def fence(self):
        return drbd_handler.fence(self.machine, "mail", {"bob.example.com"})


@pytest.fixture
def cluster(monkeypatch):
    return Cluster(monkeypatch)


@pytest.mark.parametrize("version, role", [
    ("2.0.5", "Master"), ("2.1.5", "Promoted"), ("3.0.0", "Promoted")])
def test_a_node_whose_copy_grows_old_may_not_be_promoted(cluster, version, role):
    cluster.version = version
    assert cluster.fence() == drbd_handler.OUTDATED
    assert re.search(rf'rsc="drbd_mail_clone".* role="{role}".*operation="ne" value="alice"',
                     cluster.constraints)
    assert cluster.fence() == drbd_handler.OUTDATED


def test_no_letter_is_acknowledged_on_one_disk_before_the_lost_node_is_off(cluster):
    cluster.bob, cluster.answers = ONLINE, False        # as Pacemaker sees it at first
    cluster.machine.clock.after(5, lambda: setattr(cluster, "bob", LOST))
    cluster.machine.clock.after(30, lambda: setattr(cluster, "bob", OFF))
    assert cluster.fence() == drbd_handler.POWERED_OFF
    assert cluster.machine.clock.slept >= 30 and "alice" in cluster.constraints


def test_a_dead_node_holds_the_mail_up_no_longer_than_its_fencing_takes(cluster):
    cluster.machine.children.answer(["/usr/sbin/crmadmin"], takes=60)
    cluster.machine.clock.after(12, lambda: setattr(cluster, "bob", OFF))
    assert cluster.fence() == drbd_handler.POWERED_OFF
    assert cluster.machine.clock.slept < 20


@pytest.mark.parametrize("peers", [{"bob"}, {"mail2"}, set()])
def test_a_dead_node_that_cannot_be_fenced_stops_the_mail_for_two_minutes(cluster, peers):
    """A living one would have fenced this one by then."""
    cluster.bob = LOST
    assert drbd_handler.fence(cluster.machine, "mail", peers) == drbd_handler.GONE
    assert drbd_handler.FENCING <= cluster.machine.clock.slept < drbd_handler.FENCING + 5
    assert "alice" in cluster.constraints


def test_without_pacemaker_nothing_is_written_on_one_disk_alone(cluster):
    cluster.machine.children.answer(["/usr/sbin/cibadmin"], code=102)
    assert cluster.fence() == drbd_handler.FAILED


def test_an_old_copy_is_not_promoted_although_the_other_node_is_off(cluster):
    cluster.bob, cluster.disk = OFF, "Consistent"
    assert cluster.fence() == drbd_handler.GONE and not cluster.constraints


def test_an_old_copy_is_not_promoted_while_the_other_node_is_in_standby(cluster):
    """A disk that has failed for a moment stays Consistent, and 4 would make it UpToDate."""
    cluster.role, cluster.disk = "Secondary", "Consistent"
    assert cluster.fence() == drbd_handler.GONE and not cluster.constraints


@pytest.mark.parametrize("bob, answer", [(ONLINE, drbd_handler.OUTDATED), (OFF, drbd_handler.GONE)])
def test_the_constraint_proves_the_newest_copy_only_while_the_other_node_agrees(
        cluster, bob, answer):
    cluster.role, cluster.disk, cluster.constraints, cluster.bob = \
        "Secondary", "Consistent", MINE, bob
    assert cluster.fence() == answer


def test_the_only_good_copy_of_a_second_disk_is_not_barred(cluster):
    cluster.disk = "UpToDate\n  volume:1 disk:Diskless"
    assert cluster.fence() == drbd_handler.FAILED and not cluster.constraints


@pytest.mark.parametrize("state", [("true", "offline"), ("1700000000", "0")])
def test_the_promotion_does_not_wait_for_a_pacemaker_that_was_stopped(cluster, state):
    cluster.role, cluster.bob, cluster.answers = "Secondary", STOPPED.format(*state), False
    assert cluster.fence() == drbd_handler.OUTDATED
    assert cluster.machine.clock.slept < 1 and "alice" in cluster.constraints


def test_a_node_that_dies_during_the_promotion_does_not_make_it_time_out(cluster):
    """Pacemaker fences only after the promotion has ended, and gives it 90 s."""
    cluster.role, cluster.bob = "Secondary", LOST
    assert cluster.fence() == drbd_handler.GONE
    assert cluster.machine.clock.slept < 80 and "alice" in cluster.constraints


def test_a_node_with_an_old_copy_does_not_take_the_place_of_the_newer_one(cluster):
    cluster.constraints = MINE.replace("alice", "bob")
    assert cluster.fence() == drbd_handler.FAILED and "bob" in cluster.constraints


def test_before_the_cluster_has_the_disks_nothing_waits(cluster):
    assert drbd_handler.fence(cluster.machine, "other", {"bob"}) == drbd_handler.GONE


def test_a_connection_that_is_back_before_the_handler_ends_leaves_no_constraint(cluster):
    """DRBD then ignores the answer, and never calls "unfence-peer"."""
    cluster.peer_disk = "UpToDate"
    assert cluster.fence() == drbd_handler.OUTDATED and not cluster.constraints


def test_when_the_copies_are_the_same_each_node_may_be_promoted(cluster):
    cluster.constraints, cluster.peer_disk = MINE, "UpToDate"
    assert drbd_handler.unfence(cluster.machine, "mail") == 0 and not cluster.constraints
    assert drbd_handler.unfence(cluster.machine, "mail") == 0


def test_a_connection_that_is_lost_again_leaves_the_constraint(cluster):
    cluster.constraints = MINE
    drbd_handler.unfence(cluster.machine, "mail")
    assert cluster.constraints == MINE


def test_drbd_8_and_9_name_the_other_nodes_in_their_own_ways(monkeypatch):
    asked = []
    monkeypatch.setattr(drbd_handler, "fence", lambda machine, *given: asked.append(given) or 4)
    monkeypatch.setattr(drbd_handler.sys, "argv", ["mailha-drbd", "fence"])
    monkeypatch.setattr(drbd_handler.os, "uname", lambda: type("Uname", (), {"nodename": "alice"}))
    for given in ({"DRBD_PEER": "bob"}, {"DRBD_NODE_ID_0": "alice", "DRBD_NODE_ID_1": "bob"}):
        monkeypatch.setattr(drbd_handler.os, "environ", {"DRBD_RESOURCE": "mail", **given})
        assert drbd_handler.main() == 4
    assert asked == [("mail", {"bob"})] * 2
