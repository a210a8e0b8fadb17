# SPDX-License-Identifier: GPL-2.0-or-later
"""The entries that the ledger must have. They come from the product, so a new part adds its own."""

from __future__ import annotations

import argparse
import importlib
import pkgutil
from pathlib import Path
from typing import Dict, Set

import mailha
from mailha.cli import main
from mailha.steps.step import Step

CHECKOUT = Path(__file__).resolve().parents[2]

EXCEPTIONS = Path(__file__).with_name("exceptions.txt")

IN_RELEASE = Path(__file__).with_name("in_release.txt")

SOMETIMES = "sometimes:"
"""Begins the reason of a step that a journey applies or skips, depending on the timing."""

ONLY_SHOWING = ("check", "prove", "status", "storage", "why", "sync diff", "sync status")
"""The commands whose options change nothing on a node."""

UNCHANGING = set(
    """--help --dry-run --debug --json --list --open --show --yes
    --here --on --product --resource --server --to --mail-to --reason --timeout
    --login --own-address --own-port --port --ssh-option""".split()
)
"""The options that change nothing by themselves: they show, select, or say how to connect."""


def options() -> Set[str]:
    """Return each public option that changes something. A new one counts until it is listed."""
    parsers, entries = main.all_parsers(), set()
    for name, parser in list(parsers.items()):
        parsers.update({f"{name} {verb}": sub for verb, sub in parser.subparsers_by_name.items()})
    for name in parsers.keys() - ONLY_SHOWING:
        for action in parsers[name].arguments:
            names = set(action.option_strings[-1:]) - UNCHANGING
            if action.help != argparse.SUPPRESS:
                entries.update(f"option mailha {name} {option}" for option in names)
    return entries


def commands() -> Set[str]:
    """Return each subcommand and verb of mailha, and the other Python programs in bin/."""
    entries = set()
    for name, parser in main.all_parsers().items():
        entries.add(f"command mailha {name}")
        entries.update(f"command mailha {name} {verb}" for verb in parser.subparsers_by_name)
    for program in (CHECKOUT / "bin").glob("mailha-*"):
        if program.read_text().startswith("#!/usr/bin/python3"):
            entries.add(f"command {program.name}")
    return entries


def agents() -> Set[str]:
    """Return the start, monitor and stop of each resource agent, and each fence agent."""
    entries = {f"fence agent {agent.name}" for agent in (CHECKOUT / "fence").glob("fence_*")}
    for agent in (CHECKOUT / "agents").iterdir():
        entries.update(f"agent {agent.name} {action}" for action in ("start", "monitor", "stop"))
    return entries


def steps() -> Set[str]:
    """Return each subclass of Step that can be applied."""
    for module in pkgutil.walk_packages(mailha.__path__, "mailha."):
        importlib.import_module(module.name)
    entries, kinds = set(), [Step]
    while kinds:
        kind = kinds.pop()
        kinds += kind.__subclasses__()
        if kind.__module__.startswith("mailha.") and kind.apply is not Step.apply:
            entries.add(f"step {kind.__name__}")
    return entries


def exceptions(text: str) -> Dict[str, str]:
    """Return the reason for each entry in a version of EXCEPTIONS. Only steps can be listed."""
    reasons = {}
    for line in text.splitlines():
        if line and not line.startswith("#"):
            name, reason = line.split(maxsplit=1)
            reasons[f"step {name}"] = reason
    return reasons


def in_release() -> Dict[str, str]:
    """Return the entries that only a journey of `tests/run release` has time for, with its name."""
    journeys = {}
    for line in IN_RELEASE.read_text().splitlines():
        if line and not line.startswith("#"):
            journey, entry = line.split(maxsplit=1)
            journeys[entry] = journey
    return journeys
