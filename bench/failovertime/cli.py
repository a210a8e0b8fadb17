# SPDX-License-Identifier: GPL-2.0-or-later
"""The options and the exit code of bench/failover."""

from __future__ import annotations

import argparse
import contextlib
import os
import subprocess
from typing import Callable, Iterator

from failover.cluster import NotInTime
from failover.mailboxes import Refused
from failovertime import drbd, report, rounds, sender
from failovertime.pairs import ByHand, BySetup, NotMeasured
from failovertime.sites import SITES, SUITE, Site
from sidebyside import command, ending
from twonode.lab import LabError

DESCRIPTION = """\
Measure the seconds without mail after a fault, in a pair made by 'mailha setup' and in the same
site built by hand. Both pairs run at the same time, and get each fault in turn. Each site takes
10 to 20 minutes. With DRBD, the pairs run one after the other, which takes much longer. The nodes
have Debian 12; for the site 'dovecot', LAB_SUITE=forky in the environment chooses Debian testing.
That site also gets mail from a real Postfix, whose log shows the longest delay of a message.
The exit code is 0 if all targets are met, 1 if not, and 2 if nothing could be measured."""


@contextlib.contextmanager
def both_pairs(site: Site, token: int) -> Iterator[tuple[BySetup, ByHand]]:
    """Build the site by setup and by hand, and remove both pairs at the end."""
    pairs = BySetup(f"fs{os.getpid()}", site, token), ByHand(f"fh{os.getpid()}", site, token)
    command.say(f"{site.title}: building both pairs")
    with contextlib.ExitStack() as labs:
        for pair in pairs:
            labs.callback(pair.lab.down)
            pair.lab.up(wait=False)
        jobs = [ending.in_background(pair.build) for pair in pairs]
        if site.has_sender:
            jobs += [ending.in_background(sender.install, pair) for pair in pairs]
        for job in jobs:
            job.result()
        yield pairs


def print_results(site: Site, results: report.Results, options: argparse.Namespace) -> bool:
    """Print the figures of one site; return whether it meets its targets."""
    verdicts = report.verdicts(site, results)
    print(f"\n{site.title}; token {options.token} s; medians in seconds", report.table(results),
          *([report.timelines(results)] if options.timeline else []),
          report.verdict_lines(verdicts), sep="\n\n", flush=True)
    return all(verdicts.values())


def measure(site: Site, options: argparse.Namespace) -> bool:
    """Measure one site; return whether it meets its targets."""
    if site.has_drbd:
        options = argparse.Namespace(**{**vars(options), "token": drbd.TOKEN})
        return print_results(site, drbd.measure(site, options.runs), options)
    with both_pairs(site, options.token) as pairs:
        is_met = print_results(site, rounds.measure(pairs, options.runs), options)
        if not site.has_sender:
            return is_met
        delays = sender.collect(pairs)
    verdicts = sender.verdicts(delays)
    print(f"\n{sender.table(delays)}\n\n{report.verdict_lines(verdicts)}", flush=True)
    return is_met and all(verdicts.values())


def run(options: argparse.Namespace) -> int:
    """Measure the chosen sites; return the exit code."""
    return 0 if all([measure(SITES[name], options) for name in options.site or SITES]) else 1


def main() -> int:
    """Run the benchmark, and return the exit code."""
    parser = argparse.ArgumentParser(prog="failover", description=DESCRIPTION)
    parser.add_argument("--site", action="append", choices=SITES,
                        help="measure only this site; may be repeated")
    return perform(parser, run)


def perform(parser: argparse.ArgumentParser, benchmark: Callable[[argparse.Namespace], int]) -> int:
    """Add the options for two pairs, run a benchmark, and return the exit code."""
    parser.add_argument("--runs", type=command.at_least(1), default=3, metavar="N",
                        help="how often each pair is measured (default 3)")
    parser.add_argument("--token", type=command.at_least(1), default=3, metavar="SECONDS",
                        help="Corosync's token in both pairs (default 3)")
    parser.add_argument("--timeline", action="store_true",
                        help="also show when each resource has stopped and started")
    errors = (NotMeasured, NotInTime, Refused, LabError, subprocess.SubprocessError, OSError)
    return command.perform(parser, None, "the lab", errors, benchmark, SUITE)
