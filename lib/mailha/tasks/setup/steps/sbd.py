# SPDX-License-Identifier: GPL-2.0-or-later
"""Start and stop sbd in a running cluster, and make Pacemaker rely on the watchdogs.

No step stops anything on the active node. Each script that stops Pacemaker also starts it again,
and runs as a separate systemd unit. So a node gets its cluster back even if setup is interrupted.
"""

from __future__ import annotations

from typing import Sequence

from mailha.cluster import devices, fencing_time, mirrors, watchdog
from mailha.cluster.cib import Cib, all_resources, spellings
from mailha.common import errors
from mailha.pair.cluster import Cluster
from mailha.pair.node import Node
from mailha.pair.waiting import wait_until
from mailha.products.catalog import mail_servers
from mailha.site.model import model
from mailha.site.model.model import Site
from mailha.site.render import render_fencing
from mailha.site.render.patch import Patch
from mailha.steps import cluster, corosync, disk, drbd, transitions, units, witness
from mailha.steps.step import Step
from mailha.steps.watchdog import StopCheck, holders, is_running, settings

RESTART_UNIT = "mailha-restart-pacemaker"

READY_TIMEOUT = 900.0
"""Seconds to wait until a node that has joined can take over."""

START_SBD = """\
systemctl stop pacemaker
SYSTEMCTL_SKIP_SYSV=1 systemctl enable --quiet sbd; sync
systemctl start pacemaker && exit
SYSTEMCTL_SKIP_SYSV=1 systemctl disable --quiet sbd; sync
systemctl start pacemaker
exit 1
"""

# systemd would stop sbd only together with Corosync, whose vote the other node may need. So send
# SIGTERM to sbd directly, upon which it disarms the watchdog.
STOP_SBD = """\
systemctl stop pacemaker || exit
SYSTEMCTL_SKIP_SYSV=1 systemctl disable --quiet sbd; sync
systemctl kill --kill-who=main --signal=TERM sbd
for second in $(seq 60); do systemctl is-active --quiet sbd || break; sleep 1; done
systemctl start pacemaker
"""


class CreateSbdDisk(Step):
    """Erase the disk for sbd, and write its header."""

    def __init__(self, nodes: Sequence[Node], device: str) -> None:
        super().__init__(nodes[0])
        self.title = f"erase {device}, and write the sbd header"
        self._nodes = nodes
        self._device = device

    def done(self) -> bool:
        """Return True if a node's sbd settings, which the next step writes, name the disk."""
        return any(sbd and sbd.disks == (self._device,) for sbd in map(settings, self._nodes))

    def apply(self) -> None:
        """Write the header. Raises errors.Failed unless both nodes see the same disk."""
        disk.require_free(self._nodes, self._device)
        disk.erase(self.node, self._device)
        if not disk.is_same_disk(self._nodes, [self._device, self._device]):
            raise errors.Failed(
                f"{self._device} is not the same disk on both nodes",
                remedy="specify a disk that both nodes see, such as one in /dev/disk/by-id",
            )
        timeouts = ["-1", str(watchdog.TIMEOUT), "-4", str(watchdog.MESSAGE_WAIT)]
        self.node.run(["sbd", "-d", self._device, *timeouts, "create"])
        disk.allow_erasing(self.node, self._device)  # an interrupted run repeats this step


class _RestartPacemaker(Step):
    """Restart Pacemaker on the standby. Corosync keeps its vote meanwhile."""

    script = ""

    def __init__(self, node: Node, require_may_stop: StopCheck) -> None:
        super().__init__(node)
        self._require_may_stop = require_may_stop

    def apply(self) -> None:
        """Wait for the script of an earlier run, then run this one. Raises errors.Failed."""
        node = self.node
        wait_until(
            2 * corosync.STOP_TIMEOUT,
            lambda: not units.is_active(node, RESTART_UNIT),
        )
        if self.done():
            return
        self._require_may_stop(node)
        path = f"/run/{RESTART_UNIT}"
        node.write(path, self.script, 0o600)
        node.attempt(
            ["systemd-run", "--quiet", "--collect", "--wait", f"--unit={RESTART_UNIT}", "sh", path],
            timeout=2 * corosync.STOP_TIMEOUT,
        )
        if not self.done():
            raise errors.Failed(
                f"{node.name} cannot {self.title}",
                remedy=f"see 'journalctl -u sbd -u pacemaker -u {RESTART_UNIT}' there",
            )


def is_armed(node: Node) -> bool:
    """Return True if sbd holds the watchdog, and will do so again after a boot."""
    return node.exists(watchdog.LINK) and is_running(node) and holders(node) == ["sbd"]


class StartSbd(_RestartPacemaker):
    """Start sbd, which feeds the watchdog. Pacemaker does not rely on it yet."""

    title = "restart Pacemaker with sbd"
    script = START_SBD

    def done(self) -> bool:
        """Return True if sbd holds the watchdog."""
        return is_armed(self.node)


class StopSbd(_RestartPacemaker):
    """Stop sbd. Pacemaker must restart, or it would keep no-quorum-policy=suicide."""

    title = "restart Pacemaker without sbd"
    script = STOP_SBD

    def done(self) -> bool:
        """Return True if sbd is neither running nor enabled."""
        return not self.node.exists(watchdog.LINK) and not is_running(self.node)


class WaitForBoth(Step):
    """Wait until both nodes are in the cluster.

    mirror: the DRBD resource, or "".
    """

    def __init__(self, nodes: Sequence[Node], mirror: str = "") -> None:
        super().__init__(nodes[0])
        self.title = "wait until both nodes are online"
        if mirror:
            self.title += ", and have the same data"
        self._nodes = nodes
        self._mirror = mirror

    def done(self) -> bool:
        """Return False: Pacemaker may still be busy."""
        return False

    def _is_mirror_ready(self) -> bool:
        if any(map(drbd.why_behind, self._nodes)):
            return False
        return not cluster.has_element(self.node, mirrors.constraint(self._mirror))

    def apply(self) -> None:
        """Wait. Raises errors.Failed."""
        wait_until(READY_TIMEOUT, lambda: corosync.both_online(self._nodes))
        corosync.require_both(self._nodes)
        running = Cluster(self.node).configuration()
        transitions.wait_for(
            self.node,
            [server.identifier for server in mail_servers(running)],
            [resource.identifier for resource in all_resources(running)],
        )
        if self._mirror and not wait_until(READY_TIMEOUT, self._is_mirror_ready):
            raise errors.Failed(
                "the mirrored disk is not up to date",
                remedy="run 'mailha setup' again when 'mailha status' shows that "
                "it is synchronised",
            )


def require_armed(nodes: Sequence[Node], *, with_witness: bool) -> None:
    """Raise errors.Failed unless Pacemaker may rely on the watchdog of each node."""
    for node in nodes:
        is_ready = is_armed(node)
        if is_ready and with_witness:
            is_ready = wait_until(witness.VOTE_TIMEOUT, lambda: witness.has_vote(node))
        if not is_ready:
            raise errors.Failed(
                f"{node.name} has lost sbd or the witness's vote, so its watchdog cannot be used",
                remedy="run 'mailha setup' again",
            )


class EnableWatchdogFencing(Step):
    """Make Pacemaker treat a lost node as off after the watchdog timeout.

    site: the site with the new watchdog settings.
    """

    title = "enable watchdog fencing in Pacemaker, as the last resort"

    def __init__(self, nodes: Sequence[Node], site: Site) -> None:
        super().__init__(nodes[0])
        self._nodes = nodes
        self._site = site

    def done(self) -> bool:
        """Return True if the cluster has this kind of watchdog fencing."""
        return model.watchdog_of(Cluster(self.node).configuration())[0] == self._site.watchdog

    def simulate(self) -> Patch:
        """Return the patch. Raises errors.Failed if it would touch more than fencing devices."""
        running = Cluster(self.node).configuration()
        patch = render_fencing.with_watchdog(
            self._site, running, old=cluster.is_old_pacemaker(self.node)
        )
        cluster.require_harmless(self.node, patch, devices.devices(running))
        return patch

    def apply(self) -> None:
        """Apply the patch in one transaction."""
        require_armed(self._nodes, with_witness=self._site.watchdog == model.WITNESS)
        Cluster(self.node).modify(str(self.simulate()))
        cluster.wait_for_devices(self.node)


class DisableWatchdogFencing(Step):
    """Disable watchdog fencing in Pacemaker. This step comes before sbd stops on any node."""

    title = "disable watchdog fencing in Pacemaker; the fencing devices are kept"

    def done(self) -> bool:
        """Return True if the cluster has no watchdog."""
        return not model.watchdog_of(Cluster(self.node).configuration())[0]

    def apply(self) -> None:
        """Delete everything that EnableWatchdogFencing added, in one transaction."""
        self.node.run(
            removal_command(Cluster(self.node).configuration()),
            timeout=transitions.SIMULATION_TIMEOUT,
        )
        cluster.wait_for_devices(self.node)


def removal_command(running: Cib) -> list[str]:
    """Return the command that deletes all watchdog settings from the CIB."""
    paths = []
    for option in watchdog.PROPERTIES:
        paths += [f"//crm_config//nvpair[@name='{name}']" for name in spellings(option)]
    paths += [
        f"//fencing-level[@index='{render_fencing.LAST_RESORT}']",
        f"//fencing-level[starts-with(@id, '{render_fencing.FIRST_LEVEL}')]",
        f"//configuration//primitive[@type='{model.SBD}']",
    ]
    for level in running.section("fencing-topology"):
        if level.get("id", "").startswith(render_fencing.FIRST_LEVEL):
            device = level.get("devices", "")
            for name in (render_fencing.RETRIES, *fencing_time.TIMEOUTS):
                paths.append(f"//primitive[@id='{device}']//nvpair[@name='{name}']")
    return ["cibadmin", "--delete-all", "--force", "--xpath", " | ".join(paths)]
