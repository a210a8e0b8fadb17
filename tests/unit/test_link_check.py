# SPDX-License-Identifier: GPL-2.0-or-later
"""The finding link-check, and its repair on the fake pair."""

import pytest
from fake_machine import FakeMachine
from fake_pair import interrupted, serving_pair
from fake_pair.releases import offer_next_release
from situations import with_fact

from mailha.check import link_check
from mailha.check.link_check import ABSENT, HOLD, OFF, ON
from mailha.cluster import cib
from mailha.common import errors
from mailha.site.addresses import addresses

SETUP = "setup --answers /root/answers"
OLD_AGENT = '<parameter name="ip" unique="1" required="1">\n<content default="" />\n</parameter>\n'
NEW_PARAMETER = """<parameter name="check_link_status">
<longdesc lang="en">
Consider the resource failed if the interface has status DOWN or LOWERLAYERDOWN.
</longdesc>
<content type="string" default="{}"/>
</parameter>"""


def pairs(value):
    nvpair = f'<nvpair id="n" name="check_link_status" value="{value}"/>' if value else ""
    return f'<instance_attributes id="a">{nvpair}</instance_attributes>'


def levels(defaults, value="", start="", monitor="", server="dovecot"):
    text = f"""<configuration><nodes><node id="1" uname="alice"/></nodes><resources>
<primitive id="ip" class="ocf" provider="heartbeat" type="IPaddr2">{pairs(value)}<operations>
<op id="b" name="start" interval="0s">{pairs(start)}</op><op id="c" name="stop" interval="0s"/>
<op id="d" name="monitor" interval="10s">{pairs(monitor)}</op></operations></primitive>
<primitive id="mail" class="ocf" provider="mailha" type="{server}"/></resources></configuration>"""
    by_node = dict(zip(("alice", "bob"), defaults))
    situation = with_fact("link_check", by_node, cib.parse(text.encode()))
    return [found.level for found in link_check.find_problems(situation)]


@pytest.mark.parametrize(
    "defaults, cluster, expected",
    [
        ((ON, ON), {}, ["warning"]),
        ((ABSENT, ON), {}, ["warning"]),
        ((ABSENT, ""), {}, ["note"]),
        ((OFF, OFF), {}, ["note"]),
        ((OFF, OFF), {"value": "true"}, ["warning"]),
        ((ON, ON), {"monitor": "false"}, ["warning"]),
        ((ON, ON), {"start": "false"}, ["warning"]),
        ((ON, ON), {"value": "false", "monitor": "true"}, ["warning"]),
        ((ON, ON), {"start": "false", "monitor": "false"}, []),
        ((ON, ON), {"value": "no"}, []),
        ((ON, ON), {"server": "other"}, []),
    ],
)
def test_address_that_fails_without_a_carrier_is_reported(defaults, cluster, expected):
    assert levels(defaults, **cluster) == expected


def test_default_is_asked_of_the_agent():
    def default(text):
        machine.children.answer(["env"], stdout=text.encode())
        return link_check.collect(machine)

    machine = FakeMachine()
    machine.files.put(link_check.AGENT, b"")
    assert default(OLD_AGENT) == ABSENT
    assert default(OLD_AGENT + NEW_PARAMETER.format("true")) == ON
    assert default(OLD_AGENT + NEW_PARAMETER.format("false")) == OFF
    with pytest.raises(errors.Failed, match="has not listed"):
        default("usage")


def test_each_new_address_ignores_the_carrier():
    for address in (
        addresses.new_ipv4("mail", "192.0.2.1", 24, ""),
        addresses.new_additional("more", "192.0.2.2", 24, "eth0"),
        addresses.new_additional("six", "2001:db8::1", 64, "eth0"),
    ):
        assert address.resource.parameters["check_link_status"] == "false"


def earlier_pair(**options):
    """Return a pair whose address has started without the parameter."""
    pair = serving_pair(**options)
    for element in pair.cluster.cib.xpath("//nvpair[@name='check_link_status']"):
        element.getparent().remove(element)
    pair.cluster.place()
    pair.starts = starts(pair)
    pair.clock.sleep(1)
    for machine in (pair.alice, pair.bob):
        machine.facts["link_check"] = ABSENT
        machine.write("/root/answers", "", 0o600)
    return pair


def starts(pair):
    return {key: since for key, (since, _) in pair.cluster.running.items()}


def assert_repaired(pair):
    running = pair.cluster.configuration()
    assert not link_check.exposed_addresses(running) and running.by_id(HOLD) is None


@pytest.mark.all
def test_interrupted_setup_sets_the_parameter_and_restarts_nothing():
    for pair in interrupted(lambda: earlier_pair(recipient=""), SETUP):
        assert_repaired(pair)
        assert starts(pair) == pair.starts


def test_upgrade_to_the_next_release_sets_the_parameter_first():
    pair = offer_next_release(earlier_pair())
    assert pair.run("update --release --yes").code == 0, pair.result
    assert_repaired(pair)
    assert starts(pair)["dovecot_ip", "alice"] == pair.starts["dovecot_ip", "alice"]
