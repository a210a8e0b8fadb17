# SPDX-License-Identifier: GPL-2.0-or-later
"""What ``mailha why`` concludes from the logs about a lost node."""

from __future__ import annotations

import pytest
from fake_machine import FakeMachine
from why_records import BEGIN, logs

from mailha.common import errors
from mailha.why import analysis, record
from mailha.why.logs import Logs
from mailha.why.node_losses import LossAnalyzer

START = (0, "corosync[1]: [MAIN  ] Corosync Cluster Engine 3.1.7 starting up")


def fenced(at, fields):
    return at, f"fence_ipmi[7]: action=reboot node=bob ip=192.0.2.102 {fields}"


def test_bmc_reading_overrides_signs_of_a_network_cut():
    losses = LossAnalyzer(logs(alice=[fenced(105, "orders=2 found=off")],
                               bob=[START, (99, "host: 1 has no active links")]))
    assert losses.explain("bob", BEGIN + 100, cut_from="alice").kind == "power-cut"


@pytest.mark.parametrize("lines, kind", [
    ([fenced(103, "result=failed"), fenced(105, "orders=2 found=off")], "power-cut"),
    ([fenced(103, "result=failed orders=1"), fenced(105, "orders=2 found=off")], "node-lost"),
    ([fenced(160, "orders=2 found=off")], "node-lost"),
])
def test_only_the_reading_before_the_first_command_counts(lines, kind):
    losses = LossAnalyzer(logs(alice=lines, bob=[START]))
    assert losses.explain("bob", BEGIN + 100, fenced=BEGIN + 105).kind == kind


def test_outage_begins_with_the_lost_token():
    losses = LossAnalyzer(logs(alice=[(
        88, "[TOTEM ] A processor failed, forming new configuration: "
            "token timed out (10000ms), waiting 12000ms for consensus.")]))
    assert losses.unresponsive_since("bob", BEGIN + 100) == BEGIN + 78


def test_name_of_the_node_is_quoted_in_the_option():
    assert "--bmc 'a;b'" in LossAnalyzer(logs()).explain("a;b", BEGIN).more


def test_restart_without_logs_has_an_unknown_cause():
    explanation = LossAnalyzer(logs()).explain_restart(["alice", "bob"], BEGIN, BEGIN + 100)
    assert explanation.kind == "restart" \
        and "No record shows what happened on alice and bob" in explanation.more


def test_clean_corosync_exit_is_not_a_blackout():
    losses = LossAnalyzer(logs(alice=[START, (50, "Corosync Cluster Engine exiting normally")]))
    assert losses.explain_restart(["alice"], BEGIN + 10, BEGIN + 100).kind == "shutdown"


STALLS = [START, (92, "sbd[48]:  warning: inquisitor_child: Servant cluster is outdated (age: 4)"),
          (98, "sbd[48]:  warning: inquisitor_child: Latency: No liveness for 7s exceeds watchdog")]
RECOVERS = [*STALLS, (98, "sbd[48]:   notice: inquisitor_child: Servant cluster is healthy")]
PANICS = (121, "pacemaker-controld[88]:  emerg: Signaling sbd[48] to panic")


@pytest.mark.parametrize("log, reason", [
    (STALLS, "Corosync did not respond to sbd"), (RECOVERS, ""),
    ([START, (100, "pacemaker-controld[88]:  warning: Quorum lost")], ""),
    ([*RECOVERS, (121, "pacemaker-controld[88]:  crit: We were allegedly just fenced"), PANICS,
      (122, "sbd[57]:    cluster:  warning: notify_parent: Our parent is dead."),
      (160, START[1]), (161, RECOVERS[-1][1])], "it was notified of its own fencing")])
def test_self_reset_is_explained_by_the_first_reason(log, reason):
    explanation = LossAnalyzer(logs(bob=log)).explain("bob", BEGIN + 100, fenced=BEGIN + 120)
    assert ("reset itself" in explanation.more) == bool(reason) and reason in explanation.more


def with_slow_journal(root, seconds):
    machine = FakeMachine()
    machine.root = str(root)
    machine.children.answer(["journalctl"], stdout=b"the first line\n", takes=seconds)
    return machine


def test_slow_journal_is_read(tmp_path):
    collected = record.collect(with_slow_journal(tmp_path, 4))
    assert collected.files[record.LOG] == b"the first line\n" and not collected.unread


def test_journal_that_times_out_is_named(tmp_path):
    machine = with_slow_journal(tmp_path, 600)
    warnings = []
    with pytest.raises(errors.Failed, match="no readable"):
        analysis.analyze(machine, [], None, warnings.append, lambda done, total: None)
    assert warnings[-1].startswith("timed out reading Corosync's log, Pacemaker's log, ")
    sent = record.NodeRecord.from_json(record.collect(machine).to_json())
    explanation = LossAnalyzer(Logs([sent], {}, BEGIN)).explain(sent.node, BEGIN)
    assert explanation.more.endswith("Its log could not be read in time.")
