# SPDX-License-Identifier: GPL-2.0-or-later
"""The notes about a node that cannot hold or wake its clients."""

from __future__ import annotations

import pytest
from fake_machine import FakeMachine
from fake_pair import serving_pair
from situations import with_fact

from mailha.check import clients
from mailha.cluster import cib
from mailha.tasks.setup.steps.clients import _has_own_filter

CIB = cib.parse(b"""<configuration><nodes><node id="1" uname="bob"/></nodes><resources>
<primitive id="hold" class="ocf" provider="mailha" type="clients"/></resources></configuration>""")


def notes(facts):
    found = clients.find_problems(with_fact("clients", {"bob": facts}, CIB))
    return [(finding.check, finding.level, finding.found) for finding in found]


def test_missing_nftables_is_a_note():
    machine = FakeMachine()
    assert notes(clients.collect(machine, CIB)) == [
        ("clients-not-held", "note", "the nft command is missing on bob")
    ]
    machine.children.answer(["nft"])
    assert not notes(clients.collect(machine, CIB))


def test_firewall_that_stops_the_waking_is_a_note():
    [(name, level, found)] = notes(clients.ClientFacts(unwoken=["192.0.2.25"]))
    assert (name, level) == ("clients-not-woken", "note")
    assert "firewall of bob" in found and "192.0.2.25" in found


@pytest.mark.parametrize("between, expected", [([], False), (["milter"], True)])
def test_mta_keeps_its_order_if_the_group_has_a_filter_of_the_administrator(between, expected):
    site = serving_pair().site
    names = [site.contents.resource("services"), *between, *(part.name for part in site.server)]
    members = "".join(f'<primitive id="{name}" class="systemd" type="x"/>' for name in names)
    text = f"""<configuration><nodes><node id="1" uname="bob"/></nodes>
    <resources><group id="g">{members}</group></resources></configuration>"""
    assert _has_own_filter(cib.parse(text.encode()), site) == expected
