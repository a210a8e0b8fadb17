# SPDX-License-Identifier: GPL-2.0-or-later
"""The journal. machine.journal has the lines that mailha has logged."""

from __future__ import annotations

from fake_pair import isolation
from fake_pair.registry import on, replaces


@on("new")
def create_journal(machine):
    machine.journal = []


@replaces("mailha.console.journal._send")
def log(lines, level):
    pair = isolation.current_pair()
    pair.require_alive()
    pair.processes[-1].machine.journal.extend(lines)
