# SPDX-License-Identifier: GPL-2.0-or-later
"""Let one node continue alone: its peer counts as off, and Corosync no longer waits for it."""

from __future__ import annotations

import shlex
from typing import Callable

from mailha.cluster import cib, mirrors, pacemaker
from mailha.common import errors
from mailha.node import drbd
from mailha.node.machine import Machine
from mailha.pair.node import CommandFailed
from mailha.pair.waiting import wait_until
from mailha.site.service import MailService
from mailha.steps import transitions
from mailha.steps.placement import MailPlacement
from mailha.steps.roles import QUERY_TIMEOUT, ClusterStep

FENCING_TIMEOUT = 60
"""Timeout for the fencing devices, in seconds."""


class FencePeer(ClusterStep):
    """Fence the other node.

    confirm: called if no device can power the node off. It raises errors.Failed unless the
        administrator has verified that the node is off.
    """

    def __init__(self, machine: Machine, peer: str, confirm: Callable[[], None]) -> None:
        super().__init__(machine)
        self.title = f"power off {peer}; if no device can, ask you to confirm that it is off"
        self._peer = peer
        self._confirm = confirm

    def done(self) -> bool:
        """Return True if Pacemaker knows that the node is off."""
        return (
            pacemaker.node_states(self._machine, QUERY_TIMEOUT).get(self._peer.lower())
            == pacemaker.OFF
            and self._peer not in self._status().lost
        )

    def apply(self) -> str:
        """Fence the node, or confirm that it is off."""
        peer, remark = shlex.quote(self._peer), f"{self._peer} is powered off."
        try:
            self.node.run(
                f"stonith_admin --fence {peer} --timeout {FENCING_TIMEOUT}",
                timeout=4 * FENCING_TIMEOUT,
            )
        except CommandFailed:
            self._confirm()
            self.node.run(f"stonith_admin --confirm {peer}")
            remark = f"{self._peer} is treated as off."
        if not wait_until(transitions.SIMULATION_TIMEOUT, self.done):
            raise errors.Failed(
                f"Pacemaker still treats {self._peer} as lost", remedy="run 'mailha takeover' again"
            )
        return remark


class RaiseEpoch(ClusterStep):
    """Give this node's CIB precedence, so that the other node's newer CIB cannot replace it."""

    title = "give this node's cluster configuration precedence when the other node returns"

    def done(self) -> bool:
        """Return False: a second increment does no harm."""
        return False

    def apply(self) -> None:
        """Increment admin_epoch."""
        self.node.run("cibadmin --modify --xml-text '<cib admin_epoch=\"admin_epoch++\"/>'")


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
        """Force a promotion. DRBD's fence-peer handler then bans the other node's promotion."""
        name, configuration = shlex.quote(self._resource), cib.read(self._machine, QUERY_TIMEOUT)
        if self._node_with_newest_data() not in ("", self._local_name):
            self.node.run(
                "cibadmin --delete --xml-text "
                + shlex.quote(f'<rsc_location id="{mirrors.constraint(self._resource)}"/>')
            )
        self.node.run(
            f"""modprobe drbd 2>/dev/null || :
drbdadm status {name} >/dev/null 2>&1 || drbdadm up {name}
drbdadm primary --force {name}
# Pacemaker may have mounted it meanwhile.
drbdadm secondary {name} || :
crm_resource --quiet --cleanup --resource {mirrors.clone_of(configuration, self._resource)}""",
            timeout=transitions.SERVING_TIMEOUT,
        )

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
        self.node.run("corosync-cmapctl -s quorum.cancel_wait_for_all u8 1")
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
