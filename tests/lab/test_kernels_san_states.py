# SPDX-License-Identifier: GPL-2.0-or-later
"""A real SAN still shows what the unit tests assume, and a read that hangs holds only one process.

To renew the records, copy the file that a failure names over san_records.FILE.
"""

from __future__ import annotations

import re

import drbd_records
import pytest
import san_records
from bare_machines import machines
from drbd_pair import shows
from iscsi import MULTIPATH, San
from san_records import MAP, MAPS, VOLUME
from twonode import evidence
from twonode.plan import LAN, MANAGEMENT
from whole_sites import sh

pytestmark = [pytest.mark.weekly, pytest.mark.timeout(3600)]

VARYING = re.compile(r"LVM-\w+|sd[a-z]|(?<=[a-z/:])\d{1,3}\b")
"""The volume's UUID, and the names and numbers that depend on the order of the logins."""

READ = f"""cd /usr/lib/ocf/lib; python3 -c '
from mailha.check import disk_access
from mailha.node import disks, machine
node = machine.Machine()
print(disk_access.collect(node, disks.device_number(node, "{VOLUME}"), "{VOLUME}", []))'
"""

IN_DEFAULTS = "defaults {\n find_multipaths yes\n no_path_retry queue\n}\n"
"""The settings in the manual of 1.4.0."""


class Array(San):
    """multipath's built-in entry for this array ends the queueing after six path checks."""

    identity = "vendor_id=EMC,product_id=SYMMETRIX"


@pytest.fixture(scope="module")
def lab(image):
    with machines("ss", lambda node, disk: None, disks={"mail": 64}, kind=Array) as lab:
        sh(lab, "alice", f"vgcreate san {MAP}; lvcreate -n mail -L 32M san; mkfs.ext4 -q {VOLUME}")
        sh(lab, "bob", "vgchange --activate y san")
        yield lab


def test_reads_of_a_hung_disk_leave_one_waiting_process(lab):
    sh(lab, "bob", f"dmsetup suspend {MAP}")
    for _ in range(3):
        assert "a read has not ended" in sh(lab, "bob", READ)
    assert sh(lab, "bob", "pgrep --count --runstates D,S -f '^python3 -c'") == "1"
    sh(lab, "bob", f"dmsetup resume {MAP}")
    assert sh(lab, "alice", f"blkid -s UUID -o value {VOLUME}") in sh(lab, "bob", READ)


def configure_bob(lab, settings, queueing):
    """Follow the remedy of disk-no-queue, and wait for its effect."""
    lab.copy_in("bob", "/etc/multipath.conf", lab.multipath_conf(settings).encode(), 0o644)
    sh(lab, "bob", "multipathd reconfigure")
    shows(lab, "bob", MAPS, f"dm-0 {queueing}")


def test_only_the_file_of_the_manual_outlasts_the_limit_of_the_array(lab):
    configure_bob(lab, IN_DEFAULTS, "6 chk")
    assert "queue_limit='6 chk'" in sh(lab, "bob", READ)
    assert "queue_limit=''" in sh(lab, "alice", READ)
    read = f"dd if={VOLUME} of=/dev/null iflag=direct bs=4k count=1; echo $? >/run/code"
    for node in ("alice", "bob"):
        lab.cut_paths(node)
        lab.wait_for_paths(node, 0)
        sh(lab, node, f"touch /run/code; (set +e; {read}) </dev/null >/dev/null 2>&1 &")
    shows(lab, "bob", "cat /run/code", "1")
    assert sh(lab, "alice", "cat /run/code") == ""
    for node in ("alice", "bob"):
        lab.heal_paths(node)
        lab.wait_for_paths(node)
    shows(lab, "alice", "cat /run/code", "0")

    sh(lab, "bob", f"mount {VOLUME} /mnt")
    configure_bob(lab, MULTIPATH, "on")
    sh(lab, "bob", "echo mail >/mnt/file; sync /mnt/file; umount /mnt")
    assert "queue_limit=''" in sh(lab, "bob", READ)


def states(lab):
    """Bring bob into each state, and yield its name."""
    yield "healthy"
    configure_bob(lab, IN_DEFAULTS, "6 chk")
    yield "queue only in defaults"
    configure_bob(lab, MULTIPATH.replace("queue", "fail"), "off")
    yield "no queue"
    configure_bob(lab, MULTIPATH, "on")
    lab.cut_paths("bob", [LAN])
    lab.wait_for_paths("bob", 1)
    yield "one path lost"
    lab.cut_paths("bob", [MANAGEMENT])
    lab.wait_for_paths("bob", 0)
    yield "no path"
    lab.heal_paths("bob")
    lab.wait_for_paths("bob")
    lab.client(*"tgtadm --mode logicalunit --op delete --tid 1 --lun 1".split())
    lab.wait_for_paths("bob", 0)
    yield "LUN withdrawn"
    lab.enlarge(64)
    for node in lab.plan.nodes:
        sh(lab, node, "iscsiadm -m session --rescan; multipathd resize map mail")
    sh(lab, "alice", f"pvresize {MAP}; lvextend --size 96M {VOLUME}")
    yield "extended on the other node"
    sh(lab, "bob", f"lvchange --refresh {VOLUME}")
    yield "refreshed"
    for disk, left, state in (("sda", 1, "one path removed"), ("sdb", 0, "all paths removed")):
        sh(lab, "bob", f"udevadm settle; echo 1 >/sys/block/{disk}/device/delete")
        shows(lab, "bob", "ls /sys/block/dm-0/slaves | wc -l", str(left))
        yield state
    sh(lab, "bob", "iscsiadm -m session --rescan")
    lab.wait_for_paths("bob")
    sh(lab, "bob", "udevadm settle; systemctl stop multipathd.socket multipathd")
    sh(lab, "bob", "dmsetup remove --retry san-mail mail")
    yield "no map"


def comparable(answers):
    lines = {}
    for key, answer in answers.items():
        lines[key] = sorted(VARYING.sub("", answer.stdout).splitlines())
    return lines


def test_records_match_the_real_programs(lab):
    answers = {}
    for state in states(lab):
        for command in san_records.COMMANDS:
            result = lab.execute("bob", ["bash", "-c", command], timeout=60, check=False)
            answer = drbd_records.Answer(result.returncode, result.stdout, result.stderr)
            answers[state, "bob", command] = answer
    fresh = evidence.PLACE / san_records.FILE.name
    fresh.parent.mkdir(parents=True, exist_ok=True)
    fresh.write_text(drbd_records.render(answers, san_records.HEAD))
    assert comparable(answers) == comparable(drbd_records.records(san_records.FILE)), f"see {fresh}"
