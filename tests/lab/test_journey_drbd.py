# SPDX-License-Identifier: GPL-2.0-or-later
"""The journey of a pair without a shared disk, on machines with their own kernels and DRBD."""

from __future__ import annotations

import pytest

from dovecot_site import PASSWORD
from drbd_pair import (USER, VOLUME, file_system, set_up, single_server, slow_down_operations,
                       volumes)
from journeys import messages_to
from ledger import book
from mirrored import active, other, task, wait_for_both_copies
from whole_sites import sh, succeeds, words

pytestmark = [pytest.mark.release, pytest.mark.timeout(3600)]


@pytest.fixture(scope="module")
def lab(image):
    with single_server() as lab:
        yield lab


@pytest.fixture(scope="module")
def traffic(lab):
    with messages_to(lab, USER, USER, PASSWORD, per_second=0.2) as sent:
        yield sent


@pytest.fixture
def node(lab, traffic):
    """The active node of a pair that receives messages, once both copies are up to date."""
    return wait_for_both_copies(lab)


def test_setup_creates_a_mirrored_pair(lab):
    set_up(lab)
    slow_down_operations(lab)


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


def test_grow_adds_a_size_on_both_nodes_while_mail_runs(lab, node, traffic):
    sizes, before = volumes(lab), file_system(lab, node)
    result = task(lab, other(lab, node), "grow", "+32M", "--yes")
    assert result.returncode == 0 and "No failover is possible until" in words(result)
    assert volumes(lab) == [size + 32 for size in sizes]
    assert file_system(lab, node) > before + 24
    assert wait_for_both_copies(lab) == node


def test_standby_takes_over_after_a_power_cut(lab, node, traffic):
    traffic.cut_power(lab, node)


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
