# SPDX-License-Identifier: GPL-2.0-or-later
"""Give the new machine the watchdog that the pair has."""

from __future__ import annotations

from mailha.cluster.watchdog import LINK
from mailha.common import errors
from mailha.pair.node import Node
from mailha.site.model.model import WITNESS, Pair
from mailha.steps import blocks, units, watchdog, witness
from mailha.steps.step import Step
from mailha.steps.watchdog_config import NONE, installation_steps, read_config
from mailha.steps.witness import UNIT


def require_same_disk(pair: Pair, device: str) -> None:
    """Raise errors.Failed unless a new machine sees the sbd disk. Changes nothing."""
    standby = pair.standby
    if not standby.exists(device) or _header(standby, device) != _header(pair.active, device):
        raise errors.Failed(
            f"{device} on {pair.standby.name} is not the sbd disk",
            remedy=f"give that disk the name that it has on {pair.active.name}",
        )


def _header(node: Node, device: str) -> bytes:
    """Return the first sector. The others change: they hold the messages for the nodes."""
    return bytes.fromhex(node.call(blocks.read_block, path=device))[:512]


def steps(pair: Pair, softdog: bool) -> tuple[list[Step], list[Step]]:
    """Return the steps for a new machine: those before it gets corosync.conf, and those after."""
    planned, new = read_config(pair.active), pair.standby
    if planned.kind == NONE:
        return [], []
    if softdog:
        planned.softdog = [new.name]
    before = [
        *installation_steps(new, planned),
        watchdog.WriteSbdSettings(new, pair.site.standby, planned.disk),
        watchdog.VerifyWatchdog(new, lambda node: None),
    ]
    after: list[Step] = [EnableSbd(new)]
    if planned.kind == WITNESS:
        after.append(JoinWitness(new, pair.active))
    return before, after


class EnableSbd(Step):
    """Enable sbd on a machine that has not joined the cluster yet."""

    title = "enable sbd"

    def done(self) -> bool:
        """Return True if sbd is enabled."""
        return self.node.exists(LINK)

    def apply(self) -> None:
        """Enable the unit."""
        self.node.run([*units.NATIVE_SYSTEMCTL, "enable", "--quiet", "sbd"])
        self.node.run(["sync"])


class JoinWitness(Step):
    """Copy the certificate to a new machine, and start corosync-qdevice with Corosync."""

    title = "copy the certificate for the witness"

    def __init__(self, node: Node, source: Node) -> None:
        super().__init__(node)
        self._source = source

    def done(self) -> bool:
        """Return True if corosync-qdevice starts with Corosync."""
        return self.node.exists(f"/etc/systemd/system/corosync.service.wants/{UNIT}.service")

    def apply(self) -> None:
        """Copy the certificate, and enable the unit."""
        witness.copy_certificate(self._source, self.node)
        witness.enable(self.node)
