# SPDX-License-Identifier: GPL-2.0-or-later
"""The options, preflight check and exit code of a benchmark."""

from __future__ import annotations

import argparse
import sys
from typing import Callable, Optional, Sequence, Tuple, Type

from sidebyside import ending, machine
from twonode import preflight


def perform(parser: argparse.ArgumentParser, argv: Optional[Sequence[str]], needs: str,
            errors: Tuple[Type[BaseException], ...],
            run: Callable[[argparse.Namespace], int], suite: str = "bookworm") -> int:
    """Run a benchmark if this machine can. Return its exit code, or 2 if nothing was measured.

    needs: what must run here, for the message. errors: the exceptions to print without a traceback.
    suite: the Debian release of the nodes, for the first line.
    """
    options = parser.parse_args(argv)
    findings = preflight.check()
    if findings:
        print(f"this machine cannot run {needs}:\n  " + "\n  ".join(findings), file=sys.stderr)
        return 2

    def describe_and_run() -> int:
        print(machine.describe_lab(suite), flush=True)
        return run(options)

    try:
        return ending.run_until_signal(parser.prog, describe_and_run)
    except errors as error:
        print(f"bench/{parser.prog}: {error}", file=sys.stderr)
        return 2


def at_least(least: int) -> Callable[[str], int]:
    """Return an argparse type for integers of at least `least`."""
    def number(text: str) -> int:
        value = int(text)
        if value < least:
            raise argparse.ArgumentTypeError(f"must be at least {least}, not {value}")
        return value
    return number


def say(line: str) -> None:
    """Print a line of progress to stderr."""
    print(line, file=sys.stderr, flush=True)
