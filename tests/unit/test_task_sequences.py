# SPDX-License-Identifier: GPL-2.0-or-later
"""No sequence of tasks, faults and interruptions leaves the fake pair without a way out.

Each run tries the same sequences. To try others, and to shorten one that fails:

    MAILHA_SEED=1 MAILHA_EXAMPLES=100 pytest tests/unit/test_task_sequences.py
"""

from __future__ import annotations

import os
import random

import pytest
from eventful_pair import FAULTS, INTERRUPTIONS, TASKS, EventfulPair, stand_ins  # noqa: F401
from hypothesis import HealthCheck, Phase, example, given, seed, settings
from hypothesis import strategies as st
from test_task_backup import scopes  # noqa: F401
from test_task_takeover import network  # noqa: F401

pytestmark = pytest.mark.all

OTHER_SEED = os.environ.get("MAILHA_SEED")

LENGTH = 4

CHOICES = (
    [*TASKS, *FAULTS],
    ["active", "standby"],
    [None, None, *INTERRUPTIONS],
    range(0, 100, 2),
    [False, False, True],
)
"""An event: its name, its node, how and when a task is interrupted, and whether it is noticed."""


def as_events(data):
    numbers, events = iter(data), []
    for _ in range(LENGTH):
        events.append([values[next(numbers) % len(values)] for values in CHOICES])
    return events


# With st.lists(), most of the few examples would be variations of the previous one.
SIZE = LENGTH * len(CHOICES)
SEQUENCES = st.binary(min_size=SIZE, max_size=SIZE).map(as_events)


def with_fixed_sequences(test):
    """Add the sequences of each run. What a seed draws changes with the release of hypothesis."""
    generator = random.Random(7)
    for mirror in ["", "mail"] * 4:
        test = example(mirror=mirror, events=as_events(generator.randbytes(SIZE)))(test)
    return test


STANDBY_LOST_IN_AN_UPDATE = [
    ["update", "standby", "kill", 36, False],
    ["replace", "active", None, 0, False],
]


@with_fixed_sequences
@example(mirror="mail", events=STANDBY_LOST_IN_AN_UPDATE)
@seed(int(OTHER_SEED or 0))
@settings(
    phases=[Phase.generate, Phase.shrink] if OTHER_SEED else [Phase.explicit],
    suppress_health_check=list(HealthCheck),
    report_multiple_bugs=False,
)
@given(mirror=st.sampled_from(["", "mail"]), events=SEQUENCES)
def test_status_leads_to_a_pair_that_can_back_up_and_switch_over(mirror, events):
    pair = EventfulPair(mirror)
    for name, role, interruption, percent, is_noticed in events:
        if name in FAULTS:
            pair.fault(name, role)
        else:
            pair.task(name, role, interruption, percent)
        if is_noticed:  # otherwise the next event meets what this one has left
            pair.follow_remedies()
    pair.require_recovery()


@pytest.mark.parametrize("task", ["backup", "restore"])
def test_status_advises_a_takeover_if_a_node_dies_while_the_services_are_stopped(task):
    eventful = EventfulPair()
    pair = eventful.pair

    def die_when_stopped(argv):
        if not eventful.serving:
            del pair.before_command
            pair.alice.power_off(is_clean=False)
            pair.require_alive()

    pair.before_command = die_when_stopped
    pair.run(TASKS[task][0])
    eventful.wait()
    assert "mailha takeover" in pair.run("status", on="bob").out
    eventful.follow_remedies()
