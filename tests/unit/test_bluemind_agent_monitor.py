# SPDX-License-Identifier: GPL-2.0-or-later
"""The recurring monitor of ocf:mailha:bluemind, for each row of the table of exit codes."""

from __future__ import annotations

from typing import Callable, Iterable, Iterator

import pytest
from bluemind_node import MUX, Node
from fake_machine import Program, Script
from hangs import monitor_until_hung

from mailha.services import records

Make = Callable[..., Node]
REQUIRED = ["postgresql", "node", "elasticsearch", "core", "ysnp", "milter", "cyrus", "lmtpd",
            "postfix", "hps", "webserver", "nginx"]
OPTIONAL = ["tika", "xmpp", "eas", "mapi", "sds-proxy", "php-fpm"]


# Services that die

def lose_each(node: Node, names: Iterable[str]) -> Iterator[str]:
    """Kill each service and yield its name. Restart it before the next one is killed."""
    node.started()
    for name in names:
        node.machine.systemd.lose(node.unit(name).name)
        yield name
        node.machine.systemd.reset_failed(node.unit(name).name)
        node.machine.systemd.start(node.unit(name).name)
        assert node.monitor().code == 0, name


def test_dead_required_service_fails_and_is_named(mailnode: Node) -> None:
    for name in lose_each(mailnode, REQUIRED):
        answer = mailnode.monitor()
        assert answer.code == 1 and name in answer.reason
        assert mailnode.probe().code == 1


def test_dead_optional_service_degrades(mailnode: Node) -> None:
    for name in lose_each(mailnode, OPTIONAL):
        answer = mailnode.monitor()
        assert answer.code == 190 and name in answer.reason
        assert mailnode.probe().code == 0


def test_stop_outside_the_cluster_is_not_running(mailnode: Node) -> None:
    """'bmctl stop' is 'systemctl stop bluemind.target'."""
    mailnode.started()
    for name in mailnode.names:
        mailnode.machine.systemd.stop(mailnode.unit(name).name)
    answer = mailnode.monitor()
    assert answer.code == 7


def test_init_script_unit_without_its_daemon_fails(make_bluemind: Make) -> None:
    """Units generated from init scripts stay "active (exited)" when their daemons die."""
    node = make_bluemind("3.5")
    for name in node.names:
        node.unit(name).remain, node.unit(name).kill_mode = True, "process"
    node.started()
    assert node.monitor().code == 0
    node.main("core").die()
    assert node.unit("core").active == "active"
    answer = node.monitor()
    assert answer.code == 1 and "core" in answer.reason
    node.stops()
    node.started()


def test_closed_port_restarts_service_and_foreign_listener_fails(mailnode: Node) -> None:
    mailnode.started()
    before = mailnode.main("core")
    mailnode.main("cyrus").open.pop(("127.0.0.1", 1143))
    answer = mailnode.monitor()
    assert answer.code == 0 and "cyrus is hung; killing it" in answer.log and "1143" in answer.log
    assert mailnode.main("core") is before
    mailnode.main("cyrus").open.pop(("127.0.0.1", 1143))
    mailnode.machine.processes.run(Program("/bin/x", listens={("127.0.0.1", 1143): Script()}))
    answer = mailnode.monitor()
    assert answer.code == 1 and "another process" in answer.reason


# States

def test_administrative_state_degrades_without_restart(mailnode: Node) -> None:
    mailnode.started()
    mailnode.script("lmtpd", 2400).mode = "unresponsive"
    mailnode.script("webserver", 8080).answers = {b"/ping": b"HTTP/1.1 503 x\r\n\r\n"}
    for state in ("UPGRADE", "MAINTENANCE", "CLONING", "DEMOTED"):
        mailnode.state = state
        for level in (0, 10):
            answer = mailnode.monitor(level)
            assert answer.code == 190 and state in answer.reason
        assert mailnode.probe().code == 0
        assert mailnode.start().code == 0


def test_state_upgrade_is_not_blamed_on_an_administrator(mailnode: Node) -> None:
    """bm-core enters it by itself, also on an empty or older database (StartingState)."""
    mailnode.started().state = "UPGRADE"
    answer = mailnode.monitor()
    assert "an administrator has set" not in answer.reason
    assert "database" in answer.reason and "setup wizard" in answer.log


def test_other_core_states_fail(mailnode: Node) -> None:
    mailnode.started()
    for state in ("STOPPING", "NOT_INSTALLED", "UNKNOWN"):
        mailnode.state = state
        answer = mailnode.monitor()
        assert answer.code == 1 and state in answer.reason


def test_starting_core_is_degraded_for_a_limited_time(mailnode: Node) -> None:
    """At the end of an update, BlueMind's wizard restarts the core, not the cluster."""
    mailnode.started()
    mailnode.state = "STARTING"
    assert mailnode.monitor().code == 190
    mailnode.machine.clock.sleep(700.0)
    assert mailnode.monitor().code == 1


def test_briefly_unresponsive_core_is_waited_for(mailnode: Node) -> None:
    mailnode.started()
    script = mailnode.script("core", 8090)
    script.mode = "unresponsive"
    mailnode.machine.clock.after(15.0, lambda: setattr(script, "mode", "answers"))
    assert mailnode.monitor().code == 0


def test_unresponsive_core_fails(mailnode: Node) -> None:
    mailnode.started()
    mailnode.script("core", 8090).mode = "unresponsive"
    answer = monitor_until_hung(mailnode, 0)
    assert answer.code == 1 and "bm-core" in answer.reason


def test_resource_without_core_checks_core_state_before_banners(mailnode: Node) -> None:
    web = "webserver nginx postfix lmtpd"
    mailnode.resource = "rest"
    mailnode.started(services=" ".join(set(mailnode.names) - set(web.split())))
    mailnode.resource = "web"
    mailnode.started(services=web)
    mailnode.state = "UPGRADE"
    mailnode.script("lmtpd", 2400).mode = "unresponsive"
    assert mailnode.monitor(10, services=web).code == 0
    mailnode.state = "RUNNING"
    assert monitor_until_hung(mailnode, services=web).code == 1


# Depth 10

def test_unresponsive_service_fails_only_the_deep_monitor(mailnode: Node) -> None:
    mailnode.started()
    for name, port in (("cyrus", 1143), ("cyrus", 24), ("lmtpd", 2400), ("postfix", 25),
                       ("webserver", 8080), ("milter", 2500), ("postgresql", 5432)):
        mailnode.script(name, port).mode = "unresponsive"
        assert mailnode.monitor().code == 0
        answer = monitor_until_hung(mailnode)
        assert answer.code == 1 and name in answer.reason
        mailnode.script(name, port).mode = "answers"
        assert mailnode.monitor(10).code == 0


def test_flood_of_clients_restarts_nothing(mailnode: Node) -> None:
    """Connections wait while all processes are busy. A restart would disconnect all clients."""
    name, port = "cyrus", 1143
    program = mailnode.unit(name).program
    assert program is not None
    program.children += [Program(f"/opt/{name}-child") for _ in range(12)]
    mailnode.started()
    mailnode.script(name, port).mode = "unresponsive"
    answer = mailnode.monitor(10)
    assert answer.code == 190 and "may be in use" in answer.reason
    assert monitor_until_hung(mailnode).code == 190


def test_recovering_database_is_not_restarted(mailnode: Node) -> None:
    """A restart would begin the recovery again."""
    mailnode.started()
    body = b"SFATAL\0C57P03\0Mthe database system is in recovery mode\0\0"
    mailnode.script("postgresql", 5432).answers = {
        b"postgres": b"E" + (len(body) + 4).to_bytes(4, "big") + body}
    mailnode.script("webserver", 8080).mode = "unresponsive"
    answer = mailnode.monitor(10)
    assert answer.code == 190 and "recovery mode" in answer.reason


def test_ysnp_without_its_password_socket_fails(mailnode: Node) -> None:
    mailnode.started()
    del mailnode.main("ysnp").open[MUX]
    answer = mailnode.monitor(10)
    assert answer.code == 1 and "saslauthd/mux" in answer.reason
    assert MUX not in mailnode.machine.sockets.connected, "a query would be a failed login"


def test_monitor_waits_while_systemd_restarts_ysnp(mailnode: Node) -> None:
    """A monitor in the second after ysnp had exited used to restart all of BlueMind."""
    mailnode.started()
    main = mailnode.main("ysnp")
    number = main.open.pop(MUX)
    mailnode.machine.clock.after(2.0, lambda: main.open.update({MUX: number}))
    assert mailnode.monitor(10).code == 0


def test_red_index_degrades(mailnode: Node) -> None:
    """Neither a restart nor a failover repairs an index."""
    mailnode.health = "red"
    mailnode.started()
    assert mailnode.monitor().code == 0
    answer = mailnode.monitor(10)
    assert answer.code == 190 and "red" in answer.reason


def test_index_without_replicas_is_healthy(mailnode: Node) -> None:
    mailnode.health = "yellow"
    assert mailnode.started().monitor(10).code == 0


def test_deep_monitor_does_not_log_in(mailnode: Node) -> None:
    mailnode.started()
    del mailnode.machine.sockets.sent[:]
    mailnode.monitor(10)
    sent = b"".join(data for _, data in mailnode.machine.sockets.sent).lower()
    for word in (b"login", b"auth ", b"plain", b"password", b"correct-horse"):
        assert word not in sent.replace(b"a logout", b"")


# Out of memory

def test_heap_dump_of_running_service_is_logged_once(mailnode: Node) -> None:
    mailnode.started()
    pid = mailnode.main("eas").pid
    mailnode.machine.files.put(f"/var/log/java_pid{pid}.hprof", b"")
    mailnode.machine.files.put("/var/log/java_pid99999.hprof", b"")
    answer = mailnode.monitor(10)
    lines = [line for line in answer.log.splitlines() if "out of memory" in line]
    assert answer.code == 0 and len(lines) == 1
    assert "service eas" in lines[0] and f"java_pid{pid}.hprof" in lines[0]
    assert "out of memory" not in mailnode.monitor(10).log, "it is logged only once"


def test_heap_dump_is_logged_before_recovery(mailnode: Node) -> None:
    mailnode.started()
    mailnode.machine.files.put(f"/var/log/java_pid{mailnode.main('eas').pid}.hprof", b"")
    mailnode.main("core").die()
    answer = mailnode.monitor()
    assert answer.code == 1 and "service eas ran out of memory" in answer.log


# Packages that are being updated

def lock(node: Node, *, held: bool = True, states: bytes = b"half-configured bm-core\n") -> None:
    """Simulate a running dpkg."""
    node.machine.files.locked_by_others = {"/var/lib/dpkg/lock"} if held else set()
    node.machine.children.answer(
        ["dpkg-query", "-W", "-f", "${db:Status-Status} ${Package}\\n"], stdout=states)
    node.machine.children.answer(["rpm"], code=1)


def test_service_stopped_by_update_degrades_for_a_limited_time(mailnode: Node) -> None:
    mailnode.started()
    mailnode.main("core").die()
    lock(mailnode)
    answer = mailnode.monitor()
    assert answer.code == 190 and "bm-core" in answer.reason and "package manager" in answer.reason
    for _ in range(5):
        mailnode.machine.clock.sleep(300.0)
        assert mailnode.monitor().code == 190
    mailnode.machine.clock.sleep(400.0)
    assert mailnode.monitor().code == 1, "an update may hang at an unanswered prompt"


def test_update_may_stop_all_services(mailnode: Node) -> None:
    mailnode.started()
    for name in mailnode.names:
        mailnode.machine.systemd.stop(mailnode.unit(name).name)
    lock(mailnode)
    assert mailnode.monitor().code == 190


@pytest.mark.parametrize("more", [{"held": False}, {"states": b"installed bm-core\n"}])
def test_lock_or_broken_package_alone_is_not_an_update(
        mailnode: Node, more: dict[str, object]) -> None:
    mailnode.started()
    mailnode.main("core").die()
    lock(mailnode, **more)  # type: ignore[arg-type]
    assert mailnode.monitor().code == 1


def test_next_update_gets_a_new_grace_period(mailnode: Node) -> None:
    mailnode.started()
    mailnode.main("core").die()
    lock(mailnode)
    assert mailnode.monitor().code == 190
    mailnode.machine.clock.sleep(86400.0)
    assert mailnode.monitor().code == 190


def test_update_timeout_is_configurable(mailnode: Node) -> None:
    mailnode.started()
    mailnode.main("core").die()
    lock(mailnode)
    assert mailnode.monitor(update_timeout="60").code == 190
    mailnode.machine.clock.sleep(61.0)
    assert mailnode.monitor(update_timeout="60").code == 1


# Disks, files and the record

@pytest.mark.parametrize("path", ["/var/spool/cyrus", "/var/lib/postgresql"])
def test_unmounted_disk_fails(mailnode: Node, path: str) -> None:
    mailnode.started()
    mailnode.machine.unmount(path)
    answer = mailnode.monitor()
    assert answer.code == 1 and path in answer.reason


def test_read_only_disk_fails(mailnode: Node) -> None:
    mailnode.started()
    mailnode.machine.mount("/var/spool/cyrus", "ext4", "/dev/san", "ro")
    answer = mailnode.monitor()
    assert answer.code == 1 and "read-only" in answer.reason


def test_broken_files_do_not_fail_running_services(mailnode: Node) -> None:
    mailnode.started()
    for name in ("bm.ini", "bm-core.tok", "mcast.id", "server.uid"):
        mailnode.machine.files.remove("/etc/bm/" + name)
    mailnode.machine.files.put("/etc/bm/bm-core.disabled", b"")
    mailnode.install(None)
    for level in (0, 10):
        assert mailnode.monitor(level).code == 0
    assert mailnode.probe().code == 0
    mailnode.stops()


def test_lost_record_does_not_fail_the_monitor(mailnode: Node) -> None:
    mailnode.started()
    mailnode.machine.files.remove(records.path_of(mailnode.resource))
    answer = mailnode.monitor()
    assert answer.code == 0 and "is missing" in answer.log
    mailnode.stops()


def test_record_of_previous_version_is_read(mailnode: Node) -> None:
    mailnode.started()
    path = records.path_of(mailnode.resource)
    text = mailnode.machine.files.read(path).decode()
    lines = [line for line in text.split("\n") if not line.startswith(("main ", "mount "))]
    mailnode.machine.files.put(path, "\n".join(lines).encode())
    assert mailnode.monitor().code == 0
    mailnode.stops()


def test_lost_record_with_disabled_service_does_not_fail(mailnode: Node) -> None:
    mailnode.machine.files.put("/etc/bm/bm-milter.disabled", b"")
    mailnode.started()
    mailnode.machine.files.remove(records.path_of(mailnode.resource))
    assert mailnode.monitor().code == 0 and mailnode.probe().code == 0


def test_postfix_without_master_is_restarted_though_unit_is_active(mailnode: Node) -> None:
    """postfix@.service sets GuessMainPID=no, and the other processes keep running for minutes."""
    program = mailnode.unit("postfix").program
    assert program is not None
    program.children.append(Program("/usr/lib/postfix/sbin/smtpd", listens=dict(program.listens)))
    mailnode.started()
    mailnode.main("postfix").owner = None       # systemd does not notice
    mailnode.main("postfix").die()
    assert mailnode.unit("postfix").active == "active"
    answer = mailnode.monitor()
    assert answer.code == 0 and "its master is dead, but others are still running: " in answer.log
    assert mailnode.main("postfix").state == "S"
    mailnode.stops()
