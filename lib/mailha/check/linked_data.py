# SPDX-License-Identifier: GPL-2.0-or-later
"""Report links on the mail disk that lead to data on the node's own disk, such as pg_wal.

The other node lacks those data. mailha.node.data_links searches all that the cluster has mounted,
and says which links are ordinary. The rule is also silent about what config-sync copies, and about
what the administrator has left to one node.
"""

from __future__ import annotations

import json
import os
from typing import Iterator

from mailha.check.cluster import Situation
from mailha.check.settled_paths import SettledPaths
from mailha.cluster import disks
from mailha.cluster.cib import Cib
from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.node import data_links, mounts, paths
from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.services import contents

MAX_LINKS = 5
TIMEOUT = 10.0


def mounted_directories(machine: Machine, cib: Cib) -> list[str]:
    """Return where the cluster has mounted a mail disk on this node. Raises errors.Failed."""
    named = [*contents.directories(machine)]
    named += [disk.value("directory") for disk in disks.filesystems(cib)]
    locations = paths.locate_each(machine, list(filter(os.path.isabs, named)), TIMEOUT)
    table = mounts.mounts(machine)
    mounted = []
    for path, mount in locations.values():
        is_system_disk = mount.device == table.find("/").device
        if mount.mount_point == path and mounts.is_local(mount) and not is_system_disk:
            mounted.append(path)
    return mounted


def collect(machine: Machine, cib: Cib) -> dict[str, str]:
    """Return some of these links, each with its target. Raises errors.Failed."""
    mounted = mounted_directories(machine, cib)

    def search_mail_disks() -> bytes:
        links = list(data_links.find(machine, mounts.mounts(machine), mounted).items())
        if links:
            settled = SettledPaths(machine, cib)
            links = [(link, target) for link, target in links if target not in settled]
        return json.dumps(links[:MAX_LINKS]).encode()

    if not mounted:
        return {}
    return dict(json.loads(machine.children.bounded(search_mail_disks, timeout=TIMEOUT)))


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield a finding for each link."""
    for node, facts in situation.facts.items():
        for link, target in facts.linked_data.items():
            if is_within(target, facts.site.directories):
                continue  # "site-data" reports it, and setup moves it
            yield Finding(
                catalog.LINKED_DATA,
                WARNING,
                errors.printable(f"{link} is a link to {target}, on {node}'s own disk"),
                "After a failover, these data are missing or old, and their service may not start.",
                f"{data_links.REMEDY}; or let the cluster mount a disk at the target",
                node,
            )
