# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha why`` on stops that follow neither a failure nor a change of the configuration."""

from __future__ import annotations

import bz2
import re
import shutil

import pytest

from mailha.prove.scheduler import digest

BEGIN = 1798000000
AGENT = 'id="store" class="ocf" provider="pacemaker" type="Dummy"'


def pairs(tag, name, value):
    return f'<{tag} id="s{value}"><nvpair id="p{value}" name="{name}" value="{value}"/></{tag}>'


def store(inner=""):
    return f"<primitive {AGENT}>{inner}</primitive>"


def policy(value):
    return store(pairs("meta_attributes", "multiple-active", value))


def ran(operation, at, code=0):
    key = f"1:{at}:{7 if operation == 'monitor' else 0}:00000000-0000-0000-0000-000000000007"
    return (f'<lrm_rsc_op id="store_{operation}_0" operation="{operation}" interval="0" '
            f'call-id="{at}" rc-code="{code}" op-status="0" last-rc-change="{BEGIN + at}" '
            f'transition-key="{key}" transition-magic="0:{code};{key}" op-digest="{digest({})}"/>')


STARTED, FOUND, ABSENT = ran("start", 1), ran("monitor", 2000), ran("monitor", 1, 7)


def cib(at=2001, alice=STARTED, bob=ABSENT, resources=store(), constraints="", attribute=(),
        granted="true"):
    """Return an input. attribute: the name and value of a transient attribute of alice."""
    status = f'<tickets><ticket_state id="town" granted="{granted}"/></tickets>'
    transient = pairs("instance_attributes", *attribute) if attribute else ""
    for name, history, attributes in (("alice", alice, transient), ("bob", bob, "")):
        status += f"""<node_state id="{name}" uname="{name}" in_ccm="true" crmd="online"
            join="member" expected="member"><transient_attributes id="{name}">{attributes}
            </transient_attributes><lrm id="{name}"><lrm_resources>
            <lrm_resource {AGENT}>{history}</lrm_resource></lrm_resources></lrm></node_state>"""
    return f"""<cib validate-with="pacemaker-3.0" crm_feature_set="3.1.0" admin_epoch="0" epoch="1"
        num_updates="{at}" have-quorum="1" dc-uuid="alice" execution-date="{BEGIN + at}">
        <configuration><crm_config>{pairs("cluster_property_set", "stonith-enabled", "false")}
        {pairs("cluster_property_set", "node-health-strategy", "migrate-on-red")}</crm_config>
        <nodes><node id="alice" uname="alice"/><node id="bob" uname="bob"/></nodes>
        <resources>{resources}</resources><constraints>{constraints}</constraints>
        </configuration><status>{status}</status></cib>"""


def why(sandbox, *inputs):
    directory = sandbox.path("/records")
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    for number, text in enumerate(inputs):
        (directory / f"pe-input-{number}.bz2").write_bytes(bz2.compress(text.encode()))
    result = sandbox.run(["mailha", "why", "--all", "/records"], timeout=120)
    assert result.returncode in (0, 1), result.stderr
    print(result.stdout)
    return " ".join(result.stdout.split())


@pytest.mark.parametrize("value, words", [
    ("stop_start", "to stop it on alice and bob, and to restart it on alice."),
    ("stop_only", "to stop it on alice and bob."), ("block", "it is blocked")])
def test_resource_on_two_nodes_is_an_incident(sandbox, value, words):
    report = why(sandbox, cib(bob=FOUND, resources=policy(value)))
    assert "store was active on alice and bob at the same time." in report and words in report
    assert "Left to do" in report and "down" not in report


def test_restart_of_a_resource_on_two_nodes_is_one_outage(sandbox):
    report = why(sandbox, cib(2), cib(bob=FOUND), cib(2002, bob=FOUND),
                 cib(2010, ran("start", 2009), FOUND + ran("stop", 2003)))
    assert "down for at least 6 s" in report and report.count("active on alice and bob") == 1
    assert "Left to do" not in report and "unknown" not in report


def test_outage_does_not_hide_that_the_provider_may_have_been_late(sandbox):
    inputs = [cib(2), cib(bob=FOUND), cib(2010, ran("start", 2009), FOUND + ran("stop", 2003))]
    assert "provider" not in why(sandbox, *inputs)
    rented = [re.sub(r'type="\w+"', 'type="address-command"', text) for text in inputs]
    assert "journalctl -u mailha-address@store" in why(sandbox, *rented)


def test_stop_of_only_the_second_instance_is_no_outage(sandbox):
    report = why(sandbox, cib(bob=FOUND, resources=policy("block")),
                 cib(2010, bob=FOUND + ran("stop", 2003), resources=policy("block")))
    assert "active on alice and bob" in report and "down" not in report


def test_failed_probe_explains_the_restart_on_the_healthy_node(sandbox):
    assert "treated store as active on alice and bob" in why(
        sandbox, cib(2), cib(bob=ran("monitor", 2000, 1)))


def test_two_promoted_instances_are_an_incident(sandbox):
    clone = f'<clone id="all">{pairs("meta_attributes", "promotable", "true")}{store()}</clone>'
    assert "store was promoted on alice and bob" in why(sandbox, cib(
        alice=ran("promote", 1), bob=ran("monitor", 2000, 8), resources=clone))


def test_clone_and_refresh_are_no_incident(sandbox):
    clone = f'<clone id="all">{store()}</clone>'
    assert "No incident" in why(sandbox, cib(bob=FOUND, resources=clone))
    assert "No incident" in why(sandbox, cib(2), cib(alice=FOUND))


TICKET = '<rsc_ticket id="geo" rsc="store" ticket="town" loss-policy="stop"/>'


def test_ticket_and_node_health_are_causes(sandbox):
    assert "the ticket town was revoked or put" in why(
        sandbox, cib(2, constraints=TICKET), cib(constraints=TICKET, granted="false"))
    assert "#health-disk of alice changed from green to red" in why(
        sandbox, cib(2, attribute=("#health-disk", "green")),
        cib(attribute=("#health-disk", "red")))


CONDITIONS = {
    "parameters of store had changed": cib(
        resources=store(pairs("instance_attributes", "fake", "x"))),
    "store was running on alice, but was no longer in the configuration": cib(resources=""),
    "store had target-role=Stopped": cib(
        alice=FOUND, resources=store(pairs("meta_attributes", "target-role", "Stopped"))),
    "alice was on standby": cib(attribute=("standby", "on")),
    "the ticket town was revoked": cib(constraints=TICKET, granted="false"),
    "the constraint away required it": cib(
        constraints='<rsc_location id="away" rsc="store" node="alice" score="-INFINITY"/>'),
    "a cause that these records do not show": cib().replace(
        '"node-health-strategy" value="migrate-on-red"', '"symmetric-cluster" value="false"')}


@pytest.mark.parametrize("words", CONDITIONS)
def test_stop_without_a_change_is_not_silent(sandbox, words):
    assert words in why(sandbox, CONDITIONS[words])
