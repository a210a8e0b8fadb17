# SPDX-License-Identifier: GPL-2.0-or-later
"""A task waits for its own resources, not for an idle cluster."""

from __future__ import annotations

import types

import pytest
from scripted_node import ScriptedNode

from mailha.common import activity, errors
from mailha.steps import transitions

PENDING_MONITOR = """<lrm_rsc_op id="sync_monitor_30000" operation="monitor" interval="30000"
transition-key="31:7:0:a" call-id="-1" rc-code="193" op-status="-1" last-rc-change="100"/>"""
DEGRADED = """<lrm_rsc_op id="sync_last_failure_0" operation="monitor" interval="30000"
transition-key="31:7:0:a" call-id="60" rc-code="190" op-status="0" last-rc-change="100"/>"""
FENCING = """<synapse><action_set><crm_event operation="stonith" on_node="bob"/></action_set>
</synapse>"""


def history(entries):
    return ('<node_state uname="bob" in_ccm="99" crmd="99" join="member"><lrm><lrm_resources>'
            f'<lrm_resource id="sync">{entries}</lrm_resource></lrm_resources></lrm></node_state>')


def start(name):
    return ('<synapse><action_set><rsc_op operation="start" on_node="bob">'
            f'<primitive id="{name}"/></rsc_op></action_set></synapse>')


@pytest.fixture
def seconds_waited(monkeypatch):
    def wait(snapshot):
        node = ScriptedNode("alice", {transitions.SNAPSHOT: f"<snapshot>{snapshot}</snapshot>"})
        clock = types.SimpleNamespace(monotonic=lambda: len(node.ran), time=lambda: 140)
        monkeypatch.setattr(transitions, "time", clock)
        transitions.wait_for(node, ["imapd"], ["sync"])
        return len(node.ran) - 1

    return wait


def test_first_monitor_that_reports_degraded_does_not_hang_a_task(seconds_waited):
    assert seconds_waited(history(PENDING_MONITOR + DEGRADED)) == 0


def test_other_resource_does_not_delay_a_task(seconds_waited):
    assert seconds_waited(start("printer")) == 0


@pytest.mark.parametrize("snapshot", [start("sync"), history(PENDING_MONITOR)])
def test_companion_delays_a_task_for_a_limited_time(seconds_waited, snapshot):
    assert seconds_waited(snapshot) == transitions.COMPANION_TIMEOUT


@pytest.mark.parametrize("snapshot, words", [
    (start("imapd"), "not finished the start of 'imapd' on bob"),
    (FENCING + start("imapd"), "bob is lost and has not been fenced")])
def test_timeout_names_what_pacemaker_waits_for(seconds_waited, snapshot, words):
    with pytest.raises(errors.Failed, match=words):
        seconds_waited(snapshot)


PENDING_STOP = PENDING_MONITOR.replace('"monitor" interval="30000"', '"stop" interval="0"')


@pytest.mark.parametrize("snapshot, text", [
    (history(PENDING_STOP) + start("imapd"), "stopping sync on bob, 40 s"),
    (FENCING + start("imapd"), "fencing bob"),
    (history(PENDING_MONITOR) + start("imapd"), "")])
def test_activity_line_names_the_pending_action(seconds_waited, snapshot, text):
    notes = [""]
    with activity.doing("switch over"), activity.passed_to(notes.append):
        with pytest.raises(errors.Failed):
            seconds_waited(snapshot)
    assert notes[-1] == text
