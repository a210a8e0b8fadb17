# SPDX-License-Identifier: GPL-2.0-or-later
"""The agent ocf:mailha:site-services, called as Pacemaker calls it."""

from __future__ import annotations


import pytest
from configurations import Pacemaker
from fake_agent_machine import run_agents_on
from fake_machine import FakeMachine, FakeUnit, Program, Script

from mailha.agent import run
from mailha.node.commands import ChildResult
from mailha.services import contents, updating
from mailha.services.contents import MAILSERVER, MTA, SERVICES, Contents, SiteUnit
from mailha.site.agents import services_agent

WEB, REDIS = UNITS = {"web.service": 80, "redis.service": 6379}


class Node:
    """A node whose resource runs two units as one part of the site."""

    def __init__(self, part):
        self.part, self.machine, self.resource = part, FakeMachine(), f"mail_site_{part}"
        self.units = {name: self.machine.systemd.add(name, FakeUnit(program=Program(
            f"/usr/sbin/{name}", listens={("0.0.0.0", port): Script()})))
            for name, port in UNITS.items()}
        self.machine.files.put(contents.FILE, Contents(
            "mail", guarded=dict.fromkeys(UNITS, f"mail_site_{part}"),
            units=[SiteUnit(name, part, True, [f"0.0.0.0:{port}"]) for name, port in UNITS.items()]
        ).to_json().encode())
        self.machine.children.answer(["systemctl"], function=self._systemctl)

    def _systemctl(self, ran):
        verb, names = ran.argv[1], ran.argv[ran.argv.index("--") + 1:]
        if verb == "list-units":
            return ChildResult(0, "".join(f"{name} loaded {self.units[name].active} x\n"
                                          for name in names).encode(), b"")
        for name in names:
            if self.units[name].load == "loaded":
                getattr(self.machine.systemd, verb.replace("-", "_"))(name)
        return ChildResult(0, b"", b"")

    def call(self, action, interval=0):
        return run.perform(services_agent.AGENT, ["site-services", action], {
            "OCF_RESOURCE_INSTANCE": self.resource, "OCF_RESKEY_part": self.part,
            "HA_logfacility": "none", "OCF_RESKEY_CRM_meta_on_node": "alice",
            "OCF_RESKEY_CRM_meta_interval": str(interval * 1000),
            "OCF_RESKEY_CRM_meta_timeout": "60000" if action == "monitor" else "180000"})

    def watch(self, seconds):
        """Run the recurring monitor for some seconds; return its distinct exit codes, in order."""
        codes = []
        for _ in range(seconds // 10):
            codes.append(self.call("monitor", 10))
            self.machine.clock.sleep(10)
        return list(dict.fromkeys(codes))

    def running(self):
        return [name for name, unit in self.units.items()
                if self.machine.cgroups.populated(unit.cgroup)]


@pytest.fixture
def make(monkeypatch, as_root):
    def node(part=SERVICES):
        created = Node(part)
        run_agents_on(monkeypatch, created.machine)
        return created
    return node


def test_units_start_and_stop_only_through_the_cluster(make):
    node = make()
    assert [node.call(action) for action in ("monitor", "start", "monitor")] == [7, 0, 0]
    assert node.running() == [WEB, REDIS] and node.watch(20) == [0]
    assert [node.call(action) for action in ("stop", "monitor")] == [0, 7]
    node.machine.systemd.start(WEB)
    assert node.running() == []


def test_probe_on_the_standby_reports_stopped_even_if_a_unit_runs(make):
    """Any other result would restart the mail server on the active node."""
    node = make()
    node.machine.systemd.start(WEB)
    assert node.running() == [WEB] and node.call("monitor") == 7


@pytest.mark.parametrize("part, code", [(SERVICES, 0), (MAILSERVER, 1), (MTA, 1)])
def test_only_a_failed_mail_server_or_mta_fails_the_start(make, part, code):
    node = make(part)
    node.units[WEB].load = "masked"
    assert node.call("start") == code and node.running() == [REDIS]


@pytest.mark.parametrize("part, codes", [(SERVICES, [190]), (MAILSERVER, [190, 1])])
def test_only_a_mail_server_that_stays_down_is_a_failure(make, part, codes):
    node = make(part)
    node.call("start")
    node.machine.systemd.stop(WEB)
    node.units[WEB].load = "masked"
    assert node.watch(200) == codes


@pytest.mark.parametrize("is_updating", [False, True])
def test_stopped_service_is_restarted_except_during_an_update(make, is_updating):
    node = make()
    node.call("start")
    node.machine.files.locked_by_others.update(updating.LOCKS if is_updating else ())
    node.machine.systemd.stop(WEB)
    assert node.watch(50) == [190 if is_updating else 0] and node.running() == [REDIS]
    assert node.watch(50) == [190 if is_updating else 0]
    assert (WEB in node.running()) != is_updating and node.units[REDIS].starts == 1


def test_update_pauses_only_the_monitor_of_a_running_resource(make):
    node = make(MAILSERVER)
    node.machine.files.put(updating.ANNOUNCEMENT, b"")
    node.machine.files.times[updating.ANNOUNCEMENT] += 1000
    assert node.watch(20) == [7]
    node.call("start")
    node.machine.systemd.stop(WEB)
    assert node.watch(200) == [0] and node.running() == [REDIS]


def test_a_service_that_ignores_the_stop_is_killed(make):
    node = make()
    node.units[WEB].program.term_takes = 9999
    assert [node.call("start"), node.call("stop")] == [0, 0] and node.running() == []


def test_stop_of_exim_does_not_wait_for_a_sender_that_keeps_its_connection(make, monkeypatch):
    exim = "/usr/sbin/exim4"
    monkeypatch.setitem(UNITS, "exim4.service", 25)
    node = make(MTA)
    unit = node.units["exim4.service"]
    unit.kill_mode = "process"
    assert node.call("start") == 0
    processes = node.machine.processes
    session = processes.run(Program(exim, arguments=[exim, "-bd"]), unit.cgroup)
    delivery = processes.run(Program(exim, arguments=[exim, "-Mc", "ID"], exit_after=3.0),
                             unit.cgroup, session.pid)
    begin = node.machine.clock.monotonic()
    assert node.call("stop") == 0 and 3 <= node.machine.clock.monotonic() - begin < 5
    assert session.terms == 1 and delivery.terms == 0 and node.running() == []


@pytest.mark.parametrize("state", ["active", "deactivating"])
def test_stop_ignores_dependencies_while_pacemaker_stops(make, state):
    """Otherwise the stop jobs wait for Pacemaker, which waits for the agent to kill the units."""
    node = make()
    node.call("start")
    node.machine.systemd.add("pacemaker.service", FakeUnit()).active = state
    assert node.call("stop") == 0
    [stop] = [ran.argv for ran in node.machine.children.ran if "stop" in ran.argv]
    assert ("--job-mode=ignore-dependencies" in stop) == (state == "deactivating")


def test_renamed_resource_keeps_its_units_and_stops_them(make):
    node = make()
    node.call("start")
    node.resource = "filters"
    Pacemaker(node.machine).define("filters")
    assert node.call("monitor") == node.call("monitor", 10) == 0
    assert node.call("stop") == 0 and node.running() == []
    assert node.machine.files.names("/run/mailha/active") == []
    assert node.call("start") == 0 and node.running() == list(UNITS)


def test_second_resource_for_a_part_does_not_stop_its_units(make):
    node = make()
    node.call("start")
    Pacemaker(node.machine).define(node.resource, "second")
    node.resource = "second"
    assert node.call("monitor") == 7
    assert node.call("stop") == 0 and node.running() == list(UNITS)


def test_stop_fails_while_a_unit_survives(make, capfd):
    node = make()
    node.call("start")
    for verb in ("stop", "kill"):
        node.machine.children.answer(["systemctl", verb])
    assert node.call("stop") == 1 and "even after SIGKILL" in capfd.readouterr().err


def test_probe_reports_a_unit_that_can_reach_the_mail_disk(make):
    node = make()
    node.machine.systemd.start(WEB)
    node.machine.files.put(f"{services_agent.mounts_agent.DIRECTORY}/mail_site_mounts", b"")
    assert node.call("monitor") == 1
