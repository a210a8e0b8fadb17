# SPDX-License-Identifier: GPL-2.0-or-later
"""The deeper monitors of ocf:mailha:kopano: whose fault it is that something does not answer."""

from __future__ import annotations

import errno
from typing import Any, Callable, List

import pytest
from fake_machine import Script
from kopano_machine import ADDRESS, NAMES, unit
from kopano_node import DATABASE, LMTP, NO_SESSION, SOCKET, Node, soap

IMAP, POP3, CALDAV, HTTP = (ADDRESS, 143), (ADDRESS, 110), (ADDRESS, 8080), (ADDRESS, 236)
HEALTHY = b"220 2.1.5 LMTP server is ready\r\n"


@pytest.fixture
def running(node: Node) -> Node:
    """Return a node on which everything serves and nobody has connected to anything yet."""
    node.started()
    node.machine.sockets.connected.clear()
    node.machine.sockets.sent.clear()
    return node


def asked_database(node: Node) -> bool:
    return DATABASE in node.machine.sockets.connected


# Healthy

def test_depth_0_connects_to_nothing_and_starts_no_child(running: Node) -> None:
    running.machine.children.ran.clear()
    assert running.monitor().code == 0
    assert running.machine.sockets.connected == [] and running.machine.children.ran == []


def test_depth_10_hears_every_service_and_leaves_politely(running: Node) -> None:
    assert running.monitor(10).code == 0
    assert {HTTP, LMTP, IMAP, POP3, CALDAV} <= set(running.machine.sockets.connected)
    sent = b"".join(data for _, data in running.machine.sockets.sent)
    assert b"QUIT" in sent and b"LOGOUT" in sent
    assert b"LOGIN" not in sent and b"USER" not in sent, "a failed login each time"
    assert not asked_database(running)


def test_depth_10_samples_the_server_with_one_logon_and_no_child(running: Node) -> None:
    running.machine.children.ran.clear()
    assert running.monitor(10).code == 0
    sent = b"".join(data for _, data in running.machine.sockets.sent)
    assert (sent.count(b"<ns:logon>"), sent.count(b"<ns:getStore>")) == (1, 30)
    assert running.machine.children.ran == []


def test_each_monitor_left_an_error_in_the_gateways_log(running: Node) -> None:
    """It finds nobody to say goodbye to: "HrProcessCommand threw ... Broken pipe" (measured)."""
    imap = running.script("gateway", IMAP)
    imap.answers[b"LOGOUT"] = b"* BYE server logging out\r\na OK LOGOUT completed\r\n"
    imap.mood = "closes"
    connections, connect = [], running.machine.sockets.connect

    def connected(*arguments: Any) -> Any:
        connections.append(connect(*arguments))
        return connections[-1]

    running.machine.sockets.connect = connected  # type: ignore[method-assign]
    assert running.monitor(10).code == 0
    assert [each._buffer for each in connections if each._endpoint == IMAP] == [b""]


def test_depth_20_opens_a_store_and_logs_off(running: Node) -> None:
    assert running.monitor(20).code == 0
    said = [data for endpoint, data in running.machine.sockets.sent if endpoint == SOCKET]
    assert [data.partition(b"<ns:")[2].partition(b">")[0] for data in said[-4:]] == [
        b"logon", b"getStore", b"getGroupListOfUser", b"logoff"]


# LMTP, the proof from end to end

def test_lmtp_says_421_and_the_database_answers(running: Node) -> None:
    running.script("dagent", LMTP).greeting = NO_SESSION
    answer = running.monitor(10)
    assert answer.code == 1
    assert "421 internal error: GetSession failed" in answer.reason
    assert "dagent at 192.0.2.100:2003" in answer.reason
    assert "the database responds" in answer.reason
    assert answer.seconds >= 4.0, "it was asked again before the verdict"


def test_the_dagent_was_killed_during_a_deep_monitor_and_found_after_20_s(running: Node) -> None:
    """The next shallow monitor, which sees a dead unit at once, had to wait for that one."""
    running.script("dagent", LMTP).mood = "refuses"
    answer = running.monitor(10)
    assert answer.code == 1 and "Connection refused" in answer.reason
    assert answer.seconds < 8.0


def stick(node: Node) -> None:
    """Let Kopano have given up its database, as it does after "Too many connections" (measured)."""
    node.script("dagent", LMTP).greeting = NO_SESSION
    node.script("server", SOCKET).answers[b"<ns:getStore>"] = soap("getStore", er=0x80000007)


@pytest.mark.parametrize("level", [10, 20])
def test_mail_stayed_down_after_the_database_had_refused_connections_for_5_s(running: Node,
                                                                             level: int) -> None:
    """Kopano never asks again, and only a restart cures it."""
    stick(running)
    answer = running.monitor(level)
    assert answer.code == 190 and "cannot use database 'kopano'" in answer.reason
    assert "by itself" not in answer.reason
    running.machine.clock.sleep(120.0)
    answer = running.monitor(level)
    assert answer.code == 1 and "cannot use database 'kopano'" in answer.reason
    assert "Pacemaker restarts Kopano" in answer.reason


def test_a_database_that_is_just_coming_back_gets_its_time_each_time(running: Node) -> None:
    stick(running)
    assert running.monitor(10).code == 190
    running.machine.clock.sleep(120.0)
    running.lose_database()
    assert running.monitor(10).code == 190
    running.machine.clock.sleep(120.0)
    running.regain_database()
    stick(running)
    assert running.monitor(10).code == 190, "the time before it was away does not count"


def test_what_was_seen_before_a_long_maintenance_does_not_count(running: Node) -> None:
    stick(running)
    assert running.monitor(10).code == 190
    running.machine.clock.sleep(7200.0)
    assert running.monitor(10).code == 190


def test_a_full_database_is_waited_for_however_long(running: Node) -> None:
    """A restart would fail, and keep Kopano from this node."""
    stick(running)
    assert running.monitor(10).code == 190
    running.database.program.listens[DATABASE].greeting = \
        b"\x17\0\0\0\xff\x10\x04Too many connections"
    running.machine.clock.sleep(120.0)
    answer = running.monitor(10)
    assert answer.code == 190 and "Too many connections" in answer.reason


def test_a_full_run_directory_restarts_nobody(running: Node) -> None:
    running.machine.files.failing["/run/mailha/kopano-database"] = errno.ENOSPC
    stick(running)
    for _ in range(3):
        assert running.monitor(10).code == 190
        running.machine.clock.sleep(120.0)


def test_lmtp_says_421_because_the_database_is_away(running: Node) -> None:
    running.lose_database()
    answer = running.monitor(10)
    assert answer.code == 190
    for word in ("database 'kopano' at 192.0.2.101:3306", "recovers by itself"):
        assert word in answer.reason


def test_lmtp_says_421_once(running: Node) -> None:
    """As it does for a moment after its server or the database came back."""
    lmtp = running.script("dagent", LMTP)
    lmtp.greeting = NO_SESSION
    running.machine.clock.after(2.0, lambda: setattr(lmtp, "greeting", HEALTHY))
    answer = running.monitor(10)
    assert answer.code == 0 and answer.seconds < 4.0


@pytest.mark.parametrize("lost, code, word", [(False, 1, "the database responds"),
                                              (True, 190, "192.0.2.101:3306")])
def test_mute_lmtp(running: Node, lost: bool, code: int, word: str) -> None:
    """A server that hangs makes the dagent mute; so does a database that hangs."""
    if lost:
        running.lose_database()
    running.script("dagent", LMTP).mood = "mute"
    answer = running.monitor(10)
    assert answer.code == code and word in answer.reason
    assert lost or "sends no banner" in answer.reason


def test_a_database_that_takes_connections_and_is_mute_is_away(running: Node) -> None:
    running.script("dagent", LMTP).greeting = NO_SESSION
    running.database.program.listens[DATABASE].mood = "mute"
    answer = running.monitor(10)
    assert answer.code == 190 and "192.0.2.101:3306" in answer.reason


@pytest.mark.parametrize("greeting, word", [
    (b"\x45\x00\x00\x00\xff\x10\x04Too many connections".replace(b"\x45", b"\x17", 1),
     "Too many connections"),
    (b"SSH-2.0-OpenSSH_9.2p1 Debian-2\r\n", "not MySQL")])
def test_a_database_that_lets_nobody_in_is_away(running: Node, greeting: bytes,
                                                word: str) -> None:
    running.script("dagent", LMTP).greeting = NO_SESSION
    running.database.program.listens[DATABASE].greeting = greeting
    answer = running.monitor(10)
    assert answer.code == 190 and word in answer.reason


def test_a_configuration_that_does_not_tell_the_database_blames_nobody(running: Node) -> None:
    running.script("dagent", LMTP).greeting = NO_SESSION
    running.write("server", "server_bind = 192.0.2.100\n")
    answer = running.monitor(10)
    assert answer.code == 1 and "421" in answer.reason and not asked_database(running)
    assert "the database responds" not in answer.reason


def test_everything_is_mute_at_once_and_the_monitor_still_answers(running: Node) -> None:
    for name in NAMES:
        for script in (unit(running.machine, name).program.listens  # type: ignore[union-attr]
                       .values()):
            script.mood = "mute"
    running.database.program.listens[DATABASE].mood = "mute"
    answer = running.monitor(10)
    assert answer.code == 190
    running.database.program.listens[DATABASE].mood = "answers"
    answer = running.monitor(10, timeout=20)
    assert answer.code == 1 and "server" in answer.reason


# The services in front

@pytest.mark.parametrize("name, endpoint, script, words", [
    ("gateway", IMAP, Script(greeting=b"* BYE too many connections\r\n"),
     ["gateway at 192.0.2.100:143", "* BYE too many connections", "* OK"]),
    ("gateway", IMAP, Script(greeting=b"+OK POP3 gateway ready\r\n"), ["+OK", "* OK"]),
    ("gateway", POP3, Script(mood="closes"), ["gateway at 192.0.2.100:110"]),
    ("gateway", POP3, Script(mood="resets"), ["192.0.2.100:110", "reset"]),
    ("ical", CALDAV, Script(mood="mute"), ["ical at 192.0.2.100:8080", "sends no banner"]),
    ("ical", CALDAV, Script(answers={b"OPTIONS": b"\x16\x03\x01\x02\x00 TLS\r\n"}), ["ical"]),
    ("server", HTTP, Script(mood="mute"), ["server at 192.0.2.100:236", "sends no banner"])])
def test_a_wrong_greeting_fails_and_is_quoted(running: Node, name: str, endpoint: object,
                                              script: Script, words: List[str]) -> None:
    its = unit(running.machine, name).program
    assert its is not None
    its.listens[endpoint] = script  # type: ignore[index]
    answer = running.monitor(10)
    assert answer.code == 1
    for word in words:
        assert word in answer.reason
    assert asked_database(running) == (name == "server")
    assert running.monitor().code == 0, "nothing of it can be seen without connecting"


def test_an_optional_service_that_does_not_greet_degrades(running: Node) -> None:
    running.script("ical", CALDAV).mood = "mute"
    answer = running.monitor(10, optional_services="ical")
    assert answer.code == 190 and "ical at 192.0.2.100:8080" in answer.reason


def test_a_required_service_counts_more_than_an_optional_one(running: Node) -> None:
    running.script("ical", CALDAV).mood = "mute"
    running.script("gateway", IMAP).mood = "mute"
    answer = running.monitor(10, optional_services="ical")
    assert answer.code == 1 and "gateway" in answer.reason


def test_an_optional_dagent_and_no_database(running: Node) -> None:
    running.lose_database()
    answer = running.monitor(10, optional_services="dagent")
    assert answer.code == 190 and "192.0.2.101:3306" in answer.reason


def test_a_dead_optional_service_hides_no_fault_behind_it(running: Node) -> None:
    running.machine.systemd.lose("kopano-ical.service")
    running.script("gateway", IMAP).mood = "mute"
    assert running.monitor(optional_services="ical").code == 190
    answer = running.monitor(10, optional_services="ical")
    assert answer.code == 1 and "gateway" in answer.reason


def test_the_monitor_of_leaves_whose_server_is_another_resource(
        make_node: Callable[..., Node]) -> None:
    """Their greetings say nothing about the server, so a dead one is not held against them."""
    node = make_node(names=("gateway", "ical"))
    node.started()
    node.database.die()
    assert node.monitor(10).code == 0 and node.monitor(20).code == 0


# The store

def test_a_store_that_cannot_be_opened_for_want_of_the_database(running: Node) -> None:
    """The logon alone succeeds from the cache (measured)."""
    running.script("server", SOCKET).answers[b"<ns:getStore>"] = soap("getStore", er=0x80000007)
    for level in (10, 20):
        answer = running.monitor(level)
        assert answer.code == 190 and "database" in answer.reason


def test_a_server_without_its_users_is_degraded(running: Node) -> None:
    """Every user is unknown and mail bounces; but a directory server is away for all nodes."""
    running.script("server", SOCKET).answers[b"<ns:getGroupListOfUser>"] = soap(
        "getGroupListOfUser", er=0x80000002)
    answer = running.monitor(20)
    assert answer.code == 190 and "cannot use its user plugin" in answer.reason


def test_a_logon_that_root_may_not_do_is_no_fault_of_the_service(running: Node) -> None:
    """local_admin_users without root: restarting cures that nowhere."""
    running.script("server", SOCKET).answers[b"<ns:logon>"] = soap("logon", er=0x80000009)
    for level in (10, 20):
        answer = running.monitor(level)
        assert answer.code == 0 and answer.log.count("add root to local_admin_users") == 1


@pytest.mark.parametrize("away, code", [(False, 1), (True, 190)])
def test_a_server_that_hangs_only_at_its_socket(make_node: Callable[..., Node], away: bool,
                                                code: int) -> None:
    """Alone in its resource there is no LMTP to tell that the database hangs."""
    node = make_node(names=("server",))
    node.started()
    node.script("server", SOCKET).mood = "mute"
    if away:
        node.database.program.listens[DATABASE].mood = "mute"
    answer = node.monitor(20)
    assert answer.code == code
    assert ("192.0.2.101:3306" if away else "does not reply to logon") in answer.reason


def test_every_monitor_restarted_kopano_11_over_a_logon_that_it_refused(running: Node) -> None:
    """An error that is not known here may be the fault of the question."""
    running.script("server", SOCKET).answers[b"<ns:logon>"] = soap("logon", er=0x80000031)
    answer = running.monitor(20)
    assert answer.code == 190 and "0x80000031" in answer.reason


@pytest.mark.parametrize("reply", [b"HTTP/1.1 200 OK\r\n\r\n", b"220 hello\r\n"])
def test_a_server_that_answers_nonsense_has_failed(running: Node, reply: bytes) -> None:
    running.script("server", SOCKET).answers = {b"<ns:": reply}
    running.script("server", SOCKET).mood = "closes"
    answer = running.monitor(20)
    assert answer.code == 1 and "kopano-server" in answer.reason
