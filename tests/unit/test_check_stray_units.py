# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha check` names a service of the mail server that runs next to the cluster."""

import pytest
from configurations import configuration
from fake_machine import FakeMachine, FakeUnit
from test_check import GUARD, IP, collected, disk, facts, findings_of, group, primitive, situation

from mailha.check import rules
from mailha.check.node import UnitFacts
from mailha.cluster import cib
from mailha.node.systemd import LIST_UNITS

KOPANO = primitive("mail", "ocf:mailha:kopano", services="server dagent")
BLUEMIND = primitive("mail", "ocf:mailha:bluemind", services="core")

ROWS = [rule for rule in rules.TABLE if rule.key in ("units", "stray_units")]


def stray(resources, *, running=(), wanted_by=None):
    """Return the stray units of a node. wanted_by: the target of each enabled unit."""
    machine, wanted_by = FakeMachine(), wanted_by or {}
    for name in {"kopano-server", "kopano-dagent", "bm-core", *running, *wanted_by}:
        machine.systemd.add(f"{name}.service", FakeUnit())
    for name, target in wanted_by.items():
        machine.files.put(f"/etc/systemd/system/{target}.target.wants/{name}.service", b"")
    listing = "".join(f"{name}.service loaded active running\n" for name in running)
    machine.children.answer(LIST_UNITS, stdout=listing.encode())
    found = collected(machine, cib.parse(configuration(resources=resources)), "alice", ROWS)
    assert not found.unknown
    return found.stray_units


@pytest.mark.parametrize(
    "use", [{"running": ["kopano-search"]}, {"wanted_by": {"kopano-search": "multi-user"}}]
)
def test_kopano_search_is_stray_until_a_resource_runs_it(use):
    assert stray(KOPANO, **use) == ["kopano-search.service"]
    assert not stray(KOPANO.replace("server dagent", "server dagent search"), **use)
    assert not stray(KOPANO + primitive("search", "systemd:kopano-search"), **use)


def test_services_of_the_resource_and_of_other_programs_are_not_stray():
    assert not stray(KOPANO, running=["kopano-server", "kopano-dagent", "apache2", "bm-tika"])


def test_unit_inside_blueminds_target_is_stray_only_while_it_runs():
    wanted_by = {"bm-tika": "bluemind", "bm-iptables": "multi-user"}
    assert not stray(BLUEMIND, wanted_by=wanted_by)
    assert stray(BLUEMIND, running=["bm-tika"], wanted_by=wanted_by) == ["bm-tika.service"]


def test_finding_names_the_unit_unless_it_is_meant_for_one_node():
    units = ["kopano-search.service"]
    finding = findings_of(situation(alice=facts("alice", stray_units=units)))["no-resource"]
    assert (finding.level, finding.node) == ("warning", "alice")
    assert finding.remedy.startswith("systemctl disable --now kopano-search.service;")
    state = situation(alice=facts("alice", stray_units=units, one_node=units))
    assert "no-resource" not in findings_of(state)


def test_unguarded_members_of_blueminds_target_stay_enabled():
    bluemind = group(GUARD, disk("lib"), IP, primitive("imapd", "ocf:mailha:bluemind"))
    units = {"imapd": [UnitFacts("bm-core.service", "loaded", "inactive", "enabled", False)]}
    finding = findings_of(situation(bluemind, alice=facts("alice", units=units)))["unguarded"]
    assert finding.remedy == "mailha guards on imapd" and "boot" not in finding.found
