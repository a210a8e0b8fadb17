# SPDX-License-Identifier: GPL-2.0-or-later
"""The watchdog in `mailha setup`: questions, refusals, the order of the steps, the configuration.
"""

from __future__ import annotations

import io
import sys
from dataclasses import replace

import configurations
import pytest
from fake_machine import FakeMachine
from scripted_node import ScriptedNode
from test_setup_changes import configuration

import sample_sites
from mailha.cluster import cib, devices, quorum
from mailha.cluster.cib import property_values
from mailha.cluster.watchdog import LINK, SbdSettings, quorum_section
from mailha.common import errors
from mailha.console import questions
from mailha.console.terminal import Terminal
from mailha.services.contents import Contents
from mailha.site.model import model
from mailha.site.model.model import Pair
from mailha.site.render import render_fencing
from mailha.steps import corosync
from mailha.steps.step import Step
from mailha.steps.watchdog import MODULES, TRIAL, trial_error
from mailha.steps.watchdog_config import WatchdogConfig
from mailha.tasks import roles
from mailha.tasks.setup import change, watchdog, watchdog_questions
from mailha.tasks.setup.fencing_questions import FencingQuestions
from mailha.tasks.setup.steps import sbd, vote

NO = errors.Failed("no")
CONF = f"totem {{\n    cluster_name: mail\n}}\n{corosync.TWO_NODES}logging {{\n}}\n"
VOTING = vote.with_quorum(CONF, quorum_section("192.0.2.13", "/srv"))
WITH_WITNESS = "watchdog: witness\nwitness: 192.0.2.13\n"
PASSED = "100.00\n109.90\n"


def node(name, **outputs):
    """Return a machine with a hardware watchdog, and without sbd."""
    return ScriptedNode(name, {
        **outputs, "/sys/module/softdog": NO, "-e /run/": NO, "is-active": NO, LINK: NO,
        MODULES: NO, "getent ahosts": "192.0.2.13", "ip -json": "[]", **outputs})


def questions_for(text, site=None, agreed=(), **outputs):
    machine = FakeMachine()
    machine.files.directories.add("/var/lib/mailha")
    given = questions.Questions(machine, text and questions.parse(text), agreed)
    return watchdog_questions.WatchdogQuestions(
        machine, Terminal(sys.stdout, sys.stderr), given,
        [node("alice", **outputs), node("bob", **outputs)], site or sample_sites.site(),
        is_new=True)


def test_risk_of_a_self_reset_is_explained(capsys):
    assert questions_for(WITH_WITNESS).choose() == WatchdogConfig("witness", "192.0.2.13")
    assert "resets itself, even if its mail services are healthy" in " ".join(
        capsys.readouterr().out.split())


@pytest.mark.parametrize("typed, given", [
    ("watchdog\n", None), ("", {"fencing": "none", "watchdog": "witness"})])
def test_watchdog_can_be_chosen_without_a_fence_device(monkeypatch, typed, given):
    monkeypatch.setattr("sys.stdin", io.StringIO(typed))
    machine = FakeMachine()
    machine.files.directories.add("/var/lib/mailha")
    fencing = FencingQuestions(machine, Terminal(None, None), questions.Questions(machine, given),
                               [node("alice"), node("bob")])
    assert fencing.choose() == {} and fencing.wants_watchdog


def test_softdog_needs_a_separate_confirmation(monkeypatch):
    soft = {"identity": "Software Watchdog"}
    assert questions_for(f"{WITH_WITNESS}softdog: yes", **soft).choose().softdog == ["alice", "bob"]
    monkeypatch.setattr("sys.stdin", io.StringIO("witness\nn\n"))
    for conversation in questions_for(WITH_WITNESS, **soft), questions_for(None, agreed=["load"],
                                                                           **soft):
        with pytest.raises(errors.Failed, match="no hardware watchdog on alice and bob"):
            conversation.choose()


def test_watchdog_alone_is_refused_for_vms_on_a_shared_disk(capsys):
    virtual = {"detect-virt": "kvm"}
    with pytest.raises(errors.Failed, match="alice is a virtual machine on a shared disk"):
        questions_for(WITH_WITNESS, sample_sites.site(fencing={}), **virtual).choose()
    questions_for(WITH_WITNESS, sample_sites.site(fencing={}, mirror="mail"), **virtual).choose()
    questions_for(WITH_WITNESS, **virtual).choose()
    assert "destroys mail when it resumes" in capsys.readouterr().err


@pytest.mark.parametrize("answers, outputs, refusal", [
    (WITH_WITNESS, {"-lname": "/proc/7/fd/3", "/comm": "systemd"},
     "systemd holds the watchdog of alice"),
    (WITH_WITNESS, {"nowayout": "1"}, "cannot be disarmed"),
    (WITH_WITNESS, {"is-active": ""}, "runs an sbd that setup has not configured"),
    (WITH_WITNESS, {"getent ahosts": "203.0.113.100"}, "must be a third machine"),
    ("watchdog: disk\nsbd-disk: /dev/mapper/b", {"/etc/corosync": VOTING}, "turn that off first"),
    ("watchdog: disk", {}, "sbd-disk: the answer is missing"),
    ("watchdog: disk\nsbd-disk: /dev/sdb", {}, "can change after a reboot"),
    ("watchdog: disk\nsbd-disk: /dev/mapper/b", {"MAJ:MIN": "8:16"}, "is the mail disk"),
    ("watchdog: disk\nsbd-disk: /dev/mapper/b",
     {"blkid -p -o": "TYPE=xfs", "noload": errors.Failed("wrong fs type")},
     "/dev/mapper/b holds xfs")])
def test_refusals(answers, outputs, refusal):
    with pytest.raises(errors.Failed, match=refusal):
        questions_for(answers, **outputs).choose()


def test_file_without_watchdog_answers_queries_no_node():
    alice = node("alice")
    assert not watchdog_questions.asks_for_change({"address": "192.0.2.1"}, sample_sites.site(),
                                                  alice)
    assert not alice.ran
    assert not watchdog_questions.asks_for_change({"watchdog": "none"}, sample_sites.site(), alice)


@pytest.mark.parametrize("record, error", [
    (PASSED, ""), (f"{PASSED}11\0\0\0", ""), ("", "did not reset the node"),
    (f"{PASSED}survived\n", "did not reset the node"), ("100.0\n101.2\n", "after 1 s"),
    ("100.0\n115.0\n", "after 15 s")])
def test_only_a_reset_at_the_right_time_counts(record, error):
    assert error in trial_error(record) and bool(error) == bool(trial_error(record))


def test_only_the_quorum_section_of_corosync_changes():
    assert quorum.parse(VOTING).device_votes and not quorum.parse(VOTING).two_node
    assert vote.with_quorum(VOTING, corosync.TWO_NODES) == CONF


class Switchover(Step):
    pass


ARMED = {f"cat {TRIAL}": PASSED, LINK: "", "is-active": "", "-lname": "/proc/7/fd/3",
         "/comm": "sbd",
         "/etc/default/sbd": SbdSettings(timeout=10).to_text()}


def order(monkeypatch, planned, active={}, standby={}):
    """Return the steps that matter for safety. bob is the active node, and runs setup."""
    pair = Pair(sample_sites.site(), node("bob", **active), node("alice", **standby))
    pair.standby.address = "alice"
    monkeypatch.setattr(roles, "read_view", lambda machine: None)
    monkeypatch.setattr("mailha.tasks.setup.watchdog.switchover_steps",
                        lambda *_: [Switchover(pair.standby)])
    return [f"{type(step).__name__} {step.node.name}"
            for step in change.steps(None, pair, change.PairChange(watchdog=planned))
            if not type(step).__name__.startswith(
                ("Wait", "Install", "Write", "Delay", "Get", "List"))]


def test_enabling_adds_witness_then_sbd_then_watchdog_fencing(monkeypatch):
    assert order(monkeypatch, WatchdogConfig("witness", "carol")) == [
        "VerifyWatchdog alice", "AddVote alice", "StartSbd alice", "Switchover alice",
        "HandOverChange bob",
        "VerifyWatchdog bob", "StartSbd bob", "EnableWatchdogFencing bob"]


def test_disabling_has_the_opposite_order(monkeypatch):
    assert order(monkeypatch, WatchdogConfig(), ARMED, ARMED)[:5] == [
        "DisableWatchdogFencing bob", "StopSbd alice", "Switchover alice", "StopSbd bob",
        "RemoveVote alice"]


def test_resumed_change_does_not_repeat_the_switchover(monkeypatch):
    assert "Switchover alice" not in order(monkeypatch, WatchdogConfig("witness", "carol"), ARMED)
    assert "Switchover alice" not in order(monkeypatch, WatchdogConfig(), standby=ARMED)


@pytest.mark.parametrize("kind, disk, last", [("witness", "", "watchdog"),
                                              ("disk", "/dev/mapper/sbd", "sbd_{}")])
def test_watchdog_is_the_last_fencing_level(kind, disk, last):
    site = sample_sites.site(watchdog=kind, sbd_disk=disk)
    running = configuration(site)
    alice, bob = running.members()
    assert devices.levels(running, bob) == [["fence_bob"], [last.format("bob")]]
    assert devices.levels(running, alice) == [["fence_alice", "fence_alice_2"],
                                              [last.format("alice")]]
    assert property_values(running, "fence-reaction") == {"panic"}
    read = model.site_from_configuration(running, Contents())
    assert (read.watchdog, read.sbd_disk, read.fencing) == (kind, disk, site.fencing)

    # A running pair gets the same configuration.
    before = configuration(replace(site, watchdog="", sbd_disk=""))
    patch = render_fencing.with_watchdog(site, before, old=False)
    assert all(running.by_id(element.get("id")) is not None
               for element in patch.root.iter() if element.get("id"))
    assert {operation.get("timeout") for operation in patch.root.iter("op")
            if "guard" in operation.get("id")} == {"120s"}


def test_new_property_names_do_not_survive_or_override_a_change_of_the_watchdog():
    """Pacemaker shuts down if a watchdog timeout is set and sbd is not running."""
    options = configurations.properties(dc_version="3.0.3", fencing_watchdog_timeout="0",
                                        fencing_reaction="stop")
    running = cib.parse(configurations.configuration(options=options))
    patch = render_fencing.with_watchdog(sample_sites.site(watchdog="witness"), running, old=False)
    assert {pair.get("name"): pair.get("value") for pair in patch.root.iter("nvpair")} == {
        "fencing-watchdog-timeout": "20", "fencing-reaction": "panic",
        "no-quorum-policy": "suicide"}
    removed = patch.root.xpath(sbd.removal_command(running)[-1])
    assert removed == list(patch.root.iter("nvpair"))


def test_the_watchdog_alone_needs_no_level():
    running = configuration(watchdog.with_watchdog(sample_sites.site(fencing={}),
                                                   WatchdogConfig("witness", "carol")))
    assert devices.uses_watchdog(running) and not running.section("fencing-topology")
    assert not devices.devices(running)
