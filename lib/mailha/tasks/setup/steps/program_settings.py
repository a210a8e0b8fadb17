# SPDX-License-Identifier: GPL-2.0-or-later
"""Change the settings that would tie the site to one node.

"rows" are entries of the table in mailha.products.programs, which says how to adjust each program.
"""

from __future__ import annotations

import itertools
import re
from typing import Sequence

from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.cluster import Cluster
from mailha.pair.node import Node
from mailha.pair.paths import BACKUP_SUFFIX
from mailha.products import programs
from mailha.products.postfix.settings import MAIN_CF
from mailha.products.programs import Program
from mailha.services import contents
from mailha.site.addresses import senders
from mailha.site.inventory import missing_settings
from mailha.site.model.model import Pair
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


def configure(pair: Pair, rows: Sequence[Program], first: str = "", myhostname: str = "") -> str:
    """Apply the given rows of the program table on the active node; return their warnings.

    first, myhostname: see programs.CONFIGURE_VARIABLES.
    """
    nodes = " ".join(fixed_addresses(pair))
    arguments = (pair.site.ip, nodes, pair.site.contents.address6, first, myhostname)
    warnings: list[str] = []
    if programs.POSTFIX in rows or programs.EXIM in rows:
        warnings += pair.active.call(senders.remarks_before_binding, sources=[pair.site.ip])
    with edited_files.preserved(pair.active, files_of(rows)):
        for row in rows:
            if row.settings or row.end:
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


@remote
def _incomplete_rows(machine: Machine) -> list[int]:
    """Return the position in programs.TABLE of each program that lacks a setting."""
    site = contents.read(machine)
    return [
        programs.TABLE.index(row)
        for row in programs.rows_for_site(site)
        if missing_settings.find_missing(machine, site, row)
    ]


class RestoreSettings(Step):
    """In a running pair, apply the settings that are missing."""

    title = "restore the settings that a pair needs, and reload their programs"
    interruptible = False

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.active)
        self._pair = pair

    def done(self) -> bool:
        """Return True if no setting is missing."""
        return not self.node.call(_incomplete_rows)

    def apply(self) -> str:
        """Back up the files, change them, and reload."""
        rows = [programs.TABLE[position] for position in self.node.call(_incomplete_rows)]
        back_up(self.node, rows)
        warnings = configure(self._pair, rows, *self._original_names())
        for script in dict.fromkeys(row.reload for row in rows if row.reload):
            self.node.script(script)
        return warnings

    def _original_names(self) -> tuple[str, str]:
        """Return `first` and `myhostname` of programs.CONFIGURE_VARIABLES; "" if unknown."""
        running, site = Cluster(self.node).configuration(), self._pair.site
        for node, name in zip(self._pair.nodes, (site.active, site.standby)):
            if running.by_id(f"{site.contents.group}_prefers_{name}") is not None:
                original = node.read(MAIN_CF + BACKUP_SUFFIX) or ""
                values = re.findall(r"(?m)^myhostname[ \t]*=[ \t]*(\S*)", original)
                return name.partition(".")[0], values[-1] if values else ""
        return "", ""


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
