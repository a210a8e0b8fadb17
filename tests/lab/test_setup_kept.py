# SPDX-License-Identifier: GPL-2.0-or-later
"""A mail server keeps addresses of both families through a rollback, `--undo` and a new setup.

Each test builds on the ones before it.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

import kept_addresses
import kopano_site
from bare_machines import ADDRESS, booted, let_in, message_arrives, set_up_unattended
from journeys import healthy, succeed
from kept_addresses import BOTH, NEW, SECOND, configure_network, holders, restart, sources
from kopano.provision import USERS
from mailha.steps.address_unit import SCRIPT, UNIT
from mirrored import query
from twonode import network
from twonode.plan import LAN
from waiting import wait_for
from whole_sites import sh, succeeds, words

pytestmark = pytest.mark.weekly

MANUAL = Path(__file__).resolve().parents[2] / "docs/addresses.md"

OLD6, NEW6, UNUSED6, OUTSIDE6 = (f"2001:db8::{number}" for number in (100, 12, 102, 1))
ADDED = LAN.address(103)
ANSWERS = ("mail: bob", f"address6: {OLD6}", f"more-addresses: {SECOND} {UNUSED6}")

IPV6 = f"""
sed -i '/ inet .* smtpd$/d' /etc/postfix/master.cf
postconf -M 'smtp/inet=smtp inet n - y - - smtpd'
postconf inet_protocols=all "transport_maps = $(postconf -h transport_maps) \
inline:{{six.example=smtp:[{OUTSIDE6}]:{kept_addresses.SINK_PORT}}}"
systemctl restart postfix 'postfix@*'
"""


@pytest.fixture(scope="module")
def lab(image):
    with kopano_site.single_server() as lab:
        with lab.network():
            network.run_ip([f"address add {OUTSIDE6}/64 dev {LAN.name} nodad"])
        sh(lab, "alice", f"ip address add 2001:db8::11/64 dev {LAN.interface} nodad")
        kept_addresses.give_old_addresses(lab, *BOTH, OLD6)
        sh(lab, "bob", IPV6)
        yield lab


def assert_serves(lab, node, subject):
    user = USERS[0]
    wait_for("Postfix", lambda: query(lab, node, "ss -Hltn sport 25"))
    for number, ip in enumerate((*BOTH, OLD6)):
        message_arrives(lab, f"{subject}{number}", user.email, user.login, user.password, ip)
    assert holders(lab, *BOTH, OLD6) == {node}
    expected = {"smtp": ADDRESS, "relay": SECOND, "six": OLD6}
    assert sources(lab, node, list(expected)) == expected


def test_renumbered_server_serves_at_its_old_addresses(lab):
    assert "bob must boot with only an address of its own" in words(
        set_up_unattended(lab, *ANSWERS)
    )
    configure_network(lab, NEW, NEW6)
    restart(lab, "bob")
    assert_serves(lab, "bob", "renumbered")


def test_addresses_outlast_a_restart_of_the_network(lab):
    sh(lab, "bob", f"systemctl restart systemd-networkd; systemctl start {UNIT}")
    assert_serves(lab, "bob", "restarted")


def test_ssh_session_at_the_old_address_is_refused(lab):
    sh(lab, "alice", f"sed -i 's/.* bob$/{ADDRESS} bob/' /etc/hosts")
    assert f"SSH session with bob uses {ADDRESS}" in words(set_up_unattended(lab, *ANSWERS))
    configure_network(lab, NEW, NEW6)


def test_power_cut_while_the_other_node_rehearses_brings_the_addresses_back(lab):
    sh(lab, "alice", "systemd-run --unit=setup mailha setup --answers /root/answers")
    wait_for("the rehearsal", lambda: holders(lab, ADDRESS) == {"alice"}, timeout=900)
    lab.reset("bob")
    wait_for("bob after the power cut", lambda: booted(lab, "bob"))
    wait_for("the rollback", lambda: not succeeds(lab, "bob", "systemctl cat mailha-move"))
    sh(lab, "alice", "systemctl stop setup || :")
    assert_serves(lab, "bob", "rolledback")


def test_boot_after_undo_adds_an_address_only_when_the_other_node_lacks_it(lab):
    assert "bob keeps" in succeed(lab, "alice", "setup", "--undo", "--answers", "/root/answers")
    lab.shutdown("bob")
    sh(lab, "alice", f"ip address add {ADDRESS}/24 dev {LAN.interface}")
    lab.poweron("bob")
    wait_for("the boot", lambda: booted(lab, "bob"))
    assert holders(lab, ADDRESS) == {"alice"} and holders(lab, SECOND) == {"bob"}
    sh(lab, "alice", f"ip address delete {ADDRESS}/24 dev {LAN.interface}")
    wait_for("the address", lambda: holders(lab, ADDRESS) == {"bob"})
    assert_serves(lab, "bob", "undone")


def test_new_setup_makes_a_pair_that_takes_one_more_address(lab):
    let_in(lab)
    assert set_up_unattended(lab, *ANSWERS, "erase: /dev/san-mail").returncode == 0
    assert healthy(lab) == "bob" and not succeeds(lab, "alice", f"test -e {SCRIPT}")
    master = sh(lab, "bob", "pgrep -x master")
    assert set_up_unattended(lab, f"{ANSWERS[-1]} {ADDED}").returncode == 0
    assert sh(lab, "bob", "pgrep -x master") == master
    succeed(lab, "alice", "switchover", "--yes")
    assert holders(lab, UNUSED6) == holders(lab, ADDED) == {healthy(lab)} == {"alice"}
    assert_serves(lab, "alice", "paired")


def test_address_is_removed_as_the_manual_says(lab):
    master = sh(lab, "alice", "pgrep -x master")
    refusal = words(set_up_unattended(lab, ANSWERS[-1]))
    [resource] = re.findall(r"delete the resource (\S+)", refusal)
    [command] = re.findall(r"cibadmin --delete-all .*\n.*", MANUAL.read_text())
    sh(lab, "alice", f"name={resource}; {command}; crm_resource --wait")
    assert set_up_unattended(lab, ANSWERS[-1]).returncode == 0
    assert not holders(lab, ADDED) and healthy(lab) == "alice"
    assert sh(lab, "alice", "pgrep -x master") == master
    assert_serves(lab, "alice", "removed")
