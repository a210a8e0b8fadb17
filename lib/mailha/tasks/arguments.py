# SPDX-License-Identifier: GPL-2.0-or-later
"""Options that several subcommands share."""

from __future__ import annotations

import argparse
from typing import Iterable

from mailha.tasks import unit


def add_task_options(parser: argparse.ArgumentParser) -> None:
    """Add --dry-run, --yes and the hidden --in-unit, which mailha.tasks.task reads."""
    parser.add_argument("--dry-run", action="store_true", help="show the plan, and change nothing")
    parser.add_argument("--yes", action="store_true", help="start without asking for confirmation")
    parser.add_argument(unit.IN_UNIT_OPTION, action="store_true", help=argparse.SUPPRESS)


def add_ignore_option(parser: argparse.ArgumentParser) -> None:
    """Add the option that overrides a refusal."""
    parser.add_argument("--ignore", metavar="NAME", action="append", default=[],
                        help="start despite the finding with this name; may be repeated")


def add_server_option(parser: argparse.ArgumentParser) -> None:
    """Add the option for a cluster with several mail servers."""
    parser.add_argument("--server", metavar="GROUP", default="",
                        help="the mail server's group, if the cluster has several")


def server_options(name: str) -> list[str]:
    """Return the options that pass the value of --server on to the unit."""
    return [f"--server={name}"] if name else []


def ignore_options(names: Iterable[str]) -> list[str]:
    """Return the options that pass the values of --ignore on to the unit."""
    return [f"--ignore={name}" for name in names]
