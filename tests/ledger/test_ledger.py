# SPDX-License-Identifier: GPL-2.0-or-later
"""The last test of `tests/run all`: every command, option, agent and step has succeeded once."""

from __future__ import annotations

from ledger import book, required


def test_every_command_agent_and_step_has_succeeded():
    recorded = book.read()
    exceptions = required.exceptions(required.EXCEPTIONS.read_text())
    wanted = required.commands() | required.options() | required.agents() | required.steps()
    problems = []
    for entry in sorted(wanted - recorded - set(exceptions) - set(required.in_release())):
        place = "on the fake pair" if entry.startswith("option") else "in a stage of a journey"
        problems.append(f"{entry} has not succeeded in any test; run it {place}")
    for entry in sorted(recorded & set(exceptions)):
        if not exceptions[entry].startswith(required.SOMETIMES):
            problems.append(f"{entry} has succeeded; remove it from {required.EXCEPTIONS.name}")
    assert not problems, "\n".join(problems)
