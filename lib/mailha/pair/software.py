# SPDX-License-Identifier: GPL-2.0-or-later
"""Tell the administrator how to install a missing package."""

from __future__ import annotations

from mailha.pair.node import Node

PACKAGES = {
    "zypper": {
        "pacemaker-cli-utils": "pacemaker-cli",
        "openssh-client": "openssh-clients",
        "iputils-ping": "iputils",
    },
    "dnf": {
        "pacemaker-cli-utils": "pacemaker-cli",
        "openssh-client": "openssh-clients",
        "iproute2": "iproute",
        "crmsh": "pcs",
        "drbd-utils": "drbd9x-utils",
        "iputils-ping": "iputils",
    },
}
"""For each package manager, the packages whose names differ from those on Debian."""


def install_hint(host: Node, *packages: str) -> str:
    """Return the remedy for missing packages.

    packages: their names on Debian.
    """
    tool = next((name for name in ("apt", *PACKAGES) if host.has_program(name)), "apt")
    names = [PACKAGES.get(tool, {}).get(name, name) for name in packages]
    return f"on {host.name}: {tool} install {' '.join(names)}"
