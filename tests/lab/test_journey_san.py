# SPDX-License-Identifier: GPL-2.0-or-later
"""The journey of a pair on a real SAN, with a LUN, a logical volume and a partition as its disks.

Postfix itself delivers to /var/mail, which every user's mail could reach below a missing mount.
"""

from __future__ import annotations

import dovecot_site
import pytest
from bare_machines import let_in, machines, set_up_unattended
from drbd_pair import shows, slow_operations
from iscsi import San
from journeys import messages_to, reboot_active_node, succeed, switch_over
from mailserver.recipe import DOVECOT
from mirrored import LONG_PAUSE, LONG_TIMEOUT, active, other, task
from runbooks import from_document
from san_faults import ride_out_outage
from twonode.plan import LAN
from waiting import wait_for
from whole_sites import sh, words

pytestmark = [pytest.mark.release, pytest.mark.timeout(3600)]

ACCOUNT = ("anna@town.example", "anna", dovecot_site.PASSWORD)

LUNS = {"whole": 200, "volumes": 200, "parts": 200}
DISKS = "/dev/mapper/whole /dev/mapper/parts-part1 /dev/san/mail"

DIVIDE = """
vgcreate san /dev/mapper/volumes; lvcreate --name mail --size 120M san
echo , | sfdisk --no-tell-kernel /dev/mapper/parts
"""
ACTIVATE = "vgchange --activate y san; kpartx -a -p -part /dev/mapper/parts"

WAITING = "ps -eo stat,args | grep -E '^D.*(mailha|blkid|lvm)' || :"


@pytest.fixture(scope="module")
def lab(image):
    defaults = dovecot_site.package_defaults
    with machines("sn", defaults, disks=LUNS, layers=(DOVECOT,), kind=San) as lab:
        sh(lab, "alice", DIVIDE + dovecot_site.AS_SHIPPED)
        sh(lab, "alice", from_document("dovecot.md", "mbox_write_locks"))
        for node in lab.plan.nodes:
            sh(lab, node, ACTIVATE)
        let_in(lab)
        yield lab


@pytest.fixture(scope="module")
def traffic(lab):
    with messages_to(lab, *ACCOUNT, per_second=0.2) as sent:
        yield sent


def ready(lab):
    """Return the active node and the standby, once that can take over."""

    def can_take_over():
        node = active(lab)
        return node and " can take over" in task(lab, node, "status", "--probe").stdout and node

    node = wait_for("a standby", can_take_over, timeout=LONG_TIMEOUT, max_pause=LONG_PAUSE)
    return node, other(lab, node)


def test_setup_refuses_a_single_path(lab):
    result = set_up_unattended(lab, disk="/dev/sda")
    assert result.returncode and "uses only one path of /dev/mapper/" in words(result)


def test_setup_creates_the_pair(lab):
    with slow_operations(lab):
        result = set_up_unattended(lab, disk=DISKS)
    assert result.returncode == 0 and "Dovecot is running in the cluster, on alice" in result.stdout


def test_clean_reboot_loses_no_message(lab, traffic):
    ready(lab)
    with messages_to(lab, *ACCOUNT, per_second=2) as sent:
        reboot_active_node(lab, sent)


def test_standby_without_a_path_cannot_take_over(lab, traffic):
    node, standby = ready(lab)
    lab.cut_paths(standby)
    lab.wait_for_paths(standby, 0)
    for command in (["status", "--probe"], ["switchover", "--yes"]):
        result = task(lab, node, *command)
        assert result.returncode and f"{standby} cannot read /dev/" in words(result)
    assert not sh(lab, standby, WAITING)
    lab.heal_paths(standby)
    lab.wait_for_paths(standby)


def test_one_lost_path_is_a_warning_and_refuses_no_switchover(lab, traffic):
    for node in lab.plan.nodes:
        lab.cut_paths(node, [LAN])
    for node in lab.plan.nodes:
        lab.wait_for_paths(node, 1)
    result = task(lab, "alice", "status", "--probe", "--all")
    assert result.returncode == 1
    assert all(f"{node} has lost a path to" in words(result) for node in lab.plan.nodes)
    standby = other(lab, active(lab))
    succeed(lab, standby, "switchover", "--yes")
    assert active(lab) == standby
    for node in lab.plan.nodes:
        lab.heal_paths(node, [LAN])
        lab.wait_for_paths(node)


def test_outage_of_all_paths_restarts_nothing(lab, traffic):
    ride_out_outage(lab, active(lab))
    traffic.flows("after the outage")


def test_delivery_is_deferred_while_the_directory_is_unmounted(lab, traffic):
    node = active(lab)
    sh(lab, node, "crm_resource -r dovecot_site_mounts --meta -p is-managed -v false")
    sh(lab, node, "until ! findmnt -t ext4 /var/mail; do systemctl stop var-mail.mount || :; done")
    shows(lab, node, "mailq", "No space left on device")
    sh(lab, node, "crm_resource -r dovecot_site_mounts --meta -d is-managed")
    sh(lab, node, "crm_resource -r dovecot_site_mounts --refresh")
    shows(lab, node, "findmnt /var/mail", "ext4")
    traffic.flows("after the new mount")
    traffic.wait_for_all()


def test_grow_enlarges_each_kind_of_disk_on_both_nodes(lab, traffic):
    node, standby = ready(lab)
    lab.enlarge(100)
    assert "docs/san.md" in succeed(lab, standby, "grow", "--yes")
    both = (node, standby)
    for word, nodes in (("resize map", both), ("sfdisk", [node]), ("kpartx", both)):
        for name in nodes:
            sh(lab, name, from_document("san.md", word, MAP="parts"))
    succeed(lab, node, "grow", "--yes")
    sizes = sh(lab, node, f"df -m --output=size {DISKS}").split()[1:]
    assert len(sizes) == 3 and min(map(int, sizes)) > 250


def test_standby_mounts_the_larger_disks_after_a_power_cut(lab, traffic):
    node, _ = ready(lab)
    # For the next stage, the node boots without the SAN, and its login never gives up.
    sh(lab, node, "iscsiadm -m node -o update -n node.session.initial_login_retry_max -v 999; sync")
    traffic.flows("before the power cut")
    lab.poweroff(node)
    lab.cut_paths(node)
    traffic.flows("after the power cut")
    assert active(lab) == other(lab, node)


def test_node_joins_without_the_san_and_a_late_lun_ends_its_ban(lab, traffic):
    node = active(lab)
    standby = other(lab, node)
    shows(lab, node, "crm_mon -1", "Online: [ alice bob ]")
    assert sh(lab, standby, "systemctl show -P ActiveState open-iscsi") == "activating"
    sh(lab, node, f"crm_resource --move -r dovecot --node {standby}")
    shows(lab, node, "crm_mon -1", "Couldn't find device")
    sh(lab, node, "crm_resource --clear -r dovecot")
    lab.heal_paths(standby)
    lab.wait_for_paths(standby)
    watch = "systemctl start mailha-watch; journalctl -b -u mailha-watch"
    shows(lab, standby, watch, "/dev/mapper/whole has appeared")
    switch_over(lab, traffic, ready(lab)[0])


def test_no_acknowledged_message_is_lost(lab, traffic):
    traffic.require_all()
    assert not traffic.rejections()
    assert "[hidden-mail]" not in words(task(lab, "alice", "check"))
