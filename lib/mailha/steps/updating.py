# SPDX-License-Identifier: GPL-2.0-or-later
"""The steps of an update around apt: config-sync, the standby's leave, and its reboot.

What an update has changed for a while carries its name. So a second call can tell it from the
administrator's own maintenance or pause, and needs no record.
"""

from __future__ import annotations

import contextlib
import re
import shlex

from mailha.cluster import pacemaker
from mailha.cluster.cib import Cib
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.site.node import SiteNode, Unreachable, in_time, local
from mailha.site.service import MailService
from mailha.status import remote
from mailha.steps import cluster
from mailha.steps.roles import QUESTION, ClusterStep, SetService
from mailha.steps.step import Step
from mailha.steps.upgrades import REBOOT_FLAG
from mailha.sync.settings import Places

REASON = "mailha update has not ended"

SYNC_MONITOR = 90.0

BOOT = 1200.0
"""Promise: a node has these seconds to reboot, and as many to join the cluster."""


def _mark(node: str) -> str:
    """Return the id of the attribute "standby" if an update has set it."""
    return f"mailha-update-{node}"


def is_taken_out(configuration: Cib, node: str) -> bool:
    """Return whether an update has taken a node out of service."""
    pair = configuration.by_id(_mark(node))
    return pair is not None and pair.get("value") == "on"


def is_sync_paused(node: SiteNode, resource: str) -> bool:
    """Return whether an update has paused config-sync on a node."""
    return node.test(f"grep -qsF '{REASON}' {shlex.quote(Places(resource).state_directory)}/paused")


class PauseSync(Step):
    """Keep config-sync from undoing what packages change on the standby, or end that pause.

    By itself it pauses only for the packages that setup has found, not for /etc/logrotate.conf.
    """

    def __init__(self, node: SiteNode, resource: str, *, paused: bool) -> None:
        super().__init__(node)
        self.title = "pause config-sync" if paused else "let config-sync go on"
        self._resource = resource
        self._paused = paused

    def done(self) -> bool:
        """Return whether it is so. A pause of the administrator is neither replaced nor ended."""
        if self._paused:
            return self.node.exists(f"{Places(self._resource).state_directory}/paused")
        return not is_sync_paused(self.node, self._resource)

    def apply(self) -> None:
        """Give the order."""
        name = shlex.quote(self._resource)
        self.node.run(f"mailha sync pause --reason '{REASON}' {name}" if self._paused else
                      f"mailha sync resume {name}")


class WaitForSync(ClusterStep):
    """Wait for config-sync's next monitor, so that the status no longer shows a past complaint."""

    title = "wait for the monitor of config-sync"

    def __init__(self, machine: Machine, resource: str) -> None:
        super().__init__(machine)
        self._resource = resource

    def done(self) -> bool:
        """Return whether Pacemaker shows config-sync without a complaint."""
        return not any(failure.resource == self._resource and failure.code in pacemaker.DEGRADED
                       for failure in self._status().failures)

    def apply(self) -> None:
        """Wait. If config-sync stays degraded, it has another reason, which the status shows."""
        in_time(SYNC_MONITOR, self.done)


class TakeOut(SetService):
    """Take the standby out of service, so that the mail never starts on half of an update."""

    def __init__(self, machine: Machine, service: MailService, name: str) -> None:
        super().__init__(machine, name, in_service=False)
        self._service = service

    def apply(self) -> None:
        """Set the attribute, and wait for Pacemaker. Raises errors.Failed after a failover."""
        _require_mail_elsewhere(self._machine, self._service, self._name)
        command = f"crm_attribute --quiet --node {shlex.quote(self._name)} --name standby"
        self.node.run(f"{command} --delete; {command} --id {shlex.quote(_mark(self._name))} "
                      "--update on")
        cluster.settle(self.node)


def _require_mail_elsewhere(machine: Machine, service: MailService, name: str) -> None:
    if service.node(pacemaker.status(machine, QUESTION)) in (None, name):
        raise errors.Failed(f"{name} must stay in service, because the mail no longer runs on the "
                            "other node", remedy="'mailha why' shows the cause")


def require_spare_vote(node: SiteNode) -> None:
    """Raise errors.Failed if the cluster would lose its quorum with one node."""
    votes = dict(re.findall(r"(?m)^(Total votes|Quorum): +(\d+)",
                            node.run("corosync-quorumtool -s || :")))
    if int(votes.get("Total votes", 0)) <= int(votes.get("Quorum", 0)):
        raise errors.Failed("the reboot of a node would take the quorum, and stop the mail",
                            remedy="'corosync-quorumtool -s' shows the votes")


class RequireMail(ClusterStep):
    """Stop the update unless mail flows."""

    title = "probe the mail"

    def done(self) -> bool:
        """Return False: only a probe shows it."""
        return False

    def apply(self) -> None:
        """Probe for up to two minutes. Raises errors.Failed."""
        if remote.when_mail_flows(self._machine).is_mail_down:
            raise errors.Failed("mail does not flow", remedy="'mailha status' has the cause")


class Reboot(Step):
    """Reboot the other node, and wait until it is back in the cluster. name: its name there."""

    title = "reboot"

    def __init__(self, machine: Machine, service: MailService, node: SiteNode, name: str) -> None:
        super().__init__(node)
        self._machine = machine
        self._service = service
        self._name = name

    def done(self) -> bool:
        """Return whether nothing asks for a reboot."""
        return not self.node.exists(REBOOT_FLAG)

    def _boot(self) -> str:
        """Return what differs after each boot, "" while the node does not answer."""
        try:
            return self.node.ask("cat /proc/sys/kernel/random/boot_id; "
                                 "systemctl show --property=UserspaceTimestampMonotonic")
        except Unreachable:
            return ""

    def apply(self) -> None:
        """Reboot it. Raises errors.Failed if this node could not serve alone, or after BOOT."""
        node = self.node
        _require_mail_elsewhere(self._machine, self._service, self._name)
        require_spare_vote(local(self._machine))        # only this node's votes count afterwards
        before = self._boot()
        with contextlib.suppress(Unreachable):
            node.run("systemctl reboot")
        if not in_time(BOOT, lambda: self._boot() not in ("", before)):
            raise errors.Failed(f"{node.name} is not back {BOOT / 60:.0f} minutes after its reboot",
                                remedy="look at its console")
        # In some clusters the administrator starts it after each boot.
        node.ask("systemctl start --no-block corosync pacemaker")
        if not in_time(BOOT, lambda: self._name in pacemaker.status(self._machine,
                                                                    QUESTION).online):
            raise errors.Failed(f"{node.name} has booted, but does not join the cluster",
                                remedy="see 'journalctl -b -u corosync -u pacemaker' there")
