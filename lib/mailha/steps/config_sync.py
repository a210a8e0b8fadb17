# SPDX-License-Identifier: GPL-2.0-or-later
"""Pair the nodes for config-sync, and let it compare them."""

from __future__ import annotations

import re

from mailha.common import errors
from mailha.pair.keys import ssh_settings
from mailha.pair.node import Node
from mailha.pair.paths import KEY
from mailha.pair.ssh import key_options
from mailha.pair.waiting import wait_until
from mailha.peering import peers
from mailha.site.model.model import Pair
from mailha.steps import units
from mailha.steps.configuration import SCAN_TIMEOUT
from mailha.steps.step import Step

SENDER_TIMEOUT = 20.0
"""Seconds to wait for the config-sync sender to start, or to restart after a profile change."""


class PairNodes(Step):
    """Exchange the config-sync keys.

    node: this machine.
    """

    title = "exchange the config-sync keys with the other node"

    def __init__(self, node: Node, peer: Node) -> None:
        super().__init__(node)
        self._peer = peer

    def done(self) -> bool:
        """Return True if each node can reach the other one with its key."""
        return _reaches(self.node, self._peer) and _reaches(self._peer, self.node)

    def apply(self) -> None:
        """Pair the nodes, using setup's SSH login."""
        options = ("BatchMode=yes", *key_options(self._peer.address, [KEY]))
        # config-sync does not read ssh_config, where the login may have its address and port.
        address, port = _ssh_destination(self.node, self._peer.address)
        command = ["mailha", "sync", "pair", self._peer.name, "--address", address, "--port", port]
        command += ["--own-port", _sshd_port(self.node, port), "--login", self._peer.address]
        command += [f"--ssh-option={option}" for option in options]
        self.node.run(command)


def _reaches(node: Node, peer: Node) -> bool:
    if not node.exists(f"{peers.PEERS}/{peer.name}"):
        return False
    return node.succeeds(["mailha", "sync", "pair", peer.name, "--list"])


def _ssh_destination(node: Node, address: str) -> tuple[str, str]:
    """Return the host and the port to which ssh connects for an address."""
    settings = ssh_settings(node, address)
    return settings.get("hostname", address), settings.get("port", str(peers.SSH_PORT))


def _sshd_port(node: Node, preferred: str) -> str:
    """Return a port of a node's SSH server, for which systemd may listen."""
    if units.is_active(node, "ssh.socket"):
        output = node.run(["systemctl", "show", "--property=Listen", "ssh.socket"])
    else:
        output = node.attempt(["sshd", "-T"]).stdout  # fails without /run/sshd, or without OpenSSH
    ports: list[str] = re.findall(
        r"(?mi)^(?:listenaddress |Listen=)(?!127\.|\[::1])\S+:(\d+)\b", output
    )
    return ports[0] if ports and preferred not in ports else preferred


class PushConfiguration(Step):
    """Wait until config-sync reports that the nodes are in sync."""

    title = "compare the nodes with config-sync"

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.active)
        self._resource = pair.site.sync

    def done(self) -> bool:
        """Return False: the comparison always runs."""
        return False

    def apply(self) -> str | None:
        """Send the differences. The mail services are running, so a failure is only a warning."""
        push = ["mailha", "sync", "push", self._resource, "--timeout", f"{SCAN_TIMEOUT:.0f}"]
        failures: list[errors.Failed] = []

        def is_pushed() -> bool:
            try:
                self.node.run(push, timeout=SCAN_TIMEOUT + 30)
            except errors.Failed as error:
                failures.append(error)
                return False
            return True

        if wait_until(SENDER_TIMEOUT, is_pushed):
            return None
        return (
            f"warning: part of the configuration is missing on the standby: {failures[-1]}; "
            "'mailha sync status' shows more"
        )
