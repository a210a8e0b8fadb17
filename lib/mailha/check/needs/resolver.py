# SPDX-License-Identifier: GPL-2.0-or-later
"""Whether a node gets an answer from a name server.

Each machine keeps its own /etc/resolv.conf, and nothing on the standby misses a dead name server.
The rule is silent if the active node gets no answer either.
"""

from __future__ import annotations

import sys

from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.node.commands import ENVIRONMENT, ChildFailed
from mailha.node.machine import Machine

PORT = "53"

LOOKUP = """\
import socket
try:
    socket.getaddrinfo("mailha-probe.example.", None, socket.AF_INET)
except socket.gaierror as error:
    print("failed" if error.errno in (socket.EAI_AGAIN, socket.EAI_FAIL) else "")
"""
"""The name cannot exist, and that is an answer. getent would not tell it from a failure."""

OPTIONS = "timeout:2 attempts:2"

TIMEOUT = 15.0
"""In seconds. With OPTIONS, the C library gives up on three name servers after 12 s."""


def collect(machine: Machine) -> bool | None:
    """Return True if a name server answers, and None if that is unknown."""
    command = [sys.executable, "-I", "-S", "-c", LOOKUP]
    environment = {**ENVIRONMENT, "RES_OPTIONS": OPTIONS}
    try:
        result = machine.children.run(command, timeout=TIMEOUT, environment=environment)
    except ChildFailed:
        return None
    return not result.stdout.strip()


def finding(active: str, standby: str) -> Finding:
    """Return the finding that only the active node resolves names."""
    return Finding(
        catalog.NO_RESOLVER,
        WARNING,
        f"no name server answers {standby}, although DNS works on {active}",
        "After a failover, no mail can be sent, and incoming mail may be refused.",
        "correct /etc/resolv.conf, or start the local resolver; each node keeps its own",
        standby,
    )
