# SPDX-License-Identifier: GPL-2.0-or-later
"""A pair with the real NetworkManager and firewalld, which RHEL and SUSE use. The nodes run Debian.

Each test builds on the ones before it.
"""

from __future__ import annotations

import pytest

from bare_machines import ADDRESS, log_in, set_up_unattended
from journeys import healthy, messages_to, switch_over
from kept_addresses import holders
from mailserver.sites import FOR_MANAGED_SHOP, INSTALL, PASSWORD, SHOP
from twonode.plan import LAN, NETWORKS, OUTSIDE_NUMBER
from waiting import wait_for
from whole_sites import check, sh, site, words

pytestmark = pytest.mark.weekly

ANNA = "anna@shop.example"

FIREWALL = """
firewall-cmd --permanent --add-service={high-availability,smtp,imap}
firewall-cmd --reload
"""

RELOADS = (
    "firewall-cmd --reload",
    "nmcli general reload; nmcli connection reload",
    "systemctl restart firewalld NetworkManager; nm-online --wait-for-startup --timeout=300",
)


def manage_network(lab, node):
    """Hand the cards over to NetworkManager, and start firewalld."""
    settings = b"[device]\nkeep-configuration=no\n[main]\nno-auto-default=*\ndns=none\n"
    lab.copy_in(node, "/etc/NetworkManager/conf.d/lab.conf", settings)
    sh(lab, node, f"{INSTALL} netbase network-manager firewalld; systemctl start NetworkManager")
    for network in NETWORKS:
        card, address = network.interface, lab.plan.address(node, network)
        gateway = f"gw4 {LAN.address(OUTSIDE_NUMBER)}" if network is LAN else ""
        profile = f"type ethernet con-name {network.name} ifname {card} ip4 {address}/24 {gateway}"
        sh(lab, node, f"nmcli connection add {profile}; nmcli connection up {network.name}")
    sh(lab, node, f"rm /etc/NetworkManager/conf.d/lab.conf; {FIREWALL}")


@pytest.fixture(scope="module")
def lab(image):
    with site("nm", FOR_MANAGED_SHOP, SHOP) as lab:
        for node in lab.plan.nodes:
            manage_network(lab, node)
        sh(lab, "bob", "firewall-cmd --add-service=imaps; firewall-cmd --runtime-to-permanent")
        yield lab


@pytest.fixture(scope="module")
def traffic(lab):
    with messages_to(lab, ANNA, ANNA, PASSWORD) as sent:
        yield sent


def assert_imaps_is_closed(lab):
    with pytest.raises(OSError):
        lab.connect(ADDRESS, 993, 2)


def wait_for_finding(lab, text):
    """On a busy host, the query of a firewall may time out."""
    wait_for(text, lambda: text in words(check(lab, "bob")))


def test_setup_makes_a_pair(lab):
    assert set_up_unattended(lab, "unknown-firewall: yes").returncode == 0


def test_standby_serves_behind_its_firewall(lab, traffic):
    switch_over(lab, traffic, healthy(lab))


def test_firewalld_without_nft_is_not_taken_for_no_firewall(lab):
    wait_for_finding(lab, "the rules of firewalld cannot be read without the nft command")
    for node in lab.plan.nodes:
        sh(lab, node, f"{INSTALL} nftables")
    wait_for_finding(lab, "alice closes port 993")
    lab.copy_in("bob", "/etc/mailha/closed-ports", b"# interfaces: all\n993\n")
    sh(lab, "bob", "mailha setup --load-ports")
    assert_imaps_is_closed(lab)


def test_rule_that_a_reload_would_remove_is_reported(lab):
    sh(lab, "bob", "firewall-cmd --add-port=7788/tcp")
    wait_for_finding(lab, "port 7788/tcp in zone public")
    sh(lab, "bob", "firewall-cmd --permanent --add-port=7788/tcp")
    assert "firewall-temporary" not in words(check(lab, "bob"))


def test_reloads_disturb_nothing(lab, traffic):
    session, master = log_in(lab, ANNA, PASSWORD), sh(lab, "bob", "pgrep -x master")
    for command in RELOADS:
        for node in lab.plan.nodes:
            sh(lab, node, command)
        traffic.flows(f"after {command}")
        assert holders(lab, ADDRESS) == {"bob"} and session.noop()[0] == "OK"
    assert_imaps_is_closed(lab)
    assert healthy(lab) == "bob" and sh(lab, "bob", "pgrep -x master") == master


def test_restarted_network_manager_has_not_adopted_the_floating_address(lab, traffic):
    switch_over(lab, traffic, "bob")
    sh(lab, "bob", f"nmcli device reapply {LAN.interface}")
    assert holders(lab, ADDRESS) == {"alice"}


def test_cluster_brings_the_address_back_after_a_reapply_on_the_active_node(lab, traffic):
    sh(lab, "alice", f"nmcli device reapply {LAN.interface}")
    traffic.flows("after the reapply")
    assert len(holders(lab, ADDRESS)) == 1


def test_no_acknowledged_message_is_lost(traffic):
    traffic.require_all()
