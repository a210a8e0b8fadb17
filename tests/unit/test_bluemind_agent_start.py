# SPDX-License-Identifier: GPL-2.0-or-later
"""The start of ocf:mailha:bluemind: its steps, their order, and what it waits for."""

from __future__ import annotations

from typing import Callable

import pytest
from bluemind_node import ADDRESS, Node
from fake_machine import FakeUnit, Program, Ran

from mailha.node.commands import ChildResult
from mailha.services import guards, records

Make = Callable[..., Node]
CORE = "bm-core.service"


# Order

def test_units_are_started_by_name_not_by_target(mailnode: Node) -> None:
    """'systemctl start bluemind.target' exits with 0 even if members are dead."""
    mailnode.machine.systemd.add("bluemind.target", FakeUnit())
    mailnode.started()
    launched = mailnode.launched()
    assert "bluemind.target" not in launched
    assert sorted(launched) == sorted(mailnode.unit(name).name for name in mailnode.names)


@pytest.mark.parametrize("release", ["3.5", "4.1", "4.9", "5.1"])
def test_every_release_starts_in_order_and_stops(make_bluemind: Make, release: str) -> None:
    node = make_bluemind(release)
    assert node.probe().code == 7
    order = node.started().launched()
    assert len(order) == len(set(order)) == len(node.names)
    for name in node.names:
        for need in node.profile.services[name].needs:
            if need in node.names:
                assert order.index(node.unit(need).name) < order.index(node.unit(name).name)
    assert order.index("bm-postgresql.service") < order.index(CORE)
    assert order.index(CORE) < order.index("postfix.service")
    for level in (0, 10):
        answer = node.monitor(level)
        assert answer.code == 0, answer
    assert node.probe().code == 0
    node.stops()
    assert node.probe().code == 7 and node.monitor().code == 7


def test_exhausted_start_limit_is_reset_first(mailnode: Node) -> None:
    """In 5.x, two crashes in 30 s leave a unit failed; a start of the target still exits with 0."""
    unit = mailnode.unit("core")
    unit.limit_hit, unit.active, unit.sub = True, "failed", "failed"
    mailnode.started()
    calls = mailnode.machine.systemd.calls
    assert calls.index(("reset_failed", CORE)) < calls.index(("start", CORE))


def test_start_starts_only_the_missing_services(mailnode: Node) -> None:
    mailnode.started()
    before = mailnode.main("core").pid
    mailnode.main("eas").die()
    mailnode.main("milter").die()
    mailnode.started()
    assert mailnode.main("core").pid == before
    assert mailnode.launched().count(CORE) == 1
    assert mailnode.launched().count("bm-milter.service") == 2


def test_services_started_at_boot_before_the_mounts_are_restarted(mailnode: Node) -> None:
    """Their open files are hidden under the mounts, so their writes are lost at a failover."""
    assert mailnode.probe().code == 7
    for name in ("postgresql", "postfix", "cyrus", "nginx"):
        mailnode.machine.systemd.start(mailnode.unit(name).name)
    before = {name: mailnode.main(name) for name in ("postgresql", "postfix", "cyrus", "nginx")}
    answer = mailnode.start()
    assert answer.code == 0, answer.reason
    assert "postgresql, cyrus, postfix is already running, but the cluster did not" in answer.log
    assert [name for name, process in before.items() if process.here] == ["nginx"]
    assert mailnode.monitor(level=10).code == 0


def test_service_started_before_its_guard_is_foreign(mailnode: Node) -> None:
    """'mailha guards on' does not stop running services."""
    mailnode.started()
    mailnode.stops()
    for name in ("cyrus", "postfix"):
        unit = mailnode.unit(name)
        path = guards.path_of(unit.name)
        guard = mailnode.machine.files.content.pop(path)
        mailnode.machine.systemd.reload()
        mailnode.machine.systemd.start(unit.name)
        mailnode.machine.clock.sleep(60.0)
        mailnode.machine.files.put(path, guard)
    mailnode.machine.systemd.reload()
    answer = mailnode.start()
    assert answer.code == 0 and "cyrus, postfix is already running" in answer.log


def test_lost_record_restarts_nothing(mailnode: Node) -> None:
    mailnode.started()
    before = mailnode.main("postgresql")
    mailnode.machine.clock.sleep(60.0)
    records.remove(mailnode.machine, mailnode.resource)
    assert mailnode.start().code == 0 and before.here


def test_second_start_changes_nothing(mailnode: Node) -> None:
    mailnode.started()
    count = len(mailnode.machine.systemd.calls)
    assert "all services are already running" in mailnode.start().log
    assert not [call for call in mailnode.machine.systemd.calls[count:] if call[0] != "units"]


def test_jvm_memory_is_sized_first(mailnode: Node) -> None:
    mailnode.machine.systemd.add("bm-pimp.service", FakeUnit(remain=True))
    mailnode.started()
    assert mailnode.launched()[0] == "bm-pimp.service"
    assert "bm-pimp" not in mailnode.machine.files.read(records.path_of(mailnode.resource)).decode()


def test_unknown_unit_of_the_target_is_reported(mailnode: Node) -> None:
    wants = "/etc/systemd/system/bluemind.target.wants"
    for name in ("bm-core.service", "bm-pimp.service", "bm-other.service"):
        mailnode.machine.files.put(f"{wants}/{name}", b"")
    log = mailnode.start().log
    assert "bm-other.service" in log and "wants bm-core" not in log


def test_only_wanted_sync_clients_are_started(mailnode: Node) -> None:
    """They notify bm-core of new mail. systemd would start a template under any instance name."""
    for number in (0, 1, 2, 3):
        mailnode.machine.systemd.add(f"bm-cyrus-syncclient@{number}.service",
                                     FakeUnit(program=Program("/usr/sbin/sync_client")))
    for number in (0, 1):
        mailnode.machine.files.put("/etc/systemd/system/bluemind.target.wants/"
                                   f"bm-cyrus-syncclient@{number}.service", b"")
    mailnode.started()
    launched = mailnode.launched()
    assert [unit for unit in launched if "syncclient" in unit] == [
        "bm-cyrus-syncclient@0.service", "bm-cyrus-syncclient@1.service"]
    assert launched.index("bm-cyrus-imapd.service") < launched.index(
        "bm-cyrus-syncclient@0.service")
    mailnode.stops()


# Readiness

def test_start_waits_for_core_state_running(mailnode: Node) -> None:
    """Core sends READY to systemd before its state is RUNNING (ApplicationLauncher)."""
    mailnode.state = "STARTING"
    mailnode.machine.clock.after(40.0, lambda: setattr(mailnode, "state", "RUNNING"))
    answer = mailnode.start()
    assert answer.code == 0 and answer.seconds >= 40.0
    launched = mailnode.launched()
    assert launched.index(CORE) < launched.index("bm-cyrus-imapd.service")


def test_core_in_state_not_installed_is_refused(mailnode: Node) -> None:
    """bm-core has this state only without its token. An empty database causes UPGRADE."""
    mailnode.state = "NOT_INSTALLED"
    answer = mailnode.start()
    assert answer.code == 5 and answer.seconds < 20.0
    assert "NOT_INSTALLED" in answer.reason and "/etc/bm/bm-core.tok" in answer.reason
    mailnode.stops()


@pytest.mark.parametrize("name, port, text", [
    ("imap", 1143, "imap {\n  proxy-protocol = true\n}\n"),
    ("imap", 1143, 'imap { "proxy-protocol": on }'),
    ("pop3", 1110, "pop3.proxy-protocol=yes")])
def test_core_that_expects_the_proxy_protocol_starts_and_is_healthy(
        make_bluemind: Make, name: str, port: int, text: str) -> None:
    """It sends its banner only after a proxy's header (ImapVerticle, Pop3Verticle)."""
    node = make_bluemind("5.1")
    node.machine.files.put(f"/etc/bm/{name}.conf", text.encode())
    node.script("core", port).mode = "unresponsive"
    assert node.started().monitor(10).code == 0


@pytest.mark.parametrize("path, text", [
    ("imap.conf", "imap.proxy-protocol = false"), ("imap.conf", "# imap.proxy-protocol = true"),
    ("imap.conf", "// imap.proxy-protocol = true"), ("pop3.conf", "pop3.proxy-protocol = true")])
def test_imap_without_the_proxy_protocol_must_send_its_banner(
        make_bluemind: Make, path: str, text: str) -> None:
    node = make_bluemind("5.1")
    node.machine.files.put(f"/etc/bm/{path}", text.encode())
    node.script("core", 1143).mode = "unresponsive"
    assert node.start(timeout=60).code == 1


def test_core_that_keeps_starting_fails_with_its_state(mailnode: Node) -> None:
    mailnode.state = "STARTING"
    answer = mailnode.start(timeout=60)
    assert answer.code == 1 and "STARTING" in answer.reason and "core" in answer.reason


@pytest.mark.parametrize("release, state", [("4.9", "UPGRADE"), ("5.1", "MAINTENANCE")])
def test_administrative_state_succeeds_with_a_warning(
        make_bluemind: Make, release: str, state: str) -> None:
    """Otherwise the cluster would stop the wizard that ends it. IMAP and LMTP are not probed."""
    node = make_bluemind(release)
    node.state = state
    for name in node.names:
        service = node.profile.services[name]
        for protocol, _, port in (*service.listens, *service.extra_banners):
            if protocol in ("imap", "pop3", "lmtp", "ping"):
                node.script(name, port).mode = "unresponsive"
    answer = node.start()
    assert answer.code == 0, answer
    assert f"state {state}" in answer.log and "WARNING" in answer.log
    probed = [endpoint[1] for endpoint, _ in node.machine.sockets.sent]
    assert 1143 not in probed and 2400 not in probed
    assert sorted(node.launched()) == sorted(node.unit(name).name for name in node.names)


def test_core_in_upgrade_need_not_listen_for_mail(make_bluemind: Make) -> None:
    node = make_bluemind("5.1")
    node.state = "UPGRADE"
    program = node.unit("core").program
    assert program is not None
    closed = {port: program.listens.pop(("127.0.0.1", port)) for port in (1143, 1110, 2400)}
    assert node.start().code == 0 and node.monitor(10).code == 190
    node.state = "RUNNING"
    assert "core at 127.0.0.1:1143" in node.monitor(10).reason and closed


def test_state_change_during_start_is_noticed(mailnode: Node) -> None:
    mailnode.unit("webserver").notify_after = 20.0
    mailnode.script("webserver", 8080).answers = {b"/ping": b"HTTP/1.1 503 no core\r\n\r\n"}
    mailnode.machine.clock.after(10.0, lambda: setattr(mailnode, "state", "MAINTENANCE"))
    answer = mailnode.start()
    assert answer.code == 0 and "MAINTENANCE" in answer.log


def test_banners_decide_if_core_refuses_the_state_query(make_bluemind: Make) -> None:
    node = make_bluemind("5.1")
    node.script("core", 8090).answers = {b"": b"HTTP/1.1 401 no\r\nContent-Length: 0\r\n\r\n"}
    node.script("core", 8090).mode = "closes"
    assert node.start().code == 0
    assert node.monitor(10).code == 0


@pytest.mark.parametrize("name, port, words, complaint", [
    ("postgresql", 5432, b"E\0\0\0\x1fSFATAL\0C57P03\0Mstarting up\0\0", "starting up"),
    ("postgresql", 5432, b"HTTP/1.1 400 Bad Request\r\n\r\n", "not the PostgreSQL protocol"),
    ("cyrus", 1143, b"* BYE not now\r\n", "* OK"), ("lmtpd", 2400, b"421 no\r\n", "220"),
    ("lmtpd", 2400, b"554 go away\r\n", "220"),
    ("webserver", 8080, b"HTTP/1.1 502 x\r\n\r\n", "502"),
    ("milter", 2500, b"\0\0\0\x01t", "milter"),
])
def test_wrong_banner_delays_the_start_and_is_judged_as_by_the_monitor(
        mailnode: Node, name: str, port: int, words: bytes, complaint: str) -> None:
    script = mailnode.script(name, port)
    if script.banner:
        script.banner = words
    else:
        script.answers = {b"": words}
    answer = mailnode.start(timeout=60)
    assert answer.seconds > 20 and name in answer.log and complaint in answer.log
    if complaint == "starting up":      # the services that need the database must wait for it
        assert answer.code == 1
    else:
        assert (answer.code, mailnode.monitor(10).code) == (0, 190)


def test_database_that_rejects_the_probe_user_is_up(mailnode: Node) -> None:
    body = b"SFATAL\0C28000\0Mno pg_hba.conf entry\0\0"
    mailnode.script("postgresql", 5432).answers = {
        b"postgres": b"E" + (len(body) + 4).to_bytes(4, "big") + body}
    mailnode.started()


def test_service_on_floating_address_only_is_probed_there(mailnode: Node) -> None:
    program = mailnode.unit("milter").program
    assert program is not None
    program.listens[(ADDRESS, 2500)] = program.listens.pop(("127.0.0.1", 2500))
    mailnode.started()
    assert mailnode.machine.sockets.sent.count(((ADDRESS, 2500), b"\0\0\0\x01Q")) == 1


def test_services_are_probed_over_loopback(mailnode: Node) -> None:
    """bm-iptables drops packets from other addresses."""
    mailnode.started()
    assert mailnode.monitor(10).code == 0
    assert {endpoint[0] for endpoint, _ in mailnode.machine.sockets.sent} == {"127.0.0.1"}


# Failures

def test_dead_service_is_reported_with_its_last_log_line(mailnode: Node) -> None:
    program = mailnode.unit("milter").program
    assert program is not None
    program.exit_after, program.exit_code = 1.0, 7
    mailnode.script("milter", 2500).mode = "unresponsive"
    mailnode.machine.children.answer(["journalctl"], stdout=b"no room for a heap\n\n")
    answer = mailnode.start()
    assert answer.code == 1
    assert "milter" in answer.reason and "no room for a heap" in answer.reason


def test_failed_optional_service_is_a_warning(mailnode: Node) -> None:
    mailnode.script("tika", 8087).mode = "unresponsive"
    answer = mailnode.start()
    assert answer.code == 0 and "optional service tika" in answer.log
    assert mailnode.monitor().code == 0 and mailnode.monitor(10).code == 190


def test_optional_services_none_requires_all(mailnode: Node) -> None:
    mailnode.script("tika", 8087).mode = "unresponsive"
    assert mailnode.start(optional_services="none", timeout=60).code == 1


def test_start_skipped_by_a_condition_fails(mailnode: Node) -> None:
    """With /etc/bm/X.disabled, 'systemctl start' exits with 0 and starts nothing."""
    unit = mailnode.unit("milter")
    unit.properties["condition"] = False
    program = unit.program
    assert program is not None
    program.exit_after = 0.0
    answer = mailnode.start()
    assert answer.code == 1 and "condition" in answer.reason and "milter" in answer.reason


def test_process_outside_its_unit_is_stopped_first(mailnode: Node) -> None:
    outside = mailnode.machine.processes.run(Program(
        "/usr/lib/jvm/bm-jdk/bin/java", arguments=["java", "net.bluemind.eas.push"]),
        cgroup="/user.slice")
    mailnode.started()
    assert not outside.here and mailnode.monitor().code == 0


def test_core_outside_its_unit_fails(mailnode: Node) -> None:
    mailnode.machine.processes.run(Program(
        "/usr/lib/jvm/bm-jdk/bin/java",
        arguments=["java", "-app", "net.bluemind.application.launcher.coreLauncher"]),
        cgroup="/user.slice")
    assert mailnode.probe().code == 1
    answer = mailnode.start()
    assert answer.code == 1 and "outside the cluster" in answer.reason
    mailnode.stops()
    mailnode.started()


# Synchronous writes

def test_messages_of_bluemind_5_are_synchronous_before_it_starts(make_bluemind: Make) -> None:
    """BlueMind 5 does not sync a message, so a power cut would leave an empty file."""
    node, flagged = make_bluemind("5.1"), []

    def find(ran: Ran) -> ChildResult:
        levels = int(ran.argv[ran.argv.index("-maxdepth") + 1])
        deepest = "/".join([ran.argv[1], *["by_hash", "1", "2"][:levels]])
        return ChildResult(0, f"--------------e------- {deepest}\n".encode())

    def chattr(ran: Ran) -> ChildResult:
        flagged.append((ran.stdin, node.alive()))
        return ChildResult(0)

    node.machine.children.answer(["find"], function=find)
    node.machine.children.answer(["xargs", "-0", "chattr", "+S"], function=chattr)
    node.started()
    assert flagged == [(b"/var/spool/cyrus/data/./by_hash/1/2", []),
                       (b"/var/spool/bm-hsm/data/./by_hash/1/2", [])]


def test_start_warns_if_the_messages_cannot_be_made_synchronous(make_bluemind: Make) -> None:
    node = make_bluemind("5.1")
    node.machine.children.answer(["find"], stdout=b"--------------e------- /x/.\n")
    node.machine.children.answer(["xargs"], code=123, stderr=b"chattr: Operation not supported\n")
    answer = node.start()
    assert answer.code == 0 and answer.log.count("a power loss can empty recent messages") == 2
