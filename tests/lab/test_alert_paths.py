# SPDX-License-Identifier: GPL-2.0-or-later
"""Test alerts leave both nodes, and mail for root on the standby reaches the administrator."""

from __future__ import annotations

import pytest

from alert_relay import AlertRelay
from bare_machines import set_up_unattended
from mailserver.sites import FOR_TOWN, TOWN
from waiting import wait_for
from whole_sites import power_cut, sh, site, subjects, succeeds, wait_for_pair, wait_for_site

pytestmark = pytest.mark.weekly

ANNA = "anna@town.example"

ROOT_ALIAS = f"""
echo town.example >/etc/mailname
echo 'root@town.example {ANNA}' >/etc/postfix/forwards
postconf -e myorigin=/etc/mailname virtual_alias_maps=texthash:/etc/postfix/forwards
systemctl restart postfix@-
"""


@pytest.fixture(scope="module")
def lab(image):
    with site("r", FOR_TOWN, TOWN + ROOT_ALIAS) as lab:
        assert set_up_unattended(lab).returncode == 0
        yield lab


def mail(lab, node, subject, recipient="root"):
    sh(lab, node, f"printf 'Subject: {subject}\\n\\nx\\n' | sendmail {recipient}")


def wait_for_mail(lab, subject):
    wait_for(f"the message '{subject}'", lambda: subject in (subjects(lab, ANNA) or []))


def wait_until_deferred(lab, node):
    wait_for("a deferred message", lambda: succeeds(lab, node, "postqueue -j | grep deferred"))


def configure(lab, node, relay, recipient="admin@elsewhere.example"):
    lab.copy_in(node, "/etc/mailha/watch.conf",
                f"alert-to: {recipient}\nalert-relay: {relay.address}\n".encode(), 0o600)


def alert_test(lab, node):
    result = lab.execute(node, ["mailha", "alert", "test"], timeout=300, check=False)
    print(result.stdout, result.stderr)
    return result


def test_root_mail_of_both_nodes_is_delivered(lab):
    """Regression: the standby sent it to root@bob.localdomain, which was undeliverable."""
    mail(lab, "alice", "active")
    mail(lab, "bob", "standby")
    mail(lab, "bob", "qualified", "root@bob")       # as GNU mail writes it
    for subject in ("active", "standby", "qualified"):
        wait_for_mail(lab, subject)
    assert "by bob" in sh(lab, "alice", f"doveadm fetch -u {ANNA} hdr.received subject standby")


def test_setup_repairs_the_standby_of_an_earlier_release(lab):
    for node in lab.plan.nodes:
        sh(lab, node, "postconf -c /etc/mailha/postfix -X myorigin recipient_canonical_maps; "
           "postconf -c /etc/mailha/postfix -e delay_warning_time=9h; "
           "systemctl try-restart mailha-postfix")
    before = sh(lab, "alice", "systemctl show --property=MainPID postfix@-")
    assert set_up_unattended(lab).returncode == 0
    mail(lab, "bob", "repaired")
    wait_for_mail(lab, "repaired")
    assert sh(lab, "bob", "postconf -c /etc/mailha/postfix -h delay_warning_time") == "9h"
    assert sh(lab, "alice", "systemctl show --property=MainPID postfix@-") == before


def test_mail_of_the_standby_waits_while_the_mail_is_down(lab):
    role = "crm_resource -r dovecot --meta -p target-role -v {}; crm_resource --wait"
    sh(lab, "alice", role.format("Stopped"))
    mail(lab, "bob", "waited")
    wait_until_deferred(lab, "bob")
    sh(lab, "alice", role.format("Started"))
    wait_for_site(lab, "alice")
    sh(lab, "bob", "postqueue -f")
    wait_for_mail(lab, "waited")


def test_standby_queue_is_delivered_after_failover(lab):
    sh(lab, "alice", "systemctl kill --signal=STOP postfix@-")
    mail(lab, "bob", "in transit")
    wait_for("the queued message", lambda: succeeds(lab, "bob", "postqueue -j | grep active"))
    power_cut(lab, "alice", "bob")
    wait_for_mail(lab, "in transit")
    wait_for_pair(lab)
    mail(lab, "alice", "new standby")
    wait_for_mail(lab, "new standby")


def test_alert_test_works_without_pacemaker_and_reports_peer(lab):
    # If Pacemaker 2.1.5 stops during its first probes, they time out, and block the other node.
    sh(lab, "bob", "crm_resource --wait")
    for node in lab.plan.nodes:
        sh(lab, node, "systemctl stop pacemaker")
    with AlertRelay(lab) as relay:
        configure(lab, "alice", relay)
        configure(lab, "bob", relay, "former@elsewhere.example")
        result = alert_test(lab, "alice")
        assert result.returncode == 1 and "bob: DIFFERENT from alice: alert-to;" in result.stdout
        lab.poweroff("bob")
        result = alert_test(lab, "alice")
    assert result.returncode == 1 and "bob: NOT TESTED: cannot run the test on bob" in result.stdout
    assert len(relay.messages) == 3
