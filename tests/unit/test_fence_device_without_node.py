# SPDX-License-Identifier: GPL-2.0-or-later
"""A fencing device that has neither `node` nor `pcmk_host_list` claims no node."""

from __future__ import annotations

from dataclasses import replace

import pytest
from configurations import device
from fencing_node import GOOD, Node, call
from guard_node import GuardNode
from test_check import findings_of, primitive, situation

from mailha.fencing import fence_ipmi, fence_libvirt

QUESTION = {"action": "status", "nodename": "bob", "plug": "bob"}
"""How the fencer asks a device without a host list whether it can fence bob."""


def ask(agent, options, **more):
    node = Node()
    return call(
        node, options, agent=replace(agent, connect=node.connect, check=lambda _: ()), **more
    )


@pytest.mark.parametrize(
    "options, code",
    [
        ({}, 1),
        ({"node": "bob"}, 0),
        ({"port_as_ip": "1"}, 0),
        ({"port_as_ip": "1", "plug": "192.0.2.7"}, 1),
        ({"nodename": ""}, 0),  # pcmk_monitor_action=status
        ({"action": "off"}, 0),  # the device has pcmk_host_list
    ],
)
def test_bmc_claims_only_a_node_that_it_knows(options, code):
    login = {name: value for name, value in GOOD.items() if name != "node"}
    result = ask(fence_ipmi.AGENT, {**login, **QUESTION, **options})
    assert result.code == code
    assert ("set node and pcmk_host_list" in result.stderr) is bool(code)


def test_status_by_hand_needs_no_node():
    assert ask(fence_ipmi.AGENT, {**GOOD, **QUESTION}, environment={}).code == 0


@pytest.mark.parametrize("plug, code", [("bob", 0), ("mail-alice", 1)])
def test_kvm_host_claims_only_the_machine_with_the_name_of_the_node(plug, code):
    assert ask(fence_libvirt.AGENT, {"ip": "192.0.2.7", **QUESTION, "plug": plug}).code == code


def test_guard_names_the_missing_parameters(monkeypatch, capfd):
    guard = GuardNode(monkeypatch, capfd)
    guard.configure(resources=device("st-alice", targets="alice") + device("b", agent="fence_ipmi"))
    guard.pacemaker.fencer = {}
    assert "device 'b' names no node (set node and pcmk_host_list)" in guard.start().reason


@pytest.mark.parametrize(
    "agent, parameters, is_reported",
    [
        ("fence_ipmilan", {}, True),
        ("fence_ipmi", {}, True),
        ("fence_ipmi", {"pcmk_host_list": "bob", "pcmk_host_check": "none"}, True),
        ("fence_ipmi", {"node": "bob"}, False),
        ("fence_ipmilan", {"pcmk_host_list": "bob"}, False),
        ("external/ipmi", {"hostname": "bob"}, False),
        ("fence_apc", {}, False),
    ],
)
def test_check_reports_a_bmc_for_any_node(agent, parameters, is_reported):
    state = situation(devices=primitive("fence_bob", f"stonith:{agent}", **parameters))
    assert ("fencing" in findings_of(state)) is is_reported
