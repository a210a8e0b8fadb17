# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha status`, `check` and the alerts, on a site with Rspamd, greylisting and quotas.

The tests start the timer's service directly, instead of waiting a minute for each run. bench/alerts
measures the real times.
"""

from __future__ import annotations

import json

import pytest

from alert_relay import AlertRelay
from bare_machines import set_up_unattended, wait_for_end_of_fencing
from mailserver.outages import DISK, OUTAGES, SETTINGS, down
from mailserver.sites import FIRM, FOR_FIRM, PASSWORD
from waiting import wait_for
from whole_sites import (check, sh, site, subjects, succeeds, switchover, wait_for_pair,
                         wait_for_site, words)

pytestmark = pytest.mark.weekly

CONF = "/etc/mailha/watch.conf"

STOP_POLICY, REPAIR_POLICY = down("postgrey")

PROVED_ELSEWHERE = ("Rspamd is stopped", "the disk is 96 % full")
"""By test_journey_dovecot with another milter, and by tests/unit/test_cli_status."""

FAULTS = [outage for outage in OUTAGES if outage.name not in PROVED_ELSEWHERE]


@pytest.fixture(scope="module")
def lab(image):
    with site("f", FOR_FIRM, FIRM, mebibytes=1024) as lab:
        assert set_up_unattended(lab).returncode == 0
        yield lab


@pytest.fixture(scope="module")
def outside(lab):
    with AlertRelay(lab) as relay:
        for node in lab.plan.nodes:
            lab.copy_in(node, CONF, SETTINGS.format(relay=relay.address).encode(), 0o600)
        yield relay


@pytest.fixture
def relay(lab, outside):
    """Wait until the pair is healthy, and return the relay with no messages."""
    wait_for("a healthy pair", lambda: run_timer(lab) and status(lab).returncode == 0)
    run_timer(lab)
    outside.messages.clear()
    return outside


def run_timer(lab):
    for node in lab.plan.nodes:
        succeeds(lab, node, "systemctl start mailha-watch.service")
    return True


def status(lab, *options, node="alice"):
    return lab.execute(node, ["mailha", "status", *options], timeout=240, check=False)


def report(lab, *options, node="alice"):
    return json.loads(status(lab, "--json", *options, node=node).stdout)


def alert(lab, relay):
    """Return the subject of the first alert. Two more runs must not send another alert."""
    wait_for("the alert", lambda: run_timer(lab) and relay.messages)
    run_timer(lab)
    run_timer(lab)
    [subject] = relay.subjects()
    return subject


def all_clear(lab, relay):
    wait_for("the all-clear", lambda: run_timer(lab) and len(relay.messages) > 1, timeout=400)
    assert len(relay.messages) == 2 and "all clear" in relay.subjects()[1], relay.subjects()


def test_both_nodes_show_the_same_healthy_screen(lab, relay):
    for node in lab.plan.nodes:
        result = lab.execute(node, ["mailha"], timeout=60)
        assert result.stdout.startswith("Mail flows, and bob can take over.\n")
        assert "Dovecot is running on alice" in result.stdout \
            and len(result.stdout.splitlines()) < 24
        assert "\x1b" not in result.stdout
    assert "\x1b[32m" in sh(lab, "bob", "TERM=xterm script -qc mailha /dev/null")
    assert "No danger" in check(lab, "bob").stdout
    assert subjects(lab, "probe@firm.example") is not None and not relay.messages


def test_probe_deletes_only_its_test_messages(lab, relay):
    sh(lab, "alice", "printf 'Subject: mine\\n\\nx\\n' | doveadm save -u probe@firm.example")
    status(lab, "--probe", node="bob")
    wait_for("the mailbox", lambda: subjects(lab, "probe@firm.example") == ["mine"])
    assert subjects(lab, "anna@firm.example") == []


@pytest.mark.parametrize("outage", FAULTS, ids=[outage.name for outage in FAULTS])
def test_fault_that_pacemaker_ignores_sends_one_alert(lab, relay, outage):
    sh(lab, "alice", outage.fault)
    try:
        assert outage.words in alert(lab, relay)
        for node in lab.plan.nodes:
            result = status(lab, node=node)
            assert result.returncode == outage.code and outage.words in words(result)
        check_result = words(check(lab, "bob"))
        assert outage.words in check_result and ("CRITICAL" in check_result) == (outage.code == 4)
    finally:
        sh(lab, "alice", outage.repair)
    all_clear(lab, relay)


def test_disk_without_free_inodes_is_full(lab, relay):
    sh(lab, "alice", f"mkdir {DISK}/many; cd {DISK}/many; seq 999999 | xargs touch 2>&- || :")
    try:
        alert(lab, relay)
        assert "100 % of its inodes" in words(status(lab))
    finally:
        sh(lab, "alice", f"rm -r {DISK}/many")
    all_clear(lab, relay)


def test_mail_deferred_by_quota_or_remote_server_is_not_outage(lab, relay):
    sh(lab, "alice", "for to in full@firm.example a@elsewhere.example b@elsewhere.example; do "
       "printf 'Subject: x\\n\\nx\\n' | sendmail $to; done")
    wait_for("the deferred mail", lambda: succeeds(lab, "alice", "postqueue -j | grep -ci quota"))
    flow = report(lab, "--probe")["flow"]
    assert flow["state"] == "ok" and flow["queue_age"] == 0


def test_stuck_local_mail_is_found_without_test_mailbox(lab, relay):
    before = sh(lab, "alice", f"cat {CONF}")
    for node in lab.plan.nodes:
        sh(lab, node, f"sed -i /^test-/d {CONF}")
    sh(lab, "alice", "chmod 0 /var/vmail; postconf -e minimal_backoff_time=5s queue_run_delay=5s; "
       "postfix reload; for user in anna bert; do "
       "echo x | sendmail -f $user@firm.example $user@firm.example; done")
    try:
        assert "mail is stuck: mail for " in alert(lab, relay)
        assert "451 4.2.0" in words(status(lab))
    finally:
        sh(lab, "alice", "chmod 755 /var/vmail; "
           "postconf -e minimal_backoff_time=30s queue_run_delay=30s; postfix reload; postqueue -f")
    all_clear(lab, relay)
    assert "not probed: filtering, logins" in words(status(lab))
    for node in lab.plan.nodes:
        lab.copy_in(node, CONF, f"{before}\n".encode(), 0o600)


def test_refused_password_is_tried_once(lab, relay):
    failures = "journalctl --quiet --identifier=dovecot | grep -c 'auth failed.*probe@' || :"
    before = int(sh(lab, "alice", failures))
    sh(lab, "alice", f"sed -i 's/{PASSWORD}/wrong/' {CONF}")
    assert "the login as probe@firm.example is refused" in alert(lab, relay)
    assert status(lab).returncode == 1 and int(sh(lab, "alice", failures)) == before + 1
    sh(lab, "alice", f"sed -i 's/wrong/{PASSWORD}/' {CONF}")
    all_clear(lab, relay)


def test_all_clear_comes_from_new_active_node(lab, relay):
    sh(lab, "alice", STOP_POLICY)
    alert(lab, relay)
    switchover(lab, "dovecot", "bob")
    all_clear(lab, relay)
    assert "Sent by bob" in relay.messages[1].get_content()
    sh(lab, "alice", REPAIR_POLICY)
    switchover(lab, "dovecot", "alice")
    assert report(lab, "--probe")["last_failover"]["time"] is None


def test_both_nodes_in_standby_send_one_alert(lab, relay):
    sh(lab, "alice", "crm_standby -N bob -v on; crm_standby -N alice -v on; crm_resource --wait")
    assert "mail is down" in alert(lab, relay)
    assert status(lab, node="bob").returncode == 4
    sh(lab, "alice", "crm_standby -N alice -D; crm_resource --wait; crm_standby -N bob -D")
    all_clear(lab, relay)


def test_power_loss_of_standby_is_reported_at_once(lab, relay):
    sh(lab, "alice", "crm_attribute --name stonith-action --update off")
    lab.poweroff("bob")
    # A run of the timer during the fencing would report the loss and the fencing separately.
    wait_for("the fencing", lambda: succeeds(lab, "alice", "crm_mon -1 | grep 'OFFLINE: . bob'"))
    assert alert(lab, relay).endswith("bob is off: no failover is possible")
    assert status(lab).returncode == 1
    lab.poweron("bob")
    all_clear(lab, relay)


def test_survivor_reports_failed_fencing_then_failover(lab, relay):
    lab.pull_plug("alice")
    assert "has not been fenced" in alert(lab, relay)
    assert status(lab, node="bob").returncode == 4
    sh(lab, "bob", "stonith_admin --confirm alice")
    wait_for_site(lab, "bob")
    wait_for("the second alert", lambda: run_timer(lab) and len(relay.messages) > 1)
    assert "resolved: mail is down" in relay.subjects()[1] and "alice is off" in relay.subjects()[1]
    assert "after a failure on alice" in report(lab, node="bob")["last_failover"]["text"]
    wait_for_end_of_fencing(lab, "alice")
    lab.plug_in("alice")
    lab.poweron("alice")
    wait_for_pair(lab)
    wait_for("the all-clear", lambda: run_timer(lab) and "all clear" in relay.subjects()[-1],
             timeout=900)
