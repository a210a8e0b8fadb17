# SPDX-License-Identifier: GPL-2.0-or-later
"""The stored plan of a migration. `mailha check` reads it without loading the steps."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Sequence

from mailha.findings import catalog
from mailha.findings.finding import CRITICAL, Finding
from mailha.node.machine import Machine
from mailha.pair.node import Node, local
from mailha.services import contents
from mailha.site.model.model import Pair, Site
from mailha.steps.state import PLAN, STOPPED


@dataclass
class MigrationPlan:
    """The input for the migration unit.

    own: the address at which the single server serves.
    other: the address of the standby.
    mark: the id of this setup, which the commit writes to the mail disk.
    network: the network mounts on the original node.
    close_ports: True if ports that are closed today are to be closed at the floating address.
    keeps_addresses: True if the single server has one of the floating addresses.
    """

    site: Site
    own: str
    other: str
    mark: str
    network: Sequence[str] = ()
    close_ports: bool = False
    keeps_addresses: bool = False

    def to_json(self) -> str:
        """Return the contents of the PLAN file."""
        return json.dumps({**vars(self), "site": self.site.to_json()})

    @classmethod
    def read(cls, machine: Machine) -> MigrationPlan:
        """Return the plan of the migration that is in progress on this machine."""
        members = json.loads(machine.files.read(PLAN, contents.MAX_FILE_SIZE))
        return cls(Site.from_json(members.pop("site")), **members)

    def pair(self, machine: Machine) -> Pair:
        """Return the pair as the original node sees it."""
        return Pair(self.site, local(machine), Node(machine, self.site.standby, self.other))


def check_migration(machine: Machine) -> list[Finding]:
    """Return the `mailha check` finding for a migration on this machine, if there is one."""
    if not machine.files.exists(PLAN) or not machine.files.exists(STOPPED):
        return []
    return [
        Finding(
            catalog.MAIL_MOVES,
            CRITICAL,
            f"{MigrationPlan.read(machine).site.title} is stopped: its mail is being moved "
            "to the cluster's disks",
            "No client gets mail until the migration is finished.",
            "mailha setup     # shows the progress, and resumes",
        )
    ]
