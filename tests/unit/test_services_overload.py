# SPDX-License-Identifier: GPL-2.0-or-later
"""A server that is full, slow or has banned the monitor is not restarted. A hung one is."""

from __future__ import annotations

import signal

import pytest
import san_records
from fake_machine import Program, Script
from hangs import monitor_until_hung, set_cluster_status
from kopano_machine import ADDRESS
from storage_tree import StorageTree

from mailha.cluster import last_node
from mailha.node import disks
from mailha.node.cgroups import default_path
from mailha.services import health, silence

IMAP, POP3, HTTP = (ADDRESS, 143), (ADDRESS, 110), (ADDRESS, 236)
SERVER_CGROUP = "/sys/fs/cgroup/system.slice/kopano-server.service"


def assert_stays_degraded(node, cause, monitors=8, level=10):
    """Assert that monitors five minutes apart name the cause in crm_mon, and kill nothing."""
    set_cluster_status(node.machine)
    before = set(node.machine.processes.table)
    for _ in range(monitors):
        answer = node.monitor(level)
        assert answer.code == 190 and cause in answer.reason[:128], answer
        node.machine.clock.sleep(300.0)
    assert set(node.machine.processes.table) == before


@pytest.mark.parametrize(
    "behaviour, cause",
    [
        ({"mode": "refuses"}, "a firewall blocks the monitor"),
        ({"mode": "hangs"}, "a firewall blocks the monitor"),
        ({"banner": b"* BYE too many connections\r\n"}, "too many connections"),
        ({"delay": 15.0}, "slow service: gateway takes 1"),
    ],
)
def test_obstacle_fails_neither_start_nor_monitor(node, behaviour, cause):
    vars(node.script("gateway", IMAP)).update(behaviour)
    assert_stays_degraded(node.started(), cause)


def test_server_that_disconnects_the_monitor_is_not_restarted(node):
    node.started().script("gateway", IMAP).mode = "resets"
    assert_stays_degraded(node, "gateway disconnects new clients")
    rows = [f"0: 0:008F 0:0 01 0 0 0 0 0 {inode}\n" for inode in range(100, 150)]
    node.machine.files.put("/proc/net/tcp", "".join(["head\n", *rows]).encode())
    assert_stays_degraded(node, "gateway seems full: it has 50 clients")
    node.stops()
    node.started()


def test_silent_server_is_not_restarted_while_the_san_has_no_path(node, tmp_path, monkeypatch):
    tree = StorageTree(tmp_path)
    san_records.write_tree(tmp_path, "no path")
    number = disks.device_number(tree.machine, san_records.VOLUME)
    tree.mount("/var/lib/mysql", "ext4", san_records.VOLUME, device=number)
    monkeypatch.setattr(silence, "find_outage", lambda machine: disks.find_outage(tree.machine))
    node.started().script("server", HTTP).mode = "unresponsive"
    assert_stays_degraded(node, "no path to /dev/san/mail", monitors=3)


def test_unit_at_its_task_limit_is_not_restarted(node):
    node.started().script("server", HTTP).mode = "unresponsive"
    for name in ("pids.max", "pids.current"):
        node.machine.files.put(f"{SERVER_CGROUP}/{name}", b"512")
    assert_stays_degraded(node, "TasksMax (512)")


@pytest.mark.parametrize("full, is_excused", [("kopano-server", True), ("kopano-gateway", False)])
def test_server_without_free_descriptors_is_not_restarted(node, full, is_excused):
    node.started().script("server", HTTP).mode = "unresponsive"
    processes = node.machine.processes
    for process in processes.all():
        if process.executable.endswith(full):
            processes.reached_file_limits[process.pid] = 8192
    if is_excused:
        assert_stays_degraded(node, "server is full: it has reached its limit of open files (8192)")
    else:
        assert monitor_until_hung(node).code == 1


def test_full_accept_queue_is_not_mistaken_for_a_ban(node):
    node.started().script("server", HTTP).mode = "hangs"
    node.machine.sockets.waiting[HTTP] = 129
    assert monitor_until_hung(node).code == 1


@pytest.mark.parametrize("banned, hung", [(IMAP, POP3), (POP3, IMAP)])
def test_ban_on_one_port_hides_no_hang_on_another(node, banned, hung):
    node.started().script("gateway", banned).mode = "refuses"
    node.script("gateway", hung).mode = "unresponsive"
    assert "gateway is hung; killing it" in monitor_until_hung(node).log


@pytest.mark.parametrize(
    "path, text",
    [
        (f"{SERVER_CGROUP}/io.pressure", b"some avg10=91.00 avg60=80.00 avg300=9.00 total=1"),
        ("/proc/loadavg", b"9000.00 1.00 1.00 1/1 1"),
    ],
)
def test_overload_postpones_the_restart_by_half_an_hour(node, path, text):
    node.started().script("server", HTTP).mode = "unresponsive"
    node.machine.files.put(path, text)
    assert_stays_degraded(node, "overload (", monitors=6)
    assert node.monitor(10).code == 1


def test_one_answer_or_a_restart_resets_the_time(node):
    script = node.started().script("server", HTTP)
    for interrupt in (lambda: node.monitor(10), lambda: (node.stops(), node.started()), list):
        script.mode = "unresponsive"
        assert_stays_degraded(node, "sends no banner", monitors=1)
        script.mode = "answers"
        interrupt()


def test_monitor_that_runs_out_of_time_is_degraded_at_first(node, monkeypatch):
    node.started()
    monkeypatch.setattr(health, "read_states", lambda *_, **__: signal.raise_signal(signal.SIGALRM))
    answer = monitor_until_hung(node, 0)
    assert answer.code == 1 and "the monitor timed out" in answer.reason


def failures(node, resource, count):
    return (
        f'<node_history><node name="{node}"><resource_history id="{resource}" '
        f'migration-threshold="3" fail-count="{count}"/></node></node_history>'
    )


@pytest.mark.parametrize(
    "count, rest, verdict, code",
    [
        (1, "", last_node.NO, 1),
        (2, "", last_node.NO, 190),
        (2, "", last_node.UNKNOWN, 190),
        (2, "", last_node.YES, 1),
        (0, "<unreadable", last_node.YES, 190),
    ],
)
def test_silence_never_bars_the_last_node(node, monkeypatch, count, rest, verdict, code):
    node.started().script("server", HTTP).mode = "unresponsive"
    assert_stays_degraded(node, "sends no banner", monitors=1)
    call = node.handler_call("monitor")
    set_cluster_status(node.machine, failures(call.node, call.resource, count) + rest)
    monkeypatch.setattr(last_node, "can_another_try", lambda *_: last_node.Answer(verdict))
    assert node.monitor(10).code == code


def test_bluemind_that_blocks_its_state_port_is_not_restarted(mailnode):
    mailnode.started().script("core", 8090).mode = "refuses"
    assert_stays_degraded(mailnode, "a firewall blocks the monitor", level=0)


@pytest.fixture
def showq(mailnode):
    """The showq of a Postfix that sends no banner."""
    mailnode.started().script("postfix", 25).mode = "unresponsive"
    machine, script = mailnode.machine, Script(banner=b"protocol\0")
    machine.processes.run(Program("/showq", listens={"/q/public/showq": script}))
    machine.children.answer(["postconf", "-x", "-M"], stdout=b"25 inet n - y - - smtpd\n")
    machine.children.answer(
        ["postconf", "-x"],
        stdout=b"queue_directory = /q\ndefault_process_limit = 2\nsmtpd_milters = unix:dkim\n",
    )
    return script


def test_full_postfix_is_restarted_only_if_showq_is_silent(mailnode, showq):
    for _ in range(2):
        smtpd = Program("/smtpd", arguments=["smtpd", "-n", "25", "-t", "inet"])
        mailnode.machine.processes.run(smtpd, default_path(mailnode.unit("postfix").name))
    assert_stays_degraded(mailnode, "maxproc (2, from default_process_limit)")
    showq.mode = "unresponsive"
    assert "postfix is hung; killing it" in monitor_until_hung(mailnode).log


def test_hung_resolver_or_milter_does_not_restart_postfix(mailnode, showq):
    assert_stays_degraded(mailnode, "waiting for the resolver")
    milter = Program("/opendkim", listens={"/q/dkim": Script(mode="unresponsive")})
    mailnode.machine.processes.run(milter)
    assert_stays_degraded(mailnode, "waiting for the milter unix:dkim")
