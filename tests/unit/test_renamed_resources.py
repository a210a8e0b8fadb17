# SPDX-License-Identifier: GPL-2.0-or-later
"""A resource that is renamed or deleted in maintenance mode gets no stop under its old name."""

import errno

import pytest
from fake_machine import FakeUnit, Program
from guard_node import GuardNode
from situations import with_fact

from mailha.agent import loading, run
from mailha.check import orphans
from mailha.cluster import cib
from mailha.findings.readiness import readiness
from mailha.services import guards, records
from mailha.site.addresses import address_move

SERVER = "kopano-server.service"


def rename(node, *names):
    """Replace the resource with these. The first is the one that is called next."""
    node.pacemaker.define(*names)
    node.resource = names[0]


def recorded(machine):
    return machine.files.names(records.DIRECTORY)


def test_renamed_kopano_keeps_running_on_its_node(node):
    alive = node.started().alive()
    rename(node, "groupware")
    assert node.probe().code == node.monitor().code == node.monitor(10).code == 0
    assert node.alive() == alive and recorded(node.machine) == ["groupware"]
    unit = node.machine.systemd.units([SERVER])[SERVER]
    assert guards.find_problem(node.machine, unit, "groupware") == ""
    assert guards.owner(node.machine, SERVER) == "groupware"


def test_renamed_bluemind_keeps_running_and_stops(mailnode):
    mailnode.started()
    rename(mailnode, "groupware")
    assert mailnode.probe().code == mailnode.monitor().code == 0
    assert mailnode.stop().code == 0
    assert mailnode.alive() == [] and recorded(mailnode.machine) == []


@pytest.mark.parametrize("first", ["stop", "probe", "monitor", "start"])
def test_services_do_not_outlive_the_stop_after_a_rename(node, first):
    node.started()
    rename(node, "groupware")
    assert getattr(node, first)().code == node.stop().code == 0
    assert node.alive() == [] and recorded(node.machine) == []


def test_services_do_not_outlive_the_stop_if_the_old_record_cannot_be_changed(node):
    node.started()
    rename(node, "groupware")
    node.machine.files.failing["/run/mailha"] = errno.EROFS
    assert node.stop().code == 0 and node.alive() == []


def test_services_do_not_outlive_the_stop_if_the_cib_is_unreadable(node):
    node.started()
    rename(node, "groupware")
    node.pacemaker.silent = {"cibadmin"}
    assert node.stop().code == 0 and node.alive() == []


def test_stop_under_the_old_name_leaves_the_services_to_the_new_one(node):
    """Pacemaker stops the old name as an orphan, unless the administrator has refreshed it."""
    alive, old = node.started().alive(), node.resource
    rename(node, "groupware")
    node.probe()
    node.resource = old
    assert node.stop().code == 0
    assert node.alive() == alive and recorded(node.machine) == ["groupware"]


def test_call_by_hand_under_an_unknown_name_leaves_the_services_alone(node):
    alive = node.started().alive()
    node.resource, node.in_cluster = "ocf-tester", False
    assert node.stop().code == 0 and node.alive() == alive


def test_deleted_resource_is_stopped_as_an_orphan(node):
    node.started().pacemaker.define()
    assert node.stop().code == 0 and node.alive() == []


def test_resource_that_is_split_keeps_its_services_running(node):
    alive = node.started().alive()
    others = " ".join(name for name in alive if name != "gateway")
    rename(node, "imap", "core")
    assert node.probe(services="gateway").code == 0
    node.resource = "core"
    assert node.probe(services=others).code == 0
    assert node.alive() == alive and recorded(node.machine) == ["core", "imap"]
    assert node.stop(services=others).code == 0 and node.alive() == ["gateway"]


def test_service_that_the_renamed_resource_no_longer_lists_does_not_outlive_its_stop(node):
    node.started()
    rename(node, "groupware")
    assert node.probe(services="server spooler").code == 0
    assert node.stop(services="server spooler").code == 0
    assert node.alive() == [] and recorded(node.machine) == []


def test_resources_that_are_joined_stop_together(node):
    first = node.started(services="server spooler").resource
    rename(node, "imap", first)
    node.started(services="gateway")
    rename(node, first)
    assert node.stop(services="server spooler gateway").code == 0
    assert node.alive() == [] and recorded(node.machine) == []


def test_old_record_without_a_process_does_not_open_the_guards_on_the_standby(node):
    record = node.started().machine.files.read(records.path_of(node.resource))
    node.stop()
    node.machine.files.put(records.path_of(node.resource), record)
    rename(node, "groupware")
    assert node.probe().code == 7 and recorded(node.machine) == []


def test_check_is_not_green_while_a_deleted_resource_keeps_running(node):
    def findings():
        found = orphans.collect(node.machine, cib.parse(node.pacemaker.configuration))
        return list(orphans.find_problems(with_fact("orphans", {"alice": found})))

    node.started().pacemaker.define(node.resource)
    assert findings() == []
    node.pacemaker.define()
    [finding] = readiness(findings(), "bob").switchover
    assert finding.found.startswith(f"the cluster no longer has '{node.resource}', but alice ")
    node.lose(*node.alive())
    assert findings() == []


# Resources without a process


@pytest.fixture
def machine(monkeypatch, capfd):
    node = GuardNode(monkeypatch, capfd)
    node.machine.pacemaker = node.pacemaker
    return node.machine


def call(machine, agent, resource, action, **parameters):
    environment = {f"OCF_RESKEY_{name}": value for name, value in parameters.items()}
    environment.update(
        OCF_RESOURCE_INSTANCE=resource, OCF_RESKEY_CRM_meta_on_node="alice", HA_logfacility="none"
    )
    return run.perform(loading.declaration(agent), [agent, action], environment)


def test_renamed_guard_does_not_restart_its_group(machine):
    assert call(machine, "fencing-guard", "guard", "start") == 0
    machine.pacemaker.define("first", "disk")
    machine.pacemaker.active = {"disk": "alice"}
    assert call(machine, "fencing-guard", "first", "monitor") == 0
    assert call(machine, "fencing-guard", "guard", "monitor") == 7


def test_guard_of_a_group_on_the_other_node_does_not_inherit(machine):
    assert call(machine, "fencing-guard", "guard", "start") == 0
    machine.pacemaker.define("first", "disk")
    machine.pacemaker.active = {"disk": "bob"}
    assert call(machine, "fencing-guard", "first", "monitor") == 7


def test_new_guard_does_not_inherit_from_a_guard_that_still_exists(machine):
    assert call(machine, "fencing-guard", "guard", "start") == 0
    machine.pacemaker.define("first", "guard", "disk")
    machine.pacemaker.active = {"disk": "alice"}
    assert call(machine, "fencing-guard", "first", "monitor") == 7
    assert call(machine, "fencing-guard", "guard", "monitor") == 0


@pytest.mark.parametrize(
    "agent, parameters",
    [
        ("fencing-guard", {}),
        ("clients", {"addresses": "192.0.2.7"}),
        ("address-command", {"ip": "192.0.2.7", "command": "/bin/true"}),
    ],
)
def test_name_that_returns_is_not_found_running_on_the_standby(machine, agent, parameters):
    for name in ("old", "new"):
        machine.systemd.add(address_move.unit(name), FakeUnit(program=Program("/usr/sbin/mailha")))
    machine.pacemaker.define("old")
    assert call(machine, agent, "old", "start", **parameters) == 0
    machine.pacemaker.define("new")
    assert call(machine, agent, "new", "monitor", **parameters) == 7
    assert call(machine, agent, "new", "start", **parameters) == 0
    assert call(machine, agent, "new", "stop", **parameters) == 0
    machine.pacemaker.define("old")
    assert call(machine, agent, "old", "monitor", **parameters) == 7
    assert not machine.processes.table
