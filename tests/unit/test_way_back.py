# SPDX-License-Identifier: GPL-2.0-or-later
"""A task ends with mail running, on a model of Pacemaker. tests/lab/test_tasks has the real one."""

from __future__ import annotations

import signal

import pytest
from configurations import configuration
from fake_machine import FakeMachine
from scripted_node import ScriptedNode
from test_check import CYRUS, GUARD, IP, disk, group, primitive

from mailha.cluster import cib, pacemaker
from mailha.common import errors
from mailha.flow.result import CRITICAL, LOGIN, OK, QUEUE, SMTP, Outcome
from mailha.node.commands import ChildResult
from mailha.pair.node import NodeUnreachable
from mailha.steps import roles as role_steps
from mailha.steps.mail_flow import RequireMail
from mailha.steps.placement import MailPlacement
from mailha.steps.roles import SetService
from mailha.steps.switchover import SwitchOverTo
from mailha.tasks import roles, safeguard, unit

MEMBERS = ("guard", "lib", "ip", "imapd", "postfix")
RESOURCES = group(GUARD, disk("lib"), IP, CYRUS, primitive("postfix", "ocf:mailha:postfix"))
NODES = ("alice", "bob")


class Cluster(ScriptedNode):
    """One group. A failed start bars its node; after exit code 6 the group stays half started.

    broken: the exit code of a start, by (resource, node).
    faults: the tests of the probe that fail on each node.
    """

    def __init__(self):
        super().__init__("alice")
        self.machine = FakeMachine()
        self.broken, self.failures, self.standby = {}, {}, set()
        self.faults = {"alice": [], "bob": []}
        self.place, self.running, self.preferred = "alice", MEMBERS, ""
        self.after_move = lambda: None

    def run(self, words, **options):
        output = super().run(words, **options)
        script = " ".join(words)
        node = words[words.index("--node") + 1] if "--node" in words else ""
        if "crm_mon" in script:
            return self.monitor()
        if "--scope configuration" in script:
            return self.configuration().decode()
        if "--move" in words or "--clear" in words:
            self.preferred = node
        elif "--cleanup" in words:
            self.failures.pop((words[3], node), None)
        elif "standby" in words:
            (self.standby.add if "--update" in words else self.standby.discard)(node)
        self.schedule()
        if "--move" in words and node == "bob":
            self.after_move()
        return output

    def schedule(self):
        barred = self.standby | {node for _, node in self.failures}
        allowed = [node for node in (self.preferred, self.place, *NODES)
                   if node and node not in barred]
        if 6 in self.failures.values() or not allowed \
                or (allowed[0], MEMBERS) == (self.place, self.running):
            return
        self.place, self.running = allowed[0], ()
        for name in MEMBERS:
            if (name, self.place) in self.broken:
                self.failures[name, self.place] = self.broken[name, self.place]
                self.schedule()
                return
            self.running += (name,)

    def monitor(self):
        nodes = "".join(f'<node name="{node}" online="true" '
                        f'standby="{str(node in self.standby).lower()}"/>' for node in NODES)
        running = "".join(f'<resource id="{name}"><node name="{self.place}"/></resource>'
                          for name in self.running)
        failures = "".join(f'<failure op_key="{name}_start_0" node="{node}" exitcode="{code}" '
                           'exitreason="broken"/>' for (name, node), code in self.failures.items())
        return f"<r><nodes>{nodes}</nodes>{running}{failures}</r>"

    def configuration(self):
        return configuration(resources=RESOURCES, constraints=self.preferred and (
            '<rsc_location id="cli-prefer-imapd" rsc="imapd"><rule id="r">'
            f'<expression id="e" value="{self.preferred}"/><date_expression id="d"/></rule>'
            "</rsc_location>"))

    def probe(self):
        return [Outcome(kind, "", CRITICAL if kind in self.faults[self.place] else OK, "451",
                        failures=2) for kind in (SMTP, QUEUE, LOGIN)]

    def maintenance(self, afterwards=lambda: None):
        """Take alice out of service, as the unit does. Return the error, or ""."""
        def steps():
            yield SwitchOverTo(self.machine, MailPlacement(self).service, "bob")
            yield SetService(self.machine, "alice", in_service=False)
            afterwards()

        guard = safeguard.Safeguard(self.machine, print)
        unit.run_steps(self.machine, lambda: guard.around(steps()), print, guard.recover)
        assert not self.preferred
        return unit.documents.read(self.machine, unit.RECORD, unit.TaskRecord).error

    @property
    def serving(self):
        return self.place if self.running == MEMBERS else ""


@pytest.fixture
def cluster(monkeypatch):
    created = Cluster()
    children = created.machine.children
    children.answer([pacemaker.ATTRIBUTES])
    children.answer(pacemaker.MONITOR,
                    function=lambda _: ChildResult(0, created.monitor().encode()))
    children.answer(cib.QUERY, function=lambda _: ChildResult(0, created.configuration()))
    for module in (safeguard, role_steps):
        monkeypatch.setattr(module, "local", lambda machine: created)
    monkeypatch.setattr(RequireMail, "_probe", lambda step: created.probe())
    monkeypatch.setattr(roles, "read_view", lambda machine: None)
    monkeypatch.setattr(roles, "objection", lambda *_: None)
    return created


def test_task_without_a_failure_cleans_nothing_up(cluster):
    assert cluster.maintenance() == ""
    assert (cluster.serving, cluster.standby) == ("bob", {"alice"})
    assert "--cleanup" not in cluster.log


@pytest.mark.parametrize("code", [1, 5, 6])
@pytest.mark.parametrize("member", MEMBERS)
def test_mail_returns_after_a_failed_start(cluster, member, code):
    cluster.broken[member, "bob"] = code
    assert f"'{member}' has failed on bob: broken; they are running on alice again" \
        in cluster.maintenance()
    assert (cluster.serving, cluster.standby) == ("alice", set())
    assert cluster.log.count("--cleanup") == cluster.log.count("INFINITY") == (code == 6)


@pytest.mark.parametrize("code", [1, 6])
def test_message_names_the_cause_on_each_node_if_none_can_serve(cluster, code):
    cluster.broken = {("ip", "bob"): code, ("imapd", "alice"): 1}
    assert "no node can run the mail services: 'imapd' has failed on alice: broken; 'ip' has " \
        "failed on bob: broken; after fixing" in cluster.maintenance()
    assert cluster.log.count("--cleanup") == 2


def lose_connection():
    raise NodeUnreachable("alice does not answer")


@pytest.mark.parametrize("event, words", [
    (lambda: signal.raise_signal(signal.SIGTERM), "the task was aborted"),
    (lambda: int("uptime"), "internal error: ValueError"), (lose_connection, "does not answer")])
def test_mail_returns_if_the_task_ends_during_a_failing_move(cluster, event, words):
    cluster.broken["ip", "bob"], cluster.after_move = 6, event
    error = cluster.maintenance()
    assert words in error and "running on alice" in error and cluster.serving == "alice"


def test_node_returns_to_service_if_the_new_active_node_fails(cluster):
    def fail():
        cluster.broken["imapd", "bob"], cluster.running = 1, ()
        cluster.schedule()

    assert "Cyrus is running on alice" in cluster.maintenance(fail)
    assert (cluster.serving, cluster.standby) == ("alice", set())


@pytest.mark.parametrize("old_faults", [[], [SMTP]])
def test_mail_returns_if_it_does_not_flow_on_the_target(cluster, old_faults):
    cluster.faults = {"alice": old_faults, "bob": [*old_faults, LOGIN]}
    assert cluster.maintenance() == "on bob, users cannot read mail: 451. Cyrus is running on alice"
    assert cluster.serving == "alice" and "standby --update" not in cluster.log


def test_mail_never_returns_to_older_software(cluster, monkeypatch):
    monkeypatch.setattr(roles, "objection", lambda machine, view, node, ignored: (
        None if {"version-differs", "mirror-behind"} & {*ignored} else errors.Failed("it is old")))
    cluster.faults["bob"] = [SMTP]
    assert "cannot return to alice: it is old" in cluster.maintenance() and cluster.serving == "bob"


def test_old_fault_of_the_flow_neither_stops_nor_delays_a_task(cluster):
    cluster.faults = {"alice": [SMTP], "bob": [SMTP, QUEUE]}
    begin = cluster.machine.clock.monotonic()
    assert cluster.maintenance() == "" and cluster.serving == "bob"
    assert cluster.machine.clock.monotonic() - begin < 5
