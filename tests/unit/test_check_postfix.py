# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha check` where the mail server is in the cluster, and Postfix is not."""

from __future__ import annotations

import pytest
from configurations import configuration
from fake_machine import FakeMachine, FakeUnit, Program, Script
from test_check import CYRUS, GUARD, IP, MAIL, disk, facts, found, group, primitive, situation

from mailha.check import companions, postfix
from mailha.cluster import cib

UNITS = ("postfix.service", "postfix@-.service")


def beside(address="0.0.0.0", units=UNITS, resources=MAIL):
    """Return the neighbours of a node whose Postfix listens at an address; "" for none."""
    made = FakeMachine()
    running = units if address else ()
    made.children.answer(companions.LIST_ACTIVE, stdout="\n".join(
        f"{name} loaded active running" for name in running).encode())
    for name in running:
        made.systemd.add(name, FakeUnit(properties={"enabled": "enabled"}))
    if running:
        path = f"/system.slice/{units[-1]}" if len(units) == 1 else \
            f"/system.slice/system-postfix.slice/{units[-1]}"
        made.processes.run(Program("/usr/lib/postfix/sbin/master",
                                   listens={(address, 25): Script()}), cgroup=path)
    return companions.collect(made, cib.parse(configuration(resources=resources)))


def said(home, other, resources=MAIL, settled=()):
    """Return what `mailha check` finds where the mail runs on bob."""
    return found(situation(resources, alice=facts("alice", neighbours=other),
                           bob=facts("bob", neighbours=home, one_node=list(settled))))


@pytest.mark.parametrize("units", [UNITS, ("postfix.service",)])
def test_a_postfix_on_the_node_with_the_mail_alone(units):
    """After a failover no message arrives."""
    seen = said(beside(units=units), beside(""))
    assert seen["postfix"].found == "Postfix on bob does not move with the mail"
    assert (seen["postfix"].level, seen["postfix"].remedy) == ("warning", "mailha setup")
    assert "neighbour" not in seen


def test_a_postfix_on_each_node_keeps_letters_on_a_dead_one():
    """The cluster stays safe: the example of Kopano has been so since its first release."""
    assert said(beside(), beside())["postfix"].level == "note"


@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_a_postfix_for_the_letters_of_cron_is_left_alone(address):
    assert "postfix" not in said(beside(address), beside(address))


def test_a_postfix_that_is_to_stay_is_left_alone():
    made = FakeMachine()
    made.files.put(companions.ONE_NODE_FILE, b"# on one node\npostfix.service\n")
    seen = said(beside(), beside(""), settled=companions.read_one_node_list(made))
    assert "postfix" not in seen and "neighbour" not in seen


@pytest.mark.parametrize("more", [
    primitive("mta", "ocf:mailha:postfix"), primitive("mta", "systemd:postfix"),
    primitive("mta", "ocf:heartbeat:postfix"), group(disk("b"), primitive(
        "other", "ocf:mailha:cyrus"), name="buddy")])
def test_clusters_in_which_nothing_is_to_be_done(more):
    """Postfix is in them, or it cannot follow two mail servers."""
    assert "postfix" not in said(beside(), beside(""), MAIL + more)


def test_bluemind_brings_its_own():
    assert postfix.place(cib.parse(configuration(resources=group(
        GUARD, disk("lib"), IP, primitive("bm", "ocf:mailha:bluemind"))))) is None


def test_the_disk_and_the_address_are_those_of_the_mail_server_and_not_of_its_database():
    database = group(disk("mysql_fs", "/var/lib/mysql"), primitive(
        "mysql_ip", "ocf:heartbeat:IPaddr2", ip="192.0.2.51"), name="mysql")
    together = '<rsc_colocation id="c" rsc="mail" with-rsc="mysql" score="INFINITY"/>'
    seen = postfix.place(cib.parse(configuration(
        resources=database + group(disk("lib"), CYRUS, IP), constraints=together)))
    assert (seen.server.identifier, seen.address.identifier) == ("imapd", "ip")
    assert [each.identifier for each in seen.filesystems] == ["lib"]
