# SPDX-License-Identifier: GPL-2.0-or-later
"""The journey of a pair without a shared disk, on machines with their own kernels and DRBD.

Its first stages follow docs/tutorial.md, and record the output for that page.
"""

from __future__ import annotations

import time

import pytest

import dead_disks
import runbooks
import tutorial
from alert_relay import AlertRelay
from bare_machines import booted, install_again, wait_for_end_of_fencing
from dovecot_site import PASSWORD
from drbd_pair import USER, VOLUME, file_system, shows, single_server, slow_operations, volumes
from journeys import messages_to, reboot_active_node, repeat_until_success, succeed, switch_over
from ledger import book
from mailha.cluster.drbd_handler import POWERED_OFF
from mailha.cluster.drbd_rules import FENCING_TIMEOUT
from mailha.products.counters import MIN_UID_GAP
from mirrored import LONG_PAUSE, LONG_TIMEOUT, active, other, replace, task, wait_for_both_copies
from newer_packages import add_repository, boots, finish, packages, publish
from tutorial_reader import CREATE_TEST_MAILBOX, Reader
from waiting import wait_for
from whole_sites import sh, succeeds, words

pytestmark = [pytest.mark.release, pytest.mark.timeout(3600)]

SETUP, SETUP_AFTER_RESET, DRILL, STATUS = tutorial.sessions()

MANUAL = "mailha-drbd.8"

BACKUP = ("backup", "--stop", "--", "tar", "--acls", "--xattrs", "-cf", "/var/tmp/mail.tar")
MAILDIR = "/var/vmail/town.example/anna/Maildir"


@pytest.fixture(scope="module")
def lab(image):
    with single_server() as lab, AlertRelay(lab):
        sh(lab, "alice", CREATE_TEST_MAILBOX)
        yield lab


@pytest.fixture(scope="module")
def reader(lab):
    return Reader(lab)


@pytest.fixture(scope="module")
def traffic(lab):
    with messages_to(lab, USER, USER, PASSWORD, per_second=0.2) as sent:
        yield sent


@pytest.fixture
def node(lab, traffic):
    """The active node of a pair that receives messages, once both copies are up to date."""
    return wait_for_both_copies(lab)


def wait_until_tasks_are_allowed(lab):
    """After a node's return, the monitor of config-sync may still report it as unreachable."""
    node = wait_for_both_copies(lab)
    repeat_until_success(lab, node, "switchover", "--dry-run", timeout=LONG_TIMEOUT)


def test_setup_of_the_tutorial_creates_a_mirrored_pair(lab, reader):
    before_reset = reader.run_and_join(SETUP)
    assert "DRBD suspends all writes for 120 s" in words(before_reset)
    assert "This machine is reset now" in before_reset.stdout
    wait_for("alice after the reset", lambda: booted(lab, "alice"), timeout=LONG_TIMEOUT,
             max_pause=LONG_PAUSE)
    with slow_operations(lab):
        result = reader.run(SETUP_AFTER_RESET)
    assert result.returncode == 0 and "Dovecot is running in the cluster, on alice" in words(result)


def test_drill_of_the_tutorial_ends_with_a_green_status(lab, reader):
    wait_until_tasks_are_allowed(lab)
    assert reader.run(DRILL).returncode == 0
    wait_for_both_copies(lab)
    # This also stands in for the timer, which runs only once an hour on these machines.
    repeat_until_success(lab, STATUS.node, "status", "--probe", timeout=LONG_TIMEOUT / 2)
    result = reader.run(STATUS)
    assert result.returncode == 0 and "Mail flows, and alice can take over" in words(result)


def test_tutorial_shows_each_question(reader):
    """After a failure, renew the page from tutorial_reader.TRANSCRIPT."""
    assert [session.questions() for session in reader.seen] \
        == [session.questions() for session in tutorial.sessions()]


def test_restore_brings_deleted_messages_back_and_the_next_backup_works(lab):
    """A restore turns back the mailboxes, so this stage comes before the journey's traffic."""
    node = wait_for_both_copies(lab)
    with messages_to(lab, USER, USER, PASSWORD) as sent:
        sent.flows("before the backup")
        sent.require_all()
        succeed(lab, node, *BACKUP)
        sh(lab, node, f"doveadm expunge -u {USER} mailbox INBOX all; mkdir -m 755 /var/backups/old;"
           "tar -x --numeric-owner -f /var/tmp/mail.tar -C /var/backups/old; rm /var/tmp/mail.tar")
        assert sent.missing()
        succeed(lab, node, "restore", "/var/backups/old", "--yes")
        sent.require_all()
    succeed(lab, node, *BACKUP)
    assert f"{MAILDIR[1:]}/dovecot-uidlist" in sh(lab, node, "tar -tf /var/tmp/mail.tar")


def test_switchover_needs_the_second_copy(lab, node, traffic):
    standby = other(lab, node)
    sh(lab, standby, "drbdadm disconnect mail")
    for command in (["switchover"], ["maintenance", "on", standby]):
        assert "no second copy" in task(lab, node, *command, "--yes").stderr
    sh(lab, standby, "drbdadm connect mail")
    wait_for_both_copies(lab)
    result = task(lab, node, "switchover", "--yes")
    assert result.returncode == 0 and active(lab) == standby
    assert "DRBD: both copies are up to date" in result.stdout


def test_maintenance_ends_with_both_copies(lab, node, traffic):
    succeed(lab, node, "maintenance", "on", "--yes")
    traffic.flows("on one copy")
    assert active(lab) == other(lab, node) and not sh(lab, node, "drbdsetup show")
    succeed(lab, node, "maintenance", "off", "--yes")
    assert f"{node} can take over" in words(task(lab, wait_for_both_copies(lab), "status"))


def test_grow_adds_a_size_on_both_nodes_while_mail_runs(lab, node, traffic):
    sizes, before = volumes(lab), file_system(lab, node)
    result = task(lab, other(lab, node), "grow", "+32M", "--yes")
    assert result.returncode == 0 and "No failover is possible until" in words(result)
    assert volumes(lab) == [size + 32 for size in sizes]
    assert file_system(lab, node) > before + 24
    assert wait_for_both_copies(lab) == node


def test_mail_waits_for_the_newest_copy_after_a_power_cut(lab, node, traffic):
    lab.cut(node, "interconnect")
    shows(lab, node, "cibadmin --query --scope constraints", "drbd-newest")
    traffic.flows("on one copy")
    lab.poweroff(node)
    traffic.flows("after the power cut")
    assert active(lab) == node
    lab.heal(node, "interconnect")


def test_clean_reboot_stops_the_cluster_first(lab, node):
    with messages_to(lab, USER, USER, PASSWORD, per_second=1) as sent:
        reboot_active_node(lab, sent)


def power_returns(lab, node):
    wait_for_end_of_fencing(lab, node)
    lab.plug_in(node)
    lab.poweron(node)


def test_takeover_ends_the_wait_for_a_dead_standby(lab, node, traffic):
    standby = other(lab, node)
    traffic.flows("before the fault")
    lab.pull_plug(standby)
    pulled = time.time()
    # Corosync and DRBD each need about 10 s to notice the loss; either can be the first.
    shows(lab, node, "crm_mon -1", "UNCLEAN")
    shows(lab, node, "drbdsetup status", "suspended:fencing")
    succeed(lab, node, "takeover", "--yes", answer=f"{standby}\n")
    print(f"{traffic.pause_since(pulled):.0f} s without mail, not {FENCING_TIMEOUT:.0f} s")
    # After its timeout, the handler would have exited with another code.
    last_call = sh(lab, node, "dmesg | grep 'drbdadm fence-peer' | tail -1")
    assert f"exit code {POWERED_OFF} " in last_call
    assert active(lab) == node
    power_returns(lab, standby)


def test_split_brain_after_a_power_cut_loses_no_message(lab, node, traffic):
    survivor, since = other(lab, node), sh(lab, node, "date '+%F %T'")
    lab.cut(node, "interconnect")
    shows(lab, node, "cibadmin --query --scope constraints", "drbd-newest")
    traffic.flows("on one copy")
    # Some messages stay in the queue, and a delivery leaves its lock.
    sh(lab, node, f"pkill -STOP -x qmgr; : >{MAILDIR}/dovecot-uidlist.lock; sync {MAILDIR}")
    traffic.flows("into the queue")
    lab.pull_plug(node)
    lab.heal(node, "interconnect")
    shows(lab, survivor, "crm_mon -1", "UNCLEAN")
    assert "--accept-data-loss" in task(lab, survivor, "takeover", "--yes").stderr
    succeed(lab, survivor, "takeover", "--yes", "--accept-data-loss", answer=f"{node}\n")
    traffic.flows("on the older copy")
    last_uid = f"tail -n 1 {MAILDIR}/dovecot-uidlist | cut -d ' ' -f 1"
    wait_for("a UID after the gap", lambda: int(sh(lab, survivor, last_uid)) > MIN_UID_GAP)
    power_returns(lab, node)
    shows(lab, survivor, "dmesg", "Split-Brain detected")

    assert runbooks.run(lab, node, "save", MANUAL).split()[-1] == "saved"
    runbooks.run(lab, node, "discard", MANUAL)
    runbooks.run(lab, survivor, "reconnect", MANUAL)
    wait_until_tasks_are_allowed(lab)
    switch_over(lab, traffic, node)
    assert len(traffic.missing()) >= 8
    runbooks.run(lab, node, "import", MANUAL, TIME=since)
    assert sh(lab, node, "find /var/backups/split-brain/postfix/incoming -type f -perm -u+x")
    runbooks.run(lab, node, "requeue", MANUAL)
    traffic.wait_for_all()
    runbooks.run(lab, node, "remove", MANUAL)


@pytest.mark.parametrize(
    "stage", [dead_disks.replace_disk_of_standby, dead_disks.replace_disk_of_active_node])
def test_dead_disk_is_replaced(lab, traffic, stage):
    stage(lab, traffic)


def test_replaced_node_gets_full_copy_and_takes_over_after_a_power_cut(lab, node, traffic):
    new, secret = other(lab, node), f"grep shared-secret {dead_disks.RESOURCE}"
    before = sh(lab, node, secret), sh(lab, node, "systemctl show --property=MainPID dovecot")
    lab.shutdown(new)
    install_again(lab, new)
    # Its disk for DRBD still has the old copy.
    refused = replace(lab, node, new, answer="yes\n")
    assert refused.returncode == 1 and f"{VOLUME} on {new} holds" in words(refused)
    result = replace(lab, node, new, answer=f"{VOLUME}\n")
    assert result.returncode == 0 and "DRBD: both copies are up to date" in result.stdout
    assert sh(lab, new, secret) == sh(lab, node, secret) != before[0]
    assert sh(lab, node, "systemctl show --property=MainPID dovecot") == before[1]
    wait_for_both_copies(lab)
    traffic.cut_power(lab, node)


def test_update_reboots_both_nodes(lab, node, traffic):
    before = boots(lab)
    add_repository(lab)
    publish(lab, "corosync")
    wait_until_tasks_are_allowed(lab)
    assert task(lab, other(lab, node), "update", "--yes").returncode == 3
    finish(lab)
    assert wait_for_both_copies(lab) == other(lab, node)
    assert all(boots(lab)[name] != before[name] for name in before)
    assert packages(lab, "alice") == packages(lab, "bob")
    assert "nothing to update" in task(lab, node, "update").stdout


def test_undo_leaves_one_machine_that_boots_alone_without_drbd(lab, node, traffic):
    retired = other(lab, node)
    traffic.flows("before the undo")
    result = task(lab, retired, "setup", "--undo", "--yes")
    assert result.returncode == 0 and f"Dovecot is running on {node} alone" in words(result)
    traffic.flows("without the cluster")
    for name in lab.plan.nodes:
        assert not succeeds(lab, name, "drbdadm up mail")
        assert sh(lab, name, f"blkid -p -s TYPE -o value {VOLUME}") == "ext4"
    assert sh(lab, retired, f"mount -o ro {VOLUME} /mnt; find /mnt/var/vmail -type f; umount /mnt")
    book.collect(lab)       # the retired node stays off
    lab.poweroff(retired)
    sh(lab, node, "mv /usr/lib/ocf/lib/mailha /root/removed; sync")
    lab.poweroff(node)
    lab.poweron(node)
    traffic.flows("after the reboot")
    assert "data-mailha" in sh(lab, node, "findmnt -no SOURCE /var/spool/postfix")


def test_no_acknowledged_message_is_lost(traffic):
    traffic.require_all()
