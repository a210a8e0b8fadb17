# SPDX-License-Identifier: GPL-2.0-or-later
"""A restart of the clients' switch, in a pair that lacked check_link_status=false.

IPaddr2 checks the link since resource-agents 4.17, which Debian testing has. With an older agent
the finding is a note, and its remedies must work as well. Each test builds on those before it.
"""

import json
import re
import time

import pytest

from bare_machines import set_up_unattended
from journeys import messages_to, succeed
from mailserver.sites import FOR_TOWN, PASSWORD, SHOP
from whole_sites import check, sh, site

pytestmark = pytest.mark.weekly

ANNA, NODES = "anna@shop.example", ("alice", "bob")
ADDRESSES = {"dovecot_ip": "198.51.100.100", "dovecot_ip6": "2001:db8::100"}
PARAMETERS = "//nvpair[@name='check_link_status']"
AS_BY_HAND = """from mailha.check import link_check, safety
from mailha.node.machine import Machine
link_check.has_site = lambda cib: False
situation = safety.read_situation(Machine())
situation.facts[situation.here].link_check = link_check.ON
[finding] = link_check.find_problems(situation)
print(finding.remedy)"""


@pytest.fixture(scope="module")
def lab(image):
    with site("sw", FOR_TOWN, SHOP) as lab:
        assert set_up_unattended(lab).returncode == 0
        for number, node in enumerate(NODES, 1):
            sh(lab, node, f"ip address add 2001:db8::1{number}/64 dev eth0 nodad")
        sh(lab, "alice", f"umask 077; echo 'address6: {ADDRESSES['dovecot_ip6']}' >/root/again")
        succeed(lab, "alice", "setup", "--answers", "/root/again")
        yield lab


@pytest.fixture(scope="module")
def traffic(lab):
    with messages_to(lab, ANNA, ANNA, PASSWORD, per_second=1) as sent:
        yield sent


def findings(lab):
    report = json.loads(check(lab, "alice", "--json").stdout)
    return [finding for finding in report["findings"] if finding["check"] == "link-check"]


def values(lab):
    return [sh(lab, "alice", f"crm_resource -r {name} -g check_link_status") for name in ADDRESSES]


def wait_until_idle(lab):
    sh(lab, "alice", "crm_resource --wait --timeout 300s")


def starts_and_stops(lab, resource=r"\S+"):
    wait_until_idle(lab)
    journals = [sh(lab, node, "journalctl --sync; journalctl -u pacemaker") for node in NODES]
    return re.findall(rf"Result of (?:start|stop) operation for {resource} on", "".join(journals))


def make_like_earlier_release(lab):
    """Delete the parameter. The history then has the start without it, as such a pair's has."""
    sh(lab, "alice", f'cibadmin --delete-all --force --xpath "{PARAMETERS}"')
    wait_until_idle(lab)


def restart_switch(lab):
    for node in NODES:
        lab.cut(node, "lan")
    time.sleep(25)  # the outage; each address has two monitors in it
    for node in NODES:
        lab.heal(node, "lan")


def test_new_addresses_have_the_parameter(lab):
    assert values(lab) == ["false", "false"] and findings(lab) == []


def test_commands_for_a_cluster_made_by_hand_restart_nothing(lab):
    make_like_earlier_release(lab)
    before = starts_and_stops(lab)
    python = ["env", "PYTHONPATH=/usr/lib/ocf/lib", "python3", "-c", AS_BY_HAND]
    sh(lab, "bob", lab.execute("bob", python, timeout=120).stdout)
    assert starts_and_stops(lab) == before != []
    assert values(lab) == ["false", "false"] and findings(lab) == []


def test_setup_repairs_a_pair_without_a_restart(lab, traffic):
    make_like_earlier_release(lab)
    before = starts_and_stops(lab)
    agent = sh(lab, "alice", "crm_resource --show-metadata ocf:heartbeat:IPaddr2")
    [finding] = findings(lab)
    assert finding["level"] == ("warning" if "check_link_status" in agent else "note")
    assert "mailha setup" in finding["remedy"]
    succeed(lab, "alice", "setup", "--answers", "/root/again")
    assert starts_and_stops(lab) == before
    assert values(lab) == ["false", "false"] and findings(lab) == []
    assert "unmanaged" not in sh(lab, "alice", "crm_mon -1r")


def test_restart_of_the_switch_restarts_no_service(lab, traffic):
    before = starts_and_stops(lab)
    restart_switch(lab)
    assert starts_and_stops(lab) == before
    present = sh(lab, "alice", "ip -o address show dev eth0")
    assert all(f" {address}/" in present for address in ADDRESSES.values())


def test_parameter_in_the_operations_survives_a_probe(lab):
    """That is the form of the examples for crmsh."""
    for name in ADDRESSES:
        for operation in (f"{name}-start-0s", f"{name}-monitor-10s"):
            pair = f'<nvpair id="{operation}-link" name="check_link_status" value="false"/>'
            pairs = f'<instance_attributes id="{operation}-set">{pair}</instance_attributes>'
            sh(lab, "alice", f"cibadmin --modify --xml-text '<op id=\"{operation}\">{pairs}</op>'")
        sh(lab, "alice", f"crm_resource -r {name} --delete-parameter check_link_status")
    before = starts_and_stops(lab, "dovecot_ip")
    sh(lab, "alice", "crm_resource -r dovecot_ip --refresh --force")
    assert starts_and_stops(lab, "dovecot_ip") == before and findings(lab) == []
    before = starts_and_stops(lab)
    restart_switch(lab)
    assert starts_and_stops(lab) == before


def test_no_acknowledged_message_is_lost(traffic):
    traffic.require_all()
