# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:address-command and its unit, and what the tools know of the agents for clouds."""

from __future__ import annotations

import errno

import pytest
from fake_machine import FakeMachine, FakeUnit, Program
from fake_pair import serving_pair

from mailha.agent.declaration import Call
from mailha.check import safety
from mailha.cluster.cloud_agents import ADDRESS_MOVERS
from mailha.common import errors
from mailha.node import cgroups
from mailha.pair.cluster import Cluster
from mailha.products.product import Primitive
from mailha.prove import agent_traits
from mailha.site.addresses.address_move import AddressMove, output_file
from mailha.site.agents.address_agent import AGENT
from mailha.site.backup import layout
from mailha.site.render.patch import Patch

COMMAND, UNIT = "/usr/local/sbin/move", "mailha-address@route.service"
ENVIRONMENT = {
    "OCF_RESOURCE_INSTANCE": "route",
    "OCF_RESKEY_ip": "192.0.2.7",
    "OCF_RESKEY_command": COMMAND,
    "OCF_RESKEY_CRM_meta_on_node": "alice",
    "OCF_RESKEY_CRM_meta_interval": "20000",
}


def act(machine, action):
    AGENT.action(action).handler(Call(AGENT, action, ENVIRONMENT, machine.clock.monotonic), machine)


def runs(machine):
    return [ran.argv for ran in machine.children.ran if ran.argv[0] == COMMAND]


@pytest.fixture
def machine():
    machine = FakeMachine()
    machine.systemd.add(UNIT, FakeUnit())
    act(machine, "start")
    return machine


def test_monitor_is_degraded_only_after_the_timeout_and_no_action_runs_the_command(machine):
    machine.clock.sleep(119)
    act(machine, "monitor")
    assert machine.systemd.calls.count(("start", UNIT)) == 2, "a dead unit is started again"
    machine.clock.sleep(2)
    with pytest.raises(errors.Degraded, match="192.0.2.7"):
        act(machine, "monitor")
    act(machine, "stop")
    AddressMove(machine, "route").run(print)
    assert not runs(machine)


def test_unit_repeats_with_growing_pauses_until_the_command_succeeds(machine):
    machine.children.answer([COMMAND], code=22)
    machine.clock.after(600, lambda: machine.children.answer([COMMAND]))
    AddressMove(machine, "route").run(print)
    assert runs(machine) == [[COMMAND, "192.0.2.7", "alice"]] * 9
    assert machine.clock.slept == 5 + 10 + 20 + 40 + 60 + 120 + 300 + 300
    act(machine, "monitor")


def test_output_goes_only_to_a_file_for_root(machine):
    machine.children.answer([COMMAND], code=1, stderr=b"hush")
    machine.clock.after(1, lambda: act(machine, "stop"))
    lines = []
    AddressMove(machine, "route").run(lines.append)
    assert lines and "hush" not in str([lines, machine.children.ran])
    [path] = [path for path, data in machine.files.content.items() if b"hush" in data]
    assert path == output_file("route") and machine.files.modes[path] == 0o600


def test_missing_and_hanging_commands_are_named(machine):
    move = AddressMove(machine, "route")
    assert move.attempt(move.request()) == "is missing or cannot be executed"
    machine.children.answer([COMMAND], takes=1000)
    assert move.attempt(move.request()) == "timed out after 120 s"


def test_stop_kills_the_command_even_with_a_read_only_run(machine):
    group = cgroups.default_path(UNIT)
    machine.processes.run(Program(COMMAND), cgroup=group)
    machine.files.failing["/run"] = errno.EROFS
    act(machine, "stop")
    assert not machine.cgroups.populated(group)
    with pytest.raises(errors.NotRunning):
        act(machine, "monitor")


def pair_with(resources):
    """Return a pair whose configuration has these resources. The fake cluster runs no agent."""
    pair, patch = serving_pair(), Patch(old=False)
    for resource in resources:
        patch.primitive(resource)
        patch.follow(resource.name, pair.site.address.name)
    with pair.alice.process():
        pair.cluster.modify(str(patch))
    return pair


def cloud(kind, name="", operations=(), **parameters):
    return Primitive(name or kind, f"ocf:heartbeat:{kind}", operations, parameters)


def test_agents_whose_stop_needs_the_api_are_named():
    pair = pair_with(
        [
            *map(cloud, ["awseip", "openstack-floating-ip", "aws-vpc-move-ip", "azure-lb"]),
            cloud("aws-vpc-move-ip", "asking", monapi="true"),
            cloud("awsvip", operations=["stop on-fail=block"]),
        ]
    )
    with pair.alice.process():
        findings = safety.cluster_findings(safety.read_situation(pair.alice))
    named = [finding.found.split("'")[1] for finding in findings if finding.check == "address-api"]
    assert named == ["awseip", "openstack-floating-ip", "asking"]


def test_backup_stops_no_agent_that_moves_an_address():
    with pair_with(map(cloud, [*ADDRESS_MOVERS, "apache"])).nodes() as (alice, _):
        stopped = layout.resources(Cluster(alice).configuration(), "dovecot_imapd").services
    assert "apache" in stopped and not set(stopped) & set(ADDRESS_MOVERS)


@pytest.mark.parametrize(
    "kind", ["address-command", "openstack-floating-ip", "gcp-ilb", "azure-lb"]
)
def test_prove_treats_the_agent_as_an_address_without_data(kind):
    assert agent_traits.matches(kind, agent_traits.ADDRESSES)
    assert not agent_traits.holds_data(kind, {}, has_storage=True)
