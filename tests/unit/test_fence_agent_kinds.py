# SPDX-License-Identifier: GPL-2.0-or-later
"""What each known fence agent may prove: a start, a power state, or the same BMC for two nodes."""

import pytest
from configurations import configuration, device
from fake_machine import FakeMachine
from guard_node import GuardNode

from mailha.cluster import cib, devices, fence_agents, power, watchdog

BMCS = """fence_ipmi fence_bmc_redfish fence_racadm fence_redfish fence_drac5 fence_ipmilan
    fence_ipmilanplus fence_idrac fence_ilo fence_ilo5_ssh fence_imm fence_drac fence_rsa fence_rsb
    fence_amt fence_amt_ws fence_alom ipmilan drac3 external/ipmi external/drac5 external/riloe
    external/ibmrsa-telnet""".split()
OF_SEVERAL_MACHINES = """fence_libvirt fence_virsh fence_vmware_rest fence_ilo_moonshot fence_pve
    external/dracmc-telnet fence_apc fence_apc_snmp fence_wti external/rackpdu""".split()
STORAGE = "fence_scsi fence_mpath fence_brocade fence_cisco_mds fence_sanbox2 fence_ifmib".split()
WITHOUT_POWER = """fence_sbd external/sbd fence_kdump external/kdumpcheck suicide external/suicide
    meatware fence_manual fence_ack_manual""".split()
INEFFECTIVE = """fence_ssh null external/null fence_null fence_dummy ssh external/ssh
    fence_crosslink fence_heuristics_ping fence_compute fence_evacuate""".split()

ALL = [*BMCS, *OF_SEVERAL_MACHINES, *STORAGE, *WITHOUT_POWER, *INEFFECTIVE]


def two_devices(agent, name="", *values):
    """Return a device for each node, at one address. They differ in one parameter."""
    resources = ""
    for node, value in zip(("alice", "bob"), values or ("", "")):
        pairs = {"ip": "192.0.2.21", **({name: value} if name else {})}
        parameters = "".join(
            f'<nvpair id="{node}-{key}" name="{key}" value="{pairs[key]}"/>' for key in pairs
        )
        resources += device(f"st-{node}", targets=node, agent=agent, parameters=parameters)
    return resources


def model(*arguments):
    return cib.parse(configuration(resources=two_devices(*arguments)))


@pytest.mark.parametrize("agent", ALL)
def test_start_is_refused_if_the_agent_succeeds_while_the_node_runs(monkeypatch, capfd, agent):
    guard = GuardNode(monkeypatch, capfd)
    guard.configure(resources=two_devices(agent))
    assert guard.start().code == (5 if agent in INEFFECTIVE else 0)


@pytest.mark.parametrize("agent", ALL)
def test_only_an_agent_that_cuts_the_power_is_asked_for_it_or_accepted_by_setup(agent):
    cuts_power = agent in [*BMCS, *OF_SEVERAL_MACHINES] and agent.startswith("fence_")
    of_bob = devices.devices(model(agent))["st-bob"]
    assert power.can_be_read(of_bob) == bool(fence_agents.setup_offer(agent)) == cuts_power
    assert power.can_be_called(of_bob) == (cuts_power or agent == "fence_sbd")


@pytest.mark.parametrize("agent", ALL)
def test_one_bmc_for_both_nodes_is_reported_because_it_fences_the_wrong_one(agent):
    assert bool(list(devices.shared_addresses(model(agent)))) == (agent in BMCS)


@pytest.mark.parametrize("agent", BMCS)
def test_two_bmcs_behind_one_address_are_told_apart_only_by_what_the_agent_reads(agent):
    selectors = {
        "fence_ipmi": [],
        "fence_bmc_redfish": ["systems_uri"],
        "fence_redfish": ["systems_uri"],
        "fence_racadm": ["module", "plug", "port"],
        "fence_drac5": ["plug", "port"],
    }.get(agent, ["target"])
    for name in ("ipport", "systems_uri", "module", "plug", "port", "target", "username"):
        is_reported = bool(list(devices.shared_addresses(model(agent, name, "1", "2"))))
        assert is_reported == (name not in ["ipport", *selectors]), name


def test_drill_does_not_time_out_while_sbd_waits_for_the_reset():
    machine, configured = FakeMachine(), model("fence_sbd")
    machine.children.answer(["/usr/sbin/fence_sbd"])
    power.power_off(machine, configured, devices.devices(configured)["st-bob"], "bob")
    passed = dict(line.split(b"=", 1) for line in machine.children.ran[-1].stdin.splitlines())
    # 20 is the default of fence-agents 4.7.
    assert int(passed.get(b"power_timeout", 20)) > watchdog.MESSAGE_WAIT
