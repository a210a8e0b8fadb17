# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha grow` on a shared disk, while messages arrive. test_kernels_tasks has DRBD and LVM.

The disk has XFS, because the nodes may lack the capability that ext4 needs to grow online.
"""

from __future__ import annotations

import os

import pytest

import dovecot_site
from bare_machines import let_in, machines, set_up_unattended
from mailserver.recipe import DOVECOT
from mirrored import task
from test_tasks import traffic  # noqa: F401 (a fixture)
from twonode.layer import Recipe
from whole_sites import sh, words

pytestmark = pytest.mark.matrix

MOUNT_POINT = "/var/lib/mailha-disk"

TO_XFS = """crm_resource -r dovecot --meta -p target-role -v Stopped; crm_resource --wait
mount /dev/san-mail /mnt; cp -a /mnt /root/disk; umount /mnt
mkfs.xfs -q -f /dev/san-mail
mount /dev/san-mail /mnt; cp -a /root/disk/. /mnt; umount /mnt
crm_resource -r dovecot_disk -p fstype -v xfs
crm_resource -r dovecot --meta -d target-role; crm_resource --wait"""


@pytest.fixture(scope="module")
def lab(image):
    with machines("g", dovecot_site.package_defaults, disks={"mail": 320},
                  layers=(DOVECOT, Recipe("xfs", ("xfsprogs",)))) as lab:
        lab.execute("alice", ["sh", "-eux"], input=dovecot_site.VIRTUAL, timeout=120)
        let_in(lab)
        assert set_up_unattended(lab).returncode == 0
        sh(lab, "alice", TO_XFS)
        yield lab


def mebibytes(lab, node):
    return int(sh(lab, node, f"df -m --output=size {MOUNT_POINT}").split()[-1])


def test_shared_disk_grows_when_both_nodes_see_new_size(lab, traffic):  # noqa: F811
    before = mebibytes(lab, "alice")
    refused = task(lab, "alice", "grow", "--yes")
    assert refused.returncode == 1 and "the shared disk /dev/san-mail (320 MiB)" in words(refused)

    os.truncate(lab.places.disk_image("mail"), 480 << 20)
    sh(lab, "alice", "losetup --set-capacity /dev/san-mail")
    refused = task(lab, "alice", "grow", "--yes")
    assert refused.returncode == 1 and "on bob, enlarge" in words(refused)
    assert "on alice" not in words(refused)

    sh(lab, "bob", "losetup --set-capacity /dev/san-mail")
    assert "without a size" in task(lab, "bob", "grow", "+50M", "--yes").stderr
    assert "from 320 MiB to 480 MiB" in task(lab, "bob", "grow", "--dry-run").stdout
    assert mebibytes(lab, "alice") == before
    assert task(lab, "bob", "grow", "/var/vmail", "--yes").returncode == 0
    assert mebibytes(lab, "alice") == before + 160

    assert task(lab, "bob", "switchover", "--yes").returncode == 0
    traffic.flows("on the other node")
    assert mebibytes(lab, "bob") == before + 160
