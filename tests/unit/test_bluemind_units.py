# SPDX-License-Identifier: GPL-2.0-or-later
"""BlueMind's firewall, and the forms that bm-postgresql.service may have."""

from __future__ import annotations

import pytest
from fake_machine import FakeUnit

from mailha.node.firewall import Rules
from mailha.products.bluemind import firewall
from mailha.products.bluemind.product import PRODUCT
from mailha.products.bluemind.profile import FIREWALL
from mailha.services import contents

OWN, DEBIAN, RPM = "bm-postgresql.service", "postgresql@16-main.service", "postgresql-16.service"


@pytest.mark.parametrize(
    "kind, command, other, expected",
    [
        ("notify", "/opt/postgresql", DEBIAN, OWN),
        ("oneshot", "/usr/bin/pg_ctlcluster", DEBIAN, OWN),
        ("oneshot", "/bin/true", DEBIAN, DEBIAN),
        ("oneshot", "/bin/systemctl", DEBIAN, DEBIAN),
        ("oneshot", "/bin/true", RPM, RPM),
    ],
)
def test_agent_watches_the_unit_that_holds_the_database(mailnode, kind, command, other, expected):
    machine, own = mailnode.machine, mailnode.unit("postgresql")
    own.properties.update(kind=kind, commands=[[command]])
    machine.files.put("/etc/postgresql/16/main/postgresql.conf", b"")
    machine.files.put("/usr/pgsql-16/bin/postgres", b"")
    machine.systemd.add(other, FakeUnit(program=own.program))
    assert PRODUCT.find_units(machine, ["postgresql"], 1, None)["postgresql"].name == expected


def test_second_database_cluster_is_not_claimed(mailnode):
    assert PRODUCT.leaves_out(mailnode.machine, [OWN, DEBIAN]) == {DEBIAN}


@pytest.mark.parametrize(
    "enabled, listed, is_loaded",
    [
        ("enabled", None, True),
        ("disabled", None, False),
        ("disabled", [FIREWALL], True),
        ("enabled", [], False),
    ],
)
def test_firewall_is_loaded_before_any_service_listens(mailnode, enabled, listed, is_loaded):
    mailnode.machine.systemd.add(FIREWALL, FakeUnit(remain=True, properties={"enabled": enabled}))
    if listed is not None:
        site = contents.Contents(units=[contents.SiteUnit(name, "") for name in listed])
        mailnode.machine.files.put(contents.FILE, site.to_json().encode())
    assert (mailnode.started().launched()[0] == FIREWALL) == is_loaded


def test_only_the_ports_of_blueminds_chain_are_internal():
    text = "-A bmports -p tcp -m tcp --dport 5702:5703 -j DROP\n"
    text += "-A INPUT -p tcp -m tcp --dport 110 -j DROP\n"
    assert firewall.internal_ports([Rules([], text)]) == {5702, 5703}


def test_guard_of_the_resource_does_not_block_what_runs_before_its_start():
    assert not any(map(PRODUCT.runs_unit, PRODUCT.prepares))
