# SPDX-License-Identifier: GPL-2.0-or-later
"""Ask Pacemaker on either node, and change its configuration."""

from __future__ import annotations

from xml.etree import ElementTree

from mailha.cluster import cib, pacemaker
from mailha.cluster.cib import Cib
from mailha.cluster.pacemaker import Status
from mailha.pair.node import CommandFailed, Node

TIMEOUT = 120.0

MODIFY = ("cibadmin", "--modify", "--allow-create", "--scope", "configuration", "--xml-pipe")


class Cluster:
    """The cluster, as one node sees it. Each method can raise errors.Failed."""

    def __init__(self, node: Node) -> None:
        self.node = node

    def is_running(self) -> bool:
        """Return True if Pacemaker answers on the node."""
        return self.node.succeeds(["cibadmin", "--query", "--local", "--scope", "nodes"])

    def configuration(self) -> Cib:
        """Return the configuration section of the CIB."""
        try:
            document = self.node.run(["cibadmin", "--query", "--local", "--scope", "configuration"])
        except CommandFailed as error:
            raise CommandFailed(
                f"Pacemaker does not answer {error.reason}",
                remedy="if it is not running there: systemctl start corosync pacemaker",
            ) from None
        return cib.parse(document.encode())

    def status(self) -> Status:
        """Return what crm_mon shows."""
        return Status(ElementTree.fromstring(self.node.run(pacemaker.MONITOR, timeout=TIMEOUT)))

    def modify(self, patch: str) -> None:
        """Merge XML into the configuration."""
        self.node.run(MODIFY, stdin=patch, timeout=TIMEOUT)

    def delete(self, tag: str, identifier: str) -> None:
        """Delete an element of the configuration, if it exists."""
        element = ElementTree.tostring(ElementTree.Element(tag, id=identifier), encoding="unicode")
        self.node.run(["cibadmin", "--delete", "--xml-text", element], timeout=TIMEOUT)

    def set_option(self, name: str, value: str | None) -> None:
        """Set a cluster option. None deletes it."""
        change = ["--delete"] if value is None else ["--update", value]
        self.node.run(["crm_attribute", "--quiet", "--name", name, *change], timeout=TIMEOUT)

    def resource(self, name: str, *options: str) -> str:
        """Run crm_resource for a resource, and return its output."""
        return self.node.run(
            ["crm_resource", "--quiet", "--resource", name, *options], timeout=TIMEOUT
        )
