# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha setup --answer``: serve one request of SiteNode.call().

One setup makes dozens of requests. This module loads only the function that a request names,
because loading all of setup takes longer than most of these functions take to run.
"""

from __future__ import annotations

import argparse
import sys

from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.pair.node import serve_request

DESCRIPTION = "Serve a request from 'mailha setup' or from a task."


def declare(parser: argparse.ArgumentParser) -> None:
    """Add the internal option. It has nothing to do with --answers."""
    parser.add_argument("--answer", action="store_true", help=argparse.SUPPRESS)


def needs_root(options: argparse.Namespace) -> bool:
    """Root is required, because a request may change the machine."""
    return True


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Read the request from standard input, and print the result. Raises errors.MailhaError."""
    terminal.line(serve_request(machine, sys.stdin.read()))
