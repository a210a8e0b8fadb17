# SPDX-License-Identifier: GPL-2.0-or-later
"""The options and the exit code of bench/busy."""

from __future__ import annotations

import argparse
import resource

from busysite import deliveries, load, users
from failovertime import cli, report, rounds
from sidebyside import command

DESCRIPTION = """\
Measure a busy site with Postfix and Dovecot, in a pair made by 'mailha setup' and in the same site
built by hand: the deliveries per second, the bytes written, the seconds without mail under load,
what waiting mail programs notice, and how many of their inboxes do not open after a power cut. At
the end, the pair built by hand gets the faults again with ocf:heartbeat:portblock. It takes about
an hour. The nodes have Debian 12; LAB_SUITE=forky in the environment chooses Debian testing. The
exit code is 0 if all targets are met, 1 if not, and 2 if nothing could be measured."""


def run(options: argparse.Namespace) -> int:
    """Print the figures; return the exit code."""
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    pairs = cli.both_pairs(load.SITE, options.token)
    with cli.running(pairs, options.runs):
        command.say("measuring the deliveries")
        for pair in pairs:
            deliveries.create_mailboxes(pair)
        table, verdicts = deliveries.compare(*pairs, options.runs)
        print(f"\n{table}\n\n{report.verdict_lines(verdicts)}", flush=True)
        command.say("filling the queues")
        for pair in pairs:
            load.fill_queue(pair)
        results = rounds.measure(pairs, options.runs, users.waiting)
        _, by_hand = pairs
        by_hand.add_portblock()
        results.update(rounds.measure([by_hand], options.runs, users.waiting))
    is_fast = cli.print_results(load.SITE, results, options)
    of_users = users.verdicts(results)
    print(f"\n{users.table(results)}\n\n{report.verdict_lines(of_users)}")
    return 0 if is_fast and all(verdicts.values()) and all(of_users.values()) else 1


def main() -> int:
    """Run the benchmark, and return the exit code."""
    return cli.perform(argparse.ArgumentParser(prog="busy", description=DESCRIPTION), run)
