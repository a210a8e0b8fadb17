# SPDX-License-Identifier: GPL-2.0-or-later
"""Change the settings that would tie the site to one node.

"rows" are entries of the table in mailha.products.programs, which says how to adjust each program.
"""

from __future__ import annotations

import itertools
from typing import Sequence

from mailha.pair.node import Node
from mailha.pair.paths import BACKUP_SUFFIX
from mailha.products import programs
from mailha.products.programs import Program
from mailha.site import senders
from mailha.site.model import Pair
from mailha.steps import corosync, units
from mailha.steps.configuration import SCAN_TIMEOUT
from mailha.steps.state import Uncommitted
from mailha.steps.step import Step
from mailha.tasks.setup.steps import edited_files


def fixed_addresses(pair: Pair) -> list[str]:
    """Return the IPv4 addresses of both nodes."""
    addresses = []
    for node in pair.nodes:
        addresses += [str(card.interface.ip) for card in corosync.cards(node)]
    return [address for address in addresses if address not in pair.site.ips]


def configure(pair: Pair, rows: Sequence[Program]) -> str:
    """Apply the given rows of the program table on the active node; return their warnings."""
    arguments = (pair.site.ip, " ".join(fixed_addresses(pair)))
    warnings: list[str] = []
    if programs.POSTFIX in rows or programs.EXIM in rows:
        warnings += pair.active.call(senders.remarks_before_binding, sources=[pair.site.ip])
    with edited_files.preserved(pair.active, files_of(rows)):
        for row in rows:
            if row.configure:
                script = programs.CONFIGURE_VARIABLES + row.configure
                warnings.append(pair.active.run_editor(script, *arguments, timeout=SCAN_TIMEOUT))
    return "\n".join(filter(None, warnings))


def files_of(rows: Sequence[Program]) -> list[str]:
    """Return the patterns of the files that these rows change."""
    return list(dict.fromkeys(itertools.chain.from_iterable(row.files for row in rows)))


def back_up(node: Node, rows: Sequence[Program]) -> None:
    """Back up the files that these rows change, unless an earlier setup has done so."""
    node.call(edited_files.back_up, patterns=files_of(rows))


class Configure(Uncommitted):
    """Change the settings that would tie the site to the original node."""

    title = "adjust the settings that a pair needs"

    def apply(self) -> str:
        """Back up the files for a rollback, and change them."""
        rows = programs.rows_for_site(self.site.contents)
        units.record_running(self.node, self.site.contents)
        self.node.call(edited_files.save, patterns=files_of(rows))
        return configure(self.pair, rows)


def restore(node: Node) -> None:
    """Undo the changes made by Configure. Raises errors.Failed."""
    node.call(edited_files.restore)


class KeepReplaced(Step):
    """Keep the original of each file that Configure has changed, next to the new file."""

    title = f"keep the changed configuration files as *{BACKUP_SUFFIX}"

    def done(self) -> bool:
        """Return True if the backups are no longer in setup's directory."""
        return not self.node.exists(edited_files.LIST)

    def apply(self) -> None:
        """Copy the files."""
        self.node.call(edited_files.keep)
