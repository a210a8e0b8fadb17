# SPDX-License-Identifier: GPL-2.0-or-later
"""How many inputs ``mailha why`` simulates. A fake scheduler restarts the resource each time."""

from __future__ import annotations

import pytest
from why_records import BEGIN, cib, logs, operation, series

from mailha.why import incident_text
from mailha.why.causes import Cause, InputAnalysis
from mailha.why.changes import changes
from mailha.why.incidents import INITIAL_INPUT_COUNT, IncidentFinder

RESTART = frozenset({("stop", "mail", "alice"), ("start", "mail", "alice")})


class Restarts:
    """Blames each new failure for a restart of the resource, and counts the inputs."""

    def __init__(self):
        self.explained = []

    def explain(self, before, now):
        self.explained.append(now)
        causes = [Cause(change, change.now.when, RESTART)
                  for change in changes(before or now, now, frozenset())]
        return InputAnalysis(before or now, now, frozenset(), RESTART, causes)


@pytest.fixture(scope="module")
def flapping():
    """A resource that fails once a minute, 200 times."""
    return series(*(cib(at, at, operation("start", at - 58)
                        + operation("monitor", at, 7, interval=10000))
                    for at in range(60, 12001, 60)))


def test_last_incident_needs_only_the_last_inputs(flapping):
    scheduler = Restarts()
    incidents = IncidentFinder(scheduler, [], logs(), lambda done, total: None).latest(flapping)
    assert incidents[-1].began == BEGIN + 12000 and len(scheduler.explained) == INITIAL_INPUT_COUNT


def test_since_explains_only_that_time_and_reports_progress(flapping):
    progress = []
    incidents = IncidentFinder(Restarts(), [], logs(),
                               lambda *counts: progress.append(counts)).since(
        flapping, BEGIN + 11900)
    assert [incident.began - BEGIN for incident in incidents] == [11940, 12000]
    assert progress == [(done, 17) for done in range(1, 18)]


def test_a_lost_node_with_a_watchdog_needs_no_takeover():
    options = '<crm_config><cluster_property_set id="o"><nvpair id="a" name="have-watchdog" ' \
        'value="true"/><nvpair id="b" name="stonith-watchdog-timeout" value="20s"/>' \
        "</cluster_property_set></crm_config><nodes>"
    [now] = series(cib(0, 1, states=("online", "lost")).replace(b"<nodes>", options.encode()))
    [text] = [item.text for item in incident_text.open_items(now, [], None) if "bob" in item.text]
    assert "after its watchdog timeout" in text
