# SPDX-License-Identifier: GPL-2.0-or-later
"""The steps of an update other than apt: pause config-sync, take the standby out, and reboot."""

from __future__ import annotations

import contextlib
import shlex

from mailha.cluster import pacemaker, quorum
from mailha.cluster.update_labels import PAUSE_REASON, standby_attribute_id
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.node import Node, NodeUnreachable, local
from mailha.pair.waiting import wait_until
from mailha.site.service import MailService
from mailha.steps import transitions
from mailha.steps.roles import QUERY_TIMEOUT, SetService
from mailha.steps.step import Step
from mailha.sync.settings import SyncPlaces
from mailha.tasks.update.upgrades import REBOOT_FLAG

BOOT_TIMEOUT = 1200.0
"""Guarantee: a node has this many seconds to reboot, and as long again to join the cluster."""


def is_sync_paused(node: Node, resource: str) -> bool:
    """Return True if an update has paused config-sync on a node."""
    return node.test(
        f"grep -qsF '{PAUSE_REASON}' {shlex.quote(SyncPlaces(resource).state_directory)}/paused"
    )


class PauseSync(Step):
    """Pause or resume config-sync, so that it does not undo package changes on the standby.

    config-sync pauses by itself only for the packages that setup has found. It would still undo
    the update of a file from another package, such as /etc/logrotate.conf.
    """

    def __init__(self, node: Node, resource: str, *, paused: bool) -> None:
        super().__init__(node)
        self.title = "pause config-sync" if paused else "resume config-sync"
        self._resource = resource
        self._paused = paused

    def done(self) -> bool:
        """Return True if config-sync is in that state. The administrator's pause is kept."""
        if self._paused:
            return self.node.exists(f"{SyncPlaces(self._resource).state_directory}/paused")
        return not is_sync_paused(self.node, self._resource)

    def apply(self) -> None:
        """Pause or resume config-sync."""
        name = shlex.quote(self._resource)
        self.node.run(
            f"mailha sync pause --reason '{PAUSE_REASON}' {name}"
            if self._paused
            else f"mailha sync resume {name}"
        )


class TakeOut(SetService):
    """Take the standby out of service, so that the site never starts on a half-updated node."""

    def __init__(self, machine: Machine, service: MailService, name: str) -> None:
        super().__init__(machine, name, in_service=False)
        self._service = service
        self.leaves_spare_node = False

    def apply(self) -> None:
        """Set the attribute, and wait for Pacemaker. Raises errors.Failed after a failover."""
        _require_mail_elsewhere(self._machine, self._service, self.name)
        command = f"crm_attribute --quiet --node {shlex.quote(self.name)} --name standby"
        self.node.run(
            f"{command} --delete; {command} "
            f"--id {shlex.quote(standby_attribute_id(self.name))} --update on"
        )
        transitions.wait_for_node(self.node, self.name)


def _require_mail_elsewhere(machine: Machine, service: MailService, name: str) -> None:
    if service.node(pacemaker.status(machine, QUERY_TIMEOUT)) in (None, name):
        raise errors.Failed(
            f"{name} must stay in service, because the other node is no longer active",
            remedy="'mailha why' shows the cause",
        )


def require_spare_vote(node: Node) -> None:
    """Raise errors.Failed if the cluster would lose quorum when one node leaves."""
    votes = quorum.parse_votes(node.run("corosync-quorumtool -s || :"))
    if votes.total <= votes.needed:
        raise errors.Failed(
            "rebooting a node would lose quorum and stop the mail server",
            remedy="'corosync-quorumtool -s' shows the votes",
        )


class Reboot(Step):
    """Reboot the other node, and wait until it rejoins.

    name: its name in the cluster.
    """

    title = "reboot"

    def __init__(self, machine: Machine, service: MailService, node: Node, name: str) -> None:
        super().__init__(node)
        self._machine = machine
        self._service = service
        self._name = name

    def done(self) -> bool:
        """Return True if no reboot is required."""
        return not self.node.exists(REBOOT_FLAG)

    def _boot_id(self) -> str:
        """Return an id of the current boot, or "" while the node does not respond."""
        try:
            return self.node.query(
                "cat /proc/sys/kernel/random/boot_id; "
                "systemctl show --property=UserspaceTimestampMonotonic"
            )
        except NodeUnreachable:
            return ""

    def apply(self) -> None:
        """Reboot the node.

        Raises errors.Failed if this node cannot serve alone, or if the other node is not back
        within BOOT_TIMEOUT seconds.
        """
        node = self.node
        _require_mail_elsewhere(self._machine, self._service, self._name)
        require_spare_vote(local(self._machine))  # only this node's votes count afterwards
        before = self._boot_id()
        with contextlib.suppress(NodeUnreachable):
            node.run("systemctl reboot")
        if not wait_until(BOOT_TIMEOUT, lambda: self._boot_id() not in ("", before)):
            raise errors.Failed(
                f"{node.name} is not back {BOOT_TIMEOUT / 60:.0f} minutes after its reboot",
                remedy="check its console",
            )
        # In some clusters Pacemaker is not enabled, and the administrator starts it after a boot.
        node.query("systemctl start --no-block corosync pacemaker")
        if not wait_until(
            BOOT_TIMEOUT,
            lambda: self._name in pacemaker.status(self._machine, QUERY_TIMEOUT).online,
        ):
            raise errors.Failed(
                f"{node.name} has booted, but has not joined the cluster",
                remedy="see 'journalctl -b -u corosync -u pacemaker' there",
            )
