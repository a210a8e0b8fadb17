# SPDX-License-Identifier: GPL-2.0-or-later
"""How the guard judges the fencing configuration of a cluster, at start and in its monitor.

The fencer's replies for the crm and pcs configurations come from a real fencer; see
tests/lab/test_fencing_devices.py.
"""

from __future__ import annotations

import pytest
from configurations import BOTH, NODES, configuration, device, properties
from guard_node import GuardNode

from mailha.cluster import cib, stonith

ALICE = device("st-alice", targets="alice")


@pytest.fixture
def guard(monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> GuardNode:
    return GuardNode(monkeypatch, capfd)


def meta(name: str, value: str) -> str:
    """Return a set of meta-attributes."""
    return (f'<meta_attributes id="x"><nvpair id="y" name="{name}" value="{value}"/>'
            '</meta_attributes>')


def level(devices: str, index: int = 1, target: str = 'target="bob"') -> str:
    """Return an element of a fencing topology."""
    return f'<fencing-level id="f{index}{devices}" index="{index}" devices="{devices}" {target}/>'


def topology(*levels: str) -> str:
    return f"<fencing-topology>{''.join(levels)}</fencing-topology>"


# Configurations written by real tools

@pytest.mark.parametrize("name", ["crm_two_devices", "crm_template_and_rule", "pcs_host_map",
                                  "pcs_topology", "pacemaker3_pcs"])
@pytest.mark.parametrize("node", ["alice", "bob"])
def test_configurations_of_crm_and_pcs_that_fence(guard: GuardNode, name: str, node: str) -> None:
    guard.pacemaker.load(f"{name}.xml")
    guard.node = node
    assert guard.start() == (0, "", "", 0.0)
    assert guard.monitor() == (0, "", "", 0.0)


def test_stonith_off_is_reported_and_refuses_a_start(guard: GuardNode) -> None:
    guard.start()
    guard.pacemaker.load("crm_stonith_off.xml")
    answer = guard.monitor()
    assert answer.code == 190
    assert answer.reason.startswith("STONITH is off (cluster property stonith-enabled=false); ")
    guard.stop()
    answer = guard.start()
    assert answer.code == 5 and "manual_node" in answer.reason
    assert "'crm_attribute --name stonith-enabled --update true'" in answer.reason


# Devices, as the fencer lists them

def test_a_node_without_any_device(guard: GuardNode) -> None:
    guard.configure(resources="")
    guard.pacemaker.fencer = {}
    assert guard.start().reason.startswith(
        "node 'bob' cannot be fenced: there is no fencing device; ")


def test_a_device_that_was_disabled(guard: GuardNode) -> None:
    guard.start()
    guard.configure(resources=ALICE + device("st-bob", targets="bob", target_role="Stopped"))
    guard.pacemaker.fencer = {"alice": "st-alice"}
    answer = guard.monitor()
    assert answer.code == 190 and answer.reason.startswith(
        "node 'bob' cannot be fenced: its device 'st-bob' (fence_ipmilan) is stopped (target-role)")
    guard.stop()
    assert guard.start().code == 5


def test_a_device_that_this_node_may_not_use(guard: GuardNode) -> None:
    """The constraints are reversed: each node may use only the device that fences itself."""
    guard.pacemaker.fencer = {}
    answer = guard.start()
    assert answer.code == 5 and "no other node may use its device 'st-bob'" in answer.reason


def test_missing_device_is_tolerated_if_peer_is_off(
        guard: GuardNode) -> None:
    """Pacemaker starts the guard only after a fencing, or a manual confirmation that bob is off."""
    guard.pacemaker.fencer = {}
    guard.pacemaker.nodes["bob"] = "off"
    answer = guard.start()
    assert answer.code == 0 and "WARNING: node 'bob' cannot be fenced" in answer.log
    guard.pacemaker.nodes["bob"] = "lost"
    guard.stop()
    assert guard.start().code == 5


def test_every_node_of_three_needs_a_device(guard: GuardNode) -> None:
    nodes = NODES + '<node id="3" uname="carol"/>'
    guard.configure(nodes=nodes, resources=BOTH + device("st-carol", targets="carol"))
    assert guard.start().code == 0 and guard.monitor().code == 0
    guard.configure(nodes=nodes)
    answer = guard.monitor()
    assert answer.code == 190 and "'carol' cannot be fenced: none of the fencing" in answer.reason


@pytest.mark.parametrize("kind", ["remote", "ping"])
def test_only_members_need_fencing(guard: GuardNode, kind: str) -> None:
    guard.configure(nodes=f'{NODES}<node id="x" uname="box" type="{kind}"/>')
    assert guard.start().code == 0 and guard.monitor().code == 0


def test_failed_device_is_reported_but_allows_a_start(guard: GuardNode) -> None:
    """Pacemaker still tries the device when it needs it."""
    guard.pacemaker.failed = {"st-bob": "&apos;fencer&apos; may not"}
    assert guard.start().code == 0
    answer = guard.monitor()
    assert answer.code == 190 and answer.reason.startswith(
        "node 'bob' cannot be fenced: its device 'st-bob' has failed ('fencer' may not)")
    guard.pacemaker.failed = {"st-alice": ""}
    answer = guard.monitor()
    assert answer.code == 190 and answer.reason.startswith(
        "no other node can take over from 'alice', which cannot be fenced: its device 'st-alice' "
        "has failed; ")


def test_failed_device_is_not_reported_if_another_works(guard: GuardNode) -> None:
    guard.configure(resources=BOTH + device("pdu", targets="alice bob"))
    guard.pacemaker.fencer = {"bob": "st-bob pdu"}
    guard.pacemaker.failed = {"st-bob": "", "st-alice": ""}
    guard.start()
    assert guard.monitor() == (0, "", "", 0.0)


def test_device_for_an_unknown_node_is_reported(guard: GuardNode) -> None:
    guard.start()
    typo = '<nvpair id="n" name="node" value="bbo"/>'
    guard.configure(resources=ALICE + device("st-bob", targets="bob", agent="fence_ipmi",
                                             parameters=typo))
    answer = guard.monitor()
    assert answer.code == 190 and answer.reason.startswith(
        "fencing device 'st-bob' can fence nothing: node is 'bbo', which is not a node of this")
    guard.configure(resources=BOTH + device("old", targets="carol"))
    answer = guard.monitor()
    assert answer.code == 190 and "pcmk_host_list is 'carol'" in answer.reason


# Agents that report success without powering anything off

@pytest.mark.parametrize("agent", ["null", "fence_dummy", "ssh", "external/ssh", "fence_crosslink",
                                   "fence_heuristics_ping"])
def test_ineffective_agent_is_refused(guard: GuardNode, agent: str) -> None:
    """Such an agent fences nothing, so bob may run whatever state Pacemaker shows."""
    guard.configure(resources=ALICE + device("no", targets="bob", agent=agent))
    guard.pacemaker.fencer = {"bob": "no"}
    for state in ("online", "off"):
        guard.pacemaker.nodes["bob"] = state
        answer = guard.start()
        assert answer.code == 5 and f"its device 'no' ({agent}) " in answer.reason


@pytest.mark.parametrize("more, code", [
    ("", 190),
    (topology(level("st-bob"), level("ping", 2)), 190),
    (topology(level("ping,st-bob")), 0),
    (topology(level("ping"), level("st-bob")), 0)])
def test_ineffective_agent_next_to_a_real_device(guard: GuardNode, more: str, code: int) -> None:
    """Pacemaker accepts any level that succeeds, so each level needs a real device."""
    ping = device("ping", targets="bob", agent="fence_heuristics_ping")
    guard.configure(resources=BOTH + ping, more=more)
    guard.pacemaker.fencer = {"bob": "st-bob ping"}
    assert guard.start().code == 0
    answer = guard.monitor()
    assert answer.code == code
    assert not code or \
        "'bob' can count as fenced while still running: device 'ping'" in answer.reason


# Topology

@pytest.mark.parametrize("levels, sound", [
    ([level("st-bob")], True),
    ([level("st-bob,gone")], False),
    ([level("gone"), level("st-bob", 2)], True),
    ([level("st-bob"), level("gone")], False),                      # merged: one target and index
    ([level("gone", 10)], True), ([level("gone", 0)], True),        # ignored
    ([level("gone", target='target="BOB"')], False),
    ([level("gone", target='target-pattern="^b.b$"')], False),
    ([level("gone", target='target-pattern="^[[:alpha:]]+$"')], False),
    ([level("gone", target='target-pattern="^B"')], True),
    ([level("gone", target='target-pattern="("')], True),
    ([level("gone", target='target-attribute="rack" target-value="2"')], False),
    ([level("gone", target='target-attribute="rack" target-value="3"')], True),
    ([level("gone", target='target-pattern="b"'), level("st-bob")], True)])
def test_topology_needs_one_complete_level(guard: GuardNode, levels: list[str],
                                           sound: bool) -> None:
    rack = ('<node id="1" uname="alice"/><node id="2" uname="bob"><instance_attributes id="a">'
            '<nvpair id="r" name="rack" value="2"/></instance_attributes></node>')
    guard.configure(nodes=rack, more=topology(*levels))
    answer = guard.start()
    assert answer.code == (0 if sound else 5)
    assert sound or "every level of its fencing topology is missing a device" in answer.reason


# Settings that let Pacemaker start without fencing

@pytest.mark.parametrize("place, value", [
    ("primitive", "nothing"), ("group", "quorum"), ("template", "nothing"), ("defaults", "quorum")])
def test_a_guard_that_need_not_wait_for_fencing(guard: GuardNode, place: str, value: str) -> None:
    """The monitor reports it; start is refused while a lost node may still run."""
    requires = meta("requires", value)
    edits = {
        "primitive": ('type="fencing-guard"/>', f'type="fencing-guard">{requires}</primitive>'),
        "group": ('<group id="mail">', f'<group id="mail">{requires}'),
        "template": ('class="ocf" provider="mailha"\ntype="fencing-guard"/>', 'template="t"/>'),
        "defaults": ("</configuration>",
                     f"<rsc_defaults>{requires}</rsc_defaults></configuration>")}
    plain = guard.pacemaker.configuration.decode()
    if place == "template":
        plain = plain.replace("<resources>", '<resources><template id="t" class="ocf" provider='
                              f'"mailha" type="fencing-guard">{requires}</template>')
    changed = plain.replace(*edits[place])
    assert changed != plain
    guard.pacemaker.configuration = changed.encode()
    answer = guard.start()
    assert answer.code == 0 and f"WARNING: requires={value} lets Pacemaker start" in answer.log
    assert guard.monitor().code == 190
    guard.stop()
    guard.pacemaker.nodes["bob"] = "lost"
    answer = guard.start()
    assert answer.code == 5 and answer.reason.startswith("node 'bob' is lost and not fenced, and ")
    guard.machine.clock.after(9.0, lambda: guard.pacemaker.nodes.update(bob="off"))
    answer = guard.start()
    assert answer.code == 0 and 9.0 <= answer.seconds < 12.0, "it waits for the fencing"


def test_startup_fencing_off(guard: GuardNode) -> None:
    """Only a node that was never seen is in doubt; one that was fenced is off."""
    guard.configure(options=properties(startup_fencing="false"))
    assert guard.start().code == 0
    assert "startup-fencing=false" in guard.monitor().reason
    guard.stop()
    guard.pacemaker.nodes["bob"] = "off"
    assert guard.start().code == 0
    guard.stop()
    del guard.pacemaker.nodes["bob"]
    assert guard.start().code == 5


# The property stonith-enabled

@pytest.mark.parametrize("word, code", [
    ("false", 5), ("off", 5), ("no", 5), ("0", 5), ("FALSE", 5), ("maybe", 5), ("true", 0),
    ("on", 0), ("yes", 0), ("1", 0), ("TRUE", 0)])
def test_every_spelling_of_a_boolean(guard: GuardNode, word: str, code: int) -> None:
    guard.configure(options=properties(stonith_enabled=word))
    assert guard.start().code == code


@pytest.mark.parametrize("version, new, old, code", [
    ("3.0.2-1", "true", "false", 0), ("3.0.2-1", "false", "true", 5),
    ("2.1.5-a3f44794f94", "true", "false", 5), ("2.1.5-a3f44794f94", "false", "true", 0),
    ("", "true", "false", 5), ("", "false", "true", 5), ("", "true", "true", 0)])
def test_fencing_enabled_wins_only_if_pacemaker_knows_it(guard: GuardNode, version: str, new: str,
                                                         old: str, code: int) -> None:
    guard.configure(options=properties(fencing_enabled=new, stonith_enabled=old,
                                       dc_version=version))
    assert guard.start().code == code


@pytest.mark.parametrize("version, new, old, name", [
    ("3.0.2-1", "false", "true", "fencing"), ("3.0.2-1", "false", "false", "fencing"),
    ("2.1.5-1", "false", "false", "stonith"), ("", "true", "false", "stonith")])
def test_the_remedy_names_the_property_that_decides(version: str, new: str, old: str, name: str
                                                    ) -> None:
    reason, remedy = stonith.fencing_disabled(cib.parse(configuration(options=properties(
        fencing_enabled=new, stonith_enabled=old, dc_version=version))))
    assert f"{name}-enabled=false" in reason and f"{name}-enabled --update true" in remedy


def property_set(name: str, value: str, score: str = "", rule: str = "") -> str:
    """Return a property set that sets stonith-enabled."""
    return (f'<cluster_property_set id="{name}"{score and f" score={score!r}"}>{rule}'
            f'<nvpair id="{name}-e" name="stonith-enabled" value="{value}"/>'
            '</cluster_property_set>')


RULE = '<rule id="r"><date_expression id="d" operation="gt" start="2030-01-01"/></rule>'


@pytest.mark.parametrize("options, code", [
    (property_set("other", "false", "100") + property_set("cib-bootstrap-options", "true"), 0),
    (property_set("low", "true", "1") + property_set("high", "false", "2"), 5),
    (property_set("low", "false", "1") + property_set("high", "true", "2"), 0),
    (property_set("one", "true") + property_set("two", "false"), 5),
    (property_set("ruled", "false", "9", RULE) + property_set("plain", "true", "1"), 5),
    (property_set("ruled", "true", "9", RULE) + property_set("plain", "false", "1"), 5)])
def test_any_property_set_that_may_disable_stonith_counts(guard: GuardNode, options: str,
                                                          code: int) -> None:
    guard.configure(options=options)
    assert guard.start().code == code


@pytest.mark.parametrize("agent", ["fence_bmc_redfish", "fence_sbd", "external/sbd", "fence_virsh",
                                   "fence_pve", "fence_vmware_rest"])
def test_every_agent_that_powers_off_counts_as_fencing(guard: GuardNode, agent: str) -> None:
    guard.configure(resources="".join(device(f"st-{node}", agent=agent, targets=node)
                                      for node in ("alice", "bob")),
                    options=properties(have_watchdog="true"))
    assert (guard.start().code, guard.monitor().code) == (0, 0)


# Diskless SBD

@pytest.mark.parametrize("timeout, watchdog, code", [
    ("10", "true", 0), ("10s", "true", 0), ("-1", "true", 0), ("2min", "yes", 0),
    ("auto", "true", 0), ("0", "true", 5), ("0s", "true", 5), ("10s", "false", 5)])
def test_diskless_sbd_counts_where_it_is_really_in_use(guard: GuardNode, timeout: str,
                                                       watchdog: str, code: int) -> None:
    guard.pacemaker.fencer = {}
    guard.configure(resources="", options=properties(stonith_watchdog_timeout=timeout,
                                                     have_watchdog=watchdog))
    assert guard.start().code == code


def test_unreadable_quorum_settings_are_not_taken_for_a_witness(guard: GuardNode) -> None:
    guard.pacemaker.load("diskless_sbd.xml")
    guard.machine.files.put("/etc/corosync/corosync.conf", b"#" * (2 << 20))
    assert guard.start().code == 0
    answer = guard.monitor()
    assert answer.code == 190 and answer.reason.startswith("it is unknown whether a node can")


def test_two_nodes_with_only_watchdogs_cannot_fail_over(guard: GuardNode) -> None:
    guard.pacemaker.load("diskless_sbd.xml")
    guard.machine.files.put("/etc/corosync/corosync.conf", b"quorum {\n  two_node: 1\n}\n")
    assert guard.start().code == 0
    answer = guard.monitor()
    assert answer.code == 190 and answer.reason.startswith("no node can ever take over: with only")
    guard.machine.files.put("/etc/corosync/corosync.conf",
                            b"quorum {\n  device {\n    model: net\n  }\n}\n")
    assert guard.monitor().reason.startswith("fence-reaction is not panic")


def test_a_fence_watchdog_device_limits_sbd_to_its_nodes(guard: GuardNode) -> None:
    guard.pacemaker.fencer = {}
    guard.configure(resources=device("watchdog", agent="fence_watchdog", targets="alice"),
                    options=properties(stonith_watchdog_timeout="10", have_watchdog="true"))
    assert "'bob' cannot be fenced: there is no fencing device" in guard.start().reason
    guard.node = "bob"
    assert guard.start().code == 0


def test_malformed_configuration_is_refused(guard: GuardNode) -> None:
    guard.pacemaker.configuration = configuration(resources="<group/><primitive/>", constraints=(
        "<rsc_order/><rsc_colocation/>"), more=topology("<fencing-level/>"))
    assert guard.start().code == 5
