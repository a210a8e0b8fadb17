# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha prove`` on failures that leave no node to run a service."""

from __future__ import annotations

import pytest
from proving import ADDRESS, DEFAULTS, LIMIT, NODES, STRIP, THREE, UNFENCED, found, prove

ONLINE = 'in_ccm="true" crmd="online" join="member" expected="member"'

RUNNING = f"""<cib><configuration><crm_config/>
<nodes><node id="1" uname="alice"/><node id="2" uname="bob"/></nodes>
<resources><primitive id="web" class="ocf" provider="pacemaker" type="Dummy"/>
<primitive id="strip" class="stonith" type="fence_apc"/></resources><constraints/></configuration>
<status><node_state id="1" uname="alice" {ONLINE}/>%s</status></cib>"""

UNTIL_REBOOT = """<transient_attributes id="2"><instance_attributes id="a">
<nvpair id="b" name="standby" value="on"/></instance_attributes></transient_attributes>"""


def test_cluster_of_one_node_does_not_pass(sandbox):
    text = "node 1: alice\n" + ADDRESS + UNFENCED
    assert "service one-node power:alice" in found(prove(sandbox, text, code=1))
    report = sandbox.run(["mailha", "prove", "/draft"], timeout=LIMIT).stdout
    assert "after 1 of 5 single failures" in report and "add a second node" in report


@pytest.mark.parametrize("setting", ["standby=on", "maintenance=true"])
def test_pair_with_a_node_out_of_service_does_not_pass(sandbox, setting):
    text = NODES.replace("alice", f"alice attributes {setting}") + ADDRESS + STRIP + DEFAULTS
    assert found(prove(sandbox, text, code=1)) == {"service no-spare power:bob"}
    prove(sandbox, text, "--ignore", "no-spare", code=0)


@pytest.mark.parametrize("bob, is_absent", [
    ("", True), ('<node_state id="2" uname="bob" in_ccm="0" crmd="0"/>', True),
    (f'<node_state id="2" uname="bob" {ONLINE}>{UNTIL_REBOOT}</node_state>', True),
    (f'<node_state id="2" uname="bob" {ONLINE}/>', False)],
    ids=["unseen", "offline", "standby", "online"])
def test_status_shows_that_no_node_is_left(sandbox, bob, is_absent):
    findings = found(prove(sandbox, RUNNING % bob, code=None))
    assert ("service no-spare power:alice" in findings) == is_absent


def test_third_node_on_standby_matters_only_if_the_second_is_banned(sandbox):
    text = THREE.replace("carol", "carol attributes standby=on") + ADDRESS + DEFAULTS \
        + STRIP.replace("bob:2", "bob:2;carol:3")
    assert not any("no-spare" in name for name in found(prove(sandbox, text, code=None)))
    assert "service no-spare power:alice" in found(
        prove(sandbox, text + "location never address -inf: bob\n", code=1))
