# SPDX-License-Identifier: GPL-2.0-or-later
"""The journey of `tests/run`: a small site with Postfix and Dovecot, a power cut, a switchover."""

import pytest

from bare_machines import set_up_unattended
from journeys import healthy, messages_to, switch_over
from labs import SUITE
from mail_programs import fetchmail, reconnecting_client, send_to, wait_until_listed
from mailserver.sites import FOR_TOWN, INSTALL, PASSWORD, POSTFIX_UNIT, SHOP
from mailserver.ubuntu import FOR_TOWN_WITH_RUST
from twonode.chassislog import IPMI
from twonode.image import TESTING
from waiting import wait_for
from whole_sites import sh, site, words

pytestmark = pytest.mark.release

ANNA, BERT = "anna@shop.example", "bert@shop.example"

WITH_BERT = f"""{SHOP}
sed -i 'p; s/anna/bert/g' /etc/dovecot/users /etc/postfix/mailboxes
systemctl reload dovecot {POSTFIX_UNIT}
"""
"""bert gets no mail before the power cut, so his client only waits."""


@pytest.fixture(scope="module")
def lab(image):
    has_rust = SUITE == TESTING
    with site("js", FOR_TOWN_WITH_RUST if has_rust else FOR_TOWN, WITH_BERT) as lab:
        for node in lab.plan.nodes:
            sh(lab, node, f"{INSTALL} nftables")
            versions = sh(lab, node, "sudo --version 2>&1; stat --version")
            assert ("sudo-rs" in versions, "uutils" in versions) == (has_rust, has_rust)
        yield lab


@pytest.fixture(scope="module")
def traffic(lab):
    with messages_to(lab, ANNA, ANNA, PASSWORD, per_second=2) as sent:
        yield sent


def test_setup_pairs_the_server_with_an_empty_machine(lab):
    result = set_up_unattended(lab)
    assert result.returncode == 0 and "Dovecot is running in the cluster, on alice" in words(result)


def test_standby_fences_and_takes_over_after_a_power_cut(lab, traffic, tmp_path):
    with fetchmail(lab, BERT, tmp_path) as fetched:
        wait_until_listed(lab, "alice", 143)
        traffic.cut_power(lab, "alice")
        message_id = send_to(lab, BERT)
        wait_for("the message in the waiting client", lambda: message_id in fetched(), timeout=30)
    assert (IPMI, "power on") in [(entry.who, entry.what) for entry in lab.chassis_log("alice")]


def test_switchover_returns_the_site_to_the_fenced_node(lab, traffic):
    node = healthy(lab)
    with reconnecting_client(lab) as next_banner:
        switch_over(lab, traffic, node)
        assert next_banner().startswith(b"* OK")
    journal = sh(lab, node, "journalctl --sync; journalctl -t mailha-task -o cat").splitlines()
    assert journal.count(f"{node}: switch over to alice") == 1
    assert "'mailha switchover alice' is done" in journal


def test_no_acknowledged_message_is_lost(traffic):
    traffic.require_all()
