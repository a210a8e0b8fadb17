# SPDX-License-Identifier: GPL-2.0-or-later
"""A pair with a watchdog and a witness: findings of check and status, and refused commands."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from cli_machine import call
from configurations import configuration, device, properties
from fake_machine import FakeUnit
from test_check import COROSYNC, DEVICES, MAIL, facts, primitive, recorded, situation
from test_cli_check import answer_for_bob, node, proof_result  # noqa: F401
from test_cli_status import ALL_CLEAR, Pair
from test_cli_tasks import alone  # noqa: F401

from mailha.check import reboot, sbd
from mailha.check import watchdog as rules
from mailha.check.node import parse
from mailha.check.sbd import SbdFacts
from mailha.cluster import boot, pacemaker, stonith, watchdog, witness
from mailha.cluster.cib import QUERY
from mailha.common import errors

WITNESSED = watchdog.quorum_section("203.0.113.9", "/var/lib/cyrus") \
    + COROSYNC[COROSYNC.index("nodelist"):]

SBD = device("sbd", agent="fence_sbd")
WEB = primitive("web", "ocf:heartbeat:apache")


def votes(name):
    """Return a recorded output of corosync-quorumtool 3.1.7. The "alone" cases omit bob's line."""
    file = {"alone": "away", "alone-with-witness": "all"}.get(name, name)
    lines = (Path(__file__).parent / f"data/quorumtool/{file}.txt").read_text().splitlines(True)
    return "".join(line for line in lines if file == name or "bob" not in line)


def options(**changed):
    values = {"have-watchdog": "true", **watchdog.PROPERTIES,
              **{name.replace("_", "-"): value for name, value in changed.items()}}
    return properties(**{name: value for name, value in values.items() if value})


def findings(resources=MAIL, *, ballot="all", on_alice={}, everywhere={}, boot_delay=True, **more):
    """Return the findings by name; by default, of a healthy pair with BMCs and a witness."""
    healthy = {"is_enabled": True, "is_running": True, "timeout": 10, **everywhere}
    state = situation(resources, **{
        "options": options(), "corosync": WITNESSED, "bob": facts("bob", sbd=SbdFacts(**healthy)),
        "alice": facts("alice", sbd=SbdFacts(**{**healthy, **on_alice}), boot_delay=boot_delay),
        **more})
    state.ballot = witness.parse(votes(ballot)) if ballot else None
    problems = [*rules.cluster_findings(state), *rules.node_findings(state),
                *reboot.find_problems(state)]
    assert all(finding.why and finding.remedy for finding in problems)
    assert len({finding.found for finding in problems}) == len(problems)
    return {finding.check: finding for finding in problems}


NO_SBD = {"is_enabled": False, "is_running": False}
PLAIN = {"options": "", "corosync": COROSYNC, "ballot": "", "everywhere": NO_SBD}
DISK = {"disks": ["/dev/sbd"], "message_wait": 20}
WITH_DISK = {**PLAIN, "devices": SBD, "everywhere": DISK}


@pytest.mark.parametrize("case", [
    {}, {"devices": ""}, PLAIN, WITH_DISK, {"everywhere": {"is_virtual": True}},
    {"alice": facts("alice")}, {"options": options(no_quorum_policy="fence")},
    # SUSE sets the timeout for the watchdog also where sbd has a disk.
    {**WITH_DISK, "options": options(fence_reaction="", no_quorum_policy="")},
    {**WITH_DISK, "resources": WEB, "everywhere": {**DISK, "delays_start": True}},
    {"resources": MAIL + primitive("drbd", "ocf:linbit:drbd"), "devices": "",
     "everywhere": {"is_virtual": True}}])
def test_healthy_and_ordinary_clusters_have_no_findings(case):
    assert findings(**case) == {}


@pytest.mark.parametrize("name, level, words, case", [
    ("witness-away", "warning", "the witness does not vote", {"ballot": "away"}),
    ("witness-away", "warning", "does not vote for bob", {"ballot": "away-for-bob"}),
    ("witness-heuristic", "warning", "no heuristic",
     {"corosync": WITNESSED.replace("mode: sync", "mode: off")}),
    ("watchdog-reaction", "warning", "not panic", {"options": options(fence_reaction="")}),
    ("watchdog-reaction", "note", "not panic",
     {"resources": WEB, "options": options(fence_reaction="")}),
    ("watchdog-policy", "warning", "is freeze",
     {"options": options(no_quorum_policy="freeze", stonith_watchdog_timeout="25")}),
    ("watchdog-timeouts", "warning", "is 15 s, but a lost node can run for 20 s",
     {"options": options(stonith_watchdog_timeout="15s")}),
    ("watchdog-timeouts", "warning", "a lost node can run for 25 s", {"on_alice": {"timeout": 15}}),
    ("watchdog-timeouts", "warning", "is 30 s, more than SBD_WATCHDOG_TIMEOUT",
     {"corosync": WITNESSED.replace("sync_timeout", "#"),
      "options": options(stonith_watchdog_timeout="50")}),
    ("watchdog-timeouts", "warning", "is 70 s, but Pacemaker's fencing timeout is 60 s",
     {"options": options(stonith_watchdog_timeout="70", dc_version="2.1.5-a3f44794f94")}),
    ("watchdog-timeouts", "warning", "msgwait is 120 s, but Pacemaker's fencing timeout is 60 s",
     {**WITH_DISK, "everywhere": {**DISK, "message_wait": 120}}),
    ("watchdog-timeouts", "warning", "is 12 s, less than twice",
     {**WITH_DISK, "everywhere": {**DISK, "message_wait": 12}}),
    ("watchdog-two-node", "warning", "neither a disk nor a witness",
     {"corosync": COROSYNC, "ballot": ""}),
    ("watchdog-virtual", "warning", "alice is a virtual machine",
     {"devices": "", "on_alice": {"is_virtual": True}}),
    ("watchdog-virtual", "warning", "alice is a virtual machine",
     {**WITH_DISK, "on_alice": {"is_virtual": True}}),
    ("softdog", "note", "of alice is softdog", {"on_alice": {"is_softdog": True}}),
    ("sbd-delay-start", "warning", "set on alice", {"on_alice": {"delays_start": True}}),
    ("boot-delay", "warning", "without a boot delay", {"devices": "", "boot_delay": False}),
    ("sbd-not-running", "critical", "is not running on alice", {"on_alice": NO_SBD}),
    ("sbd-not-running", "critical", "is not running on alice", {**WITH_DISK, "on_alice": NO_SBD}),
    ("sbd-disabled", "warning", "not enabled on alice", {"on_alice": {"is_enabled": False}}),
    ("sbd-unused", "warning", "is enabled on alice", {**PLAIN, "on_alice": {"is_enabled": True}}),
    ("sbd-unused", "warning", "is running on alice", {**PLAIN, "on_alice": {"is_running": True}}),
    ("watchdog-disarmed", "critical", "stopped on bob",
     {"options": options(maintenance_mode="true"), "seen": recorded("maintenance-mode-away")}),
    ("watchdog-disarmed", "critical", "stopped on bob",
     {**WITH_DISK, "ballot": "alone", "seen": recorded("node-maintenance-away")})])
def test_each_danger_causes_exactly_one_finding(name, level, words, case):
    [finding] = findings(**case).values()
    assert (finding.check, finding.level) == (name, level) and words in finding.found


@pytest.mark.parametrize("command, changed, case", [
    ("fencing-reaction --update panic", {"fencing_reaction": "stop"}, {}),
    ("fence-reaction --update panic", {"fence_reaction": "stop"}, {}),
    ("fence-reaction --update panic",
     {"fence_reaction": "stop", "fencing_reaction": "panic", "dc_version": "3.0.1"}, {}),
    ("fencing-watchdog-timeout --update 20'", {"fencing_watchdog_timeout": "15s"}, {}),
    # 25 would be safe, but crmsh 5.1 demands twice the timeout of sbd.
    ("stonith-watchdog-timeout --update 30'", {}, {"on_alice": {"timeout": 15}}),
    ("fencing-timeout --update 24s", {"fencing_timeout": "15s", "stonith_timeout": "120s"},
     WITH_DISK)])
def test_remedy_sets_the_name_that_is_in_force(command, changed, case):
    [finding] = findings(**{**case, "options": options(**{"dc_version": "3.0.3", **changed})}
                         ).values()
    assert f"crm_attribute --name {command}" in finding.remedy


@pytest.mark.parametrize("timeout", ["20", "20s"])
def test_watchdog_timeout_of_each_release_is_accepted(timeout):
    assert findings(options=options(stonith_watchdog_timeout=timeout)) == {}


@pytest.mark.parametrize("case", [PLAIN, {**WITH_DISK, "ballot": "all"}])
def test_stopped_pacemaker_is_not_critical_on_a_fenceable_node(case):
    assert findings(**case, seen=recorded("node-maintenance-away")) == {}


@pytest.fixture
def witnessed(node):  # noqa: F811
    """Return alice as the active node of a healthy pair with BMCs, watchdogs and a witness."""
    cib = configuration(resources=DEVICES + MAIL, options=options())
    node.children.answer(QUERY, stdout=cib)
    node.files.put(boot.STORED_CIB, cib)
    node.files.put(stonith.COROSYNC, WITNESSED.encode())
    node.files.put(watchdog.FILES[0], watchdog.SbdSettings(timeout=10).to_text().encode())
    node.files.put(watchdog.LINK, b"")
    node.systemd.add(sbd.UNIT, FakeUnit(active="active"))
    node.children.answer(["systemd-detect-virt"], code=1)
    vote(node, "all")
    answer_for_bob(node)
    return node


def vote(machine, name):
    machine.children.answer(watchdog.VOTES_COMMAND, stdout=votes(name).encode())


def test_a_node_reports_softdog_and_the_timeouts_on_its_disk(witnessed):
    witnessed.files.put("/sys/class/watchdog/watchdog0/identity", b"Software Watchdog\n")
    witnessed.files.put(watchdog.FILES[0], b"SBD_DEVICE=/dev/sbd\n")
    witnessed.children.answer(["sbd", "-d", "/dev/sbd", "dump"],
                              stdout=b"Timeout (watchdog) : 15\nTimeout (msgwait)  : 40\n")
    assert parse(call(witnessed, "check", "--facts").out).sbd == SbdFacts(
        True, True, 15, ["/dev/sbd"], message_wait=40, is_softdog=True)


def test_the_facts_of_earlier_and_later_releases_are_read(witnessed):
    document = json.loads(call(witnessed, "check", "--facts").out)
    assert parse(json.dumps({**document, "sbd": {**document["sbd"], "new": 1}})).sbd.is_running
    del document["sbd"]
    assert parse(json.dumps(document)).sbd is None


def test_lost_witness_sends_one_alert_and_one_all_clear(witnessed, monkeypatch):
    pair = Pair(witnessed, monkeypatch)
    result = pair.status()
    assert result.code == 0
    assert "fence_ipmilan, watchdog; the witness 203.0.113.9 is voting" \
        in " ".join(result.out.split())
    vote(witnessed, "away")
    reason = watchdog.no_vote_finding(WITNESSED).reason
    shown = pacemaker.run_tool(witnessed, pacemaker.MONITOR, 1).replace(b"</resources>", (
        '</resources><failures><failure op_key="guard_monitor_30000" node="alice" exitcode="190" '
        f'exitreason="{reason}"/></failures>').encode())
    witnessed.children.answer(pacemaker.MONITOR, stdout=shown)
    assert pair.minutes(20) == ["the witness does not vote: do not stop or restart a node"]
    report = json.loads(pair.status("--json").out)
    fencing = report["fencing"]
    assert (fencing["state"], fencing["text"]) == ("warning", "the witness does not vote")
    assert report["takeover"]["text"] == "not possible: the witness does not vote"
    assert 'check="witness-away",level="warning"} 1' in pair.status("--prometheus").out
    vote(witnessed, "all")
    assert pair.minutes(20) == [ALL_CLEAR]


@pytest.mark.parametrize("command", ["check", "status"])
def test_mail_without_pacemaker_is_critical_on_its_node(witnessed, command):
    witnessed.children.answer(QUERY, code=102)
    witnessed.systemd.add("pacemaker.service", FakeUnit())
    first = json.loads(call(witnessed, command, "--json").out)["findings"][0]
    assert (first["check"], first["level"]) == ("watchdog-disarmed", "critical")
    witnessed.unmount("/var/lib/cyrus")
    assert "watchdog-disarmed" not in call(witnessed, command).out


@pytest.mark.parametrize("command", ["check", "status"])
@pytest.mark.parametrize("path", ["/proc/self/mountinfo", "/var/lib/pacemaker/cib/cib.xml"])
def test_error_does_not_hide_mail_without_a_watchdog(witnessed, command, path):
    witnessed.children.answer(QUERY, code=102)
    witnessed.systemd.add("pacemaker.service", FakeUnit())
    witnessed.files.put(path, b"damaged\n")
    assert "it is unknown whether the mail disk" in call(witnessed, command, "--json").out


def test_enabled_sbd_is_reported_if_pacemaker_does_not_start(node):  # noqa: F811
    node.children.answer(QUERY, code=102)
    node.systemd.add("pacemaker.service", FakeUnit())
    node.files.put(watchdog.LINK, b"")
    assert "systemctl disable sbd\n" in call(node, "check").out


@pytest.mark.parametrize("ballot", ["away", "away-for-bob"])
def test_lost_witness_blocks_commands_that_cost_a_vote(witnessed, ballot):
    assert "Do not restart the witness" in " ".join(
        call(witnessed, "maintenance", "on", "bob", "--dry-run").out.split())
    vote(witnessed, ballot)
    result = call(witnessed, "maintenance", "on", "bob", "--yes")
    assert result.code == 1 and "the witness does not vote" in result.err \
        and "203.0.113.9" in result.err
    assert call(witnessed, "switchover", "--dry-run").code == 0
    witnessed.children.answer(pacemaker.OWN_NAME, stdout=b"bob\n")
    assert "so a drill could break quorum" in call(witnessed, "drill").err


def test_last_two_votes_are_protected_while_a_node_is_off(witnessed):
    vote(witnessed, "alone-with-witness")
    with pytest.raises(errors.Failed, match="do not restart the witness or corosync-qdevice"):
        witness.require_spare_vote(witnessed, "setup")


def test_takeover_without_the_witness_is_refused(
        witnessed, alone):  # noqa: F811
    vote(witnessed, "alone")
    result = call(alone, "takeover", "--yes")
    assert result.code == 1 and "start bob or the witness 203.0.113.9" in result.err
    assert not [ran for ran in alone.children.ran if ran.argv[0] in ("sh", "systemd-run")]
    assert "alice can reach neither bob nor the witness" in call(alone, "check").out
