# SPDX-License-Identifier: GPL-2.0-or-later
"""The journey of a rented pair that gets and drops watchdogs, and switches over by schedule.

The nodes share only private networks, and only the provider can move the floating address.
"""

from __future__ import annotations

import json
import re
import time

import pytest

from bare_machines import ADDRESS, set_up_unattended, wait_for_end_of_fencing
from journeys import healthy, messages_to, succeed
from ledger import book
from mailserver.sites import PASSWORD
from mirrored import LONG_TIMEOUT, active, other, task
from rented_pair import RESOURCE, WITH_COMMAND, provider_of
from twonode.chassislog import POWER
from twonode.provider import TOKEN
from waiting import wait_for
from watchdog_setup import (ANNA, HANDED_OVER, WITH_WITNESS, WITNESS, change, follow, has_sbd,
                            mounted, prepare_witness,
                            require_one_mount_at_a_time, resets, shop, wait_for_both,
                            wait_for_votes, write_answers)
from whole_sites import check, sh, succeeds, words

pytestmark = [pytest.mark.release, pytest.mark.timeout(3600)]

CONFIGURATION = "cibadmin --query --scope configuration"

SERVERS = "cat /run/dovecot/master.pid /var/spool/postfix/pid/master.pid"

PROBE = "probe@shop.example"

TEST_MAILBOX_AND_JOB = f"""
echo '{PROBE}:{{PLAIN}}{PASSWORD}:5000:5000::/var/vmail/probe::' >>/etc/dovecot/users
echo '{PROBE} x' >>/etc/postfix/mailboxes
cd /etc/systemd/system
printf '[Service]\\nType=oneshot\\nExecStart=/bin/sleep infinity\\nSuccessExitStatus=TERM\\n' \\
    >archive.service
printf '[Timer]\\nOnActiveSec=1d\\n[Install]\\nWantedBy=timers.target\\n' >archive.timer
systemctl enable --quiet --now archive.timer
"""


@pytest.fixture(scope="module")
def lab(image):
    with shop("wd", rented=True) as lab:
        book.install_on_witness(lab)
        yield lab


@pytest.fixture(scope="module")
def provider(lab):
    with provider_of(lab) as provider:
        yield provider


@pytest.fixture(scope="module")
def traffic(lab):
    with messages_to(lab, ANNA, ANNA, PASSWORD) as sent:
        yield sent


def restarted(lab, since):
    return [entry.node for entry in lab.chassis_log(since=since)
            if (entry.who, entry.what) == (POWER, "off")]


def rejoin_without_boot_delay(lab, node):
    """Let a booting node join at once. Its fencing must have been reported."""
    unit = "mailha-boot-delay"
    wait_for("the boot delay", lambda: succeeds(
        lab, node, f"systemctl is-active {unit} | grep -c ^activ"))
    sh(lab, node, f"systemctl stop {unit}; systemctl reset-failed {unit}")
    wait_for_both(lab)


def test_setup_creates_a_pair_without_watchdogs(lab, provider):
    sh(lab, "alice", TEST_MAILBOX_AND_JOB)
    provider.errors = [429]
    assert set_up_unattended(lab, WITH_COMMAND).returncode == 0
    assert provider.requests == ["alice", "alice", "alice", "bob", "alice"]


def test_witness_refuses_shell_pair_node_and_second_cluster(lab):
    packages = sh(lab, "bob", "dpkg --get-selections")
    first_run = task(lab, "alice", "setup", *write_answers(lab, "alice", *WITH_WITNESS))
    assert first_run.returncode == 1 and "Note: a node that loses both" in first_run.stdout
    line = prepare_witness(lab, first_run)
    assert "a node of the pair" in sh(lab, "bob", f"! {line} 2>&1")
    foreign = re.sub(r"alice=[\d.]+", "dave=198.51.100.21", line)
    assert "another cluster with the name" in sh(lab, WITNESS, f"! {foreign} 2>&1")
    login = "ssh -i /var/lib/mailha/setup/key -o UserKnownHostsFile=/var/lib/mailha/setup/" \
        f"known_hosts {WITNESS}"
    assert "may only fetch the CA" in sh(lab, "alice", f"! {login} id </dev/null 2>&1")
    planned = task(lab, "alice", "setup", "--answers", "/root/watchdog", "--dry-run")
    assert "[open] bob: stop the cluster here, and test that the watchdog" in planned.stdout
    assert sh(lab, "bob", "dpkg --get-selections") == packages


def test_watchdogs_are_tested_and_enabled_with_one_switchover(lab, traffic):
    begin = time.time()
    result = change(lab, "alice", *WITH_WITNESS)
    assert result.returncode == HANDED_OVER and "alice is reset now" in words(result)
    assert follow(lab, "alice", result).returncode == 0
    assert resets(lab, begin) == ["bob", "alice"] and mounted(lab, begin) == ["bob"]
    assert has_sbd(lab) == ["alice", "bob"]
    wait_for("a clean check", lambda: check(lab, "alice").returncode == 0)


def test_mail_fails_over_once_after_pulled_plug_with_a_slow_provider(lab, traffic, provider):
    begin, node = time.time(), active(lab)
    survivor = other(lab, node)
    provider.delay, provider.requests = 45, []
    traffic.flows("before the plug is pulled")
    lab.pull_plug(node)
    fault = time.time()
    wait_for("the request", lambda: provider.requests, timeout=LONG_TIMEOUT)
    # The node returns while the provider works, so that a second failover would be possible.
    lab.plug_in(node)
    lab.poweron(node)
    rejoin_without_boot_delay(lab, node)
    print(f"{node}: {traffic.pause_since(fault):.0f} s without mail")
    provider.delay = 0
    wait_for_votes(lab)
    assert active(lab) == survivor and mounted(lab, begin) == provider.requests == [survivor]
    assert restarted(lab, begin) == [node]
    failed = re.findall(r"((?:dovecot|postfix)\w*)_last_failure", sh(lab, node, "cibadmin --query"))
    assert set(failed) <= {"dovecot_config"}, "only config-sync misses the other node"


def set_move_timeout(lab, seconds):
    sh(lab, "alice", f"crm_resource -r {RESOURCE} -p move_timeout -v {seconds}")
    sh(lab, "alice", "crm_resource --wait")


@pytest.mark.weekly
def test_switchover_goes_back_if_the_provider_is_dead(lab, traffic, provider):
    set_move_timeout(lab, 10)
    begin, node = time.time(), healthy(lab)
    standby = other(lab, node)
    provider.is_dead = True
    result = task(lab, node, "switchover", "--yes")
    assert result.returncode == 1 and f"has not moved {ADDRESS} to {standby}; the mail services " \
        f"are running on {node} again; see" in words(result)
    traffic.flows("after the return")
    assert mounted(lab, begin) == [standby, node] and not restarted(lab, begin)
    assert not succeeds(lab, standby, "pgrep -x curl")


@pytest.mark.weekly
def test_dead_provider_is_critical_and_fences_no_node(lab, traffic, provider):
    begin, node = time.time(), active(lab)
    standby, servers = other(lab, node), sh(lab, node, SERVERS)
    provider.route(standby)     # it carries out the switchover's request after all
    wait_for("the degraded resource", lambda: f"the command for {ADDRESS}" in sh(
        lab, node, "crm_mon -1"))
    sh(lab, standby, "systemctl restart mailha-watch")
    for name in lab.plan.nodes:
        report = json.loads(task(lab, name, "status", "--json").stdout)
        assert report["state"] == "critical" and ADDRESS in report["summary"]
    provider.is_dead = False
    traffic.flows("when the provider is back")
    assert not restarted(lab, begin) and sh(lab, node, SERVERS) == servers
    set_move_timeout(lab, 120)


def test_failed_test_of_the_command_is_a_warning(lab, provider):
    node = healthy(lab)
    run_command = f"systemctl restart mailha-address@{RESOURCE}"
    provider.errors = [401] * 100
    sh(lab, node, run_command)
    wait_for("the warning", lambda: run_command in words(task(lab, node, "status")))
    assert json.loads(task(lab, node, "status", "--json").stdout)["state"] == "warning"
    provider.errors = []
    sh(lab, node, run_command)
    assert healthy(lab) == node


def test_token_is_only_in_a_file_for_root(lab):
    output = f"/run/mailha/address-command/{RESOURCE}.output"
    assert sh(lab, active(lab), f"grep -q {TOKEN} {output}; stat -c %a {output}") == "600"
    for node in lab.plan.nodes:
        assert TOKEN not in sh(lab, node, "cibadmin --query; journalctl")
        assert not sh(lab, node, f"grep -rls {TOKEN} /var/log /var/lib/mailha/setup || :")


def postpone_recurring_monitor(lab, node, device):
    """Start a new interval of 120 s for the monitor of a fencing device that runs on a node."""
    now = sh(lab, node, "date +%s")
    sh(lab, node, f"crm_resource --refresh --resource {device} --node {node}")
    result = f'//lrm_rsc_op[@id="{device}_monitor_120000"][@op-status=0][@last-rc-change>={now}]'
    wait_for("the first monitor", lambda: succeeds(lab, node, f"cibadmin -Q --xpath '{result}'"))


@pytest.mark.weekly
def test_frozen_node_is_reset_by_its_watchdog(lab, traffic):
    begin, node = time.time(), active(lab)
    standby, device = other(lab, node), f"fence_{node}"
    postpone_recurring_monitor(lab, standby, device)
    lab.bmc_off(node)
    lab.freeze(node)
    # This monitor stands in for the recurring one. The fencing waits for it while the node boots.
    sh(lab, standby, f"systemd-run --collect stonith_admin --query {device}")
    traffic.pause_since(time.time())
    lab.bmc_on(node)
    assert resets(lab, begin) == [node] and mounted(lab, begin) == [standby]
    wait_for_both(lab)
    wait_for_votes(lab)


def test_witness_votes_for_the_active_node_in_a_split(lab, traffic):
    begin, node = time.time(), healthy(lab)
    standby = other(lab, node)
    lab.bmc_off(standby)
    lab.separate(node, standby)
    # sbd reboots the node itself, before the watchdog would.
    assert wait_for("the reset", lambda: restarted(lab, begin)) == [standby]
    traffic.flows("during the split")
    lab.reconnect(node, standby)
    lab.bmc_on(standby)
    wait_for_end_of_fencing(lab, standby)
    wait_for_both(lab)
    wait_for_votes(lab)
    assert active(lab) == node and not mounted(lab, begin)


@pytest.mark.weekly
def test_watchdog_is_disabled_while_witness_is_down(lab, traffic):
    begin, node = time.time(), healthy(lab)
    lab.poweroff(WITNESS)
    wait_for("two votes", lambda: succeeds(
        lab, node, "corosync-quorumtool -s | grep 'Total votes: *2'"))
    result = task(lab, node, "setup", "--change", "--yes", answer="4\nnone\n")
    assert result.returncode == 0
    assert not resets(lab, begin) and mounted(lab, begin) == [other(lab, node)]
    configuration = sh(lab, node, CONFIGURATION)
    assert not has_sbd(lab) and not [word for word in (
        "watchdog-timeout", "suicide", "fencing-level", "pcmk_reboot_retries")
                                     if word in configuration]
    traffic.cut_power(lab, active(lab))
    wait_for_both(lab)


def order_switchover_now(lab, node):
    minute = sh(lab, node, "date -d '+30 seconds' +%H:%M").strip()
    assert "Next run" in succeed(lab, node, "schedule", "daily", minute)


def run_timer_until(lab, node, message, after=":"):
    since = sh(lab, node, f"date +%s.%6N; {after}").strip()
    wait_for(message, lambda: message in sh(
        lab, node, f"systemctl start mailha-watch; journalctl -u mailha-watch --since @{since}"),
        timeout=LONG_TIMEOUT)


def test_regular_switchover_needs_a_test_mailbox(lab):
    assert "without a test mailbox" in words(task(lab, "bob", "schedule", "Sunday", "03:00"))
    for node in lab.plan.nodes:
        sh(lab, node, f"umask 077; printf 'test-mailbox: {PROBE}\\ntest-password: {PASSWORD}\\n' "
                      ">>/etc/mailha/watch.conf")
    healthy(lab)


def run_regular_switchover(lab, node):
    """Order a run during a job, end the job, and return the result of following the run."""
    sh(lab, node, "systemctl start --no-block archive.service")
    order_switchover_now(lab, other(lab, node))
    run_timer_until(lab, node, "archive.service was running")
    run_timer_until(lab, node, "switchover begins", after="systemctl stop archive.service")
    return task(lab, node, "schedule")


@pytest.mark.weekly
def test_regular_switchover_returns_from_a_node_where_no_mail_flows(lab, traffic):
    node = healthy(lab)
    standby = other(lab, node)
    # No check predicts this: Dovecot starts there, but no user can read mail.
    sh(lab, standby, "mount --bind /bin/false /usr/lib/dovecot/imap")
    result = words(run_regular_switchover(lab, node))
    sh(lab, standby, "umount /usr/lib/dovecot/imap")
    assert f"on {standby}, users cannot" in result and f"Dovecot is running on {node}" in result
    assert active(lab) == node and "[schedule-failed]" in words(task(lab, node, "status"))


def test_regular_switchover_proves_the_standby(lab, traffic):
    node, begin = active(lab), time.time()
    assert "Next run" in words(run_regular_switchover(lab, node))
    assert healthy(lab) == other(lab, node)
    served = json.loads(task(lab, node, "status", "--json").stdout)["last_served"]
    assert served["node"] == node and served["time"] > begin
    assert served["next_switchover"] > begin + 20 * 3600
    assert "is off" in succeed(lab, node, "schedule", "off")
    assert "mailha-schedule" not in sh(lab, node, CONFIGURATION)


def test_no_acknowledged_message_is_lost_and_no_disk_was_mounted_twice(lab, traffic):
    traffic.require_all()
    require_one_mount_at_a_time(lab, 0)
