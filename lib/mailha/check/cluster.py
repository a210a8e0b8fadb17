# SPDX-License-Identifier: GPL-2.0-or-later
"""The input to all rules, and the state of Corosync's links."""

from __future__ import annotations

import functools
import re
from dataclasses import dataclass, field
from typing import Sequence
from xml.etree.ElementTree import Element

from mailha.check.fact_types import PowerReading, Reply
from mailha.check.node import Facts
from mailha.cluster import quorum, stonith
from mailha.cluster.cib import Cib, boolean, property_values
from mailha.cluster.devices import HiddenAddresses
from mailha.cluster.pacemaker import Status
from mailha.cluster.quorum import QuorumVotes
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products.catalog import mail_servers
from mailha.site.agents.monitor_pause import MonitorPause
from mailha.site.model import mail_service
from mailha.site.model.mail_service import MailService
from mailha.site.observe.routed import RoutedAddress
from mailha.site.records.replacement import Replacement

LINK_STATUS_COMMAND = ("/usr/sbin/corosync-cfgtool", "-s")
_LINK_STATES = {"localhost", "connected", "disconnected"}


@dataclass
class Situation:
    """The state of the cluster and its nodes, which is the input to all rules.

    here: the name of this node.
    facts: the facts of each node that could be queried, by name.
    answer_times: the time on this node's clock at which each other node reported its own time.
    unresponsive: the nodes that were expected to answer and did not.
    replies: what the nodes have of the files that another node uses.
    links: the output of corosync-cfgtool.
    corosync: the contents of corosync.conf.
    fencing: the verdict that the fencing-guard resource would give now on whether fencing works.
    arp_errors: why foreign_owners may be incomplete.
    foreign_owners: for each floating address on this node, the MAC address of any other machine
        that also answers for it.
    tested_devices: the contents of the file mailha.pair.paths.TESTED_DEVICES.
    power: the power states that the fencing devices report.
    ballot: the votes that Corosync counts now; None if the cluster has neither a witness (a
        quorum device) nor an sbd disk.
    routed: the addresses that a command moves.
    pause: the pause of the monitors on this node, by `mailha run`.
    replacement: an unfinished `mailha replace` on this node.
    hidden_addresses: the addresses of the fencing devices that are in `cibsecret`.
    """

    here: str
    cib: Cib
    status: Status
    facts: dict[str, Facts]
    answer_times: dict[str, float] = field(default_factory=dict)
    unresponsive: list[str] = field(default_factory=list)
    replies: Sequence[Reply] = ()
    links: str = ""
    corosync: str = ""
    fencing: stonith.FencingVerdict = field(default_factory=lambda: stonith.FencingVerdict([]))
    foreign_owners: dict[str, str] = field(default_factory=dict)
    arp_errors: list[str] = field(default_factory=list)
    tested_devices: str = ""
    power: Sequence[PowerReading] = ()
    ballot: QuorumVotes | None = None
    routed: Sequence[RoutedAddress] = ()
    pause: MonitorPause | None = None
    replacement: Replacement | None = None
    hidden_addresses: HiddenAddresses = field(default_factory=dict, repr=False)

    @functools.cached_property
    def service(self) -> MailService | None:
        """The mail service, or None if the cluster has none."""
        return mail_service.find(self.cib)

    @property
    def active_nodes(self) -> set[str]:
        """The nodes that are running a mail server. Each server may be on a different node."""
        nodes: set[str] = set()
        for server in mail_servers(self.cib):
            nodes.update(self.status.places.get(server.identifier, ()))
        return nodes

    @property
    def is_pair(self) -> bool:
        """True if the cluster has two nodes and a mail server, as tasks like a takeover require."""
        return self.service is not None and len(self.status.nodes) == 2

    @property
    def votes(self) -> quorum.Quorum:
        """The quorum settings in corosync.conf."""
        return quorum.parse_partial(self.corosync)


def empty_cib() -> Cib:
    """Return the configuration for a machine that is in no cluster."""
    return Cib(Element("configuration"))


def without_cluster(nodes: Sequence[Facts]) -> Situation:
    """Return the situation of machines that are in no cluster. nodes: this one first."""
    by_name = {facts.node: facts for facts in nodes}
    return Situation(nodes[0].node, empty_cib(), Status(Element("crm_mon")), by_name)


def is_on(cib: Cib, name: str) -> bool:
    """Return True if a cluster property is true, or if a rule could make it true."""
    return any(value and boolean(value) for value in property_values(cib, name))


def links(machine: Machine, timeout: float) -> str:
    """Return the link status that Corosync prints. Raises errors.Failed."""
    result = machine.children.run(LINK_STATUS_COMMAND, timeout=timeout, accept=(0, 1))
    output = result.stdout.decode("utf-8", "replace")
    states = set(re.findall(r"nodeid:?\s+\d+:?\s+(\w*)", output))
    if not re.search(r"(?m)^(LINK|RING) ID \d", output) or states - _LINK_STATES:
        raise errors.Failed(
            "cannot determine the state of Corosync's links", remedy="run 'corosync-cfgtool -s'"
        )
    return output


def broken_links(output: str) -> list[tuple[str, str]]:
    """Return the number and the problem of each broken link in the output of corosync-cfgtool.

    Corosync 3 lists the nodes of each link ("nodeid:  2:  disconnected"). Corosync 2 prints
    "FAULTY".
    """
    broken = []
    link = ""
    for line in output.splitlines():
        head = re.match(r"(?:LINK|RING) ID (\d+)", line)
        if head:
            link = head[1]
        state = re.match(r"\s*nodeid:?\s+(\d+):?\s+(disconnected)", line)
        if state:
            broken.append((link, f"node {state[1]} is {state[2]}"))
        elif "FAULTY" in line:
            broken.append((link, "it is marked as faulty"))
    return broken
