# SPDX-License-Identifier: GPL-2.0-or-later
"""BlueMind's own firewall, which moves with the mail. Only the active node has its rules."""

from __future__ import annotations

import re
from typing import Sequence

from mailha.node.firewall import Rules

_DROP = re.compile(r"(?m)^-A bmports -p tcp .*--dport (\d+)(?::(\d+))? -j DROP$")


def internal_ports(rules: Sequence[Rules]) -> set[int]:
    """Return the ports that bm-iptables closes. The nodes' own firewalls do not matter for them."""
    ports: set[int] = set()
    for part in rules:
        for first, last in _DROP.findall(part.text):
            ports.update(range(int(first), int(last or first) + 1))
    return ports
