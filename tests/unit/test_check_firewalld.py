# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha check` reports what a reload of firewalld would close."""

import pytest
from fake_pair import FakePair
from situations import with_fact

from mailha.check import firewalld
from mailha.node.firewall import FIREWALL_CMD, FIREWALLD


def levels(added, *, active=True):
    machine, saved = FakePair().alice, "\n  target: default\n  services: smtp ssh\n"
    machine.write(FIREWALL_CMD, "")
    machine.add_unit(FIREWALLD, active=active)
    outputs = {"--permanent": saved, "--list-all-zones": f" (active){saved}{added}\n\n"}
    for option, text in outputs.items():
        machine.children.answer([FIREWALL_CMD, option], stdout=f"public{text}".encode())
    with machine.process():
        rules = firewalld.temporary_rules(machine)
    situation = with_fact("temporary_rules", {"alice": rules})
    return [finding.level for finding in firewalld.find_problems(situation)]


@pytest.mark.parametrize(
    "added, expected",
    [
        ("  ports: 5405/udp", ["warning"]),
        ("home\n  services: smtp", ["warning"]),
        ('\trule family="ipv4" source address="192.0.2.1" accept', ["warning"]),
        ('\trule family="ipv4" source address="192.0.2.1" reject', []),
        ("  sources: 10.88.0.0/16", ["note"]),
        ("  interfaces: eth0", []),
    ],
)
def test_port_that_is_open_only_until_a_reload_is_reported(added, expected):
    assert levels(added) == expected


def test_stopped_firewalld_is_not_asked():
    assert levels("  ports: 5405/udp", active=False) == []
