# SPDX-License-Identifier: GPL-2.0-or-later
"""The options and the exit code of bench/commands."""

from __future__ import annotations

import argparse
import itertools
import statistics
import subprocess
from collections import defaultdict
from typing import Sequence

from commandtime import catalog, pair, report
from commandtime.catalog import Command
from commandtime.meter import Timing
from commandtime.pair import Pair, Size
from commandtime.report import Results
from failover.cluster import NotInTime
from failovertime.pairs import NotMeasured
from failovertime.report import verdict_lines
from failovertime.sites import SUITE
from sidebyside import command as benchmark
from sidebyside import ending
from twonode.lab import LabError
from twonode.layer import LayerFailed

DESCRIPTION = """\
Time each command of mailha at a terminal, in a pair of 'mailha setup' with Postfix and Dovecot:
on a usual site, on one that is ten times as large, and 'sync push' also with 50,000 files. The
commands of pcs, crmsh and Pacemaker that do the same job stand below ours. CPU time and memory are
those of the command's own processes, without the other node and without config-sync's sender.
The exit code is 0 if all targets are met, 1 if not, and 2 if nothing could be measured."""

LIMIT = 300.0
"""Seconds after which a command is killed."""


def measure(
    sites: Sequence[Pair], size: Size, commands: Sequence[Command], runs: int
) -> list[Results]:
    """Let the pairs grow to a size, and return the medians of each pair.

    The commands and the pairs take turns, so that a slow minute of the host affects all of them.
    """
    benchmark.say(_describe(size))
    for job in [ending.in_background(site.grow, size) for site in sites]:
        job.result()
    timings: dict[tuple[Pair, Command], list[Timing]] = defaultdict(list)
    for _ in range(runs):
        for command, site in itertools.product(commands, sites):
            timings[site, command].append(_time(site, command))
    results = []
    for site in sites:
        results.append({command: _median(timings[site, command]) for command in commands})
    return results


def _time(site: Pair, command: Command) -> Timing:
    timing = site.time(command.node, command.line, LIMIT)
    if timing.code >= 0 and timing.code not in command.codes:
        raise NotMeasured(f"'{command.line}' exited with {timing.code}: {timing.screen}")
    return timing


def _median(timings: list[Timing]) -> Timing:
    """Return the run with the median of the totals, with the medians of the other figures."""
    middle = sorted(timings, key=lambda timing: timing.total)[len(timings) // 2]
    return middle._replace(
        first=statistics.median_high(timing.first for timing in timings),
        cpu=statistics.median_high(timing.cpu for timing in timings),
        memory=statistics.median_high(timing.memory for timing in timings),
    )


def _describe(size: Size) -> str:
    return (
        f"{size.users} users, {size.queue} queued messages, {size.files} more files in /etc, "
        f"{size.resources} more resources, {size.journal} more lines in the journal"
    )


def run(options: argparse.Namespace) -> int:
    """Print the tables and the targets, and return the exit code."""
    words = options.only or [""]
    commands = [row for row in catalog.ALL if any(word in row.line for word in words)]
    if not commands:
        raise NotMeasured("no command contains that text")
    commands_by_size = {pair.USUAL: commands, pair.TENFOLD: commands}
    if catalog.PUSH in commands:
        commands_by_size[pair.MANY_FILES] = [catalog.PUSH, catalog.RSYNC]
    commits = ["", options.against] if options.against else [""]
    present: dict[Size, Results] = defaultdict(dict)
    earlier: dict[Size, Results] = defaultdict(dict)
    benchmark.say("building the pairs" if options.against else "building the pair")
    with pair.running(commits) as sites:
        for size, of_size in commands_by_size.items():
            results = measure(sites, size, of_size, options.runs)
            present[size] = results[0]
            if options.against:
                earlier[size] = results[1]
            table = report.render(present[size], earlier[size])
            print(f"\n{_describe(size)}; medians\n\n{table}", flush=True)
    verdicts = report.verdicts(
        present[pair.USUAL], present[pair.TENFOLD], present[pair.MANY_FILES], earlier[pair.USUAL]
    )
    print(f"\n{verdict_lines(verdicts)}")
    return 0 if all(verdicts.values()) else 1


def main() -> int:
    """Run the benchmark, and return the exit code."""
    parser = argparse.ArgumentParser(prog="commands", description=DESCRIPTION)
    parser.add_argument(
        "--runs",
        type=benchmark.at_least(1),
        default=5,
        metavar="N",
        help="how often each command is timed (default 5)",
    )
    parser.add_argument(
        "--against",
        metavar="COMMIT",
        help="also measure a pair with this commit; check and switchover must take half its time",
    )
    parser.add_argument(
        "--only",
        action="append",
        metavar="TEXT",
        help="time only the commands that contain this text; may be repeated",
    )
    errors = (NotMeasured, NotInTime, LabError, LayerFailed, subprocess.SubprocessError, OSError)
    return benchmark.perform(parser, None, "the lab", errors, run, SUITE)
