# SPDX-License-Identifier: GPL-2.0-or-later
"""Known causes of outages in Kopano clusters, and how ocf:mailha:kopano handles them."""

from __future__ import annotations

from typing import Any, Dict, List

import pytest
from fake_machine import Program
from kopano_machine import ADDRESS, NAMES, RESOURCE, program, unit
from kopano_node import SOCKET, Node

from mailha.services import records

LOCK = "/tmp/kopano-upgrade-lock"
PID_FILES = {name: f"/var/run/kopano/{name}.pid" for name in NAMES}


def content_at_launch(node: Node, path: str) -> Dict[str, bytes]:
    """Return the content of a file at the launch of each service; b"" if it does not exist."""
    seen: Dict[str, bytes] = {}
    start = node.machine.systemd.start

    def spy(name: str, **more: Any) -> str:
        seen[name[len("kopano-"):-len(".service")]] = node.machine.files.content.get(path, b"")
        return start(name, **more)

    node.machine.systemd.start = spy  # type: ignore[method-assign]
    return seen


# Files that a dead Kopano leaves behind

@pytest.mark.parametrize("name, owner", [
    ("spooler", "no process"), ("monitor", "an editor"), ("spooler", "zombie"),
    ("monitor", "kernel thread"), ("spooler", "huge"), ("monitor", "init")])
def test_stale_pid_file_does_not_block_the_start(node: Node, name: str, owner: str) -> None:
    """Measured: spooler and monitor do not start if it names a zombie or a kernel thread."""
    program = {"an editor": "/usr/bin/vi", "zombie": f"/usr/sbin/kopano-{name}",
               "kernel thread": ""}.get(owner, "")
    running = node.machine.processes.run(Program(program), cgroup="/")
    if owner == "zombie":
        running.state = "Z"
    pid = {"no process": 4_194_303, "huge": 10 ** 30, "init": 1}.get(owner, running.pid)
    node.machine.files.put(PID_FILES[name], b"%d\n" % pid)
    seen = content_at_launch(node, PID_FILES[name])
    node.started()
    assert seen[name] == b""
    assert node.machine.files.content[PID_FILES[name]] == b"%d\n" % node.main(name).pid


def test_pid_file_of_a_running_service_is_kept(node: Node) -> None:
    node.started()
    text = node.machine.files.content[PID_FILES["server"]]
    node.main("ical").die()
    node.started()
    assert node.machine.files.content[PID_FILES["server"]] == text


def test_stop_removes_pid_files_and_sockets(node: Node) -> None:
    node.started()
    for path in (*PID_FILES.values(), SOCKET):
        assert node.machine.files.exists(path)
    assert node.stop().code == 0
    for path in (*PID_FILES.values(), SOCKET):
        assert not node.machine.files.exists(path)


def test_leftover_files_do_not_count_as_running(node: Node) -> None:
    node.started()
    node.lose(*NAMES)
    assert node.machine.files.exists(SOCKET) and node.machine.files.exists(PID_FILES["server"])
    assert node.monitor().code == 7
    assert node.probe().code == 7


def test_stale_upgrade_lock_blocks_neither_start_nor_stop(node: Node) -> None:
    """With this lock, the stop of the init scripts prints "do not stop this process" and fails."""
    node.machine.files.put(LOCK, b"")
    assert node.stop().code == 0
    node.machine.files.put(LOCK, b"")
    seen = content_at_launch(node, PID_FILES["server"])
    node.started()
    assert "server" in seen and not node.machine.files.exists(LOCK)


def test_upgrade_lock_of_a_running_server_is_kept(node: Node) -> None:
    node.started()
    node.machine.files.put(LOCK, b"")
    node.main("ical").die()
    node.started()
    assert node.machine.files.exists(LOCK)


# A slow or failing start

def test_start_waits_for_a_long_database_upgrade(node: Node) -> None:
    """Meanwhile the ports are open but unresponsive, and systemd reports the unit as active."""
    daemon = unit(node.machine, "server").program
    assert daemon is not None
    daemon.unresponsive_for = 420.0
    answer = node.start()
    assert answer.code == 0 and answer.seconds >= 420
    assert node.main("gateway").born >= node.main("server").born + 420


def test_upgrade_past_the_start_timeout_gets_one_sigterm(node: Node) -> None:
    daemon = unit(node.machine, "server").program
    assert daemon is not None
    daemon.unresponsive_for, daemon.term_takes = 10_000.0, 300.0
    answer = node.start()
    assert answer.code == 1 and "raise the timeout" in answer.reason
    assert node.launched() == ["server"]
    server = node.main("server")
    node.machine.files.put(f"/proc/{server.pid}/root/tmp/kopano-upgrade-lock", b"")
    answer = node.stop()
    assert answer.code == 0 and 300 <= answer.seconds < 310
    assert server.terms == 1


@pytest.mark.parametrize("name, exit_code", [
    ("server", 1), ("dagent", 0), ("ical", 0), ("gateway", 255)])
def test_service_that_exits_at_once_fails_with_its_last_log_line(
        node: Node, name: str, exit_code: int) -> None:
    """Measured: exit code 0 for a dagent that cannot bind and an ical with a wrong file."""
    daemon = unit(node.machine, name).program
    assert daemon is not None
    daemon.exit_after, daemon.exit_code, daemon.listen_after = 0.3, exit_code, 60.0
    node.machine.children.answer(["journalctl"], stdout=b"[error  ] Unable to bind port\n")
    answer = node.start()
    assert answer.code == 1 and answer.seconds < 5
    assert f"{name} exited right after its start" in answer.reason
    assert "Unable to bind port" in answer.reason
    assert node.stop().code == 0 and node.alive() == [] and not node.is_marked()


def test_hanging_journal_does_not_hide_the_reason(node: Node) -> None:
    daemon = unit(node.machine, "gateway").program
    assert daemon is not None
    daemon.exit_after, daemon.listen_after = 0.3, 60.0
    node.machine.children.answer(["journalctl"], takes=10_000)
    answer = node.start()
    assert answer.code == 1 and "gateway exited right after its start" in answer.reason


def test_optional_service_that_dies_at_once_is_a_warning(node: Node) -> None:
    daemon = unit(node.machine, "ical").program
    assert daemon is not None
    daemon.exit_after, daemon.listen_after = 0.3, 60.0
    answer = node.start(optional_services="ical")
    assert answer.code == 0 and "WARNING: optional service ical" in answer.log
    assert node.monitor(optional_services="ical").code == 190


@pytest.mark.parametrize("spoil, word", [
    (lambda node: setattr(unit(node.machine, "ical"), "load", "masked"), "masked"),
    (lambda node: node.write("ical", "server_bind = 1.2.3.4\n"), "ical_listen"),
    (lambda node: node.write("ical", "ical_listen = 192.0.2.77:8080\n"), "192.0.2.77")])
def test_optional_service_that_cannot_run_is_skipped_and_degrades(
        node: Node, spoil: Any, word: str) -> None:
    spoil(node)
    answer = node.start(optional_services="ical")
    assert answer.code == 0
    assert "WARNING: optional service ical is skipped" in answer.log and word in answer.log
    assert "ical" not in node.launched()
    missed = node.monitor(optional_services="ical")
    assert missed.code == 190 and "ical" in missed.reason
    assert node.monitor(10, optional_services="ical").code == 190
    assert node.stop(optional_services="ical").code == 0 and node.alive() == []


def test_concurrent_start_is_refused(node: Node) -> None:
    node.machine.files.locked_by_others.add(f"{records.LOCK_DIRECTORY}/{RESOURCE}")
    answer = node.start()
    assert answer.code == 1 and "another start or stop" in answer.reason
    assert node.launched() == []


def test_stop_does_not_wait_for_ever_for_a_hanging_start(node: Node) -> None:
    node.started()
    node.machine.files.locked_by_others.add(f"{records.LOCK_DIRECTORY}/{RESOURCE}")
    answer = node.stop()
    assert node.alive() == [] and "stopping anyway" in answer.log
    # That start may still start services, so the stop must not succeed.
    assert answer.code == 1 and "another start or stop" in answer.reason


def test_start_waiting_for_the_database_yields_to_a_stop(node: Node) -> None:
    """A manual start once continued after the stop had succeeded and the other node took over."""
    node.lose_database()
    request = f"{records.STOP_REQUEST_DIRECTORY}/{RESOURCE}"
    node.machine.clock.after(20.0, lambda: node.machine.files.put(request, b""))
    answer = node.start()
    assert answer.code == 1 and "aborted because a stop was requested" in answer.reason
    assert answer.seconds < 22.0 and node.launched() == []
    # The request of a killed stop does not block the next start.
    node.regain_database()
    assert node.start().code == 0
    assert not node.machine.files.exists(request)


def test_start_checks_again_after_waiting_for_the_database(node: Node) -> None:
    node.lose_database()
    node.machine.clock.after(20.0, lambda: node.machine.sockets.addresses.discard(ADDRESS))
    node.machine.clock.after(21.0, node.regain_database)
    answer = node.start()
    assert answer.code == 1 and ADDRESS in answer.reason
    assert node.launched() == [] and not node.is_marked()


@pytest.mark.parametrize("action", ["probe", "stop"])
def test_second_resource_leaves_a_running_service_alone(node: Node, action: str) -> None:
    node.started()
    alive = node.alive()
    node.pacemaker.define(node.resource, "second")
    node.resource = "second"
    answer = node.call("monitor" if action == "probe" else "stop", services="server")
    assert answer.code == (7 if action == "probe" else 0), answer
    assert node.alive() == alive and "is left alone" in answer.log


@pytest.mark.parametrize("words", [["-c", "server.cfg"], ["-c", "/etc/kopano//server.cfg"],
                                   ["-c", "/etc/kopano/../kopano/server.cfg"],
                                   ["--config=./server.cfg"], ["-c/etc/kopano/server.cfg"]])
def test_server_is_found_by_any_spelling_of_its_configuration(node: Node, words: List[str]) -> None:
    outside = program("server")
    outside.listens, outside.pid_file = {}, ""
    outside.arguments = [outside.executable, "-F", *words]
    node.machine.processes.run(outside, cgroup="/user.slice")
    assert node.probe().code == 1
    assert node.stop().code == 0 and node.alive() == []


def test_shutting_down_node_refuses_the_start_and_can_stop(node: Node) -> None:
    node.machine.systemd.manager_state = "stopping"
    answer = node.start()
    assert answer.code == 1 and "shutting down" in answer.reason
    assert node.launched() == [] and not node.is_marked()
    node.machine.systemd.manager_state = "running"
    node.started()
    node.machine.systemd.manager_state = "stopping"
    for name in NAMES:
        unit(node.machine, name).queued = True      # the job waits for Pacemaker to stop
    answer = node.stop()
    assert answer.code == 0 and answer.seconds < 30 and node.alive() == []


# A lost or damaged record

def test_deleted_record_is_only_a_warning(node: Node) -> None:
    node.started()
    node.machine.files.remove(records.path_of(RESOURCE))
    answer = node.monitor()
    assert answer.code == 0 and "WARNING" in answer.log
    assert records.path_of(RESOURCE) in answer.log
    assert node.monitor(10).code == 0 and node.probe().code == 0
    assert node.stop().code == 0 and node.alive() == []


def test_deleted_record_with_broken_configuration_is_tolerated(node: Node) -> None:
    node.started()
    node.machine.files.remove(records.path_of(RESOURCE))
    node.write("gateway", "\0")
    assert node.monitor().code == 0
    assert node.stop().code == 0 and node.alive() == []


def test_second_start_restores_a_deleted_record(node: Node) -> None:
    node.started()
    pids = {name: node.main(name).pid for name in NAMES}
    node.machine.files.remove(records.path_of(RESOURCE))
    node.started()
    assert node.is_marked() and {name: node.main(name).pid for name in NAMES} == pids


@pytest.mark.parametrize("damage", [b"", b"format 2\n", b"\xff\xfe", b"format 1\nmanager x\nend\n"])
def test_damaged_record_does_not_block_the_stop(node: Node, damage: bytes) -> None:
    node.started()
    node.machine.files.put(records.path_of(RESOURCE), damage)
    assert node.monitor().code == 0
    assert node.probe().code == 0
    assert node.stop().code == 0
    assert node.alive() == [] and not node.is_marked()


def test_record_of_previous_version_is_read(node: Node) -> None:
    """The package is upgraded between a start and its stop."""
    node.started()
    path = records.path_of(RESOURCE)
    lines = [line for line in node.machine.files.content[path].split(b"\n")
             if not line.startswith(b"mount ")]
    node.machine.files.put(path, b"\n".join(lines))
    assert node.monitor().code == 0 and node.stop().code == 0


# Services started outside the cluster

def test_guarded_units_do_not_start_after_power_loss(node: Node) -> None:
    node.started()
    node.machine.reboot()
    for name in NAMES:
        node.machine.systemd.start(f"kopano-{name}.service")
    assert node.alive() == []
    assert node.probe().code == 7


def test_probe_finds_services_started_at_boot(node: Node) -> None:
    for name in NAMES:
        node.machine.systemd.start(f"kopano-{name}.service")
    assert node.probe().code == 0, "Pacemaker must know that it is active here"
    assert node.stop().code == 0 and node.alive() == []


@pytest.mark.parametrize("manager", ["systemd", "direct"])
def test_manually_started_server_fails_the_start(node: Node, manager: str) -> None:
    """Measured: a second server starts on the same data without any error."""
    daemon = Program("/usr/sbin/kopano-server", ["/usr/sbin/kopano-server"])
    by_hand = node.machine.processes.run(daemon)
    answer = node.start(manager=manager)
    assert answer.code == 1
    assert "server" not in node.launched()
    assert node.stop(manager=manager).code == 0
    assert not by_hand.here and node.alive() == []


def test_another_kopano_on_the_node_is_left_alone(node: Node) -> None:
    arguments = ["/usr/sbin/kopano-server", "-F", "-c", "/etc/other/server.cfg"]
    other = node.machine.processes.run(Program(arguments[0], arguments))
    node.started()
    assert node.monitor().code == 0
    assert node.stop().code == 0 and other.here


# systemd

@pytest.mark.parametrize("action", ["start", "monitor", "stop"])
def test_actions_survive_a_systemd_reexec(node: Node, action: str) -> None:
    if action != "start":
        node.started()
    clock = node.machine.clock
    node.machine.systemd.unavailable_until = clock.monotonic() + 3.0
    answer = node.monitor() if action == "monitor" else node.call(action)
    assert answer.code == 0, answer.reason


def test_hanging_systemd_fails_only_the_start(node: Node) -> None:
    node.started()
    node.machine.systemd.unavailable = True
    assert node.monitor().code == 0 and node.probe().code == 0
    assert node.stop().code == 0 and node.alive() == []
    assert node.probe().code == 7
    answer = node.start()
    assert answer.code == 1 and "systemd" in answer.reason
    assert not node.is_marked()


def weaken_condition(node: Node) -> None:
    """Add a drop-in with "ConditionPathExists=", which empties the list of conditions."""
    for name in NAMES:
        node.machine.files.put(f"/etc/systemd/system/kopano-{name}.service.d/zzz.conf",
                               b"[Unit]\nConditionPathExists=\n")


def restart_always(node: Node) -> None:
    for name in NAMES:
        unit(node.machine, name).properties["restart"] = "always"


@pytest.mark.parametrize("spoil, word", [(weaken_condition, "does not see its condition"),
                                         (restart_always, "Restart=always is in effect")])
def test_drop_in_that_weakens_the_guard_is_refused(node: Node, spoil: Any, word: str) -> None:
    spoil(node)
    answer = node.start()
    assert answer.code == 1
    assert "zz-mailha.conf is not in effect" in answer.reason and word in answer.reason
    assert "systemctl cat kopano-" in answer.reason
    assert node.launched() == [] and not node.is_marked()


def test_reload_of_the_agent_changes_nothing(node: Node) -> None:
    node.started()
    before = node.state()
    assert node.call("reload-agent", optional_services="ical").code == 0
    assert node.monitor(optional_services="ical").code == 0
    assert node.state() == before


def test_floating_address_may_be_the_only_one(node: Node) -> None:
    node.write("server", node.machine.files.content["/etc/kopano/server.cfg"].decode().replace(
        " 127.0.0.1:236", ""))
    node.started()
    assert (ADDRESS, 236) in node.machine.sockets.connected


def test_server_that_dies_during_the_start_is_noticed(node: Node) -> None:
    for name in ("gateway", "ical"):
        daemon = unit(node.machine, name).program
        assert daemon is not None
        daemon.listen_after = 20.0
    daemon = unit(node.machine, "server").program
    assert daemon is not None
    daemon.exit_after = 10.0
    answer = node.start()
    assert answer.code == 1 and "server exited right after its start" in answer.reason
    assert node.stop().code == 0 and node.alive() == []


def test_queued_start_job_is_cancelled(node: Node) -> None:
    """Otherwise systemd would start the unit later, without the cluster's knowledge."""
    unit(node.machine, "monitor").queued = True
    answer = node.start(timeout=60)
    assert answer.code == 1
    assert "monitor" in answer.reason and "systemctl list-jobs" in answer.reason
    assert unit(node.machine, "monitor").job == ""
    assert node.stop().code == 0 and node.alive() == []


def test_deferred_mail_is_flushed_once_all_services_run(
        node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    seen = []
    monkeypatch.setattr("mailha.services.flush_request.send", lambda *_: seen.append(node.alive()))
    node.started()
    assert seen == [sorted(NAMES)]


def test_first_start_after_a_boot_creates_the_socket_directory(node: Node) -> None:
    node.machine.files.directories -= {"/run/kopano", "/var/run/kopano"}
    assert "/run/kopano" in node.started().machine.files.directories
