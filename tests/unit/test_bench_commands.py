# SPDX-License-Identifier: GPL-2.0-or-later
"""The tables and the targets of bench/commands."""

import argparse
import contextlib
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "bench"))

from commandtime import catalog, cli, pair  # noqa: E402
from commandtime.meter import Timing  # noqa: E402


class SteadyPair:
    """Each command takes half a second. With an earlier commit, only `check` takes longer."""

    def __init__(self, commit):
        self._commit = commit

    def grow(self, size):
        pass

    def time(self, node, line, limit):
        total = 2.0 if self._commit and line == catalog.CHECK.line else 0.5
        code = next(row.codes[0] for row in catalog.ALL if row.line == line)
        return Timing(0.1, total, 0.4, 50.0, code, "")


def test_each_target_is_judged_against_its_own_measure(monkeypatch, capsys):
    def running(commits):
        return contextlib.nullcontext([SteadyPair(commit) for commit in commits])

    monkeypatch.setattr(pair, "running", running)
    assert cli.run(argparse.Namespace(only=None, against="abc", runs=2)) == 1
    lines = capsys.readouterr().out.splitlines()
    assert [line for line in lines if line.startswith("MISSED")] == [
        "MISSED mailha switchover --dry-run takes 1.00 times as long as before; at most 0.5"
    ]
    assert "met    mailha check takes 0.25 times as long as before; at most 0.5" in lines
    assert sum(line.startswith("| mailha sync push") for line in lines) == 3
