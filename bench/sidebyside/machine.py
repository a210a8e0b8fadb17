# SPDX-License-Identifier: GPL-2.0-or-later
"""A description of this machine, printed with the figures."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

from twonode import image


def describe() -> str:
    """Return the processors and the kernel of this machine as one line."""
    cpu = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    return (f"{os.cpu_count()} × {cpu.group(1) if cpu else 'CPU of unknown kind'}, "
            f"Linux {os.uname().release}")


def describe_with_nodes(suite: str) -> str:
    """Return this machine, and the Debian release and Pacemaker of the lab's nodes, as one line."""
    root = image.ensure(suite)
    release = (root / "etc/debian_version").read_text().strip()
    pacemaker = subprocess.check_output(
        ["dpkg-query", f"--admindir={root}/var/lib/dpkg", "--showformat=${Version}", "--show",
         "pacemaker"], text=True)
    return f"{describe()}; Debian {release}, Pacemaker {pacemaker}"
