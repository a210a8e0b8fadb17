# SPDX-License-Identifier: GPL-2.0-or-later
"""The steps that erase a disk, with real disks."""

import io

import pytest
from twonode.linux import FS_IOC_SHUTDOWN, FS_SHUTDOWN_FLAGS_NOLOGFLUSH

from mailha.common import errors
from mailha.console import terminal
from mailha.console.questions import Questions
from mailha.services.contents import Contents
from mailha.site.hardware.disks import drbd_volume
from mailha.site.render import render
from mailha.steps import corosync, disk, drbd, volumes
from mailha.steps.state import MOVED
from mailha.tasks.setup.disk_questions import DiskQuestions
from mailha.tasks.setup.steps import sbd


def put_file(host, device, name="mail", *, mkfs=True):
    if mkfs:
        host.sh(f"mkfs.ext4 -q -F -L {disk.LABEL} {device}")
    host.sh(f"mount {device} /mnt; echo text >/mnt/{name}; umount /mnt")


def format_step(machines):
    pair = machines.plan(machines.add_disk(), [])
    return volumes.FormatDisk(pair, pair.site.volumes[0], "id", journal_data=False)


def test_disk_is_erased_only_with_the_contents_that_were_confirmed(machines, monkeypatch):
    alice, step = machines.alice, format_step(machines)

    def confirm(typed):
        monkeypatch.setattr("sys.stdin", io.StringIO(typed))
        disks = DiskQuestions(terminal.standard(), Questions(alice.machine, None), machines.nodes,
                              [None], "id")
        disks.named = {"alice": ["/dev/san"]}
        disks.confirm(0)

    put_file(alice, "/dev/san", "lost+found/12")
    assert not step.done(), "a label is no proof"
    for erasing in (step, sbd.CreateSbdDisk(machines.nodes, "/dev/san")):
        with pytest.raises(errors.Failed, match="holds ext4 'mailha' with lost.found, and was not"):
            erasing.apply()
    confirm("/dev/san\n")
    put_file(alice, "/dev/san", mkfs=False)
    with pytest.raises(errors.Failed, match="was not erased"):
        step.apply()
    confirm("/dev/san\n")
    confirm("")
    step.apply()
    put_file(alice, "/dev/san", mkfs=False)
    assert step.done()
    put_file(alice, "/dev/san", MOVED, mkfs=False)
    with pytest.raises(errors.Failed, match="holds mail from an earlier setup"):
        step.apply()


POWER_CUT = f"""python3 -c 'import fcntl, os, struct
flags = struct.pack("I", {FS_SHUTDOWN_FLAGS_NOLOGFLUSH})
fcntl.ioctl(os.open("/mnt", os.O_RDONLY), {FS_IOC_SHUTDOWN}, flags)'"""


def test_message_that_a_server_without_agent_does_not_flush_survives_a_power_cut(machines):
    alice, volume = machines.alice, machines.plan(machines.add_disk(), []).site.volumes[0]
    disk.make_file_system(alice.node, "/dev/san", journal_data=True)
    options = render.disk(volume, Contents(server="")).parameters["options"]
    alice.sh(f"mount -o {options} /dev/san /mnt; mkdir /mnt/tmp /mnt/cur; sync -f /mnt")
    alice.sh(f"echo message >/mnt/tmp/1; mv /mnt/tmp/1 /mnt/cur/1; {POWER_CUT}; umount /mnt")
    assert alice.sh("mount /dev/san /mnt; cat /mnt/cur/1; umount /mnt") == "message"


def test_drbd_finds_its_disk_on_a_machine_with_a_full_host_name(machines):
    alice = machines.alice
    for host in machines.hosts:
        host.sh(f"hostname {host.name}.example.org")
        # Without the kernel module, drbdadm would not hand over to the program for DRBD 8.4.
        host.write("/usr/local/sbin/drbdadm", '#!/bin/sh\nexec /lib/drbd/drbdadm-84 "$@"\n', 0o755)
        host.write("/etc/drbd.d/global_common.conf", "global { usage-count no; }\n")
        machines.add_disk("/dev/local", [host])
    pair = machines.plan("/dev/drbd0", [])
    pair.site.backing = {"alice": ["/dev/local"], "bob": ["/dev/local"]}
    text = drbd.resource_text(pair.nodes, corosync.common_networks(pair.nodes)[0],
                              pair.site.backing)
    step = volumes.CreateMirror(alice.node, pair, lambda: text)
    put_file(alice, "/dev/local")
    with pytest.raises(errors.Failed, match="was not erased"):
        step.apply()
    disk.allow_erasing(alice.node, "/dev/local")
    with pytest.raises(errors.Failed, match="not defined in your config"):
        volumes.CreateMirror(alice.node, pair, lambda: text.replace(".example.org", "")).apply()
    alice.write(drbd.FILE, text.partition("\n")[2])
    with pytest.raises(errors.Failed, match="that setup has not created"):
        step.apply()
    assert disk.signature(alice.node, "/dev/local") == "ext4"
    alice.path(drbd.FILE).unlink()
    step.apply()
    assert step.done() and disk.signature(alice.node, "/dev/local") == "drbd"
    assert drbd_volume(alice.node, "/dev/drbd0") == (0, drbd.NAME, "/dev/local")
    assert drbd.status(alice.node) is None and not drbd.is_primary(alice.node)
