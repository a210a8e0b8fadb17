# SPDX-License-Identifier: GPL-2.0-or-later
"""A fence agent gets what Pacemaker would pass, or is not called: a failed login can lock a BMC.

The expected inputs are those that a recording agent got from the fencer of Pacemaker 2.1.5.
"""

import errno
import hashlib
import json

import pytest
from cli_machine import call
from configurations import Pacemaker, configuration, device
from fake_machine import FakeMachine
from fake_pair import serving_pair
from lxml import etree
from test_check import MAIL, primitive
from test_cli_check import CRM_MON, answer_for_bob, node, proof_result  # noqa: F401
from test_cluster_fencing import guard  # noqa: F401
from test_task_replace import REPLACE, with_new_machine
from test_task_setup_answers import NOTHING_TO_DO, run_with

from mailha.cluster import cib, pacemaker, secrets
from mailha.common import errors
from mailha.node.commands import ChildResult
from mailha.status import hardware
from mailha.tasks.drill import failover
from mailha.why import bmc

AGENT = "/usr/sbin/fence_ipmi"
LOGINS = {
    "alice": {"ip": "192.0.2.1", "username": "operator", "password": "s3cret", "node": "alice"},
    "bob": {"ip": "192.0.2.2", "username": "operator", "password": "s3cret", "node": "bob"},
}


def store(machine, resource, name, value):
    """Write the files of `cibsecret set`."""
    path = f"{secrets.DIRECTORY}/{resource}/{name}"
    machine.files.put(path, f"{value}\n".encode())
    machine.files.put(f"{path}.sign", f"{hashlib.md5(value.encode()).hexdigest()}\n".encode())


def by_rule(name, value, attribute="rack"):
    """Return a set that gives a parameter another value where a node attribute is "alice"."""
    return (
        f'<instance_attributes id="r-{name}" score="2"><rule id="r-{name}-r" score="0">'
        f'<expression id="r-{name}-e" attribute="{attribute}" operation="eq" value="alice"/></rule>'
        f'<nvpair id="r-{name}-v" name="{name}" value="{value}"/></instance_attributes>'
    )


def bmcs(machine, hidden=(), *, more_for_bob="", logins=LOGINS):
    """Return a device for each node, and store the hidden parameters on the machine."""
    resources = ""
    for target, login in logins.items():
        values = {**login, "pcmk_host_list": target, "race_delay": "8s"}
        for name in hidden:
            store(machine, f"st-{target}", name, values[name])
            values[name] = secrets.PLACEHOLDER
        more = more_for_bob if target == "bob" else ""
        resources += primitive(f"st-{target}", "stonith:fence_ipmi", meta=more, **values)
    return resources


def configure(machine, resources):
    machine.children.answer(cib.QUERY, stdout=configuration(resources=resources + MAIL))
    machine.children.answer([AGENT])


def inputs(machine):
    """Return the input of each call of a fence agent."""
    calls = [ran for ran in machine.children.ran if ran.argv[0].startswith("/usr/sbin/fence_")]
    return list(map(inputs_of, calls))


def inputs_of(ran):
    return dict(line.split("=", 1) for line in ran.stdin.decode().splitlines())


def findings(machine):
    report = json.loads(call(machine, "check", "--json").out)
    return [found for found in report["findings"] if found["level"] != "note"]


@pytest.fixture
def alice(node):  # noqa: F811
    node.children.ran.clear()
    return node


# mailha check


@pytest.mark.parametrize("name", ["password", "username", "ip", "node"])
def test_value_in_cibsecret_causes_no_finding_and_no_failed_login(alice, name):
    configure(alice, bmcs(alice, [name]))
    assert findings(alice) == []
    assert sorted(request[name] for request in inputs(alice)) == [
        LOGINS["alice"][name],
        LOGINS["bob"][name],
    ]


def test_error_of_the_agent_does_not_show_the_secrets(alice):
    configure(alice, bmcs(alice, ["ip", "username", "password"]))

    def refuse(ran):
        address = inputs_of(ran)["ip"]
        text = f"wrong password: {address} has another password for user 'operator'; check password"
        return ChildResult(1, b"", text.encode())

    alice.children.answer([AGENT], function=refuse)
    output = call(alice, "check", "--json").out + call(alice, "check", "--facts").out
    assert "has another password for user '***'" in output
    assert [value for value in ("192.0.2.2", "operator", "s3cret") if value in output] == []


def test_two_devices_with_one_hidden_address_are_found(alice):
    same = {**LOGINS, "bob": {**LOGINS["bob"], "ip": "192.0.2.1"}}
    configure(alice, bmcs(alice, ["ip"], logins=same))
    (found,) = findings(alice)
    assert found["check"] == "fence-address-twice" and "192.0.2.1" not in found["found"]


def test_missing_secret_is_reported_without_a_login(alice):
    configure(alice, bmcs(alice, ["password"]))
    alice.files.remove(f"{secrets.DIRECTORY}/st-bob/password")
    (found,) = findings(alice)
    assert (found["check"], found["node"]) == ("fence-secret", "alice")
    assert "cibsecret sync" in found["remedy"]
    assert [request["node"] for request in inputs(alice)] == ["alice"]


def test_missing_secret_of_the_other_node_is_reported_only_if_that_node_needs_it(alice):
    configure(alice, bmcs(alice, ["password"]))
    answer_for_bob(alice, fence_secrets={"st-bob": "it is missing"})
    assert findings(alice) == []
    answer_for_bob(alice, fence_secrets={"st-alice": "it is missing"})
    assert [(found["check"], found["node"]) for found in findings(alice)] == [
        ("fence-secret", "bob")
    ]


def test_secret_that_the_caller_may_not_read_is_unknown(alice):
    configure(alice, bmcs(alice, ["ip", "password"]))
    alice.files.failing[secrets.DIRECTORY] = errno.EACCES
    result = call(alice, "check")
    assert result.code == 3 and "only root can read the secret" in result.err
    assert findings(alice) == [] and inputs(alice) == []


def test_failed_device_stays_failed_while_its_secret_is_missing(alice):
    configure(alice, bmcs(alice, ["password"]))
    alice.files.remove(f"{secrets.DIRECTORY}/st-bob/password.sign")
    failure = '<failures><failure op_key="st-bob_start_0" node="alice" exitcode="6"/></failures>'
    status = CRM_MON.format('<resource id="st-bob" failed="true"/>')
    alice.children.answer(
        pacemaker.MONITOR, stdout=status.replace("</r>", f"{failure}</r>").encode()
    )
    assert "fence-device-failed" in [found["check"] for found in findings(alice)]


@pytest.mark.parametrize("name", ["password", "username", "ip", "ipport", "pcmk_host_list"])
def test_value_that_depends_on_a_rule_is_reported_without_a_login(alice, name):
    configure(alice, bmcs(alice, more_for_bob=by_rule(name, "other")))
    (found,) = findings(alice)
    assert found["check"] == "fence-unknown" and f"'st-bob': {name} depends on" in found["found"]
    assert [request["ip"] for request in inputs(alice)] == ["192.0.2.1"]


@pytest.mark.parametrize("name", ["password", "ip"])
def test_value_that_depends_on_the_node_is_that_of_this_node(alice, name):
    configure(alice, bmcs(alice, more_for_bob=by_rule(name, "192.0.2.9", "#uname")))
    assert findings(alice) == []
    assert [request[name] for request in inputs(alice) if request["node"] == "bob"] == ["192.0.2.9"]


def test_address_that_is_used_twice_only_on_the_other_node_is_found(alice):
    same = {**LOGINS, "bob": {**LOGINS["bob"], "ip": "192.0.2.1"}}
    configure(alice, bmcs(alice, more_for_bob=by_rule("ip", "192.0.2.2", "#uname"), logins=same))
    assert [found["check"] for found in findings(alice)] == ["fence-address-twice"]


def test_delay_that_only_the_other_node_has_prevents_the_race(alice):
    delay = by_rule("pcmk_delay_base", "5s", "#uname").replace('"eq"', '"ne"')
    configure(alice, bmcs(alice, more_for_bob=delay).replace("8s", "0"))
    assert findings(alice) == []


def test_delay_that_depends_on_a_rule_does_not_keep_the_device_from_being_tested(alice):
    resources = bmcs(alice, more_for_bob=by_rule("pcmk_delay_base", "5s")).replace("8s", "0")
    configure(alice, resources)
    assert [found["check"] for found in findings(alice)] == ["fence-unknown"]
    assert len(inputs(alice)) == 2


def test_secret_of_a_cloned_device_is_not_guessed(alice):
    """Pacemaker 2.1.5 looks for it under 'st-bob:0', where cibsecret has not stored it."""
    resources = bmcs(alice, ["password"])
    before, start, rest = resources.partition('<primitive id="st-bob"')
    configure(alice, f'{before}<clone id="c">{start}{rest}</clone>')
    assert [found["check"] for found in findings(alice)] == ["fence-unknown"]
    assert [request["node"] for request in inputs(alice)] == ["alice"]


# The guard


def test_guard_tests_a_failed_device_with_its_secret(guard):  # noqa: F811
    guard.configure(resources=bmcs(guard.machine, ["password"]))
    guard.machine.children.answer(
        [AGENT], function=lambda ran: ChildResult(0 if b"password=s3cret\n" in ran.stdin else 1)
    )
    guard.start()
    guard.pacemaker.failed = {"st-bob": "no answer"}
    assert guard.monitor().code == 0
    guard.machine.files.remove(f"{secrets.DIRECTORY}/st-bob/password")
    assert "its device 'st-bob' has failed" in guard.monitor().reason
    assert len(inputs(guard.machine)) == 1


def test_guard_is_degraded_if_a_rule_chooses_the_nodes_of_a_device(guard):  # noqa: F811
    unclear = device("st-alice", targets="nobody", more=by_rule("pcmk_host_list", "alice"))
    guard.configure(resources=unclear + device("st-bob", targets="bob"))
    assert guard.start().code == 0
    answer = guard.monitor()
    assert answer.code == 190 and "'st-alice': pcmk_host_list depends on" in answer.reason


def test_device_that_fences_the_peer_of_each_node_is_not_called_missing(guard):  # noqa: F811
    both = device("st", targets="alice", more=by_rule("pcmk_host_list", "bob", "#uname"))
    guard.configure(resources=both)
    guard.pacemaker.fencer = {"bob": "st"}
    assert guard.start().code == 0
    assert "'st': pcmk_host_list depends on" in guard.monitor().reason


def test_guard_accepts_a_password_that_depends_on_a_rule(guard):  # noqa: F811
    guard.configure(resources=bmcs(guard.machine, more_for_bob=by_rule("password", "other")))
    assert (guard.start().code, guard.monitor().code) == (0, 0)


# The drill, and the BMC's log


def cut_power(machine, resources, more=""):
    machine.children.answer([AGENT])
    machine.children.answer(["/usr/sbin/fence_apc"])
    Pacemaker(machine)
    failover.cut_power(machine, cib.parse(configuration(resources=resources, more=more)), "bob")


def test_drill_passes_the_secret_of_a_template_and_a_referenced_value():
    machine = FakeMachine()
    store(machine, "d", "password", "two")
    template = primitive("t", "stonith:fence_apc", password="lrm://", ipport="1", username="u")
    resources = template.replace("primitive", "template") + (
        '<primitive id="d" template="t"><instance_attributes id="i">'
        '<nvpair id="p" name="ipport" value="2"/><nvpair id-ref="t-username" name="ip"/>'
        '<nvpair id="l" name="privlvl" value="#default"/>'
        '<nvpair id="a" name="pcmk_host_argument" value="outlet"/>'
        "</instance_attributes></primitive>"
    )
    cut_power(machine, resources)
    expected = {"password": "two", "username": "u", "ip": "u", "ipport": "2", "outlet": "bob"}
    assert inputs(machine) == [{"action": "off", "nodename": "bob", **expected}]


def test_drill_passes_the_value_of_this_node():
    machine = FakeMachine()
    cut_power(machine, bmcs(machine, more_for_bob=by_rule("password", "other", "#uname")))
    assert [request["password"] for request in inputs(machine)] == ["other"]


def test_drill_powers_nothing_off_unless_it_knows_the_values_of_the_whole_level():
    machine = FakeMachine()
    strips = device("a", agent="fence_apc") + device("b", agent="fence_apc", more=by_rule("ip", 1))
    level = '<fencing-level id="l" target="bob" index="1" devices="a,b"/>'
    with pytest.raises(errors.Failed, match="'b': ip depends on"):
        cut_power(machine, strips, f"<fencing-topology>{level}</fencing-topology>")
    assert inputs(machine) == []


@pytest.fixture
def bmc_logins(monkeypatch):
    """The logins of pyghmi. Each fails with an error that names the address."""
    logins = []

    def connect(parameters):
        logins.append(bmc._credentials(parameters))
        raise OSError(f"no route to {parameters['ip']}")

    monkeypatch.setattr(bmc, "_connect_ipmi", connect)
    return logins


def test_log_of_the_bmc_is_read_with_the_secrets(bmc_logins):
    machine = FakeMachine()
    resources = bmcs(machine, ["ip", "password"])
    (part,) = hardware.read(machine, cib.parse(configuration(resources=resources)), ["bob"])
    assert bmc_logins == [("192.0.2.2", "operator", "s3cret")]
    assert "no route to ***" in part.text


def test_log_of_the_bmc_is_unknown_if_the_login_depends_on_a_rule(bmc_logins):
    machine = FakeMachine()
    resources = bmcs(machine, more_for_bob=by_rule("password", "other"))
    (part,) = hardware.read(machine, cib.parse(configuration(resources=resources)), ["bob"])
    assert part.state == "unknown" and "password depends on" in part.text and bmc_logins == []


# Setup and replace


def hide(pair, name, agent="fence_ipmi"):
    for values in pair.cluster.cib.xpath(f"//primitive[@type='{agent}']/instance_attributes"):
        for old in values.xpath(f"nvpair[starts-with(@name, '{name}')]"):
            values.remove(old)
        identifier = f"{values.get('id')}-{name}"
        etree.SubElement(values, "nvpair", id=identifier, name=name, value=secrets.PLACEHOLDER)


def add_rule(pair, name):
    pair.cluster.cib.xpath("//primitive[@type='fence_ipmi']")[0].append(
        etree.fromstring(by_rule(name, "other", "#uname"))
    )


def has_called_agent(pair):
    commands = [ran.argv for machine in pair.machines.values() for ran in machine.children.ran]
    return any("action=" in word for command in commands for word in command)


@pytest.mark.parametrize("change", [hide, add_rule])
def test_setup_does_not_test_a_new_password_with_an_unknown_user(change):
    pair = serving_pair(recipient="")
    change(pair, "username")
    code, _, err = run_with(pair, "bmc-password: rotated")
    assert code == 1 and "username" in err and "crm or pcs" in err
    assert not has_called_agent(pair) and not pair.applied


def test_answers_of_the_first_setup_stay_valid_with_the_password_in_cibsecret():
    pair = serving_pair(recipient="")
    hide(pair, "password")
    code, out, err = run_with(pair, "fencing: bmc\nbmc.bob: 192.0.2.125\nbmc-password: s3cret")
    assert code == 0 and NOTHING_TO_DO in out, err


@pytest.mark.parametrize("agent, name", [("fence_ipmi", "password"), ("IPaddr2", "iflabel")])
def test_new_node_is_not_built_without_the_secrets(agent, name):
    pair = with_new_machine(serving_pair())
    hide(pair, name, agent)
    code, _, err = pair.run(REPLACE)
    assert code == 1 and "cibsecret sync" in err
    assert not has_called_agent(pair) and not pair.applied


def test_new_node_is_not_tested_with_a_login_that_depends_on_a_rule():
    pair = with_new_machine(serving_pair())
    add_rule(pair, "username")
    code, _, err = pair.run(REPLACE)
    assert code == 1 and "username of 'fence_alice' depends on" in err
    assert not has_called_agent(pair) and not pair.applied
