# SPDX-License-Identifier: GPL-2.0-or-later
"""Switch off IPaddr2's check of the link in a running pair; see mailha.check.link_check.

Pacemaker restarts a resource whose parameters differ from those in its history, and all that
depends on it. So the resources are unmanaged until a probe has replaced that history. The
maintenance mode would outlive an interrupted run, and prevent a failover. A rule expires.
"""

from __future__ import annotations

from mailha.check.link_check import HOLD, exposed_addresses, is_pending
from mailha.cluster.cib import Cib, all_resources
from mailha.common import errors
from mailha.pair.cluster import Cluster
from mailha.site.addresses.addresses import LINK_CHECK, is_address
from mailha.site.render.patch import Patch
from mailha.steps import cluster, transitions
from mailha.steps.step import Step

_UNMANAGED = {"maintenance": "true", "is-managed": "false"}
"""Each is enough. crmsh leaves the opposite of one in a resource that it has managed again."""


def add_change(patch: Patch, running: Cib, expiry: str) -> None:
    """Add the parameters, and unmanage all resources until a time (ISO 8601)."""
    for address in exposed_addresses(running):
        patch.set_parameters(running, address.identifier, {LINK_CHECK: "false"})
    hold = patch.add("rsc_defaults", "meta_attributes", HOLD, score="INFINITY")
    rule = patch.add(hold, "rule", f"{HOLD}-rule", score="INFINITY")
    patch.add(rule, "date_expression", f"{HOLD}-date", operation="lt", end=expiry)
    for name, value in _UNMANAGED.items():
        patch.add(hold, "nvpair", f"{HOLD}-{name}", name=name, value=value)


class IgnoreCarrier(Step):
    """Set the parameter of each floating address, also if its agent does not know it yet."""

    title = "keep the floating addresses up during a restart of the switch; nothing restarts"
    interruptible = False

    def done(self) -> bool:
        """Return True if each address has the parameter, and the resources are managed."""
        return not is_pending(Cluster(self.node).configuration())

    def apply(self) -> str:
        """Change the parameters. If that would disturb the mail, warn, so that a task continues."""
        pacemaker = Cluster(self.node)
        try:
            patch = Patch(old=cluster.is_old_pacemaker(self.node))
            expiry = self.node.run(["date", "-u", "-d", "5 minutes", "+%FT%TZ"])
            add_change(patch, pacemaker.configuration(), expiry)
            cluster.require_harmless(self.node, patch)
        except errors.Failed as error:
            return f"warning: cannot set {LINK_CHECK}=false: {error}"
        pacemaker.modify(str(patch))
        # An interrupted run may have changed any of them.
        addresses = filter(is_address, all_resources(pacemaker.configuration()))
        names = [address.identifier for address in addresses]
        for name in names:
            pacemaker.resource(name, "--refresh", "--force")  # without --force, its whole group
        transitions.wait_for(self.node, names)
        pacemaker.delete("meta_attributes", HOLD)
        transitions.wait_for(self.node, names)
        return ""
