# SPDX-License-Identifier: GPL-2.0-or-later
"""The steps of an update other than apt: pause config-sync, take the standby out, and reboot."""

from __future__ import annotations

import contextlib
from typing import Collection

from mailha.cluster import mirrors, quorum
from mailha.cluster.cib import all_resources
from mailha.cluster.update_labels import PAUSE_REASON, standby_attribute_id
from mailha.common import errors
from mailha.findings import catalog
from mailha.node import drbd
from mailha.node.machine import Machine
from mailha.pair.cluster import Cluster
from mailha.pair.node import CommandFailed, Node, NodeUnreachable, local
from mailha.pair.waiting import wait_until
from mailha.site.hardware import kernel_modules
from mailha.site.model.mail_service import MailService
from mailha.steps import transitions
from mailha.steps.roles import QUERY_TIMEOUT, ClusterStep, SetService
from mailha.steps.step import Step
from mailha.steps.switchover import CONFIG_SYNC
from mailha.sync.settings import SyncPlaces
from mailha.tasks import arguments, roles, unit
from mailha.tasks.update.upgrades import REBOOT_FLAG

BOOT_TIMEOUT = 1200.0
"""Guarantee: a node has this many seconds to reboot, and as long again to join the cluster."""

READY_TIMEOUT = 900.0
"""How long a returning standby may take to become ready, including the DRBD resync, in seconds."""

DIFFERENCES = (CONFIG_SYNC, catalog.VERSION_DIFFERS.name, catalog.FILE_DIFFERS.name, roles.TOO_OLD)
"""The findings that are normal while the nodes have different packages."""


def unit_arguments(ignored: Collection[str]) -> list[str]:
    """Return the arguments of `mailha` for the unit."""
    return ["update", *arguments.ignore_options(ignored)]


def is_sync_paused(node: Node, resource: str) -> bool:
    """Return True if an update has paused config-sync on a node."""
    return PAUSE_REASON in (node.read(pause_file(resource)) or "")


def pause_file(resource: str) -> str:
    """Return the file that is written when config-sync is paused."""
    return f"{SyncPlaces(resource).state_directory}/paused"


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
            return self.node.exists(pause_file(self._resource))
        return not is_sync_paused(self.node, self._resource)

    def apply(self) -> None:
        """Pause or resume config-sync."""
        if self._paused:
            self.node.run(["mailha", "sync", "pause", "--reason", PAUSE_REASON, self._resource])
        else:
            self.node.run(["mailha", "sync", "resume", self._resource])


class TakeOut(SetService):
    """Take the standby out of service, so that the site never starts on a half-updated node."""

    def __init__(self, machine: Machine, service: MailService, name: str) -> None:
        super().__init__(machine, name, in_service=False)
        self._service = service
        self.leaves_spare_node = False

    def apply(self) -> None:
        """Set the attribute, and wait for Pacemaker. Raises errors.Failed after a failover."""
        _require_mail_elsewhere(self._cluster, self._service, self.name)
        self._require_other_copy()
        self._cluster.set_standby(self.name, standby_attribute_id(self.name))
        transitions.wait_for_node(self.node, self.name)

    def _require_other_copy(self) -> None:
        """An active node whose disk has died serves the mail from the standby's disk."""
        resources = all_resources(self._cluster.configuration())
        if not any(resource.agent == mirrors.AGENT for resource in resources):
            return
        for name, mirror in drbd.status(self._machine, QUERY_TIMEOUT).items():
            on_primary = mirror.own if mirror.is_primary else mirror.peer
            if set(on_primary) - {drbd.UP_TO_DATE}:
                raise errors.Failed(
                    f"{self.name} must stay in service, because it has the only good copy of DRBD",
                    remedy=f"see 'drbdadm status {name}' and 'mailha status'",
                )


def _require_mail_elsewhere(cluster: Cluster, service: MailService, name: str) -> None:
    if service.node(cluster.status()) in (None, name):
        raise errors.Failed(
            f"{name} must stay in service, because the other node is no longer active",
            remedy="'mailha why' shows the cause",
        )


def require_spare_vote(node: Node) -> None:
    """Raise errors.Failed if the cluster would lose quorum when one node leaves."""
    # The exit code depends on the quorum. Without Corosync there are no votes, so none is spare.
    votes = quorum.parse_votes(node.attempt(["corosync-quorumtool", "-s"]).stdout)
    if votes.total <= votes.needed:
        raise errors.Failed(
            "rebooting a node would lose quorum and stop the mail server",
            remedy="'corosync-quorumtool -s' shows the votes",
        )


class RequireModules(Step):
    """Stop the update before a reboot from which a node would return without DRBD or sbd."""

    title = "check the modules of the next kernel"

    def done(self) -> bool:
        """Return False: the step changes nothing, and can be repeated."""
        return False

    def apply(self) -> None:
        """Raise errors.Failed with the first problem."""
        try:
            problems = self.node.call(kernel_modules.boot_problems)
        except CommandFailed as error:
            problems = {
                f"its modules cannot be checked ({error.reason})": "correct that, or add "
                f"--ignore {catalog.MODULE_MISSING.name}"
            }
        for problem, remedy in problems.items():
            raise errors.Failed(
                f"{self.node.name} was not rebooted: {problem} [{catalog.MODULE_MISSING.name}]",
                remedy=remedy,
            )


class Reboot(Step):
    """Reboot the other node, and wait until it rejoins.

    name: its name in the cluster.
    """

    title = "reboot"

    def __init__(self, machine: Machine, service: MailService, node: Node, name: str) -> None:
        super().__init__(node)
        self._cluster = Cluster(local(machine))
        self._service = service
        self._name = name

    def done(self) -> bool:
        """Return True if no reboot is required."""
        return not self.node.exists(REBOOT_FLAG)

    def _boot_id(self) -> str:
        """Return an id of the current boot, or "" while the node does not respond."""
        try:
            kernel = self.node.run(["cat", "/proc/sys/kernel/random/boot_id"])
            # In a container, only systemd starts again.
            systemd = self.node.run(["systemctl", "show", "--property=UserspaceTimestampMonotonic"])
        except (NodeUnreachable, CommandFailed):
            return ""
        return f"{kernel} {systemd}"

    def apply(self) -> None:
        """Reboot the node.

        Raises errors.Failed if this node cannot serve alone, or if the other node is not back
        within BOOT_TIMEOUT seconds.
        """
        node = self.node
        _require_mail_elsewhere(self._cluster, self._service, self._name)
        require_spare_vote(self._cluster.node)  # only this node's votes count afterwards
        before = self._boot_id()
        with contextlib.suppress(NodeUnreachable):
            node.run(["systemctl", "reboot"])
        if not wait_until(BOOT_TIMEOUT, lambda: self._boot_id() not in ("", before)):
            raise errors.Failed(
                f"{node.name} is not back {BOOT_TIMEOUT / 60:.0f} minutes after its reboot",
                remedy="check its console",
            )
        # In some clusters Pacemaker is not enabled, and the administrator starts it after a boot.
        node.attempt(["systemctl", "start", "--no-block", "corosync", "pacemaker"])
        if not wait_until(BOOT_TIMEOUT, lambda: self._name in self._cluster.status().online):
            raise errors.Failed(
                f"{node.name} has booted, but has not joined the cluster",
                remedy="see 'journalctl -b -u corosync -u pacemaker' there",
            )


class WaitForStandby(ClusterStep):
    """Wait until the standby could take over."""

    def __init__(self, machine: Machine, name: str, ignored: Collection[str]) -> None:
        super().__init__(machine)
        self.title = f"wait until {name} can take over"
        self._name = name
        self._ignored = [*ignored, *DIFFERENCES]

    def done(self) -> bool:
        """Return False: apply() does the check."""
        return False

    def apply(self) -> None:
        """Wait. Raises errors.Failed with the remaining finding if time runs out."""
        machine = self._machine
        deadline = machine.clock.monotonic() + READY_TIMEOUT
        while True:
            transitions.wait_for_node(self.node, self._name)
            try:
                objection = self._objection()
            except errors.Failed as error:  # Pacemaker may not answer while a node joins
                objection = error
            if objection is None:
                return
            if machine.clock.monotonic() > deadline:
                raise errors.Failed(
                    f"{self._name} cannot take over: {objection.reason}", remedy=objection.remedy
                )
            machine.clock.sleep(10)

    def _objection(self) -> errors.Failed | None:
        view = roles.read_view(self._machine)
        if objection := roles.objection(self._machine, view, self._name, self._ignored):
            return objection
        # Also wait for the constraint that keeps DRBD from promoting the standby. After the resync,
        # it may remain until the next monitor operation of the fencing-guard resource.
        for resource in all_resources(view.situation.cib):
            name = resource.value("drbd_resource")
            if resource.agent == mirrors.AGENT and mirrors.node_with_newest_data(
                view.situation.cib, name
            ):
                return errors.Failed(
                    f"the constraint {mirrors.constraint(name)} blocks its copy",
                    remedy=f"see 'drbdadm status {name}'",
                )
        return None


class HandOverUpdate(ClusterStep):
    """Hand the task over to the other node, because a node cannot watch its own reboot."""

    def __init__(self, machine: Machine, other: Node, ignored: Collection[str]) -> None:
        super().__init__(machine)
        self.title = f"reboot; the update continues on {other.name}"
        self._other = other
        self._ignored = ignored

    def done(self) -> bool:
        """Return True if no reboot is required."""
        return not self.node.exists(REBOOT_FLAG)

    def apply(self) -> None:
        """Start the unit on the other node. Raises unit.HandedOver or errors.Failed."""
        unit.hand_over(
            self._machine, self._other, unit_arguments(self._ignored), f"{self.node.name} reboots"
        )
