# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha boot-delay``: what mailha-boot-delay.service runs before Corosync."""

from __future__ import annotations

import argparse

from mailha.cluster import boot
from mailha.cluster.stonith import COROSYNC
from mailha.common import text_files
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine

DESCRIPTION = f"""\
Wait after a boot until the other node has had the time to report the fencing of this one. A node
that joins sooner stops its Pacemaker. The time is Corosync's token and consensus and
{boot.REPORT:.0f} s more, 17 s with the defaults, and counts from the start of systemd. With sbd,
stonith-watchdog-timeout or the msgwait of its disk is added. Later it returns at once.
{boot.UNIT} calls this."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Add no arguments."""


def needs_root(options: argparse.Namespace) -> bool:
    """Return whether only root may do it."""
    return False


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Wait."""
    try:
        corosync = text_files.decode(machine.files.read(COROSYNC))
    except OSError:
        corosync = ""       # Corosync reports that itself
    seconds = boot.remaining(machine, corosync)
    if seconds:
        terminal.line(f"Corosync starts in {seconds:.0f} s: this node may just have been fenced.")
        machine.clock.sleep(seconds)
