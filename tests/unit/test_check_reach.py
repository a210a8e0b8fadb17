# SPDX-License-Identifier: GPL-2.0-or-later
"""The standby's test of the site's ports, and bans of a node, on the fake pair."""

from __future__ import annotations

import json

import pytest
from fake_pair import serving_pair

from mailha.check.ports import PortFacts
from mailha.node.sockets import TcpListener
from mailha.site.addresses import closed_ports
from mailha.site.observe import observation, reach


@pytest.fixture
def pair(monkeypatch):
    """alice listens on pair.ports. bob cannot reach pair.blocked, and has tried pair.knocks."""
    pair = serving_pair()
    pair.ports, pair.blocked, pair.knocks = {25, 143, 3306}, set(), []

    def knock(endpoint, timeout):
        pair.knocks.append(endpoint[1])
        return "" if endpoint[1] in pair.ports - pair.blocked else "timeout"

    monkeypatch.setattr(observation, "public_ports", lambda site: {25, 143, 3306})
    pair.bob.sockets.knock = knock
    pair.alice.sockets.listeners = lambda: [TcpListener(4, "0.0.0.0", n, n) for n in pair.ports]
    return pair


def minutes(pair, count):
    """Run both timers, and return the report."""
    for _ in range(count):
        for node in ("bob", "alice"):
            pair.clock.sleep(30)
            assert pair.run("watch", on=node).code == 0
    return json.loads(pair.run("status --json").out)


def close_25_on_alice(pair):
    pair.blocked = {25}
    pair.alice.facts = {"ports": PortFacts(closed={pair.site.ip: [25]})}
    pair.bob.facts = {"ports": PortFacts(closed={pair.site.ip: []})}


def test_lost_path_is_a_warning_within_a_minute_until_it_is_forgotten(pair):
    assert minutes(pair, 1)["state"] == "ok" and set(pair.knocks) == {25, 143}
    pair.blocked = {143}
    report = minutes(pair, 1)
    assert (report["flow"]["state"], report["takeover"]["state"]) == ("warning", "ok")
    assert f"bob cannot reach {pair.site.ip}:143" in report["summary"]
    assert reach.FILE in report["findings"][0]["remedy"]
    pair.bob.files.remove(reach.FILE)
    assert minutes(pair, 2)["state"] == "ok"


def test_port_that_was_added_to_closed_ports_is_no_fault(pair):
    minutes(pair, 1)
    pair.blocked = {143}
    pair.alice.write(closed_ports.FILE, "143 192.0.2.0/24  # only the office\n")
    assert minutes(pair, 2)["state"] == "ok"


def test_port_25_that_the_active_node_has_closed_is_an_outage(pair):
    minutes(pair, 1)
    close_25_on_alice(pair)
    assert pair.run("status --probe").code == 0, "one failure does not count"
    result = pair.run("status --probe", on="bob")
    assert result.code == 4 and "the firewall of alice blocks it" in " ".join(result.out.split())
    assert pair.run("switchover --dry-run").code == 0
    pair.blocked, pair.alice.facts = set(), {}
    assert pair.run("status --probe").code == 0


def test_first_failover_to_a_node_that_closes_25_is_not_green(pair):
    close_25_on_alice(pair)
    assert minutes(pair, 1)["flow"]["state"] == "warning"


def test_port_that_the_provider_blocks_is_no_fault_and_is_rarely_tried(pair):
    pair.blocked = {25}
    assert minutes(pair, 4)["state"] == "ok" and pair.knocks.count(25) == 2


def test_retired_port_and_lost_gateway_are_no_fault_of_the_path(pair):
    minutes(pair, 1)
    pair.ports.remove(143)
    assert minutes(pair, 1)["flow"]["state"] == "ok"
    pair.blocked = {25}
    pair.cluster.attributes.update({("pingd", "alice"): "1", ("pingd", "bob"): "0"})
    minutes(pair, 2)
    assert "port-unreachable" not in pair.run("status --probe").out


def test_ban_of_the_standby_is_named_as_the_cause(pair):
    minutes(pair, 1)
    corosync = pair.alice.read("/etc/corosync/corosync.conf").split()
    address = min(pair.bob.sockets.addresses.intersection(corosync))
    pair.blocked = {25}
    pair.alice.write("/run/fail2ban/fail2ban.sock", "")
    bans = [{"postfix": [address, "192.0.2.222"]}, {"dovecot": []}]
    pair.alice.children.answer(["fail2ban-client", "banned"], stdout=str(bans).encode())
    [finding] = [one for one in minutes(pair, 1)["findings"] if one["level"] != "note"]
    assert finding["check"] == "node-banned" and f"unban {address};" in finding["remedy"]
