# SPDX-License-Identifier: GPL-2.0-or-later
"""Refusals and interruptions of the tasks that change the disks of a pair with a real DRBD.

Messages arrive during each test, and no acknowledged message may be missing at its end.
"""

from __future__ import annotations

import pytest

from bare_machines import booted
from drbd_pair import VOLUME, file_system, shows, volumes
from mirrored import LONG_TIMEOUT, active, other, task, wait_for_both_copies
from test_kernels_dovecot import lab, traffic  # noqa: F401 (fixtures)
from waiting import wait_for
from whole_sites import sh, words

# ruff: noqa: F811 (the fixtures are parameters)

pytestmark = [pytest.mark.release, pytest.mark.timeout(7200)]


def test_grow_refuses_without_space_or_second_copy(lab, traffic):
    node, before = active(lab), volumes(lab)
    standby = other(lab, node)
    refused = task(lab, node, "grow", "+1G", "--yes")
    assert refused.returncode == 1
    assert all(f"on {name}, enlarge /dev/ubdb (256 MiB)" in words(refused)
               for name in lab.plan.nodes)
    sh(lab, standby, "drbdadm disconnect mail")
    refused = task(lab, node, "grow", "--yes")
    sh(lab, standby, "drbdadm connect mail")
    assert refused.returncode == 1 and "no second copy" in words(refused)
    assert volumes(lab) == before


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


def test_grow_uses_all_free_space(lab, traffic):
    node = active(lab)
    assert task(lab, node, "grow", "--yes").returncode == 0
    assert volumes(lab) == [252, 252] and file_system(lab, node) > 220
    wait_for_both_copies(lab)
    assert "no room to grow" in words(task(lab, node, "grow", "--yes"))


def test_undo_refuses_diskless_active_node(lab, traffic):
    node = active(lab)
    # Without the ban, the cluster would move the mail to the node that has a disk.
    sh(lab, node, f"crm_resource -r drbd_mail_clone --ban --promoted --node {other(lab, node)}\n"
       "drbdadm detach mail")
    refused = task(lab, node, "setup", "--undo", "--dry-run")
    sh(lab, node, "drbdadm attach mail")
    wait_for_both_copies(lab)
    shows(lab, node, "attrd_updater --query --name master-drbd_mail", 'value="10000"')
    sh(lab, node, "crm_resource -r drbd_mail_clone --clear")
    assert refused.returncode == 1 and "is Diskless, not UpToDate" in words(refused)
