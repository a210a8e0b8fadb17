# SPDX-License-Identifier: GPL-2.0-or-later
"""A parameter that would fail a start is reported while the resource still runs.

The cases come from the agents' declarations, so a new parameter needs no new test.
"""

import os
from xml.sax.saxutils import quoteattr

import pytest
from configurations import BOTH, configuration
from fake_machine import FakeMachine
from fake_pair import serving_pair
from test_agent_declarations import NAMES, NEEDED
from test_check import MAIL, primitive, situation, status
from wrong_values import wrong_value

from mailha.agent import loading, run
from mailha.check import services
from mailha.cluster import cib
from mailha.findings.readiness import readiness

REFUSED = "the next start will be refused: "


def all_parameters():
    for name in NAMES:
        agent = loading.declaration(name)
        for parameter in agent.parameters:
            yield pytest.param(agent, parameter, id=f"{name}-{parameter.name}")


def refusals(state):
    """Return the findings of `check` and `status` for which a switchover to alice is refused."""
    return readiness(services.find_problems(state), "alice").switchover


@pytest.mark.parametrize("agent, parameter", list(all_parameters()))
def test_wrong_value_is_not_green(agent, parameter, capfd, monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(run, "Machine", FakeMachine)
    handled = []
    # The actions stand for a healthy resource. tests/lab/test_administrator.py has the real ones.
    actions = [
        action._replace(handler=lambda call, machine: handled.append(call.action))
        for action in agent.actions
    ]
    right = NEEDED.get(agent.name, {})
    wrong = {**right, parameter.name: wrong_value(parameter)}

    def call(action, values, interval=0):
        environment = {f"OCF_RESKEY_{name}": value for name, value in values.items()}
        environment.update(
            OCF_RESOURCE_INSTANCE="tested",
            OCF_RESKEY_CRM_meta_on_node="bob",
            OCF_RESKEY_CRM_meta_interval=str(interval),
            HA_logfacility="none",
        )
        code = run.perform(agent._replace(actions=actions), [agent.name, action], environment)
        return code, capfd.readouterr().err.partition("ocf-exit-reason:")[2]

    assert call("start", wrong)[0] == 6
    if parameter.reloadable:
        assert call("reload-agent", wrong) == (0, "")
    assert handled == [], "neither action applies a default in place of the wrong value"
    code, reason = call("monitor", wrong, interval=30000)
    assert code == 190 and reason.startswith(f"{REFUSED}parameter {parameter.name}: ")
    assert call("monitor", right, interval=30000) == (0, "")
    assert call("monitor", wrong) == call("stop", wrong) == (0, "")

    def refusals_with(values):
        escaped = {name: quoteattr(value)[1:-1] for name, value in values.items()}
        resource = primitive("tested", f"ocf:mailha:{agent.name}", **escaped)
        return [finding.found for finding in refusals(situation(MAIL + resource))]

    [found] = set(refusals_with(wrong)) - set(refusals_with(right))
    assert found.startswith(f"'tested' could not start again: parameter {parameter.name}: ")


def test_conflict_between_parameters_is_not_green(node):
    answer = node.started().monitor(optional_services="search", services="server")
    assert answer.code == 190 and answer.reason.startswith(f"{REFUSED}optional_services ")
    resource = primitive("k", "ocf:mailha:kopano", optional_services="search", services="server")
    assert any(
        "'k' could not start" in found.found for found in refusals(situation(MAIL + resource))
    )


def test_wrong_value_outweighs_another_reason_for_degraded(node):
    node.started(optional_services="ical")
    node.lose("ical")
    assert node.monitor(optional_services="ical").code == 190
    answer = node.monitor(optional_services="ical", require_mount="ture")
    assert answer.reason.startswith(f"{REFUSED}parameter require_mount: ")


def test_wrong_value_does_not_hide_a_dead_server(node):
    node.started().lose("server")
    assert node.monitor(require_mount="ture").code == 1


def test_reloaded_value_that_this_node_would_refuse_is_degraded_until_it_is_undone(node):
    node.machine.unmount(str(node.data))
    node.started(require_mount="false")
    assert node.call("reload-agent", require_mount="true").code == 0
    for _ in range(2):
        answer = node.monitor(require_mount="true")
        assert answer.code == 190 and answer.reason.startswith(REFUSED)
    assert node.call("reload-agent", require_mount="false").code == 0
    assert node.monitor(require_mount="false").code == 0


@pytest.mark.parametrize("change", [{"manual_node": "bob"}, {"manual_node": ""}])
def test_reloaded_value_that_forbids_a_start_without_stonith_is_degraded(node, change):
    node.answer_cib("crm_stonith_off.xml")
    node.started(manual_node="alice")
    assert node.call("reload-agent", **change).code == 0
    answer = node.monitor(**change)
    assert answer.code == 190 and answer.reason.startswith(REFUSED)


def test_validation_that_hangs_does_not_fail_the_monitor_and_is_repeated(node):
    node.machine.unmount(str(node.data))
    node.started(require_mount="false").call("reload-agent")
    node.machine.children.hanging.add("validation")
    assert node.monitor().code == 0
    node.machine.children.hanging.clear()
    assert node.monitor().code == 190


@pytest.mark.parametrize("attribute", ["#uname", "site"])
def test_check_reports_a_wrong_value_that_only_the_standby_would_get(attribute):
    by_rule = (
        '<instance_attributes id="x" score="2"><rule id="r" score="0">'
        f'<expression id="e" attribute="{attribute}" operation="eq" value="alice"/></rule>'
        '<nvpair id="p" name="policy" value="Strict"/></instance_attributes>'
    )
    [finding] = refusals(situation(MAIL + primitive("s", "ocf:mailha:cyrus-storage", meta=by_rule)))
    assert "parameter policy: 'Strict'" in finding.found


def test_check_is_not_green_if_a_rule_gives_the_standby_an_untested_value():
    by_rule = (
        '<instance_attributes id="x" score="2"><rule id="r" score="0">'
        '<expression id="e" attribute="#uname" operation="eq" value="alice"/></rule>'
        '<nvpair id="p" name="data_dir" value="/srv"/></instance_attributes>'
    )
    state = situation(MAIL + primitive("k", "ocf:mailha:kopano", meta=by_rule))
    state.cib = state.cib.on("bob")
    [finding] = [found for found in services.find_problems(state) if found.check == "start-unknown"]
    assert finding.level == "warning" and finding not in refusals(state)


def test_check_does_not_take_a_secret_for_a_wrong_value():
    resource = primitive("s", "ocf:mailha:cyrus-storage", policy="lrm://")
    assert refusals(situation(MAIL + resource)) == []


@pytest.mark.parametrize("policy, reason", [("Strict", "parameter policy"), ("strict", "/dev/sdz")])
def test_check_reports_the_monitors_refusal_once(policy, reason):
    seen = status(
        others='<resource id="s" managed="true" failed="false"><node name="bob"/></resource>',
        more='<failures><failure op_key="s_monitor_30000" node="bob" exitcode="190" '
        f'exitreason="{REFUSED}{reason}"/></failures>',
    )
    resource = primitive("s", "ocf:mailha:cyrus-storage", policy=policy)
    state = situation(MAIL + resource, seen=seen)
    [finding] = [finding for finding in services.find_problems(state) if "'s'" in finding.found]
    assert finding in refusals(state) and reason in finding.found


def test_parameter_of_a_group_applies_to_its_members():
    inherited = (
        '<instance_attributes id="g"><nvpair id="p" name="a" value="1"/></instance_attributes>'
    )
    members = primitive("one", "ocf:x:y") + primitive("two", "ocf:x:y", a="2")
    parsed = cib.parse(configuration(resources=f'{BOTH}<group id="m">{inherited}{members}</group>'))
    assert [cib.find(parsed, name).value("a") for name in ("one", "two")] == ["1", "2"]


def test_switchover_is_refused_and_status_is_not_green():
    pair = serving_pair()
    server = pair.site.server[-1].name
    command = ["crm_resource", "--resource", server, "--set-parameter", "require_mount"]
    pair.alice.children.run([*command, "--parameter-value", "ture"], timeout=5)
    for task in ("status", "switchover --yes"):
        result = pair.run(task)
        assert result.code != 0 and "parameter require_mount" in " ".join(
            (result.out + result.err).split()
        )
    assert pair.cluster.active == "alice"
