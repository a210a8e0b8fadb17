# SPDX-License-Identifier: GPL-2.0-or-later
"""A pair switches fencing by the watchdog on or off: what is refused, and the order of the steps.

The order keeps every state in between safe:
- Pacemaker relies on the watchdogs only while both are tested, and sbd holds both.
- sbd without a disk runs only while the pair has a witness.
- A node is stopped only while the mail is on the other one, which needs one switchover.
"""

from __future__ import annotations

import re
import shlex
from dataclasses import dataclass, field, replace
from typing import Callable, Sequence

from mailha.check.cluster import is_on
from mailha.cluster import devices, quorum
from mailha.cluster.witness import require_spare_vote
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.operations import roles
from mailha.site import model, render
from mailha.site.model import DISK, WITNESS, Pair, Site
from mailha.site.node import SiteNode
from mailha.steps import corosync, disk, watchdog, witness
from mailha.steps.step import Step

NONE = "none"

KINDS = (NONE, WITNESS, DISK)


@dataclass
class Watchdog:
    """What a pair is to have.

    kind: one of KINDS. witness: its address. authority: its CA. disk: the one for sbd. softdog: the
    nodes for which the administrator has accepted the kernel's timer.
    """

    kind: str = NONE
    witness: str = ""
    authority: str = ""
    disk: str = ""
    softdog: list[str] = field(default_factory=list)


def present(node: SiteNode) -> Watchdog:
    """Return what setup has configured on a node, or has begun to."""
    settings, host = watchdog.settings(node), witness.address(node)
    if settings and settings.disks:
        return Watchdog(DISK, disk=settings.disks[0])
    return Watchdog(WITNESS, host) if settings or host else Watchdog()


def require_not_paused(site: Site, nodes: Sequence[SiteNode]) -> None:
    """Raise errors.Failed if only a watchdog would keep a virtual machine from a shared disk."""
    for node in nodes if not site.mirror and not site.fencing else ():
        if corosync.is_virtual(node):
            raise errors.Failed(
                f"{node.name} is a virtual machine on a shared disk. Its watchdog stands still "
                "while it is paused, and it destroys mail when it resumes",
                remedy="let the hypervisor fence it, with the watchdog behind that; or use DRBD")


def require_own(nodes: Sequence[SiteNode], kind: str) -> None:
    """Raise errors.Failed for an sbd that setup has not made, or for another kind."""
    for node in nodes:
        own = present(node).kind
        if not watchdog.settings(node) and watchdog.is_running(node):
            raise errors.Failed(f"{node.name} runs an sbd that setup has not configured",
                                remedy="disable it, and reboot that node as the standby")
        if NONE not in (own, kind) and own != kind:
            raise errors.Failed(f"{node.name} has the watchdog with a {own}",
                                remedy=f"switch that off first ('watchdog: {NONE}')")


def require_possible(machine: Machine, pair: Pair, kind: str) -> None:
    """Raise errors.Failed unless a running pair can get this kind of watchdog now."""
    running = model.configuration(pair.active)
    corosync.require_both(pair.nodes)
    require_own(pair.nodes, kind)
    for node in pair.nodes:
        votes = quorum.parse_partial(node.run(f"cat {corosync.FILE}"))
        if not witness.address(node) and (votes.device_votes or not votes.two_node):
            raise errors.Failed(f"{node.name} has a quorum that setup has not configured",
                                remedy=f"setup needs 'two_node: 1' in {corosync.FILE}, and no "
                                       "quorum device")
    if is_on(running, "maintenance-mode") \
            or 'managed="false"' in pair.active.run("crm_mon -1r --output-as=xml"):
        raise errors.Failed("Pacemaker does not manage all resources, and would not move them",
                            remedy="'mailha check' says how to end that")
    if kind == NONE and pair.site.watchdog and not all(
            render.power_devices(running, node) for node in running.members()):
        raise errors.Failed("the watchdog is all that fences these nodes", remedy="add a fencing "
                            "device for each node first; 'mailha setup --undo' ends the pair")
    if kind != NONE and not pair.site.watchdog:
        if devices.uses_watchdog(running) or any(
                not level.get("target") or level.get("index") == render.LAST_RESORT
                for level in running.section("fencing-topology")):
            raise errors.Failed("setup cannot add the watchdog to this fencing topology",
                                remedy="let each level name its node, and leave level "
                                       f"{render.LAST_RESORT} free")
        if all(present(node).kind == NONE for node in pair.nodes):
            view = roles.look(machine)
            roles.require_ready(machine, view, roles.usual_target(view), ())


def disk_trouble(site: Site, nodes: Sequence[SiteNode], device: str) -> str:
    """Return why a disk cannot be that of sbd, "" if it can. Raises errors.Failed if it is in use.
    """
    if not re.fullmatch(r"/dev/[\w./:+@-]+", device):
        return "that is no device"
    if re.fullmatch(r"/dev/(sd|vd|xvd|nvme|dm-)[a-z0-9]+", device):
        return "that name can change at a boot; use one in /dev/disk/by-id or /dev/mapper"
    for node in nodes:
        if _below(node, [device]) & _below(node, [volume.device for volume in site.volumes]):
            return "that is the disk of the mail, or a part of it; sbd needs a disk of its own"
        if len(node.ask(f"lsblk --noheadings --list --output NAME {device}").splitlines()) > 1:
            return f"{node.name} has partitions or volumes on that disk"
    disk.require_free(nodes, device)
    return ""


def _below(node: SiteNode, names: Sequence[str]) -> set[str]:
    """Return the numbers of some devices, and of all devices below them."""
    return set(node.ask("\n".join(
        f"printf '%d:%d\\n' $(stat -L -c '0x%t 0x%T' {name}); lsblk --noheadings --list --inverse "
        f"--output MAJ:MIN {name} || :" for name in map(shlex.quote, names))).split()) - {"0:0"}


def with_watchdog(site: Site, planned: Watchdog) -> Site:
    """Return the site as it is going to be."""
    return replace(site, watchdog="" if planned.kind == NONE else planned.kind,
                   sbd_disk=planned.disk)


def _cluster_name(site: Site, node: SiteNode) -> str:
    return next(name for name in site.nodes if name.partition(".")[0].lower() == node.name.lower())


def _install(node: SiteNode, planned: Watchdog) -> list[Step]:
    return [watchdog.InstallSbd(node, ["sbd", *[witness.UNIT] * (planned.kind == WITNESS)]),
            *[watchdog.LoadSoftdog(node)] * (node.name in planned.softdog)]


def _switch(machine: Machine, site: Site, nodes: Sequence[SiteNode], planned: Watchdog, *,
            switchover: Callable[[], list[Step]] | None) -> list[Step]:
    """Return the steps on the nodes, in the order of nodes.

    switchover: returns the steps that move the mail to the first node; None in a new pair.
    """
    first, second = nodes

    def require_idle(node: SiteNode) -> None:
        corosync.require_both(nodes)
        other = second if node is first else first
        if switchover and model.locate(other, site.server[-1].name) != _cluster_name(site, other):
            raise errors.Failed(f"the mail no longer runs on {other.name}, so {node.name} is not "
                                "stopped", remedy="call 'mailha setup' again")

    def require_spare(node: SiteNode) -> None:
        require_idle(node)
        require_spare_vote(machine, f"the reset of {node.name}")

    def trial(node: SiteNode) -> Step:
        is_original = not switchover and node.name == site.active
        return watchdog.TryWatchdog(node, require_spare, site.contents if is_original else None)

    def waited(*steps: Step) -> list[Step]:
        """Return the steps, and a wait for the cluster behind each open one."""
        return [part for step in steps
                for part in [step, *[watchdog.WaitForBoth(nodes)] * (not step.done())]]

    def in_turn(last: Step, *later: Step) -> list[Step]:
        """Return the last step of the first node, and those of the second one."""
        if not switchover or all(step.done() for step in later):
            return waited(last, *later)
        return [last, watchdog.WaitForBoth(nodes, site.mirror), *switchover(), *waited(*later)]

    if planned.kind == NONE:
        return [*in_turn(*(watchdog.StopSbd(node, require_idle) for node in nodes)),
                witness.RemoveVote(nodes), *map(watchdog.RemoveSettings, nodes)]
    has_witness = planned.kind == WITNESS
    return [
        *_install(first, planned), *_install(second, planned),
        witness.GetCertificate(machine, nodes, planned.witness, planned.authority) if has_witness
        else watchdog.CreateDisk(nodes, planned.disk),
        *(watchdog.WriteSettings(node, _cluster_name(site, node), planned.disk) for node in nodes),
        *map(corosync.DelayBoot, nodes), *waited(trial(first)),
        *[witness.AddVote(nodes, planned.witness, site.volumes[0].place)] * has_witness,
        *in_turn(watchdog.StartSbd(first, require_idle), trial(second),
                 watchdog.StartSbd(second, require_idle))]


def new_pair_steps(machine: Machine, site: Site, nodes: Sequence[SiteNode], planned: Watchdog
                   ) -> list[Step]:
    """Return the steps for a cluster without resources. nodes: this machine first.

    Pacemaker relies on the watchdogs only from the start of the site: see render.new_pair().
    """
    if planned.kind == NONE and not any(map(watchdog.settings, nodes)):
        return []
    return _switch(machine, site, nodes[::-1], planned, switchover=None)


def steps(machine: Machine, pair: Pair, planned: Watchdog) -> list[Step]:
    """Return the steps for a running pair. The mail moves once at most, also after a resumption."""
    site, nodes = pair.site, (pair.standby, pair.active)
    on_nodes = _switch(machine, site, nodes, planned, switchover=lambda: roles.switchover(
        machine, roles.look(machine), site.standby, ()))
    if planned.kind == NONE:
        return [watchdog.ForgetWatchdog(pair.active), *on_nodes]
    return [*on_nodes, watchdog.RelyOnWatchdog(pair.nodes, with_watchdog(site, planned))]


def replacement_steps(pair: Pair, softdog: bool) -> tuple[list[Step], list[Step]]:
    """Return the steps for a new machine: those before it gets corosync.conf, and those after."""
    planned, new = present(pair.active), pair.standby
    if planned.kind == NONE:
        return [], []
    planned.softdog = [new.name] * softdog
    return ([*_install(new, planned), watchdog.WriteSettings(new, pair.site.standby, planned.disk),
             watchdog.TryWatchdog(new, lambda node: None)],
            [watchdog.EnableSbd(new),
             *[witness.JoinWitness(new, pair.active)] * (planned.kind == WITNESS)])


def require_same_disk(pair: Pair, device: str) -> None:
    """Raise errors.Failed unless a new machine sees the disk of sbd. It only reads."""
    own, other = (node.ask(f"dd if={shlex.quote(device)} bs=4096 count=1 iflag=direct status=none "
                           "| head -c 512 | sha256sum") for node in pair.nodes)
    if own != other:
        raise errors.Failed(f"{device} on {pair.standby.name} is not the disk of sbd",
                            remedy=f"give that disk the name that it has on {pair.active.name}")
