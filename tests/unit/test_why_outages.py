# SPDX-License-Identifier: GPL-2.0-or-later
"""How ``mailha why`` finds outages in the history of a resource, and the tasks that it lists."""

from __future__ import annotations

import shlex

import pytest
from why_records import BEGIN, CLONE, MAIL, PROMOTABLE, cib, operation, series

from mailha.why import incident_text
from mailha.why.outages import (UNRECORDED, ResourceEvent, degraded_since, down_resources,
                                find_outages, partial_start)

STARTED = operation("start", 0)


def monitor(at, code):
    return operation("monitor", at, code, interval=10000)


def spans(inputs, **options):
    return [(outage.began - BEGIN, outage.ended and outage.ended - BEGIN, outage.role)
            for outage in find_outages(series(*inputs), **options)]


@pytest.mark.parametrize("code, is_down", [(0, False), (7, True), (190, False)])
def test_degraded_service_is_not_down(code, is_down):
    assert bool(spans([cib(200, 1, STARTED + monitor(100, code))])) == is_down


@pytest.mark.parametrize("between, since", [(190, BEGIN + 100), (0, 0)])
def test_degraded_time_counts_only_if_it_lasts_until_failure(between, since):
    inputs = series(*(cib(at, at, STARTED + monitor(at, code))
                      for at, code in ((100, 190), (200, between), (400, 1))))
    assert degraded_since(inputs, "mail", "alice", BEGIN + 400) == since


@pytest.mark.parametrize("at, text, is_named", [
    (112, "running without nginx", True), (900, "running without nginx", False),
    (112, "the peer is unreachable", False)])
def test_start_without_a_service_is_named(at, text, is_named):
    degraded = operation("monitor", at, 190, interval=10000, more=f'exit-reason="{text}"')
    moved = STARTED + operation("stop", 100), operation("start", 110) + degraded
    inputs = series(cib(50, 1, STARTED), cib(at + 1, 2, *moved))
    [outage] = find_outages(inputs)
    assert partial_start(inputs, outage) == (text if is_named else "")


def test_monitor_that_ends_in_the_second_of_the_stop_does_not_end_the_outage():
    slow = operation("monitor", 98, interval=10000, more='call-id="5"').replace(
        'exec-time="0"', 'exec-time="2500"')
    stopped = operation("stop", 100, more='call-id="6"')
    inputs = [cib(100, 1, STARTED + slow), cib(150, 2, stopped, operation("start", 140))]
    assert spans(inputs) == [(100, 140, "started")]


def test_lost_promoted_instance_is_an_outage():
    promoted = operation("promote", 1)
    assert spans([
        cib(10, 1, promoted, STARTED, resources=PROMOTABLE),
        cib(100, 2, promoted, STARTED, resources=PROMOTABLE, states=("lost", "online")),
        cib(150, 3, "", operation("promote", 144), resources=PROMOTABLE, states=("left", "online")),
    ]) == [(100, 144, "promoted")]


def test_failed_demotion_is_an_outage_without_known_promotion():
    assert spans([cib(10, 1, operation("demote", 9, 1), STARTED, resources=PROMOTABLE)]) \
        == [(9, None, "promoted")]


def test_lost_unpromoted_instance_is_not_an_outage():
    assert not spans([cib(10, 1, operation("promote", 1), STARTED, resources=PROMOTABLE,
                          states=("online", "lost"))])


@pytest.mark.parametrize("bob, expected", [(STARTED, []),
                                           (operation("stop", 20), [(20, None, "started")])])
def test_clone_is_down_when_its_last_instance_stops(bob, expected):
    assert spans([cib(5, 1, STARTED, STARTED, resources=CLONE),
                  cib(30, 2, operation("stop", 10), bob, resources=CLONE)]) == expected


def test_resource_that_never_ran_did_not_go_down():
    failed = cib(10, 2, operation("start", 9, 5) + operation("stop", 9))
    assert not spans([failed])
    assert down_resources(series(failed)[0]) == {"mail"}


def test_outage_with_unrecorded_end_stops_at_the_blackout():
    inputs = series(cib(10, 50, operation("stop", 10)), cib(300, 5),
                    cib(320, 20, operation("start", 310, dc="second")))
    first, second = find_outages(inputs,
                                 logged={"mail": [ResourceEvent(BEGIN + 10.5, UNRECORDED, "bob")]})
    assert (first.began, first.ended, first.unrecorded) == (BEGIN + 10, None, True)
    assert (second.began, second.ended) == (BEGIN + 299, BEGIN + 310)


def test_stale_monitor_before_a_probe_is_not_an_outage():
    history = monitor(5, 0) + operation("monitor", 20, 7, expected=7)
    assert not spans([cib(30, 1, history), cib(40, 2, history, states=("left", "online"))])


def test_deleted_resource_does_not_go_down_with_its_last_node():
    assert not spans([cib(30, 1, STARTED), cib(40, 2, resources="", states=("left", "online"))])


def test_restart_ends_nothing_that_started_after_it():
    """The first input after the restart is missing."""
    assert spans([cib(10, 50, STARTED), cib(320, 20, operation("start", 310, dc="second"))]) \
        == [(309, 310, "started")]


def test_lone_node_reports_mail_down_and_missing_quorum():
    [now] = series(cib(10, 5, states=("online", "left"), quorum=False))
    mail, quorum, _ = incident_text.open_items(now, [], None)
    assert mail.text.startswith("mail was down")
    assert "Nothing starts on alice without quorum" in quorum.text
    assert "Only if you have verified that bob has no power" in quorum.text
    assert (mail.command, quorum.command) == ("mailha status", "mailha takeover")


FOREIGN = '<primitive id="mail" class="ocf" provider="heartbeat" type="pgsql"/>'


@pytest.mark.parametrize("resources", [
    FOREIGN,
    FOREIGN + '<primitive id="guard" class="ocf" provider="mailha" type="fencing-guard"/>'])
def test_lone_node_without_mail_gets_the_corosync_command(resources):
    [now] = series(cib(10, 5, states=("online", "left"), quorum=False, resources=resources))
    assert "cancel_wait_for_all" in [*incident_text.open_items(now, [], None)][1].command


NODE = "a;touch x"


@pytest.mark.parametrize("resources, status, confirm, back", [
    (FOREIGN, ["crm_mon", "-1"], ["stonith_admin", "--confirm", NODE],
     ["crm_standby", "--node", NODE, "--delete"]),
    (MAIL, ["mailha", "status"], ["mailha", "takeover"], ["mailha", "maintenance", "off", NODE])])
def test_commands_fit_the_cluster_and_names_are_quoted(resources, status, confirm, back):
    node, resource = NODE, "$(b c)"
    text = cib(10, 1, STARTED, names=(node, "bob"), states=("lost", "online"),
               resources=resources).decode()
    text = text.replace("<lrm>", '<transient_attributes><instance_attributes><nvpair value="1" '
                        f'name="fail-count-{resource}"/></instance_attributes>'
                        "</transient_attributes><lrm>", 1)
    text = text.replace('/><node id="bob"', '><instance_attributes id="i"><nvpair id="s" '
                        'name="standby" value="on"/></instance_attributes></node><node id="bob"')
    text = text.replace("</resources>", '</resources><constraints><rsc_location id="cli-ban-x" '
                        f'rsc="{resource}" node="bob"/></constraints>')
    [now] = series(text.encode())
    assert [shlex.split(item.command) for item in incident_text.open_items(now, [], None)] == [
        status, ["crm_resource", "--clear", "-r", resource], confirm,
        ["crm_resource", "--cleanup", "-r", resource, "-N", node], back]


@pytest.mark.parametrize("start, ended", [(130, 130), (3000, None)])
def test_late_start_by_an_unrecorded_dc_does_not_end_an_outage(start, ended):
    """alice, the DC, has stopped mail and rebooted. bob was the DC until it was lost."""
    before = cib(100, 1, operation("stop", 100), operation("monitor", 1, 7, expected=7))
    probe = operation("monitor", 200, 7, expected=7, dc="second")
    after = cib(4000, 9, probe, operation("start", start, dc="second"), states=("online", "lost"))
    assert spans([before, after]) == [(100, ended, "started"), (4000, None, "started")]


def digests(of_all, of_restart):
    return f'op-digest="{of_all}" op-restart-digest="{of_restart}"'


@pytest.mark.parametrize("later, expected", [
    (digests("new", "old"), []),
    (digests("new", "new"), [(100, 102, "started")]),
    (digests("old", "old"), [(100, 102, "started")])], ids=["reload", "parameter", "restart"])
def test_reload_is_no_outage_although_it_is_recorded_as_a_start(later, expected):
    assert spans([cib(10, 1, operation("start", 0, more=digests("old", "old"))),
                  cib(110, 2, operation("start", 100, seconds=2, more=later))]) == expected


PENDING = operation("start", 100, 193).replace('op-status="0"', 'op-status="-1"')


@pytest.mark.parametrize("earlier", [[STARTED, PENDING], [operation("monitor", 0, expected=7)]],
                         ids=["pending", "cleaned-up"])
def test_restart_is_an_outage_although_the_previous_input_has_no_start(earlier):
    histories = [*earlier, operation("start", 100, seconds=5)]
    inputs = [cib(100 + number, number, history) for number, history in enumerate(histories)]
    assert spans(inputs) == [(100, 105, "started")]
