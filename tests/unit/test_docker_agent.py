# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:site-services with Docker as the mail server, called as Pacemaker calls it."""

from __future__ import annotations

import pytest
from fake_docker import FakeDocker
from fake_machine import FakeUnit, Program, Script
from test_site_services_agent import make  # noqa: F401

from mailha.node.commands import ChildResult
from mailha.services import contents
from mailha.services.contents import MAILSERVER, Contents, SiteUnit
from mailha.site.docker.engine import UNIT

ADDRESS = "198.51.100.100"


@pytest.fixture
def node(make, monkeypatch):  # noqa: F811
    """A node with the containers postfix, dovecot and redis, whose resource has started."""
    node = make(MAILSERVER)
    node.docker, node.smtp = FakeDocker(monkeypatch), Script(b"220-wait\r\n220 mail\r\n")
    node.imap, node.outside = Script(b"* OK\r\n"), Script(b"220 mail\r\n")
    node.docker.add("postfix", 25, policy="unless-stopped")
    node.docker.add("dovecot", 143)
    node.docker.add("redis")
    listens = {("172.18.0.2", 25): node.smtp, ("172.18.0.3", 143): node.imap}
    listens.update({(ADDRESS, 25): node.outside, (ADDRESS, 143): node.imap})
    program = Program("/usr/sbin/dockerd", listens=listens, binds_strictly=False)
    node.units = {UNIT: node.machine.systemd.add(UNIT, FakeUnit(program=program))}
    units = [SiteUnit(UNIT, MAILSERVER, True, ["0.0.0.0:25", "0.0.0.0:143"])]
    site = Contents("mail", address=ADDRESS, guarded={UNIT: "mail_site_mailserver"}, units=units)
    node.machine.files.put(contents.FILE, site.to_json().encode())
    node.machine.children.answer(["nft"])
    assert node.call("start") == 0
    return node


@pytest.mark.parametrize(
    "name, state, command",
    [
        ("postfix", "exited", "restart"),
        ("redis", "exited", "restart"),
        ("dovecot", "paused", "unpause"),
    ],
)
def test_dead_container_is_named_and_started_after_a_minute(node, capfd, name, state, command):
    node.docker.containers[name]["State"] = state
    assert node.watch(50) == [0, 190] and not node.docker.commands
    assert f"the container {name} is" in capfd.readouterr().err
    assert node.watch(40) == [190, 0] and node.docker.commands == [f"{command} {name}"]


def test_hung_container_is_restarted_and_never_moves_the_mail(node):
    node.watch(10)
    node.imap.mode = "unresponsive"
    assert node.watch(70) == [0, 190] and not node.docker.commands
    assert node.watch(600) == [190] and set(node.docker.commands) == {"restart dovecot"}


@pytest.mark.parametrize(
    "change",
    [
        lambda node: setattr(node.imap, "mode", "unresponsive"),  # it expects the PROXY protocol
        lambda node: setattr(node.smtp, "banner", b"421 too busy\r\n"),
        lambda node: node.docker.add("job", policy="no").update(State="exited"),
        lambda node: node.docker.add("retired", policy="unless-stopped").update(State="exited"),
        lambda node: node.docker.add("old", 25, policy="no").update(State="exited"),
        lambda node: node.docker.containers["redis"].update(Status="Up (unhealthy)"),
    ],
)
def test_ordinary_situation_is_no_fault(node, change):
    change(node)
    assert node.watch(300) == [0] and not node.docker.commands


@pytest.mark.parametrize(
    "change, text",
    [
        (lambda rows: rows.clear(), "no container publishes port 25"),
        (lambda rows: rows["postfix"].update(State="restarting"), "postfix keeps exiting"),
        (lambda rows: rows["redis"].update(Status="Up (unhealthy)"), "redis is unhealthy"),
    ],
)
def test_fault_that_no_restart_repairs_leaves_docker_running(node, capfd, change, text):
    node.docker.containers["redis"]["Status"] = "Up (healthy)"
    node.watch(10)
    change(node.docker.containers)
    assert node.watch(600) == [0, 190] and not node.docker.commands
    assert text in capfd.readouterr().err
    assert [node.call("stop"), node.call("start")] == [0, 0]


@pytest.mark.parametrize("has_crashed, commands", [(True, ["restart filter"]), (False, [])])
def test_container_that_a_crash_of_docker_has_stopped_does_not_stay_down(
    node, has_crashed, commands
):
    container = node.docker.add("filter", policy="unless-stopped")
    node.watch(10)
    container["State"] = "exited"
    if has_crashed:
        node.machine.files.put("/run/docker.pid", b"4711")
    assert node.watch(30) == [0] and node.docker.commands == commands


def test_slow_start_of_a_container_is_reported_but_not_interrupted(node):
    node.smtp.mode = "refuses"
    assert node.watch(600) == [0, 190] and not node.docker.commands


def test_time_in_maintenance_mode_does_not_count(node):
    node.docker.containers["redis"]["State"] = "exited"
    node.watch(10)
    node.machine.clock.sleep(600)
    assert node.watch(10) == [0] and not node.docker.commands


def test_docker_that_hangs_is_a_failure_after_two_minutes(node):
    node.docker.is_hung = True
    assert node.watch(110) == [0, 190] and node.watch(30) == [190, 1]


def test_new_mail_port_is_kept_off_the_proxy(node):
    node.machine.children.answer(["nft"], function=nft_without_tables(commands := []))
    node.docker.add("submission", 587)
    assert node.watch(10) == [0] and "tcp dport 587 reject" in commands[-1]


def nft_without_tables(commands):
    def run(ran):
        commands.append(ran.argv[1])
        return ChildResult(int(ran.argv[1].startswith("list")), b"", b"")

    return run


def test_lost_firewall_rules_are_a_failure(node):
    node.outside.mode = "refuses"
    assert node.watch(20) == [0, 1]


def test_start_fails_if_this_node_cannot_publish_a_mail_port(node):
    node.docker.containers["postfix"].update(State="exited", Error="address already in use")
    assert node.call("start") == 1


@pytest.mark.parametrize(
    "group, behaviour, code, survives",
    [
        ("/system.slice/docker-{}.scope", {"ignores_term": True}, 0, False),
        ("/docker/{}", {}, 0, False),
        ("/system.slice/docker-{}.scope", {"unkillable": True}, 1, True),
        ("/user.slice/user-1000.slice/docker-{}.scope", {}, 0, True),
    ],
)
def test_stop_succeeds_only_when_no_container_has_a_process(node, group, behaviour, code, survives):
    program = Program("/usr/sbin/dovecot", **behaviour)
    process = node.machine.processes.run(program, group.format("a" * 64))
    node.machine.files.put(f"/proc/{process.pid}/stat", b"")
    assert node.call("stop") == code
    assert (process.pid in node.machine.processes.table) == survives
