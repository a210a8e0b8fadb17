# SPDX-License-Identifier: GPL-2.0-or-later
"""The first line of a benchmark: what a table of its figures must state."""

from __future__ import annotations

import contextlib
import os
import re
import subprocess
from pathlib import Path

from twonode import image, package


def describe(root: Path) -> str:
    """Return mailha's release, the software below a root directory, and this machine."""
    return f"{_mailha()}; {_software(root)}; {_hardware()}"


def describe_lab(suite: str) -> str:
    """Return the same for the nodes of a lab. This builds their image if there is none."""
    return describe(image.ensure(suite))


def _mailha() -> str:
    """Return the release, and the commit if this is a clone."""
    text = f"mailha {package.version()}"
    # Root reads the checkout of another user.
    git = ["git", "-c", "safe.directory=*", "-C", str(package.CHECKOUT)]
    with contextlib.suppress(OSError, subprocess.CalledProcessError):
        text += f" ({_output(*git, 'describe', '--always', '--dirty')})"
    return text


def _software(root: Path) -> str:
    """Return the distribution, and the version of Pacemaker if dpkg has installed it."""
    name = re.search(r'PRETTY_NAME="(.*)"', (root / "etc/os-release").read_text())
    text = name.group(1) if name else "Linux of unknown kind"
    query = ["dpkg-query", f"--admindir={root}/var/lib/dpkg", "--showformat=${Version}", "--show"]
    with contextlib.suppress(OSError, subprocess.CalledProcessError):
        text += f", Pacemaker {_output(*query, 'pacemaker')}"
    return text


def _hardware() -> str:
    cpu = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    model = cpu.group(1) if cpu else "CPU of unknown kind"
    return f"{os.cpu_count()} × {model}, Linux {os.uname().release}"


def _output(*argv: str) -> str:
    return subprocess.check_output(argv, stderr=subprocess.DEVNULL, text=True).strip()
