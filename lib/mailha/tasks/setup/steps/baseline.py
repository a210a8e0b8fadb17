# SPDX-License-Identifier: GPL-2.0-or-later
"""Probe the single server before it is stopped. The rehearsal must show the same behaviour."""

from __future__ import annotations

import re
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Any, Sequence

from mailha.common import errors
from mailha.flow import delivery
from mailha.pair.node import Node
from mailha.products import programs
from mailha.site.docker import engine
from mailha.site.inventory import messages
from mailha.site.model.model import Pair
from mailha.site.observe import observation
from mailha.steps import configuration, docker, watch_timer
from mailha.steps.state import Uncommitted
from mailha.tasks.setup.steps import continuity, program_settings


@dataclass
class RehearsalResults:
    """The results that the steps of one rehearsal share.

    running: the units that run on the single server, and must run in the cluster.
    reached: the standard ports on which the standby can reach the single server.
    nodes: the fixed and floating addresses, which are not locked out.
    networks: the subnets of the containers, which are not locked out.
    servers: the other addresses to which the site may connect. They must not connect to the site.
    exempt: the scopes of the containers that are not locked out.
    queues: the patterns of the queue directories.
    recipients: addresses that the single server accepts; empty if no test message is to be sent.
    single: the banners and certificates of the single server.
    observed: the values to compare, by node.
    counts: each user's message count at the end of the last rehearsal.
    starts: when each rehearsal began.
    tests: the periods in which only a test message has arrived.
    """

    running: list[str] = field(default_factory=list)
    reached: list[int] = field(default_factory=list)
    nodes: list[str] = field(default_factory=list)
    networks: list[str] = field(default_factory=list)
    servers: list[str] = field(default_factory=list)
    exempt: list[str] = field(default_factory=list)
    queues: list[str] = field(default_factory=list)
    recipients: list[str] = field(default_factory=list)
    single: dict[str, str] = field(default_factory=dict)
    observed: dict[str, dict[str, Any]] = field(default_factory=dict)
    counts: dict[str, int] = field(default_factory=dict)
    starts: list[int] = field(default_factory=list)
    tests: list[tuple[int, int]] = field(default_factory=list)

    @property
    def has_exceptions(self) -> bool:
        """True if systemd lets a part of the site communicate with a third machine."""
        return bool(self.servers or self.exempt)


class Baseline(Uncommitted):
    """Record how the single server behaves, as the reference for the rehearsal.

    address: the address of the original node.
    network: that node's network mounts.
    """

    title = "probe the single server"

    def __init__(
        self, pair: Pair, findings: RehearsalResults, address: str, network: Sequence[str]
    ) -> None:
        super().__init__(pair.active, pair)
        self._findings = findings
        self._address = address
        self._network = network

    def apply(self) -> str | None:
        """Read the listeners again, and find the hosts that the rehearsal may connect to."""
        containers: dict[str, list[str]] = defaultdict(list)
        if engine.is_mail_server(self.site.contents):
            containers = self.node.call(docker.for_rehearsal, timeout=docker.TIMEOUT)
        self._findings.exempt = containers["resolvers"]
        self._findings.queues += containers["queues"]
        self._update_listeners()
        self._findings.running += continuity.running_units(self.node, self.site.contents)
        self._probe()
        servers = self.node.call(
            configuration.remote_servers,
            listed=self.site.contents.to_json(),
            timeout=configuration.SCAN_TIMEOUT,
        )
        servers = [
            address
            for address in (*servers, *containers["servers"])
            if not docker.is_container(address, containers["networks"])
        ]
        self._findings.nodes = [*self.site.ips, *program_settings.fixed_addresses(self.pair)]
        self._findings.networks = containers["networks"]
        used = {*servers, *_name_servers(self.pair.active), *_name_servers(self.pair.standby)}
        self._findings.servers = sorted(used.difference(self._findings.nodes))
        if servers or self._network:
            self._findings.recipients = []
        return "\n".join(self._remarks(servers)) or None

    def _update_listeners(self) -> None:
        # If the inventory was taken just after a boot, it may have missed a slow service's ports.
        listening = self.node.call(observation.listeners)
        updated = []
        for unit in self.site.contents.units:
            if unit.daemon and unit.name in listening:
                unit = unit._replace(listens=listening[unit.name])
            updated.append(unit)
        self.site.contents = self.site.contents._replace(units=updated)

    def _probe(self) -> None:
        site, listed, findings = self.site, self.site.contents, self._findings
        ports = sorted(observation.public_ports(listed).intersection(observation.STANDARD_PORTS))
        findings.reached = self.pair.standby.call(
            observation.reachable, address=self._address, ports=ports
        )
        findings.single = self.node.call(
            observation.banners,
            address=self._address,
            ports=ports,
            nodes=site.nodes,
            timeout=4 * observation.REPLY_TIMEOUT,
        )
        if engine.is_mail_server(listed):
            # The users are unknown, and the MTA would accept any address from Docker's proxy.
            findings.recipients = [watch_timer.read([self.node]).test_mailbox]
            return
        findings.recipients = self.node.call(
            delivery.recipients,
            server=listed.server,
            address=self._address,
            directories=list(listed.mounts),
            timeout=messages.COUNT_TIMEOUT,
        )

    def _remarks(self, servers: Sequence[str]) -> list[str]:
        findings, remarks = self._findings, []
        if servers or self._network:
            remarks.append(
                "No test message will be sent: it could leave traces on "
                f"{errors.join_names([*servers, *self._network])}, which cannot be "
                "discarded."
            )
        elif not findings.recipients:
            remarks.append(
                "No test message will be sent: port 25 accepts none of the users that were tried."
            )
        if not findings.single.get("the banner on port 25", "220").startswith("220"):
            remarks.append(
                "warning: port 25 sends no 220 banner, as with the PROXY protocol. Mail "
                "from the standby's local programs will wait: on both nodes, give the "
                f"relay in {programs.STANDBY_POSTFIX_FILE} or {programs.STANDBY_EXIM} "
                "another port."
            )
        return remarks


def _name_servers(node: Node) -> list[str]:
    """Return a node's name servers, except those on its loopback or with an interface's name."""
    addresses = []
    for path in ("/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"):
        addresses += re.findall(r"(?m)^[ \t]*nameserver[ \t]+(\S+)", node.read(path) or "")
    return [address for address in addresses if not re.search(r"%|^127\.|^::1$", address)]
