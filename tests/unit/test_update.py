# SPDX-License-Identifier: GPL-2.0-or-later
"""The refusals and the order of steps of `mailha update`, on a fake node."""

from __future__ import annotations

import contextlib

import pytest
from cli_machine import call
from configurations import configuration
from test_check import DEVICES, GUARD, IP, disk, group, primitive
from test_check_watchdog import WITNESSED, vote
from test_cli_check import CRM_MON, answer_for_bob, node, proof_result  # noqa: F401
from test_cli_tasks import MIRROR, newest

from mailha.check import services
from mailha.cluster import pacemaker, stonith
from mailha.cluster.cib import QUERY
from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.node.commands import ChildResult
from mailha.pair import access
from mailha.pair.node import Node
from mailha.status.topics import GRACE_PERIOD, problems
from mailha.steps.mail_flow import RequireMail
from mailha.steps.transitions import SNAPSHOT
from mailha.tasks import roles, unit
from mailha.tasks.safeguard import Safeguard
from mailha.tasks.update import installing, plan, recovery, upgrades
from mailha.tasks.update.order import UpdateSteps
from mailha.tasks.update.steps import WaitForStandby
from mailha.tasks.update.upgrades import InstalledVersion, UpgradeOffer

MAIL = group(GUARD, disk("lib"), primitive("imapd", "ocf:mailha:cyrus"), IP)

INSTALLED = {name: InstalledVersion(source, version) for name, source, version in map(str.split, (
    "base-files base-files 12.4+deb12u5", "cyrus-common cyrus-imapd 3.6.1-4", "libc6 glibc 2.36-9",
    "postfix postfix 3.7.9-1", "pacemaker pacemaker 2.1.5-1", "openssh-server openssh 1:9.2p1-2",
    "slapd openldap 2.5.13+dfsg-5", "postgresql-15 postgresql-15 15.5-0", "libqb100 libqb 2.0.6-2",
    "linux-libc-dev linux 6.1.1-1"))}


class Pair:
    """A pair whose active node is alice. answers: the result of a command, by a part of it."""

    def __init__(self, machine):
        self.machine = machine
        self.offers = {name: UpgradeOffer(dict(INSTALLED), {}) for name in ("alice", "bob")}
        self.answers = {"test -s": "", "command -v": "", "mailha update --help": "",
                        "Error-Mode": "", "--only-upgrade": "", "architecture": "amd64",
                        "corosync-quorumtool": "Total votes:      2\nQuorum:           1  ",
                        "accepted/imapd": "", installing.LOG: "", "mkdir": ""}

    def run(self, ran):
        for words, answer in self.answers.items():
            if words in " ".join(ran.argv):
                return ChildResult(0, answer.encode()) if isinstance(answer, str) else answer
        return ChildResult(1)

    def offer(self, versions):
        for offer in self.offers.values():
            offer.pending.update(versions)

    def plan(self):
        result = call(self.machine, "update", "--dry-run")
        assert result.code == 0, result.err
        return [line.split(": ", 1)[1].split(";")[0].split(",")[0]
                for line in result.out.splitlines() if line.startswith("[open]")], \
            " ".join(result.out.split())

    def refusal(self):
        result = call(self.machine, "update", "--yes")
        assert result.code == 1
        assert not [ran for ran in self.machine.children.ran if ran.argv[0] == "systemd-run"]
        return result.err


@pytest.fixture
def pair(node, monkeypatch):  # noqa: F811
    created = Pair(node)
    bob = Node(node, "bob")
    monkeypatch.setattr(plan, "local", lambda machine: Node(machine, "alice"))
    monkeypatch.setattr(access, "other_node", lambda *_: contextlib.nullcontext(bob))
    monkeypatch.setattr(upgrades, "offer", lambda site_node: created.offers[site_node.name])
    node.children.answer(QUERY, stdout=configuration(resources=DEVICES + MAIL))
    monkeypatch.setattr(services, "_units", lambda situation: [])
    answer_for_bob(node)
    for program in "sh test mailha apt-get dpkg dpkg-query corosync-quorumtool".split():
        node.children.answer([program], function=created.run)
    node.children.answer(["systemctl", "--quiet", "is-active", installing.UNIT], code=3)
    node.children.answer(["systemd-run"], code=1)
    return created


STANDBY = ["stop all resources on bob", "install 2 packages"]
REBOOT = ["check the modules of the next kernel", "reboot"]
BACK = ["allow bob to run resources again", "wait until bob can take over"]
IN_PLACE = ["install 1 package on the active node", "check mail flow"]


def test_nothing_to_update_is_reported(pair):
    result = call(pair.machine, "update")
    assert result.code == 0 and "nothing to update" in result.out and not result.err
    pair.offers["bob"].installed["postfix"] = InstalledVersion("postfix", "3.7.6-1")
    assert "different versions of postfix" in call(pair.machine, "update").err


@pytest.mark.parametrize("name", ["openssh-server", "linux-libc-dev"])
def test_update_without_a_reboot_needs_no_switchover(pair, name):
    pair.offer({"postfix": "3.7.11-1", name: "9:9"})
    steps, text = pair.plan()
    assert steps[2:] == [*STANDBY, *BACK, *IN_PLACE, *IN_PLACE]
    assert f"restart): postfix alice gets last: {name} Reboot: none" in text


@pytest.mark.parametrize("name", ["pacemaker", "libqb100", "linux-image-6.1.0-99-amd64"])
def test_cluster_and_kernel_are_updated_after_one_switchover(pair, name):
    pair.offer({"postfix": "3.7.11-1", name: "9"})
    steps, text = pair.plan()
    assert steps[2:] == [
        *STANDBY, *REBOOT, *BACK, *IN_PLACE, BACK[1], "switch over to bob", "check mail flow",
        "stop all resources on alice", "install 1 package", *REBOOT,
        "allow alice to run resources again", "wait until alice can take over"]
    assert f"after the switchover: {name} Reboot: bob and alice. Switchover: one" in text
    assert "When alice reboots, this connection ends" in text


def test_postfix_is_not_down_while_the_base_system_is_installed(pair):
    pair.offer({"postfix": "3.7.11-1", "libc6": "2.36-10"})
    assert pair.plan()[0][8:12] == [*IN_PLACE, *IN_PLACE]


def test_pending_reboot_is_done(pair):
    pair.offers["bob"].requires_reboot = True
    assert pair.plan()[0] == [STANDBY[0], *REBOOT, *BACK]


@pytest.mark.parametrize("name, version, words", [
    ("slapd", "2.6.10+dfsg-1", "slapd 2.6.10+dfsg-1, a major version"),
    ("postgresql-17", "17.2-1", "PostgreSQL 17, a major version"),
    ("cyrus-common", "3.10.1-1", "mailha accept-version imapd")])
def test_a_version_that_converts_data_is_refused(pair, name, version, words):
    pair.offer({name: version})
    assert words in pair.refusal()


@pytest.mark.parametrize("old, new, is_refused", [
    ("12.4+deb12u5", "13.8+deb13u1", True), ("12.4+deb12u5", "12.4+deb12u6", False),
    ("13ubuntu10", "13.6ubuntu2", True), ("13ubuntu10", "13ubuntu10.2", False)])
def test_a_new_distribution_is_refused(pair, old, new, is_refused):
    pair.offers["bob"].installed["base-files"] = InstalledVersion("base-files", old)
    pair.offers["bob"].system = new
    assert ("a new distribution" in call(pair.machine, "update").err) == is_refused


def test_approved_release_is_first_started_by_the_agent(pair):
    pair.offers["alice"].pending["cyrus-common"] = "3.10.1-1"
    pair.offers["bob"].installed["cyrus-common"] = InstalledVersion("cyrus-imapd", "3.10.1-1")
    answer_for_bob(pair.machine, versions={"Cyrus": "3.10.1"})
    assert "mailha accept-version" in pair.refusal()
    pair.answers["accepted/imapd"] = "format 1\nversion 3.10.1\nend"
    steps, text = pair.plan()
    assert IN_PLACE[0] not in steps and "reboot" not in steps
    assert "after the switchover: cyrus-common" in text


def test_different_versions_on_the_nodes_are_refused(pair):
    pair.offers["bob"].pending["postfix"] = "3.7.11-1"
    assert "postfix would be 3.7.9-1 on alice and 3.7.11-1 on bob" in pair.refusal()


def test_site_package_never_upgrades_pacemaker_on_the_active_node(pair):
    pair.offer({"postfix": "3.7.11-1", "pacemaker": "2.1.6-1"})
    pair.answers["--only-upgrade"] = "Inst pacemaker [2.1.5-1] (2.1.6-1 Debian [amd64])"
    assert "need the new pacemaker" in pair.refusal()


@pytest.mark.parametrize("script, answer, words", [
    ("command -v", None, "'mailha maintenance on'"),
    ("mailha update --help", None, "has no 'update' command"),
    ("Error-Mode", ChildResult(100, b"", b"E: Failed to fetch x"),
     "cannot read its repositories: E: Failed to fetch"),
    ("corosync-quorumtool", "Total votes: 2\nQuorum: 2", "would lose quorum")])
def test_unready_node_is_refused(pair, script, answer, words):
    pair.offer({"libc6": "2.36-10"})
    del pair.answers[script]
    pair.answers.update({script: answer} if answer else {})
    assert words in pair.refusal()


def test_update_is_refused_if_the_standby_lacks_the_witness_vote(pair):
    pair.offer({"libc6": "2.36-10"})
    pair.machine.files.put(stonith.COROSYNC, WITNESSED.encode())
    vote(pair.machine, "away-for-bob")
    assert "the witness does not vote for bob, so the update could break quorum" \
        in pair.refusal()


@pytest.mark.parametrize("agent, words", [
    ("ocf:mailha:bluemind", "Updating BlueMind"), ("systemd:apache2", "'web' (systemd:apache2)")])
def test_unsupported_cluster_is_refused(pair, agent, words):
    pair.offer({"postfix": "3.7.11-1"})
    pair.machine.children.answer(QUERY, stdout=configuration(
        resources=DEVICES + MAIL + primitive("web", agent)))
    assert words in pair.refusal()


@pytest.mark.parametrize("identifier", ["nodes-2-standby", "mailha-update-bob"])
def test_only_maintenance_set_by_the_update_is_ended(pair, identifier):
    pair.offer({"postfix": "3.7.11-1"})
    pair.machine.children.answer(QUERY, stdout=configuration(resources=DEVICES + MAIL, nodes=(
        '<node id="1" uname="alice"/><node id="2" uname="bob"><instance_attributes id="i">'
        f'<nvpair id="{identifier}" name="standby" value="on"/></instance_attributes></node>')))
    pair.machine.children.answer(pacemaker.MONITOR, stdout=CRM_MON.format(
        '<resource id="imapd"><node name="alice"/></resource>').replace(
            'name="bob"', 'name="bob" standby="true"').encode())
    if identifier.startswith("mailha"):
        assert BACK[0] in pair.plan()[0]
        assert '"remedy": "mailha update"' in call(pair.machine, "check", "--json").out
    else:
        assert "mailha maintenance off bob" in pair.refusal()


def test_switchover_waits_until_drbd_allows_the_standby(pair, monkeypatch):
    monkeypatch.setattr(roles, "objection", lambda *_: None)
    monkeypatch.setattr("mailha.tasks.update.steps.READY_TIMEOUT", 20)
    pair.answers[SNAPSHOT] = "<snapshot/>"
    pair.machine.children.answer(QUERY, stdout=configuration(
        resources=DEVICES + MAIL + MIRROR, constraints=newest("alice")))
    with pytest.raises(errors.Failed, match="bob cannot take over: the constraint drbd-newest"):
        WaitForStandby(pair.machine, "bob", []).apply()


def planned_update(pair):
    return plan.make(pair.machine, roles.read_view(pair.machine), Node(pair.machine, "bob"))


def steps_after_failed_script(pair, name, state, ignored=()):
    """Return the steps that follow an apt run that leaves a package in a state on the standby."""
    for offer in pair.offers.values():
        offer.installed[name] = InstalledVersion(name, "1")
    pair.offer({name: "1+1"})
    version = "1" if state == "installed" else "1+1"
    pair.answers.update({"dpkg-query": f"{state} {name} {name} {version}", "cat >": ""})
    steps = iter(UpdateSteps(pair.machine, planned_update(pair), ignored, lambda member: False,
                             RequireMail(pair.machine)))
    next(step for step in steps if isinstance(step, installing.Install)).apply()
    return list(steps)


@pytest.mark.parametrize("name, ignored", [("webmail", []), ("postfix", ["unconfigured"])])
def test_script_that_needs_a_service_runs_when_the_standby_is_active(pair, name, ignored):
    steps = steps_after_failed_script(pair, name, "half-configured", ignored)
    assert [step.title for step in steps] == [*BACK, *IN_PLACE, BACK[1], "switch over to bob",
                                              *IN_PLACE]
    assert [step.node.name for step in steps if step.title == IN_PLACE[0]] == ["alice", "bob"]


@pytest.mark.parametrize("name, state, remedy", [
    ("postfix", "half-configured", "--ignore unconfigured"),
    ("systemd", "unpacked", "--ignore unconfigured"),
    ("webmail", "installed", "apt-mark hold"), ("webmail", "half-installed", "apt-mark hold")])
def test_half_updated_standby_does_not_become_active(pair, name, state, remedy):
    with pytest.raises(errors.Failed, match=remedy):
        steps_after_failed_script(pair, name, state)


@pytest.mark.parametrize("package, is_installing, returns", [
    ("installed postfix postfix", False, True), ("half-configured webmail webmail", False, True),
    ("half-configured postfix postfix", False, False), ("installed postfix postfix", True, False)])
def test_failed_update_returns_a_standby_that_can_serve(pair, monkeypatch, package, is_installing,
                                                        returns):
    applied = []
    monkeypatch.setattr(recovery, "is_taken_out", lambda cib, name: name == "bob")
    monkeypatch.setattr(recovery.runner, "run", lambda steps, say: applied.extend(steps))
    monkeypatch.setattr(installing, "is_installing", lambda site_node: is_installing)
    pair.answers["dpkg-query"] = f"{package} 1"
    message = recovery.recover(pair.machine, planned_update(pair),
                               Safeguard(pair.machine, print), print, errors.Failed("no"))
    assert [step.title for step in applied] == (BACK[:1] if returns else [])
    assert message.endswith("Fix the cause, and run 'mailha update' again.")


def test_handed_over_task_is_not_a_failure(pair):
    def steps():
        raise unit.HandedOver("bob continues")

    pair.machine.files.put(unit.LOG, b"")
    unit.run_steps(pair.machine, steps, print)
    with pytest.raises(unit.HandedOver, match="bob continues"):
        unit.follow(pair.machine, print)


def test_update_of_systemd_is_not_reported_as_an_interrupted_task(pair):
    """systemctl gets no answer while the new systemd package re-executes systemd."""
    def is_active(ran):
        if replies:
            return replies.pop(0)
        unit.run_steps(pair.machine, list, print)
        return ChildResult(3, b"inactive\n")

    replies = [ChildResult(0, b"active\n"), ChildResult(1), ChildResult(0, b"active\n")]
    pair.machine.children.answer(["systemd-run"])
    pair.machine.children.answer(["systemctl", "is-active", unit.UNIT], function=is_active)
    unit.start(pair.machine, ["update"])
    unit.follow(pair.machine, print)
    assert not replies


@pytest.mark.parametrize("was_fault, is_updating, grace", [
    (False, False, 0), (False, True, GRACE_PERIOD), (True, True, 0)])
def test_different_versions_send_no_alert_during_an_update(was_fault, is_updating, grace):
    [problem] = problems([Finding(catalog.VERSION_DIFFERS, WARNING, "it differs", "", "")],
                         was_fault=was_fault, is_updating=is_updating)
    assert problem.grace == grace
