# SPDX-License-Identifier: GPL-2.0-or-later
"""The last test of `tests/run all`: every command, agent and step has succeeded at least once."""

from __future__ import annotations

from ledger import book, required


def test_every_command_agent_and_step_has_succeeded():
    recorded = book.read()
    exceptions = required.exceptions(required.EXCEPTIONS.read_text())
    wanted = required.commands() | required.agents() | required.steps()
    problems = []
    for entry in sorted(wanted - recorded - set(exceptions)):
        problems.append(f"{entry} has not succeeded in any test; run it in a stage of a journey")
    for entry in sorted(recorded & set(exceptions)):
        if not exceptions[entry].startswith(required.SOMETIMES):
            problems.append(f"{entry} has succeeded; remove it from {required.EXCEPTIONS.name}")
    assert not problems, "\n".join(problems)
