# SPDX-License-Identifier: GPL-2.0-or-later
"""Relay the mail of the standby's local programs through the floating address."""

from __future__ import annotations

import contextlib
from typing import Sequence

from mailha.flow import smtp
from mailha.flow.clients import SMTP_PORT, SmtpClient, reply_of
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.node import Node
from mailha.products import programs
from mailha.products.programs import Program
from mailha.site.inventory import missing_settings
from mailha.site.model.model import Pair
from mailha.steps import units
from mailha.steps.step import Step


class RelayLocalMail(Step):
    """Relay mail from a node's local programs while the node is the standby.

    keeps_files: True if the administrator may have changed the relay's configuration.
    """

    title = "relay mail from the node's local programs through the floating address"

    def __init__(
        self, node: Node, pair: Pair, rows: Sequence[Program], *, keeps_files: bool = False
    ) -> None:
        super().__init__(node)
        self._pair = pair
        self._keeps_files = keeps_files
        self._rows = [row for row in rows if row.standby]

    def done(self) -> bool:
        """Return True if the site has no MTA that can relay, or the relay is ready."""
        for unit, file in (row.relay for row in self._rows):
            is_enabled = units.is_enabled(self.node, unit)
            if not is_enabled or not self.node.exists(file):
                return False
        return True

    def apply(self) -> None:
        """Configure and enable the null client."""
        for row in self._rows:
            unit, file = row.relay
            if self._keeps_files and self.node.exists(file):
                self.node.run(["systemctl", "enable", "--quiet", "--now", "--no-block", unit])
            else:
                script = programs.STANDBY_VARIABLES + row.standby
                self.node.script(
                    script, self._pair.site.ip, missing_settings.origin(self._pair.active)
                )


class SetRelayOrigin(Step):
    """In a running pair, copy the active node's myorigin setting to the standby's Postfix.

    Earlier releases did not set it on the standby, and the administrator may have changed it on the
    active node since setup.
    """

    title = "send root's mail from the standby to the address that the active node uses"

    def __init__(self, node: Node, active: Node) -> None:
        super().__init__(node)
        self._active = active

    def done(self) -> bool:
        """Return True if the node has no relay for local mail, or the relay has this myorigin."""
        return missing_settings.has_relay_origin(self.node, self._active)

    def apply(self) -> None:
        """Change the relay's settings. The relay runs only while its node is the standby."""
        self.node.script(programs.CHANGE_RELAY_ORIGIN, missing_settings.origin(self._active))


def root_address(standby: Node) -> str:
    """Return the address that the standby's relay gives to root; "" if there is no relay."""
    if standby.exists(programs.STANDBY_POSTFIX_FILE):
        return "root@" + standby.run(
            ["postconf", "-c", programs.STANDBY_POSTFIX, "-xh", "myorigin"]
        )
    if standby.exists(programs.STANDBY_EXIM):
        return standby.run(["exim", "-be", "root@$qualify_domain"])
    return ""


@remote
def offer(machine: Machine, server: str, address: str) -> str:
    """Offer a message from and to an address, as the relay does. Return the refusal, or ""."""
    with contextlib.closing(SmtpClient(None, smtp.TIMEOUT)) as client:
        try:
            client.begin(server, SMTP_PORT)
            reply = client.send_envelope(address, address)
        except OSError as error:
            return reply_of(error)
    return "" if reply.startswith("2") else reply
