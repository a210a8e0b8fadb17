# SPDX-License-Identifier: GPL-2.0-or-later
"""A node goes on alone: the other one counts as off, and Corosync no longer waits for it."""

from __future__ import annotations

import shlex
from typing import Callable

from mailha.cluster import cib, mirrors, pacemaker
from mailha.common import errors
from mailha.node import drbd
from mailha.node.machine import Machine
from mailha.site.node import CommandFailed, in_time
from mailha.site.service import MailService
from mailha.steps import cluster
from mailha.steps.roles import QUESTION, ClusterStep

FENCING = 60
"""Seconds for the fencing devices."""


class FenceOther(ClusterStep):
    """Have the other node off. confirm: called if no device can switch it off.

    It raises errors.Failed unless the administrator has seen that the node is off.
    """

    def __init__(self, machine: Machine, other: str, confirm: Callable[[], None]) -> None:
        super().__init__(machine)
        self.title = f"switch {other} off; if no device can, ask you to confirm that it is off"
        self._other = other
        self._confirm = confirm

    def done(self) -> bool:
        """Return whether Pacemaker knows that the node is off."""
        return pacemaker.node_states(self._machine, QUESTION).get(self._other.lower()) \
            == pacemaker.OFF and self._other not in self._status().lost

    def apply(self) -> str:
        """Fence the node, or confirm that it is off."""
        other, remark = shlex.quote(self._other), f"{self._other} is switched off."
        try:
            self.node.run(f"stonith_admin --fence {other} --timeout {FENCING}",
                          timeout=4 * FENCING)
        except CommandFailed:
            self._confirm()
            self.node.run(f"stonith_admin --confirm {other}")
            remark = f"{self._other} counts as off."
        if not in_time(cluster.SIMULATION, self.done):
            raise errors.Failed(f"Pacemaker still treats {self._other} as lost",
                                remedy="call 'mailha takeover' again")
        return remark


class RaiseEpoch(ClusterStep):
    """Make this node's CIB the one that counts. The other node may have a newer one."""

    title = "let the cluster's configuration of this node win when the other one returns"

    def done(self) -> bool:
        """Return False: a second increment does no harm."""
        return False

    def apply(self) -> None:
        """Increment admin_epoch."""
        self.node.run("cibadmin --modify --xml-text '<cib admin_epoch=\"admin_epoch++\"/>'")


class UseOwnCopy(ClusterStep):
    """Declare this node's copy of a DRBD resource the current one."""

    def __init__(self, machine: Machine, resource: str, here: str) -> None:
        super().__init__(machine)
        self.title = f"make this node's copy of DRBD's '{resource}' the current one"
        self._resource = resource
        self._here = here

    def done(self) -> bool:
        """Return whether DRBD and the cluster would promote it."""
        mirror = drbd.status(self._machine, QUESTION).get(self._resource)
        return mirror is not None and mirror.is_up_to_date and self._newest() in ("", self._here)

    def apply(self) -> None:
        """Promote it once by force. The handler then keeps the other copy from being promoted."""
        name, configuration = shlex.quote(self._resource), cib.read(self._machine, QUESTION)
        if self._newest() not in ("", self._here):
            self.node.run("cibadmin --delete --xml-text " + shlex.quote(
                f'<rsc_location id="{mirrors.constraint(self._resource)}"/>'))
        self.node.run(f"""modprobe drbd 2>/dev/null || :
drbdadm status {name} >/dev/null 2>&1 || drbdadm up {name}
drbdadm primary --force {name}
# Pacemaker may have mounted it meanwhile.
drbdadm secondary {name} || :
crm_resource --quiet --cleanup --resource {mirrors.clone_of(configuration, self._resource)}""",
                      timeout=cluster.SERVING)

    def _newest(self) -> str:
        return mirrors.newest(cib.read(self._machine, QUESTION), self._resource)


class GoOnAlone(ClusterStep):
    """End Corosync's wait for the other node. After each boot it waits again."""

    title = "stop waiting for the other node"

    def done(self) -> bool:
        """Return whether this node has the quorum."""
        return self._status().quorate

    def apply(self) -> None:
        """Cancel wait_for_all."""
        self.node.run("corosync-cmapctl -s quorum.cancel_wait_for_all u8 1")
        if not in_time(QUESTION, self.done):
            raise errors.Failed("this node has no quorum alone", remedy="'corosync-quorumtool' "
                                "shows the votes; a pair needs 'two_node: 1' or a quorum device")


class WaitForMail(ClusterStep):
    """Wait until Pacemaker has started the mail."""

    title = "wait until the mail runs"

    def __init__(self, machine: Machine, service: MailService) -> None:
        super().__init__(machine)
        self._service = service

    def done(self) -> bool:
        """Return whether the mail server runs, and nothing of it is still starting."""
        status = self._status()
        return self._service.node(status) is not None and not self._service.is_changing(status)

    def apply(self) -> None:
        """Wait for Pacemaker. The status at the end says why the mail does not run."""
        cluster.settle(self.node)
