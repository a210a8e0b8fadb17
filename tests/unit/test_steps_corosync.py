# SPDX-License-Identifier: GPL-2.0-or-later
"""The networks over which `mailha setup` lets Corosync talk."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest
from fake_machine import FakeMachine

from mailha.cluster import boot
from mailha.common import errors
from mailha.site.node import SiteNode
from mailha.steps import corosync, node_timeout


class Said:
    """A machine that answers questions about its network. addresses: by card, the first one's with
    the default route."""

    def __init__(self, name, *, virtual="none", **addresses):
        self.name = name
        self._addresses = addresses
        self._virtual = virtual
        self.links = []

    def query(self, script):
        assert "detect-virt" in script
        return self._virtual

    def run(self, script):
        if " link " in script:
            return json.dumps(self.links)
        if "route" in script:
            return json.dumps([{"dev": next(iter(self._addresses)), "gateway": "192.0.2.1"}])
        return json.dumps([{"ifname": card, "addr_info": [
            {"local": address, "prefixlen": 24}]} for card, address in self._addresses.items()])


def test_corosync_talks_over_each_common_network():
    hosts = [Said("alice", eth0="192.0.2.11", eth1="198.51.100.11", eth2="203.0.113.11"),
             Said("bob", eth0="192.0.2.12", eth5="198.51.100.12")]
    links = corosync.common_networks(hosts)
    assert [str(link.network) for link in links] == ["192.0.2.0/24", "198.51.100.0/24"]
    text = corosync.render_config(hosts, links)
    assert "name: bob\n        nodeid: 2\n        ring0_addr: 192.0.2.12\n" \
        "        ring1_addr: 198.51.100.12\n" in text
    assert "two_node: 1" in text


def test_a_virtual_machine_may_stand_still_for_seconds():
    pairs = [[Said("alice", eth0="192.0.2.11"), Said("bob", virtual=each, eth0="192.0.2.12")]
             for each in ("none", "kvm")]
    assert [node_timeout.default(hosts) for hosts in pairs] == [3, 10]


def two_links():
    hosts = [Said("alice", eth0="192.0.2.11", eth1="198.51.100.11"),
             Said("bob", eth0="192.0.2.12", eth1="198.51.100.12")]
    return corosync.render_config(hosts, corosync.common_networks(hosts))


def test_a_node_timeout_replaces_the_one_before_it_and_nothing_else():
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
    ("transport: knet", "transport: udpu"),
    ("transport: knet", "interface {\nlinknumber: 0\nknet_pong_count: 5\n}"),
    ("nodelist {", "nodelist {\nnode {\nring0_addr: 192.0.2.13\n}")])
def test_a_short_consensus_is_refused_where_it_was_not_measured(old, new):
    with pytest.raises(errors.Failed, match="change 'token' by hand"):
        node_timeout.with_timeout(two_links().replace(old, new), 3)


def test_a_bridge_of_docker_is_no_network_between_the_machines():
    hosts = [Said("alice", eth0="192.0.2.11", docker0="172.17.0.1"),
             Said("bob", eth0="192.0.2.12", docker0="172.17.0.1")]
    assert [str(link.network) for link in corosync.common_networks(hosts)] == ["192.0.2.0/24"]


@pytest.mark.parametrize("ports, connects", [
    ([], False), (["veth", "tun"], False), (["veth", ""], True), (["bond"], True)])
def test_a_bridge_without_a_real_card_is_no_network_between_the_machines(ports, connects):
    """Also with different addresses. The bridge of the default route always counts."""
    hosts = [Said("alice", br0="192.0.2.11", docker0="172.17.0.1"),
             Said("bob", br0="192.0.2.12", docker0="172.17.0.2")]
    hosts[1].links = [
        *({"ifname": name, "linkinfo": {"info_kind": "bridge"}} for name in ("br0", "docker0")),
        *({"ifname": f"port{kind}", "master": "docker0",
           "linkinfo": {"info_kind": kind} if kind else {"info_slave_kind": "bridge"}}
          for kind in ports)]
    assert [str(link.network) for link in corosync.common_networks(hosts)] == [
        "192.0.2.0/24", *["172.17.0.0/24"] * connects]


def test_a_firewall_has_to_let_the_port_of_each_link_through(monkeypatch):
    """Only 5405 was named, and the second link has 5406."""
    monkeypatch.setattr(corosync, "wait_until", lambda seconds, look: False)
    machine = FakeMachine()
    machine.children.answer(["sh"])
    with pytest.raises(errors.Failed) as failure:
        corosync.WaitForCluster([SiteNode(machine, name) for name in ("alice", "bob")]).apply()
    assert re.findall(r"\b54\d\d\b", failure.value.remedy) == [
        str(5405 + link) for link in range(corosync.MAX_LINKS)]
