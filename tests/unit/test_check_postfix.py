# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha check` on a cluster that has the mail server as a resource, but not Postfix."""

from __future__ import annotations

import pytest
from configurations import configuration
from fake_machine import FakeMachine, FakeUnit, Program, Script
from test_check import CYRUS, GUARD, IP, MAIL, disk, facts, findings_of, group, primitive, situation

from mailha.check import companions, keepalive, postfix
from mailha.cluster import cib
from mailha.node.systemd import LIST_UNITS

UNITS = ("postfix.service", "postfix@-.service")


def postfix_at(address="0.0.0.0", units=UNITS, resources=MAIL):
    """Return the companion services of a node whose Postfix listens at an address ("": none)."""
    machine = FakeMachine()
    running = units if address else ()
    machine.children.answer(LIST_UNITS, stdout="\n".join(
        f"{name} loaded active running" for name in running).encode())
    for name in running:
        machine.systemd.add(name, FakeUnit(properties={"enabled": "enabled"}))
    if running:
        path = f"/system.slice/{units[-1]}" if len(units) == 1 else \
            f"/system.slice/system-postfix.slice/{units[-1]}"
        machine.processes.run(Program("/usr/lib/postfix/sbin/master",
                                      listens={(address, 25): Script()}), cgroup=path)
    return companions.collect(machine, cib.parse(configuration(resources=resources)),
                              companions.list_units(machine))


def check(active, standby, resources=MAIL, one_node=()):
    """Return the findings of `mailha check` while bob is active."""
    return findings_of(situation(resources, alice=facts("alice", neighbours=standby),
                                 bob=facts("bob", neighbours=active, one_node=list(one_node))))


@pytest.mark.parametrize("units", [UNITS, ("postfix.service",)])
def test_postfix_only_on_the_active_node_is_a_warning(units):
    """After a failover no message arrives."""
    findings = check(postfix_at(units=units), postfix_at(""))
    assert findings["postfix"].found == "Postfix on bob does not move with the mail"
    assert findings["postfix"].level == "warning"
    assert findings["postfix"].remedy.startswith("mailha setup, or add an ocf:mailha:postfix")
    assert "neighbour" not in findings


def test_postfix_on_each_node_is_a_note():
    """Queued mail waits on a dead node, but the cluster is safe. The Kopano example does this."""
    assert check(postfix_at(), postfix_at())["postfix"].level == "note"


@pytest.mark.parametrize("seconds, standby, is_reported", [
    ("7200", "0.0.0.0", True), ("30", "0.0.0.0", False), ("7200", "127.0.0.1", False)])
def test_postfix_on_each_node_needs_an_early_keepalive(seconds, standby, is_reported):
    machine = FakeMachine()
    machine.files.put("/proc/sys/net/ipv4/tcp_keepalive_time", f"{seconds}\n".encode())
    alice = facts("alice", neighbours=postfix_at(standby), keepalive=keepalive.collect(machine))
    findings = findings_of(situation(MAIL, alice=alice, bob=facts("bob", neighbours=postfix_at())))
    assert ("keepalive" in findings) is is_reported


def test_postfix_in_front_of_cyrus_buddies_needs_an_early_keepalive():
    buddies = MAIL + group(disk("b"), primitive("other", "ocf:mailha:cyrus"), name="buddy")
    alice = facts("alice", neighbours=postfix_at(), keepalive=7200)
    bob = facts("bob", neighbours=postfix_at())
    assert "keepalive" in findings_of(situation(buddies, alice=alice, bob=bob))


def test_keepalive_is_reported_although_the_other_node_was_not_compared():
    state = situation(MAIL, bob=facts("bob", neighbours=postfix_at(), keepalive=7200))
    state.facts.pop("alice", None)
    assert "keepalive" in findings_of(state)


@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_postfix_on_loopback_is_not_reported(address):
    assert "postfix" not in check(postfix_at(address), postfix_at(address))


def test_postfix_in_the_one_node_list_is_not_reported():
    machine = FakeMachine()
    machine.files.put(companions.ONE_NODE_FILE, b"# on one node\npostfix.service\n")
    findings = check(postfix_at(), postfix_at(""), one_node=companions.read_one_node_list(machine))
    assert "postfix" not in findings and "neighbour" not in findings


@pytest.mark.parametrize("more", [
    primitive("mta", "ocf:mailha:postfix"), primitive("mta", "systemd:postfix"),
    primitive("mta", "ocf:heartbeat:postfix"), group(disk("b"), primitive(
        "other", "ocf:mailha:cyrus"), name="buddy")])
def test_no_finding_if_postfix_cannot_be_added(more):
    """Postfix is already in the cluster, or it would have to follow two mail servers."""
    assert "postfix" not in check(postfix_at(), postfix_at(""), MAIL + more)


def test_postfix_is_not_added_to_bluemind():
    assert postfix.place(cib.parse(configuration(resources=group(
        GUARD, disk("lib"), IP, primitive("bm", "ocf:mailha:bluemind"))))) is None


def test_postfix_follows_the_mail_server_not_its_database():
    database = group(disk("mysql_fs", "/var/lib/mysql"), primitive(
        "mysql_ip", "ocf:heartbeat:IPaddr2", ip="192.0.2.51"), name="mysql")
    together = '<rsc_colocation id="c" rsc="mail" with-rsc="mysql" score="INFINITY"/>'
    place = postfix.place(cib.parse(configuration(
        resources=database + group(disk("lib"), CYRUS, IP), constraints=together)))
    assert (place.server.identifier, place.address.identifier) == ("imapd", "ip")
    assert [filesystem.identifier for filesystem in place.filesystems] == ["lib"]
