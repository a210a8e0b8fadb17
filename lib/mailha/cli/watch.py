# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha watch``: what mailha-watch.timer runs each minute."""

from __future__ import annotations

import argparse

from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.operations import watch

DESCRIPTION = """\
Probe the mail's path if this is the active node, and send the alerts that are due.
mailha-watch.timer calls this each minute on both nodes; 'mailha status' shows the result."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Give the parser its arguments: there are none."""


def needs_root(options: argparse.Namespace) -> bool:
    """Return True: the settings include passwords."""
    return True


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Run once. Raises errors.Failed."""
    watch.run(machine, terminal.line)
