# SPDX-License-Identifier: GPL-2.0-or-later
"""Base class for mail servers behind Postfix, with the queue on the shared disk."""

from __future__ import annotations

from typing import Set

from failover.product import NodeFile, Product
from twonode.lab import Lab

ADDRESS = "198.51.100.100"
SMTP_PORT, IMAP_PORT = 25, 143

QUEUE_LIMIT = 180.0
"""Seconds for Postfix to deliver the acknowledged messages to the mailboxes."""

POSTFIX = "postfix@-"

_STANDBY = "cyrus-shared-storage/nodes/standby"


class BehindPostfix(Product):
    """A mail server behind Debian's Postfix."""

    node_files = (
        NodeFile(f"{_STANDBY}-main.cf", "etc/mailha/postfix/main.cf", 0o644,
                 {"203.0.113.100": ADDRESS}),
        NodeFile(f"{_STANDBY}-master.cf", "etc/mailha/postfix/master.cf", 0o644))

    def resource_of(self, service: str) -> str:
        """Return the resource that runs a unit."""
        return "postfix" if service == POSTFIX else self.main

    def kill(self, lab: Lab, node: str, service: str) -> None:
        """Kill a service's main process with signal 9."""
        for process in self.processes(lab, node, service):
            lab.execute(node, ["kill", "-9", process], timeout=20)

    def processes(self, lab: Lab, node: str, service: str) -> Set[str]:
        """Return the main PID of a service. Postfix's unit has none, so read its PID file."""
        if service != POSTFIX:
            return super().processes(lab, node, service)
        return set(lab.execute(node, ["cat", "/var/spool/postfix/pid/master.pid"], timeout=20,
                               check=False).stdout.split())
