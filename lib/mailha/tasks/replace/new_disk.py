# SPDX-License-Identifier: GPL-2.0-or-later
"""Replace a disk below DRBD on a node that is online: the checks and the steps.

The steps work on a Pair whose "standby" is the node with the new disk, and whose "active" node has
the good copy, wherever the mail runs. They need no record: a disk is done when DRBD has attached
it, and until then it holds nothing of value.
"""

from __future__ import annotations

from dataclasses import replace
from typing import NamedTuple, Sequence

from mailha.cluster import mirrors
from mailha.common import errors
from mailha.node.drbd import DISKLESS, UP_TO_DATE
from mailha.pair.cluster import Cluster
from mailha.pair.node import Node
from mailha.pair.paths import MARKER
from mailha.pair.waiting import wait_until
from mailha.site.hardware import disks
from mailha.site.model import model
from mailha.site.model.model import Pair, Site
from mailha.status.gather import View
from mailha.steps import disk, drbd
from mailha.steps.step import Step
from mailha.tasks.replace.steps import backing_sizes, erase_for_copy

MANUAL_REMEDY = "follow the runbook 'Replacing a disk' in /usr/share/doc/mailha/docs/runbooks.md"

START_TIMEOUT = 600.0
"""Seconds to wait until Pacemaker has started DRBD on the new disk."""


class NewDisk(NamedTuple):
    """A disk that DRBD does not use yet.

    volume: its number in the DRBD resource.
    answer: a device or a volume group.
    size: the bytes that it needs.
    """

    volume: int
    answer: str
    size: int

    @property
    def device(self) -> str:
        """The device, which may be a logical volume that does not exist yet."""
        return disk.device(self.answer)


def require_possible(view: View, here: Node, node: str) -> Site:
    """Return the site. Raises errors.Failed if a disk of this online node cannot be replaced."""
    site = model.read(here)
    if not site.mirror:
        raise errors.Failed(f"{node} is online, and this pair does not use DRBD")
    is_from_setup = site.mirror == drbd.NAME and (here.read(drbd.FILE) or "").startswith(MARKER)
    if not is_from_setup or set(site.backing) != set(site.nodes):
        raise errors.Failed(
            "nothing was changed, because setup has not created this DRBD resource",
            remedy=MANUAL_REMEDY,
        )
    if node in view.situation.status.standby:
        raise errors.Failed(
            f"{node} is out of service, so DRBD cannot run there",
            remedy=f"run 'mailha maintenance off {node}' first",
        )
    return site


def pair_for(site: Site, source: Node, target: Node) -> Pair:
    """Return the pair in which `source` fills the disks of `target`. Raises errors.Failed."""
    backing, source_name = {}, Cluster(source).own_name()
    for name in site.nodes:
        # After an interruption the two files may differ. Each node uses its own.
        node = source if name == source_name else target
        backing[name] = model.backing_disks(_resource(node), site.nodes)[name]
    pair = Pair(replace(site, active=source_name, backing=backing), source, target)
    require_good_source(pair)
    return pair


def _resource(node: Node) -> str:
    return node.run(["cat", drbd.FILE]) + "\n"


def require_good_source(pair: Pair) -> None:
    """Raise errors.Failed unless the other node has the newest data, and can send them."""
    source, target = pair.active.name, pair.standby.name
    good, empty = drbd.status(pair.active), drbd.status(pair.standby)
    if good is None or not good.is_up_to_date:
        states = [state for state in good.own if state != UP_TO_DATE] if good else ["stopped"]
        raise errors.Failed(
            f"nothing was changed: DRBD on {source} is {states[0]}, not UpToDate, so "
            f"{target} may have the only good copy",
            remedy="'mailha status' shows which disk has failed; if both have, restore a backup",
        )
    if empty is None:
        # After a reboot, DRBD cannot start without its disk, so it cannot connect either.
        can_send = good.is_primary and not good.stands_alone
    else:
        can_send = good.is_connected and empty.is_connected
    if not can_send:
        raise errors.Failed(
            f"nothing was changed: DRBD on {source} is not connected to {target}",
            remedy=f"run 'drbdadm connect {drbd.NAME}' on each node that is StandAlone, and see "
            "'mailha status'",
        )


def _unattached(pair: Pair) -> list[int]:
    """Return the volumes for which DRBD has no disk on the node."""
    mirror = drbd.status(pair.standby)
    if mirror is None:
        return list(range(len(pair.site.backing[pair.site.standby])))
    return [volume for volume, state in enumerate(mirror.own) if state == DISKLESS]


def assign(pair: Pair, answers: Sequence[str]) -> list[NewDisk]:
    """Return the disks that DRBD does not use yet, each with its volume. Raises errors.Failed.

    A disk that the resource already names keeps its volume. The others take the place of the lost
    disks, in order.
    """
    node, present = pair.standby, pair.site.backing[pair.site.standby]
    given = disk.resolve(node, [disk.device(answer) for answer in answers])
    if len(set(given)) < len(given):
        raise errors.Failed("--disk names one disk twice", remedy="specify each disk once")
    known = disk.resolve(node, present)
    chosen, others = {}, []
    for answer, device in zip(answers, given):
        if device in known:
            chosen[known.index(device)] = answer
        else:
            others.append(answer)
    unattached = _unattached(pair)
    if others and not unattached:
        raise errors.Failed(
            f"nothing was changed: DRBD on {node.name} is using {errors.join_names(present)}",
            remedy=f"to replace a disk that still works, first run 'drbdadm detach {drbd.NAME}' "
            "there; to replace the machine, shut it down",
        )
    lost = [volume for volume in unattached if volume not in chosen]
    if len(lost) != len(others):
        lost = [volume for volume in lost if not _has_metadata(node, present[volume])]
    if len(lost) != len(others):
        names = errors.join_names([present[volume] for volume in unattached])
        raise errors.Failed(
            f"nothing was changed: DRBD on {node.name} is not using {names}",
            remedy="specify --disk once for each dead disk, in that order; attach a good one with "
            f"'drbdadm attach {drbd.NAME}/VOLUME'",
        )
    chosen.update(zip(lost, others))
    sizes = _needed_sizes(pair)
    new_disks = [
        NewDisk(volume, chosen[volume], sizes[volume]) for volume in unattached if volume in chosen
    ]
    _new_resource(pair, node, new_disks)
    return new_disks


def _has_metadata(node: Node, device: str) -> bool:
    return disks.probe_tag(node, device, "TYPE") == "drbd"


def _needed_sizes(pair: Pair) -> list[int]:
    """Return the smallest size of each disk. The other node's may be larger than DRBD needs."""
    sizes, limits = [], backing_sizes(pair)
    for device, limit in zip(drbd.devices(len(limits)), limits):
        sizes.append(min(limit, drbd.size_with_metadata(disks.device(pair.active, device).size)))
    return sizes


def _new_resource(pair: Pair, node: Node, new_disks: Sequence[NewDisk]) -> str:
    """Return a node's resource file with the new disks. Raises errors.Failed if it is invalid."""
    devices = list(pair.site.backing[pair.site.standby])
    for new in new_disks:
        devices[new.volume] = new.device
    resource = drbd.with_disks(_resource(node), pair.site.standby, devices)
    drbd.require_disks(pair.standby, resource, devices)
    return resource


def steps(pair: Pair, new_disks: Sequence[NewDisk]) -> list[Step]:
    """Return the steps that bring the disks into the mirror."""
    result: list[Step] = [PrepareDisks(pair, new_disks)] if new_disks else []
    return [*result, AttachDisks(pair), drbd.WaitForCopy(pair.active, pair.standby.name)]


class PrepareDisks(Step):
    """Erase the new disks, name them in the resource on both nodes, and write their metadata."""

    def __init__(self, pair: Pair, new_disks: Sequence[NewDisk]) -> None:
        super().__init__(pair.standby)
        self._pair = pair
        self._disks = new_disks
        devices = errors.join_names([new.device for new in new_disks])
        self.title = f"erase {devices}, and write the DRBD metadata"

    def done(self) -> bool:
        """Return False: the step is planned only for disks that DRBD does not use."""
        return False

    def apply(self) -> None:
        """Prepare the disks. Their new metadata say that they are Inconsistent."""
        require_good_source(self._pair)
        # Erase first: DRBD must never find the metadata that a used disk brings along.
        for new in self._disks:
            erase_for_copy(self._pair, new.answer, new.size)
        for node in self._pair.nodes:
            node.rewrite(drbd.FILE, _new_resource(self._pair, node, self._disks))
        for new in self._disks:
            self.node.run(
                ["drbdadm", "create-md", "--force", f"{drbd.NAME}/{new.volume}"],
                timeout=drbd.METADATA_TIMEOUT,
            )
            disk.allow_erasing(self.node, new.device)  # for the next run, if this one ends here


class AttachDisks(Step):
    """Make DRBD use the disks. It then fills them from the other node."""

    title = "attach the disk to DRBD"

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.standby)
        self._pair = pair

    def done(self) -> bool:
        """Return True if DRBD has all its disks on the node."""
        return not _unattached(self._pair)

    def apply(self) -> None:
        """Attach the disks; or let Pacemaker start DRBD again, if that has failed without them."""
        if drbd.is_up(self.node):
            for volume in _unattached(self._pair):
                self.node.run(
                    ["drbdadm", "attach", f"{drbd.NAME}/{volume}"], timeout=drbd.METADATA_TIMEOUT
                )
        else:
            cluster = Cluster(self.node)
            clone = mirrors.clone_of(cluster.configuration(), drbd.NAME)
            cluster.resource(clone, "--cleanup", "--node", self._pair.site.standby)
        if not wait_until(START_TIMEOUT, self.done):
            raise errors.Failed(
                f"DRBD has not attached its disk on {self.node.name}",
                remedy="see 'dmesg' there, and 'mailha status'; then repeat the command",
            )
