# SPDX-License-Identifier: GPL-2.0-or-later
"""Tasks, faults and runbooks of a Dovecot and Postfix pair that `mailha setup` made on a real DRBD.

Messages arrive during each test, and no acknowledged message may be missing at its end.
"""

from __future__ import annotations

import pytest

import dead_disks
import dovecot_site
import runbooks
from bare_machines import ADDRESS, booted
from drbd_pair import USER, VOLUME, file_system, set_up, shows, single_server, volumes
from failover import mailboxes
from failover.mail import MailSender, Smtp
from mirrored import LONG_TIMEOUT, Traffic, active, other, task, wait_for_both_copies
from waiting import wait_for
from whole_sites import check, sh, words

pytestmark = [pytest.mark.weekly, pytest.mark.timeout(7200)]

MANUAL = "mailha-drbd.8"
DISK = "disk=$(drbdadm sh-ll-dev mail)\n"

FAIL = DISK + """dmsetup table $disk >/run/table
dmsetup load $disk --table "0 $(blockdev --getsz $disk) error"; dmsetup resume $disk"""
RECOVER = DISK + "dmsetup load $disk /run/table; dmsetup resume $disk"


@pytest.fixture(scope="module")
def lab(image):
    with single_server() as lab:
        set_up(lab)
        yield lab


@pytest.fixture
def traffic(lab, monkeypatch):
    def port(number):
        return lambda timeout: lab.connect(ADDRESS, number, timeout)

    wait_for_both_copies(lab)
    sent = Traffic(monkeypatch, MailSender(port(25), [USER], 1, protocol=Smtp),
                   lambda: mailboxes.by_imap(port(143), [(USER, dovecot_site.PASSWORD)]))
    yield sent
    sent.require_all()


def test_grow_resumes_after_power_cut_before_drbd_resize(lab, traffic):
    # The metadata are no longer at the end of either disk. The node that reboots was the standby
    # when the disk last grew.
    survivor = active(lab)
    assert task(lab, other(lab, survivor), "grow", "+32M", "--yes").returncode == 0
    wait_for_both_copies(lab)
    node, before = other(lab, survivor), file_system(lab, survivor)
    for name in lab.plan.nodes:
        sh(lab, name, f"pvresize /dev/ubdb; lvextend --size +32M {VOLUME}")
    sizes = volumes(lab)
    lab.poweroff(node)
    lab.poweron(node)
    wait_for("the boot", lambda: booted(lab, node), timeout=LONG_TIMEOUT)
    assert wait_for_both_copies(lab) == survivor
    assert task(lab, survivor, "grow", "+32M", "--yes").returncode == 0
    assert volumes(lab) == sizes and file_system(lab, survivor) > before + 24


def test_stale_copy_is_not_served_after_disk_error_on_standby(lab, traffic):
    newest = active(lab)
    stale = other(lab, newest)
    sh(lab, stale, FAIL)
    shows(lab, stale, "drbdadm dstate mail", "Diskless")
    sh(lab, stale, RECOVER)
    traffic.flows("on one disk")
    sh(lab, newest, f"crm_standby --node {newest} --update on")
    shows(lab, newest, "drbdadm status mail >/dev/null 2>&1 || echo down", "down")
    assert f'value="{newest}"' in sh(lab, stale, "cibadmin --query --scope constraints")
    # The handler must also refuse without the constraint, which can come too late.
    sh(lab, stale, "drbdadm attach mail; cibadmin --delete --xml-text "
       "'<rsc_location id=\"drbd-newest-mail\"/>'; drbdadm primary mail || :")
    shows(lab, stale, "journalctl -t mailha-drbd", "may be older here")
    assert sh(lab, stale, "drbdadm dstate mail").startswith("Consistent")
    sh(lab, newest, f"crm_standby --node {newest} --delete; crm_resource --cleanup")
    traffic.flows("when the newest copy is back")
    wait_for_both_copies(lab)
    sh(lab, newest, "crm_resource --cleanup")


def test_standby_takes_over_when_pacemaker_stops_on_active_node(lab, traffic):
    # Stop the node that is not the DC. A DC leaves last, and would still answer the handler.
    dc = sh(lab, "alice", "crmadmin --dc_lookup").split()[-1]
    node = other(lab, dc)
    if active(lab) == dc:
        sh(lab, dc, f"crm_resource -r dovecot --move --node {node}")
        shows(lab, node, "crm_mon -1 | grep site_jobs", f"Started {node}")
        sh(lab, dc, "crm_resource -r dovecot --clear")
    wait_for_both_copies(lab)
    traffic.flows("before the stop")
    sh(lab, node, "systemctl stop pacemaker")
    traffic.flows("after the stop")
    assert active(lab) == dc and "promote" not in sh(lab, dc, "crm_mon -1 --exclude=resources")
    sh(lab, node, "systemctl start pacemaker")


def test_check_reports_differences_found_by_verify(lab, traffic):
    node = active(lab)
    standby = other(lab, node)
    sh(lab, standby, DISK + "dd if=/dev/urandom of=$disk bs=4k count=1 oflag=direct "
       "seek=$(($(cat /sys/block/drbd0/size) / 8 - 1))")
    sh(lab, node, "drbdadm verify mail")
    shows(lab, node, "dmesg", "Online verify done")
    assert "DRBD's 'mail': the copies differ in 4 KiB" in words(check(lab, node))
    runbooks.run(lab, standby, "differ", MANUAL)
    wait_for_both_copies(lab)
    assert "the copies differ" not in words(check(lab, node))


def boot_alone(lab, node):
    lab.poweron(node)
    shows(lab, node, "mailha status", "started alone")


def test_takeover_with_newest_copy_needs_no_option(lab, traffic):
    node = active(lab)
    standby = other(lab, node)
    lab.shutdown(standby)
    traffic.flows("on one copy")
    shows(lab, node, "cibadmin --query --scope constraints", "drbd-newest")
    lab.shutdown(node)
    boot_alone(lab, standby)
    assert "--accept-data-loss" in task(lab, standby, "takeover", "--yes").stderr
    lab.poweroff(standby)
    boot_alone(lab, node)
    assert task(lab, node, "takeover", "--yes").returncode == 0
    traffic.flows("after the takeover")
    lab.poweron(standby)
    assert wait_for_both_copies(lab) == node


def test_takeover_after_blackout_needs_accept_data_loss(lab, traffic):
    node = active(lab)
    standby = other(lab, node)
    traffic.flows("before the blackout")
    for name in (node, standby):
        lab.poweroff(name)
    boot_alone(lab, standby)
    refused = task(lab, standby, "takeover", "--yes")
    assert refused.returncode == 1 and "may be older" in refused.stderr and not active(lab)
    assert task(lab, standby, "takeover", "--yes", "--accept-data-loss").returncode == 0
    traffic.flows("after the takeover")
    lab.poweron(node)
    assert wait_for_both_copies(lab) == standby


@pytest.mark.parametrize(
    "stage", [dead_disks.replace_disk_after_reboot, dead_disks.replace_disk_by_hand])
def test_dead_disk_is_replaced(lab, traffic, stage):
    stage(lab, traffic)
