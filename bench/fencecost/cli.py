# SPDX-License-Identifier: GPL-2.0-or-later
"""The command line of bench/fence."""

from __future__ import annotations

import argparse
import os
import subprocess
from pathlib import Path
from typing import Optional, Sequence

from sidebyside import command, machine
from twonode import boot, image
from twonode.enter import CommandFailed

from fencecost import contestants, promises, report, rounds, stage

FEWEST_ROUNDS = 3
USUAL_ROUNDS = 20

KNOWN_ERRORS = (stage.BenchFailed, image.ImageFailed,
                boot.BootFailed, CommandFailed, subprocess.SubprocessError, OSError)


def parser() -> argparse.ArgumentParser:
    """Return the parser of the command line."""
    top = argparse.ArgumentParser(
        prog="fence", description="Measure how long a verified fencing takes, compared with the "
        "standard fence agents.")
    top.add_argument("--rounds", type=command.at_least(FEWEST_ROUNDS), default=USUAL_ROUNDS,
                     metavar="N",
                     help=f"the number of rounds (default {USUAL_ROUNDS})")
    top.add_argument("--json", type=Path, metavar="FILE", help="write all raw figures to FILE")
    return top


def main(argv: Optional[Sequence[str]] = None) -> int:
    """Measure, print, and return the exit code: 0 targets met, 1 not met, 2 not measured."""
    return command.perform(parser(), argv, "a sandbox", KNOWN_ERRORS, _run, stage.SUITE)


def _run(options: argparse.Namespace) -> int:
    with stage.running(command.say) as (place, facts):
        before = os.getloadavg()[0]
        results = rounds.run(place, contestants.ALL, options.rounds, command.say)
        load = [before, os.getloadavg()[0]]
        left = place.sessions_left()
    measured, described = list(results.values()), [machine.describe_lab(stage.SUITE), *facts]
    verdicts = promises.judge(results, left)
    if options.json:
        options.json.write_text(report.as_json(measured, verdicts, described, load))
    print("\n".join([
        *facts, f"{options.rounds} rounds, load {load[0]:.1f} before and {load[1]:.1f} after",
        "", report.table(measured), "", *report.verdict_lines(verdicts)]))
    return 0 if all(verdict.met for verdict in verdicts) else 1
