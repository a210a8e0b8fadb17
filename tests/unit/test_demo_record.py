# SPDX-License-Identifier: GPL-2.0-or-later
"""The events that the demo reads from the journals, and its timeline.

The log messages come from Corosync 3.1.7 and Pacemaker 2.1.5, unless a comment names another
version.
"""

from __future__ import annotations

import json
import re
import subprocess
from typing import Dict, List
from xml.etree import ElementTree

import pytest
from failover import drawing, record, timeline
from failover.cluster import parse
from failover.faults import Fault
from failover.mail import Receipt
from failover.record import Happening


def entry(message: object, program: str = "pacemaker-controld",
          when: float = 100.5) -> Dict[str, object]:
    return {"SYSLOG_IDENTIFIER": program, "MESSAGE": message,
            "__REALTIME_TIMESTAMP": str(int(when * 1e6))}


def events(*entries: Dict[str, object]) -> List[Happening]:
    return list(record.happenings(iter(entries), "alice"))  # type: ignore[arg-type]


@pytest.mark.parametrize("program, message, kind, subject, text", [
    ("corosync", "  [TOTEM ] A processor failed, forming new configuration: token timed out"
     " (1000ms), waiting 1200ms for consensus.", "missed", "A processor",
     "alice: the other node does not respond"),
    ("pacemaker-controld", " notice: Node bob state is now lost", "lost", "bob",
     "alice: bob is lost"),
    ("pacemaker-controld", " notice: Node bob state is now member", "back", "bob",
     "alice: bob is back in the cluster"),
    ("pacemaker-controld", " notice: Requesting fencing (reboot) of node bob ", "asked", "bob",
     "alice requests fencing of bob"),
    ("pacemaker-controld", " notice: Requesting fencing (reboot) targeting node bob ", "asked",
     "bob", "alice requests fencing of bob"),
    ("pacemaker-controld", " notice: Peer bob was terminated (reboot) by alice on behalf of"
     " pacemaker-controld.101@alice: OK", "fenced", "bob", "bob fenced by alice"),
    ("pacemaker-controld", " notice: Result of start operation for mysql_fs on alice: ok",
     "started", "mysql_fs", "mysql_fs started on alice"),
    ("pacemaker-controld", " notice: Result of stop operation for kopano_services on bob: ok",
     "stopped", "kopano_services", "kopano_services stopped on bob"),
    ("pacemaker-controld", " notice: Result of monitor operation for kopano_services on bob: error"
     " (server: kopano-server.service is failed (failed))", "found", "kopano_services",
     "kopano_services on bob: error, server: kopano-server.service is failed (failed)"),
    ("pacemaker-controld", " notice: Result of start operation for mysqld on alice: error (failed)",
     "failed", "mysqld", "mysqld: start on alice: error, failed"),
    ("pacemaker-controld", " notice: Result of monitor operation for bluemind_services on bob:"
     " OCF_DEGRADED (tika does not answer)", "found", "bluemind_services",
     "bluemind_services on bob: degraded, tika does not answer"),
    ("pacemaker-controld", " notice: Result of monitor operation for bluemind_services on bob:"
     " Service is active but might fail soon (tika does not answer)", "found", "bluemind_services",
     "bluemind_services on bob: degraded, tika does not answer"),
    # Pacemaker 2.0
    ("pacemaker-controld", " notice: Result of start operation for mysql_fs on alice: 0 (ok)",
     "started", "mysql_fs", "mysql_fs started on alice"),
    ("pacemaker-controld", " notice: Result of monitor operation for x on alice: 7 (not running)",
     "found", "x", "x on alice: not running"),
])
def test_log_line_becomes_an_event(
        program: str, message: str, kind: str, subject: str, text: str) -> None:
    [event] = events(entry(message, program))
    assert (event.kind, event.subject, event.text) == (kind, subject, text)
    assert event.when == 100.5


@pytest.mark.parametrize("program, message", [
    ("pacemaker-controld", " notice: Result of monitor operation for mysql_fs on alice: ok"),
    ("pacemaker-controld", " notice: Result of monitor operation for mysql_fs on alice: 0 (ok)"),
    ("pacemaker-controld", " notice: Result of probe operation for apache on alice: not running"),
    ("pacemaker-controld", " notice: Peer bob was not terminated (reboot) by alice on behalf of"
     " pacemaker-controld.101: No route to host"),
    ("pacemaker-fenced", " notice: Node bob state is now lost"),
    ("pacemaker-controld", [78, 111, 255]),
])
def test_irrelevant_log_line_is_ignored(program: str, message: object) -> None:
    assert events(entry(message, program)) == []


def fault(ended: float, *happenings: Happening) -> Fault:
    return Fault("Node failure", "bob's power was cut", 1000.0, list(happenings), ended)


def test_timeline_is_sorted_and_starts_at_the_fault() -> None:
    lines = timeline.render(
        fault(1015.0, Happening(1002.06, "lost", "bob", "alice", "alice: bob is lost"),
              Happening(1010.4, "fenced", "bob", "alice", "bob fenced by alice"),
              Happening(1016.0, "started", "a", "alice", "a started on alice"),
              Happening(1017.0, "started", "b", "alice", "b started on alice")),
        [[Receipt(999.9, "1"), Receipt(1014.2, "2"), Receipt(1014.4, "3")]])
    assert [line.split() for line in lines[1:]] == [
        "0.0 s cause bob's power was cut".split(),
        "2.1 s detected alice: bob is lost".split(),
        "10.4 s fenced bob fenced by alice".split(),
        "14.2 s mail accepted again after an outage of 14.2 s".split(),
        "16.0 s restart a started on alice".split(),
        "17.0 s b started on alice".split()]


def test_only_the_first_sign_is_labelled_detected() -> None:
    lines = timeline.render(fault(1003.0, Happening(1001, "missed", "A", "alice", "silent"),
                                  Happening(1002, "lost", "bob", "alice", "lost")), [[]])
    assert sum("detected" in line for line in lines) == 1


def test_steady_delivery_reports_no_outage() -> None:
    receipts = [Receipt(1000 + tenth / 10, str(tenth)) for tenth in range(100)]
    assert "mail never stopped" in timeline.render(fault(1005.0), [receipts])[-1]


def test_longest_outage_of_all_senders_is_reported() -> None:
    steady = [Receipt(1000 + tenth / 10, str(tenth)) for tenth in range(100)]
    patient = [Receipt(1000.2, "a"), Receipt(1004.2, "b")]
    for deliveries in ([steady, patient], [patient, steady]):
        assert "an outage of 4.0 s" in timeline.render(fault(1005.0), deliveries)[-1]
    assert "no mail was accepted" in timeline.render(fault(1005.0), [steady, []])[-1]


def test_outage_without_recovery_is_reported() -> None:
    lines = timeline.render(fault(1005.0), [[Receipt(999.0, "before")]])
    assert "no mail was accepted after the fault" in lines[-1]


def test_pause_after_the_recovery_is_ignored() -> None:
    pause = timeline.longest_pause(
        [Receipt(1000.5, "a"), Receipt(1001.0, "b"), Receipt(1031.0, "c")], 1000.0, 1000.9)
    assert pause == timeline.Pause(1000.0, 1000.5)


CRM_MON = """
<pacemaker-result><nodes>
  <node name="alice" online="true" pending="false"/><node name="bob" online="true" pending="{0}"/>
</nodes><resources>
  <resource id="fence_bob" role="Started" active="true" failed="false"><node name="alice"/>
  </resource>
  <group id="kopano">
    <resource id="kopano_fs" role="Started" active="true" failed="false" pending="Monitoring">
      <node name="bob"/></resource>
    <resource id="kopano_ip" role="Started" active="true" failed="false" pending="Stopping">
      <node name="bob"/></resource>
    <resource id="kopano_services" role="Started" active="true" failed="true"><node name="bob"/>
    </resource></group>
  <clone id="apache_clone">
    <resource id="apache" role="Started" active="true" failed="false"><node name="alice"/>
    </resource>
    <resource id="apache" role="Started" active="true" failed="false"><node name="bob"/></resource>
  </clone></resources>
  <failures><failure op_key="x"/></failures></pacemaker-result>"""


def test_failed_or_stopping_resource_is_not_active() -> None:
    state = parse(CRM_MON.format("false"))
    assert state is not None
    assert state.online == {"alice", "bob"}
    assert state.only_place("kopano_fs") == "bob"
    assert state.only_place("kopano_ip") is None
    assert state.only_place("kopano_services") is None
    assert state.active["apache"] == {"alice", "bob"}
    assert state.only_place("apache") is None
    assert state.failures == 1
    assert not state.idle
    idle = parse(re.sub(' pending="(Stopp|Monitor)ing"', "", CRM_MON.format("false")))
    assert idle is not None and idle.idle


def test_joining_node_is_not_online() -> None:
    state = parse(CRM_MON.format("true"))
    assert state is not None and state.online == {"alice"}


def test_crm_mon_error_gives_no_state() -> None:
    assert parse("crm_mon: Error: cluster is not available on this node") is None


def test_drawing_shows_each_step_and_each_message() -> None:
    cut = fault(1011.0, Happening(1002.2, "asked", "bob", "alice", "asks"),
                Happening(1003.0, "fenced", "bob", "alice", "bob fenced by alice"),
                Happening(1009.0, "started", "a", "alice", "a started on alice"),
                Happening(1030.0, "started", "b", "bob", "b started on bob"))
    receipts = [Receipt(when, str(when)) for when in (999.0, 1010.0, 1011.5, 1050.0)]
    deliveries = {"by SMTP": receipts, "by IMAP": receipts}
    svg = ElementTree.fromstring(drawing.draw(cut, deliveries, 4, "sudo lab/demo --draw"))
    words = [element.text for element in svg.iter("{http://www.w3.org/2000/svg}text")]
    assert words[0] == "A failover: mail is back after 10 s, 0 of 4 accepted messages lost"
    assert words[1:9] == ["bob loses power", "0.0 s", "alice detects the failure", "2.2 s",
                          "alice fences bob", "3.0 s",
                          "alice starts the mail service", "9.0 s"]
    assert words[9:] == ["by SMTP", "by IMAP", "Each green line is one message."]
    marks = svg.find("{http://www.w3.org/2000/svg}path")
    assert marks is not None and marks.get("d", "").count("M") == 3, "the last one is out of range"


def test_node_that_is_fenced_while_its_journal_is_read_is_skipped() -> None:
    line = json.dumps(entry(" notice: Node alice state is now lost"))

    class SplitLab:
        def execute(self, node, argv, *, timeout, check=True):
            script = 'printf %.40s "$0"; kill -9 $$' if node == "alice" else 'echo "$0"'
            return subprocess.run(["sh", "-c", script, line], check=check, capture_output=True,
                                  text=True)

    [event] = record.since(SplitLab(), ["alice", "bob"], 0, "bob")
    assert event.text == "bob: alice is lost"
