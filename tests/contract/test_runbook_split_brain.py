# SPDX-License-Identifier: GPL-2.0-or-later
"""The commands that save a DRBD copy, on a real disk. The journey `drbd` has the whole runbook."""

import shutil

import pytest
import runbooks

COPY = "/var/backups/split-brain"

RECORD_MOUNT = """#!/bin/sh
echo "$@" >/root/mount
"""
"""A sandbox cannot create a loop device, so the test does that part of `mount -o loop`."""

SAVE = f"PATH=/root/bin:$PATH; exec 2>&1\n{runbooks.script('save', 'mailha-drbd.8')}true"


@pytest.mark.parametrize("options", ["data=journal", "data=ordered"])
def test_saved_copy_has_the_mail_that_was_only_in_the_journal(machines, options):
    alice, disk, image = machines.alice, "/dev/local", f"{COPY}.img"
    for device in ("/dev/live", disk):
        machines.add_disk(device, [alice])
    alice.write("/root/bin/drbdadm", f"#!/bin/sh\necho {disk}\n", 0o755)
    alice.write("/root/bin/mount", RECORD_MOUNT, 0o755)
    alice.sh(f"mkfs.ext4 -q -F /dev/live; mount -o {options} /dev/live /mnt")
    alice.sh("echo acknowledged | dd of=/mnt/message conv=fsync")
    # This is what a power cut leaves. A read of the device would write its cache first.
    shutil.copyfile(alice.sandbox.scratch / "live", alice.sandbox.scratch / "local")
    alice.sh("umount /mnt")
    before = alice.sh(f"sha256sum {disk}")

    assert alice.sh(SAVE).split()[-1] == "saved"
    arguments = alice.sh("cat /root/mount").replace("loop,", "")
    alice.sh(f"mount {arguments.replace(image, alice.sandbox.device(alice.path(image)))}")
    assert alice.sh(f"cat {COPY}/message; umount {COPY}") == "acknowledged"
    assert alice.sh(f"stat --format %a {image}") == "600"
    assert alice.sh(f"sha256sum {disk}") == before
    # After the resync, a second run would replace the only copy of that mail.
    again = alice.sh(SAVE)
    assert "File exists" in again and "saved" not in again
