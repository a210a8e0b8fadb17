# SPDX-License-Identifier: GPL-2.0-or-later
"""The write test of `mailha check` on real file systems, in a mount namespace of its own."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

import mailha

TEST = """
import json
from mailha.check import cluster, writing
from mailha.node.machine import Machine
print(json.dumps(writing.find_unwritable(Machine(), cluster.empty_cib(), ["/mnt/scratch"])))
"""

FULL, READ_ONLY = "No space left on device", "Read-only file system"

TMPFS = "mount -t tmpfs -o size=20m,nr_inodes=20 tmpfs /mnt"
EXT4 = "mkfs.ext4 -q -m 20 $image 16m >&2; mount -o loop $image /mnt; chmod 1777 /mnt"
FILL = "setpriv --reuid 65534 --regid 65534 --clear-groups cat /dev/zero >/mnt/fill || sync -f /mnt"


@pytest.mark.skipif(os.geteuid() != 0, reason="a mount needs root")
@pytest.mark.parametrize(
    ("script", "reason"),
    [
        (f"{TMPFS}; head -c 18m /dev/zero >/mnt/fill", ""),
        (f"{TMPFS}; {FILL}", FULL),
        (f"{TMPFS}; touch /mnt/{{1..20}} || true", FULL),
        (f"{TMPFS}; mount -o remount,ro /mnt", READ_ONLY),
        (f"{EXT4}; {FILL}", FULL),
        (f"{EXT4}; {FILL}; chmod 755 /mnt", ""),
    ],
    ids=["nearly full", "full", "no inode", "read-only", "full for users", "only root writes"],
)
def test_file_system_without_room_is_found(tmp_path, script, reason):
    command = ["unshare", "--mount", "--propagation=private", "bash", "-ec", f'{script}; "$@"', "-"]
    environment = {
        "PATH": "/usr/sbin:/usr/bin:/sbin:/bin",
        "PYTHONPATH": str(Path(mailha.__file__).parents[1]),
        "image": str(tmp_path / "image"),
    }
    output = subprocess.check_output([*command, sys.executable, "-c", TEST], env=environment)
    assert json.loads(output) == ({"/mnt": reason} if reason else {})
