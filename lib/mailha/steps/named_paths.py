# SPDX-License-Identifier: GPL-2.0-or-later
"""Give the standby the paths that the site names; see mailha.check.needs.paths.

The inventory has taken all that can move. This adds the rest, such as the directory of a new log.
Nothing that the standby has is replaced.
"""

from __future__ import annotations

import os
import stat
from dataclasses import asdict
from typing import Any, Sequence

from mailha.check.needs import paths
from mailha.common.errors import join_names
from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.pair.calls import remote
from mailha.pair.copying import COPY_TIMEOUT, rsync
from mailha.services import contents
from mailha.services.contents import Contents
from mailha.site.inventory.survey import INVENTORY_TIMEOUT
from mailha.site.model.model import Pair
from mailha.steps import skeleton
from mailha.steps.step import Step
from mailha.sync.selection import ancestors


@remote
def _collect(machine: Machine, listed: str, disks: Sequence[str]) -> dict[str, Any]:
    return asdict(paths.PathSearch(machine, contents.parse(listed), disks).named())


@remote
def _with_content(machine: Machine, lacking: Sequence[str]) -> list[str]:
    """Return the files, and the directories in /usr, whose names only root can have chosen."""

    def is_protected(directory: str) -> bool:
        status = os.lstat(f"{machine.root}{directory}/")
        return status.st_uid == os.geteuid() and not status.st_mode & 0o022

    result = []
    for path in lacking:
        is_directory = stat.S_ISDIR(os.lstat(machine.root + path).st_mode)
        has_content = not is_directory or path.startswith("/usr/")
        if has_content and all(map(is_protected, ancestors([path]))):
            result.append(path)
    return result


def add(pair: Pair, site: Contents) -> list[str]:
    """Create or copy what the standby lacks, and return remarks."""
    active, standby = pair.nodes
    arguments = {"listed": site.to_json(), "disks": [volume.place for volume in pair.site.volumes]}
    used, present = (
        paths.PathFacts(**node.call(_collect, timeout=INVENTORY_TIMEOUT, **arguments))
        for node in pair.nodes
    )
    lacking = sorted(paths.lacking(used, present))
    if not lacking:
        return []
    missing = [path for path in {*lacking, *ancestors(lacking)} if is_within(path, present.absent)]
    copies = active.call(skeleton.directories, paths=missing, logs=list(used.empty))
    # fail2ban does not start without its logs.
    logs = active.call(skeleton.collect, timeout=INVENTORY_TIMEOUT)
    copies += [copy for copy in logs if is_within(copy[0], lacking)]
    remarks = []
    if failures := standby.call(skeleton.create, copies=copies):
        remarks.append(f"warning: cannot create {join_names(failures)}")
    if files := active.call(_with_content, lacking=sorted(set(lacking) - set(used.empty))):
        options = ["-rlptgoAR", "--ignore-existing", "--from0", "--files-from=-"]
        rsync(active, standby, options, "/", "/", stdin="\0".join(files), timeout=COPY_TIMEOUT)
        remarks.append(
            f"warning: {standby.name} has got {join_names(files)} once, but config-sync will not "
            "copy later changes; keep such a file in /etc or /usr/local"
        )
    if left := sorted(set(lacking).difference(files, (copy[0] for copy in copies))):
        remarks.append(f"warning: copy {join_names(left)} yourself; a user could replace it")
    return remarks


class AddNamedPaths(Step):
    """Add the paths in a running pair, after config-sync has sent the configuration."""

    title = "create the other paths that the site's configuration names"

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.standby)
        self._pair = pair

    def done(self) -> bool:
        """Return False: the earlier steps change what is missing."""
        return False

    def apply(self) -> str:
        """Create the paths, and return remarks."""
        return "\n".join(add(self._pair, self._pair.site.contents))
