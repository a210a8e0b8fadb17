# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha check` says beforehand if DRBD would promote an old copy, or refuse a failover."""

from __future__ import annotations

import shlex

import drbd_records
import pytest
from configurations import configuration, device, properties
from fake_journal import Journal
from fake_machine import FakeMachine
from fake_pair import serving_pair
from test_check import MAIL, facts, primitive, situation

from mailha.check import drbd_promotion, safety
from mailha.check.sbd import SbdFacts
from mailha.cluster import cib
from mailha.findings.effects import Takeover
from mailha.findings.readiness import readiness
from mailha.node import drbd
from mailha.site.hardware.devices import FencingDevice
from mailha.site.model.model import WITNESS

MIRROR = primitive("mirror", "ocf:linbit:drbd", drbd_resource="mail")

# The form of `drbdadm dump all`, recorded from drbd-utils 9.22.
DUMP = """# /etc/drbd.conf
global {{
    usage-count no;
}}

common {{
{common}}}

# resource mail on alice: not ignored, not stacked
# defined at /etc/drbd.d/mail.res:2
resource mail {{
    on alice {{
        address          ipv4 203.0.113.11:7788;
    }}
{own}}}
"""
POLICY = "    disk {\n        fencing          resource-and-stonith;\n    }\n"
HANDLER = '    handlers {\n        fence-peer       "/usr/sbin/mailha-drbd fence";\n    }\n'
FOREIGN = "    handlers {\n        fence-peer       /usr/lib/drbd/crm-fence-peer.sh;\n    }\n"
ASYNCHRONOUS = "    net {\n        protocol           A;\n    }\n"


@pytest.fixture
def alice():
    machine = FakeMachine()
    machine.files.content[drbd.PROGRESS] = b""
    machine.journal = Journal(machine)
    machine.children.answer(drbd.STATUS, stdout=drbd_records.output("in sync").encode())
    configure(machine, "", POLICY + HANDLER)
    return machine


def configure(machine, common, own):
    dump = DUMP.format(common=common, own=own)
    machine.children.answer(drbd_promotion.CONFIGURATION, stdout=dump.encode())


def findings(machine, state=None):
    """Return the findings of a pair whose standby is this machine."""
    state = state or situation(MAIL + MIRROR)
    unknown = []
    state.facts["alice"].promotion = drbd_promotion.collect(machine, state.cib, unknown)
    assert not unknown
    return list(drbd_promotion.find_problems(state))


@pytest.mark.parametrize(
    "common, own, missing",
    [
        ("", POLICY + HANDLER, ""),
        (POLICY + HANDLER, "", ""),
        (POLICY + FOREIGN, HANDLER.replace("/usr", "/usr/local"), ""),
        (POLICY + HANDLER, FOREIGN, 'fence-peer "/usr/sbin/mailha-drbd fence";'),
        (POLICY + HANDLER + ASYNCHRONOUS, "", "protocol C;"),
        ("", HANDLER, "fencing resource-and-stonith;"),
    ],
)
def test_missing_protection_is_reported(alice, common, own, missing):
    configure(alice, common, own)
    expected = [f"DRBD's 'mail' on alice lacks: {missing}"] if missing else []
    assert [finding.found for finding in findings(alice)] == expected


def test_standby_without_the_kernels_messages_cannot_take_over(alice):
    alice.journal.log("an old message", ago=500)
    alice.journal.is_recording = False
    found = findings(alice)
    assert [finding.check for finding in found] == ["mirror-journal"]
    assert readiness(found, "alice").verdict is Takeover.IMPOSSIBLE
    assert readiness(found, "bob").verdict is Takeover.POSSIBLE


@pytest.mark.parametrize("uptime, verdict", [(5, Takeover.POSSIBLE), (900, Takeover.DOUBTFUL)])
def test_messages_that_the_journal_has_missed_after_the_boot_are_reported(alice, uptime, verdict):
    alice.journal.overrun(ago=alice.clock.monotonic() - uptime)
    assert readiness(findings(alice), "alice").verdict is verdict


def test_pair_with_a_shared_disk_is_not_asked():
    assert not findings(FakeMachine(), situation(MAIL))


def fenced_by(agent, last_level="", options=None, **parameters):
    """Return a pair in which bob has one device, and perhaps a second level."""
    pairs = ""
    for name, value in parameters.items():
        pairs += f'<nvpair id="first-{name}" name="{name}" value="{value}"/>'
    resources = device("first", targets="bob", agent=agent, parameters=pairs)
    if last_level not in ("", "watchdog"):
        resources += device("last", targets="bob", agent=last_level)
    levels = ""
    if last_level:
        last = "watchdog" if last_level == "watchdog" else "last"
        levels = (
            '<fencing-topology><fencing-level id="l1" target="bob" index="1" devices="first"/>'
            f'<fencing-level id="l2" target="bob" index="2" devices="{last}"/></fencing-topology>'
        )
    options = properties(stonith_timeout="120s", stonith_watchdog_timeout="20", **(options or {}))
    state = situation(bob=facts("bob", sbd=SbdFacts(timeout=10)))
    state.cib = cib.parse(
        configuration(options=options, resources=resources + MAIL + MIRROR, more=levels)
    )
    return state


@pytest.mark.parametrize(
    "state, seconds",
    [
        (fenced_by("fence_ipmi", race_delay="8s"), 0),
        (fenced_by("fence_pve"), 0),
        (fenced_by("fence_ipmi", "watchdog", race_delay="8s"), 0),
        (fenced_by("fence_ipmi", "fence_apc_snmp"), 0),
        (fenced_by("fence_pve", "watchdog"), 157),
        (fenced_by("fence_ipmilan", "fence_apc_snmp"), 147),
        (fenced_by("fence_ipmilan", pcmk_delay_base="alice:0;bob:70s"), 97),
        (fenced_by("fence_ipmilan", options={"priority_fencing_delay": "2min"}), 147),
    ],
)
def test_slow_fencing_is_reported(alice, state, seconds):
    text = f"fencing bob can take {seconds} s, but DRBD allows a failover only within 90 s"
    found = [finding.found for finding in findings(alice, state) if "bob" in finding.found]
    assert found == ([text] if seconds else [])


def test_remedy_for_a_slow_first_level_ends_the_finding(alice):
    [finding] = findings(alice, fenced_by("fence_pve", "watchdog"))
    parameters = {}
    for command in finding.remedy.split("; "):
        _, _, resource, _, name, _, value = shlex.split(command)
        assert resource == "first"
        parameters[name] = value
    assert not findings(alice, fenced_by("fence_pve", "watchdog", **parameters))


def test_slow_pings_leave_less_time_for_fencing(alice):
    alice.journal.ping_int = 45
    finding = findings(alice, fenced_by("fence_ipmi"))[-1]
    assert "only within 20 s" in finding.found and "ping-int" in finding.remedy


def test_setup_lets_the_watchdog_follow_a_dead_hypervisor_in_time():
    def findings_of_pair():
        with pair.alice.process():
            report = safety.run_checks(pair.alice, [], login=True)
        return [finding for finding in report.findings if finding.check == "mirror-slow-fencing"]

    fencing = {}
    for node in ("alice", "bob"):
        fencing[node] = [FencingDevice("fence_pve", node, {"ip": "192.0.2.9"}, node)]
    pair = serving_pair(mirror="mail", fencing=fencing, watchdog=WITNESS, recipient="")
    for machine in (pair.alice, pair.bob):
        machine.children.answer(["/usr/sbin/fence_pve"])
    assert not findings_of_pair()
    for element in pair.cluster.cib.xpath("//nvpair[@value='30s'][starts-with(@name, 'pcmk_')]"):
        element.getparent().remove(element)
    assert len(findings_of_pair()) == 2
    pair.alice.write("/root/answers", "", 0o600)
    result = pair.run("setup --answers /root/answers")
    assert not findings_of_pair() and pair.cluster.active == "alice", result.out + result.err
