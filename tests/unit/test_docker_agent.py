# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:site-services with Docker as the mail server, called as Pacemaker calls it."""

from __future__ import annotations

import contextlib
from types import SimpleNamespace
from unittest import mock

import pytest
from fake_docker import FakeDocker
from fake_machine import FakeUnit, Program, Script
from test_site_services_agent import make  # noqa: F401

from mailha.cluster import last_node, pacemaker
from mailha.flow import delivery
from mailha.node import namespaces
from mailha.node.commands import ChildResult
from mailha.services import contents, updating
from mailha.services.contents import MAILSERVER, Contents, SiteUnit
from mailha.site.docker import flush
from mailha.site.docker.engine import UNIT

ADDRESS = "198.51.100.100"

RULES = {
    "nat": "-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER\n"
    "-A DOCKER ! -i br-1 -p tcp -m tcp --dport 25 -j DNAT --to-destination 172.18.0.2:25\n",
    "FORWARD": "-P FORWARD DROP\n-A FORWARD -j DOCKER-USER\n-A FORWARD -o br-1 -j DOCKER\n",
    "DOCKER": "-A DOCKER -d 172.18.0.2/32 ! -i br-1 -o br-1 -p tcp -m tcp --dport 25 -j ACCEPT\n",
}


@pytest.fixture
def node(make, monkeypatch):  # noqa: F811
    """A node with the containers postfix, dovecot and redis, whose resource has started."""
    node = make(MAILSERVER)
    node.docker, node.smtp = FakeDocker(monkeypatch), Script(b"220-wait\r\n220 mail\r\n")
    node.imap, node.loopback = Script(b"* OK\r\n"), Script(b"* OK\r\n", mode="refuses")
    node.docker.add("postfix", 25, policy="unless-stopped")
    node.docker.add("dovecot", 143)
    node.docker.add("redis")
    listens = {("172.18.0.2", 25): node.smtp, ("172.18.0.3", 143): node.imap}
    listens["127.0.0.1", 143] = node.loopback
    monkeypatch.setattr(namespaces, "network_of", contextlib.nullcontext)
    node.cluster = SimpleNamespace(is_near_threshold=lambda resource, name: False)
    monkeypatch.setattr(pacemaker, "status", lambda machine, timeout: node.cluster)
    program = Program("/usr/sbin/dockerd", listens=listens, binds_strictly=False)
    node.units = {UNIT: node.machine.systemd.add(UNIT, FakeUnit(program=program))}
    units = [SiteUnit(UNIT, MAILSERVER, True, ["0.0.0.0:25", "0.0.0.0:143"])]
    site = Contents("mail", address=ADDRESS, guarded={UNIT: "mail_site_mailserver"}, units=units)
    node.machine.files.put(contents.FILE, site.to_json().encode())
    node.machine.children.answer(["nft"])
    node.machine.children.answer(["docker"])
    node.rules = dict(RULES)

    def list_rules(ran):
        return ChildResult(0, node.rules.get(ran.argv[-1], node.rules["nat"]).encode(), b"")

    node.machine.children.answer(["iptables"], function=list_rules)
    assert node.call("start") == 0
    return node


def run_in(node, name, command, sockets=()):
    """Start a container's first process. sockets: by their names in its working directory."""
    row, program = node.docker.containers[name], Program(f"/usr/sbin/{command}")
    process = node.machine.processes.make(program, f"/system.slice/docker-{row['Id']}.scope")
    for path in sockets:
        program.listens[f"/proc/{process.pid}/cwd/{path}"] = sockets[path]
    node.machine.files.put(f"/proc/{process.pid}/cwd/active", b"")
    row["Pid"] = process.pid
    return node.machine.processes.launch(process)


def run_full_dovecot(node, auth="answers"):
    status = b"imap-login\t100\t0\t100\t1\t0\t0\t0\t0\ty\tn\tn\t100\n\n"
    sockets = {"master": Script(answers={b"SERVICE-STATUS": status})}
    sockets["auth-userdb"] = Script(b"VERSION\t1\t2\n", mode=auth)
    node.imap.mode = "unresponsive"
    return run_in(node, "dovecot", "dovecot", sockets)


def run_full_postfix(node, showq="answers"):
    node.smtp.mode = "unresponsive"
    return run_in(node, "postfix", "master", {"public/showq": Script(b"protocol", mode=showq)})


def ban(node, mode):
    node.imap.mode, node.loopback.mode = mode, "answers"


def listen(node, name, *ports):
    rows = [f"   0: 0100007F:{port:04X} 00000000:0000 0A 00000000:00000000\n" for port in ports]
    pid = node.docker.containers[name]["Pid"]
    node.machine.files.put(f"/proc/{pid}/net/tcp", "".join(rows).encode())


def flushes_within(node, seconds):
    node.machine.children.ran.clear()
    assert node.watch(seconds) == [0]
    return sum(ran.argv[-2:] == ["postqueue", "-f"] for ran in node.machine.children.ran)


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
        lambda node: node.rules.update(FORWARD="-P FORWARD ACCEPT\n"),
        lambda node: node.rules.update(FORWARD="-P FORWARD DROP\n-A FORWARD -j DOCKER-FORWARD\n"),
        lambda node: node.machine.children.answer(["iptables"], code=4),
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


@pytest.mark.parametrize(
    "chain, rest, name",
    [
        ("FORWARD", "-P FORWARD DROP\n", "FORWARD"),
        ("FORWARD", "-P FORWARD ACCEPT\n-A FORWARD -j REJECT\n", "FORWARD"),
        ("DOCKER", "-N DOCKER\n", "FORWARD"),
        ("nat", "-P PREROUTING ACCEPT\n", "NAT"),
    ],
)
def test_flushed_firewall_rules_restart_docker_once(node, capfd, chain, rest, name):
    node.rules[chain] = rest
    assert node.watch(20) == [0, 1]
    assert f"Docker's {name} rules are gone" in capfd.readouterr().err
    assert [node.call("stop"), node.call("start")] == [0, 0]
    assert node.watch(300) == [0, 190] and not node.docker.commands


def test_flushed_firewall_rules_do_not_bar_the_last_node(node, monkeypatch):
    node.rules["nat"], node.cluster.is_near_threshold = "", lambda resource, name: True
    monkeypatch.setattr(last_node, "can_another_try", lambda *_: last_node.Answer(last_node.NO))
    assert node.watch(60) == [0, 190]


@pytest.mark.parametrize(
    "change, cause",
    [
        (lambda node: ban(node, "refuses"), "has banned this node's address 172.18.0.1"),
        (lambda node: ban(node, "hangs"), "has banned this node's address 172.18.0.1"),
        (lambda node: setattr(node.imap, "delay", 12), "it is slow"),
        (lambda node: setattr(node.imap, "mode", "resets"), "disconnects new clients"),
        (run_full_dovecot, "imap-login has reached process_limit (100)"),
        (run_full_postfix, "Postfix is full"),
    ],
)
def test_full_slow_or_banning_container_is_not_restarted(node, capfd, change, cause):
    node.watch(10)
    change(node)
    assert node.watch(600) == [0, 190] and not node.docker.commands
    assert cause in capfd.readouterr().err


def test_ban_does_not_delay_the_start(node):
    ban(node, "refuses")
    begin = node.machine.clock.monotonic()
    assert node.call("start") == 0 and node.machine.clock.monotonic() - begin < 10


@pytest.mark.parametrize(
    "change, name",
    [
        (lambda node: setattr(run_full_dovecot(node), "state", "T"), "dovecot"),
        (lambda node: run_full_dovecot(node, auth="unresponsive"), "dovecot"),
        (lambda node: setattr(node.imap, "mode", "refuses"), "dovecot"),
        (lambda node: [run_full_dovecot(node), run_full_postfix(node, "unresponsive")], "postfix"),
        (lambda node: [run_full_dovecot(node, "unresponsive"), run_full_postfix(node)], "dovecot"),
    ],
)
def test_hang_is_not_mistaken_for_a_full_server(node, change, name):
    node.watch(10)
    change(node)
    assert node.watch(200) == [0, 190] and set(node.docker.commands) == {f"restart {name}"}


def test_overloaded_container_gets_half_an_hour(node, capfd):
    node.watch(10)
    pressure = f"/sys/fs/cgroup{run_in(node, 'dovecot', 'nginx').cgroup}/io.pressure"
    node.machine.files.put(pressure, b"some avg10=80.00 avg60=70.00")
    node.imap.mode = "unresponsive"
    assert node.watch(400) == [0, 190] and not node.docker.commands
    assert "waiting for the disk" in capfd.readouterr().err
    assert node.watch(400) == [190] and node.docker.commands == ["restart dovecot"]


@pytest.mark.parametrize("name", ["postfix", "redis"])
def test_mail_does_not_wait_for_minutes_after_a_late_filter_listens(node, name):
    run_in(node, "postfix", "master")
    run_in(node, "redis", "amavisd")
    listen(node, "postfix", 25)
    assert flushes_within(node, 120) == 1
    listen(node, name, 10024)
    assert flushes_within(node, 10) == 1 and flushes_within(node, 1000) == 0
    run_in(node, name, "amavisd")  # the container has been restarted
    assert flushes_within(node, 30) == 0
    listen(node, name, 10024)
    assert flushes_within(node, 10) == 1


def test_late_filter_does_not_fail_the_rehearsal(node, monkeypatch):
    def is_queued(machine, queues, subject):
        listen(node, "postfix", 10024)
        return not any("postqueue" in ran.argv for ran in machine.children.ran)

    run_in(node, "postfix", "master")
    monkeypatch.setattr(delivery, "connect", mock.MagicMock())
    monkeypatch.setattr(delivery.time, "sleep", node.machine.clock.sleep)
    monkeypatch.setattr(delivery.messages, "is_queued", is_queued)
    outcome = delivery.send_test(node.machine, "", ADDRESS, "anna", [], [], has_containers=True)
    assert outcome["code"] == 250


def test_container_that_keeps_exiting_does_not_flush_for_ever(node):
    run_in(node, "postfix", "master")
    flushes = 0
    for _ in range(flush.MAX_FLUSHES + 5):
        run_in(node, "redis", "redis-server")
        listen(node, "redis", 6379)
        flushes += flushes_within(node, 10)
    assert flushes == flush.MAX_FLUSHES


@pytest.mark.parametrize("reply, later", [({"code": 1}, 1), ({"stdout": b"smtp\n"}, 0)])
def test_flush_is_repeated_after_an_error_and_respects_defer_transports(node, reply, later):
    run_in(node, "postfix", "master")
    listen(node, "postfix", 25)
    node.machine.children.answer(["docker"], **reply)
    assert flushes_within(node, 10) == 0
    node.machine.children.answer(["docker"])
    assert flushes_within(node, 30) == later


def test_nothing_is_started_once_a_script_has_paused_the_monitors(node, monkeypatch):
    node.docker.containers["dovecot"]["State"] = "exited"
    node.watch(60)
    times = {}
    monkeypatch.setattr(node.machine.files, "modified", times.get)

    def announce_during_the_monitor(ran):
        times[updating.ANNOUNCEMENT] = node.machine.clock.wall() + 600
        return ChildResult(0, b"", b"")

    node.machine.children.answer(["nft"], function=announce_during_the_monitor)
    node.watch(10)
    node.machine.children.answer(["nft"])
    assert node.watch(580) == [0] and not node.docker.commands
    assert 190 in node.watch(100) and node.docker.commands == ["restart dovecot"]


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
