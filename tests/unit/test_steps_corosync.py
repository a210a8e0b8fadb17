# SPDX-License-Identifier: GPL-2.0-or-later
"""The networks and timeouts that `mailha setup` configures for Corosync."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest
from fake_machine import FakeMachine
from scripted_node import ScriptedNode

from mailha.cluster import boot
from mailha.common import errors
from mailha.pair.node import Node
from mailha.steps import corosync
from mailha.tasks.setup.steps import node_timeout


class NetworkHost:
    """A machine that replies to queries about its network.

    addresses: by interface. The first interface has the default route.
    """

    addresses = Node.addresses

    def __init__(self, name, *, virtual="none", **addresses):
        self.name = name
        self._addresses = addresses
        self._virtual = virtual
        self.links = []

    def run(self, argv, **options):
        if "systemd-detect-virt" in argv:
            return self._virtual
        if "link" in argv:
            return json.dumps(self.links)
        if "route" in argv:
            return json.dumps([{"dev": next(iter(self._addresses)), "gateway": "192.0.2.1"}])
        return json.dumps([{"ifname": card, "addr_info": [
            {"local": address, "prefixlen": 24}]} for card, address in self._addresses.items()])


def test_corosync_uses_each_common_network():
    hosts = [NetworkHost("alice", eth0="192.0.2.11", eth1="198.51.100.11", eth2="203.0.113.11"),
             NetworkHost("bob", eth0="192.0.2.12", eth5="198.51.100.12")]
    links = corosync.common_networks(hosts)
    assert [str(link.network) for link in links] == ["192.0.2.0/24", "198.51.100.0/24"]
    text = corosync.render_config(hosts, links)
    assert "name: bob\n        nodeid: 2\n        ring0_addr: 192.0.2.12\n" \
        "        ring1_addr: 198.51.100.12\n" in text
    assert "two_node: 1" in text


def test_virtual_machine_gets_a_longer_node_timeout():
    pairs = [[NetworkHost("alice", eth0="192.0.2.11"),
              NetworkHost("bob", virtual=virtual, eth0="192.0.2.12")]
             for virtual in ("none", "kvm")]
    assert [node_timeout.default(hosts) for hosts in pairs] == [3, 10]


def two_links():
    hosts = [NetworkHost("alice", eth0="192.0.2.11", eth1="198.51.100.11"),
             NetworkHost("bob", eth0="192.0.2.12", eth1="198.51.100.12")]
    return corosync.render_config(hosts, corosync.common_networks(hosts))


def test_node_timeout_replaces_only_the_previous_one():
    plain = two_links()
    earlier = plain.replace("    crypto_cipher", "    # A busy host stops a virtual machine for "
                            "seconds.\n    token: 10000\n    crypto_cipher")
    text = node_timeout.with_timeout(plain, 4)
    assert text == node_timeout.with_timeout(node_timeout.with_timeout(earlier, 7), 4)
    assert "    token: 4000\n    consensus: 600\n" in text
    assert re.findall(r"linknumber: (\d)\s+knet_ping_interval: 200\s+knet_ping_timeout: 666",
                      text) == ["0", "1"]
    assert set(plain.splitlines()) < set(text.splitlines())
    assert boot.detection_time(text) == 4.6


def test_the_example_has_the_timeouts_of_setup():
    example = (Path(__file__).parents[2] / "examples/nodes/corosync.conf").read_text()

    def settings(text):
        return sorted(line for line in text.splitlines() if "#" not in line)

    assert settings(node_timeout.with_timeout(example, 3)) == settings(example)


@pytest.mark.parametrize("old, new", [
    ("transport: knet", "transport: udpu"), ("transport: knet", "join: 1000"),
    ("transport: knet", "interface {\nlinknumber: 0\nknet_pong_count: 5\n}"),
    ("nodelist {", "nodelist {\nnode {\nring0_addr: 192.0.2.13\n}")])
def test_short_consensus_is_refused_for_unmeasured_setups(old, new):
    with pytest.raises(errors.Failed, match="change 'token' by hand"):
        node_timeout.with_timeout(two_links().replace(old, new), 3)


@pytest.mark.parametrize("stale", ["", "token: ", "consensus: ", "token (u32) = ",
                                   "consensus (u32) = "])
def test_timeout_counts_as_set_only_in_both_the_file_and_the_running_corosync(stale):
    running = f"totem.token (u32) = 7000\ntotem.consensus (u32) = {node_timeout.CONSENSUS}"
    outputs = {"cat": node_timeout.with_timeout(two_links(), 7), "corosync-cmapctl": running}
    if stale:
        outputs = {name: text.replace(stale, f"{stale}1") for name, text in outputs.items()}
    assert node_timeout.is_set(ScriptedNode("alice", outputs), 7) == (not stale)


def test_docker_bridge_is_not_a_common_network():
    hosts = [NetworkHost("alice", eth0="192.0.2.11", docker0="172.17.0.1"),
             NetworkHost("bob", eth0="192.0.2.12", docker0="172.17.0.1")]
    assert [str(link.network) for link in corosync.common_networks(hosts)] == ["192.0.2.0/24"]


@pytest.mark.parametrize("ports, connects", [
    ([], False), (["veth", "tun"], False), (["veth", ""], True), (["bond"], True)])
def test_bridge_without_a_real_card_is_not_a_common_network(ports, connects):
    """This holds even if the addresses differ. The bridge of the default route always counts."""
    hosts = [NetworkHost("alice", br0="192.0.2.11", docker0="172.17.0.1"),
             NetworkHost("bob", br0="192.0.2.12", docker0="172.17.0.2")]
    hosts[1].links = [
        *({"ifname": name, "linkinfo": {"info_kind": "bridge"}} for name in ("br0", "docker0")),
        *({"ifname": f"port{kind}", "master": "docker0",
           "linkinfo": {"info_kind": kind} if kind else {"info_slave_kind": "bridge"}}
          for kind in ports)]
    assert [str(link.network) for link in corosync.common_networks(hosts)] == [
        "192.0.2.0/24", *["172.17.0.0/24"] * connects]


def test_remedy_lists_the_port_of_each_link(monkeypatch):
    """Regression: the remedy listed only 5405, but the second link uses 5406."""
    monkeypatch.setattr(corosync, "wait_until", lambda seconds, condition: False)
    machine = FakeMachine()
    machine.children.answer(["sh"])
    with pytest.raises(errors.Failed) as failure:
        corosync.WaitForCluster([Node(machine, name) for name in ("alice", "bob")]).apply()
    assert re.findall(r"\b54\d\d\b", failure.value.remedy) == [
        str(5405 + link) for link in range(corosync.MAX_LINKS)]
