# SPDX-License-Identifier: GPL-2.0-or-later
"""Give both nodes a directory of the operating system back, which release 1.1 has moved."""

from __future__ import annotations

from typing import Collection

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.mounts import BARRIER
from mailha.pair.calls import remote
from mailha.pair.copying import COPY_TIMEOUT, rsync
from mailha.pair.node import TIMEOUT, shell
from mailha.pair.paths import BACKUP_SUFFIX
from mailha.services.contents import Contents
from mailha.site.agents import barriers, mounts_agent
from mailha.site.model.model import Pair
from mailha.steps.step import Step
from mailha.tasks.setup.steps import adoption, data

COPY_UNDER_MOUNT = f"""directory=$1; shift
umount --lazy "$directory"
! findmnt --source {BARRIER} --mountpoint "$directory" || umount --lazy "$directory"
exec rsync "$@" "$directory/"
"""
"""Copies to the local directory that a mount hides. It needs a private mount namespace."""


def without(listed: Contents, directories: Collection[str]) -> Contents:
    """Return a site list in which these directories do not move."""
    sources, options = dict(listed.mounts), dict(listed.mount_options)
    for directory in directories:
        sources.pop(directory, None)
        options.pop(directory, None)
    return listed._replace(mounts=sources, mount_options=options)


@remote("returning.stop_monitoring")
def _stop_monitoring(machine: Machine, resource: str, directory: str) -> None:
    mounts_agent.stop_monitoring(machine, resource, directory)


@remote("returning.remove_barrier")
def _remove_barrier(machine: Machine, directory: str) -> None:
    barriers.remove(machine, [directory], TIMEOUT)


class ReturnDirectory(Step):
    """Copy a directory from the mail disk to both nodes, and unmount it. The mail keeps running."""

    def __init__(self, pair: Pair, directory: str) -> None:
        super().__init__(pair.active)
        self._pair, self._directory = pair, directory
        self.title = f"copy {directory} back to both nodes: it belongs to the operating system"

    def done(self) -> bool:
        """Return True if the directory has left the active node's list, which is written last."""
        return self._directory not in adoption.read_site_list(self.node).mounts

    def apply(self) -> None:
        """Return the directory. It stays listed while it is mounted, so a stop still finds it."""
        listed, directory = adoption.read_site_list(self.node), self._directory
        source = listed.mounts[directory]
        if not self.node.exists(source):
            raise errors.Failed(
                f"the mail disk is no longer mounted on {self.node.name}",
                remedy="run 'mailha setup' again",
            )
        if self.node.succeeds(["test", source, "-ef", directory]):
            self._copy(source)
            resource = listed.resource("mounts")
            self.node.call(_stop_monitoring, resource=resource, directory=directory)
            self._unmount()
        self.node.call(_remove_barrier, directory=directory)
        adoption.publish_site_list(self._pair, without(listed, [directory]))

    def _copy(self, source: str) -> None:
        """Make both local directories equal to the source, and keep each file that is replaced."""
        node, directory = self.node, self._directory
        backup = f"{directory}.{data.clock(node)}{BACKUP_SUFFIX}"
        for holder in self._pair.nodes:
            holder.make_directory(backup, 0o700)  # the directory itself may be closed
        # Unlike EXACT_COPY, this maps the owners by name: each node has its own system accounts.
        options = ["-aHAX", "--no-inc-recursive", "--checksum", "--delete"]
        options += ["--backup", f"--backup-dir={backup}"]
        rsync(node, self._pair.standby, options, f"{source}/", directory, timeout=COPY_TIMEOUT)
        copy = shell(COPY_UNDER_MOUNT, directory, *options, f"{source}/")
        node.run(["unshare", "--mount", "--propagation=private", *copy], timeout=COPY_TIMEOUT)
        node.run(["sync"], timeout=COPY_TIMEOUT)

    def _unmount(self) -> None:
        result = self.node.attempt(["umount", self._directory])
        if result.code:
            raise errors.Failed(
                f"on {self.node.name}: {errors.one_line(result.stderr)}",
                remedy=f"stop what uses {self._directory}, and run 'mailha setup' again",
            )
