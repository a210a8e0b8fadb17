# SPDX-License-Identifier: GPL-2.0-or-later
"""Run the agents on a fake machine."""

from types import SimpleNamespace

from mailha.agent import run


def run_agents_on(monkeypatch, machine):
    """Make run.perform() use this machine, and measure its timeouts with that machine's clock."""
    monkeypatch.setattr(run, "Machine", lambda: machine)
    monkeypatch.setattr(run, "time", SimpleNamespace(monotonic=machine.clock.monotonic))
