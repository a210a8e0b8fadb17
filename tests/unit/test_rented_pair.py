# SPDX-License-Identifier: GPL-2.0-or-later
"""Setup, status, alerts and the tasks of a fake pair whose address a provider moves."""

from __future__ import annotations

import ipaddress
import json
import re

import pytest
from fake_pair import serving_pair
from fake_pair.provider import COMMAND, RESOURCE, FakeProvider
from test_task_drill import drill
from test_task_drill import pair as fenced_pair  # noqa: F401
from test_task_setup import ADDRESS, SETUP, two_machines, without_scheduler  # noqa: F401
from test_task_setup_kept import boot_with
from test_task_update import UPDATE, offering

from mailha.alerts import delivery
from mailha.console.questions import Questions
from mailha.products.product import Primitive
from mailha.site.addresses import address_move
from mailha.site.model import model
from mailha.site.render.patch import Patch
from mailha.steps.corosync import CommonNetwork
from mailha.tasks.setup import routed_questions
from mailha.tasks.setup.steps.routed import SENT_AWAY

PUBLIC = "198.51.100.100"
PRIVATE = CommonNetwork(ipaddress.IPv4Network("10.0.0.0/24"), ())
DAY = 86400


def rented_machines(answers=f"address-command: {COMMAND}\n"):
    pair = two_machines(f"reset.alice: no\nreset.bob: no\n{answers}")
    text = pair.alice.read("/root/answers").replace(ADDRESS, PUBLIC)
    pair.alice.write("/root/answers", text, 0o600)
    FakeProvider(pair, PUBLIC)
    return pair


def rented_pair(outside_test="true", base=None):
    pair, patch = base or serving_pair(), Patch(old=False)
    FakeProvider(pair, pair.site.ip)
    parameters = {"ip": pair.site.ip, "command": COMMAND, "outside_test": outside_test}
    patch.companion(Primitive(RESOURCE, address_move.AGENT, [], parameters))
    patch.follow(RESOURCE, pair.site.address.name)
    with pair.alice.process():
        pair.cluster.modify(str(patch))
    pair.clock.sleep(3600)
    return pair


@pytest.fixture
def alerts(monkeypatch):
    subjects = []

    def send(machine, settings, alert):
        subjects.append(alert.subject)
        return []

    monkeypatch.setattr(delivery, "send", send)
    return subjects


def fails(pair, line, **options):
    code, out, err = pair.run(line, **options)
    assert code != 0, out
    return " ".join((out + err).split())


def minutes(pair, count):
    for _ in range(count):
        pair.clock.sleep(60)
        for machine in (pair.bob, pair.alice):
            if machine.is_up:
                assert pair.run("watch", on=machine.name).code == 0


def status(pair, on="alice"):
    return json.loads(pair.run("status --json", on=on).out)


def test_setup_proves_the_command_for_both_nodes():
    pair = rented_machines()
    pair.provider.delay = 45
    assert pair.run(SETUP).code == 0, pair.result
    assert pair.provider.requests == ["alice", "alice", "bob", "alice"]
    assert pair.provider.node == "alice" and pair.alice.read(SENT_AWAY) is None
    with pair.nodes() as (alice, _):
        site = model.read(alice)
    expected = {"ip": PUBLIC, "cidr_netmask": "32", "nic": "eth0", "check_link_status": "false"}
    assert site.address.resource.parameters == expected
    assert site.address_command.parameters["outside_test"] == "true"
    assert pair.run(SETUP).code == 0, "the same answers are no change"


@pytest.mark.parametrize(
    "answer, mode, reason",
    [
        ("", 0o755, "add 'address-command: PATH'"),
        ("address-command: move-address", 0o755, "does not begin with a slash"),
        ("address-command: /var/vmail/move", 0o755, "moves to the mail disk"),
        (f"address-command: {COMMAND} --token=hush", 0o755, "without arguments"),
        (f"address-command: {COMMAND}", 0o644, "not an executable file"),
        (f"address-command: {COMMAND}", 0o777, "other users can change it"),
        (f"address-command: {COMMAND}\naddress-timeout: soon", 0o755, "address-timeout"),
    ],
)
def test_wrong_answer_changes_nothing(answer, mode, reason):
    pair = rented_machines(f"{answer}\n")
    pair.alice.path(COMMAND).chmod(mode)
    output = fails(pair, SETUP)
    assert reason in output and "hush" not in output and not pair.applied


def test_machines_behind_a_router_need_only_an_address_command(monkeypatch):
    monkeypatch.setattr("fake_pair.corosync.PREFIX", 32)
    pair = two_machines("")
    assert "add 'address-command: PATH'" in fails(pair, SETUP) and not pair.applied
    pair = rented_machines()
    assert pair.run(SETUP).code == 0, pair.result
    assert "Corosync uses the route between" in " ".join(pair.result.out.split())
    assert f"ring0_addr: {pair.bob.address}" in pair.alice.read("/etc/corosync/corosync.conf")


def test_command_that_fails_for_a_present_address_is_found_before_the_lockout():
    pair = rented_machines()
    pair.provider.refuses = lambda node: node == pair.provider.node
    assert "must also succeed if the address is already there" in fails(pair, SETUP)
    assert "StopSingleServer" not in pair.applied


def test_command_without_effect_for_the_standby_fails_the_rehearsal():
    pair = rented_machines()
    pair.provider.ignored = {"bob"}
    assert f"alice cannot reach {PUBLIC} on bob" in fails(pair, SETUP)
    assert pair.provider.requests[-2:] == ["bob", "alice"] and not pair.cluster.active
    assert pair.alice.is_active("postfix.service") and pair.alice.read(SENT_AWAY) is None


def test_undo_brings_back_the_address_that_the_rollback_could_not():
    pair = rented_machines()
    pair.provider.refuses = lambda node: "bob" in pair.provider.requests
    assert f"{PUBLIC} may still be routed to bob" in fails(pair, SETUP)
    pair.provider.refuses, pair.provider.node = lambda node: False, "bob"
    assert pair.run("setup --undo --yes").code == 0, pair.result
    assert pair.provider.node == "alice"


@pytest.mark.all
def test_present_address_returns_after_a_rollback_and_then_floats():
    pair = rented_machines()
    boot_with(pair.alice, pair.alice.address, PUBLIC)
    assert f"still assigns {PUBLIC}" in fails(pair, SETUP)
    boot_with(pair.alice, pair.alice.address)
    pair.bob.functions["messages.count"] = lambda machine, **arguments: {}
    assert "is unknown on bob" in fails(pair, SETUP)
    assert pair.provider.requests[-2:] == ["bob", "alice"] and pair.reach(PUBLIC) is pair.alice
    del pair.bob.functions["messages.count"]
    assert pair.run(SETUP).code == 0, pair.result
    assert pair.provider.node == pair.cluster.active == "alice"


def test_own_public_address_of_a_machine_is_refused():
    pair = rented_machines()
    with pair.nodes() as nodes:
        questions = Questions(pair.alice, {"address-command": COMMAND})
        problem = routed_questions.validate_outside(questions, nodes, pair.alice.address, PRIVATE)
    assert "alice needs that address" in problem


def test_dialogue_lets_a_mistyped_address_and_command_be_corrected(monkeypatch):
    pair = rented_pair()
    typed = iter(["n", "y", "/missing", COMMAND, "3min", ""])
    monkeypatch.setattr("mailha.console.questions.read", lambda *arguments: next(typed))
    with pair.nodes() as nodes:
        questions = Questions(pair.alice, None)
        assert routed_questions.validate_outside(questions, nodes, "10.0.1.7", PRIVATE)
        assert not routed_questions.validate_outside(questions, nodes, PUBLIC, PRIVATE)
        mover = routed_questions.ask(questions, model.Pair(pair.site, *nodes), PRIVATE, reuse=False)
    assert list(mover.parameters.values()) == [pair.site.ip, COMMAND, "3min", "true"]


def test_declined_outside_test_raises_no_alarm():
    pair = rented_machines(f"address-command: {COMMAND}\naddress-test: no\n")
    pair.provider.ignored = {"alice", "bob"}  # as the nodes see it
    assert pair.run(SETUP).code == 0, pair.result
    minutes(pair, 4)
    assert not status(pair)["is_mail_down"]


@pytest.mark.parametrize("caller", ["alice", "bob"])
def test_switchover_waits_for_a_slow_provider(caller):
    pair = rented_pair()
    pair.provider.delay = 45
    assert pair.run("switchover --yes", on=caller).code == 0, pair.result
    assert pair.provider.node == pair.cluster.active == "bob"


@pytest.mark.parametrize("caller", ["alice", "bob"])
@pytest.mark.all
def test_switchover_goes_back_if_a_successful_command_has_no_effect(caller):
    pair = rented_pair()
    pair.provider.ignored = {"bob"}
    assert "running on alice again" in fails(pair, "switchover --yes", on=caller)
    assert pair.provider.node == pair.cluster.active == "alice"


def test_switchover_without_outside_test_goes_back_if_the_command_fails():
    pair = rented_pair("false")
    pair.provider.refuses = lambda node: node == "bob"
    assert "running on alice again" in fails(pair, "switchover --yes")


def test_failover_with_a_dead_provider_stays_and_is_critical_after_the_timeout(alerts):
    pair = rented_pair()
    pair.provider.refuses = lambda node: True
    pair.alice.power_off()
    minutes(pair, 1)
    report = status(pair, "bob")
    assert not report["is_mail_down"] and not any(pair.site.ip in line for line in alerts)
    assert "starting" in [finding["check"] for finding in report["findings"]]
    minutes(pair, 4)
    report = status(pair, "bob")
    assert report["state"] == report["flow"]["state"] == "critical"
    assert f"has not moved {pair.site.ip} to bob" in report["summary"]
    assert pair.site.ip in alerts[-1] and pair.cluster.active == "bob"


@pytest.mark.all
def test_update_goes_back_if_the_address_does_not_follow():
    pair = rented_pair(base=offering("pacemaker"))
    pair.provider.refuses = lambda node: node == "bob"
    assert f"has not moved {pair.site.ip} to bob" in fails(pair, UPDATE)
    assert pair.cluster.active == "alice" and not pair.alice.boots


def test_drill_counts_the_time_of_the_provider(fenced_pair):  # noqa: F811
    pair = rented_pair(base=fenced_pair)
    ready = pair.clock.monotonic() + 45
    pair.provider.refuses = lambda node: pair.clock.monotonic() < ready
    code, text = drill(pair)
    assert code == 0 and int(re.search(r"no message was accepted for (\d+) s", text)[1]) >= 45


def test_late_request_is_corrected():
    pair = rented_pair()
    pair.provider.node = "bob"
    minutes(pair, 1)
    assert not status(pair)["is_mail_down"], "one failed test proves nothing"
    minutes(pair, 2)
    assert pair.provider.requests == ["alice", "alice"] and status(pair)["state"] == "ok"


@pytest.mark.all
def test_repeats_are_limited_and_a_switchover_can_follow_the_address(alerts):
    pair = rented_pair()
    pair.provider.node, pair.provider.ignored = "bob", {"alice"}
    minutes(pair, 12)
    assert len(pair.provider.requests) == 1 + address_move.MAX_REPEATS
    assert len(alerts) == 1 and pair.site.ip in alerts[0]
    pair.provider.refuses = lambda node: True
    assert pair.run("switchover --yes").code == 0, pair.result
    minutes(pair, 3)
    assert "has arrived, but the address command keeps failing" in status(pair)["summary"]
    assert "--ignore address-command" in fails(pair, "switchover --yes")


@pytest.mark.parametrize("outside_test", ["true", "false"])
def test_expired_token_is_reported_before_a_failover_needs_it(outside_test, alerts):
    pair = rented_pair(outside_test)
    pair.provider.refuses = lambda node: True
    pair.clock.sleep(DAY)
    minutes(pair, 5)
    report = status(pair, "bob")
    assert report["state"] == "warning" and not report["is_mail_down"]
    assert "the address command keeps failing" in report["summary"]
    assert len(alerts) == 1 and "address command" in alerts[0]
    pair.provider.refuses = lambda node: False
    minutes(pair, 1)
    assert status(pair)["state"] == "ok" and set(pair.provider.requests) == {"alice"}


def test_healthy_provider_gets_one_request_a_day(alerts):
    pair = rented_pair()
    minutes(pair, 2)
    pair.clock.sleep(DAY)
    minutes(pair, 3)
    assert pair.provider.requests == ["alice", "alice"] and not alerts


def test_standby_without_its_gateway_raises_no_alarm():
    pair = rented_pair()
    pair.provider.node = ""
    pair.cluster.attributes.update({("pingd", "alice"): "1", ("pingd", "bob"): "0"})
    minutes(pair, 3)
    assert not status(pair)["is_mail_down"]


def test_undo_is_refused_while_the_address_is_elsewhere():
    pair = rented_pair()
    pair.provider.node = "bob"
    assert "has succeeded; nothing was changed" in fails(pair, "setup --undo --yes")


@pytest.mark.parametrize(
    "answer, reason",
    [
        ("address: 203.0.113.7", "which a command moves"),
        ("address-command: /bin/true", f"crm_resource -r {RESOURCE} -p command"),
    ],
)
def test_change_is_refused_with_the_reason(answer, reason):
    pair = rented_pair()
    pair.alice.write("/root/answers", f"{answer}\n", 0o600)
    assert reason in fails(pair, SETUP) and not pair.applied
