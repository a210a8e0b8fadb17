# SPDX-License-Identifier: GPL-2.0-or-later
"""Ask Pacemaker on either node, and change its configuration."""

from __future__ import annotations

from xml.etree import ElementTree

from mailha.cluster import cib, pacemaker
from mailha.cluster.cib import Cib
from mailha.cluster.pacemaker import Status
from mailha.pair.node import CommandFailed, Node

TIMEOUT = 120.0

NO_SUCH_OBJECT = 105
"""Pacemaker's exit code for an unknown resource, attribute or element."""

MODIFY = ("cibadmin", "--modify", "--allow-create", "--scope", "configuration", "--xml-pipe")


class Cluster:
    """The cluster, as one node sees it. Each method can raise errors.Failed."""

    def __init__(self, node: Node) -> None:
        self.node = node

    def is_running(self) -> bool:
        """Return True if Pacemaker answers on the node."""
        return self.node.succeeds(["cibadmin", "--query", "--local", "--scope", "nodes"])

    def has_joined(self) -> bool:
        """Return True if Pacemaker answers and lists a node, which takes a while after a boot."""
        return "uname" in self.node.attempt(["cibadmin", "--query", "--scope", "nodes"]).stdout

    def own_name(self) -> str:
        """Return the name that the node has in the cluster."""
        return self.node.run(pacemaker.OWN_NAME)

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
        return _parse_status(self.node.run(pacemaker.MONITOR, timeout=TIMEOUT))

    def nodes_in_service(self) -> set[str]:
        """Return the online nodes that may run resources; none while no cluster is running."""
        # crm_mon may hang while Pacemaker starts.
        result = self.node.attempt(["timeout", "10", *pacemaker.MONITOR])
        if result.code != 0:
            return set()
        status = _parse_status(result.stdout)
        return set(status.online).intersection(status.watched).difference(status.standby)

    def locate(self, resource: str) -> str:
        """Return the node that is running a resource, or "" unless exactly one node is."""
        command = ["crm_resource", "--quiet", "--resource", resource, "--locate"]
        places = self.node.run(command, accept=(0, NO_SUCH_OBJECT)).split()
        return places[0] if len(places) == 1 else ""

    def modify(self, patch: str) -> None:
        """Merge XML into the configuration."""
        self.node.run(MODIFY, stdin=patch, timeout=TIMEOUT)

    def add_constraint(self, element: str) -> None:
        """Add a constraint, or change the one with its id."""
        self.modify(f"<configuration><constraints>{element}</constraints></configuration>")

    def replace_constraint(self, element: str) -> None:
        """Like add_constraint(), but what the element lacks is removed from the present one."""
        self.add_constraint(element)
        command = ["cibadmin", "--replace", "--scope", "constraints", "--xml-pipe"]
        self.node.run(command, stdin=element, timeout=TIMEOUT)

    def modify_resource(self, patch: str) -> None:
        """Merge XML into an existing resource, which may be in a group."""
        command = ["cibadmin", "--modify", "--xml-pipe", "--scope", "resources"]
        self.node.run(command, stdin=patch, timeout=TIMEOUT)

    def draft(self, patch: str, path: str) -> str:
        """Save a copy of the CIB on the node, merge XML into that copy, and return the result."""
        document = self.node.run(["cibadmin", "--query"], timeout=TIMEOUT)
        self.node.write(path, document, 0o600)
        self.node.run(["env", f"CIB_file={path}", *MODIFY], stdin=patch, timeout=TIMEOUT)
        return self.node.run(["cat", path])

    def delete(self, tag: str, identifier: str) -> None:
        """Delete an element of the configuration, if it exists."""
        element = ElementTree.tostring(ElementTree.Element(tag, id=identifier), encoding="unicode")
        self.node.run(["cibadmin", "--delete", "--xml-text", element], timeout=TIMEOUT)

    def set_option(self, name: str, value: str | None) -> None:
        """Set a cluster option. None deletes it."""
        change = ["--delete"] if value is None else ["--update", value]
        self.node.run(["crm_attribute", "--quiet", "--name", name, *change], timeout=TIMEOUT)

    def set_standby(self, name: str, attribute_id: str = "") -> None:
        """Take a node out of service.

        attribute_id: an id for the attribute, which shows later who has set it.
        """
        command = _standby_command(name)
        if attribute_id:
            self.node.run([*command, "--delete"])  # an existing attribute would keep its id
            command += ["--id", attribute_id]
        self.node.run([*command, "--update", "on"])

    def clear_standby(self, name: str) -> None:
        """Put a node back in service."""
        self.node.run([*_standby_command(name), "--delete"])
        # This may fail for an absent node, which has no transient attributes anyway.
        self.node.attempt([*_standby_command(name), "--lifetime", "reboot", "--delete"])

    def set_transient_attribute(self, node: str, name: str, value: str) -> None:
        """Set an attribute that a node keeps until it leaves the cluster."""
        command = [pacemaker.ATTRIBUTES, "--node", node, "--name", name, "--update", value]
        self.node.run(command, timeout=TIMEOUT)

    def raise_epoch(self) -> None:
        """Give this node's CIB precedence over that of a node that joins later."""
        self.node.run(["cibadmin", "--modify", "--xml-text", '<cib admin_epoch="admin_epoch++"/>'])

    def resource(self, name: str, *options: str) -> str:
        """Run crm_resource for a resource, and return its output."""
        return self.node.run(
            ["crm_resource", "--quiet", "--resource", name, *options], timeout=TIMEOUT
        )


def _standby_command(name: str) -> list[str]:
    return ["crm_attribute", "--quiet", "--node", name, "--name", "standby"]


def _parse_status(document: str) -> Status:
    try:
        return Status(ElementTree.fromstring(document.encode("utf-8", "replace")))
    except ElementTree.ParseError as error:
        raise CommandFailed(f"crm_mon did not print valid XML: {error}") from None
