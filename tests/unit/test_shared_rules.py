# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha check`, `mailha prove` and the guard give the same verdict on one configuration."""

from __future__ import annotations

import shlex
from xml.etree import ElementTree

import pytest
from configurations import configuration, properties
from test_check import CYRUS, GUARD, IP, MAIL, disk, findings_of, group, meta, primitive, situation

from mailha.cluster import cib, durations, stonith
from mailha.cluster.quorum import Quorum
from mailha.prove import fence_devices, remedies, verdict
from mailha.prove.configuration import ProvedConfiguration


def fence(name, agent="fence_ipmilan", **parameters):
    return primitive(name, f"stonith:{agent}", **parameters)


def bmcs(alice={}, bob={}):
    return fence("st-alice", pcmk_host_list="alice", ip="192.0.2.1", **alice) + fence(
        "st-bob", pcmk_host_list="bob", ip="192.0.2.2", **bob
    )


def base(delay):
    return {"pcmk_delay_base": delay}


def hypervisor(**parameters):
    return fence("st-vm", "fence_xvm", pcmk_host_list="alice bob", **parameters)


BANS = "".join(
    f'<rsc_location id="l-{node}" rsc="st-{node}" node="{node}" score="-INFINITY"/>'
    for node in ("alice", "bob")
)
UNLISTED = fence("st-alice", ip="192.0.2.1", delay="5") + fence("st-bob", ip="192.0.2.2")
PRIORITY_DELAY = properties(**{"priority-fencing-delay": "10s"})
WITH_PRIORITY = group(GUARD, disk("lib"), CYRUS, primitive("ip", "lsb:x", meta=meta("priority", 1)))


def proved(devices, resources=MAIL, **more):
    root = ElementTree.Element("cib")
    root.append(ElementTree.fromstring(configuration(resources=devices + resources, **more)))
    hazards = fence_devices.check(ProvedConfiguration(root, Quorum(known=True)))
    return [hazard for hazard in hazards if hazard.cause == verdict.MUTUAL]


@pytest.mark.parametrize(
    ("has_race", "state"),
    [
        (True, {"devices": bmcs()}),
        (True, {"devices": bmcs(base("5s"), base("5s"))}),
        (True, {"devices": bmcs(base("1min"), {"delay": "60"})}),
        (True, {"devices": bmcs(base("PT5S"), base("5 seconds"))}),
        (True, {"devices": hypervisor()}),
        (True, {"devices": hypervisor(pcmk_delay_base="alice:5s;bob:5")}),
        (True, {"devices": bmcs(), "options": PRIORITY_DELAY}),
        (False, {"devices": bmcs(), "options": PRIORITY_DELAY, "resources": WITH_PRIORITY}),
        (False, {"devices": bmcs(base("5s"))}),
        (False, {"devices": bmcs(base("PT5S"))}),
        (False, {"devices": bmcs({"race_delay": "8s"}, {"race_delay": "8s"})}),
        (False, {"devices": hypervisor(pcmk_delay_max="10s")}),
        (False, {"devices": hypervisor(pcmk_delay_base="Alice:5s;bob:0")}),
        (False, {"devices": fence("st", "fence_scsi", pcmk_host_list="alice bob")}),
        (False, {"devices": UNLISTED, "constraints": BANS}),
    ],
)
def test_check_and_prove_agree_on_a_fence_race(has_race, state):
    assert ("fence-race" in findings_of(situation(**state))) is has_race
    assert bool(proved(**state)) is has_race


def test_remedy_ends_the_fence_race():
    for devices, repaired in [
        (bmcs(base("5s"), base("5s")), lambda setting: bmcs(setting, base("5s"))),
        (hypervisor(), lambda setting: hypervisor(**setting)),
    ]:
        words = shlex.split(findings_of(situation(devices=devices))["fence-race"].remedy)
        assert words[2] in ("st-alice", "st-vm")
        assert "fence-race" not in findings_of(situation(devices=repaired({words[4]: words[6]})))


@pytest.mark.parametrize(
    ("value", "is_unsafe"), [("nothing", True), ("Quorum", True), ("fencing", False)]
)
def test_all_three_agree_on_requires(value, is_unsafe):
    lib = primitive("lib", "ocf:heartbeat:Filesystem", meta=meta("requires", value))
    state = situation(group(GUARD, lib, CYRUS, IP))
    assert ("starts-without-fencing" in findings_of(state)) is is_unsafe
    assert bool(stonith._find_fencing_loophole(state.cib, "lib")) is is_unsafe
    assert remedies._require_fencing(ElementTree.fromstring(lib), []) is is_unsafe


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        *[(text, 20) for text in ("20", "+20", " 20 s ", "20seconds", "20.9s", "20000ms", "PT20S")],
        *[(text, 120) for text in ("2m", "2MIN", "2minutes", "120000000us", "PT1M60S")],
        *[(text, 86400) for text in ("24h", "24hr", "P1D")],
        *[(text, None) for text in ("", "ten", "-1", "5d", "5 5", "P", "9" * 5000)],
    ],
    ids=lambda value: str(value)[:12],
)
def test_duration_is_read_as_pacemaker_does(text, seconds):
    assert durations.seconds(text) == seconds
    assert not cib.is_zero(text)
