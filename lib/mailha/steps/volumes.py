# SPDX-License-Identifier: GPL-2.0-or-later
"""The steps that prepare the mail disks. disk.erase() checks that they may be erased."""

from __future__ import annotations

from typing import Callable, Sequence

from mailha.common import errors
from mailha.pair.node import Node
from mailha.products.product import Volume
from mailha.site.model.model import Pair
from mailha.steps import disk, drbd
from mailha.steps.step import Step


class CreateMirror(Step):
    """Prepare the disks of one node for DRBD.

    resource: a function that returns the text of the DRBD resource.
    """

    title = "erase the disk for the mirror, and write the DRBD metadata"

    def __init__(self, node: Node, pair: Pair, resource: Callable[[], str]) -> None:
        super().__init__(node)
        self._pair = pair
        self._resource = resource

    def done(self) -> bool:
        """Return True if the disks have the metadata."""
        return drbd.has_metadata(self.node, self._disks(self.node))

    def apply(self) -> None:
        """Create the logical volumes, erase the disks, and write the metadata."""
        peer = next(node for node in self._pair.nodes if node is not self.node)
        is_first = not drbd.has_metadata(peer, self._disks(peer))
        drbd.require_no_foreign_resource(self.node)
        drbd.release_disks(self.node)
        self._create_volumes()
        resource = self._resource()
        drbd.require_disks(self.node, resource, self._disks(self.node))
        for own_disk, peer_disk in zip(self._disks(self.node), self._disks(peer)):
            disk.require_free([self.node], own_disk)
            # Erase an empty file system, too, or it would reappear on the mirrored disk.
            disk.erase(self.node, own_disk)
            if (
                is_first
                and disk.exists(peer, peer_disk)
                and disk.is_same_disk([self.node, peer], [own_disk, peer_disk])
            ):
                raise errors.Failed(
                    f"{own_disk} is a shared disk that both machines see",
                    remedy="it does not need DRBD: enter its name as the mail disk",
                )
        drbd.create_metadata(self.node, resource)

    def _create_volumes(self) -> None:
        """Create each logical volume with the size for which both nodes have room."""
        backing, nodes = self._pair.site.backing, self._pair.nodes
        for number, answer in enumerate(backing[self.node.name]):
            if not answer.startswith("/"):
                size = min(disk.capacity(node, backing[node.name][number]) for node in nodes)
                disk.make_volume(self.node, answer, size)

    def _disks(self, node: Node) -> list[str]:
        return [disk.device(answer) for answer in self._pair.site.backing[node.name]]


class StartMirror(Step):
    """Connect the mirrored disks, with the original node as the primary."""

    title = "start DRBD, which copies this node's disk to the other one"

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.active)
        self._peer = pair.standby

    def done(self) -> bool:
        """Return True if the node is the primary."""
        return drbd.is_primary(self.node)

    def apply(self) -> None:
        """Start DRBD on both nodes."""
        drbd.make_primary(self.node, self._peer)


class FormatDisk(Step):
    """Create the file system of a mail disk.

    mark: the id that distinguishes this setup from earlier ones.
    journal_data: see disk.make_file_system().
    """

    def __init__(self, pair: Pair, volume: Volume, mark: str, *, journal_data: bool) -> None:
        super().__init__(pair.active)
        self._nodes: Sequence[Node] = [pair.active] if pair.site.mirror else pair.nodes
        self._is_mirrored = bool(pair.site.mirror)
        self._device = volume.device
        self._mark = mark
        self._journal_data = journal_data
        self.title = f"format {volume.device}"

    def done(self) -> bool:
        """Return True if the disk has the file system of this setup, and no commit has begun."""
        return (
            disk.exists(self.node, self._device)
            and disk.describe_contents(self.node, self._device, "") == disk.LABEL
        )

    def apply(self) -> None:
        """Erase the disk, prove that both nodes see the same one, and format it."""
        disk.require_free(self._nodes, self._device)
        if self._is_mirrored and not disk.signature(self.node, self._device):
            disk.allow_erasing(self.node, self._device)  # the rest of what CreateMirror erased
        disk.erase(self.node, self._device, self._mark)
        if not disk.is_same_disk(self._nodes, [self._device] * len(self._nodes)):
            raise errors.Failed(
                f"{self._device} is not the same disk on both machines",
                remedy="specify a SAN disk, or answer 'drbd' to mirror a "
                "local disk on each machine",
            )
        disk.make_file_system(self.node, self._device, journal_data=self._journal_data)
