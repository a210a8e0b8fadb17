# SPDX-License-Identifier: GPL-2.0-or-later
"""The tables and the targets."""

from __future__ import annotations

from typing import Dict, Mapping

from commandtime import catalog
from commandtime.catalog import Command
from commandtime.meter import Timing
from sidebyside import table

Results = Dict[Command, Timing]
"""The medians of one release on one size of site."""

LONGEST_SILENCE = 1.0

_SILENT_BY_DESIGN = ("--nagios", "--facts")
"""With these options, the output is for a program, and comes at the end."""


def render(results: Results, earlier: Results) -> str:
    """Return the table of one size. earlier: of the other commit; empty if there is none."""
    head = ["command", "first line, s", "total, s", "CPU, s", "peak, MiB"]
    if earlier:
        head += ["before: first", "total", "CPU", "peak", "ratio of totals"]
    rows = []
    for command, timing in results.items():
        row = [command.title if command.is_ours else f"  {command.title}", *_cells(timing)]
        if before := earlier.get(command):
            row += [*_cells(before), f"{timing.total / before.total:.2f}"]
        rows.append(row + [""] * (len(head) - len(row)))
    return table.render(head, rows)


def _cells(timing: Timing) -> list[str]:
    total = f"{timing.total:.2f}" if timing.code >= 0 else f"over {timing.total:.0f}"
    return [f"{timing.first:.2f}", total, f"{timing.cpu:.2f}", f"{timing.memory:.0f}"]


def verdicts(
    usual: Results, tenfold: Results, many_files: Results, earlier: Results
) -> dict[str, bool]:
    """Return whether each target is met. A target whose commands have not run is left out.

    earlier: the usual site with the other commit.
    """
    ratios = []
    for command in (catalog.CHECK, catalog.SWITCHOVER):
        if command in earlier:
            ratios.append((command, usual[command], "as before", earlier[command], 0.5))
    for command in catalog.HELP_AND_TAB:
        if command in usual and catalog.VERSION in usual:
            ratios.append((command, usual[command], "as --version", usual[catalog.VERSION], 1.5))
    if many_files:
        push, rsync = many_files[catalog.PUSH], many_files[catalog.RSYNC]
        ratios.append((catalog.PUSH, push, "as rsync with 50,000 files", rsync, 2.0))
    result = {}
    for command, timing, words, other, limit in ratios:
        ratio = timing.total / other.total
        text = f"{command.title} takes {ratio:.2f} times as long {words}; at most {limit:g}"
        result[text] = ratio <= limit
    ours = [command for command in tenfold if command.is_ours]
    growing = [command for command in ours if tenfold[command].total > 10 * usual[command].total]
    result[_listing("no command grows faster than the site", growing)] = not growing
    silent = [command for command in ours if _is_silent(command, usual, tenfold)]
    result[_listing(f"each command speaks within {LONGEST_SILENCE:g} s", silent)] = not silent
    return result


def _is_silent(command: Command, *sizes: Mapping[Command, Timing]) -> bool:
    if command.line.endswith(_SILENT_BY_DESIGN):
        return False
    return any(results[command].first > LONGEST_SILENCE for results in sizes)


def _listing(target: str, exceptions: list[Command]) -> str:
    if not exceptions:
        return target
    return f"{target}; except {', '.join(command.title for command in exceptions)}"
