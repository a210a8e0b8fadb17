# SPDX-License-Identifier: GPL-2.0-or-later
"""The bind mounts into and out of Postfix's chroot."""

from __future__ import annotations

import contextlib
from typing import NamedTuple, Sequence

from mailha.node import editor, labels
from mailha.node.files import failure
from mailha.node.machine import Machine
from mailha.node.mounts import is_below
from mailha.pair.calls import remote
from mailha.pair.node import CommandFailed, Node
from mailha.products.postfix.agent import DEFAULT_QUEUE
from mailha.site.model.model import Pair
from mailha.steps import units
from mailha.steps.step import Step

FSTAB = "/etc/fstab"


class QueueMount(NamedTuple):
    """A bind mount into or out of the queue directory."""

    source: str
    target: str
    options: str


def listed(node: Node, file: str = FSTAB) -> list[QueueMount]:
    """Return the queue mounts in a node's /etc/fstab, or in a copy of such a file."""
    queue_mounts = []
    for line in (node.read(file) or "").splitlines():
        fields = line.split()
        if len(fields) < 4 or fields[0].startswith("#"):
            continue
        source, target, _, options = fields[:4]
        is_bind = not {"bind", "rbind"}.isdisjoint(options.split(","))
        if is_bind and any(is_below(path, DEFAULT_QUEUE) for path in (source, target)):
            queue_mounts.append(QueueMount(source, target, options))
    return queue_mounts


def _is_mount_point(node: Node, path: str) -> bool:
    return node.succeeds(["mountpoint", "-q", path])


@remote
def _read_label(machine: Machine, path: str) -> str:
    return labels.read(machine.root + path)


@remote
def _write_label(machine: Machine, path: str, label: str) -> None:
    labels.write(machine.root + path, label)


@remote
def _require_no_link_of_user(machine: Machine, paths: Sequence[str]) -> None:
    for path in paths:
        try:
            with (
                contextlib.suppress(FileNotFoundError),
                editor.locate(machine.root, path, links_of_root=True),
            ):
                pass
        except OSError as error:
            raise failure("mount", path, error) from None


class CopyQueueMounts(Step):
    """Give the standby the bind mounts into and out of Postfix's chroot.

    config-sync does not copy /etc/fstab. Without these mounts Postfix starts on the standby, but
    cannot reach saslauthd or a database.
    """

    title = "copy the bind mounts of Postfix's chroot from the other node"

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.standby)
        self._active = pair.active

    def done(self) -> bool:
        """Return True if the standby has each of these mounts in its /etc/fstab."""
        return not self._missing()

    def apply(self) -> str | None:
        """Make each mount, and add it to /etc/fstab. Return a warning for those that fail."""
        warnings = []
        for source, target, options in self._missing():
            try:
                self._add(source, target, options)
            except CommandFailed as error:
                warnings.append(
                    f"warning: {self._active.name} binds {source} to {target}, but "
                    f"that fails {error.reason}; add this mount to /etc/fstab there"
                )
        return "\n".join(warnings) or None

    def _missing(self) -> list[QueueMount]:
        """Return the mounts that only the active node has."""
        present = {mount.target for mount in listed(self.node)}
        missing = [mount for mount in listed(self._active) if mount.target not in present]
        return [mount for mount in missing if _is_mount_point(self._active, mount.target)]

    def _add(self, source: str, target: str, options: str) -> None:
        self.node.call(_require_no_link_of_user, paths=[source, target])
        # A missing source must not stop the boot.
        if "nofail" not in options.split(","):
            options += ",nofail"
        self.node.back_up(FSTAB)
        self._create_paths(source, target)
        if not _is_mount_point(self.node, target):
            self.node.run(["mount", "-o", options, source, target])
        self.node.edit(FSTAB, "append", f"{source} {target} none {options} 0 0")
        units.reload(self.node)

    def _create_paths(self, source: str, target: str) -> None:
        """Create the target, and a missing source directory as the active node has it."""
        if self._active.succeeds(["test", "-d", source]):
            if not self.node.exists(source):
                status = self._active.run(["stat", "-L", "-c", "%U:%G:%a", source])
                user, group, mode = status.split(":")
                self.node.run(["install", "-d", "-o", user, "-g", group, "-m", mode, source])
                if label := self._active.call(_read_label, path=f"{source}/"):
                    self.node.call(_write_label, path=source, label=label)
            self.node.run(["mkdir", "-p", target])
        else:
            self.node.run(["stat", source])  # a missing file or socket cannot be replaced
            if not self.node.exists(target):
                self.node.run(["install", "-D", "-m", "644", "/dev/null", target])
