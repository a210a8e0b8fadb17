# SPDX-License-Identifier: GPL-2.0-or-later
"""The options and the exit code of bench/failover."""

from __future__ import annotations

import argparse
import contextlib
import os
import re
import subprocess
from typing import Callable, Iterator, Sequence

from failover.cluster import NotInTime
from failover.mailboxes import Refused
from failovertime import drbd, ranges, report, rounds, sender
from failovertime.pairs import ByEarlierSetup, ByHand, BySetup, NotMeasured, Pair
from failovertime.sites import SITES, SUITE, Site
from sidebyside import command, ending
from twonode.lab import LabError
from twonode.layer import LayerFailed

DESCRIPTION = """\
Measure the seconds without mail after a fault, in a pair made by 'mailha setup' and in the same
site built by hand. The pairs run at the same time, and get each fault in turn. With three runs,
each site takes 10 to 20 minutes. With DRBD, the pairs run one after the other, which takes much
longer. The nodes have Debian 12; for the site 'dovecot', LAB_SUITE=forky in the environment chooses
Debian testing. That site also gets mail from a real Postfix, whose log shows the share of messages
that it had to defer. The exit code is 0 if all targets are met, 1 if not, and 2 if nothing could be
measured."""


@contextlib.contextmanager
def running(pairs: Sequence[Pair], runs: int) -> Iterator[None]:
    """Build the pairs of a site, and remove them at the end. runs: of each fault."""
    site = pairs[0].site
    command.say(f"{site.title}: building {len(pairs)} pairs")
    with contextlib.ExitStack() as labs:
        for pair in pairs:
            labs.callback(pair.lab.down)
            pair.lab.up(wait=False)
        jobs = [ending.in_background(pair.build) for pair in pairs]
        if site.has_sender:
            jobs += [ending.in_background(sender.install, pair, runs) for pair in pairs]
        for job in jobs:
            job.result()
        yield


def both_pairs(site: Site, token: int) -> tuple[BySetup, ByHand]:
    """Return a site's pair by setup and its pair by hand. They are not built yet."""
    return BySetup(f"fs{os.getpid()}", site, token), ByHand(f"fh{os.getpid()}", site, token)


def print_results(site: Site, results: report.Results, options: argparse.Namespace,
                  commit: str | None = None) -> bool:
    """Print the figures of one site; return whether it meets its targets.

    commit: that of the third pair.
    """
    parts = [f"{site.title}; token {options.token} s; seconds: median (range)",
             report.table(results)]
    verdicts = report.verdicts(site, results)
    if site.has_sender:
        messages = {key: [run.sent for run in runs] for key, runs in results.items()}
        parts.append(sender.table(messages))
        verdicts.update(sender.verdicts(messages))
    if commit:
        verdicts.update(report.verdicts_against(site, results, commit))
    if options.timeline:
        parts.append(report.timelines(results))
    print("\n" + "\n\n".join([*parts, report.verdict_lines(verdicts)]), flush=True)
    return all(verdicts.values())


def measure(site: Site, options: argparse.Namespace) -> bool:
    """Measure one site; return whether it meets its targets."""
    if site.has_drbd:
        options = argparse.Namespace(**{**vars(options), "token": drbd.TOKEN})
        return print_results(site, drbd.measure(site, options.runs), options)
    pairs: list[Pair] = [*both_pairs(site, options.token)]
    if options.against:
        pairs.append(ByEarlierSetup(f"fe{os.getpid()}", site, options.token, options.against))
    with running(pairs, options.runs):
        return print_results(site, rounds.measure(pairs, options.runs), options, options.against)


def run(options: argparse.Namespace) -> int:
    """Measure the chosen sites; return the exit code."""
    sites = [SITES[name] for name in options.site or SITES]
    if options.against and any(site.has_drbd for site in sites):
        raise NotMeasured("--against cannot compare pairs with DRBD, which do not run at the same "
                          "time; choose other sites with --site")
    if options.against and options.runs < ranges.FEWEST_RUNS:
        raise NotMeasured(f"--against needs at least {ranges.FEWEST_RUNS} runs, to tell a "
                          "difference from chance")
    return 0 if all([measure(site, options) for site in sites]) else 1


def main() -> int:
    """Run the benchmark, and return the exit code."""
    parser = argparse.ArgumentParser(prog="failover", description=DESCRIPTION)
    parser.add_argument("--site", action="append", choices=SITES,
                        help="measure only this site; may be repeated")
    parser.add_argument("--against", type=_commit, metavar="COMMIT",
                        help="also measure a pair made by the setup of this commit, given as a "
                             "hash; the checkout must not be slower than chance explains")
    return perform(parser, run)


def _commit(text: str) -> str:
    """The packages are cached under this text, so it must not be a name that can move."""
    if not re.fullmatch(r"[0-9a-f]{7,40}", text):
        raise argparse.ArgumentTypeError(f"must be the hash of a commit, not '{text}'")
    return text


def perform(parser: argparse.ArgumentParser, benchmark: Callable[[argparse.Namespace], int]) -> int:
    """Add the options for the pairs, run a benchmark, and return the exit code."""
    parser.add_argument("--runs", type=command.at_least(1), default=3, metavar="N",
                        help="how often each pair is measured (default 3)")
    parser.add_argument("--token", type=command.at_least(1), default=3, metavar="SECONDS",
                        help="Corosync's token in each pair (default 3)")
    parser.add_argument("--timeline", action="store_true",
                        help="also show when each resource has stopped and started")
    errors = (NotMeasured, NotInTime, Refused, LabError, LayerFailed, subprocess.SubprocessError,
              OSError)
    return command.perform(parser, None, "the lab", errors, benchmark, SUITE)
