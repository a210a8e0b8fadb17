# SPDX-License-Identifier: GPL-2.0-or-later
"""What /sys, lsblk and multipathd show in each state of a LUN with a logical volume on it.

tests/lab/test_kernels_san_states.py produces the states on a real SAN, and compares the records
with it. Do not edit them by hand. The file has the format of tests/drbd_records.py.
"""

from __future__ import annotations

import re
import shlex
from pathlib import Path

import drbd_records

from mailha.check.disk_access import SHOW_MAPS, SHOW_PATHS
from mailha.steps.luns import COLUMNS

FILE = Path(__file__).parent / "unit/data/san/iscsi.txt"

HEAD = "# SPDX-License-Identifier: GPL-2.0-or-later\n# See tests/san_records.py.\n"

MAP, VOLUME = "/dev/mapper/mail", "/dev/san/mail"

FILES = (
    "grep -s '' $(realpath /sys/block/{sd,dm-}*/{dev,size,ro,dm/{name,uuid,suspended}} "
    "/sys/block/sd*/device/{state,wwid} 2>/dev/null) || :"
)
LINKS = (
    "find /sys/{block,class/block,dev/block} /sys/devices/virtual/block/dm-*/slaves /dev/mapper "
    "/dev/san /sys/devices/platform/host*/session*/target*/*/block/*/device -maxdepth 1 "
    "-type l ! -lname '*ubd*' ! -lname '*loop*' -printf '%p %l\\n' 2>/dev/null | sort"
)
PATHS, MAPS = shlex.join(SHOW_PATHS), shlex.join(SHOW_MAPS)
DISKS = shlex.join(["lsblk", "--json", "--paths", *COLUMNS])
LAYERS = f"lsblk --inverse {VOLUME} --json --bytes --paths --output NAME,TYPE,SIZE"

COMMANDS = (FILES, LINKS, PATHS, MAPS, DISKS, LAYERS)


def output(state: str, command: str) -> str:
    """Return what a command has printed."""
    return drbd_records.records(FILE)[state, "bob", command].stdout


def write_tree(root: Path, state: str) -> None:
    """Create the files and links of /sys and /dev below a directory, in place of earlier ones."""
    for link in list(root.glob("sys/devices/virtual/block/*/slaves/*")):
        link.unlink()
    for line in output(state, FILES).splitlines():
        path, text = re.fullmatch(r"(.*/[a-z]+):(.*)", line).groups()
        file = root / path[1:]
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(f"{text}\n")
    for line in output(state, LINKS).splitlines():
        path, target = line.split()
        link = root / path[1:]
        link.parent.mkdir(parents=True, exist_ok=True)
        link.unlink(missing_ok=True)
        link.symlink_to(target)
