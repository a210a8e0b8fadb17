# SPDX-License-Identifier: GPL-2.0-or-later
"""The tables of one site, and whether it meets its targets."""

from __future__ import annotations

import math
import statistics
from typing import Iterable, Mapping, Sequence

from failovertime import ranges
from failovertime.clients import FIGURES, IMAP, PAUSE, SMTP
from failovertime.pairs import ByEarlierSetup, ByHand, BySetup
from failovertime.rounds import PHASES, Run
from failovertime.sites import SWITCHOVER, Site
from sidebyside.table import render

Results = Mapping[tuple[str, str], Sequence[Run]]


def table(results: Results) -> str:
    """Return each figure's median and range, each phase's median, and the totals of the runs."""
    totals = ("lost", "refused SMTP", "refused IMAP")
    return render(("fault", "pair", *FIGURES, *PHASES, *totals), [
        (fault, pair, *(ranges.median_and_range(_seconds(runs, name)) for name in FIGURES),
         *(_median(run.phases[name] for run in runs if name in run.phases) for name in PHASES),
         str(sum(run.lost for run in runs)), str(_refused(runs, SMTP)), str(_refused(runs, IMAP)))
        for (fault, pair), runs in results.items()], texts=2)


def timelines(results: Results) -> str:
    """Return Pacemaker's actions in the median run of each fault and pair."""
    return "\n\n".join(
        "\n".join([f"{fault}, {pair}; seconds since the last accepted message:",
                   *sorted(runs, key=lambda run: run.figures[SMTP])[len(runs) // 2].timeline])
        for (fault, pair), runs in results.items())


def verdicts(site: Site, results: Results) -> dict[str, bool]:
    """Return each target with its measurement as a line, and whether it is met."""
    lost = sum(run.lost for (_, pair), runs in results.items() for run in runs
               if pair == BySetup.title)
    met = {f"acknowledged messages that mailha has lost: {lost}": not lost}
    if site.has_nftables and SWITCHOVER in site.faults:
        runs = results[SWITCHOVER, BySetup.title]
        refused = _refused(runs, SMTP) + _refused(runs, IMAP)
        met[f"{SWITCHOVER}: {refused} connections refused, target 0"] = not refused
    for (fault, figure), limit in site.targets.items():
        ours, theirs = (statistics.median(run.figures[figure] for run in results[fault, title])
                        for title in (BySetup.title, ByHand.title))
        met[f"{fault}, {figure}: {ours / theirs:.2f} of the time by hand, target {limit:g}"] = \
            ours / theirs <= limit
    return met


def verdicts_against(site: Site, results: Results, commit: str) -> dict[str, bool]:
    """Return a line for each fault and figure, and whether it is no slower than with a commit."""
    met = {}
    for fault in site.faults:
        for figure in FIGURES:
            ours = _seconds(results[fault, BySetup.title], figure)
            theirs = _seconds(results[fault, ByEarlierSetup.title_of(commit)], figure)
            line = f"{fault}, {figure}: {_median(ours)} s, with {commit} {_median(theirs)} s"
            if math.inf in ours:
                met[f"{line}; the mail did not come back in one run"] = False
                continue
            lost, allowed, total = ranges.compare(ours, theirs, PAUSE * site.slowness)
            line += f"; slower in {lost} of {total} comparisons of runs, target at most {allowed}"
            met[line] = lost <= allowed
    return met


def verdict_lines(met: Mapping[str, bool]) -> str:
    """Return a line for each target that says whether it is met."""
    return "\n".join(f"{'met   ' if is_met else 'MISSED'} {line}" for line, is_met in met.items())


def _seconds(runs: Sequence[Run], figure: str) -> list[float]:
    return [run.figures[figure] for run in runs]


def _refused(runs: Sequence[Run], protocol: str) -> int:
    return sum(run.refused.get(protocol, 0) for run in runs)


def _median(values: Iterable[float]) -> str:
    listed = list(values)
    if not listed:
        return ""
    return ranges.show(statistics.median(listed))
