# SPDX-License-Identifier: GPL-2.0-or-later
"""Turn watchdog fencing on or off: the checks, and the order of the steps.

When the nodes lose contact, a tie-breaker decides which one resets itself: either a witness (a
third machine that runs corosync-qnetd) or an sbd disk.

The order keeps every intermediate state safe:
- Pacemaker relies on the watchdogs only if both have been tested and sbd holds them open.
- sbd runs without a disk only while the pair has a witness.
- A node is stopped only while it is the standby. This requires one switchover.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Callable, Sequence

from mailha.check.cluster import is_on
from mailha.cluster import devices, quorum
from mailha.cluster.witness import require_spare_vote
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.cluster import Cluster
from mailha.pair.node import Node
from mailha.site.model.model import WITNESS, Pair, Site
from mailha.site.render import render_fencing
from mailha.steps import corosync, disk, watchdog, witness
from mailha.steps.step import Step
from mailha.steps.switchover import switchover_steps
from mailha.steps.watchdog_config import NONE, WatchdogConfig, installation_steps, read_config
from mailha.tasks import roles
from mailha.tasks.setup.steps import sbd, vote


def require_compatible_sbd(nodes: Sequence[Node], kind: str) -> None:
    """Raise errors.Failed if sbd was not configured by setup, or uses a different tie-breaker."""
    for node in nodes:
        configured_kind = read_config(node).kind
        if not watchdog.settings(node) and watchdog.is_running(node):
            raise errors.Failed(
                f"{node.name} runs an sbd that setup has not configured",
                remedy="disable it, and reboot that node while it is the standby",
            )
        if NONE not in (configured_kind, kind) and configured_kind != kind:
            raise errors.Failed(
                f"{node.name} already has a watchdog with a {configured_kind}",
                remedy=f"turn that off first ('watchdog: {NONE}')",
            )


def require_possible(machine: Machine, pair: Pair, kind: str) -> None:
    """Raise errors.Failed unless a running pair can get this kind of watchdog now."""
    running = Cluster(pair.active).configuration()
    corosync.require_both(pair.nodes)
    require_compatible_sbd(pair.nodes, kind)
    for node in pair.nodes:
        votes = quorum.parse_partial(node.run(["cat", corosync.FILE]))
        if not witness.address(node) and (votes.device_votes or not votes.two_node):
            raise errors.Failed(
                f"{node.name} has quorum settings that setup has not configured",
                remedy=f"setup needs 'two_node: 1' in {corosync.FILE}, and no quorum device",
            )
    if is_on(running, "maintenance-mode") or Cluster(pair.active).status().unmanaged:
        raise errors.Failed(
            "some resources are unmanaged, so Pacemaker would not move them",
            remedy="'mailha check' shows how to fix that",
        )
    if (
        kind == NONE
        and pair.site.watchdog
        and not all(render_fencing.power_devices(running, node) for node in running.members())
    ):
        raise errors.Failed(
            "the watchdog is the only fencing method for these nodes",
            remedy="add a fencing device for each node first, or remove the "
            "cluster with 'mailha setup --undo'",
        )
    if kind != NONE and not pair.site.watchdog:
        if devices.uses_watchdog(running) or any(
            not level.get("target") or level.get("index") == render_fencing.LAST_RESORT
            for level in running.section("fencing-topology")
        ):
            raise errors.Failed(
                "setup cannot add the watchdog to this fencing topology",
                remedy="give each level a target node, and leave level "
                f"{render_fencing.LAST_RESORT} free",
            )
        if all(read_config(node).kind == NONE for node in pair.nodes):
            view = roles.read_view(machine)
            if error := roles.objection(machine, view, roles.default_target(view), ()):
                raise error


def validate_disk(site: Site, nodes: Sequence[Node], device: str) -> str:
    """Return the problem with an sbd disk, "" if there is none.

    Raises errors.Failed if the disk is in use.
    """
    if not re.fullmatch(r"/dev/[\w./:+@-]+", device):
        return "that is not a device"
    if re.fullmatch(r"/dev/(sd|vd|xvd|nvme|dm-)[a-z0-9]+", device):
        return "that name can change after a reboot; use one in /dev/disk/by-id or /dev/mapper"
    mail_devices = [volume.device for volume in site.volumes]
    for node in nodes:
        if _device_numbers(node, [device]) & _device_numbers(node, mail_devices):
            return "that is the mail disk, or a part of it; sbd needs a separate disk"
        if len(_lsblk(node, "--output", "NAME", device)) > 1:
            return f"{node.name} has partitions or volumes on that disk"
    disk.require_free(nodes, device)
    return ""


def _device_numbers(node: Node, names: Sequence[str]) -> set[str]:
    """Return the major:minor numbers of these devices, and of all devices below them."""
    numbers = set()
    for name in names:
        # A logical volume of the mail has no device on the standby.
        if found := node.run(["stat", "-L", "-c", "%t %T", name], accept=(0, 1)):
            major, minor = found.split()
            numbers.add(f"{int(major, 16)}:{int(minor, 16)}")
        numbers.update(_lsblk(node, "--inverse", "--output", "MAJ:MIN", name))
    return numbers - {"0:0"}


def _lsblk(node: Node, *arguments: str) -> list[str]:
    """Return the rows that lsblk prints. A device that sysfs does not show has none."""
    output = node.run(["lsblk", "--noheadings", "--list", *arguments], accept=(0, 1, 32))
    return [line.strip() for line in output.splitlines()]


def with_watchdog(site: Site, planned: WatchdogConfig) -> Site:
    """Return the site with the planned watchdog."""
    return replace(
        site, watchdog="" if planned.kind == NONE else planned.kind, sbd_disk=planned.disk
    )


def _cluster_name(site: Site, node: Node) -> str:
    return next(name for name in site.nodes if name.partition(".")[0].lower() == node.name.lower())


def _change_steps(
    machine: Machine,
    site: Site,
    nodes: Sequence[Node],
    planned: WatchdogConfig,
    *,
    switchover: Callable[[], list[Step]] | None,
) -> list[Step]:
    """Return the steps that change the watchdog on both nodes, in the order given by `nodes`.

    switchover: returns the steps of a switchover to the first node; None in a new pair.
    """
    first, second = nodes

    def require_standby(node: Node) -> None:
        corosync.require_both(nodes)
        other = second if node is first else first
        if switchover and Cluster(other).locate(site.server[-1].name) != _cluster_name(site, other):
            raise errors.Failed(
                f"{other.name} is no longer the active node, so {node.name} was not stopped",
                remedy="run 'mailha setup' again",
            )

    def require_safe_reset(node: Node) -> None:
        require_standby(node)
        require_spare_vote(machine, f"the reset of {node.name}")

    def watchdog_test(node: Node) -> Step:
        is_original = not switchover and node.name == site.active
        return watchdog.VerifyWatchdog(
            node, require_safe_reset, site.contents if is_original else None
        )

    def with_waits(*steps: Step) -> list[Step]:
        """Return the steps, with a wait for the cluster after each one that is not done."""
        result = []
        for step in steps:
            result.append(step)
            if not step.done():
                result.append(sbd.WaitForBoth(nodes))
        return result

    def with_switchover(first_node_step: Step, *second_node_steps: Step) -> list[Step]:
        """Return the last step of the first node, a switchover, and the second node's steps."""
        if not switchover or all(step.done() for step in second_node_steps):
            return with_waits(first_node_step, *second_node_steps)
        return [
            first_node_step,
            sbd.WaitForBoth(nodes, site.mirror),
            *switchover(),
            *with_waits(*second_node_steps),
        ]

    if planned.kind == NONE:
        return [
            *with_switchover(*(sbd.StopSbd(node, require_standby) for node in nodes)),
            vote.RemoveVote(nodes),
            *map(watchdog.RemoveSbdSettings, nodes),
        ]
    result = installation_steps(first, planned) + installation_steps(second, planned)
    if planned.kind == WITNESS:
        result.append(vote.GetCertificate(machine, nodes, planned.witness, planned.authority))
    else:
        result.append(sbd.CreateSbdDisk(nodes, planned.disk))
    for node in nodes:
        result.append(watchdog.WriteSbdSettings(node, _cluster_name(site, node), planned.disk))
    result += [corosync.DelayBoot(node) for node in nodes]
    result += with_waits(watchdog_test(first))
    if planned.kind == WITNESS:
        result.append(vote.AddVote(nodes, planned.witness, site.volumes[0].place))
    return result + with_switchover(
        sbd.StartSbd(first, require_standby),
        watchdog_test(second),
        sbd.StartSbd(second, require_standby),
    )


def new_pair_steps(
    machine: Machine, site: Site, nodes: Sequence[Node], planned: WatchdogConfig
) -> list[Step]:
    """Return the steps for a cluster without resources.

    Pacemaker relies on the watchdogs only once the site has started; see render.new_pair().

    nodes: both machines, with this one first.
    """
    if planned.kind == NONE and not any(map(watchdog.settings, nodes)):
        return []
    return _change_steps(machine, site, nodes[::-1], planned, switchover=None)


def steps(machine: Machine, pair: Pair, planned: WatchdogConfig) -> list[Step]:
    """Return the steps for a running pair. They need at most one switchover, even if resumed."""
    site, nodes = pair.site, (pair.standby, pair.active)
    node_steps = _change_steps(
        machine,
        site,
        nodes,
        planned,
        switchover=lambda: switchover_steps(machine, roles.read_view(machine), site.standby, ()),
    )
    if planned.kind == NONE:
        return [sbd.DisableWatchdogFencing(pair.active), *node_steps]
    return [*node_steps, sbd.EnableWatchdogFencing(pair.nodes, with_watchdog(site, planned))]
