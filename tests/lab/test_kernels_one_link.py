# SPDX-License-Identifier: GPL-2.0-or-later
"""A pair with a real DRBD, whose nodes can neither talk to each other nor fence.

Messages arrive during each test. At its end the pair is whole, and no acknowledged one is missing.
"""

from __future__ import annotations

import time

import pytest
import runbooks
from bare_machines import wait_for_end_of_fencing
from dovecot_site import PASSWORD
from drbd_pair import USER, set_up, shows, single_server, slow_operations
from journeys import messages_to, succeed
from mirrored import LONG_TIMEOUT, active, other, query, task, wait_for_both_copies
from waiting import wait_for
from whole_sites import check, sh, words

from mailha.cluster import drbd_rules
from mailha.products.counters import MIN_UID_GAP

pytestmark = pytest.mark.timeout(3600)

LINKS = ("lan", "interconnect", "management")

MANUAL = "mailha-drbd.8"

BOOT = "cat /proc/sys/kernel/random/boot_id"

DECISIONS = "journalctl --boot -t mailha-drbd"

# A stand-in for a firewall that logs 200 packets a second, at the same level as DRBD.
FIREWALL = """import os, time
log = os.open("/dev/kmsg", os.O_WRONLY)
while True:
    for number in range(20):
        os.write(log, b"<6>blocked IN=eth0 OUT= " + b"SRC=192.0.2.7 " * 14 + b"\\n")
    time.sleep(0.1)
"""


@pytest.fixture(scope="module")
def lab(image):
    with single_server() as lab:
        with slow_operations(lab):
            set_up(lab)
        yield lab


@pytest.fixture
def node(lab):
    return wait_for_both_copies(lab)


@pytest.fixture
def standby(lab, node):
    return other(lab, node)


@pytest.fixture
def traffic(lab, node):
    with messages_to(lab, USER, USER, PASSWORD, per_second=0.3) as sent:
        sent.flows("before the fault")
        yield sent
        sent.flows("after the fault")
        wait_for_both_copies(lab)
        sent.require_all()
    sh(lab, active(lab), "crm_resource --cleanup; stonith_admin --cleanup --history '*'")


def cut_off(lab, traffic, node, standby):
    """Cut the standby and its BMC off, until the active node accepts mail alone."""
    lab.bmc_off(standby)
    for link in LINKS:
        lab.cut(standby, link)
    shows(lab, node, "drbdadm dstate mail", "UpToDate/Outdated")
    traffic.flows("on one copy")


def reconnect(lab, standby, links=LINKS):
    lab.bmc_on(standby)
    for link in links:
        lab.heal(standby, link)


def pull_plug_for_long(lab, node, standby):
    """Let the active node die with its BMC, and wait until the standby's copy counts as old."""
    lab.pull_plug(node)
    shows(lab, standby, "drbdadm dstate mail", "UpToDate/DUnknown")
    end = time.monotonic() + drbd_rules.promotion_limit()
    wait_for("the limit", lambda: time.monotonic() > end, timeout=LONG_TIMEOUT)


def confirm_late(lab, node, standby):
    """Confirm the death of the active node so late that the handler marks the standby Outdated."""
    pull_plug_for_long(lab, node, standby)
    sh(lab, standby, f"stonith_admin --confirm {node}")
    shows(lab, standby, "drbdadm dstate mail", "Outdated/")
    shows(lab, standby, f"crmadmin --status {standby} 2>&1", "S_IDLE")


def next_uid(lab, node):
    status = sh(lab, node, f"doveadm mailbox status -u {USER} uidnext INBOX")
    return int(status.rpartition("=")[2])


def power_returns(lab, node):
    wait_for_end_of_fencing(lab, node)
    lab.plug_in(node)
    lab.poweron(node)


@pytest.mark.release
def test_old_copy_does_not_take_over_when_the_active_node_dies(lab, traffic, node, standby):
    cut_off(lab, traffic, node, standby)
    lab.poweroff(node)
    reconnect(lab, standby)
    shows(lab, standby, DECISIONS, "and the limit is 90 s")
    traffic.flows("after the fencing has powered the newest copy on")
    assert active(lab) == node


@pytest.mark.release
def test_takeover_after_a_dead_power_supply_needs_consent(lab, traffic, node, standby):
    before = next_uid(lab, node)
    pull_plug_for_long(lab, node, standby)
    refused = task(lab, standby, "takeover", "--yes", answer=f"{node}\n")
    assert refused.returncode == 1 and f"If {node} died then, nothing is lost" in words(refused)
    succeed(lab, standby, "takeover", "--yes", "--accept-data-loss", answer=f"{node}\n")
    traffic.flows("after the takeover")
    assert next_uid(lab, standby) > before + MIN_UID_GAP
    power_returns(lab, node)
    assert wait_for_both_copies(lab) == standby


@pytest.mark.weekly
def test_takeover_uses_a_copy_that_the_handler_has_marked_outdated(lab, traffic, node, standby):
    confirm_late(lab, node, standby)
    result = task(lab, standby, "takeover", answer=f"y\n{node}\n")
    assert result.returncode == 0 and f"If {node} died then, nothing is lost" in words(result)
    traffic.flows("after the takeover")
    power_returns(lab, node)
    assert wait_for_both_copies(lab) == standby


@pytest.mark.weekly
def test_runbook_takes_over_without_the_tool(lab, traffic, node, standby):
    confirm_late(lab, node, standby)
    runbooks.run(lab, standby, "force", MANUAL)
    traffic.flows("after the takeover")
    power_returns(lab, node)
    shows(lab, node, "journalctl --dmesg", "Split-Brain detected")
    assert "'man mailha-drbd', Split brain" in words(check(lab, standby))
    runbooks.run(lab, node, "discard", MANUAL)
    runbooks.run(lab, standby, "reconnect", MANUAL)
    assert wait_for_both_copies(lab) == standby


@pytest.mark.weekly
def test_yes_alone_does_not_take_over_without_the_newest_mail(lab, traffic, node, standby):
    cut_off(lab, traffic, node, standby)
    lab.pull_plug(node)
    reconnect(lab, standby)
    refused = task(lab, standby, "takeover", "--yes", answer=f"{node}\n")
    assert refused.returncode == 1 and "--accept-data-loss" in refused.stderr and not active(lab)
    lab.plug_in(node)
    lab.poweron(node)


@pytest.mark.weekly
def test_all_links_return_at_once(lab, traffic, node, standby):
    cut_off(lab, traffic, node, standby)
    reconnect(lab, standby)


@pytest.mark.weekly
def test_standby_reaches_the_bmc_before_the_active_node(lab, traffic, node, standby):
    cut_off(lab, traffic, node, standby)
    boot = sh(lab, node, BOOT)
    lab.heal(standby, "management")
    wait_for(
        "the fencing of the active node",
        lambda: query(lab, node, BOOT).strip() not in ("", boot),
        timeout=LONG_TIMEOUT,
    )
    reconnect(lab, standby)


@pytest.mark.weekly
def test_mail_returns_without_a_command_after_a_long_blackout(lab, traffic, node, standby):
    pull_plug_for_long(lab, node, standby)
    lab.plug_in(node)
    lab.poweron(node)


@pytest.mark.weekly
def test_failover_needs_no_person_while_a_firewall_floods_the_log(lab, traffic, node, standby):
    lab.copy_in(standby, "/run/firewall.py", FIREWALL.encode())
    sh(lab, standby, "systemd-run --unit=firewall python3 -IS /run/firewall.py")
    lab.bmc_off(node)
    lab.poweroff(node)
    shows(lab, standby, "drbdadm dstate mail", "UpToDate/DUnknown")
    wait_for("the end of the kernel's buffer", lambda: "drbd" not in query(lab, standby, "dmesg"))
    lab.bmc_on(node)
    traffic.flows("after the failover")
    assert active(lab) == standby and "this copy is the newest" in sh(lab, standby, DECISIONS)
    sh(lab, standby, "systemctl stop firewall")


@pytest.mark.weekly
def test_check_reports_a_journal_without_the_kernels_messages(lab, standby):
    setting = "/etc/systemd/journald.conf.d/quiet.conf"
    restart = "systemctl restart systemd-journald"
    lab.copy_in(standby, setting, b"[Journal]\nReadKMsg=no\n")
    sh(lab, standby, restart)
    assert "does not record the kernel's messages" in words(check(lab, standby))
    sh(lab, standby, f"rm {setting}; {restart}")
    said = words(check(lab, standby))
    assert "does not record" not in said and "mirror-unprotected" not in said
