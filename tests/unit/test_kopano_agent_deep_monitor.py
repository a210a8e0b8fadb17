# SPDX-License-Identifier: GPL-2.0-or-later
"""The deep monitors of ocf:mailha:kopano find the component that causes a failure."""

from __future__ import annotations

import errno
from typing import Any, Callable, List

import pytest
from fake_machine import Script
from hangs import monitor_until_hung
from kopano_machine import ADDRESS, NAMES, unit
from kopano_node import DATABASE, LMTP, NO_SESSION, SOCKET, Node, soap

IMAP, POP3, CALDAV, HTTP = (ADDRESS, 143), (ADDRESS, 110), (ADDRESS, 8080), (ADDRESS, 236)
HEALTHY = b"220 2.1.5 LMTP server is ready\r\n"


@pytest.fixture
def running(node: Node) -> Node:
    """Return a node with all services running and no connections recorded yet."""
    node.started()
    node.machine.sockets.connected.clear()
    node.machine.sockets.sent.clear()
    return node


def probed_database(node: Node) -> bool:
    return DATABASE in node.machine.sockets.connected


# Healthy

def test_depth_0_connects_to_nothing_and_starts_no_child(running: Node) -> None:
    running.machine.children.ran.clear()
    assert running.monitor().code == 0
    assert running.machine.sockets.connected == [] and running.machine.children.ran == []


def test_depth_10_probes_every_service_and_logs_out(running: Node) -> None:
    assert running.monitor(10).code == 0
    assert {HTTP, LMTP, IMAP, POP3, CALDAV} <= set(running.machine.sockets.connected)
    sent = b"".join(data for _, data in running.machine.sockets.sent)
    assert b"QUIT" in sent and b"LOGOUT" in sent
    assert b"LOGIN" not in sent and b"USER" not in sent, "each would be a failed login"
    assert not probed_database(running)


def test_depth_10_samples_the_server_with_one_logon_and_no_child(running: Node) -> None:
    running.machine.children.ran.clear()
    assert running.monitor(10).code == 0
    sent = b"".join(data for _, data in running.machine.sockets.sent)
    assert (sent.count(b"<ns:logon>"), sent.count(b"<ns:getStore>")) == (1, 30)
    assert running.machine.children.ran == []


def test_monitor_reads_the_logout_reply(running: Node) -> None:
    """Otherwise the gateway logs "HrProcessCommand threw ... Broken pipe" (measured)."""
    imap = running.script("gateway", IMAP)
    imap.answers[b"LOGOUT"] = b"* BYE server logging out\r\na OK LOGOUT completed\r\n"
    imap.mode = "closes"
    connections, connect = [], running.machine.sockets.connect

    def connected(*arguments: Any) -> Any:
        connections.append(connect(*arguments))
        return connections[-1]

    running.machine.sockets.connect = connected  # type: ignore[method-assign]
    assert running.monitor(10).code == 0
    assert [connection._buffer
            for connection in connections if connection._endpoint == IMAP] == [b""]


def test_depth_20_opens_a_store_and_logs_off(running: Node) -> None:
    assert running.monitor(20).code == 0
    requests = [data for endpoint, data in running.machine.sockets.sent if endpoint == SOCKET]
    assert [data.partition(b"<ns:")[2].partition(b">")[0] for data in requests[-4:]] == [
        b"logon", b"getStore", b"getGroupListOfUser", b"logoff"]


# LMTP, the end-to-end check

def test_lmtp_421_with_working_database_fails(running: Node) -> None:
    running.script("dagent", LMTP).banner = NO_SESSION
    answer = monitor_until_hung(running, 10)
    assert answer.code == 1
    assert "421 internal error: GetSession failed" in answer.reason
    assert "dagent at 192.0.2.100:2003" in answer.reason
    assert "the database responds" in answer.reason
    assert answer.seconds >= 4.0, "the probe was retried before the failure"


def test_dagent_killed_during_deep_monitor_is_noticed_quickly(running: Node) -> None:
    """The next depth-0 monitor sees a dead unit at once, but used to wait 20 s for this one."""
    running.script("server", HTTP).delay = 0.2
    running.machine.clock.after(0.1, running.main("dagent").open.clear)
    answer = running.monitor(10)
    assert answer.code == 1 and "Connection refused" in answer.reason
    assert answer.seconds < 8.0


def give_up_database(node: Node) -> None:
    """Simulate a Kopano that gave up its database after "Too many connections" (measured)."""
    node.script("dagent", LMTP).banner = NO_SESSION
    node.script("server", SOCKET).answers[b"<ns:getStore>"] = soap("getStore", er=0x80000007)


@pytest.mark.parametrize("level", [10, 20])
def test_kopano_that_gave_up_its_database_is_restarted(running: Node, level: int) -> None:
    """After 5 s of refused connections Kopano never reconnects, and only a restart helps."""
    give_up_database(running)
    answer = running.monitor(level)
    assert answer.code == 190 and "cannot use database 'kopano'" in answer.reason
    assert "by itself" not in answer.reason
    running.machine.clock.sleep(120.0)
    answer = running.monitor(level)
    assert answer.code == 1 and "cannot use database 'kopano'" in answer.reason
    assert "Pacemaker restarts Kopano" in answer.reason


def test_grace_period_restarts_when_the_database_returns(running: Node) -> None:
    give_up_database(running)
    assert running.monitor(10).code == 190
    running.machine.clock.sleep(120.0)
    running.lose_database()
    assert running.monitor(10).code == 190
    running.machine.clock.sleep(120.0)
    running.regain_database()
    give_up_database(running)
    assert running.monitor(10).code == 190, "the time before the outage does not count"


def test_observation_before_a_long_maintenance_expires(running: Node) -> None:
    give_up_database(running)
    assert running.monitor(10).code == 190
    running.machine.clock.sleep(7200.0)
    assert running.monitor(10).code == 190


def test_database_at_connection_limit_is_waited_for_indefinitely(running: Node) -> None:
    """A restart would fail and ban Kopano from this node."""
    give_up_database(running)
    assert running.monitor(10).code == 190
    running.database.program.listens[DATABASE].banner = \
        b"\x17\0\0\0\xff\x10\x04Too many connections"
    running.machine.clock.sleep(120.0)
    answer = running.monitor(10)
    assert answer.code == 190 and "Too many connections" in answer.reason


def test_full_run_directory_causes_no_restart(running: Node) -> None:
    running.machine.files.failing["/run/mailha/kopano-database"] = errno.ENOSPC
    give_up_database(running)
    for _ in range(3):
        assert running.monitor(10).code == 190
        running.machine.clock.sleep(120.0)


def test_lmtp_421_without_database_degrades(running: Node) -> None:
    running.lose_database()
    answer = running.monitor(10)
    assert answer.code == 190
    for word in ("database 'kopano' at 192.0.2.101:3306", "recovers by itself"):
        assert word in answer.reason


def test_single_lmtp_421_is_tolerated(running: Node) -> None:
    """The dagent replies 421 for a moment after the server or the database has come back."""
    lmtp = running.script("dagent", LMTP)
    lmtp.banner = NO_SESSION
    running.machine.clock.after(2.0, lambda: setattr(lmtp, "banner", HEALTHY))
    answer = running.monitor(10)
    assert answer.code == 0 and answer.seconds < 4.0


@pytest.mark.parametrize("lost, code, word", [(False, 1, "the database responds"),
                                              (True, 190, "192.0.2.101:3306")])
def test_unresponsive_lmtp_fails_only_with_working_database(
        running: Node, lost: bool, code: int, word: str) -> None:
    """The dagent sends no banner if either the server or the database hangs."""
    if lost:
        running.lose_database()
    running.script("dagent", LMTP).mode = "unresponsive"
    answer = monitor_until_hung(running, 10)
    assert answer.code == code and word in answer.reason
    assert lost or "sends no banner" in answer.reason


def test_unresponsive_database_counts_as_down(running: Node) -> None:
    running.script("dagent", LMTP).banner = NO_SESSION
    running.database.program.listens[DATABASE].mode = "unresponsive"
    answer = running.monitor(10)
    assert answer.code == 190 and "192.0.2.101:3306" in answer.reason


@pytest.mark.parametrize("banner, word", [
    (b"\x45\x00\x00\x00\xff\x10\x04Too many connections".replace(b"\x45", b"\x17", 1),
     "Too many connections"),
    (b"SSH-2.0-OpenSSH_9.2p1 Debian-2\r\n", "not MySQL")])
def test_database_that_rejects_all_clients_counts_as_down(
        running: Node, banner: bytes, word: str) -> None:
    running.script("dagent", LMTP).banner = NO_SESSION
    running.database.program.listens[DATABASE].banner = banner
    answer = running.monitor(10)
    assert answer.code == 190 and word in answer.reason


def test_database_is_not_probed_if_the_configuration_is_invalid(running: Node) -> None:
    running.script("dagent", LMTP).banner = NO_SESSION
    running.write("server", "server_bind = 192.0.2.100\n")
    answer = monitor_until_hung(running, 10)
    assert answer.code == 1 and "421" in answer.reason and not probed_database(running)
    assert "the database responds" not in answer.reason


def test_monitor_returns_in_time_if_everything_hangs(running: Node) -> None:
    for name in NAMES:
        for script in (unit(running.machine, name).program.listens  # type: ignore[union-attr]
                       .values()):
            script.mode = "unresponsive"
    running.database.program.listens[DATABASE].mode = "unresponsive"
    answer = running.monitor(10)
    assert answer.code == 190
    running.database.program.listens[DATABASE].mode = "answers"
    answer = monitor_until_hung(running, timeout=20)
    assert answer.code == 1 and "server" in answer.reason


# The frontend services

@pytest.mark.parametrize("name, endpoint, script, words", [
    ("gateway", IMAP, Script(banner=b"* BYE too many connections\r\n"),
     ["gateway at 192.0.2.100:143", "* BYE too many connections", "* OK"]),
    ("gateway", IMAP, Script(banner=b"+OK POP3 gateway ready\r\n"), ["+OK", "* OK"]),
    ("gateway", POP3, Script(mode="closes"), ["gateway", "192.0.2.100:110"]),
    ("gateway", POP3, Script(mode="resets"), ["192.0.2.100:110", "disconnects"]),
    ("ical", CALDAV, Script(mode="unresponsive"), ["ical at 192.0.2.100:8080", "sends no banner"]),
    ("ical", CALDAV, Script(answers={b"OPTIONS": b"\x16\x03\x01\x02\x00 TLS\r\n"}), ["ical"]),
    ("server", HTTP, Script(mode="unresponsive"),
     ["server at 192.0.2.100:236", "sends no banner"])])
def test_wrong_banner_is_quoted_and_only_silence_fails(
        running: Node, name: str, endpoint: object, script: Script, words: List[str]) -> None:
    program = unit(running.machine, name).program
    assert program is not None
    program.listens[endpoint] = script  # type: ignore[index]
    answer = monitor_until_hung(running, 10)
    assert answer.code == (1 if script.mode == "unresponsive" else 190)
    for word in words:
        assert word in answer.reason
    assert probed_database(running) == (name == "server")
    assert running.monitor().code == 0, "depth 0 does not connect, so it cannot see this"


def test_optional_service_without_banner_degrades(running: Node) -> None:
    running.script("ical", CALDAV).mode = "unresponsive"
    answer = running.monitor(10, optional_services="ical")
    assert answer.code == 190 and "ical at 192.0.2.100:8080" in answer.reason


def test_required_service_outweighs_an_optional_one(running: Node) -> None:
    running.script("ical", CALDAV).mode = "unresponsive"
    running.script("gateway", IMAP).mode = "unresponsive"
    answer = monitor_until_hung(running, 10, optional_services="ical")
    assert answer.code == 1 and "gateway" in answer.reason


def test_optional_dagent_without_database_degrades(running: Node) -> None:
    running.lose_database()
    answer = running.monitor(10, optional_services="dagent")
    assert answer.code == 190 and "192.0.2.101:3306" in answer.reason


def test_dead_optional_service_hides_no_other_fault(running: Node) -> None:
    running.machine.systemd.lose("kopano-ical.service")
    running.script("gateway", IMAP).mode = "unresponsive"
    assert running.monitor(optional_services="ical").code == 190
    answer = monitor_until_hung(running, 10, optional_services="ical")
    assert answer.code == 1 and "gateway" in answer.reason


def test_frontends_do_not_fail_for_the_server_of_another_resource(
        make_node: Callable[..., Node]) -> None:
    """Their banners do not depend on the server."""
    node = make_node(names=("gateway", "ical"))
    node.started()
    node.database.die()
    assert node.monitor(10).code == 0 and node.monitor(20).code == 0


# The store

def test_store_error_without_database_degrades(running: Node) -> None:
    """The logon alone succeeds from the cache (measured)."""
    running.script("server", SOCKET).answers[b"<ns:getStore>"] = soap("getStore", er=0x80000007)
    for level in (10, 20):
        answer = running.monitor(level)
        assert answer.code == 190 and "database" in answer.reason


def test_server_without_user_plugin_degrades(running: Node) -> None:
    """All users are unknown and mail bounces, but a directory server is down for all nodes."""
    running.script("server", SOCKET).answers[b"<ns:getGroupListOfUser>"] = soap(
        "getGroupListOfUser", er=0x80000002)
    answer = running.monitor(20)
    assert answer.code == 190 and "cannot use its user plugin" in answer.reason


def test_refused_root_logon_is_only_a_warning(running: Node) -> None:
    """local_admin_users lacks root. Neither a restart nor a failover fixes that."""
    running.script("server", SOCKET).answers[b"<ns:logon>"] = soap("logon", er=0x80000009)
    for level in (10, 20):
        answer = running.monitor(level)
        assert answer.code == 0 and answer.log.count("add root to local_admin_users") == 1


@pytest.mark.parametrize("away, code", [(False, 1), (True, 190)])
def test_server_that_hangs_only_at_its_socket(
        make_node: Callable[..., Node], away: bool, code: int) -> None:
    """A resource with only the server has no LMTP service to show that the database hangs."""
    node = make_node(names=("server",))
    node.started()
    node.script("server", SOCKET).mode = "unresponsive"
    if away:
        node.database.program.listens[DATABASE].mode = "unresponsive"
    answer = monitor_until_hung(node, 20)
    assert answer.code == code
    assert ("192.0.2.101:3306" if away else "does not reply to logon") in answer.reason


def test_unknown_logon_error_only_degrades(running: Node) -> None:
    """The request may be at fault. Every monitor used to restart Kopano 11 over this error."""
    running.script("server", SOCKET).answers[b"<ns:logon>"] = soap("logon", er=0x80000031)
    answer = running.monitor(20)
    assert answer.code == 190 and "0x80000031" in answer.reason


@pytest.mark.parametrize("reply", [b"HTTP/1.1 200 OK\r\n\r\n", b"220 hello\r\n"])
def test_invalid_soap_reply_fails(running: Node, reply: bytes) -> None:
    running.script("server", SOCKET).answers = {b"<ns:": reply}
    running.script("server", SOCKET).mode = "closes"
    answer = running.monitor(20)
    assert answer.code == 1 and "kopano-server" in answer.reason
