# SPDX-License-Identifier: GPL-2.0-or-later
"""Stand-ins for the way from a finished pair back to one machine."""

from __future__ import annotations

import re
import shlex

from fake_pair import disks
from fake_pair.registry import on, program, run_unchanged

from mailha.services.contents import SINGLE_UNIT
from mailha.tasks.setup.steps import single

run_unchanged("undo.restore_cluster_files")
run_unchanged(
    "dissolve.recorded_units",
    "dissolve.guarded_units",
    "dissolve.mounted_below",
    "dissolve.closed_ports",
    "single.write_drop_ins",
    "units.enable",
    "undo.restore_cluster_files",
)


@program("systemctl", "add-wants", "--quiet", "--no-reload", "multi-user.target")
def start_at_boot(machine, command):
    return machine.execute("systemctl", "enable", command.arguments[-1])


@on("start", SINGLE_UNIT)
def run_site_script(machine):
    """Mount the disks and add the addresses that the script names."""
    start = machine.read(single.SCRIPT).partition("\nstart)\n")[2].partition("    ;;")[0]
    for words in map(shlex.split, re.findall(r"(?m)^    ((?:disk|address) .*)", start)):
        if words[0] == "disk":
            device, place = words[1:3]
            assert not disks.mount_points(machine.other, device), "both nodes mount the disk"
            assert not machine.drbd.is_up, "DRBD still holds the disk"
            machine.mount(place, source=device)
        elif words[0] == "address":
            machine.sockets.addresses.add(words[1].partition("/")[0])


@program("systemd-analyze", "verify")
def find_no_ordering_cycle(machine, command):
    return ""
