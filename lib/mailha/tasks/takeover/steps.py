# SPDX-License-Identifier: GPL-2.0-or-later
"""Let one node continue alone: its peer counts as off, and Corosync no longer waits for it."""

from __future__ import annotations

from typing import Callable

from mailha.cluster import cib, mirrors, pacemaker
from mailha.common import errors
from mailha.node import drbd
from mailha.node.machine import Machine
from mailha.pair.node import CommandFailed
from mailha.pair.waiting import wait_until
from mailha.site.model.mail_service import MailService
from mailha.steps.drbd import force_primary
from mailha.steps.placement import MailPlacement
from mailha.steps.roles import QUERY_TIMEOUT, ClusterStep
from mailha.steps.transitions import SERVING_TIMEOUT, SIMULATION_TIMEOUT

FENCING_TIMEOUT = 60
"""Timeout for the fencing devices, in seconds."""


class FencePeer(ClusterStep):
    """Fence the other node.

    confirm: called if no device has powered the node off. It raises errors.Failed unless the
        administrator has verified that the node is off.
    is_suspended: returns True if DRBD has suspended all writes until the node is off.
    """

    def __init__(
        self,
        machine: Machine,
        peer: str,
        confirm: Callable[[], None],
        is_suspended: Callable[[], bool],
    ) -> None:
        super().__init__(machine)
        self.title = f"power off {peer}; if no device can, ask you to confirm that it is off"
        self._peer = peer
        self._confirm = confirm
        self._is_suspended = is_suspended

    def done(self) -> bool:
        """Return True if Pacemaker knows that the node is off."""
        return (
            pacemaker.node_states(self._machine, QUERY_TIMEOUT).get(self._peer.lower())
            == pacemaker.OFF
            and self._peer not in self._status().lost
        )

    def apply(self) -> str:
        """Fence the node, or confirm that it is off."""
        # Pacemaker is trying the devices already. A second attempt would prolong the outage.
        is_waiting = self._is_suspended() and self._peer in self._status().lost
        if not is_waiting and self._power_off():
            remark = f"{self._peer} is powered off."
        else:
            self._confirm()
            self.node.run(["stonith_admin", "--confirm", self._peer])
            remark = f"{self._peer} is treated as off."
        if not wait_until(SIMULATION_TIMEOUT, self.done):
            raise errors.Failed(
                f"Pacemaker still treats {self._peer} as lost", remedy="run 'mailha takeover' again"
            )
        return remark

    def _power_off(self) -> bool:
        fence = ["stonith_admin", "--fence", self._peer, "--timeout", str(FENCING_TIMEOUT)]
        try:
            self.node.run(fence, timeout=4 * FENCING_TIMEOUT)
        except CommandFailed:
            return False
        return True


class RaiseEpoch(ClusterStep):
    """Give this node's CIB precedence, so that the other node's newer CIB cannot replace it."""

    title = "give this node's cluster configuration precedence when the other node returns"

    def done(self) -> bool:
        """Return False: a second increment does no harm."""
        return False

    def apply(self) -> None:
        """Increment admin_epoch."""
        self._cluster.raise_epoch()


class UseLocalCopy(ClusterStep):
    """Declare this node's copy of a DRBD resource the current one."""

    def __init__(self, machine: Machine, resource: str, local_name: str) -> None:
        super().__init__(machine)
        self.title = f"make this node's copy of the DRBD resource '{resource}' the current one"
        self._resource = resource
        self._local_name = local_name

    def done(self) -> bool:
        """Return True if DRBD and the cluster would promote this copy."""
        mirror = drbd.status(self._machine, QUERY_TIMEOUT).get(self._resource)
        return (
            mirror is not None
            and mirror.is_up_to_date
            and self._node_with_newest_data() in ("", self._local_name)
        )

    def apply(self) -> None:
        """Force a promotion. The monitor of fencing-guard then bans the other node's promotion."""
        node, name = self.node, self._resource
        clone = mirrors.clone_of(cib.read(self._machine, QUERY_TIMEOUT), name)
        if self._node_with_newest_data() not in ("", self._local_name):
            self._cluster.delete("rsc_location", mirrors.constraint(name))
        node.attempt(["modprobe", "drbd"])  # the driver may be built in
        if not node.succeeds(["drbdadm", "status", name]):
            node.run(["drbdadm", "up", name], timeout=SERVING_TIMEOUT)
        force_primary(node, name)
        # This fails if Pacemaker has mounted the disk meanwhile.
        node.attempt(["drbdadm", "secondary", name], timeout=SERVING_TIMEOUT)
        self._cluster.resource(clone, "--cleanup")

    def _node_with_newest_data(self) -> str:
        return mirrors.node_with_newest_data(cib.read(self._machine, QUERY_TIMEOUT), self._resource)


class ContinueAlone(ClusterStep):
    """End Corosync's wait for the other node. This lasts only until the next boot."""

    title = "stop waiting for the other node"

    def done(self) -> bool:
        """Return True if this node has quorum."""
        return self._status().quorate

    def apply(self) -> None:
        """Cancel wait_for_all."""
        self.node.run(["corosync-cmapctl", "-s", "quorum.cancel_wait_for_all", "u8", "1"])
        if not wait_until(QUERY_TIMEOUT, self.done):
            raise errors.Failed(
                "this node does not have quorum on its own",
                remedy="'corosync-quorumtool' shows the votes; a pair needs "
                "'two_node: 1' or a quorum device",
            )


class WaitForMail(ClusterStep):
    """Wait until Pacemaker has started the mail services."""

    title = "wait until the mail services are running"

    def __init__(self, machine: Machine, service: MailService) -> None:
        super().__init__(machine)
        self._service = service

    def done(self) -> bool:
        """Return True if the mail server is running and none of its resources is still starting."""
        status = self._status()
        return self._service.node(status) is not None and not self._service.is_changing(status)

    def apply(self) -> None:
        """Wait for Pacemaker. If the start fails, the final status shows why."""
        MailPlacement(self.node).wait()
