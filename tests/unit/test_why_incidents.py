# SPDX-License-Identifier: GPL-2.0-or-later
"""How many inputs ``mailha why`` simulates. A fake scheduler restarts the resource each time."""

from __future__ import annotations

import pytest
from why_records import BEGIN, cib, logs, operation, series

from mailha.why import incident_text
from mailha.why.causes import Cause, InputAnalysis
from mailha.why.changes import changes
from mailha.why.fencings import Fencing
from mailha.why.incidents import INITIAL_INPUT_COUNT, IncidentFinder
from mailha.why.node_losses import LossAnalyzer

RESTART = frozenset({("stop", "mail", "alice"), ("start", "mail", "alice")})


class Restarts:
    """Blames each new failure for a restart of the resource, and counts the inputs."""

    def __init__(self, effects=RESTART):
        self.explained, self._effects = [], effects

    def explain(self, before, now):
        self.explained.append(now)
        causes = [Cause(change, getattr(change.now, "when", now.when), self._effects)
                  for change in changes(before or now, now, frozenset())]
        return InputAnalysis(before or now, now, frozenset(), self._effects, causes)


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


def remarks(inputs, effects=RESTART, fencings=()):
    """Return the remarks on the first incident."""
    finder = IncidentFinder(Restarts(effects), fencings, logs(), lambda done, total: None)
    incident = finder.since(series(*inputs), 0)[0]
    return " ".join(incident_text.remarks(incident, LossAnalyzer(logs())))


@pytest.mark.parametrize("stop, start, named", [
    (60, 9, "was the stop of mail on alice: 60 s."),
    (2, 9, "was the start of mail on bob: 9 s."),
    (0, 0, "")])
def test_slowest_action_of_the_outage_is_named_and_none_before_or_after_it(stop, start, named):
    failure = operation("monitor", 200, 1, interval=10000)
    stopped = failure + operation("stop", 201, seconds=stop)
    text = remarks([cib(100, 1, operation("start", 0, seconds=90)),
                    cib(200, 2, operation("start", 0, seconds=90) + failure),
                    cib(280, 3, stopped, operation("start", 262, seconds=start)),
                    cib(800, 4, stopped, operation("stop", 600, seconds=120))])
    assert text.partition("The slowest recorded action ")[2] == named


def test_fencing_counts_as_an_action_with_its_failed_attempts():
    started = operation("start", 0)
    inputs = [cib(10, 1, started, dc="bob"),
              cib(200, 2, started, dc="bob", states=("lost", "online")),
              cib(260, 3, "", operation("start", 241, seconds=9), dc="bob",
                  states=("left", "online"))]
    fencings = [Fencing("alice", BEGIN + at, succeeded, "pacemaker-controld", "bob", "bob", "")
                for at, succeeded in ((220, False), (240, True))]
    effects = frozenset({("stonith", "", "alice"), ("start", "mail", "bob")})
    assert "was the fencing of alice: 40 s." in remarks(inputs, effects, fencings)
