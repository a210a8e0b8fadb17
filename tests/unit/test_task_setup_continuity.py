# SPDX-License-Identifier: GPL-2.0-or-later
"""What ran before setup runs afterwards, or setup names it."""

from __future__ import annotations

import pytest
from fake_pair import serving_pair
from test_task_setup_move import run_move, single_server
from test_task_setup_running import set_up

from mailha.check.site import SiteFacts
from mailha.services import contents, records
from mailha.services.contents import SERVICES, SiteUnit
from mailha.site.agents import unstarted
from mailha.tasks.setup import move

UNIT = "rules.service"


def with_unit(part, name=UNIT):
    """Return a single server with one more unit, which has no process."""
    pair = single_server()
    listed = pair.site.contents
    pair.site.contents = listed._replace(
        units=[*listed.units, SiteUnit(name, part)],
        guarded={**listed.guarded, name: listed.resource(part) if part else "dovecot_imapd"},
    )
    pair.alice.add_unit(name, active=True)
    pair.bob.add_unit(name)
    return pair


@pytest.mark.parametrize("node", ["alice", "bob"])
def test_claimed_unit_that_the_agent_leaves_out_ends_the_move(node):
    pair = with_unit("")
    pair.machines[node].left_out.add(UNIT)
    assert f"{UNIT} ran on the single server, but is not running on {node}" in run_move(pair)
    assert pair.alice.is_active(UNIT)
    pair.alice.systemd.stop(UNIT)
    assert run_move(pair) == ""


def test_unit_that_does_not_come_back_after_the_commit_is_named():
    pair = with_unit(SERVICES)
    pair.alice.left_out.add(UNIT)
    assert run_move(pair) == ""
    assert f"warning: {UNIT} ran before setup" in pair.alice.read(move.LOG)


@pytest.mark.parametrize(
    "name, properties",
    [
        (UNIT, {"ActiveState": "inactive"}),
        (UNIT, {"TriggeredBy": "rules.socket"}),
        (UNIT, {"TriggeredBy": "rules.timer"}),
        ("postgresql.service", {}),
        ("dovecot.socket", {}),
    ],
)
def test_finished_idle_or_wrapping_unit_is_not_missed(name, properties):
    pair = with_unit("", name)
    pair.alice.relations[name] = properties
    pair.alice.left_out.add(name)
    assert run_move(pair) == ""
    assert f"{name} ran before setup" not in pair.alice.read(move.LOG)


def test_service_of_the_machine_that_stops_with_the_site_is_started_again(monkeypatch):
    pair = single_server()
    pair.alice.add_unit("exporter.service", active=True)
    pair.alice.relations["dovecot.service"] = {"RequiredBy": "exporter.service"}
    stop = pair.alice.systemd.stop

    def stop_with_dependent(name):
        if name == "dovecot.service":
            stop("exporter.service")
        return stop(name)

    monkeypatch.setattr(pair.alice.systemd, "stop", stop_with_dependent)
    assert run_move(pair) == ""
    assert pair.alice.is_active("exporter.service")
    assert "exporter.service belongs to the machine" in pair.alice.read(move.LOG)


@pytest.mark.all
def test_stopped_firewall_is_found_and_started():
    name = "bm-iptables.service"

    def damaged():
        pair = serving_pair(recipient="")
        listed = pair.site.contents
        listed = listed._replace(
            units=[*listed.units, SiteUnit(name, SERVICES, oneshot=True)],
            guarded={**listed.guarded, name: listed.resource(SERVICES)},
        )
        for machine in (pair.alice, pair.bob):
            machine.add_unit(name)
            machine.write(contents.FILE, listed.to_json())
        pair.alice.write(records.path_of(listed.resource(SERVICES)), "")
        assert unstarted.find(pair.alice, listed) == [name]
        pair.alice.facts["site"] = SiteFacts(unmet={"site-stopped": [name]})
        return pair

    for pair in set_up(damaged, ""):
        listed = contents.read(pair.bob)
        assert unstarted.find(pair.alice, listed) == []
        pair.alice.systemd.stop(name)
        assert unstarted.find(pair.alice, listed) == [name]


def test_running_unit_is_found_if_the_agent_of_its_resource_would_not_start_it():
    name, pair = "bm-iptables.service", serving_pair(recipient="")
    listed = pair.site.contents._replace(
        units=[SiteUnit(name, "", oneshot=True)], guarded={name: "bluemind_services"}
    )
    pair.alice.add_unit(name)
    pair.alice.systemd.start(name)
    pair.alice.write(records.path_of(listed.resource(SERVICES)), "")
    assert unstarted.find(pair.alice, listed) == [name]
