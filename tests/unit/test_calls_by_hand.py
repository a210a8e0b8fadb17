# SPDX-License-Identifier: GPL-2.0-or-later
"""`pcs resource debug-start` and `crm_resource --force-start` meet the cluster's refusals."""

import pytest
from configurations import BOTH, configuration, properties
from guard_node import GuardNode
from test_agent_declarations import NAMES, NEEDED

from mailha.agent import loading, run
from mailha.cluster.boot import STORED_CIB


@pytest.fixture
def guard(monkeypatch, capfd):
    node = GuardNode(monkeypatch, capfd)
    node.node = ""
    return node


@pytest.fixture
def start(guard, capfd):
    """Return a function that starts the resource "tested" by hand on alice."""

    def start_by_hand(agent, **variables):
        values = {**NEEDED.get(agent, {}), **variables}
        environment = {f"OCF_RESKEY_{name}": value for name, value in values.items()}
        environment["OCF_RESOURCE_INSTANCE"] = "tested"
        code = run.perform(loading.declaration(agent), [agent, "start"], environment)
        return code, capfd.readouterr().err.partition("ocf-exit-reason:")[2]

    return start_by_hand


def test_guard_is_refused_without_stonith(guard):
    guard.configure(options=properties(stonith_enabled="false"))
    answer = guard.start()
    assert answer.code == 5 and answer.reason.startswith("STONITH is off")


def test_mail_server_is_refused_without_stonith(node):
    node.in_cluster = False
    node.answer_cib("crm_stonith_off.xml")
    node.pacemaker.define(node.resource)
    node.refuses(5, "STONITH is off")


@pytest.mark.parametrize("active", [{}, {"disk": "alice"}, {"st-alice": "bob"}])
def test_start_is_allowed_where_the_cluster_could_order_it(guard, active):
    guard.pacemaker.active = active
    assert guard.start().code == guard.probe().code == guard.stop().code == 0


@pytest.mark.parametrize("active", ["tested", "disk"])
@pytest.mark.parametrize("agent", NAMES)
def test_no_agent_starts_on_the_standby(guard, start, agent, active):
    guard.pacemaker.define("disk", "tested")
    guard.pacemaker.active = {active: "bob"}
    code, reason = start(agent)
    assert code == 1 and reason.startswith(f"'{active}' is active on bob, so 'tested' must not")


@pytest.mark.parametrize("active, code", [({}, 0), ({"disk": "bob"}, 1)])
def test_clone_that_runs_on_both_nodes_neither_causes_nor_hides_a_refusal(guard, active, code):
    guard.configure(
        resources=f'{BOTH}<clone id="all"><primitive id="a_ping" class="ocf"/></clone>',
        constraints='<rsc_colocation id="c" rsc="mail" with-rsc="all" score="INFINITY"/>',
    )
    guard.pacemaker.active = {"a_ping": "alice bob", **active}
    assert guard.start().code == code


def test_start_is_refused_while_a_node_is_lost_and_not_fenced(guard):
    guard.pacemaker.nodes["bob"] = "lost"
    answer = guard.start()
    assert answer.code == 1 and answer.reason.startswith("bob is lost and has not been fenced")


@pytest.mark.parametrize("tool", ["cibadmin", "crm_node", "crm_mon"])
def test_hung_pacemaker_is_not_taken_for_a_missing_cluster(guard, tool):
    guard.pacemaker.silent = {tool}
    assert guard.start().code == 1
    assert guard.probe().code == 7 and guard.stop().code == 0


def test_rehearsal_of_setup_stays_outside_the_cluster(guard, start):
    guard.configure(options=properties(stonith_enabled="false"))
    guard.pacemaker.define("tested")
    assert start("fencing-guard", CRM_meta_rehearsal="true") == (0, "")


@pytest.fixture
def with_unit(monkeypatch):
    monkeypatch.setattr("mailha.sync.agent._require_unit", lambda call, machine: None)
    monkeypatch.setattr("mailha.sync.control.sender_pid", lambda machine, resource: 0)


def test_config_sync_does_not_overwrite_the_other_node_while_the_mail_is_stopped(
    guard, start, with_unit
):
    guard.pacemaker.define("disk", "tested")
    code, reason = start("config-sync")
    assert code == 1 and reason.startswith("'disk' is not active on alice")


def test_config_sync_does_not_overwrite_the_other_node_while_pacemaker_is_stopped(
    guard, start, with_unit
):
    stored = configuration(resources=f'{BOTH}<primitive id="tested"/>')
    guard.machine.files.put(STORED_CIB, stored)
    guard.pacemaker.configuration = b""
    code, reason = start("config-sync")
    assert code == 1 and reason.startswith("Pacemaker is not running here")
